//! A session's uncommitted schema changes.
//!
//! The catalog transaction begins with the first schema change and ends with the SQL transaction.
//! Only the session sees its version (`catalog`). Other sessions may change other objects
//! meanwhile. Their published changes are merged before each statement (`cortex_catalog::merge`). A
//! session that changes the same object waits (`cortex_cluster::catalog::objects`).
//!
//! A commit has these steps:
//!
//! 1. `fence` takes the DDL lock and writes an intent to the meta shard. Inside the session's
//!    transaction, it makes every shard of a changed table reject older versions of that table,
//!    which other gateways still plan with.
//! 2. Every shard in `shards()` commits the session's transaction.
//! 3. `commit` writes the catalog and clears the intent. This is the commit point. It then waits
//!    for the other gateways.
//! 4. The session's table locks are released.
//!
//! A crash before step 2 leaves only an intent. A crash before step 3 leaves shards that require
//! versions that were never published. The next holder of the DDL lock finds the intent and
//! republishes the old table definitions with higher versions (`CatalogStore::undo_left_behind`).
//!
//! Committed rows cannot be undone. So a transaction that also wrote rows calls `tie_to_rows`
//! before step 2, which makes that step the commit point (`cortex_cluster::catalog::pending`).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use cortex_catalog::{format::Intent, merge::merge};
use cortex_cluster::{
    ClusterGuard,
    catalog::{
        CatalogStore,
        changes::ChangeHandle,
        objects,
        pending::{Outcome, PendingCommit, Remains},
        store::FENCES_PER_REQUEST,
    },
    clock::now_micros,
    dependencies::Dependencies,
    standby_names::Standbys,
};
use cortex_errors::{PgError, SqlState};
use cortex_planner::{
    PlanError,
    bind::{
        ddl::{
            DdlCommand,
            plan::{self, DdlEnvironment, DdlNotice, DdlPlan, Work},
        },
        write::{BoundConflict, BoundWrite},
    },
    catalog::Catalog,
};
use cortex_session_api::statement::Notice;
use cortex_shard_api::{
    Oid, ShardError, ShardId, StorageId, TableDescriptor, TxnId,
    advisory::AdvisoryLock,
    client::{MetaWrite, RequestContext},
    descriptor::{Fence, ForeignKeyDescriptor, ReferentialAction},
    value::enumerated::{EnumTypes, place},
    version::is_spoken_by_all,
};
use futures::future::try_join_all;

use super::{
    counter_copies::CounterCopies,
    in_use::refuse_in_use,
    retain::retain_tables,
    temporary::{TemporaryObjects, TemporarySavepoint, is_temporary_work},
    work,
};
use crate::transaction::deadlocks::DeadlockDetector;

/// Services that a schema change needs from the session that runs it.
#[async_trait]
pub trait DdlHost: Send + Sync {
    /// Runs a SELECT in the session's transaction against this catalog version, and returns the
    /// first row's values as text.
    async fn first_row(
        &self,
        catalog: &Arc<Catalog>,
        sql: &str,
    ) -> Result<Option<Vec<Option<String>>>, PgError>;

    /// Returns the tables of the running statements whose functions or triggers issue the command.
    fn active_tables(&self) -> BTreeSet<Oid> {
        BTreeSet::new()
    }

    /// Returns `cortex.undrop_retention`.
    fn undrop_retention(&self) -> Duration {
        Duration::ZERO
    }

    /// Locks a catalog object until the transaction ends. Without `waits`, takes the lock only if
    /// it is free.
    async fn lock_object(&self, _lock: AdvisoryLock, _waits: bool) -> Result<(), PgError> {
        Ok(())
    }
}

/// The statement that a command runs in.
pub struct DdlContext<'a> {
    /// Identifies the session's transaction (`txn` is required) and the statement's mark.
    pub request: RequestContext,
    /// The session's process ID, for progress reporting.
    pub process_id: i32,
    pub environment: DdlEnvironment<'a>,
    pub host: &'a dyn DdlHost,
    /// Tables that the transaction has modified and that have pending constraint checks.
    pub waiting: &'a BTreeSet<Oid>,
}

