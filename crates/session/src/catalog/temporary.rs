//! Temporary tables, views and sequences of one session, in its schema `pg_temp`.
//!
//! No published catalog version contains them: the session overlays them on the version that it
//! sees. Their rows are on the gateway's local shard. Creating one therefore needs no other
//! process, and they disappear when the session or the gateway ends.
//!
//! Other sessions learn of their dependencies through locks (`TemporaryUse`). The objects follow
//! the renames and cascading drops of other sessions when they are overlaid on a newer version.

mod following;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
};

use cortex_cluster::{
    advisory_client::{Wait, session::Scope},
    catalog::{CatalogStore, objects::TemporaryUse},
    clock::ANSWER_WAIT,
};
use cortex_errors::{PgError, SqlState};
use cortex_planner::{
    bind::ddl::{
        CommentTarget, DdlCommand, ObjectKind, OnCommit, QualifiedName,
        plan::{self, DdlPlan, Work, nextval_sequence},
        routine::RoutineCommand,
    },
    catalog::{
        Catalog, CommentKey, Schema, Sequence, Table, View,
        dependencies::{Dependency, Graph},
        edit::{SUPERUSER, TEMPORARY_SCHEMA},
    },
};
use cortex_shard_api::{Oid, ShardId, StorageId, advisory::AdvisoryLock};
use cortex_sql_parser::ddl::ConversionStep;
use parking_lot::Mutex;

use super::{
    DdlContext, DdlOutcome, counter_copies::with_own_counter, temporary_uses::used_object,
    transaction::notices_of, work,
};
use crate::session::functions::SessionHandle;

/// An immutable snapshot of the objects. It is cheap to retain, because a change creates a new one.
#[derive(Clone, Debug, Default)]
struct Objects {
    /// Created with the first object and retained, so that its OID is stable.
    schema: Option<Arc<Schema>>,
    tables: BTreeMap<Oid, Arc<Table>>,
    views: BTreeMap<Oid, Arc<View>>,
    sequences: BTreeMap<Oid, Arc<Sequence>>,
    comments: BTreeMap<CommentKey, Arc<str>>,
    routines: BTreeMap<Oid, Arc<cortex_planner::catalog::routines::Routine>>,
    /// The ON COMMIT action of each table whose rows do not outlive a transaction.
    on_commit: BTreeMap<Oid, OnCommit>,
    /// The edges to permanent objects.
    uses: Vec<Dependency>,
    /// The catalog version in which the definitions are valid. `None` if `uses` is empty.
    base: Option<Arc<Catalog>>,
    /// The tables that need a rewrite, each with the version whose types and functions it has.
    outdated: BTreeMap<Oid, Arc<Catalog>>,
}

/// The temporary objects on top of one catalog version.
#[derive(Clone, Debug)]
struct Overlay {
    below: Arc<Catalog>,
    objects: Arc<Objects>,
    catalog: Arc<Catalog>,
}

/// The state of the temporary objects at a savepoint.
#[derive(Clone, Debug)]
pub struct TemporarySavepoint(Arc<Objects>);

/// The temporary objects of a session.
#[derive(Debug)]
pub struct TemporaryObjects {
    store: Arc<CatalogStore>,
    /// The state at the end of the last transaction.
    committed: Arc<Objects>,
    current: Arc<Objects>,
    /// Storage that the running transaction created.
    fresh: BTreeSet<StorageId>,
    /// The gateway's shard, if a command has reached it in the running transaction.
    reached: BTreeSet<ShardId>,
    /// Counts changes of `current`.
    generation: u64,
    /// The last overlaid catalog, cached with its underlying version.
    seen: Mutex<Option<Overlay>>,
    session: Weak<SessionHandle>,
}

impl TemporaryObjects {
    pub fn new(store: Arc<CatalogStore>) -> TemporaryObjects {
        TemporaryObjects {
            store,
            committed: Arc::default(),
            current: Arc::default(),
            fresh: BTreeSet::new(),
            reached: BTreeSet::new(),
            generation: 0,
            seen: Mutex::default(),
            session: Weak::new(),
        }
    }

