//! Which objects of the catalog a command locks, so that others who would change the same ones wait
//! for its transaction.
//!
//! They are locks of the meta process, beside the advisory ones: they hold over all gateways,
//! `pg_locks` shows them, and who closes a circle of waiting is told. They put changes in order and
//! make nothing safe: that is `merge`'s and the guard's. Tables have locks on their shards besides,
//! for those who write them. Pure.

use std::collections::BTreeSet;

use cortex_catalog::{
    Catalog, Objects, Table,
    dependencies::Object,
    edit::{Grouped, SUPERUSER, class},
    expressions::nextval_sequence,
};
use cortex_shard_api::{
    Oid,
    advisory::{AdvisoryKey, AdvisoryLock},
};
use xxhash_rust::xxh3::xxh3_64;

/// An object: its class as `CommentKey` has it, and its OID.
const OBJECT: u8 = 3;
/// A name that is given or becomes free: its schema (0 for names of schemas and roles), and what
/// the name hashes to.
const NAME: u8 = 4;
/// The catalog: shared by every transaction that changes it. Who moves rows to other shards, or
/// looks for storage that nothing refers to, has it alone.
const CATALOG: u8 = 5;

/// See `CATALOG`.
pub const fn catalog(is_shared: bool) -> AdvisoryLock {
    AdvisoryLock { key: AdvisoryKey { class: 0, object: 0, form: CATALOG, database: 0 }, is_shared }
}

fn object(class: Oid, oid: Oid, is_shared: bool) -> AdvisoryLock {
    AdvisoryLock {
        key: AdvisoryKey { class: class.0, object: oid.0, form: OBJECT, database: 0 },
        is_shared,
    }
}

/// A table that is changed.
pub fn table(oid: Oid) -> AdvisoryLock {
    object(class::RELATION, oid, false)
}

fn name(schema: Oid, name: &str) -> AdvisoryLock {
    // The same in all gateways, whichever release they are.
    let object = xxh3_64(name.as_bytes()) as u32;
    AdvisoryLock {
        key: AdvisoryKey { class: schema.0, object, form: NAME, database: 0 },
        is_shared: false,
    }
}

/// Whether a lock only puts schema changes in order: guards find out when it was lost.
pub(crate) fn is_guarded(lock: &AdvisoryLock) -> bool {
    matches!(lock.key.form, OBJECT | NAME) || lock.key.form == CATALOG && lock.is_shared
}

/// Whether a session must end when the lock is lost. Not for having read a table: its next
/// statement sees what has become of it.
pub(crate) fn is_relied_on(lock: &AdvisoryLock) -> bool {
    !(lock.is_shared && relation(lock).is_some())
}

/// The table, view or sequence that a lock is on.
pub fn relation(lock: &AdvisoryLock) -> Option<Oid> {
    let key = lock.key;
    (key.form == OBJECT && key.class == class::RELATION.0).then_some(Oid(key.object))
}

/// How pg_locks shows a lock of the catalog: its type, class and object; `None` for advisory locks.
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

/// What a command locks that makes `after` of `before`.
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
            locks.own.insert(object(class::ROLE, role.oid, false));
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
    for (old, new) in changed(&before.session_defaults, &after.session_defaults) {
        for of in [old, new].into_iter().flatten().map(|defaults| defaults.of) {
            locks.own.insert(object(class::SESSION_DEFAULTS, of, false));
            // Neither is the role dropped meanwhile.
            locks.owners.extend(after.roles.contains_key(&of).then_some(of));
        }
    }
    for (old, new) in changed(&before.tables, &after.tables) {
        locks.relation(
            [old, new].map(|it| it.map(|table| (table.descriptor.oid, table.schema, table.owner))),
        );
        locks.names([old, new].map(|it| it.map(names_of)));
        locks.shared.extend(new.into_iter().flat_map(sequences_of));
        // Who makes the first table of a group has others join it.
        let group = new.and_then(|table| table.descriptor.group());
        let fresh = group.filter(|group| !before.groups.contains_key(group));
        if let Some(group) = fresh.and_then(|group| after.groups.get(&group))
            && group.default
        {
            locks.own.insert(name(Oid(0), &format!("default group {:?}", group.key_types)));
        }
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
    locks.all(after)
}

#[derive(Default)]
struct Locks {
    /// What the command changes, and names.
    own: BTreeSet<AdvisoryLock>,
    /// Relations that must stay.
    shared: BTreeSet<Oid>,
    types: BTreeSet<Oid>,
    schemas: BTreeSet<Oid>,
    owners: BTreeSet<Oid>,
}

impl Locks {
    /// A relation before and after: its OID, schema and owner. Nobody else knows a new one.
    fn relation(&mut self, versions: [Option<(Oid, Oid, Oid)>; 2]) {
        self.own.extend(versions[0].map(|(oid, _, _)| object(class::RELATION, oid, false)));
        for (_, schema, owner) in versions.into_iter().flatten() {
            self.schemas.insert(schema);
            self.owners.insert(owner);
        }
    }

    /// Names before and after: those that are not the same.
    fn names(&mut self, versions: [Option<Vec<(Oid, String)>>; 2]) {
        let [old, new] = versions.map(|names| BTreeSet::from_iter(names.unwrap_or_default()));
        let differing = old.symmetric_difference(&new);
        self.own.extend(differing.map(|(schema, it)| name(*schema, it)));
    }

    fn all(self, after: &Catalog) -> BTreeSet<AdvisoryLock> {
        // Who drops a schema has all that is in it: nobody can make or change anything there.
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

/// Objects that differ, as they were and as they are.
fn changed<'a, T>(
    before: &'a Objects<T>,
    after: &'a Objects<T>,
) -> impl Iterator<Item = (Option<&'a T>, Option<&'a T>)> {
    before.changes(after).map(|(_, old, new)| (old.map(|it| &**it), new.map(|it| &**it)))
}

fn names_of(table: &Table) -> Vec<(Oid, String)> {
    table.relation_names().into_iter().map(|(_, name)| (table.schema, name)).collect()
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
            oid: Oid(oid),
            schema: Oid(2200),
            owner: Oid(10),
            name: name.to_owned(),
            sql: "SELECT 1".to_owned(),
            columns: Vec::new(),
            collations: Vec::new(),
            depends_on: depends_on.iter().map(|oid| Oid(*oid)).collect(),
            uses: None,
            is_populated: false,
            check_option: None,
        }
    }

    #[test]
    fn only_who_changes_the_same_is_in_the_way() {
        let mut base = Catalog::default();
        let (oid, name, owner, home) = (Oid(2200), "public".to_owned(), Oid(10), ShardId(1));
        base.put_schema(Schema { oid, name, owner, home, database: Oid(5) });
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
        let schema = locks(&|next| {
            next.schemas.remove(&Oid(2200));
        });
        assert!(meet(&make(20_001, "a"), &schema));
    }
}
