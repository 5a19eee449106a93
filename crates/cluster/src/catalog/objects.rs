//! Computes the catalog objects that a command locks, so that conflicting changes wait for its
//! transaction.
//!
//! The meta process keeps these locks with the advisory locks. They apply across all gateways,
//! appear in `pg_locks` and take part in deadlock detection. They only order changes: safety comes
//! from `merge` and the publication guard. Shards also lock tables against writers. This module
//! does no I/O.

use std::collections::BTreeSet;

use cortex_catalog::{
    Catalog, Objects, Table,
    dependencies::{Dependency, Graph, Object},
    edit::{Grouped, SUPERUSER, class},
    expressions::nextval_sequence,
    publications::Publication,
    schema_objects::SchemaObject,
    security::DatabaseAccess,
};
use cortex_shard_api::{
    Oid,
    advisory::{AdvisoryKey, AdvisoryLock},
};
use xxhash_rust::xxh3::xxh3_64;

/// Lock on an object: its class as in `CommentKey`, and its OID.
const OBJECT: u8 = 3;
/// Lock on a name that is assigned or freed: its schema (0 for schemas and roles), and its hash.
const NAME: u8 = 4;
/// Lock on the whole catalog. Every schema change shares it. Shard moves and the search for
/// unreferenced storage hold it exclusively.
const CATALOG: u8 = 5;
/// Shared lock that records a `TemporaryUse`. It blocks no request.
const TEMPORARY_USE: u8 = 6;

/// A dependency of a temporary object on a permanent object. No catalog version has temporary
/// objects, so their session holds a lock for each dependency, which ends with the session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TemporaryUse {
    /// A relation, type, routine, schema or role.
    pub object: Oid,
    pub part: UsedPart,
    /// Equal for all uses of one temporary object.
    pub dependent: u32,
}

/// The part of a permanent object that a temporary object needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UsedPart {
    Whole,
    Column(usize),
    /// The format of a type's values, which a temporary table stores.
    Values,
}

impl TemporaryUse {
    pub fn of(edge: &Dependency) -> TemporaryUse {
        let part = match (edge.on, edge.dependent) {
            (Object::Column(_, position), _) => UsedPart::Column(position),
            (_, Object::Column(..)) => UsedPart::Values,
            _ => UsedPart::Whole,
        };
        let dependent = xxh3_64(format!("{:?}", edge.dependent).as_bytes()) as u32;
        TemporaryUse { object: edge.on.owner(), part, dependent }
    }

    /// Returns the use of a role, which all objects of a session share.
    pub fn of_role(role: Oid) -> TemporaryUse {
        TemporaryUse { object: role, part: UsedPart::Whole, dependent: 0 }
    }

    pub fn lock(self) -> AdvisoryLock {
        let object = match self.part {
            UsedPart::Whole => 0,
            UsedPart::Values => 1,
            UsedPart::Column(position) => position as u32 + 2,
        };
        AdvisoryLock {
            key: AdvisoryKey {
                class: self.object.0,
                object,
                form: TEMPORARY_USE,
                database: self.dependent,
            },
            is_shared: true,
        }
    }

    /// Returns the use that a lock records, or `None` for any other lock.
    pub fn of_lock(lock: &AdvisoryLock) -> Option<TemporaryUse> {
        let key = Some(lock.key).filter(|it| it.form == TEMPORARY_USE)?;
        let part = match key.object {
            0 => UsedPart::Whole,
            1 => UsedPart::Values,
            number => UsedPart::Column(number as usize - 2),
        };
        Some(TemporaryUse { object: Oid(key.class), part, dependent: key.database })
    }
}

/// Returns the lock on the whole catalog; see `CATALOG`.
pub const fn catalog(is_shared: bool) -> AdvisoryLock {
    AdvisoryLock { key: AdvisoryKey { class: 0, object: 0, form: CATALOG, database: 0 }, is_shared }
}