    pub(crate) fn of_session(session: &Arc<SessionHandle>) -> TemporaryObjects {
        let mut objects = TemporaryObjects::new(session.gateway.store.clone());
        objects.session = Arc::downgrade(session);
        objects
    }

    /// Returns a counter that changes with the objects. Plans of an earlier generation may be
    /// stale.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// True until the session creates its first temporary object.
    pub(crate) fn is_empty(&self) -> bool {
        self.current.schema.is_none()
    }

    /// Returns a catalog version with the session's temporary objects overlaid.
    pub fn over(&self, below: Arc<Catalog>) -> Arc<Catalog> {
        if self.current.schema.is_none() {
            return below;
        }
        self.overlay(below).catalog
    }

    fn overlay(&self, below: Arc<Catalog>) -> Overlay {
        if let Some(known) = self.seen.lock().as_ref().filter(|it| Arc::ptr_eq(&it.below, &below)) {
            return known.clone();
        }
        let objects = self.followed(&below).map_or_else(|| self.current.clone(), Arc::new);
        let overlay = Overlay { catalog: Arc::new(objects.over(&below)), objects, below };
        self.seen.lock().insert(overlay).clone()
    }

    /// Tells other sessions which permanent objects the temporary objects need. Temporary objects
    /// also work without the meta process; a DROP then acts as with CASCADE.
    pub(crate) async fn announce_uses(&self) {
        let Some(session) = self.session.upgrade() else { return };
        let locks: Vec<_> = self
            .current
            .locks()
            .into_iter()
            .map(|it| session.advisory().lock(it, Scope::Transaction, Wait::AtMost(ANSWER_WAIT)))
            .collect();
        if let Err(error) = futures::future::try_join_all(locks).await {
            tracing::warn!(?error, "could not announce the dependencies of temporary objects");
        }
    }

    /// Returns the objects of the last overlay.
    fn last_seen(&self) -> Arc<Objects> {
        self.seen.lock().as_ref().map_or(&self.current, |it| &it.objects).clone()
    }

    fn set(&mut self, objects: Arc<Objects>) {
        if !Arc::ptr_eq(&self.current, &objects) {
            self.current = objects;
            self.generation += 1;
            *self.seen.get_mut() = None;
        }
    }

    pub fn savepoint(&self) -> TemporarySavepoint {
        TemporarySavepoint(self.current.clone())
    }

    pub fn rollback_to(&mut self, savepoint: TemporarySavepoint) {
        self.set(savepoint.0);
    }

    /// Whether a command names only temporary objects. Such a command needs no catalog transaction.
    pub fn owns(&self, command: &DdlCommand) -> bool {
        let names = names_of(command);
        let makes = matches!(
            command,
            DdlCommand::CreateTable(_)
                | DdlCommand::CreateView(_)
                | DdlCommand::CreateSequence { .. }
        ) || matches!(command, DdlCommand::Routine(it) if matches!(**it, RoutineCommand::Create(_)));
        let objects = self.last_seen();
        let is_temporary = |name: &&QualifiedName| match name.schema.as_deref() {
            Some(schema) => schema == TEMPORARY_SCHEMA,
            None => !makes && objects.has(&name.name),
        };
        !names.is_empty() && names.iter().all(is_temporary)
    }

    /// Whether the object is one of the session's temporary relations.
    pub fn contains(&self, oid: Oid) -> bool {
        self.current.contains(oid)
    }

    /// Whether a commit empties or drops the table.
    pub fn ends_on_commit(&self, table: Oid) -> bool {
        self.current.on_commit.contains_key(&table)
    }

    /// Returns and clears the flag that a command has used the gateway's shard. If it was set, the
    /// transaction must also end on that shard.
    pub fn take_reached(&mut self) -> bool {
        !std::mem::take(&mut self.reached).is_empty()
    }

