//! The functions that `cortexdb backup` calls: `cortex.backup_begin` and `cortex.backup_read`.

use std::sync::Arc;

use cortex_cluster::backup::copy;
use cortex_errors::PgError;
use cortex_shard_api::{Datum, client::Row};

use super::Arguments;
use crate::session::shared::Gateway;

/// Runs `cortex.backup_begin`, which returns one row for each shard.
pub(super) async fn backup_begin(gateway: &Arc<Gateway>) -> Result<Vec<Row>, PgError> {
    let begun = copy::begin(gateway.store.cluster()).await?;
    let row = |begun: copy::PinnedState| {
        let start = begun.start.encode().map_err(PgError::internal)?;
        Ok(vec![
            Datum::Int4(begun.shard.0 as i32),
            Datum::Int8(begun.copy as i64),
            Datum::Int8(begun.start.index.0 as i64),
            Datum::Bytea(start.into()),
        ])
    };
    begun.into_iter().map(row).collect()
}

pub(super) async fn backup_read(
    gateway: &Arc<Gateway>,
    arguments: &Arguments,
) -> Result<Vec<Row>, PgError> {
    let (shard, copy) = (arguments.shard(0)?, arguments.int8(1)?);
    let shard = gateway.store.cluster().shards.get(shard)?;
    let piece = copy::read(&*shard, copy as u64, arguments.bytes(2)?).await?;
    let next = piece.next.map_or(Datum::Null, |next| Datum::Bytea(next.into()));
    Ok(vec![vec![Datum::Bytea(piece.pages.into()), next]])
}