fn object(class: Oid, oid: Oid, is_shared: bool) -> AdvisoryLock {
    AdvisoryLock {
        key: AdvisoryKey { class: class.0, object: oid.0, form: OBJECT, database: 0 },
        is_shared,
    }
}

/// Returns the lock for changing a table.
pub fn table(oid: Oid) -> AdvisoryLock {
    object(class::RELATION, oid, false)
}

/// Returns the lock that keeps a retained table from being deleted during its restore.
pub(super) fn dropped_table(id: Oid) -> AdvisoryLock {
    name(Oid(0), &format!("dropped table {}", id.0))
}

/// Returns the lock of the session that uses a replication slot.
pub(crate) fn replication_slot(slot: &str) -> AdvisoryLock {
    name(Oid(0), &format!("replication slot {slot}"))
}

/// The classes of the objects that have a `privileges` lock.
const GRANTABLE: [Oid; 4] = [class::RELATION, class::SCHEMA, class::TYPE, class::PROC];

/// Returns the lock that orders GRANT, REVOKE and VALIDATE CONSTRAINT on an object. These commands
/// only share the object's own lock, because a role could otherwise delay them by using the object.
/// The shared lock excludes all other changes, and the GRANT of a 0.3 gateway.
///
/// The lock sorts first, so that a waiting GRANT does not yet share the object.
pub(crate) fn privileges(oid: Oid) -> AdvisoryLock {
    object(Oid::INVALID, oid, false)
}

/// Returns the locks whose holder does not need `lock`. The holder could otherwise deadlock with a
/// GRANT that is waiting for the object.
pub(crate) fn covering(lock: AdvisoryLock) -> impl Iterator<Item = AdvisoryLock> {
    let oid = Oid(lock.key.object);
    let covering = (lock == privileges(oid)).then(|| GRANTABLE.map(|it| object(it, oid, false)));
    covering.into_iter().flatten()
}

pub(crate) fn name(schema: Oid, name: &str) -> AdvisoryLock {
    // The hash must be the same in all releases.
    let object = xxh3_64(name.as_bytes()) as u32;
    AdvisoryLock {
        key: AdvisoryKey { class: schema.0, object, form: NAME, database: 0 },
        is_shared: false,
    }
}

/// Returns true if the lock only orders schema changes, so that guards detect its loss.
pub(crate) fn is_guarded(lock: &AdvisoryLock) -> bool {
    matches!(lock.key.form, OBJECT | NAME | TEMPORARY_USE)
        || lock.key.form == CATALOG && lock.is_shared
}

/// Returns true if losing the lock must end the session. Read locks on tables are exempt: the next
/// statement sees the table's new state. So are the uses of temporary objects.
pub(crate) fn is_relied_on(lock: &AdvisoryLock) -> bool {
    !(lock.is_shared && relation(lock).is_some() || lock.key.form == TEMPORARY_USE)
}

/// The table, view or sequence that a lock is on.
pub fn relation(lock: &AdvisoryLock) -> Option<Oid> {
    let key = lock.key;
    (key.form == OBJECT && key.class == class::RELATION.0).then_some(Oid(key.object))
}

/// Returns the type, class and object that `pg_locks` shows for a catalog lock; `None` for advisory
/// locks.
pub fn shown(key: &AdvisoryKey) -> Option<(&'static str, Oid, Oid)> {
    match key.form {
        OBJECT if key.class == class::RELATION.0 => {
            Some(("relation", class::RELATION, Oid(key.object)))
        }
        OBJECT => Some(("object", Oid(key.class), Oid(key.object))),
        NAME => Some(("object", class::SCHEMA, Oid(key.class))),
        CATALOG => Some(("database", class::DATABASE, Oid(0))),
        _ => None,
    }
}