    /// Runs one command. After an error only its rows remain, which the caller rolls back on the
    /// gateway's shard.
    pub async fn execute(
        &mut self,
        command: &DdlCommand,
        below: Arc<Catalog>,
        context: DdlContext<'_>,
    ) -> Result<DdlOutcome, PgError> {
        self.store.cluster().shards.open_temporary().await?;
        self.store.reserve_ids(&below.ids).await?;
        let mut objects = Objects::clone(&self.overlay(below.clone()).objects);
        if objects.schema.is_none() {
            objects.schema = Some(Arc::new(Schema {
                oid: below.ids.oid()?,
                name: TEMPORARY_SCHEMA.to_owned(),
                owner: SUPERUSER,
                home: ShardId::TEMPORARY,
                database: below.current_database(),
                grants: Default::default(),
            }));
        }
        let before = Arc::new(objects.over(&below));
        let plan = plan::plan(command, &before, &context.environment)?;
        super::in_use::refuse_in_use(command, &before, &plan, &context)?;
        let mut changed = objects.changed_by(&plan, command).based_on(&below);
        for (oid, new) in &mut changed.sequences {
            if let Some(old) = objects.sequences.get(oid)
                && let Some((copy, _)) = with_own_counter(&self.store, &below.ids, old, new).await?
            {
                *new = Arc::new(copy);
            }
        }
        self.fresh.extend(changed.storages());
        for item in &plan.work {
            self.run(item, &plan.catalog, &context).await?;
        }
        self.set(Arc::new(changed));
        Ok(DdlOutcome { tag: plan.tag, notices: notices_of(plan.notices), created: plan.created })
    }

    /// Splits the catalog of a plan over `self.over(..)` into its permanent and temporary parts.
    pub(super) fn split(
        &mut self,
        plan: &DdlPlan,
        command: &DdlCommand,
    ) -> Result<(Arc<Catalog>, TemporarySavepoint), PgError> {
        let Some(schema) = self.current.schema.as_ref().map(|schema| schema.oid) else {
            return Ok((plan.catalog.clone(), self.savepoint()));
        };
        let objects = self.last_seen().changed_by(plan, command);
        let mut shared = Catalog::clone(&plan.catalog);
        let is_intact =
            shared.schemas.remove(&schema).is_some_and(|it| it.name == TEMPORARY_SCHEMA);
        if !is_intact {
            let message = format!("schema \"{TEMPORARY_SCHEMA}\" does not exist");
            return Err(PgError::new(SqlState::INVALID_SCHEMA_NAME, message));
        }
        shared.tables.retain(|_, table| table.schema != schema);
        shared.views.retain(|_, view| view.schema != schema);
        shared.routines.retain(|_, routine| routine.schema != schema);
        shared.sequences.retain(|_, sequence| sequence.schema != schema);
        shared.comments.retain(|key, _| !objects.comments.contains_key(key));
        shared.rebuild_names();
        objects.refuse_dependents(&shared, schema)?;
        self.fresh.extend(objects.storages());
        let shared = Arc::new(shared);
        Ok((shared.clone(), TemporarySavepoint(Arc::new(objects.based_on(&shared)))))
    }

    /// Installs the temporary part that `split` returned.
    pub(super) fn adopt(&mut self, objects: TemporarySavepoint) {
        self.set(objects.0);
    }

    /// Does one item of work on a temporary object.
    pub(super) async fn run(
        &mut self,
        item: &Work,
        catalog: &Catalog,
        context: &DdlContext<'_>,
    ) -> Result<(), PgError> {
        // No other session can use the tables.
        if matches!(item, Work::Lock(_)) {
            return Ok(());
        }
        work::run(item, &self.store, catalog, context, &mut self.reached, &mut self.fresh, None)
            .await
    }

    /// Reserves the storage IDs with which `commit` empties tables.
    pub async fn prepare_commit(&self) -> Result<(), PgError> {
        if self.current.on_commit.is_empty() {
            return Ok(());
        }
        self.current.check_on_commit_keys()?;
        self.store.reserve_ids(&self.store.current().ids).await
    }

