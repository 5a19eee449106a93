//! The current version, and how the next one is published.
//!
//! The meta shard's entries are the truth; each gateway keeps the version that it loaded or published last, and a task loads
//! what others publish. Transactions change the schema side by side and publish one after the
//! other, each with the cluster's DDL lock. That keeps gateways from working in vain; what makes a
//! change safe is that every publication is guarded by the version that it was made from, and that
//! shards refuse older versions of a changed table (`transaction`).

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex as SyncMutex, MutexGuard, PoisonError, Weak},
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
    LogIndex, Oid, ShardError, ShardId, StorageId,
    client::{MetaWrite, RequestContext, ShardClient},
    cluster::{ClusterLock, Report},
    descriptor::Fence,
};
use tokio::sync::{Mutex, watch};

use super::{databases::Views, expiring, objects};
use crate::{
    Cluster, ClusterGuard,
    advisory_client::{
        AdvisoryLocks,
        objects::{ObjectsHeld, READERS_KNOWN_AFTER},
    },
    catalog::TableLocks,
    elections::{RetryingMeta, is_failover},
    moves::record::Records,
};

/// Fences in one request to a shard.
pub const FENCES_PER_REQUEST: usize = 1000;

/// Identifiers reserved at a time: more than any statement takes, few enough to waste at a restart.
const IDS_RESERVED: u32 = 8192;

/// How many must be left before a statement begins: a table of 1,600 serial columns takes four for each.
const IDS_LEFT_MIN: u32 = 7000;

/// Gateways that reserve at the same time take turns; nobody loses so often.
const RESERVE_TRIES_MAX: usize = 100;

/// Old contents are deleted this long after nothing refers to them any more: a plan of the old version may be about to
/// open its snapshot. A restart in between finds them unreferenced.
const DROP_DELAY: Duration = Duration::from_secs(10);

/// Who commits a schema change waits so long for others who do: their shards may have large new
/// tables to write.
const DDL_WAIT_MAX: Duration = Duration::from_secs(60);

/// How long the meta shard holds a question for changes that has no news.
const WATCH_WAIT: Duration = Duration::from_secs(5);

/// Pause after a question to the meta shard that failed.
const PAUSE: Duration = Duration::from_millis(200);

/// Who published a version waits so long for the other gateways to load it. One that is slower learns from the shards.
const GATEWAYS_WAIT: Duration = Duration::from_secs(2);

/// How long the outcome of a publication is looked up after its answer was lost. A meta process
/// restarts, or another one is elected, within this time.
const LOOK_UP_WAIT: Duration = Duration::from_secs(10);

/// How often a gateway tries to undo what a schema change left behind, a pause apart, before it leaves that to the next one.
const UNDO_TRIES_MAX: usize = 50;

/// How long clean-up waits for a schema change under way.
const TIDY_WAIT: Duration = Duration::from_secs(60);

/// How long a statement with an unknown name waits for the meta shard before it fails.
const RELOAD_WAIT: Duration = Duration::from_secs(2);

/// The catalog of this gateway.
#[derive(Debug)]
pub struct CatalogStore {
    cluster: Arc<Cluster>,
    meta: Arc<dyn ShardClient>,
    current: ArcSwap<Catalog>,
    /// The number of `current`; told to whoever waits for a newer one.
    versions: watch::Sender<u64>,
    /// One load at a time: who comes meanwhile finds it done.
    loading: Mutex<()>,
    /// The same for undoing what was left behind: many statements find out at once.
    recovering: Mutex<()>,
    locks: TableLocks,
    advisory: Arc<AdvisoryLocks>,
    views: SyncMutex<Views>,
}

/// The catalog for who moves rows to other shards, or deletes what nothing refers to: no
/// transaction changes the schema, and nobody else publishes.
#[derive(Debug)]
pub struct CatalogGuard {
    publishing: ClusterGuard,
    _alone: ObjectsHeld,
}

impl CatalogGuard {
    /// Whether the right to publish has not been lost meanwhile.
    pub async fn is_held(&self) -> Result<bool, PgError> {
        self.publishing.is_held().await
    }
}

