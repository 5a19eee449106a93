//! The position that `pg_current_wal_lsn()` and its siblings return under logical replication.

use cortex_cluster::{changes, clock::ANSWER_WAIT};
use cortex_errors::PgError;
use cortex_shard_api::{Oid, ids::Lsn, published};
use tokio::time::timeout;

use crate::session::shared::Gateway;

/// Returns the position of the merged changes, if the database has a publication or a slot. With
/// `None`, the caller uses the log position of the home shard, which is always lower.
///
/// Writes to other tables do not advance the merged position. A standby therefore reports it only
/// if it has every commit so far, which keeps a client's check for its own writes safe.
pub(crate) async fn merged_lsn(gateway: &Gateway, database: Oid) -> Result<Option<Lsn>, PgError> {
    let store = &gateway.store;
    let has_publication = store.current().publications.values().any(|it| it.database == database);
    if !has_publication && !has_slot(gateway, database).await {
        return Ok(None);
    }
    match store.cluster().is_standby() {
        true => Ok(changes::replayed_lsn(store).await),
        false => changes::current_lsn(store).await.map(Some),
    }
}

/// Returns false if the meta shard does not answer, which the home shard's position does not need.
async fn has_slot(gateway: &Gateway, database: Oid) -> bool {
    gateway.supports(published::SINCE)
        && matches!(
            timeout(ANSWER_WAIT, changes::has_slot(&gateway.store, database)).await,
            Ok(Ok(true))
        )
}

/// Returns the cluster's identity as a positive `bigint`.
pub(crate) fn system_identifier(gateway: &Gateway) -> u64 {
    (u128::from_be_bytes(gateway.store.cluster().identity().0) >> 65) as u64
}
