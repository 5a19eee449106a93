//! Holds the current catalog version and publishes the next one.
//!
//! The meta shard's entries are authoritative. Each gateway caches the version that it loaded or
//! published last, and a task loads the versions of other gateways.
//!
//! Transactions change the schema concurrently and publish one at a time, under the cluster's DDL
//! lock. The lock only avoids wasted work. A change is safe because each publication is guarded by
//! its base version, and because shards reject older versions of a changed table (the gateway's
//! `catalog::transaction`).

mod collection;

use std::{
    collections::BTreeSet,
    sync::{Arc, Weak},
    time::Duration,
};

use arc_swap::ArcSwap;
use cortex_catalog::{
    Catalog, IdSource, Role, Schema, Table,
    edit::{CORTEX, DATABASE, INFORMATION_SCHEMA, PG_CATALOG, PUBLIC, SUPERUSER},
    format::{self, Intent},
};
use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{
    LogIndex, Oid, ShardError, ShardId,
    client::{MetaWrite, ShardClient},
    cluster::{ClusterLock, Report},
};
use parking_lot::{Mutex as SyncMutex, MutexGuard};
use tokio::sync::{Mutex, watch};

pub(super) use self::collection::drop_later;
use super::{
    databases::Views,
    expiring,
    head::{Head, LOCKS_SINCE},
    journal, mirror, objects, pending,
};
use crate::{
    Cluster, ClusterGuard,
    advisory_client::{AdvisoryLocks, objects::ObjectsHeld},
    catalog::TableLocks,
    elections::{RetryingMeta, is_failover},
    meta_keys,
};

/// Maximum number of fences in one request to a shard.
pub const FENCES_PER_REQUEST: usize = 1000;

/// Identifiers reserved at a time: more than any statement takes, few enough to waste at a restart.
const IDS_RESERVED: u32 = 8192;

/// IDs that must remain before a statement begins. A table of 1,600 serial columns needs four per
/// column.
const IDS_LEFT_MIN: u32 = 7000;

/// Limit on retries when gateways reserve IDs concurrently.
const RESERVE_TRIES_MAX: usize = 100;

/// Delay before unreferenced storage is deleted, because a plan of the old version may be about to
/// open its snapshot. A restart in between collects the storage.
pub(super) const DROP_DELAY: Duration = Duration::from_secs(10);

/// How long the commit of a schema change waits for other such commits, whose shards may be writing
/// large new tables.
const DDL_WAIT_MAX: Duration = Duration::from_secs(60);

/// Duration of a long poll for catalog changes.
const WATCH_WAIT: Duration = Duration::from_secs(5);

/// Pause after a failed request to the meta shard.
const PAUSE: Duration = Duration::from_millis(200);

/// How long a publisher waits for the other gateways to load its version. A slower gateway learns
/// of it from the shards.
const GATEWAYS_WAIT: Duration = Duration::from_secs(2);

/// How long the outcome of a publication is looked up after its answer was lost. A meta process
/// restarts, or another one is elected, within this time.
const LOOK_UP_WAIT: Duration = Duration::from_secs(10);

/// Attempts to undo a failed schema change before that is left to the next schema change.
const UNDO_TRIES_MAX: usize = 50;

/// How long clean-up waits for a schema change under way.
const TIDY_WAIT: Duration = Duration::from_secs(60);

/// How long a statement with an unknown name waits for the meta shard before it fails.
const RELOAD_WAIT: Duration = Duration::from_secs(2);

/// A head that stays locked for this long may belong to a failed gateway.
const ABANDONED_AFTER: Duration = Duration::from_millis(300);

/// The catalog of this gateway.
#[derive(Debug)]
pub struct CatalogStore {
    cluster: Arc<Cluster>,
    meta: Arc<dyn ShardClient>,
    current: ArcSwap<Catalog>,
    /// Broadcasts the version number of `current`.
    versions: watch::Sender<u64>,
    /// Signals that an audit has listed rows which a partial commit has left missing.
    pub found_missing_rows: Arc<tokio::sync::Notify>,
    /// Serializes loads, so that concurrent callers share one.
    pub(super) loading: Mutex<()>,
    /// The head that `refresh` read last.
    head: watch::Sender<Head>,
    /// Serializes the undo of unfinished changes, which many statements may detect at once.
    recovering: Mutex<()>,
    locks: TableLocks,
    advisory: Arc<AdvisoryLocks>,
    views: SyncMutex<Views>,
}

