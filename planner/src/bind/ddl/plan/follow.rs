//! Updates stored SQL after a command has renamed objects or changed the columns of a relation.
//!
//! The step compares the catalog before and after the command, so no command has to know about it.

use std::{collections::BTreeSet, sync::Arc};

use cortex_shard_api::{Oid, SqlType, value::ValueSettings};

use super::Ddl;
use crate::{
    PlanError,
    bind::spelled_out::Change,
    catalog::{
        Catalog, Namespace, TypeDefinition, UserType, View, deparse::relation_parts,
        dependencies::Object, stored_views::spelled_out,
    },
};

impl Ddl<'_> {
    /// Rewrites the views and domain checks whose text would have another meaning now.
    pub(super) fn follow_changes(&mut self, before: &Arc<Catalog>) -> Result<(), PlanError> {
        let changed = changed_objects(before, &self.catalog);
        let namespace = Namespace {
            catalog: before.clone(),
            search_path: self.env.search_path.to_vec(),
            keyspace: self.env.keyspace.to_owned(),
            system: self.env.system.clone(),
        };
        self.follow_in_domains(&namespace, !changed.is_empty());
        if changed.is_empty() {
            return Ok(());
        }
        self.follow_in_policies(&namespace, |oid| changed.contains(&oid))?;
        let is_affected = |uses: &[Object]| uses.iter().any(|it| changed.contains(&it.owner()));
        let mut affected = Vec::new();
        for old in before.views.values() {
            let Some(view) = self.catalog.views.get(&old.oid).filter(|it| it.sql == old.sql) else {
                continue;
            };
            if view.uses.as_deref().is_some_and(|uses| !is_affected(uses)) {
                continue;
            }
            // A view of an earlier release that is already unreadable does not stop the command.
            let Ok(new) = spelled_out(old, &namespace, &self.env.eval.settings, &self.catalog)
            else {
                continue;
            };
            if !is_affected(&new.uses) {
                continue;
            }
            affected.push((old.oid, new.output_types));
            let uses = self.recorded(new.uses).filter(|_| new.unresolved.is_none());
            if new.sql != view.sql || uses != view.uses {
                let (sql, depends_on) = (new.sql, new.relations);
                self.catalog.put_view(View { sql, depends_on, uses, ..View::clone(view) });
            }
        }
        self.verify_views(&affected)
    }

    /// Fails with 0A000 unless each view still has its column types. The fields of a row that
    /// passes through a subquery are selected by name, and cannot follow a change.
    fn verify_views(&self, views: &[(Oid, Vec<SqlType>)]) -> Result<(), PlanError> {
        let after = self.namespace();
        for (oid, types) in views {
            let Some(view) = self.catalog.views.get(oid) else { continue };
            let bound = spelled_out(view, &after, &self.env.eval.settings, &self.catalog);
            if !bound.is_ok_and(|bound| bound.output_types == *types) {
                return Err(PlanError::unsupported(
                    format!("this change would invalidate {}", self.describe_relation(*oid)),
                    "Drop the view, make the change, and create the view again.",
                ));
            }
        }
        Ok(())
    }

    /// Spells out new checks, and the existing ones too if `has_changes`.
    fn follow_in_domains(&mut self, before: &Namespace, has_changes: bool) {
        let is_new = |ty: &Arc<UserType>| {
            !before.catalog.types.get(&ty.oid).is_some_and(|old| Arc::ptr_eq(old, ty))
        };
        let domains = self.catalog.types.values().filter(|ty| ty.domain().is_some());
        let domains: Vec<_> = domains.filter(|ty| has_changes || is_new(ty)).cloned().collect();
        let enums = before.catalog.enums.clone();
        let settings = &ValueSettings { enums, ..self.env.eval.settings.clone() };
        for old in domains {
            let mut ty = UserType::clone(&old);
            let TypeDefinition::Domain(domain) = &mut ty.definition else { continue };
            let change =
                Change { before, settings, after: &self.catalog, is_stored: !is_new(&old) };
            let mut is_changed = false;
            for check in &mut domain.checks {
                if let Ok(sql) = change.domain_check(&check.sql, domain.base) {
                    is_changed |= sql != check.sql;
                    check.sql = sql;
                }
            }
            if is_changed {
                self.catalog.put_type(ty);
            }
        }
    }
}

/// Returns the objects whose name, schema name, column names or labels differ between the versions.
fn changed_objects(before: &Catalog, after: &Catalog) -> BTreeSet<Oid> {
    let mut changed = BTreeSet::new();
    for (oid, old) in &before.schemas {
        if after.schemas.get(oid).is_some_and(|new| new.name != old.name) {
            changed.insert(*oid);
        }
    }
    let renamed_schemas = changed.clone();
    for (oid, old) in &before.types {
        let Some(new) = after.types.get(oid) else { continue };
        let has_lost_value = match (&old.definition, &new.definition) {
            (TypeDefinition::Enum(old), TypeDefinition::Enum(new)) => {
                old.len() == new.len() && old != new
            }
            _ => false,
        };
        let is_renamed = (old.schema, &old.name) != (new.schema, &new.name);
        if has_lost_value || is_renamed || renamed_schemas.contains(&old.schema) {
            changed.insert(*oid);
        }
    }
    for (oid, old) in &before.routines {
        if after.routines.get(oid).is_some_and(|new| {
            (old.schema, &old.name) != (new.schema, &new.name)
                || renamed_schemas.contains(&old.schema)
        }) {
            changed.insert(*oid);
        }
    }
    let mut renamed: Vec<Oid> =
        before.names.changes(&after.names).filter_map(|(_, old, _)| old.copied()).collect();
    if !renamed_schemas.is_empty() {
        let moved = before.names.iter().filter(|(name, _)| renamed_schemas.contains(&name.0));
        renamed.extend(moved.map(|(_, oid)| *oid));
    }
    changed.extend(renamed.into_iter().filter(|oid| relation_parts(after, *oid).is_some()));
    let tables = before
        .tables
        .changes(&after.tables)
        .filter_map(|(oid, old, new)| old.and(new).map(|_| oid));
    let views =
        before.views.changes(&after.views).filter_map(|(oid, old, new)| old.and(new).map(|_| oid));
    let has_other_columns =
        |oid: &&Oid| before.relation_columns(**oid) != after.relation_columns(**oid);
    changed.extend(tables.chain(views).filter(has_other_columns));
    changed
}
