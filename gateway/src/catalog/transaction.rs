//! A session's uncommitted schema changes.
//!
//! Begun with the transaction's first schema change, ended with the transaction. The session sees its own version
//! (`catalog`), nobody else does. Others may change other objects meanwhile: what they publish is
//! taken over before each statement (`merge`), and who would change the same object waits
//! (`objects`). The order of a commit:
//!
//! 1. `fence` takes the right to publish, writes an intent to the meta shard and, inside the
//!    session's transaction, has every shard of a changed table refuse older versions of it: what
//!    other gateways plan with them.
//! 2. Every shard in `shards()` commits the session's transaction.
//! 3. `commit` writes the catalog, and with it the end of the intent: the commit point. Then other gateways are waited for.
//! 4. The session's table locks are released.
//!
//! A crash before 2 leaves an intent alone; one before 3, shards that demand versions which were never published. Whoever
//! takes the DDL lock next finds the intent and publishes the tables as they were with versions above these
//! (`CatalogStore::undo_left_behind`).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use async_trait::async_trait;
use cortex_catalog::{format::Intent, merge::merge};
use cortex_planner::{
    PlanError,
    bind::ddl::{
        DdlCommand,
        plan::{self, DdlEnvironment, DdlNotice, DdlPlan, Work},
    },
    catalog::Catalog,
};
use cortex_shard_api::{
    Oid, ShardId, StorageId, TableDescriptor,
    advisory::AdvisoryLock,
    client::RequestContext,
    descriptor::Fence,
    value::enumerated::{EnumTypes, place},
};
use futures::future::try_join_all;

use super::{
    in_use::refuse_waiting,
    temporary::{TemporaryObjects, TemporarySavepoint, is_temporary_work},
    work,
};
use crate::{
    cluster::{
        ClusterGuard,
        catalog::{CatalogStore, changes::ChangeHandle, objects, store::FENCES_PER_REQUEST},
        clock::now_micros,
    },
    error::PgError,
    statement::Notice,
};

/// What a schema change asks of the session that runs it.
#[async_trait]
pub trait DdlHost: Send + Sync {
    /// Runs a SELECT in the session's transaction over this version of the catalog and returns the first row's values
    /// as text.
    async fn first_row(
        &self,
        catalog: &Arc<Catalog>,
        sql: &str,
    ) -> Result<Option<Vec<Option<String>>>, PgError>;

    /// Locks an object of the catalog until the transaction ends; without `waits`, if it is free.
    async fn lock_object(&self, _lock: AdvisoryLock, _waits: bool) -> Result<(), PgError> {
        Ok(())
    }
}

/// The statement that a command runs in.
pub struct DdlContext<'a> {
    /// Names the session's transaction (`txn` is needed) and the statement's mark.
    pub request: RequestContext,
    /// Of the session, for those who look what it does.
    pub process_id: i32,
    pub environment: DdlEnvironment<'a>,
    pub host: &'a dyn DdlHost,
    /// Tables that the transaction has changed, where constraints wait to be checked.
    pub waiting: &'a BTreeSet<Oid>,
}

/// What a command did.
#[derive(Clone, Debug)]
pub struct DdlOutcome {
    pub tag: &'static str,
    pub notices: Vec<Notice>,
    /// What is filled afterwards: the table of CREATE TABLE AS, a vector index. `None` if it existed already.
    pub created: Option<Oid>,
}

/// A point to return to.
#[derive(Clone, Debug)]
pub struct CatalogSavepoint {
    base: Arc<Catalog>,
    catalog: Arc<Catalog>,
    /// Rows were on their way to so many tables.
    progress: usize,
}

/// A session's uncommitted schema changes.
pub struct CatalogTransaction {
    store: Arc<CatalogStore>,
    /// Whose objects it sees and changes.
    database: Oid,
    base: Arc<Catalog>,
    current: Arc<Catalog>,
    /// Every version a statement made, for the storage that it allocated and may have filled.
    fresh: BTreeSet<StorageId>,
    shards: BTreeSet<ShardId>,
    /// Written by `fence`.
    intent: Option<Intent>,
    /// What other sessions see of it, until it ends.
    progress: Vec<ChangeHandle>,
    /// The right to publish, from `fence` on.
    publishing: Option<ClusterGuard>,
    /// Enum values that the transaction has added: OID of the type, and place.
    new_values: Vec<(u32, String)>,
}

/// How often a command is planned again because others have changed what it needs. Each time it has
/// more locks.
const PLANS_MAX: usize = 100;

