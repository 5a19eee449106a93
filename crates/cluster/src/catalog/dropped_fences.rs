//! Keeps the fences of dropped tables after their storage is deleted.
//!
//! A restarted shard has forgotten which storages it deleted. Without a fence, it would serve an
//! empty table to a gateway that has missed the drop, and accept its writes. A ring in the meta
//! shard lists the fences, which limits their number.

use cortex_catalog::format;
use cortex_errors::PgError;
use cortex_shard_api::{Oid, client::ShardClient, descriptor::Fence};

use crate::{Cluster, meta_keys};

/// Returns the fences to raise for the tables that a catalog version dropped, and those to remove.
pub(super) async fn rotate(
    cluster: &Cluster,
    meta: &dyn ShardClient,
    version: u64,
    tables: &[Oid],
) -> Vec<Fence> {
    let fences = |tables: &[Oid], version| {
        Vec::from_iter(tables.iter().map(|&table| Fence::Shape { table, version }))
    };
    // In a single process, the gateway restarts with the shards.
    if tables.is_empty() || cluster.members().shards().all(|it| it.address.is_empty()) {
        return fences(tables, 0);
    }
    let mut oldest: Vec<Oid> = Vec::new();
    let replace = |old: Option<&[u8]>| -> Result<_, PgError> {
        let old: Vec<Oid> = old.map(meta_keys::decode).transpose()?.unwrap_or_default();
        // A retry can find its own write.
        oldest.extend(old.into_iter().filter(|it| !tables.contains(it)));
        format::encode(&tables).map(Some)
    };
    if let Err(error) = meta_keys::update(meta, &meta_keys::dropped_fences(version), replace).await
    {
        tracing::debug!(%error, "could not record the fences of dropped tables; they are permanent");
    }
    [fences(tables, u32::MAX), fences(&oldest, 0)].concat()
}
