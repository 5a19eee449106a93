//! RESTRICT and CASCADE: reports or drops the objects that depend on dropped ones.

use std::{collections::BTreeSet, sync::Arc};

use cortex_query_planner::{
    PlanError, PlanErrorKind,
    catalog::{
        Table, TypeDefinition, UserType,
        dependencies::{Dependent, Graph, Object},
        describe::Describer,
        stored_views::used_objects,
    },
};
use cortex_shard_api::Oid;

use super::{Ddl, Work};

/// Maximum number of dependents that a DETAIL lists, as in PostgreSQL.
const DEPENDENTS_SHOWN_MAX: usize = 100;

impl Ddl<'_> {
    pub(crate) fn dependency_graph(&self, targets: &[Object]) -> Graph {
        let (namespace, settings) = (self.namespace(), &self.env.eval.settings);
        Graph::around(&namespace.catalog, &|view| used_objects(view, &namespace, settings), targets)
    }

    /// Fails with 2BP01 if other objects need `targets`, or drops these objects with CASCADE.
    ///
    /// Schemas, types, tables, views and sequences among the targets are dropped too. Columns,
    /// constraints and indexes among them are left to the caller.
    pub(crate) fn drop_with_dependents(
        &mut self,
        targets: &[Object],
        cascade: bool,
    ) -> Result<(), PlanError> {
        if targets.is_empty() {
            return Ok(());
        }
        let graph = self.dependency_graph(targets);
        self.refuse_internal(&graph, targets)?;
        let dependents = graph.cascade(targets);
        let reported: Vec<&Dependent> = dependents.iter().filter(|it| !it.is_automatic).collect();
        if !reported.is_empty() {
            self.report_dependents(&reported, targets, cascade)?;
        }
        let all = dependents.iter().map(|it| it.object).chain(targets.iter().copied());
        if !cascade {
            self.restricted.extend(all.clone());
        }
        let whole: BTreeSet<Object> = all.filter(|it| self.is_standalone(*it)).collect();
        let going: BTreeSet<Oid> = whole.iter().map(|it| it.owner()).collect();
        let triggers = dependents
            .iter()
            .filter(|it| it.is_automatic && matches!(it.object, Object::Trigger(..)));
        let parts = reported.iter().copied().chain(triggers).map(|it| it.object);
        let parts = parts.filter(|it| !going.contains(&it.owner()));
        let (columns, others): (Vec<_>, Vec<_>) =
            parts.partition(|it| matches!(it, Object::Column(..)));
        others.into_iter().try_for_each(|part| self.remove_part(part, &going))?;
        whole.into_iter().for_each(|object| self.remove_standalone(object));
        // Dropping a column looks for its dependents again. They are already reported.
        let n_notices = self.notices.len();
        columns.into_iter().rev().try_for_each(|column| self.remove_part(column, &going))?;
        self.notices.truncate(n_notices);
        Ok(())
    }

    /// Fails with 2BP01 for the index of a constraint and the sequence of an identity column.
    fn refuse_internal(&self, graph: &Graph, targets: &[Object]) -> Result<(), PlanError> {
        let owners = graph.owners();
        for target in targets {
            let Some(owner) = owners.get(target) else { continue };
            if targets.contains(&Object::Relation(owner.owner())) {
                continue;
            }
            let (target, owner) = (self.describe(*target), self.describe(*owner));
            let message = format!("cannot drop {target} because {owner} requires it");
            return Err(PlanError::new(PlanErrorKind::DependentObjects, message)
                .with_hint(format!("You can drop {owner} instead.")));
        }
        Ok(())
    }

    fn report_dependents(
        &mut self,
        dependents: &[&Dependent],
        targets: &[Object],
        cascade: bool,
    ) -> Result<(), PlanError> {
        let line = |dependent: &&Dependent| {
            let object = self.describe(dependent.object);
            // A foreign key also needs an index of the dropped table; PostgreSQL names the table.
            let table = self.catalog.index_tables.get(&dependent.on.owner());
            let table = table.map(|oid| Object::Relation(*oid)).filter(|it| targets.contains(it));
            match cascade {
                true => format!("drop cascades to {object}"),
                false => {
                    format!("{object} depends on {}", self.describe(table.unwrap_or(dependent.on)))
                }
            }
        };
        let mut lines: Vec<String> =
            dependents.iter().take(DEPENDENTS_SHOWN_MAX).map(line).collect();
        if dependents.len() > lines.len() {
            lines.push(format!("and {} other objects", dependents.len() - lines.len()));
        }
        let detail = lines.join("\n");
        if cascade && dependents.len() == 1 {
            self.notice("00000", detail);
        } else if cascade {
            self.notice("00000", format!("drop cascades to {} other objects", dependents.len()));
            if let Some(notice) = self.notices.last_mut() {
                notice.detail = Some(detail);
            }
        } else {
            let message = match targets {
                [target] => format!(
                    "cannot drop {} because other objects depend on it",
                    self.describe(*target)
                ),
                _ => "cannot drop desired object(s) because other objects depend on them".into(),
            };
            return Err(PlanError::new(PlanErrorKind::DependentObjects, message)
                .with_detail(detail)
                .with_hint("Use DROP ... CASCADE to drop the dependent objects too."));
        }
        Ok(())
    }

    /// True for an object with a catalog record of its own.
    pub(crate) fn is_standalone(&self, object: Object) -> bool {
        match object {
            Object::Schema(_)
            | Object::Type(_)
            | Object::Routine(_)
            | Object::Publication(_)
            | Object::SchemaObject(_) => true,
            Object::Relation(oid) => self.catalog.relation_by_oid(oid).is_some(),
            _ => false,
        }
    }

    fn remove_standalone(&mut self, object: Object) {
        let oid = object.owner();
        match object {
            Object::Schema(_) => {
                self.catalog.remove_schema(oid);
                let is_public = oid == cortex_query_planner::catalog::edit::PUBLIC;
                if !is_public {
                    self.catalog.remove_comments(oid);
                }
            }
            Object::Type(_) => self.catalog.remove_type(oid),
            Object::Routine(_) => self.catalog.remove_routine(oid),
            Object::Publication(_) => self.remove_publication(oid),
            Object::SchemaObject(_) => {
                self.catalog.schema_objects.remove(&oid);
                self.catalog.remove_comments(oid);
            }
            _ => {
                if let Some(table) = self.catalog.tables.get(&oid) {
                    self.work.push(Work::Lock(table.descriptor.clone()));
                }
                self.catalog.remove_table(oid);
                self.catalog.remove_view(oid);
                self.catalog.remove_sequence(oid);
            }
        }
    }

    /// Removes a column, default, constraint or index from its table or domain.
    pub(crate) fn remove_part(
        &mut self,
        part: Object,
        going: &BTreeSet<Oid>,
    ) -> Result<(), PlanError> {
        if let Object::Constraint(domain, check) = part
            && self.catalog.types.contains_key(&domain)
        {
            return self.remove_domain_check(domain, check);
        }
        if let Object::Trigger(relation, oid) = part {
            return self.edit_triggers(relation, |all| all.retain(|it| it.oid != oid));
        }
        if let Object::Column(oid, position) = part
            && let Some(mut ty) = self.catalog.types.get(&oid).map(|it| UserType::clone(it))
            && let TypeDefinition::Composite(composite) = &mut ty.definition
        {
            composite.attributes[position].is_dropped = true;
            self.catalog.put_type(ty);
            return Ok(());
        }
        let owner = self.catalog.index_tables.get(&part.owner()).copied().unwrap_or(part.owner());
        let Some(table) = self.catalog.tables.get(&owner).filter(|_| !going.contains(&owner))
        else {
            return Ok(());
        };
        let mut table = Table::clone(table);
        self.work.push(Work::Lock(table.descriptor.clone()));
        match part {
            Object::Column(_, position) => {
                let name = &table.descriptor.columns[position].name;
                return self.drop_column(owner, name, true, true);
            }
            Object::Constraint(_, oid) => {
                let Some(name) = table.constraint_name(oid) else { return Ok(()) };
                return self.drop_constraint(owner, name, true, true);
            }
            Object::Policy(_, oid) => {
                return self.edit_row_security(owner, |it| it.policies.retain(|it| it.oid != oid));
            }
            Object::Member(_, oid) => table.replication.members.retain(|it| it.oid != oid),
            Object::Statistics(_, oid) => self.remove_statistics(&mut table, |it| it.oid == oid),
            Object::Default(_, position) => table.columns[position].default = None,
            Object::Relation(oid) => {
                if let Some((_, Some(position))) = self.catalog.index(oid) {
                    table.remove_index(position);
                }
            }
            Object::Schema(_)
            | Object::Type(_)
            | Object::Rule(_)
            | Object::Routine(_)
            | Object::Publication(_)
            | Object::SchemaObject(_)
            | Object::Trigger(..) => {}
        }
        self.catalog.put_table(table);
        Ok(())
    }

    fn remove_domain_check(&mut self, oid: Oid, check: Oid) -> Result<(), PlanError> {
        let Some(mut ty) = self.catalog.types.get(&oid).map(|ty| UserType::clone(ty)) else {
            return Ok(());
        };
        if let TypeDefinition::Domain(domain) = &mut ty.definition {
            domain.checks.retain(|other| other.oid != check);
        }
        self.catalog.put_type(ty);
        // Tables have copies of the checks of their domains.
        let has_domain = |table: &&Arc<Table>| table.columns.iter().any(|it| it.domain.is_some());
        let tables: Vec<_> = self.catalog.tables.values().filter(has_domain).cloned().collect();
        for old in tables {
            let mut table = self.next_version(old.descriptor.oid)?;
            self.add_domain_checks(&mut table);
            if table.descriptor.checks.len() != old.descriptor.checks.len() {
                self.work.push(Work::Lock(old.descriptor.clone()));
                self.catalog.put_table(table);
            }
        }
        Ok(())
    }

    pub(crate) fn describe(&self, object: Object) -> String {
        Describer { catalog: &self.catalog, search_path: self.env.search_path }.describe(object)
    }
}
