//! Applies a transaction's schema changes to the newest published version.
//!
//! Concurrent transactions each change their own version, and merge before they publish. Locks
//! (`cortex_cluster::catalog::objects`) prevent changes to the same objects. A conflict after a
//! lost lock is detected here and fails the transaction with 40001.

use std::sync::Arc;

use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{Oid, descriptor::Placement};

use super::format::{encode, encode_table};
use crate::{Catalog, Objects, dependencies::Object, edit::Grouped};

/// Returns `newest` with the changes from `base` to `ours`.
pub fn merge(base: &Catalog, ours: &Catalog, newest: &Catalog) -> Result<Catalog, PgError> {
    expect_untouched(&base.schemas, &ours.schemas, &newest.schemas, encode)?;
    expect_untouched(&base.tables, &ours.tables, &newest.tables, encode_table)?;
    expect_untouched(&base.dropped, &ours.dropped, &newest.dropped, encode)?;
    expect_untouched(&base.views, &ours.views, &newest.views, encode)?;
    expect_untouched(&base.sequences, &ours.sequences, &newest.sequences, encode)?;
    expect_untouched(&base.roles, &ours.roles, &newest.roles, encode)?;
    expect_untouched(&base.types, &ours.types, &newest.types, encode)?;
    expect_untouched(&base.routines, &ours.routines, &newest.routines, encode)?;
    expect_untouched(&base.publications, &ours.publications, &newest.publications, encode)?;
    expect_untouched(&base.schema_objects, &ours.schema_objects, &newest.schema_objects, encode)?;
    // REASSIGN OWNED changes the owners of databases.
    expect_untouched(&base.databases, &ours.databases, &newest.databases, encode)?;
    expect_untouched(
        &base.session_defaults,
        &ours.session_defaults,
        &newest.session_defaults,
        encode,
    )?;
    // Changing a comment locks its object, so comments need no check.
    let mut merged = newest.with_changes(base, ours);
    merged.database_access = newest.database_access.clone();
    take_database_access(base, ours, &mut merged)?;
    share_maps(base, ours, &mut merged)?;
    let renames = |it: &Catalog| {
        base.types
            .changes(&it.types)
            .any(|(_, old, new)| old.zip(new).is_some_and(|it| it.0.name != it.1.name))
    };
    if renames(ours) || renames(newest) {
        merged.know_types();
    }
    check(base, ours, newest, &merged)?;
    // No lock orders a new table and a publication that covers it.
    if !merged.publications.is_empty() || !base.publications.is_empty() {
        merged.follow_publications(base);
    }
    Ok(merged)
}

/// Fails if both versions have changed an object of one kind.
fn expect_untouched<T>(
    base: &Objects<T>,
    ours: &Objects<T>,
    newest: &Objects<T>,
    encode: impl Fn(&T) -> Result<Vec<u8>, PgError>,
) -> Result<(), PgError> {
    for (oid, before, _) in base.changes(ours) {
        let is_untouched = match (before, newest.get(oid)) {
            // A version that was loaded has other pointers.
            (Some(before), Some(found)) => {
                Arc::ptr_eq(before, found) || encode(before)? == encode(found)?
            }
            (before, found) => before.is_none() && found.is_none(),
        };
        if !is_untouched {
            return Err(conflict());
        }
    }
    Ok(())
}

/// Merges the options of databases. The admission and the defaults have separate locks, so two
/// transactions can each change one of them.
fn take_database_access(
    base: &Catalog,
    ours: &Catalog,
    merged: &mut Catalog,
) -> Result<(), PgError> {
    for (&oid, before, after) in base.database_access.changes(&ours.database_access) {
        let Some(after) = after else {
            merged.database_access.remove(&oid);
            continue;
        };
        let found = merged.database_access.get(&oid);
        let is_dropped = before.is_some() && found.is_none();
        let [before, found] = [before, found].map(|it| it.cloned().unwrap_or_default());
        let keeps_admission = before.has_same_admission(after);
        let keeps_defaults = before.has_same_defaults(after);
        if is_dropped
            || !(keeps_admission || before.has_same_admission(&found))
            || !(keeps_defaults || before.has_same_defaults(&found))
        {
            return Err(conflict());
        }
        let admission = if keeps_admission { &found } else { after };
        let defaults = if keeps_defaults { &found } else { after };
        merged.database_access.insert(oid, Arc::new(defaults.with_admission_of(admission)));
    }
    Ok(())
}