/// The result of a command.
#[derive(Clone, Debug)]
pub struct DdlOutcome {
    pub tag: &'static str,
    pub notices: Vec<Notice>,
    /// The object to populate afterwards: the table of CREATE TABLE AS, or a vector index. `None`
    /// if it already existed.
    pub created: Option<Oid>,
}

/// The state of a catalog transaction at a savepoint.
#[derive(Clone, Debug)]
pub struct CatalogSavepoint {
    base: Arc<Catalog>,
    catalog: Arc<Catalog>,
    /// The number of progress entries at the savepoint.
    progress: usize,
    written_with: BTreeMap<Oid, (Arc<TableDescriptor>, Arc<Catalog>)>,
}

/// What a write can do to the rows of its table.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RowChange {
    /// It starts no referential action.
    Insert,
    Any,
}

impl RowChange {
    pub fn of(write: &BoundWrite) -> RowChange {
        match write {
            BoundWrite::Insert(it) if !matches!(it.on_conflict, BoundConflict::DoUpdate { .. }) => {
                RowChange::Insert
            }
            _ => RowChange::Any,
        }
    }
}

/// A session's uncommitted schema changes.
pub struct CatalogTransaction {
    store: Arc<CatalogStore>,
    /// The database whose objects the transaction sees and changes.
    database: Oid,
    base: Arc<Catalog>,
    current: Arc<Catalog>,
    /// Storage that any statement of the transaction allocated and may have filled.
    fresh: BTreeSet<StorageId>,
    shards: BTreeSet<ShardId>,
    /// The last unpublished descriptor that wrote to the published storage of each table, and the
    /// catalog of that write.
    written_with: BTreeMap<Oid, (Arc<TableDescriptor>, Arc<Catalog>)>,
    /// Written by `fence`.
    intent: Option<Intent>,
    dependencies: Dependencies,
    /// True if rows commit before the publication.
    has_rows: bool,
    /// Set by `tie_to_rows`.
    pending: Option<Box<PendingCommit>>,
    /// Progress entries, visible to other sessions until the transaction ends.
    progress: Vec<ChangeHandle>,
    /// The DDL lock, held from `fence` on.
    publishing: Option<ClusterGuard>,
    /// Enum values that the transaction has added, as type OID and sort position.
    new_values: Vec<(u32, String)>,
    /// Other entries of the meta shard that the publication writes.
    together: Vec<MetaWrite>,
    counters: CounterCopies,
}

/// Maximum number of times that a command is replanned after concurrent schema changes. Each
/// attempt holds more locks.
const PLANS_MAX: usize = 100;

/// The protocol version that introduced `Fence::Privileges`.
pub(crate) const PRIVILEGE_FENCES_SINCE: u32 = 14;

impl CatalogTransaction {
    /// Begins a catalog transaction on the newest version.
    pub async fn begin(
        store: Arc<CatalogStore>,
        database: Oid,
    ) -> Result<CatalogTransaction, PgError> {
        let base = store.seen_from(database, store.refresh().await?);
        Ok(CatalogTransaction {
            database,
            current: base.clone(),
            base,
            fresh: BTreeSet::new(),
            shards: BTreeSet::new(),
            written_with: BTreeMap::new(),
            intent: None,
            pending: None,
            has_rows: false,
            dependencies: Dependencies::default(),
            progress: Vec::new(),
            store,
            publishing: None,
            new_values: Vec::new(),
            together: Vec::new(),
            counters: CounterCopies::default(),
        })
    }

    /// Merges the changes that other sessions have published since. Returns true if there were any.
    pub async fn catch_up(&mut self) -> Result<bool, PgError> {
        let newest = self.store.refresh().await?;
        self.put_on(newest)
    }

    /// Like `catch_up`, but merges only the versions that this gateway has seen. These include
    /// everything published before the statement.
    pub fn see_published(&mut self) -> Result<(), PgError> {
        self.put_on(self.store.current()).map(drop)
    }

