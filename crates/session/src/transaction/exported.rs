//! The snapshot of a transaction, and the snapshots that a gateway's sessions have exported.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

use cortex_cluster::snapshot_reads::Held;
use cortex_errors::PgError;
use cortex_planner::catalog::Catalog;
use cortex_shard_api::{ShardId, SnapshotId};
use parking_lot::Mutex;

/// The shard snapshots and catalog version that a transaction reads from its first statement on.
#[derive(Debug)]
pub(crate) struct Snapshot {
    pub catalog: Arc<Catalog>,
    pub held: Held,
    /// False while a process of an earlier release runs.
    pub allows_writes: bool,
    /// True if tables take the versions that REVOKE has given them, which writes need.
    pub follows_revocations: bool,
    /// The last result of `catalog_under`.
    pub governed: Mutex<Option<Arc<Catalog>>>,
}

impl Snapshot {
    /// Returns the snapshot's catalog with the roles, owners and grants of `newest`.
    pub fn catalog_under(&self, newest: Arc<Catalog>) -> Arc<Catalog> {
        if newest.version <= self.catalog.version {
            return self.catalog.clone();
        }
        let mut cached = self.governed.lock();
        cached.take_if(|it| it.authoritative().version < newest.version);
        cached
            .get_or_insert_with(|| {
                let mut catalog = Catalog::clone(&self.catalog);
                if self.follows_revocations {
                    for (oid, old, new) in self.catalog.tables.changes(&newest.tables) {
                        if let Some((old, new)) = old.zip(new)
                            && old.descriptor.version < new.descriptor.version
                            && newest.changes_only_grants(&self.catalog, *oid)
                        {
                            catalog.tables.insert(*oid, new.clone());
                        }
                    }
                }
                Arc::new(Catalog { newest: Some(newest), ..catalog })
            })
            .clone()
    }

    /// Fails with 40001 for a shard that was added later.
    pub fn id_on(&self, shard: ShardId) -> Result<SnapshotId, PgError> {
        let added =
            || PgError::schema_changed(format!("Shard {shard} is newer than the snapshot."));
        self.held.ids.get(&shard).copied().ok_or_else(added)
    }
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
