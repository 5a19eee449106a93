//! The snapshots that a client names itself, so that their first read can open them.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use cortex_shard_api::{
    ShardError, SnapshotId,
    client::{RequestContext, ShardClient},
};
use tokio::sync::OnceCell;

use crate::protocol::call::LAZY_SNAPSHOT;

/// A first read fails if this many later snapshots of its session are closed before it arrives.
const CLOSED_MAX: usize = 1 << 14;

pub(super) fn is_lazy(snapshot: SnapshotId) -> bool {
    snapshot.0 & LAZY_SNAPSHOT != 0
}

#[derive(Default)]
pub(super) struct LazySnapshots {
    open: HashMap<SnapshotId, Arc<LazySnapshot>>,
    /// The highest closed IDs. A canceled read can arrive late on another connection, and must not
    /// open its snapshot again.
    closed: BTreeSet<u64>,
    /// The highest ID that has left `closed`.
    forgotten: u64,
}

impl LazySnapshots {
    pub fn len(&self) -> usize {
        self.open.len()
    }

    /// Returns `None` if the snapshot may have been closed.
    pub fn get(
        &mut self,
        id: SnapshotId,
        shard: &Arc<dyn ShardClient>,
    ) -> Option<Arc<LazySnapshot>> {
        if id.0 > self.forgotten && !self.closed.contains(&id.0) {
            let new = || Arc::new(LazySnapshot { shard: shard.clone(), opened: OnceCell::new() });
            self.open.entry(id).or_insert_with(new);
        }
        self.open.get(&id).cloned()
    }

    pub fn close(&mut self, id: SnapshotId) {
        self.open.remove(&id);
        self.closed.insert(id.0);
        if self.closed.len() > CLOSED_MAX
            && let Some(lowest) = self.closed.pop_first()
        {
            self.forgotten = self.forgotten.max(lowest);
        }
    }
}

pub(super) struct LazySnapshot {
    shard: Arc<dyn ShardClient>,
    opened: OnceCell<SnapshotId>,
}

impl LazySnapshot {
    /// Replaces the client's ID of the snapshot by the shard's.
    pub async fn resolve(&self, context: &mut RequestContext) -> Result<(), ShardError> {
        context.snapshot = None;
        let opened = self.opened.get_or_try_init(|| self.shard.open_snapshot(context, &[])).await;
        context.snapshot = Some(*opened?);
        Ok(())
    }
}

impl Drop for LazySnapshot {
    fn drop(&mut self) {
        self.opened.get().inspect(|snapshot| self.shard.close_snapshot(**snapshot));
    }
}