    fn put_on(&mut self, newest: Arc<Catalog>) -> Result<bool, PgError> {
        if newest.version == self.base.version {
            return Ok(false);
        }
        let newest = self.store.seen_from(self.database, newest);
        self.current = match self.is_changed() {
            true => Arc::new(merge(&self.base, &self.current, &newest)?),
            false => newest.clone(),
        };
        self.base = newest;
        Ok(true)
    }

    /// Returns the session's uncommitted catalog version.
    pub fn catalog(&self) -> &Arc<Catalog> {
        &self.current
    }

    /// Returns the published version on which the session's version is based.
    pub(crate) fn base(&self) -> &Arc<Catalog> {
        &self.base
    }

    /// Writes an entry of the meta shard with the publication. The transaction must write no rows.
    pub(crate) fn publish_together(&mut self, write: MetaWrite) {
        self.together.push(write);
    }

    /// Returns the enum types of the session's version, with the uncommitted values marked.
    pub fn enum_types(&self) -> EnumTypes {
        let mut types = self.current.enums.clone();
        for (oid, place) in &self.new_values {
            if let Some(ty) = Arc::make_mut(&mut types).get_mut(oid) {
                ty.uncommitted.push(place.clone());
            }
        }
        types
    }

    /// Records the values that `next` adds to existing enum types.
    fn note_new_values(&mut self, next: &Catalog) {
        for (oid, ty) in next.enums.iter() {
            let Some(old) = self.current.enums.get(oid) else { continue };
            if old.values.len() < ty.values.len() {
                let added = ty.values.iter().filter(|it| old.values.binary_search(it).is_err());
                self.new_values.extend(added.map(|value| (*oid, place(value).to_owned())));
            }
        }
    }

    /// Records a write to a table with its descendants, and to the tables that its referential actions can reach.
    pub(crate) fn note_write(&mut self, table: Oid, change: RowChange) {
        use ReferentialAction::{NoAction, Restrict};
        let below = self.current.descendants(table).into_iter().map(|it| it.descriptor.oid);
        let mut unvisited = Vec::from_iter(below.chain([table]));
        let mut reached = BTreeSet::from_iter(unvisited.iter().copied());
        let current = |oid: &Oid| self.current.tables.get(oid).map(|it| &it.descriptor);
        while let Some(oid) = unvisited.pop() {
            let Some(used) = current(&oid) else { continue };
            let old = self.base.tables.get(&oid).map(|it| &it.descriptor);
            // The parent's descriptor stays the same if a child drops one of two keys to it.
            let has_lost_key = |child: &Oid| {
                let keys = self.base.tables.get(child).into_iter();
                let keys = keys.flat_map(|it| &it.descriptor.foreign_keys);
                keys.filter(|key| key.parent == oid).any(|key| {
                    current(child)
                        .is_none_or(|it| it.foreign_keys.iter().all(|it| it.oid != key.oid))
                })
            };
            let mut written = used.clone();
            if used.referenced_by.iter().any(has_lost_key) {
                Arc::make_mut(&mut written).referenced_by.retain(|it| !has_lost_key(it));
            }
            // A check that has returned as NOT VALID does not hold for the earlier writes.
            if let Some((earlier, _)) = self.written_with.get(&oid)
                && !Arc::ptr_eq(earlier, used)
            {
                let checks = &mut Arc::make_mut(&mut written).checks;
                checks.retain(|check| earlier.checks.iter().any(|it| it.expr.is_same(&check.expr)));
            }
            if let Some(old) = old.filter(|old| old.storage == used.storage)
                && (old.version != written.version || old.referenced_by != written.referenced_by)
            {
                self.written_with.insert(oid, (written, self.current.clone()));
            }
            if change == RowChange::Insert {
                continue;
            }
            let acts = |key: &ForeignKeyDescriptor| {
                let actions = [key.on_delete, key.on_update];
                key.parent == oid && actions.iter().any(|it| !matches!(it, NoAction | Restrict))
            };
            for child in used.referenced_by.iter().filter_map(current) {
                if child.foreign_keys.iter().any(acts) && reached.insert(child.oid) {
                    unvisited.push(child.oid);
                }
            }
        }
    }

    /// Whether a commit would write anything.
    pub fn is_changed(&self) -> bool {
        !Arc::ptr_eq(&self.base, &self.current)
    }