/// Returns the locks of a command that changes `before` into `after`.
pub fn locks_of(before: &Catalog, after: &Catalog) -> BTreeSet<AdvisoryLock> {
    let mut locks = Locks::default();
    for (old, new) in changed(&before.schemas, &after.schemas) {
        if let Some(schema) = old {
            locks.own.insert(object(class::SCHEMA, schema.oid, false));
        }
        let names = [old, new].map(|schema| schema.map(|schema| schema.name.as_str()));
        locks.names(names.map(|it| it.map(|it| vec![(Oid(0), it.to_owned())])));
    }
    for (old, new) in changed(&before.roles, &after.roles) {
        if let Some(role) = old {
            // Only DROP waits for the transactions that use the role. The role could otherwise delay
            // the loss of its own privileges. The lock on its name orders the other changes.
            locks.own.insert(object(class::ROLE, role.oid, new.is_some()));
            locks.own.insert(name(Oid(0), &role.name));
        }
        let names = [old, new].map(|role| role.map(|role| role.name.as_str()));
        locks.names(names.map(|it| it.map(|it| vec![(Oid(0), it.to_owned())])));
    }
    for (old, new) in changed(&before.types, &after.types) {
        locks.own.extend(old.map(|ty| object(class::TYPE, ty.oid, false)));
        for ty in [old, new].into_iter().flatten() {
            locks.schemas.insert(ty.schema);
            locks.owners.insert(ty.owner);
        }
        let names =
            [old, new].map(|ty| ty.map(|ty| vec![(ty.schema, format!("type {}", ty.name))]));
        locks.names(names);
    }
    for (old, new) in changed(&before.routines, &after.routines) {
        locks.own.extend(old.map(|it| object(class::PROC, it.oid, false)));
        locks.schemas.extend([old, new].into_iter().flatten().map(|it| it.schema));
        let called = new.into_iter().flat_map(|it| &it.aggregate).flat_map(|it| it.uses());
        let called = called.filter(|it| matches!(it, Object::Routine(_)));
        locks.routines.extend(called.map(Object::owner));
        locks.names(
            [old, new].map(|it| it.map(|it| vec![(it.schema, format!("routine {}", it.name))])),
        );
    }
    for (old, new) in changed(&before.schema_objects, &after.schema_objects) {
        locks.own.extend(old.map(|it| object(it.class_oid(), it.oid, false)));
        locks.schemas.extend([old, new].into_iter().flatten().map(|it| it.schema));
        locks.owners.extend(new.map(|it| it.owner));
        for used in new.into_iter().flat_map(|it| it.uses()) {
            match used {
                Object::Routine(oid) => locks.routines.insert(oid),
                Object::Type(oid) => locks.types.insert(oid),
                other => locks.schema_objects.insert(other.owner()),
            };
        }
        let name =
            |it: &SchemaObject| vec![(it.schema, format!("{} {}", it.class().words(), it.name))];
        locks.names([old, new].map(|it| it.map(name)));
    }
    if !after.schema_objects.is_empty() {
        locks.schema_objects.extend(used_schema_objects(before, after));
    }
    for (old, new) in changed(&before.publications, &after.publications) {
        locks.own.extend(old.map(|it| object(class::PUBLICATION, it.oid, false)));
        locks.owners.extend(new.map(|it| it.owner));
        locks.schemas.extend(new.into_iter().flat_map(|it| it.schemas.keys()));
        let name =
            |it: &Publication| vec![(Oid(0), format!("publication {} {}", it.database, it.name))];
        locks.names([old, new].map(|it| it.map(name)));
    }
    for (old, new) in changed(&before.session_defaults, &after.session_defaults) {
        for of in [old, new].into_iter().flatten().map(|defaults| defaults.of) {
            locks.own.insert(object(class::SESSION_DEFAULTS, of, false));
            // Keep the role from being dropped concurrently.
            locks.owners.extend(after.roles.contains_key(&of).then_some(of));
        }
    }
    for (old, new) in changed(&before.tables, &after.tables) {
        locks.relation(
            [old, new].map(|it| it.map(|table| (table.descriptor.oid, table.schema, table.owner))),
        );
        locks.names([old, new].map(|it| it.map(names_of)));
        locks.shared.extend(new.into_iter().flat_map(sequences_of));
        let statistics = new.into_iter().flat_map(|it| &it.hints.statistics);
        locks.schemas.extend(statistics.map(|it| it.schema));
        let members = new.into_iter().flat_map(|it| &it.replication.members);
        let known = old.map_or(&[][..], |it| &it.replication.members);
        let added = members.filter(|member| known.iter().all(|it| it.oid != member.oid));
        locks.publications.extend(added.map(|it| it.publication));
        locks.routines.extend(new.into_iter().flat_map(|it| &it.triggers).map(|it| it.function));
        let oid = new.map(|it| it.descriptor.oid);
        if let Some(oid) = oid.filter(|it| after.changes_only_validity(before, *it)) {
            locks.admit_readers(oid);
        }
        // Serialize the creation of a default group, so that later tables join it.
        let group = new.and_then(|table| table.descriptor.group());
        let fresh = group.filter(|group| !before.groups.contains_key(group));
        if let Some(group) = fresh.and_then(|group| after.groups.get(&group))
            && group.default
        {
            locks.own.insert(name(Oid(0), &format!("default group {:?}", group.key_types)));
        }
    }
    for record in changed(&before.dropped, &after.dropped)
        .filter_map(|(old, new)| old.filter(|_| new.is_none()))
    {
        locks.own.insert(dropped_table(record.id));
        // Two restores could otherwise create one co-location group with different maps.
        locks.own.insert(name(Oid(0), "dropped tables"));
    }
    for (old, new) in changed(&before.views, &after.views) {
        locks.relation([old, new].map(|it| it.map(|view| (view.oid, view.schema, view.owner))));
        locks.names([old, new].map(|it| it.map(|view| vec![(view.schema, view.name.clone())])));
        let read = new.into_iter().flat_map(|view| &view.depends_on);
        locks.shared.extend(read.copied());
        // A concurrent rename would not see this text.
        for used in new.into_iter().flat_map(|view| view.uses.iter().flatten()) {
            match used {
                Object::Type(ty) => _ = locks.types.insert(*ty),
                Object::Schema(schema) => _ = locks.schemas.insert(*schema),
                Object::Routine(oid) => _ = locks.routines.insert(*oid),
                Object::SchemaObject(oid) => _ = locks.schema_objects.insert(*oid),
                part => _ = locks.shared.insert(part.owner()),
            }
        }
    }
    for (old, new) in changed(&before.sequences, &after.sequences) {
        locks.relation([old, new].map(|it| it.map(|it| (it.oid, it.schema, it.owner))));
        locks.names([old, new].map(|it| it.map(|it| vec![(it.schema, it.name.clone())])));
    }
    for (key, ..) in before.comments.changes(&after.comments).filter(|(_, old, new)| old != new) {
        locks.own.insert(object(key.class, key.object, false));
    }
    for (oid, old, new) in before.database_access.changes(&after.database_access) {
        // An open change of a role's own defaults must not delay REVOKE CONNECT.
        let [old, new] = [old, new].map(|it| it.cloned().unwrap_or_default());
        if !old.has_same_admission(&new) {
            locks.own.insert(privileges(*oid));
        }
        // A 0.3 gateway takes this lock for both parts.
        if !old.has_same_defaults(&new) || !DatabaseAccess::stores_options() {
            locks.own.insert(object(class::DATABASE, *oid, false));
        }
    }
    for changed in after.changed_securables(before).into_iter().filter_map(|it| after.securable(it))
    {
        locks.owners.extend(after.roles_of(&changed));
        if after.changes_only_grants(before, changed.oid) {
            locks.admit_readers(changed.oid);
        }
    }
    for (_, role) in changed(&before.roles, &after.roles) {
        locks.owners.extend(role.iter().flat_map(|it| &it.member_of).map(|it| it.role));
    }
    locks.all(after)
}