/// Gives our tables the maps of their groups. A new table placed by an older map is a conflict,
/// because its slots have moved.
fn share_maps(base: &Catalog, ours: &Catalog, merged: &mut Catalog) -> Result<(), PgError> {
    for (oid, table) in base.tables.changes(&ours.tables).filter_map(|it| Some((it.0, it.2?))) {
        let group = table.descriptor.group().and_then(|group| merged.groups.get(&group));
        let Some(group) = group else { continue };
        let Placement::Hash { map, .. } = &table.descriptor.placement else { continue };
        if map.epoch != group.map.epoch {
            return Err(conflict());
        }
        if !Arc::ptr_eq(map, &group.map)
            && let Some(table) = merged.tables.get_mut(oid)
        {
            let descriptor = Arc::make_mut(&mut Arc::make_mut(table).descriptor);
            if let Placement::Hash { map, .. } = &mut descriptor.placement {
                *map = group.map.clone();
            }
        }
    }
    Ok(())
}

/// Checks that names are unique and that no object has lost a dependency.
fn check(
    base: &Catalog,
    ours: &Catalog,
    newest: &Catalog,
    merged: &Catalog,
) -> Result<(), PgError> {
    let exists =
        |oid: Oid| merged.relation_by_oid(oid).is_some() || merged.index_tables.contains_key(&oid);
    // A rename frees the old name.
    let is_renamed =
        |oid: &Oid| ours.relation_by_oid(*oid).is_some() || ours.index_tables.contains_key(oid);
    for (key, oid) in base.names.changes(&ours.names).filter_map(|it| Some((it.0, it.2?))) {
        let other = newest.names.get(key).filter(|other| *other != oid);
        if other.is_some_and(|other| exists(*other) && !is_renamed(other)) {
            let message = format!("relation \"{}\" already exists", key.1);
            return Err(PgError::new(SqlState::DUPLICATE_TABLE, message));
        }
    }
    let was_there =
        |oid: &Oid| ours.relation_by_oid(*oid).is_some() || newest.relation_by_oid(*oid).is_some();
    let is_lost = |oid: &Oid| was_there(oid) && merged.relation_by_oid(*oid).is_none();
    let lacks_schema = |schema: Oid| !merged.schemas.contains_key(&schema);
    let lacks_function = |relation: &Oid| {
        merged.triggers_of(*relation).iter().any(|it| !merged.routines.contains_key(&it.function))
    };
    // An object that neither side has changed has kept its dependencies on both.
    let lacks = [ours, newest].into_iter().any(|side| {
        changed(&base.tables, &side.tables, &merged.tables).any(|it| {
            lacks_schema(it.schema)
                || lacks_function(&it.descriptor.oid)
                || it.descriptor.foreign_keys.iter().any(|key| is_lost(&key.parent))
        }) || changed(&base.views, &side.views, &merged.views).any(|it| {
            lacks_schema(it.schema) || lacks_function(&it.oid) || it.depends_on.iter().any(is_lost)
        }) || changed(&base.routines, &side.routines, &merged.routines)
            .any(|it| lacks_schema(it.schema))
            || changed(&base.schema_objects, &side.schema_objects, &merged.schema_objects).any(
                |it| {
                    let is_dropped = |used: &Object| match used {
                        Object::Routine(oid) => !merged.routines.contains_key(oid),
                        Object::SchemaObject(oid) => !merged.schema_objects.contains_key(oid),
                        other => {
                            let oid = &other.owner();
                            base.types.contains_key(oid) && !merged.types.contains_key(oid)
                        }
                    };
                    lacks_schema(it.schema) || it.uses().iter().any(is_dropped)
                },
            )
            || changed(&base.sequences, &side.sequences, &merged.sequences)
                .any(|it| lacks_schema(it.schema))
    });
    let breaks_publication = changed(&base.publications, &ours.publications, &merged.publications)
        .any(|own| {
            let mut others = merged.publications.values().filter(|it| it.oid != own.oid);
            others.any(|it| (it.database, &it.name) == (own.database, &own.name))
                || merged.database_name(own.database).is_none()
        });
    if lacks || breaks_publication || breaks_roles(base, ours, merged) {
        return Err(conflict());
    }
    Ok(())
}