    /// Returns the shards that schema changes have touched, also after an error. The caller commits
    /// or rolls them back with the transaction's other shards.
    pub fn shards(&self) -> impl Iterator<Item = ShardId> + '_ {
        self.shards.iter().copied()
    }

    pub fn savepoint(&self) -> CatalogSavepoint {
        let (base, catalog) = (self.base.clone(), self.current.clone());
        let written_with = self.written_with.clone();
        CatalogSavepoint { base, catalog, progress: self.progress.len(), written_with }
    }

    /// Discards the catalog changes since the savepoint. `ShardClient::rollback_to` undoes the work
    /// on shards.
    pub fn rollback_to(&mut self, savepoint: &CatalogSavepoint) {
        self.base = savepoint.base.clone();
        self.current = savepoint.catalog.clone();
        self.written_with.clone_from(&savepoint.written_with);
        self.progress.truncate(savepoint.progress);
    }

    /// Discards all catalog changes of the transaction.
    pub fn rollback_all(&mut self) {
        self.current = self.base.clone();
        self.written_with.clear();
        self.progress.clear();
    }

    /// Runs one command. After an error the catalog is unchanged, and the caller rolls back the
    /// command's mark on the shards.
    pub async fn execute(
        &mut self,
        command: &DdlCommand,
        context: DdlContext<'_>,
    ) -> Result<DdlOutcome, PgError> {
        let mut none = TemporaryObjects::new(self.store.clone());
        self.execute_with_temporary(command, &mut none, context).await
    }

    /// Runs one command like `execute`. The command also sees and changes the session's temporary
    /// objects, because they can depend on permanent objects.
    pub async fn execute_with_temporary(
        &mut self,
        command: &DdlCommand,
        temporary: &mut TemporaryObjects,
        mut context: DdlContext<'_>,
    ) -> Result<DdlOutcome, PgError> {
        self.store.reserve_ids(&self.current.ids).await?;
        let (mut plan, mut shared, objects) = self.plan(command, temporary, &context).await?;
        refuse_in_use(command, &temporary.over(self.current.clone()), &plan, &context)?;
        super::temporary_uses::refuse_used(&self.store, &self.current, &plan, &context).await?;
        self.counters.make(&self.store, &self.current, &mut shared).await?;
        let [_, added] = self.current.changed_storages(&shared);
        self.fresh.extend(added);
        work::expect_new_tables(&self.current, &shared, &self.store).await?;
        // Dropped with the command if it fails.
        let mut progress: Vec<_> =
            plan.work.iter().map(|item| work::announce(item, &self.store, &context)).collect();
        for (item, progress) in plan.work.iter().zip(&progress) {
            if is_temporary_work(item) {
                temporary.run(item, &plan.catalog, &context).await?;
                continue;
            }
            let (shards, fresh) = (&mut self.shards, &mut self.fresh);
            let progress = progress.as_ref();
            work::run(item, &self.store, &plan.catalog, &context, shards, fresh, progress).await?;
            if matches!(item, Work::Lock(_)) {
                // Rows that expired during the wait for the table lock are already invisible and
                // must not reappear.
                context.request.statement_micros = now_micros();
            }
        }
        let retention = context.host.undrop_retention();
        plan.notices.extend(
            retain_tables(&self.store, command, &self.current, &mut shared, retention).await?,
        );
        self.progress.extend(progress.drain(..).flatten());
        self.note_new_values(&shared);
        self.current = shared;
        temporary.adopt(objects);
        let notices = notices_of(plan.notices);
        Ok(DdlOutcome { tag: plan.tag, notices, created: plan.created })
    }

    /// Plans a command and locks the objects that it changes. Replans if other sessions have
    /// published changes meanwhile. Returns the plan with the permanent and the temporary part of
    /// its catalog.
    async fn plan(
        &mut self,
        command: &DdlCommand,
        temporary: &mut TemporaryObjects,
        context: &DdlContext<'_>,
    ) -> Result<(DdlPlan, Arc<Catalog>, TemporarySavepoint), PgError> {
        let mut locked = BTreeSet::new();
        for _ in 0..PLANS_MAX {
            let seen = temporary.over(self.current.clone());
            let plan = plan::plan(command, &seen, &context.environment)?;
            let (shared, own) = temporary.split(&plan, command)?;
            let wanted = objects::locks_of(&self.current, &shared);
            let missing: Vec<AdvisoryLock> = wanted.difference(&locked).copied().collect();
            // No other session can read a relation that the transaction has created.
            let is_published =
                |oid| self.base.relation_by_oid(oid).is_some() || self.base.index(oid).is_some();
            let changes = |lock: &AdvisoryLock| {
                !lock.is_shared && objects::relation(lock).is_some_and(is_published)
            };
            if locked.is_empty() && missing.iter().any(changes) {
                self.store.await_news_of_readers().await;
            }
            let mut tables = BTreeSet::new();
            for lock in &missing {
                let relation = objects::relation(lock);
                // If this transaction has written the table, the lock holder is waiting for it.
                // Waiting here would deadlock.
                let is_ours = match (relation, context.request.txn) {
                    (Some(table), Some(txn)) => self.store.locks().is_held(txn, table),
                    _ => false,
                };
                let granted = context.host.lock_object(*lock, !is_ours);
                let is_excluded = |oid: &Oid| {
                    plan.work.iter().any(|it| matches!(it, Work::Lock(table) if table.oid == *oid))
                };
                match context.request.txn.zip(relation.filter(is_excluded)) {
                    Some((txn, table)) => {
                        let granted = self.store.locks().announcing(txn, table, granted);
                        DeadlockDetector::new(self.store.clone()).watch_table(granted).await?
                    }
                    None => granted.await?,
                }
                tables.extend(relation);
            }
            self.store.undo_behind(&tables).await?;
            locked.extend(missing);
            if !self.catch_up().await? {
                return Ok((plan, shared, own));
            }
        }
        Err(PgError::schema_changed("Other objects that the command needs keep changing."))
    }

    /// Applies an edit that needs no work on shards. After an error nothing is changed.
    pub fn edit(
        &mut self,
        edit: impl FnOnce(&mut Catalog) -> Result<(), PlanError>,
    ) -> Result<(), PgError> {
        let mut next = Catalog::clone(&self.current);
        edit(&mut next)?;
        self.current = Arc::new(next);
        Ok(())
    }

    /// Makes the shards of changed tables reject older versions once the session's transaction has
    /// committed there. After an error the caller only has to roll back the shards in `shards()`.
    ///
    /// `check` verifies that the transaction still holds its locks. It runs after the newest
    /// version is read, because a session that has taken the locks meanwhile publishes a newer
    /// version.
    pub async fn fence(
        &mut self,
        request: &RequestContext,
        check: impl FnOnce() -> Result<(), PgError> + Send,
    ) -> Result<(), PgError> {
        if !self.is_changed() {
            return Ok(());
        }
        self.publishing = Some(self.store.lock_ddl(None).await?);
        self.put_on(self.store.current())?;
        check()?;
        self.counters.settle(&self.store, &self.base, &mut self.current).await?;
        work::check_narrowed_sequences(&self.store, &self.base, &self.current).await?;
        // Under the DDL lock, no other transaction can remove the same records.
        if !self.base.dropped.is_same(&self.current.dropped) {
            Arc::make_mut(&mut self.current).trim_dropped();
        }
        let changed = changed_tables(&self.base, &self.current);
        if changed.is_empty() {
            return Ok(());
        }
        let mut fences: BTreeMap<ShardId, Vec<Fence>> = BTreeMap::new();
        for (old, version) in &changed {
            let new = self.current.tables.get(&old.oid).map(|table| table.descriptor.shards());
            let (table, version) = (old.oid, *version);
            let spares_writers = is_spoken_by_all(PRIVILEGE_FENCES_SINCE)
                && self.current.changes_only_grants(&self.base, table);
            let fence = match spares_writers {
                true => Fence::Privileges { table, version },
                false => Fence::Shape { table, version },
            };
            for shard in old.shards().into_iter().chain(new.into_iter().flatten()) {
                let fences = fences.entry(shard).or_default();
                if fences.last() != Some(&fence) {
                    fences.push(fence);
                }
            }
        }
        let versions = changed.iter().map(|(old, version)| (old.oid, *version)).collect();
        let intent = Intent { gateway: self.store.cluster().number(), fences: versions };
        self.store.announce(&self.base, &intent).await?;
        self.intent = Some(intent);
        self.shards.extend(fences.keys());
        let store = &self.store;
        let sent = fences.into_iter().map(|(shard, fences)| async move {
            let client = store.led_shard(shard).await?;
            for fences in fences.chunks(FENCES_PER_REQUEST) {
                client.fence(request, fences.to_vec()).await?;
            }
            Ok::<_, PgError>(())
        });
        let sent = try_join_all(sent).await;
        if sent.is_err()
            && let Some(intent) = self.intent.take()
        {
            self.store.withdraw(&intent).await;
        }
        sent.map(drop)
    }

    /// Notes the leaders of the shards that are about to commit.
    pub(crate) fn depend_on(&mut self, shards: &BTreeSet<ShardId>, standbys: Option<&Standbys>) {
        let cluster = self.store.cluster();
        self.dependencies =
            Dependencies::on(cluster, shards.iter().copied()).with_standbys(cluster, standbys);
    }

    /// Returns the shards on which `fence` will raise fences.
    pub(crate) fn fenced_shards(&self) -> BTreeSet<ShardId> {
        changed_tables(&self.base, &self.current).iter().flat_map(|it| it.0.shards()).collect()
    }

    /// Makes the commit on the `touched` shards decide the schema changes, if any is `written`.
    pub(crate) async fn tie_to_rows(
        &mut self,
        txn: TxnId,
        touched: &BTreeSet<ShardId>,
        written: Vec<ShardId>,
        removals: &BTreeSet<(ShardId, StorageId)>,
    ) -> Result<(), PgError> {
        self.has_rows = !written.is_empty();
        if self.is_changed() && self.has_rows {
            let shards = touched.iter().copied().filter(|it| *it != ShardId::TEMPORARY).collect();
            let (change, intent) = ((&*self.base, &*self.current), self.intent.as_ref());
            let removers = self.removers(&written, removals);
            let remains = Remains::new(written, removers, self.written_with.values());
            let pending = PendingCommit::begin(
                &self.store,
                change,
                intent,
                txn,
                shards,
                remains,
                &self.dependencies,
            )
            .await?;
            self.pending = pending.map(Box::new);
        }
        Ok(())
    }

    /// Returns the shards that remove values whose only copy a partial commit could discard.
    fn removers(
        &self,
        written: &[ShardId],
        removals: &BTreeSet<(ShardId, StorageId)>,
    ) -> Vec<ShardId> {
        let is_new = |storage: &StorageId| self.fresh.contains(storage);
        let mut tables = self.base.tables.changes(&self.current.tables).filter_map(|it| it.2);
        if written.len() < 2 || !tables.any(|table| is_new(&table.descriptor.storage)) {
            return Vec::new();
        }
        let removes = |shard: &ShardId| removals.iter().any(|it| it.0 == *shard && !is_new(&it.1));
        written.iter().copied().filter(removes).collect()
    }

    /// Protects the commit markers of shards without rows from a promotion, before rows commit.
    pub(crate) async fn secure_markers(&self, shards: &[ShardId]) -> Result<(), PgError> {
        if self.pending.is_none() {
            return Ok(());
        }
        let dependencies = self.dependencies.among(shards);
        dependencies.secure(&self.store).await
    }

    /// Handles an error of the commit on the shards. Succeeds if all have committed nevertheless.
    pub(crate) async fn resolve(&self, mut error: PgError) -> Result<(), PgError> {
        let Some(pending) = &self.pending else { return Err(error) };
        let is_unknown = error.code == SqlState::STATEMENT_COMPLETION_UNKNOWN;
        let outcome = match is_unknown || error.code == SqlState::PARTIAL_COMMIT {
            true => pending.outcome(&self.store).await.ok(),
            false => Some(Outcome::Aborted),
        };
        match (outcome, pending.writers()) {
            (Some(Outcome::Committed), _) if is_unknown => return Ok(()),
            (Some(Outcome::Aborted), &[shard]) if is_unknown => {
                error = ShardError::TransactionLost { shard }.into()
            }
            (Some(Outcome::Rescued) | None, _) => {
                if let Some(hint) = pending.rescue_hint() {
                    error.hint = Some(hint);
                }
            }
            _ => {}
        }
        // Otherwise the next holder of the DDL lock finishes the commit.
        if let Some(outcome @ (Outcome::Rescued | Outcome::Aborted)) = outcome {
            pending.abort(&self.store, outcome).await;
        }
        Err(error)
    }

    async fn publish(&self) -> Result<Arc<Catalog>, PgError> {
        if let Some(pending) = &self.pending {
            return pending.publish(&self.store, &self.dependencies).await;
        }
        match self.dependencies.secure(&self.store).await {
            // A rolling upgrade has no pending commits, and the rows cannot be undone.
            Err(error) if self.has_rows => {
                tracing::warn!(%error, "could not protect a schema change from a promotion");
            }
            secured => secured?,
        }
        let others = self.intent.iter().map(Intent::delete).chain(self.together.clone());
        self.store.publish_view_with(&self.base, &self.current, others.collect()).await
    }

    /// Writes and publishes the changes after the shards have committed, and waits for the other
    /// gateways. Returns the new current version.
    pub async fn commit(self) -> Result<Arc<Catalog>, PgError> {
        let [mut unused, added] = self.base.changed_storages(&self.current);
        // A storage belongs to one object, so the unchanged objects need no visit.
        debug_assert!(self.current.is_large() || unused.is_disjoint(&self.current.storages()));
        debug_assert!(self.current.is_large() || self.current.has_current_links());
        let mut abandoned: BTreeSet<_> = self.fresh.difference(&added).copied().collect();
        if !abandoned.is_empty() {
            self.current.keep_unused(&mut abandoned);
        }
        unused.append(&mut abandoned);
        if !self.is_changed() {
            self.store.drop_storages(unused.into_iter().collect());
            return Ok(self.base);
        }
        let published = self.publish().await;
        let store = self.store.clone();
        let published = match published {
            Ok(published) => published,
            Err(error) => {
                self.failed();
                return Err(error);
            }
        };
        let gone = self.base.vanished_tables(&self.current);
        store.drop_with_fences(unused.into_iter().collect(), gone);
        drop(self.publishing);
        store.await_gateways(published.version).await;
        Ok(published)
    }

    /// Undoes the effects on shards after the commit has failed on a shard or in the catalog.
    pub fn failed(self) {
        drop(self.publishing);
        if self.intent.is_some() || self.pending.is_some() {
            self.store.recover_soon();
        }
    }
}