    /// Commits the changes and applies the ON COMMIT actions.
    pub fn commit(&mut self) {
        if !self.current.on_commit.is_empty() {
            let mut ended = self.current.after_commit(&self.store.current());
            if let Some(base) = &self.current.base {
                ended = ended.based_on(base);
            }
            self.fresh.extend(ended.storages());
            self.set(Arc::new(ended));
        }
        self.settle();
    }

    pub fn rollback(&mut self) {
        self.set(self.committed.clone());
        self.settle();
    }

    /// DISCARD TEMP: drops all objects when the transaction commits.
    pub fn discard(&mut self) {
        let schema = self.current.schema.clone();
        self.set(Arc::new(Objects { schema, ..Objects::default() }));
    }

    /// Makes the current state the committed state, and drops unused storage.
    fn settle(&mut self) {
        if Arc::ptr_eq(&self.committed, &self.current) && self.fresh.is_empty() {
            return;
        }
        let mut storages = std::mem::take(&mut self.fresh);
        storages.append(&mut self.committed.storages());
        self.committed = self.current.clone();
        if let Some(session) = self.session.upgrade() {
            let locks = self.current.locks();
            session.advisory().retain(|it| locks.contains(it));
        }
        let unused = storages.difference(&self.current.storages()).copied().collect();
        drop_storages(&self.store, unused);
    }
}

impl Drop for TemporaryObjects {
    fn drop(&mut self) {
        let mut storages = std::mem::take(&mut self.fresh);
        storages.append(&mut self.committed.storages());
        drop_storages(&self.store, storages);
    }
}

/// Drops storage. Only this session could read it, and the session is not reading now.
fn drop_storages(store: &CatalogStore, storages: BTreeSet<StorageId>) {
    let Ok(shard) = store.shard(ShardId::TEMPORARY) else { return };
    let (false, Ok(runtime)) = (storages.is_empty(), tokio::runtime::Handle::try_current()) else {
        return;
    };
    runtime.spawn(async move {
        if let Err(error) = shard.drop_storage(storages.into_iter().collect()).await {
            tracing::debug!(%error, "could not drop the storage of temporary tables");
        }
    });
}

impl Objects {
    /// Whether an unqualified name resolves to a temporary object.
    fn has(&self, name: &str) -> bool {
        let tables = self.tables.values().flat_map(|table| table.relation_names());
        tables.into_iter().any(|(_, it)| it == name)
            || self.views.values().any(|view| view.name == name)
            || self.sequences.values().any(|sequence| sequence.name == name)
    }

    fn over(&self, below: &Catalog) -> Catalog {
        let mut over = below.clone();
        over.schemas.extend(self.schema.iter().map(|schema| (schema.oid, schema.clone())));
        for table in self.tables.values() {
            over.put_table(Table::clone(table));
        }
        for view in self.views.values() {
            over.put_view(View::clone(view));
        }
        for sequence in self.sequences.values() {
            over.put_sequence(Sequence::clone(sequence));
        }
        self.routines.values().for_each(|routine| over.insert_routine(routine.clone()));
        over.comments.extend(self.comments.iter().map(|(key, text)| (*key, text.clone())));
        over
    }

    /// Records the dependencies on the version in which the definitions are valid.
    fn based_on(mut self, base: &Arc<Catalog>) -> Objects {
        let records = self.tables.keys().chain(self.views.keys()).chain(self.routines.keys());
        let uses = |view: &View| view.uses.clone().unwrap_or_default();
        let graph = Graph::of_records(&self.over(base), &uses, records.copied().collect());
        let is_permanent = |it: &&Dependency| used_object(base, TemporaryUse::of(it)).is_some();
        self.uses = graph.edges().iter().filter(is_permanent).copied().collect();
        self.base = (!self.uses.is_empty()).then(|| base.clone());
        self
    }

    fn locks(&self) -> BTreeSet<AdvisoryLock> {
        let roles = self.roles().filter(|it| *it >= Oid::FIRST_USER).map(TemporaryUse::of_role);
        self.uses.iter().map(TemporaryUse::of).chain(roles).map(TemporaryUse::lock).collect()
    }