/// Returns the collations and text search objects that changed tables and domains use.
fn used_schema_objects(before: &Catalog, after: &Catalog) -> Vec<Oid> {
    let tables = before.tables.changes(&after.tables).map(|it| *it.0);
    let records = tables.chain(before.types.changes(&after.types).map(|it| *it.0));
    let graph = Graph::of_records(after, &|_| Vec::new(), records.collect());
    let used = graph.edges().iter().filter(|it| matches!(it.on, Object::SchemaObject(_)));
    used.map(|it| it.on.owner()).collect()
}

#[derive(Default)]
struct Locks {
    /// Locks on changed objects and on names.
    own: BTreeSet<AdvisoryLock>,
    /// Relations that must not be dropped.
    shared: BTreeSet<Oid>,
    types: BTreeSet<Oid>,
    routines: BTreeSet<Oid>,
    publications: BTreeSet<Oid>,
    schema_objects: BTreeSet<Oid>,
    schemas: BTreeSet<Oid>,
    owners: BTreeSet<Oid>,
}

impl Locks {
    /// Locks a relation, given its OID, schema and owner before and after. A new relation is
    /// invisible to other transactions.
    fn relation(&mut self, versions: [Option<(Oid, Oid, Oid)>; 2]) {
        self.own.extend(versions[0].map(|(oid, _, _)| object(class::RELATION, oid, false)));
        for (_, schema, owner) in versions.into_iter().flatten() {
            self.schemas.insert(schema);
            self.owners.insert(owner);
        }
    }