/// Returns the merged form of the objects that one side has changed.
fn changed<'c, T>(
    base: &'c Objects<T>,
    side: &'c Objects<T>,
    merged: &'c Objects<T>,
) -> impl Iterator<Item = &'c Arc<T>> {
    base.changes(side).filter_map(|it| merged.get(it.0))
}

fn conflict() -> PgError {
    PgError::new(
        SqlState::SERIALIZATION_FAILURE,
        "could not serialize access due to a concurrent schema change",
    )
    .with_hint("Retry the transaction.")
}

/// Returns true if a dropped role is in use, or if memberships form a cycle.
fn breaks_roles(base: &Catalog, ours: &Catalog, merged: &Catalog) -> bool {
    base.roles.changes(&ours.roles).any(|(oid, _, role)| match role {
        Some(role) => {
            role.member_of.iter().any(|it| merged.memberships(it.role, false).contains(oid))
        }
        None => merged.securables().any(|object| merged.roles_of(&object).contains(oid)),
    })
}

#[cfg(test)]
mod tests {
    use cortex_shard_api::ShardId;

    use super::*;
    use crate::{CommentKey, Schema, View};

    fn schema(oid: u32, name: &str) -> Schema {
        Schema {
            oid: Oid(oid),
            name: name.to_owned(),
            owner: Oid(10),
            home: ShardId(1),
            database: Oid(5),
            grants: Default::default(),
        }
    }

    fn view(oid: u32, schema: u32, name: &str, depends_on: &[u32]) -> View {
        View {
            triggers: Vec::new(),
            oid: Oid(oid),
            schema: Oid(schema),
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

    fn base() -> Catalog {
        let mut base = Catalog { version: 1, ..Catalog::default() };
        base.put_schema(schema(1, "a"));
        base.put_schema(schema(2, "b"));
        base.put_view(view(20_000, 1, "v", &[]));
        base
    }

    fn changed(base: &Catalog, change: impl FnOnce(&mut Catalog)) -> Catalog {
        let mut next = base.clone();
        change(&mut next);
        next
    }

    #[test]
    fn changes_of_different_objects_merge() {
        let base = base();
        let ours = changed(&base, |next| {
            next.put_view(view(20_001, 1, "w", &[20_000]));
            let key = CommentKey { class: Oid(1), object: Oid(1), column: 0 };
            next.comments.insert(key, "ours".into());
        });
        let newest = changed(&base, |next| {
            next.version = 2;
            next.put_view(view(20_002, 2, "w", &[]));
            next.put_schema(schema(3, "c"));
        });
        let merged = merge(&base, &ours, &newest).expect("no conflict");
        assert_eq!(merged.version, 2);
        assert_eq!(merged.names.len(), 3);
        assert_eq!((merged.schemas.len(), merged.comments.len()), (3, 1));
    }

    #[test]
    fn names_can_be_swapped_beside_other_changes() {
        let mut base = base();
        base.put_view(view(20_001, 1, "new", &[]));
        let ours = changed(&base, |next| {
            next.put_view(view(20_000, 1, "old", &[]));
            next.put_view(view(20_001, 1, "v", &[]));
        });
        let newest = changed(&base, |next| next.put_view(view(20_002, 1, "other", &[])));
        let merged = merge(&base, &ours, &newest).expect("no conflict");
        assert_eq!(merged.names.get(&(Oid(1), "v".to_owned())), Some(&Oid(20_001)));
        assert_eq!(merged.names.len(), 3);
    }

    #[test]
    fn merge_detects_conflicting_changes() {
        let base = base();
        let code = |ours: &Catalog, newest: &Catalog| {
            merge(&base, ours, newest).err().map(|error| error.code.0)
        };
        let ours = changed(&base, |next| next.put_view(view(20_001, 1, "w", &[20_000])));
        let same_name = changed(&base, |next| next.put_view(view(20_002, 1, "w", &[])));
        assert_eq!(code(&ours, &same_name), Some("42P07"));
        let without_needed = changed(&base, |next| next.remove_view(Oid(20_000)));
        assert_eq!(code(&ours, &without_needed), Some("40001"));
        assert_eq!(code(&without_needed, &ours), Some("40001"));
        assert_eq!(code(&without_needed, &without_needed), Some("40001"));
        let renamed = changed(&base, |next| next.put_schema(schema(1, "other")));
        let also = changed(&base, |next| next.put_schema(schema(1, "another")));
        assert_eq!(code(&renamed, &also), Some("40001"));
    }
}