impl CatalogStore {
    /// Loads the catalog, or makes the first version of it, goes on loading what other gateways publish, and has storage
    /// that nothing refers to deleted.
    pub async fn open(cluster: Arc<Cluster>) -> Result<Arc<CatalogStore>, PgError> {
        let meta = RetryingMeta::client(&cluster)?;
        let catalog = match load(&*meta).await? {
            Some(catalog) => catalog,
            None => {
                let home = cluster.shards.data().first().copied().unwrap_or(ShardId::HOME);
                match bootstrap(&*meta, home, None).await {
                    Ok(()) => {}
                    // Another gateway was quicker.
                    Err(ShardError::MetaConflict) => {}
                    Err(error) => return Err(error.into()),
                }
                let missing = || PgError::internal("the catalog is not there after it was made");
                load(&*meta).await?.ok_or_else(missing)?
            }
        };
        let store = Arc::new(CatalogStore {
            versions: watch::Sender::new(catalog.version),
            advisory: AdvisoryLocks::new(cluster.clone()),
            cluster,
            meta,
            current: ArcSwap::from_pointee(catalog),
            loading: Mutex::default(),
            recovering: Mutex::default(),
            locks: TableLocks::default(),
            views: SyncMutex::default(),
        });
        store.report_version(store.version()).await;
        follow(&store);
        report(&store);
        expiring::tell(&store);
        if store.cluster.is_standby() {
            store.cluster.await_leaders().await;
            return Ok(store);
        }
        // A schema change under way elsewhere may take long; nothing depends on the clean-up.
        let is_tidy = match store.tidy(Duration::ZERO).await {
            Err(error) if is_failover(&error) => false,
            is_tidy => is_tidy?,
        };
        if !is_tidy {
            let store = Arc::downgrade(&store);
            tokio::spawn(async move {
                let Some(store) = store.upgrade() else { return };
                if let Err(error) = store.tidy(TIDY_WAIT).await {
                    tracing::warn!(%error, "unreferenced storage is looked for at the next start");
                }
            });
        }
        Ok(store)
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

    /// The latest version that this gateway has.
    pub fn current(&self) -> Arc<Catalog> {
        self.current.load_full()
    }

    pub(super) fn views(&self) -> MutexGuard<'_, Views> {
        // One that is half made is made anew.
        self.views.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Its number, without touching the reference count.
    pub fn version(&self) -> u64 {
        self.current.load().version
    }

    /// Tells of new versions by their numbers.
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

    /// Takes over a version unless there is a newer one by now.
    fn adopt(&self, mut catalog: Catalog) -> Arc<Catalog> {
        catalog.ids = self.current.load().ids.clone();
        let catalog = Arc::new(catalog);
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

    /// Loads the version that the meta shard has, if it is not the one that is here. Returns the newest.
    pub async fn refresh(&self) -> Result<Arc<Catalog>, PgError> {
        let _one = self.loading.lock().await;
        let (key, _) = format::head(0);
        let head = self.meta.meta_scan(&key).await?;
        let newest = head.first().map(|(_, value)| format::read_head(value)).transpose()?;
        if newest.is_some_and(|newest| newest > self.version())
            && let Some(catalog) = load(&*self.meta).await?
        {
            if self.cluster.is_standby() {
                // Whoever changes the schema does not wait for it.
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

    /// The catalog, alone. The version that is here then is the newest.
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

    /// After this, transactions that had begun to read a table on another gateway have its lock.
    pub async fn await_news_of_readers(&self) {
        if self.cluster.has_other_gateways() {
            tokio::time::sleep(READERS_KNOWN_AFTER).await;
        }
    }

    /// Undoes a change of one of these tables whose owner is gone. The caller has the tables'
    /// locks, so nobody else changes them.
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

    /// The right to publish. The version that is here then is the newest, and nothing of an
    /// unfinished change is left.
    pub async fn lock_ddl(&self, timeout: Option<Duration>) -> Result<ClusterGuard, PgError> {
        let limit = timeout.unwrap_or(DDL_WAIT_MAX);
        let Some(guard) = self.cluster.lock(ClusterLock::Ddl, limit).await? else {
            return Err(PgError::new(
                SqlState::LOCK_NOT_AVAILABLE,
                "canceling statement due to lock timeout",
            )
            .with_detail("Another transaction is committing changes of the schema."));
        };
        self.undo_left_behind().await?;
        Ok(guard)
    }

    /// Reserves identifiers durably, so that none is given twice, not even after a crash.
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
                PgError::internal("object identifiers are used up")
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

    /// The commit point: writes what differs and publishes the version, and with it the end of these intents. The caller
    /// holds the DDL lock, and the data shards have committed.
    pub async fn publish(
        &self,
        base: &Catalog,
        next: &Catalog,
        intents: &[Intent],
    ) -> Result<Arc<Catalog>, PgError> {
        self.publish_with(base, next, intents.iter().map(Intent::delete).collect()).await
    }

    /// The same with other entries of the meta shard, written in the same moment or not at all: a move and its map.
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
        writes.push(MetaWrite { key: key.clone(), value: Some(value) });
        writes.push(MetaWrite { key: author.clone(), value: Some(mark.clone()) });
        writes.extend(others);
        // The watcher hears of the write before it is answered, and would decode the whole catalog.
        let _adopted = self.loading.lock().await;
        match self.meta.meta_write((key, Some(old)), writes).await {
            Ok(_) => {}
            Err(ShardError::OutcomeUnknown { shard }) => {
                if !self.was_written(&author, &mark).await {
                    return Err(ShardError::OutcomeUnknown { shard }.into());
                }
            }
            Err(error) => return Err(error.into()),
        }
        Ok(self.adopt(next))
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

    /// Announces a change before the shards commit it; refused if the catalog is not `base` any more.
    pub async fn announce(&self, base: &Catalog, intent: &Intent) -> Result<(), PgError> {
        let (key, head) = format::head(base.version);
        self.meta.meta_write((key, Some(head)), vec![intent.write()?]).await?;
        Ok(())
    }

    /// Takes an announcement back; nothing of it was committed.
    pub async fn withdraw(&self, intent: &Intent) {
        let guard = async {
            let value = intent.write()?.value;
            Ok::<_, PgError>(
                self.meta.meta_write((intent.key(), value), vec![intent.delete()]).await?,
            )
        };
        // Left behind, it costs the next schema change a version.
        if let Err(error) = guard.await {
            tracing::debug!(%error, "an intent stays until the next schema change");
        }
    }

    /// Returns when the other gateways that are up have a version, or after a while.
    pub async fn await_gateways(&self, version: u64) {
        match self.cluster.meta().await_catalog(version, GATEWAYS_WAIT).await {
            Ok(slow) if slow.is_empty() => {}
            Ok(slow) => tracing::warn!(?slow, version, "gateways have not loaded the catalog yet"),
            Err(error) => tracing::debug!(%error, "other gateways were not waited for"),
        }
    }

    /// Undoes, by going forward, changes whose owner is gone: some shards may demand versions of tables that were never
    /// published, so the same tables are published with higher ones. The caller has the DDL lock, so that nobody is between
    /// an intent and its end; an owner that lost the lock without knowing will not get past the guard of its publication.
    async fn undo_left_behind(&self) -> Result<(), PgError> {
        let base = self.refresh().await?;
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

    /// Undoes unfinished changes, once those under way have ended.
    pub async fn recover(&self, wait: Duration) -> Result<(), PgError> {
        let before = self.version();
        let _one = self.recovering.lock().await;
        if self.version() != before {
            return Ok(());
        }
        self.lock_ddl(Some(wait)).await.map(drop)
    }

    /// The same in the background, again and again for a while: the commit of a schema change has failed.
    pub fn recover_soon(self: &Arc<CatalogStore>) {
        let store = Arc::downgrade(self);
        tokio::spawn(async move {
            for _ in 0..UNDO_TRIES_MAX {
                let Some(store) = store.upgrade() else { return };
                match store.lock_ddl(Some(DDL_WAIT_MAX)).await {
                    Ok(_) => return,
                    Err(error) => {
                        tracing::warn!(%error, "a failed schema change is not undone yet")
                    }
                }
                drop(store);
                tokio::time::sleep(PAUSE).await;
            }
        });
    }

    /// Has storage deleted on every shard, a little later. A failure is not an error: the next start collects.
    pub fn drop_storages(&self, storages: Vec<StorageId>) {
        if !storages.is_empty() {
            drop_later(&self.cluster, storages, Vec::new(), DROP_DELAY);
        }
    }

    /// The same behind a change that dropped tables: their fences have no use any more.
    pub fn drop_with_fences(&self, storages: Vec<StorageId>, tables: Vec<Oid>) {
        if !storages.is_empty() || !tables.is_empty() {
            drop_later(&self.cluster, storages, tables, DROP_DELAY);
        }
    }

    /// Deletes what crashes left behind. False if a schema change was under way for all of `wait`.
    async fn tidy(&self, wait: Duration) -> Result<bool, PgError> {
        let Some(_alone) = self.advisory.hold_objects([objects::catalog(false)], wait).await?
        else {
            return Ok(false);
        };
        let Some(_guard) = self.cluster.lock(ClusterLock::Ddl, wait).await? else {
            return Ok(false);
        };
        self.undo_left_behind().await?;
        self.collect_storages().await?;
        Ok(true)
    }

    /// Deletes storage that no object refers to.
    ///
    /// The storage of a running CREATE INDEX looks the same. The caller has the catalog alone, but
    /// a lock does not keep it apart for sure: its gateway may have lost that without knowing. So a
    /// version is published first. A change that began before it finds that it has lost its lock
    /// (`Session::commit`), or fails its guard, and never refers to what was found; one that begins
    /// after it takes identifiers that were not given yet when the shards were asked.
    async fn collect_storages(&self) -> Result<(), PgError> {
        let base = self.current();
        let referenced = base.storages();
        let mut orphans = BTreeSet::new();
        for id in self.data_shards() {
            let found = match self.shard(id)?.storages().await {
                Ok(found) => found,
                Err(ShardError::Unavailable { reason, .. }) => {
                    tracing::info!(shard = %id, reason, "unreferenced storage is looked for at the next start");
                    continue;
                }
                Err(error) => return Err(error.into()),
            };
            orphans.extend(
                found.into_iter().filter(|storage| {
                    storage.0 >= Oid::FIRST_USER.0 && !referenced.contains(storage)
                }),
            );
        }
        // What a move fills becomes a table's when it is through. Asked for after the shards: a move is written down before
        // it fills anything, and one that ended meanwhile has published a version.
        let moves = Records(self.meta.clone()).all().await?;
        for record in moves.iter().filter(|record| record.is_open()) {
            orphans.retain(|orphan| record.storages.iter().all(|(_, new)| new != orphan));
        }
        if orphans.is_empty() {
            return Ok(());
        }
        self.publish(&base, &base, &[]).await?;
        tracing::info!(count = orphans.len(), "deleting unreferenced storage");
        let orphans: Vec<StorageId> = orphans.into_iter().collect();
        if self.cluster.has_other_gateways() {
            self.drop_storages(orphans);
            return Ok(());
        }
        for id in self.data_shards() {
            match self.shard(id)?.drop_storage(orphans.clone()).await {
                Ok(()) => {}
                Err(ShardError::Unavailable { .. } | ShardError::NotLeader { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}

/// Has storage deleted on every data shard after a while, then the fences of tables that are gone:
/// a gateway that still does not know meets the storages, which shards refuse by themselves.
fn drop_later(cluster: &Arc<Cluster>, storages: Vec<StorageId>, tables: Vec<Oid>, delay: Duration) {
    let shards = cluster.shards.clone();
    tokio::spawn(async move {
        tokio::time::sleep(delay).await;
        for (id, shard) in shards.all().iter().filter(|(id, _)| **id != ShardId::META) {
            if let Err(error) = shard.drop_storage(storages.clone()).await {
                tracing::warn!(shard = %id, %error, "dropped storage is deleted at the next start");
                continue;
            }
            for tables in tables.chunks(FENCES_PER_REQUEST) {
                let gone = tables.iter().map(|table| Fence::Shape { table: *table, version: 0 });
                if let Err(error) = shard.fence(&RequestContext::default(), gone.collect()).await {
                    tracing::debug!(shard = %id, %error, "fences of dropped tables stay");
                }
            }
        }
    });
}

/// Loads what other gateways publish, for as long as the store lives.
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
                tracing::debug!(%error, "the catalog stays as it is");
                // After a recovery the meta shard's log may be shorter than before.
                seen = LogIndex(0);
                drop(store);
                tokio::time::sleep(PAUSE).await;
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
            // After a lost connection it is told again when the gateway joins again.
            if let Err(error) = cluster.report(Report::Catalog(version)).await {
                tracing::debug!(%error, "the version of the catalog is not reported");
            }
        }
    });
}

async fn load(meta: &dyn ShardClient) -> Result<Option<Catalog>, PgError> {
    format::load(&meta.meta_scan(&[format::PREFIX]).await?)
}

/// Versions that a leader of the meta shard may have published without its successor hearing of
/// them.
const VERSIONS_SKIPPED: u64 = 1_000;

/// For a new leader of the meta shard: the next version is none that a gateway may know as another
/// catalog, so all load it.
pub async fn skip_versions(meta: &dyn ShardClient) -> Result<(), ShardError> {
    let (key, _) = format::head(0);
    let stored = meta.meta_scan(&key).await?;
    let Some((_, old)) = stored.first() else { return Ok(()) };
    let version = format::read_head(old).map_err(|error| ShardError::Corrupt {
        shard: ShardId::META,
        what: error.message.clone(),
    })?;
    let (_, value) = format::head(version + VERSIONS_SKIPPED);
    let write = MetaWrite { key: key.clone(), value: Some(value) };
    meta.meta_write((key, Some(old.to_vec())), vec![write]).await?;
    Ok(())
}

/// Makes the first version: system schemas, `public`, the role `postgres` with this password's verifier.
/// `ShardError::MetaConflict` if there is one.
pub async fn bootstrap(
    meta: &dyn ShardClient,
    home: ShardId,
    verifier: Option<String>,
) -> Result<(), ShardError> {
    let mut catalog = Catalog { version: 1, ..Catalog::default() };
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
        });
    }
    let role = Role {
        oid: SUPERUSER,
        name: "postgres".to_owned(),
        superuser: true,
        can_login: true,
        password: verifier,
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
