//! VACUUM: the leader of each shard compacts the key ranges of the tables.

use std::{collections::BTreeMap, sync::Arc};

use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{ShardId, StorageId, TableDescriptor, version::is_spoken_by_all};
use futures::future::join_all;

use crate::{cross_shard::sweep::sweep_table, session::Session};

/// The first protocol version with the request `vacuum`.
const VACUUM_SINCE: u32 = 14;

/// Compacts tables that the role may maintain. A shard that fails is skipped with a warning.
pub(crate) async fn vacuum(session: &mut Session, tables: &[Arc<TableDescriptor>]) {
    if !is_spoken_by_all(VACUUM_SINCE) {
        let message = "VACUUM has no effect until all processes of the cluster are upgraded";
        return session.notices.warning(SqlState::WARNING.0, message.to_owned());
    }
    let mut storages: BTreeMap<ShardId, Vec<StorageId>> = BTreeMap::new();
    for table in tables {
        let (store, txn) = (&session.gateway.store, session.gateway.next_txn());
        if let Err(error) = Box::pin(sweep_table(store, txn, table, 0)).await {
            let message =
                format!("could not vacuum the global indexes of \"{}\": {error}", table.name);
            session.notices.warning(SqlState::WARNING.0, message);
        }
        for shard in table.shards() {
            let indexes = table.indexes.iter().map(|index| index.storage);
            storages.entry(shard).or_default().extend(indexes.chain([table.storage]));
        }
    }
    let mut requests = Vec::new();
    for (shard, storages) in storages {
        let client = session.gateway.store.shard(shard);
        let request = async move { client?.vacuum(storages).await.map_err(PgError::from) };
        requests.push(async move { (shard, request.await) });
    }
    for (shard, result) in join_all(requests).await {
        if let Err(error) = result {
            session
                .notices
                .warning(SqlState::WARNING.0, format!("could not vacuum shard {shard}: {error}"));
        }
    }
}