impl CatalogTransaction {
    /// Begins with the newest version.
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
            intent: None,
            progress: Vec::new(),
            store,
            publishing: None,
            new_values: Vec::new(),
        })
    }

    /// Takes over what others have published since. Whether there was anything.
    pub async fn catch_up(&mut self) -> Result<bool, PgError> {
        let newest = self.store.refresh().await?;
        self.put_on(newest)
    }

    /// The same of what this gateway has seen, which is all that was published before the
    /// statement.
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

    /// The session's version.
    pub fn catalog(&self) -> &Arc<Catalog> {
        &self.current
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

    /// Whether anything would be written.
    pub fn is_changed(&self) -> bool {
        !Arc::ptr_eq(&self.base, &self.current)
    }

    /// Shards that the session's transaction reached through schema changes: to be committed, or rolled back, with the
    /// others. Also after an error.
    pub fn shards(&self) -> impl Iterator<Item = ShardId> + '_ {
        self.shards.iter().copied()
    }

    pub fn savepoint(&self) -> CatalogSavepoint {
        let (base, catalog) = (self.base.clone(), self.current.clone());
        CatalogSavepoint { base, catalog, progress: self.progress.len() }
    }

    /// Forgets changes since the savepoint; the shards' part is `ShardClient::rollback_to`.
    pub fn rollback_to(&mut self, savepoint: &CatalogSavepoint) {
        self.base = savepoint.base.clone();
        self.current = savepoint.catalog.clone();
        self.progress.truncate(savepoint.progress);
    }

    /// Back to before the transaction's first change.
    pub fn rollback_all(&mut self) {
        self.current = self.base.clone();
        self.progress.clear();
    }

    /// Runs one command. After an error nothing of it is left in the catalog; the caller undoes its
    /// mark on the shards.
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
        let (plan, shared, objects) = self.plan(command, temporary, &context).await?;
        refuse_waiting(command, &temporary.over(self.current.clone()), &plan, context.waiting)?;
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
                // Rows that have expired while the table was waited for were seen by nobody any more, and must not come back.
                context.request.statement_micros = now_micros();
            }
        }
        self.progress.extend(progress.drain(..).flatten());
        self.note_new_values(&shared);
        self.current = shared;
        temporary.adopt(objects);
        let notices = notices_of(plan.notices);
        Ok(DdlOutcome { tag: plan.tag, notices, created: plan.created })
    }

    /// Plans a command and locks what it changes. Where others were waited for, or have published
    /// meanwhile, it is planned again. Returns the plan with the permanent and the temporary part
    /// of its catalog.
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
            let changes =
                |lock: &AdvisoryLock| !lock.is_shared && objects::relation(lock).is_some();
            if locked.is_empty() && missing.iter().any(changes) {
                self.store.await_news_of_readers().await;
            }
            let mut tables = BTreeSet::new();
            for lock in &missing {
                let relation = objects::relation(lock);
                // Who has this table's lock here waits for us, if we have written it: then nobody
                // would go on.
                let is_ours = match (relation, context.request.txn) {
                    (Some(table), Some(txn)) => self.store.locks().is_held(txn, table),
                    _ => false,
                };
                context.host.lock_object(*lock, !is_ours).await?;
                tables.extend(relation);
            }
            self.store.undo_behind(&tables).await?;
            locked.extend(missing);
            if !self.catch_up().await? {
                return Ok((plan, shared, own));
            }
        }
        Err(PgError::schema_changed("Other objects that the command needs change again and again."))
    }

    /// Changes maps, which need no work on shards. After an error nothing is changed.
    pub fn edit(
        &mut self,
        edit: impl FnOnce(&mut Catalog) -> Result<(), PlanError>,
    ) -> Result<(), PgError> {
        let mut next = Catalog::clone(&self.current);
        edit(&mut next)?;
        self.current = Arc::new(next);
        Ok(())
    }

    /// Makes the shards of changed tables refuse older versions once the session's transaction has committed there.
    /// After an error nothing is left but shards in `shards()` to roll back. `check`: whether the
    /// transaction still has its locks. It is asked behind the look at the newest version: who got
    /// them meanwhile publishes a newer one.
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
        let changed = changed_tables(&self.base, &self.current);
        if changed.is_empty() {
            return Ok(());
        }
        let mut fences: BTreeMap<ShardId, Vec<Fence>> = BTreeMap::new();
        for (old, version) in &changed {
            let new = self.current.tables.get(&old.oid).map(|table| table.descriptor.shards());
            for shard in old.shards().into_iter().chain(new.into_iter().flatten()) {
                let fence = Fence::Shape { table: old.oid, version: *version };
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

    /// Writes and publishes the changes, after the shards have committed, and waits for the other gateways. Returns the
    /// version now in force.
    pub async fn commit(self) -> Result<Arc<Catalog>, PgError> {
        let [mut unused, added] = self.base.changed_storages(&self.current);
        // A storage belongs to one object, so the unchanged objects need no visit.
        debug_assert!(unused.is_disjoint(&self.current.storages()));
        debug_assert!(self.current.has_current_links());
        let mut abandoned: BTreeSet<_> = self.fresh.difference(&added).copied().collect();
        if !abandoned.is_empty() {
            self.current.keep_unused(&mut abandoned);
        }
        unused.append(&mut abandoned);
        if !self.is_changed() {
            self.store.drop_storages(unused.into_iter().collect());
            return Ok(self.base);
        }
        let intents = self.intent.as_slice();
        let published = self.store.publish_view(&self.base, &self.current, intents).await;
        let store = self.store.clone();
        let published = match published {
            Ok(published) => published,
            Err(error) => {
                self.failed();
                return Err(error);
            }
        };
        let changes = self.base.tables.changes(&self.current.tables);
        let gone = changes.filter(|(_, _, new)| new.is_none()).map(|(oid, ..)| *oid).collect();
        store.drop_with_fences(unused.into_iter().collect(), gone);
        drop(self.publishing);
        store.await_gateways(published.version).await;
        Ok(published)
    }

    /// The commit has failed on a shard or in the catalog: what it may have done to some shards is undone.
    pub fn failed(self) {
        drop(self.publishing);
        if self.intent.is_some() {
            self.store.recover_soon();
        }
    }
}

/// What a command tells its user.
pub(super) fn notices_of(notices: Vec<DdlNotice>) -> Vec<Notice> {
    let of = |notice: DdlNotice| {
        let DdlNotice { code, message, detail, hint } = notice;
        Notice { severity: "NOTICE", code, message, detail, hint }
    };
    notices.into_iter().map(of).collect()
}

/// Tables of `base` that are not the same in `current`, with the version that others must have from then on. Versions alone
/// tell: shards look at nothing else, and a change that matters to them has a new one.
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