    /// Shares the lock on an object whose change does not concern its readers; see `privileges`.
    fn admit_readers(&mut self, oid: Oid) {
        for exclusive in covering(privileges(oid)) {
            if self.own.remove(&exclusive) {
                self.own.extend([privileges(oid), AdvisoryLock { is_shared: true, ..exclusive }]);
            }
        }
    }

    /// Locks the names that differ between the two versions.
    fn names(&mut self, versions: [Option<Vec<(Oid, String)>>; 2]) {
        let [old, new] = versions.map(|names| BTreeSet::from_iter(names.unwrap_or_default()));
        let differing = old.symmetric_difference(&new);
        self.own.extend(differing.map(|(schema, it)| name(*schema, it)));
    }

    fn all(self, after: &Catalog) -> BTreeSet<AdvisoryLock> {
        // DROP SCHEMA locks all of its contents, so nothing can be created or changed there.
        let is_dropped = |schema: u32| !after.schemas.contains_key(&Oid(schema));
        let mut all = self.own;
        all.retain(|lock| {
            lock.key.form != NAME || lock.key.class == 0 || !is_dropped(lock.key.class)
        });
        let schemas = self.schemas.iter().map(|schema| object(class::SCHEMA, *schema, true));
        let owners = self.owners.iter().filter(|owner| **owner != SUPERUSER);
        let owners = owners.map(|owner| object(class::ROLE, *owner, true));
        let relations = self.shared.iter().filter(|oid| oid.0 >= Oid::FIRST_USER.0);
        let relations = relations.map(|relation| object(class::RELATION, *relation, true));
        let types = self.types.iter().map(|ty| object(class::TYPE, *ty, true));
        let types = types.chain(self.routines.iter().map(|it| object(class::PROC, *it, true)));
        let types =
            types.chain(self.publications.iter().map(|it| object(class::PUBLICATION, *it, true)));
        let used = self.schema_objects.iter().filter_map(|it| after.schema_objects.get(it));
        let types = types.chain(used.map(|it| object(it.class_oid(), it.oid, true)));
        let shared: Vec<AdvisoryLock> =
            schemas.chain(owners).chain(relations).chain(types).collect();
        for lock in shared {
            if !all.contains(&AdvisoryLock { is_shared: false, ..lock }) {
                all.insert(lock);
            }
        }
        all
    }
}