/// Exclusive lock on the catalog, for shard moves and for deleting unreferenced storage. It blocks
/// all schema changes and other publications.
#[derive(Debug)]
pub struct CatalogGuard {
    publishing: ClusterGuard,
    _alone: ObjectsHeld,
}

impl CatalogGuard {
    /// Returns true if the DDL lock is still held.
    pub async fn is_held(&self) -> Result<bool, PgError> {
        self.publishing.is_held().await
    }
}

impl CatalogStore {
    /// Loads or bootstraps the catalog. Starts the tasks that load other gateways' versions and
    /// delete unreferenced storage.
    pub async fn open(cluster: Arc<Cluster>) -> Result<Arc<CatalogStore>, PgError> {
        let meta = RetryingMeta::client(&cluster)?;
        let catalog = match load(&*meta).await? {
            Some(catalog) => catalog,
            None => {
                let home = cluster.shards.data().first().copied().unwrap_or(ShardId::HOME);
                match bootstrap(&*meta, home, None).await {
                    Ok(()) => {}
                    // Another gateway bootstrapped it first.
                    Err(ShardError::MetaConflict) => {}
                    Err(error) => return Err(error.into()),
                }
                let missing = || PgError::internal("the catalog is missing after bootstrap");
                load(&*meta).await?.ok_or_else(missing)?
            }
        };
        let store = CatalogStore::passive(cluster, Arc::new(catalog))?;
        store.report_version(store.version()).await;
        follow(&store);
        report(&store);
        unlock_abandoned(&store);
        mirror::create_absent(&store);
        crate::partial_commits::audit_periodically(&store);
        crate::log_holds::align_periodically(&store.cluster);
        crate::changes::remove_abandoned_periodically(&store);
        expiring::tell(&store);
        super::retention::start(&store);
        if store.cluster.is_standby() {
            store.cluster.await_leaders().await;
            return Ok(store);
        }
        // A schema change under way elsewhere may take long; nothing depends on the clean-up.
        let is_tidy = match store.tidy(Duration::ZERO, true).await {
            Err(error) if is_failover(&error) => false,
            is_tidy => is_tidy?,
        };
        if !is_tidy {
            let store = Arc::downgrade(&store);
            tokio::spawn(async move {
                let Some(store) = store.upgrade() else { return };
                if let Err(error) = store.tidy(TIDY_WAIT, false).await {
                    tracing::warn!(%error, "postponed storage clean-up to the next start");
                }
            });
        }
        Ok(store)
    }

    /// Creates a store without background tasks. Only `refresh` and `install` change its version.
    #[doc(hidden)]
    pub fn passive(
        cluster: Arc<Cluster>,
        catalog: Arc<Catalog>,
    ) -> Result<Arc<CatalogStore>, PgError> {
        Ok(Arc::new(CatalogStore {
            versions: watch::Sender::new(catalog.version),
            advisory: AdvisoryLocks::new(cluster.clone()),
            meta: RetryingMeta::client(&cluster)?,
            cluster,
            current: ArcSwap::new(catalog),
            found_missing_rows: Arc::default(),
            loading: Mutex::default(),
            head: watch::Sender::default(),
            recovering: Mutex::default(),
            locks: TableLocks::default(),
            views: SyncMutex::default(),
        }))
    }

    /// Like `passive`, with the meta shard's version.
    #[doc(hidden)]
    pub async fn load_passive(cluster: Arc<Cluster>) -> Result<Arc<CatalogStore>, PgError> {
        let catalog = load(&*RetryingMeta::client(&cluster)?).await?;
        let catalog = catalog.ok_or_else(|| PgError::internal("the meta shard has no catalog"))?;
        CatalogStore::passive(cluster, Arc::new(catalog))
    }

    /// Like `refresh`, but returns the cached version without a meta leader. Shards must reject the
    /// caller's request if that version is outdated.
    pub async fn refresh_if_reachable(&self) -> Result<Arc<Catalog>, PgError> {
        if !self.cluster.contact.is_answering() {
            return Ok(self.current());
        }
        match self.refresh().await {
            Err(error) if is_failover(&error) => Ok(self.current()),
            refreshed => refreshed,
        }
    }