/// Converts a command's notices into client notices.
pub(super) fn notices_of(notices: Vec<DdlNotice>) -> Vec<Notice> {
    let of = |notice: DdlNotice| {
        let DdlNotice { code, message, detail, hint } = notice;
        // Class 01 is the class of warnings.
        let severity = if code.starts_with("01") { "WARNING" } else { "NOTICE" };
        Notice { severity, code, message, detail, hint }
    };
    notices.into_iter().map(of).collect()
}

/// Returns the tables of `base` that differ in `current`, each with the minimum version that shards
/// must require. Comparing versions is enough: shards check nothing else, and every change that
/// affects them increments the version.
fn changed_tables(base: &Catalog, current: &Catalog) -> Vec<(Arc<TableDescriptor>, u32)> {
    let mut changed = Vec::new();
    for (_, old, new) in base.tables.changes(&current.tables) {
        let Some(old) = old.map(|table| &table.descriptor) else { continue };
        let version = match new {
            Some(new) => new.descriptor.version,
            None => old.version + 1,
        };
        if version > old.version {
            changed.push((old.clone(), version));
        }
    }
    changed
}

impl std::fmt::Debug for CatalogTransaction {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CatalogTransaction")
            .field("base", &self.base.version)
            .field("changed", &self.is_changed())
            .field("shards", &self.shards)
            .finish_non_exhaustive()
    }
}