    /// Returns the owners, the grantees and the roles of policies.
    fn roles(&self) -> impl Iterator<Item = Oid> {
        let tables = self.tables.values().map(|it| (it.owner, &it.grants));
        let objects = tables
            .chain(self.views.values().map(|it| (it.owner, &it.grants)))
            .chain(self.sequences.values().map(|it| (it.owner, &it.grants)))
            .chain(self.routines.values().map(|it| (it.owner, &it.grants)));
        let policies = self.tables.values().flat_map(|it| &it.row_security.policies);
        objects
            .flat_map(|(owner, grants)| grants.roles().chain([owner]))
            .chain(policies.flat_map(|it| it.roles.iter().copied()))
    }

    /// Returns the objects after a planned command.
    fn changed_by(&self, plan: &DdlPlan, command: &DdlCommand) -> Objects {
        let mut objects = self.taken_from(&plan.catalog);
        if let (DdlCommand::CreateTable(table), Some(created)) = (command, plan.created)
            && let Some(on_commit) = table.on_commit
            && objects.tables.contains_key(&created)
        {
            objects.on_commit.insert(created, on_commit);
        }
        objects
    }

    /// Extracts the session's temporary objects from a catalog version.
    fn taken_from(&self, catalog: &Catalog) -> Objects {
        let schema = self.schema.as_ref().map(|schema| schema.oid);
        let is_ours = |of: Oid| Some(of) == schema;
        let mut objects = Objects {
            schema: self.schema.clone(),
            tables: catalog.tables.iter().filter(|(_, it)| is_ours(it.schema)).map(entry).collect(),
            views: catalog.views.iter().filter(|(_, it)| is_ours(it.schema)).map(entry).collect(),
            sequences: catalog
                .sequences
                .iter()
                .filter(|(_, it)| is_ours(it.schema))
                .map(entry)
                .collect(),
            comments: BTreeMap::new(),
            routines: catalog
                .routines
                .iter()
                .filter(|(_, it)| is_ours(it.schema))
                .map(entry)
                .collect(),
            on_commit: self.on_commit.clone(),
            uses: Vec::new(),
            base: None,
            outdated: self.outdated.clone(),
        };
        let own = objects.commentable();
        let comments = catalog.comments.iter().filter(|(key, _)| own.contains(&key.object));
        objects.comments = comments.map(|(key, text)| (*key, text.clone())).collect();

        objects.on_commit.retain(|table, _| objects.tables.contains_key(table));
        objects.outdated.retain(|table, _| objects.tables.contains_key(table));
        objects
    }

    fn contains(&self, oid: Oid) -> bool {
        self.tables.contains_key(&oid)
            || self.views.contains_key(&oid)
            || self.sequences.contains_key(&oid)
    }

    /// Returns the OIDs of all objects that can have a comment.
    fn commentable(&self) -> BTreeSet<Oid> {
        let mut oids: BTreeSet<Oid> = self.schema.iter().map(|schema| schema.oid).collect();
        oids.extend(self.views.keys().chain(self.sequences.keys()).chain(self.routines.keys()));
        for table in self.tables.values() {
            oids.extend(table.relation_names().into_iter().map(|(oid, _)| oid));
            oids.extend(table.constraint_oids());
            oids.extend(table.triggers.iter().map(|it| it.oid));
        }
        oids
    }