    /// Like `refresh`. Without a meta leader, returns the cached version unless a shard has a newer
    /// one. No fence reports a new table, which a dump would silently omit.
    pub async fn refresh_or_confirm(&self) -> Result<Arc<Catalog>, PgError> {
        if self.cluster.contact.is_answering() {
            // Each snapshot transaction begins here, and `refresh` would let only one ask at a time.
            let refreshed = match Head::read(&*self.meta).await {
                Ok(head) if head.version <= self.version() => Ok(self.current()),
                Ok(_) => self.refresh().await,
                Err(error) => Err(error.into()),
            };
            match refreshed {
                Err(error) if is_failover(&error) => {}
                refreshed => return refreshed,
            }
        }
        if Box::pin(mirror::confirms_cache(self)).await? {
            return Ok(self.current());
        }
        self.refresh().await
    }

    /// Reports the loaded version. After a failure, the report is repeated in the next session.
    async fn report_version(&self, version: u64) {
        if let Err(error) = self.cluster.report(Report::Catalog(version)).await {
            tracing::debug!(%error, "could not report the catalog version");
        }
    }

    pub fn meta(&self) -> &Arc<dyn ShardClient> {
        &self.meta
    }

    pub fn cluster(&self) -> &Arc<Cluster> {
        &self.cluster
    }

    /// Returns the newest version that this gateway has loaded.
    pub fn current(&self) -> Arc<Catalog> {
        self.current.load_full()
    }