/// Returns the old and new version of each changed object.
fn changed<'a, T>(
    before: &'a Objects<T>,
    after: &'a Objects<T>,
) -> impl Iterator<Item = (Option<&'a T>, Option<&'a T>)> {
    before.changes(after).map(|(_, old, new)| (old.map(|it| &**it), new.map(|it| &**it)))
}

fn names_of(table: &Table) -> Vec<(Oid, String)> {
    let relations = table.relation_names().into_iter().map(|(_, name)| (table.schema, name));
    let statistics = table.hints.statistics.iter();
    relations.chain(statistics.map(|it| (it.schema, format!("statistics {}", it.name)))).collect()
}

/// Sequences from which columns take their defaults.
fn sequences_of(table: &Table) -> impl Iterator<Item = Oid> + '_ {
    let defaults = table.columns.iter().filter_map(|column| column.default.as_ref());
    defaults.filter_map(|default| nextval_sequence(&default.expr))
}

#[cfg(test)]
mod tests {
    use cortex_catalog::{Schema, View};
    use cortex_shard_api::ShardId;

    use super::*;

    fn view(oid: u32, name: &str, depends_on: &[u32]) -> View {
        View {
            triggers: Vec::new(),
            oid: Oid(oid),
            schema: Oid(2200),
            owner: Oid(10),
            name: name.to_owned(),
            sql: "SELECT 1".to_owned(),
            columns: Vec::new(),
            collations: Vec::new(),
            domains: Vec::new(),
            depends_on: depends_on.iter().map(|oid| Oid(*oid)).collect(),
            uses: None,
            is_populated: false,
            check_option: None,
            grants: Default::default(),
            is_barrier: None,
            is_invoker: None,
        }
    }

    #[test]
    fn only_changes_of_the_same_object_conflict() {
        let mut base = Catalog::default();
        let (oid, name, owner, home) = (Oid(2200), "public".to_owned(), Oid(10), ShardId(1));
        base.put_schema(Schema {
            oid,
            name,
            owner,
            home,
            database: Oid(5),
            grants: Default::default(),
        });
        base.put_view(view(20_000, "v", &[]));
        let locks = |change: &dyn Fn(&mut Catalog)| {
            let mut next = base.clone();
            change(&mut next);
            locks_of(&base, &next)
        };
        let meet = |one: &BTreeSet<AdvisoryLock>, other: &BTreeSet<AdvisoryLock>| {
            let other: Vec<_> = other.iter().collect();
            one.iter().any(|lock| {
                other.iter().any(|it| it.key == lock.key && !(it.is_shared && lock.is_shared))
            })
        };
        let make =
            |oid, name: &'static str| locks(&move |next| next.put_view(view(oid, name, &[])));
        assert!(!meet(&make(20_001, "a"), &make(20_002, "b")));
        assert!(meet(&make(20_001, "a"), &make(20_002, "a")));
        let read = locks(&|next| next.put_view(view(20_001, "a", &[20_000])));
        let dropped = locks(&|next| next.remove_view(Oid(20_000)));
        assert!(meet(&read, &dropped));
        assert!(!meet(&make(20_002, "b"), &dropped));
        let grant = locks(&|next| {
            let mut granted = view(20_000, "v", &[]);
            granted.grants.acl = Some(Default::default());
            next.put_view(granted);
        });
        assert!(!meet(&grant, &read));
        assert!(meet(&grant, &grant) && meet(&grant, &dropped));
        let grant_of_0_3 = BTreeSet::from([table(Oid(20_000))]);
        assert!(meet(&grant, &grant_of_0_3));
        assert_eq!(grant.first(), Some(&privileges(Oid(20_000))));
        let schema = locks(&|next| {
            next.schemas.remove(&Oid(2200));
        });
        assert!(meet(&make(20_001, "a"), &schema));
    }
}