    /// Fails if a permanent object would be left broken when the session ends.
    fn refuse_dependents(&self, shared: &Catalog, schema: Oid) -> Result<(), PgError> {
        if shared.types.values().any(|ty| ty.schema == schema) {
            return Err(temporary_type());
        }
        for view in shared.views.values() {
            if !view.depends_on.iter().any(|oid| self.contains(*oid)) {
                continue;
            }
            return Err(match shared.materialized(view.oid) {
                Some(_) => PgError::new(
                    SqlState::FEATURE_NOT_SUPPORTED,
                    "materialized views must not use temporary tables or views",
                ),
                None => PgError::new(
                    SqlState::INVALID_TABLE_DEFINITION,
                    "cannot create temporary relation in non-temporary schema",
                ),
            });
        }
        let columns = shared.tables.values().flat_map(|table| &table.columns);
        let domains = shared.types.values().filter_map(|ty| ty.domain());
        let mut defaults = columns
            .filter_map(|column| column.default.as_ref())
            .chain(domains.filter_map(|domain| domain.default.as_ref()));
        if defaults.any(|it| nextval_sequence(&it.expr).is_some_and(|oid| self.contains(oid))) {
            return Err(PgError::unsupported(
                "the default of a permanent object cannot use a temporary sequence",
                "Use a permanent sequence.",
            ));
        }
        Ok(())
    }

    /// Fails with 0A000 if a commit would empty a table and keep rows that reference it.
    fn check_on_commit_keys(&self) -> Result<(), PgError> {
        let is_emptied = |table: &Oid| self.on_commit.get(table) == Some(&OnCommit::DeleteRows);
        for (oid, child) in self.tables.iter().filter(|(oid, _)| !is_emptied(oid)) {
            let mut parents = child.descriptor.foreign_keys.iter().map(|key| key.parent);
            let parent = parents.find(is_emptied).and_then(|parent| self.tables.get(&parent));
            if let Some(parent) = parent.filter(|_| !self.on_commit.contains_key(oid)) {
                return Err(PgError::new(
                    SqlState::FEATURE_NOT_SUPPORTED,
                    "unsupported ON COMMIT and foreign key combination",
                )
                .with_detail(format!(
                    "Table \"{}\" references \"{}\", but they do not have the same ON \
                     COMMIT setting.",
                    child.descriptor.name, parent.descriptor.name
                )));
            }
        }
        Ok(())
    }

    fn storages(&self) -> BTreeSet<StorageId> {
        let tables = self.tables.values().flat_map(|table| table.storages());
        tables.chain(self.sequences.values().map(|sequence| sequence.spec.storage)).collect()
    }

    /// Returns the objects after the ON COMMIT actions.
    fn after_commit(&self, catalog: &Catalog) -> Objects {
        let mut next = self.clone();
        for (oid, on_commit) in &self.on_commit {
            let emptied = self.tables.get(oid).and_then(|table| match on_commit {
                OnCommit::DeleteRows => {
                    let mut table = Table::clone(table);
                    table.move_storage(&catalog.ids).ok().map(|()| table)
                }
                OnCommit::Drop => None,
            });
            match emptied {
                Some(table) => _ = next.tables.insert(*oid, Arc::new(table)),
                None => _ = next.tables.remove(oid),
            }
        }
        let is_orphan = |tables: &BTreeMap<Oid, Arc<Table>>, it: &Table| {
            it.lineage.parents.iter().any(|parent| !tables.contains_key(parent))
        };
        while let Some((&oid, _)) = next.tables.iter().find(|it| is_orphan(&next.tables, it.1)) {
            next.tables.remove(&oid);
        }
        let tables = &next.tables;
        next.on_commit.retain(|oid, _| tables.contains_key(oid));
        next.outdated.retain(|oid, _| tables.contains_key(oid));
        let is_gone = |owner: Option<(Oid, usize)>| {
            owner.is_some_and(|(table, _)| !tables.contains_key(&table))
        };
        next.sequences.retain(|_, sequence| !is_gone(sequence.owned_by));
        next.drop_dependents(self);
        next.derive_bounds();
        next
    }

    /// Gives default partitions the values of their dropped siblings.
    fn derive_bounds(&mut self) {
        if !self.tables.values().any(|it| it.is_partition()) {
            return;
        }
        let mut catalog = Catalog::default();
        self.tables.values().for_each(|it| catalog.put_table(Table::clone(it)));
        for table in self.tables.values_mut().filter(|it| it.is_partition()) {
            if let Ok(bounds) = catalog.bounds_of(table) {
                Arc::make_mut(&mut Arc::make_mut(table).descriptor).bounds = bounds;
            }
        }
    }

