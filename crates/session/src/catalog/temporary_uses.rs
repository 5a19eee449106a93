//! Rejects schema changes that would break the temporary objects of other sessions.

use std::collections::BTreeSet;

use cortex_cluster::{
    catalog::{
        CatalogStore,
        objects::{TemporaryUse, UsedPart},
    },
    clock::ANSWER_WAIT,
};
use cortex_errors::{PgError, SqlState};
use cortex_planner::{
    bind::ddl::plan::{DdlPlan, temporary::can_follow},
    catalog::{Catalog, dependencies::Object, describe::Describer},
};
use cortex_shard_api::{
    Oid,
    value::row_type::{RowTypeId, RowTypes},
};

use super::DdlContext;

/// Returns the used object, or `None` if the catalog does not have it.
pub(super) fn used_object(catalog: &Catalog, used: TemporaryUse) -> Option<Object> {
    let oid = used.object;
    if let UsedPart::Column(position) = used.part {
        let exists = match catalog.types.get(&oid) {
            Some(ty) => ty.composite()?.live().any(|it| it.0 == position),
            None => catalog.relation_columns(oid)?.iter().any(|it| it.0 == position),
        };
        return exists.then_some(Object::Column(oid, position));
    }
    [
        (
            catalog.relation_by_oid(oid).is_some() || catalog.index(oid).is_some(),
            Object::Relation(oid),
        ),
        (catalog.types.contains_key(&oid), Object::Type(oid)),
        (catalog.routines.contains_key(&oid), Object::Routine(oid)),
        (catalog.schema_objects.contains_key(&oid), Object::SchemaObject(oid)),
        (catalog.schemas.contains_key(&oid), Object::Schema(oid)),
    ]
    .into_iter()
    .find_map(|(exists, object)| exists.then_some(object))
}

/// Returns the columns that get another type, and the types whose stored values cannot follow.
fn retyped(before: &Catalog, after: &Catalog) -> BTreeSet<(Oid, UsedPart)> {
    let mut found = BTreeSet::new();
    let breaks_values =
        |id| before.row_fields(id) != after.row_fields(id) && !can_follow(before, after, id);
    for (oid, old, new) in before.tables.changes(&after.tables) {
        let Some((old, new)) = old.zip(new) else { continue };
        let columns = old.descriptor.columns.iter().zip(&new.descriptor.columns).enumerate();
        let changed = columns.filter(|(_, (old, new))| !new.dropped && old.ty != new.ty);
        found.extend(changed.map(|(position, _)| (*oid, UsedPart::Column(position))));
        found.extend(breaks_values(RowTypeId::Relation(*oid)).then_some((*oid, UsedPart::Values)));
    }
    for (oid, old, new) in before.types.changes(&after.types) {
        let is_changed = old.and(new).is_some() && breaks_values(RowTypeId::Composite(*oid));
        found.extend(is_changed.then_some((*oid, UsedPart::Values)));
    }
    found
}

/// Fails if a temporary object of another session, on any gateway, needs what the plan removes.
pub(super) async fn refuse_used(
    store: &CatalogStore,
    before: &Catalog,
    plan: &DdlPlan,
    context: &DdlContext<'_>,
) -> Result<(), PgError> {
    let retyped = retyped(before, &plan.catalog);
    let roles = before.roles.changes(&plan.catalog.roles);
    let dropped_roles: Vec<Oid> = roles.filter(|it| it.2.is_none()).map(|it| *it.0).collect();
    if plan.restricted.is_empty() && retyped.is_empty() && dropped_roles.is_empty() {
        return Ok(());
    }
    crate::subscriptions::refuse_owners(store, before, &dropped_roles).await?;
    let own = (store.cluster().number(), context.process_id);
    let entries = store.advisory().entries(ANSWER_WAIT).await;
    let others = entries.iter().filter(|it| (it.gateway, it.request.process_id) != own);
    let uses: Vec<_> = others
        .filter_map(|it| Some((TemporaryUse::of_lock(&it.request.lock)?, it.request.process_id)))
        .collect();
    if let Some((used, process_id)) = uses.iter().find(|it| dropped_roles.contains(&it.0.object)) {
        let name = before.role_name(used.object);
        let message =
            format!("role \"{name}\" cannot be dropped because some objects depend on it");
        return Err(PgError::new(SqlState("2BP01"), message)
            .with_detail(format!("A temporary object of process {process_id} depends on the role."))
            .with_hint(
                "Drop the temporary object, or end its session with pg_terminate_backend.",
            ));
    }
    // An earlier CASCADE has dropped these objects, although their sessions still hold the locks.
    let dropped: BTreeSet<u32> = uses
        .iter()
        .filter(|it| used_object(before, it.0).is_none())
        .map(|it| it.0.dependent)
        .collect();
    let describer = Describer { catalog: before, search_path: context.environment.search_path };
    for (used, process_id) in uses.into_iter().filter(|it| !dropped.contains(&it.0.dependent)) {
        let Some(object) = used_object(before, used) else { continue };
        let target = [Object::Relation(used.object), object]
            .into_iter()
            .find(|it| plan.restricted.contains(it));
        let name = describer.describe(target.unwrap_or(object));
        let error = match (target, used.part) {
            (Some(_), _) => PgError::new(
                SqlState("2BP01"),
                format!("cannot drop {name} because other objects depend on it"),
            )
            .with_hint("Use DROP ... CASCADE to drop the dependent objects too."),
            _ if !retyped.contains(&(used.object, used.part)) => continue,
            (_, UsedPart::Column(_)) => PgError::unsupported(
                "cannot alter type of a column used by a view or rule",
                "Drop the temporary object, or end its session.",
            ),
            _ => PgError::unsupported(
                format!("cannot alter {name} because a temporary table stores its values"),
                "Drop the temporary table, or end its session.",
            ),
        };
        return Err(error.with_detail(format!(
            "A temporary object of process {process_id} depends on {name}."
        )));
    }
    Ok(())
}