    pub(super) fn views(&self) -> MutexGuard<'_, Views> {
        self.views.lock()
    }

    /// Returns the number of the current version, without touching its reference count.
    pub fn version(&self) -> u64 {
        self.current.load().version
    }

    /// Subscribes to the numbers of new versions.
    pub fn versions(&self) -> watch::Receiver<u64> {
        self.versions.subscribe()
    }

    pub fn locks(&self) -> &TableLocks {
        &self.locks
    }

    pub fn advisory(&self) -> &Arc<AdvisoryLocks> {
        &self.advisory
    }

    /// Data shards, ascending.
    pub fn data_shards(&self) -> Vec<ShardId> {
        self.cluster.shards.data()
    }

    /// A data shard's client.
    pub fn shard(&self, id: ShardId) -> Result<Arc<dyn ShardClient>, PgError> {
        self.cluster.shards.get(id)
    }

    /// Returns a data shard's client, after waiting for an election that is under way.
    pub async fn led_shard(&self, id: ShardId) -> Result<Arc<dyn ShardClient>, PgError> {
        self.cluster.led_shard(id).await
    }

    /// Installs a version unless a newer one is already installed.
    pub(super) fn adopt(&self, mut catalog: Catalog) -> Arc<Catalog> {
        catalog.ids = self.current.load().ids.clone();
        self.install(Arc::new(catalog))
    }

    /// Like `adopt`, for a store that allocates no IDs.
    #[doc(hidden)]
    pub fn install(&self, catalog: Arc<Catalog>) -> Arc<Catalog> {
        self.versions.send_if_modified(|version| {
            let is_newer = catalog.version > *version;
            if is_newer {
                *version = catalog.version;
                self.current.store(catalog.clone());
            }
            is_newer
        });
        catalog
    }

    /// Loads the meta shard's version if it differs from the cached one. Returns the newest
    /// version.
    pub async fn refresh(&self) -> Result<Arc<Catalog>, PgError> {
        let _one = self.loading.lock().await;
        let head = Head::read(&*self.meta).await?;
        self.head.send_replace(head);
        // The cached catalog may be newer than one that awaits `mirror::restore`.
        if head.version > self.version()
            && head.survived.is_none()
            && let Some(catalog) = journal::load(&*self.meta, &self.current(), head.version).await?
        {
            if self.cluster.is_standby() {
                // Report the version, so that schema changes do not wait for this gateway.
                self.report_version(catalog.version).await;
                self.cluster.await_leaders().await;
            }
            self.adopt(catalog);
        }
        Ok(self.current())
    }

    /// Loads a version that this gateway has missed, for example during a pause. Returns true if
    /// there is a newer version than `known`.
    pub async fn reload_after(&self, known: u64) -> bool {
        if let Ok(Err(error)) = tokio::time::timeout(RELOAD_WAIT, self.refresh()).await {
            tracing::debug!(%error, "could not reload the catalog");
        }
        self.version() > known
    }

    /// Waits until there is a version other than `known`, at most `limit`.
    pub async fn changed(&self, known: u64, limit: Duration) {
        let mut versions = self.versions.subscribe();
        let newer = versions.wait_for(|version| *version > known);
        // The sender is ours; only time can end the wait otherwise.
        let _ = tokio::time::timeout(limit, newer).await;
    }

    /// Locks the catalog exclusively and loads the newest version.
    pub async fn lock_catalog(&self, wait: Duration) -> Result<CatalogGuard, PgError> {
        let alone = self.advisory.hold_objects([objects::catalog(false)], wait).await?.ok_or_else(
            || {
                PgError::new(
                    SqlState::LOCK_NOT_AVAILABLE,
                    "canceling statement due to lock timeout",
                )
                .with_detail("A transaction is changing the schema.")
            },
        )?;
        Ok(CatalogGuard { publishing: self.lock_ddl(Some(wait)).await?, _alone: alone })
    }

    /// Waits until transactions that are reading a table on other gateways have taken its lock.
    pub async fn await_news_of_readers(&self) {
        if self.cluster.has_other_gateways() {
            self.cluster.await_readers().await;
        }
    }

    /// Undoes an abandoned change of any of these tables. The caller must hold their locks.
    pub async fn undo_behind(&self, tables: &BTreeSet<Oid>) -> Result<(), PgError> {
        if tables.is_empty() {
            return Ok(());
        }
        for (_, value) in self.meta.meta_scan(&Intent::prefix()).await? {
            if Intent::read(&value)?.fences.iter().any(|(table, _)| tables.contains(table)) {
                return self.lock_ddl(None).await.map(drop);
            }
        }
        Ok(())
    }

    /// Acquires the DDL lock, loads the newest version and undoes unfinished changes.
    pub async fn lock_ddl(&self, timeout: Option<Duration>) -> Result<ClusterGuard, PgError> {
        let guard = self.acquire_ddl(timeout.unwrap_or(DDL_WAIT_MAX)).await?;
        self.undo_left_behind().await?;
        Ok(guard)
    }

    async fn acquire_ddl(&self, limit: Duration) -> Result<ClusterGuard, PgError> {
        let Some(guard) = self.cluster.lock(ClusterLock::Ddl, limit).await? else {
            return Err(PgError::new(
                SqlState::LOCK_NOT_AVAILABLE,
                "canceling statement due to lock timeout",
            )
            .with_detail("Another transaction is committing changes of the schema."));
        };
        Ok(guard)
    }

    /// Allocates an OID for an object that is stored outside the catalog.
    pub async fn allocate_oid(&self) -> Result<Oid, PgError> {
        let ids = self.current().ids.clone();
        self.reserve_ids(&ids).await?;
        Ok(ids.oid()?)
    }

    /// Reserves IDs durably, so that none is allocated twice, even after a crash.
    pub async fn reserve_ids(&self, ids: &IdSource) -> Result<(), PgError> {
        if ids.left() >= IDS_LEFT_MIN {
            return Ok(());
        }
        let (key, _) = format::ids(0);
        for _ in 0..RESERVE_TRIES_MAX {
            let stored = self.meta.meta_scan(&key).await?;
            let old = stored.first().map(|(_, value)| value.to_vec());
            let first = old.as_deref().map(format::read_ids).transpose()?;
            let first = first.unwrap_or(Oid::FIRST_USER.0);
            let meets_extensions = first < Oid::EXTENSIONS.end
                && first.saturating_add(IDS_RESERVED) > Oid::EXTENSIONS.start;
            let first = if meets_extensions { Oid::EXTENSIONS.end } else { first };
            let limit = first.checked_add(IDS_RESERVED).ok_or_else(|| {
                PgError::internal("object identifiers are exhausted")
                    .with_hint("Dump the database and load it into a new data directory.")
            })?;
            let (_, value) = format::ids(limit);
            let write = MetaWrite { key: key.clone(), value: Some(value) };
            match self.meta.meta_write((key.clone(), old), vec![write]).await {
                Ok(_) => {
                    ids.extend(first, limit);
                    return Ok(());
                }
                Err(ShardError::MetaConflict) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(ShardError::MetaConflict.into())
    }

    /// Writes the changed entries, publishes the version and deletes these intents. This is the
    /// commit point. The caller holds the DDL lock, and the data shards have committed.
    pub async fn publish(
        &self,
        base: &Catalog,
        next: &Catalog,
        intents: &[Intent],
    ) -> Result<Arc<Catalog>, PgError> {
        self.publish_with(base, next, intents.iter().map(Intent::delete).collect()).await
    }

    /// Like `publish`, and atomically writes other entries of the meta shard, such as a move's
    /// record.
    pub(crate) async fn publish_with(
        &self,
        base: &Catalog,
        next: &Catalog,
        others: Vec<MetaWrite>,
    ) -> Result<Arc<Catalog>, PgError> {
        let mut next = next.clone();
        next.version = base.version + 1;
        let (key, old) = format::head(base.version);
        let (_, value) = format::head(next.version);
        let (author, mark) = format::author(rand::random());
        let mut writes = format::difference(base, &next)?;
        journal::record(self, next.version, &mut writes)?;
        writes.push(MetaWrite { key: key.clone(), value: Some(value) });
        writes.push(MetaWrite { key: author.clone(), value: Some(mark.clone()) });
        writes.extend(others);
        writes.extend(crate::changes::events::of_version(base, &next)?);
        // The watcher is notified before the write returns, and would decode the whole catalog.
        let loading = self.loading.lock().await;
        match self.meta.meta_write((key, Some(old)), writes.clone()).await {
            Ok(_) => {}
            Err(ShardError::OutcomeUnknown { shard }) => {
                if !self.was_written(&author, &mark).await {
                    return Err(ShardError::OutcomeUnknown { shard }.into());
                }
            }
            Err(error) => return Err(error.into()),
        }
        let published = self.adopt(next);
        drop(loading);
        mirror::publish(self, published.version, writes).await;
        Ok(published)
    }

    /// Returns true if a publication whose answer was lost is known to be committed. Only a leader
    /// with a lease answers the scan, from committed entries. A version number would not identify
    /// the publication, because another gateway may have published the same number.
    async fn was_written(&self, author: &[u8], mark: &[u8]) -> bool {
        let look_up = async {
            loop {
                match self.meta.meta_scan(author).await {
                    Ok(found) => break found.first().is_some_and(|(_, value)| value[..] == *mark),
                    // No error may replace the unknown outcome: the client would retry on 40001.
                    Err(_) => tokio::time::sleep(PAUSE).await,
                }
            }
        };
        let look_up = self.cluster.unless_meta_quorum_is_lost(look_up);
        matches!(tokio::time::timeout(LOOK_UP_WAIT, look_up).await, Ok(Ok(true)))
    }

    /// Writes the intent of a change before the shards commit it. Fails if the catalog is no longer
    /// `base`.
    pub async fn announce(&self, base: &Catalog, intent: &Intent) -> Result<(), PgError> {
        let (key, head) = format::head(base.version);
        self.meta.meta_write((key, Some(head)), vec![intent.write()?]).await?;
        Ok(())
    }

    /// Deletes the intent of a change of which nothing was committed.
    pub async fn withdraw(&self, intent: &Intent) {
        let guard = async {
            let value = intent.write()?.value;
            Ok::<_, PgError>(
                self.meta.meta_write((intent.key(), value), vec![intent.delete()]).await?,
            )
        };
        // A leftover intent only costs the next schema change an extra version.
        if let Err(error) = guard.await {
            tracing::debug!(%error, "could not delete the intent; the next schema change will");
        }
    }

    /// Waits until the other running gateways have loaded a version, or until a timeout.
    pub async fn await_gateways(&self, version: u64) {
        match self.cluster.meta().await_catalog(version, GATEWAYS_WAIT).await {
            Ok(slow) if slow.is_empty() => {}
            Ok(slow) => {
                tracing::warn!(?slow, version, "gateways have not loaded the catalog yet");
                // Under its lease, a gateway begins snapshot transactions with the cached catalog.
                self.cluster.revoke_copy_leases().await;
            }
            Err(error) => tracing::debug!(%error, "could not wait for the other gateways"),
        }
    }

    /// Undoes abandoned changes by rolling forward. Some shards may require table versions that
    /// were never published, so the unchanged tables are published with higher versions.
    ///
    /// The caller holds the DDL lock, so no live change has an open intent. An owner that lost the
    /// lock unknowingly fails the guard of its publication.
    async fn undo_left_behind(&self) -> Result<(), PgError> {
        let mut base = self.refresh().await?;
        if self.head.borrow().is_locked() {
            base = Box::pin(self.unlock_head(false)).await?;
        }
        let found = self.meta.meta_scan(&Intent::prefix()).await?;
        if found.is_empty() {
            return Ok(());
        }
        let intents: Vec<Intent> =
            found.iter().map(|(_, value)| Intent::read(value)).collect::<Result<_, _>>()?;
        let mut next = Catalog::clone(&base);
        for (oid, fence) in intents.iter().flat_map(|intent| &intent.fences) {
            let Some(table) = next.tables.get(oid) else { continue };
            let mut table = Table::clone(table);
            let descriptor = Arc::make_mut(&mut table.descriptor);
            descriptor.version = descriptor.version.max(fence + 1);
            next.put_table(table);
        }
        tracing::info!(n = intents.len(), "undoing schema changes that were not finished");
        let published = self.publish(&base, &next, &intents).await?;
        self.await_gateways(published.version).await;
        Ok(())
    }

    /// Resolves the locks of the head. `is_forced` gives up on unreachable shards.
    async fn unlock_head(&self, is_forced: bool) -> Result<Arc<Catalog>, PgError> {
        mirror::restore(self, is_forced).await?;
        pending::finish_any(self, is_forced).await?;
        self.refresh().await
    }

    /// Undoes unfinished changes, once those under way have ended.
    pub async fn recover(&self, wait: Duration) -> Result<(), PgError> {
        let before = self.version();
        let _one = self.recovering.lock().await;
        if self.version() != before {
            return Ok(());
        }
        self.lock_ddl(Some(wait)).await.map(drop)
    }

    /// Runs `recover` in the background with retries, after the commit of a schema change has
    /// failed.
    pub fn recover_soon(self: &Arc<CatalogStore>) {
        let store = Arc::downgrade(self);
        tokio::spawn(async move {
            for _ in 0..UNDO_TRIES_MAX {
                let Some(store) = store.upgrade() else { return };
                match store.lock_ddl(Some(DDL_WAIT_MAX)).await {
                    Ok(_) => return,
                    Err(error) => {
                        tracing::warn!(%error, "could not undo a failed schema change yet")
                    }
                }
                drop(store);
                tokio::time::sleep(PAUSE).await;
            }
        });
    }

    /// Accepts the losses of a recovery or forced promotion. The next start of a gateway deletes
    /// unreferenced storage again. `is_forced` gives up on unreachable shards.
    pub async fn confirm_recovery(&self, is_forced: bool) -> Result<(), PgError> {
        let _guard = self.acquire_ddl(DDL_WAIT_MAX).await?;
        self.unlock_head(is_forced).await?;
        self.accept_missing(is_forced).await?;
        Ok(meta_keys::delete(&*self.meta, &meta_keys::STORAGE_HOLD).await?)
    }
}

/// Loads the versions that other gateways publish, until the store is dropped.
fn follow(store: &Arc<CatalogStore>) {
    let (meta, store): (_, Weak<CatalogStore>) = (store.meta.clone(), Arc::downgrade(store));
    tokio::spawn(async move {
        let mut seen = LogIndex(0);
        loop {
            let answer = meta.meta_watch(seen, WATCH_WAIT).await;
            let Some(store) = store.upgrade() else { return };
            let loaded = match answer {
                Ok(index) if index != seen => store.refresh().await.map(|_| seen = index),
                Ok(_) => Ok(()),
                Err(error) => Err(error.into()),
            };
            if let Err(error) = loaded {
                tracing::debug!(%error, "could not refresh the catalog");
                // After a recovery the meta shard's log may be shorter than before.
                seen = LogIndex(0);
                drop(store);
                tokio::time::sleep(PAUSE).await;
            }
        }
    });
}

/// Unlocks a head that stays locked. No statement would: a new table has no fence to run into.
fn unlock_abandoned(store: &Arc<CatalogStore>) {
    let (mut heads, store) = (store.head.subscribe(), Arc::downgrade(store));
    tokio::spawn(async move {
        while heads.wait_for(|head| head.is_locked()).await.is_ok() {
            let locked = *heads.borrow();
            tokio::time::sleep(ABANDONED_AFTER).await;
            let Some(store) = store.upgrade() else { return };
            let is_abandoned = *heads.borrow() == locked && !store.cluster.is_standby();
            if is_abandoned && let Err(error) = store.lock_ddl(None).await {
                tracing::debug!(%error, "could not unlock the catalog; retrying");
            }
        }
    });
}

/// Tells the meta process which version is loaded.
fn report(store: &Arc<CatalogStore>) {
    let (cluster, mut versions) = (store.cluster.clone(), store.versions.subscribe());
    tokio::spawn(async move {
        while versions.changed().await.is_ok() {
            let version = *versions.borrow_and_update();
            // After a lost connection, the report is repeated when the gateway rejoins.
            if let Err(error) = cluster.report(Report::Catalog(version)).await {
                tracing::debug!(%error, "could not report the catalog version");
            }
        }
    });
}

async fn load(meta: &dyn ShardClient) -> Result<Option<Catalog>, PgError> {
    format::load(&meta.meta_scan(&[format::PREFIX]).await?)
}

/// Versions that a leader of the meta shard may have published without replicating them.
pub(super) const VERSIONS_SKIPPED: u64 = 1_000;

/// Skips catalog versions on a new leader of the meta shard. No gateway can have cached the next
/// number for a different catalog, so all gateways reload.
pub async fn skip_versions(meta: &dyn ShardClient) -> Result<(), ShardError> {
    let head = Head::read(meta).await?;
    if head.version == 0 {
        return Ok(());
    }
    head.replace(meta, Head { version: head.version + VERSIONS_SKIPPED, ..head }, Vec::new()).await
}

/// Makes the gateways look for a newer catalog on the data shards. A meta leader that was promoted
/// without an election calls this before `skip_versions`, because it may lack publications.
pub async fn expect_newer_mirrors(
    meta: &dyn ShardClient,
    cluster_version: u32,
) -> Result<(), ShardError> {
    let head = Head::read(meta).await?;
    if head.version == 0 || head.survived.is_some() || cluster_version < LOCKS_SINCE {
        return Ok(());
    }
    head.replace(meta, Head { survived: Some(head.version), ..head }, Vec::new()).await
}

/// Creates the first version: the system schemas, `public`, and the role `postgres` with this
/// password verifier. Fails with `ShardError::MetaConflict` if a catalog exists.
pub async fn bootstrap(
    meta: &dyn ShardClient,
    home: ShardId,
    verifier: Option<String>,
) -> Result<(), ShardError> {
    let mut catalog = Catalog { version: 1, restricts_new_roles: true, ..Catalog::default() };
    let schemas = [
        (PG_CATALOG, "pg_catalog"),
        (PUBLIC, "public"),
        (INFORMATION_SCHEMA, "information_schema"),
        (CORTEX, "cortex"),
    ];
    for (oid, name) in schemas {
        catalog.put_schema(Schema {
            oid,
            name: name.to_owned(),
            owner: SUPERUSER,
            home,
            database: DATABASE,
            grants: Default::default(),
        });
    }
    let role = Role {
        oid: SUPERUSER,
        name: "postgres".to_owned(),
        superuser: true,
        can_login: true,
        password: verifier,
        ..Role::default()
    };
    catalog.roles.insert(role.oid, Arc::new(role));
    let internal =
        |error: PgError| ShardError::Internal { shard: ShardId::META, what: error.message.clone() };
    let mut writes = format::difference(&Catalog::default(), &catalog).map_err(internal)?;
    let (key, value) = format::head(catalog.version);
    writes.push(MetaWrite { key: key.clone(), value: Some(value) });
    meta.meta_write((key, None), writes).await?;
    Ok(())
}