    /// Drops the views and foreign keys that need a relation of `before` that was dropped.
    fn drop_dependents(&mut self, before: &Objects) {
        loop {
            let is_dropped = |oid: &Oid| before.contains(*oid) && !self.contains(*oid);
            let broken = self.views.values().find(|view| view.depends_on.iter().any(is_dropped));
            let Some(view) = broken.map(|view| view.oid) else { break };
            self.views.remove(&view);
        }
        let left: BTreeSet<Oid> = self.tables.keys().copied().collect();
        if left.len() == before.tables.len() {
            return;
        }
        for table in self.tables.values_mut() {
            let descriptor = Arc::make_mut(&mut Arc::make_mut(table).descriptor);
            descriptor.foreign_keys.retain(|key| left.contains(&key.parent));
            descriptor.referenced_by.retain(|child| left.contains(child));
        }
    }
}

/// Whether the work is on a temporary table or sequence.
pub(super) fn is_temporary_work(work: &Work) -> bool {
    match work {
        Work::Lock(table)
        | Work::BuildIndex { table, .. }
        | Work::Rewrite { to: table, .. }
        | Work::Convert { to: table, .. } => table.shards() == [ShardId::TEMPORARY],
        Work::SetSequence { shard, .. } | Work::CheckSequence { shard, .. } => {
            *shard == ShardId::TEMPORARY
        }
        Work::Verify { .. } => false,
    }
}

fn entry<T>((oid, object): (&Oid, &Arc<T>)) -> (Oid, Arc<T>) {
    (*oid, object.clone())
}

/// Returns the relations that a command creates or changes. Empty for kinds of objects that are
/// never temporary.
fn names_of(command: &DdlCommand) -> Vec<&QualifiedName> {
    let is_relation = |kind: ObjectKind| {
        matches!(
            kind,
            ObjectKind::Table
                | ObjectKind::Index
                | ObjectKind::View
                | ObjectKind::MaterializedView
                | ObjectKind::Sequence
        )
    };
    match command {
        DdlCommand::CreateTable(table) => vec![&table.name],
        DdlCommand::CreateView(view) => vec![&view.name],
        DdlCommand::CreateIndex(index) => vec![&index.table],
        DdlCommand::CreateSequence { name, .. }
        | DdlCommand::AlterSequence { name, .. }
        | DdlCommand::ConvertIndexes { name, step: ConversionStep::Renew { .. } }
        | DdlCommand::Refresh { name, .. } => vec![name],
        DdlCommand::AlterTable(alter) if is_relation(alter.kind) => vec![&alter.name],
        DdlCommand::Drop(drop) if is_relation(drop.kind) => drop.names.iter().collect(),
        DdlCommand::Truncate { tables, .. } => tables.iter().collect(),
        DdlCommand::Routine(command) => match &**command {
            RoutineCommand::Create(routine) => vec![&routine.name],
            RoutineCommand::CreateTrigger(trigger) => vec![&trigger.table],
            _ => Vec::new(),
        },
        DdlCommand::Comment {
            target:
                CommentTarget::Relation(_, name)
                | CommentTarget::Column(name, _)
                | CommentTarget::Constraint(_, name),
            ..
        } => vec![name],
        _ => Vec::new(),
    }
}

/// Rejects a new type in `pg_temp`, also before the session has created that schema.
pub(crate) fn refuse_type(command: &DdlCommand) -> Result<(), PgError> {
    let name = match command {
        DdlCommand::CreateEnum { name, .. } | DdlCommand::CreateComposite { name, .. } => name,
        DdlCommand::CreateRange(it) => &it.name,
        DdlCommand::CreateDomain(it) => &it.name,
        _ => return Ok(()),
    };
    if name.schema.as_deref() == Some(TEMPORARY_SCHEMA) { Err(temporary_type()) } else { Ok(()) }
}

fn temporary_type() -> PgError {
    PgError::unsupported(
        "temporary types are not supported",
        "Create the type in a permanent schema.",
    )
}
