//! The snapshot of a transaction, and the snapshots that a gateway's sessions have exported.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

use cortex_cluster::{Shards, late_snapshots::LateSnapshots};
use cortex_errors::PgError;
use cortex_planner::catalog::Catalog;
use cortex_shard_api::{ShardId, SnapshotId, client::RequestContext};
use parking_lot::Mutex;

/// The shard snapshots and catalog version that a transaction reads from its first statement on.
#[derive(Debug)]
pub(crate) struct Snapshot {
    pub catalog: Arc<Catalog>,
    /// Clients that read the snapshots, and keep them open.
    pub shards: Shards,
    /// Set if the snapshots are opened on demand.
    pub late: Option<Arc<LateSnapshots>>,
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

    /// True during the first statement, if a repetition of it may take a new snapshot.
    pub fn is_unsettled(&self) -> bool {
        self.late.as_ref().is_some_and(|it| !it.is_settled())
    }

    /// Fails with 40001 for a shard that was added later.
    pub async fn id_on(&self, shard: ShardId) -> Result<SnapshotId, PgError> {
        let added =
            |_| PgError::schema_changed(format!("Shard {shard} is newer than the snapshot."));
        let client = self.shards.client(shard).map_err(added)?;
        Ok(match &self.late {
            // Writes and delegates may use any table.
            Some(late) => late.id_on(shard, true).await?,
            None => client.open_snapshot(&RequestContext::default(), &[]).await?,
        })
    }
}

/// Snapshots of a gateway's transactions that other sessions may read, by name.
#[derive(Debug, Default)]
pub(crate) struct Exported(Mutex<(u64, HashMap<String, Weak<Snapshot>>)>);

impl Exported {
    pub(crate) fn export(&self, snapshot: &Arc<Snapshot>) -> String {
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
