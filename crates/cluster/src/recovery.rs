//! Makes a surviving replica of the meta shard its only voter.
//!
//! The lost meta processes may have committed entries that the survivor lacks. Gateways and shards
//! remember the IDs and catalog versions of those entries, so recovery skips far past them.
//! The directory may also be a copy from before an earlier recovery, which made the same jump. So
//! catalog versions follow the clock, and IDs, which are too short for that, jump a random distance.

use std::{collections::BTreeSet, sync::Arc};

use anyhow::{Context, Result, anyhow, ensure};
use cortex_catalog::format;
use cortex_errors::PgError;
use cortex_shard_api::{
    LogIndex, Oid,
    client::{MetaWrite, ShardClient},
    cluster::Identity,
    ids::{NodeId, Term},
};
use cortex_shard_node::Shard;

use super::{
    catalog::{head::Head, storage_hold::StorageHold, store::expect_newer_mirrors},
    metas::{EPOCH_TERMS, MetaProcesses, recovery_epoch},
    moves::record::{Record as Move, Records as Moves},
    records::{Change, NodeRecord, Records},
};

/// Covers 1,000 lost failovers, each of which skips 1,000 versions.
const VERSIONS_SKIPPED: u64 = 1_000_000;

/// Covers 2,048 lost reservations of object IDs.
pub(crate) const OBJECT_IDS_SKIPPED: u32 = 1 << 24;

const GATEWAYS_SKIPPED: u32 = 10_000;
const NODES_SKIPPED: u32 = 100;
const MOVES_SKIPPED: u32 = 100_000;

/// Outcome of a recovery.
pub struct Recovered {
    pub node: NodeId,
    pub term: Term,
    /// Term and index of the last entry that the survivor had.
    pub last: (Term, LogIndex),
    /// Newest catalog version that the survivor had.
    pub catalog_version: u64,
    /// Meta processes that are no members any more, with their addresses.
    pub removed: Vec<(NodeId, String)>,
    pub open_moves: Vec<Move>,
}

/// Recovers the meta shard of the stopped process `identity`. It may be repeated after a crash.
pub async fn recover(shard: &Arc<Shard>, identity: Identity) -> Result<Recovered> {
    let known = MetaProcesses::logged(shard)?;
    known.check_own_release()?;
    let node = known.identities.get(&identity).copied().unwrap_or(NodeId(0));
    let last = shard.replica_status().await?.rank();
    let term = recovery_epoch(shard.term());
    shard.set_voters(None);
    shard.lead(term).await?;
    shard.settle().await?;

    expect_newer_mirrors(&**shard, known.version).await?;
    let catalog_version = skip_catalog_ids(&**shard, term).await?;
    let moves = Moves(shard.clone());
    moves.skip_numbers(jump(MOVES_SKIPPED)).await?;
    let open_moves = moves.all().await?.into_iter().filter(Move::is_open).collect();

    let mut records = Records::open(&**shard).await?;
    let mut head = records.head.clone();
    if !head.meta_voters.is_empty() {
        head.meta_voters = BTreeSet::from([node]);
    }
    head.next_gateway += jump(GATEWAYS_SKIPPED);
    head.next_shard += NODES_SKIPPED;
    head.is_unlocked = false;
    let removed: Vec<_> = known.all.into_iter().filter(|(other, _)| *other != node).collect();
    let mut changes: Vec<_> = removed.iter().map(|(other, _)| Change::NoNode(*other)).collect();
    if let Some(record) = records.nodes.get(&node) {
        changes.push(Change::Node(node, NodeRecord { position: None, ..record.clone() }));
    }
    records.change_all(&**shard, head, changes).await?;
    Ok(Recovered { node, term, last, catalog_version, removed, open_moves })
}

/// Returns a distance from `least` to twice as much.
fn jump(least: u32) -> u32 {
    rand::random_range(least..2 * least)
}

/// Skips catalog versions and object IDs. Returns the catalog version before that.
async fn skip_catalog_ids(meta: &dyn ShardClient, term: Term) -> Result<u64> {
    let unreadable = |error: PgError| anyhow!("could not read the catalog: {}", error.message);
    let (head, ids_key) = (Head::read(meta).await?, format::ids(0).0);
    let version = head.version;
    ensure!(version > 0, "the meta shard has no catalog");
    let ids = meta.meta_scan(&ids_key).await?;
    let reserved = ids.first().map(|(_, value)| format::read_ids(value)).transpose();
    let reserved = reserved.map_err(unreadable)?.unwrap_or(Oid::FIRST_USER.0);
    let reserved =
        reserved.checked_add(jump(OBJECT_IDS_SKIPPED)).context("object IDs are exhausted")?;
    let skipped = (version + VERSIONS_SKIPPED).max(term.0 / EPOCH_TERMS * VERSIONS_SKIPPED);
    let ids = MetaWrite { key: ids_key, value: Some(format::ids(reserved).1) };
    let hold = StorageHold { version: skipped }.write().map_err(unreadable)?;
    head.replace(meta, Head { version: skipped, ..head }, vec![ids, hold]).await?;
    Ok(version)
}
