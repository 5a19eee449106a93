//! Updates stored SQL after a command has renamed objects or changed the columns of a relation.
//!
//! The step compares the catalog before and after the command, so no command has to know about it.

use std::{collections::BTreeSet, sync::Arc};

use cortex_query_planner::{
    PlanError,
    bind::{
        definition::Definition,
        spelled_out::{Change, SpelledOut},
    },
    catalog::{
        Catalog, Namespace, TypeDefinition, UserType, View,
        deparse::relation_parts,
        dependencies::Object,
        routines::Routine,
        stored_views::{following, spelled_out, spelled_out_routine},
    },
};
use cortex_shard_api::{Oid, value::ValueSettings};

use super::Ddl;

impl Ddl<'_> {
    /// Rewrites the definitions whose text would have another meaning now.
    pub(crate) fn follow_changes(&mut self, before: &Arc<Catalog>) -> Result<(), PlanError> {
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
        let mut affected = self.follow_in_policies(&namespace, |oid| changed.contains(&oid))?;
        let is_affected = |uses: &[Object]| uses.iter().any(|it| changed.contains(&it.owner()));
        for old in before.views.values() {
            let Some(view) = self
                .catalog
                .views
                .get(&old.oid)
                .filter(|it| it.sql == old.sql && self.follows(it.schema))
            else {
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
            let uses = self.recorded(new.uses.clone()).filter(|_| new.unresolved.is_none());
            let (sql, depends_on) = (new.sql.clone(), new.relations.clone());
            let rewritten = View { sql, depends_on, uses, ..View::clone(view) };
            if rewritten.sql != view.sql || rewritten.uses != view.uses {
                self.catalog.put_view(rewritten.clone());
            }
            affected.push((Object::Relation(old.oid), rewritten, new));
        }
        for (oid, old) in self.follow_in_routines(&namespace, &changed) {
            let new = spelled_out_routine(
                &self.catalog.routines[&oid],
                &self.namespace(),
                &self.env.eval.settings,
                &self.catalog,
            );
            self.verify_meaning(Object::Routine(oid), &old, new.map(|it| it.1))?;
        }
        affected.iter().try_for_each(|(object, view, old)| self.verify_query(*object, view, old))
    }

    /// Fails with 0A000 unless the rewritten query has the column types and calls of the old one. The
    /// fields of an anonymous row are selected by name, and cannot follow a change.
    fn verify_query(&self, object: Object, view: &View, old: &SpelledOut) -> Result<(), PlanError> {
        let new = spelled_out(view, &self.namespace(), &self.env.eval.settings, &self.catalog);
        self.verify_meaning(object, old, new)
    }

    fn verify_meaning(
        &self,
        object: Object,
        old: &SpelledOut,
        new: Result<SpelledOut, PlanError>,
    ) -> Result<(), PlanError> {
        // An expanded star repeats its calls.
        let calls = |it: &SpelledOut| BTreeSet::from_iter(it.calls.clone());
        let is_same = |new: SpelledOut| {
            new.output_types == old.output_types
                && match new.calls.len() == old.calls.len() {
                    true => new.calls == old.calls,
                    false => calls(&new) == calls(old),
                }
        };
        if new.is_ok_and(is_same) { Ok(()) } else { Err(self.invalidates(object)) }
    }

    pub(crate) fn invalidates(&self, object: Object) -> PlanError {
        let name = match object {
            Object::Relation(oid) => self.describe_relation(oid),
            other => self.describe(other),
        };
        PlanError::unsupported(
            format!("this change would invalidate {name}"),
            "Drop that object, make the change, and create the object again.",
        )
    }

    /// Rewrites the defaults and bodies that use a changed object. Returns their old meanings.
    fn follow_in_routines(
        &mut self,
        before: &Namespace,
        changed: &BTreeSet<Oid>,
    ) -> Vec<(Oid, SpelledOut)> {
        let mut affected = Vec::new();
        for old in before.catalog.routines.values() {
            let this = Object::Routine(old.oid);
            let is_affected = |uses: &[Object]| uses.iter().any(|it| changed.contains(&it.owner()));
            // The list of a routine from 0.3 lacks types and fields.
            let is_complete = old.uses.contains(&this);
            if is_complete && !is_affected(&old.uses) {
                continue;
            }
            let Some(current) =
                self.catalog.routines.get(&old.oid).filter(|it| self.follows(it.schema))
            else {
                continue;
            };
            // A body that is already invalid does not stop the command.
            let Ok((new, spelled)) =
                spelled_out_routine(old, before, &self.env.eval.settings, &self.catalog)
            else {
                continue;
            };
            if !is_affected(&spelled.uses) && !is_affected(&[this]) {
                continue;
            }
            let others = spelled.uses.iter().copied().filter(|it| *it != this);
            let uses: Vec<Object> = others.chain(is_complete.then_some(this)).collect();
            let defaults =
                |it: &Routine| Vec::from_iter(it.parameters.iter().map(|it| it.default.clone()));
            if (&new.body, &uses, defaults(&new)) != (&old.body, &old.uses, defaults(old)) {
                self.catalog.put_routine(Routine {
                    body: new.body,
                    parameters: new.parameters,
                    uses,
                    ..Routine::clone(current)
                });
            }
            affected.push((old.oid, spelled));
        }
        affected
    }

    /// Spells out new checks, and the existing ones too if `has_changes`.
    fn follow_in_domains(&mut self, before: &Namespace, has_changes: bool) {
        let is_new = |ty: &Arc<UserType>| {
            !before.catalog.types.get(&ty.oid).is_some_and(|old| Arc::ptr_eq(old, ty))
        };
        let domains = self
            .catalog
            .types
            .values()
            .filter(|ty| ty.domain().is_some() && self.follows(ty.schema));
        let domains: Vec<_> = domains.filter(|ty| has_changes || is_new(ty)).cloned().collect();
        let enums = before.catalog.enums.clone();
        let settings = &ValueSettings { enums, ..self.env.eval.settings.clone() };
        for old in domains {
            let mut ty = UserType::clone(&old);
            let TypeDefinition::Domain(domain) = &mut ty.definition else { continue };
            let stored = before.catalog.types.get(&old.oid).and_then(|it| it.domain());
            let mut is_changed = false;
            for check in &mut domain.checks {
                let rewrite = |change: &Change<'_>| {
                    change.domain_check_over(&check.sql, domain.base, domain.over)
                };
                let sql = if stored.is_some_and(|it| it.checks.iter().any(|it| it.oid == check.oid))
                {
                    following(
                        &Definition::of_domain_check(old.schema, &check.expr),
                        before,
                        settings,
                        &self.catalog,
                        rewrite,
                    )
                } else {
                    rewrite(&Change::creating(before, settings))
                };
                if let Ok(sql) = sql {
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
pub(crate) fn changed_objects(before: &Catalog, after: &Catalog) -> BTreeSet<Oid> {
    let mut changed = BTreeSet::new();
    for (oid, old, new) in before.schemas.changes(&after.schemas) {
        if old.zip(new).is_some_and(|(old, new)| new.name != old.name) {
            changed.insert(*oid);
        }
    }
    let renamed_schemas = changed.clone();
    for (oid, old) in &before.types {
        let Some(new) = after.types.get(oid) else { continue };
        let has_other_members = match (&old.definition, &new.definition) {
            (TypeDefinition::Enum(old), TypeDefinition::Enum(new)) => {
                old != new && old.iter().any(|it| new.binary_search(it).is_err())
            }
            (TypeDefinition::Composite(old), TypeDefinition::Composite(new)) => {
                old.attributes != new.attributes
            }
            _ => false,
        };
        let is_renamed = (old.schema, &old.name) != (new.schema, &new.name);
        if has_other_members || is_renamed || renamed_schemas.contains(&old.schema) {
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
    for (oid, old) in &before.schema_objects {
        if after.schema_objects.get(oid).is_some_and(|new| {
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
