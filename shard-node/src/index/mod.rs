//! The indexes that answer `nearest`: the first rows by vector distance or by BM25 score.

mod best;
pub(crate) mod bm25;
mod needed;
mod partitions;
pub(crate) mod vector;

use std::sync::Arc;

use cortex_functions::session::Stop;
use cortex_shard_api::{
    ShardError, TableDescriptor,
    client::RequestContext,
    vector::{NearestRequest, NearestRows, NearestSearch},
};

use crate::{shard::Shard, txn::snapshot::ReadView};

/// Answers `nearest`.
pub(crate) async fn nearest(
    shard: &Shard,
    NearestRequest { context, table, search }: NearestRequest,
) -> Result<Vec<NearestRows>, ShardError> {
    let view = shard.view(&context)?;
    if search.partitions.is_empty() {
        return search_table(shard, (&context, view), table, search).await;
    }
    // The table's version changes with its list of partitions.
    begin_search(shard, &view, &table)?;
    Box::pin(partitions::nearest(shard, (&context, view), &table, search)).await
}

async fn search_table(
    shard: &Shard,
    (context, view): (&RequestContext, ReadView),
    table: Arc<TableDescriptor>,
    search: NearestSearch,
) -> Result<Vec<NearestRows>, ShardError> {
    begin_search(shard, &view, &table)?;
    let index = table.indexes.get(search.index);
    let storage = index.map(|it| it.storage);
    let found = match index.and_then(|it| it.bm25()) {
        Some(_) => bm25::nearest(shard, (context, view), table, search).await?,
        None => vector::nearest(shard, (context, view), table, search).await?,
    };
    let n_rows = found.iter().map(|it| it.rows.len()).sum();
    storage.inspect(|index| shard.core.usage.count_lookups(*index, found.len(), n_rows));
    Ok(found)
}

fn begin_search(
    shard: &Shard,
    view: &ReadView,
    table: &Arc<TableDescriptor>,
) -> Result<(), ShardError> {
    shard.check_version(view, table)?;
    view.begin_reading(table)?;
    // A change of any row can change which rows come first.
    view.note_table(table);
    Ok(())
}

/// Stops the work of a cancelled request.
struct StopOnDrop(Stop);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.set();
    }
}
