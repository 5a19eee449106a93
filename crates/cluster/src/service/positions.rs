//! Stores the log positions of replicas, which detect outdated directories.
//!
//! The meta shard stores the positions of all replicas. Shard processes store a position of the
//! meta shard in return, because an outdated meta shard has also forgotten its own records.

use std::collections::BTreeMap;

use cortex_shard_api::{
    LogIndex, ShardId,
    cluster::ClusterError,
    ids::NodeId,
    position::{LogPosition, POSITIONS_SINCE, PositionReport},
};

use super::MetaService;
use crate::{
    metas::epoch_of,
    records::{Change, NodeRecord, Records},
    replica_set::ReplicaSet,
};

/// Memory of the service about positions.
#[derive(Debug, Default)]
pub(super) struct Positions {
    /// Reports that wait for the records. One write stores all of them.
    pending: BTreeMap<(ShardId, NodeId), LogPosition>,
    /// Entries that this service has logged only to store positions.
    n_writes: u64,
    /// Number of all other entries, and the index of the newest one.
    last_change: (u64, LogIndex),
    /// A position that a shard process has stored and this replica lacks, with that process.
    missing: Option<(NodeId, LogPosition)>,
}

impl MetaService {
    /// Returns an entry that the meta shard has lost, and the process that reported it.
    pub fn missing_entry(&self) -> Option<(NodeId, LogPosition)> {
        self.positions.lock().missing
    }

    /// Answers `record_positions`.
    pub(super) async fn record_positions(
        &self,
        report: PositionReport,
    ) -> Result<Option<LogPosition>, ClusterError> {
        let node = report.node;
        let status = self.meta.replica_status().await?;
        if let Some(seen) = report.meta
            && seen.term >= epoch_of(status.term)
            && !seen.is_in(&status)
        {
            self.positions.lock().missing = Some((node, seen));
            let reason = "its data directory is outdated".to_owned();
            return Err(ClusterError::Unavailable { reason });
        }
        let has_changed = {
            let mut state = self.state.lock();
            let before = state.stopped.insert(node, report.stopped.clone()).unwrap_or_default();
            state.revision += u64::from(before != report.stopped);
            before != report.stopped
        };
        if has_changed {
            self.changed();
        }
        if !report.positions.is_empty() {
            self.store_positions(node, &report.positions).await?;
        }
        let state = self.state.lock();
        Ok(state
            .own_replica
            .as_ref()
            .and_then(|own_replica| state.meta_positions.get(&own_replica.node))
            .copied())
    }

    async fn store_positions(
        &self,
        node: NodeId,
        positions: &BTreeMap<ShardId, LogPosition>,
    ) -> Result<(), ClusterError> {
        let own = || positions.iter().map(|(shard, position)| ((*shard, node), *position));
        self.positions.lock().pending.extend(own());
        let mut records = self.records.lock().await;
        let is_news = |records: &Records, (shard, node): (ShardId, NodeId), at: &LogPosition| {
            let record = records.shards.get(&shard).filter(|record| !record.is_removed);
            record.is_some_and(|record| ReplicaSet::of(shard, record).accepts(node, at))
        };
        if !own().any(|(replica, position)| is_news(&records, replica, &position)) {
            self.positions.lock().pending.retain(|(_, it), _| *it != node);
            return Ok(());
        }
        let mut pending = std::mem::take(&mut self.positions.lock().pending);
        pending.extend(own());
        pending.retain(|replica, position| is_news(&records, *replica, position));
        let mut changed = BTreeMap::new();
        for ((shard, node), position) in &pending {
            let record = changed.entry(*shard).or_insert_with(|| records.shards[shard].clone());
            record.positions.insert(*node, *position);
        }
        let changes = changed.into_iter().map(|(shard, record)| Change::Shard(shard, record));
        self.write_positions(&mut records, changes.collect()).await?;
        let mut state = self.state.lock();
        for ((shard, node), position) in pending {
            if let Some(held) = state.replicas.get_mut(&shard) {
                held.positions.insert(node, position);
            }
        }
        Ok(())
    }

    /// Stores the positions of the meta processes that have received a change since the last call.
    /// Entries that only store positions are no change, or an idle cluster would write forever.
    pub async fn record_meta_positions(&self) -> Result<(), ClusterError> {
        let mut records = self.records.lock().await;
        let here = self.state.lock().own_replica.as_ref().map(|own_replica| own_replica.node);
        let Some(here) = here.filter(|_| records.head.version >= POSITIONS_SINCE) else {
            return Ok(());
        };
        let status = self.meta.replica_status().await?;
        let applied = status.progress.applied.index;
        let last_change = {
            let mut positions = self.positions.lock();
            let n_others = applied.0.saturating_sub(positions.n_writes);
            if n_others != positions.last_change.0 {
                positions.last_change = (n_others, applied);
            }
            positions.last_change.1
        };
        let followers = status.followers.iter().map(|it| (it.node, it.progress.flushed.index));
        let mut changed = BTreeMap::new();
        for (node, flushed) in followers.chain([(here, applied)]) {
            let Some(record) = records.nodes.get(&node) else { continue };
            let position = LogPosition::at(&status, flushed.min(last_change));
            let rank = |it: LogPosition| (epoch_of(it.term), it.index);
            if record.position.is_none_or(|stored| rank(stored) < rank(position)) {
                changed.insert(node, (record.clone(), position));
            }
        }
        if changed.is_empty() {
            return Ok(());
        }
        let changes = changed.iter().map(|(node, (record, position))| {
            Change::Node(*node, NodeRecord { position: Some(*position), ..record.clone() })
        });
        self.write_positions(&mut records, changes.collect()).await?;
        let stored = changed.into_iter().map(|(node, (_, position))| (node, position));
        self.state.lock().meta_positions.extend(stored);
        Ok(())
    }

    async fn write_positions(
        &self,
        records: &mut Records,
        changes: Vec<Change>,
    ) -> Result<(), ClusterError> {
        let head = records.head.clone();
        records.change_all(&*self.meta, head, changes).await?;
        self.positions.lock().n_writes += 1;
        Ok(())
    }
}
