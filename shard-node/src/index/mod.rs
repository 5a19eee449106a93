//! The indexes that answer `nearest`: the first rows by vector distance or by BM25 score.

mod best;
pub(crate) mod bm25;
mod needed;
pub(crate) mod vector;

use std::sync::Arc;

use cortex_functions::session::Stop;
use cortex_shard_api::{ShardError, TableDescriptor, client::RequestContext};

use crate::{shard::Shard, txn::snapshot::ReadView};

/// Returns the view in which a request searches a table.
fn open_view(
    shard: &Shard,
    context: &RequestContext,
    table: &Arc<TableDescriptor>,
) -> Result<ReadView, ShardError> {
    let view = shard.view(context)?;
    shard.check_version(&view, table)?;
    view.begin_reading(table)?;
    // A change of any row can change which rows come first.
    view.note_table(table);
    Ok(view)
}

/// Stops the work of a cancelled request.
struct StopOnDrop(Stop);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.set();
    }
}
