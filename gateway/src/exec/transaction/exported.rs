//! The snapshot of a transaction, and the snapshots that a gateway's sessions have exported.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

use cortex_planner::catalog::Catalog;
use parking_lot::Mutex;

use crate::cluster::Shards;

/// The shard snapshots and catalog version that a transaction reads from its first statement on.
#[derive(Debug)]
pub(crate) struct Snapshot {
    pub catalog: Arc<Catalog>,
    pub shards: Shards,
}

/// Snapshots of a gateway's transactions that other sessions may read, by name.
#[derive(Debug, Default)]
pub(crate) struct Exported(Mutex<(u64, HashMap<String, Weak<Snapshot>>)>);

impl Exported {
    pub(super) fn export(&self, snapshot: &Arc<Snapshot>) -> String {
        let mut exported = self.0.lock();
        let (count, snapshots) = &mut *exported;
        snapshots.retain(|_, snapshot| snapshot.strong_count() > 0);
        *count += 1;
        let name = format!("{:08X}-1", *count);
        snapshots.insert(name.clone(), Arc::downgrade(snapshot));
        name
    }

    pub(super) fn find(&self, name: &str) -> Option<Arc<Snapshot>> {
        self.0.lock().1.get(name)?.upgrade()
    }
}
