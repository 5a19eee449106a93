//! DROP: finds the named objects. `cascade` drops them with their dependents.

use cortex_query_planner::{
    PlanError, PlanErrorKind,
    catalog::{Table, dependencies::Object},
};
use cortex_shard_api::Oid;
use cortex_sql_parser::ddl::{Drop, ObjectKind, QualifiedName};

use super::{Ddl, Work};

impl Ddl<'_> {
    pub(crate) fn drop_objects(&mut self, command: &Drop) -> Result<(), PlanError> {
        match command.kind {
            ObjectKind::Schema => return self.drop_schemas(command),
            ObjectKind::Role => return self.drop_roles(command),
            ObjectKind::Extension => return self.drop_extensions(command),
            ObjectKind::Type | ObjectKind::Domain => return self.drop_types(command),
            ObjectKind::Index => return self.drop_indexes(command),
            ObjectKind::Table
            | ObjectKind::View
            | ObjectKind::MaterializedView
            | ObjectKind::Sequence => {}
        }
        let mut targets = Vec::new();
        for name in &command.names {
            if let Some(oid) = self.find_to_drop(name, command)? {
                targets.push(oid);
            }
        }
        self.drop_relations(&targets, command.cascade)
    }

    fn find_to_drop(
        &mut self,
        name: &QualifiedName,
        command: &Drop,
    ) -> Result<Option<Oid>, PlanError> {
        let word = command.called;
        if command.if_exists
            && let Some(schema) = &name.schema
            && self.catalog.schema_by_name(schema).is_none()
        {
            self.notice("00000", format!("schema \"{schema}\" does not exist, skipping"));
            return Ok(None);
        }
        match self.lookup(name)? {
            Some(oid) if self.kind_of(oid) == command.kind => Ok(Some(oid)),
            Some(oid) => Err(self.wrong_kind(oid, &name.name, command.kind)),
            None if command.if_exists => {
                self.notice("00000", format!("{word} \"{}\" does not exist, skipping", name.name));
                Ok(None)
            }
            None => Err(PlanError::new(
                if command.kind == ObjectKind::Index {
                    PlanErrorKind::UndefinedObject
                } else {
                    PlanErrorKind::UndefinedTable
                },
                format!("{word} \"{name}\" does not exist"),
            )),
        }
    }

    /// Drops tables, views and sequences together, so that they may depend on each other.
    pub(crate) fn drop_relations(
        &mut self,
        targets: &[Oid],
        cascade: bool,
    ) -> Result<(), PlanError> {
        let targets: Vec<Object> = targets.iter().copied().map(Object::Relation).collect();
        self.drop_with_dependents(&targets, cascade)
    }

    pub(crate) fn owned_sequences(&self, table: Oid) -> Vec<Oid> {
        self.catalog.sequences_of(table).map(|sequence| sequence.oid).collect()
    }

    /// `table t`, `view s.v`: qualified where the search path does not find it.
    pub(crate) fn describe_relation(&self, oid: Oid) -> String {
        self.describe(Object::Relation(oid))
    }

    pub(crate) fn remove_foreign_key(&mut self, table: Oid, key: Oid) -> Result<(), PlanError> {
        let mut table = Table::clone(&*self.table_by_oid(table)?);
        self.work.push(Work::Lock(table.descriptor.clone()));
        let parent =
            table.descriptor.foreign_keys.iter().find(|it| it.oid == key).map(|it| it.parent);
        table.remove_foreign_key(key);
        self.catalog.put_table(table);
        self.catalog.remove_comments(key);
        if let Some(parent) = parent {
            self.catalog.refresh_referenced_by(parent);
        }
        Ok(())
    }

    fn drop_indexes(&mut self, command: &Drop) -> Result<(), PlanError> {
        for name in &command.names {
            let Some(oid) = self.find_to_drop(name, command)? else { continue };
            self.drop_with_dependents(&[Object::Relation(oid)], command.cascade)?;
            let Some((table, Some(position))) = self.catalog.index(oid) else { continue };
            let mut table = Table::clone(table);
            self.work.push(Work::Lock(table.descriptor.clone()));
            table.remove_index(position);
            self.catalog.put_table(table);
        }
        Ok(())
    }

    /// Reports or drops the objects that need an index or the UNIQUE constraint that it backs.
    pub(crate) fn check_unreferenced_index(
        &mut self,
        table: &Table,
        position: usize,
        cascade: bool,
    ) -> Result<(), PlanError> {
        let target = match table.unique_constraints.iter().find(|(_, _, at)| *at == position) {
            Some((constraint, ..)) => Object::Constraint(table.descriptor.oid, *constraint),
            None => Object::Relation(table.descriptor.indexes[position].oid),
        };
        self.drop_with_dependents(&[target], cascade)
    }

    /// Reports or drops the foreign keys and views that need the primary key of a table.
    pub(crate) fn check_unreferenced_key(
        &mut self,
        table: &Table,
        cascade: bool,
    ) -> Result<(), PlanError> {
        let Some((constraint, _)) = table.primary_key_oids else { return Ok(()) };
        self.drop_with_dependents(&[Object::Constraint(table.descriptor.oid, constraint)], cascade)
    }

    fn drop_types(&mut self, command: &Drop) -> Result<(), PlanError> {
        let mut targets = Vec::new();
        for name in &command.names {
            let ty = match self.user_type(name) {
                Ok(ty) => ty,
                Err(error) if command.if_exists => {
                    self.notice("00000", format!("{}, skipping", error.message));
                    continue;
                }
                Err(error) => return Err(error),
            };
            if command.kind == ObjectKind::Domain && ty.domain().is_none() {
                let message = format!("\"{}\" is not a domain", name.name);
                return Err(PlanError::new(PlanErrorKind::WrongObjectType, message));
            }
            targets.push(Object::Type(ty.oid));
        }
        self.drop_with_dependents(&targets, command.cascade)
    }

    fn drop_schemas(&mut self, command: &Drop) -> Result<(), PlanError> {
        let mut targets = Vec::new();
        for name in &command.names {
            let schema = match self.schema(&name.name) {
                Ok(schema) => schema,
                Err(error) if command.if_exists => {
                    self.notice("00000", format!("{}, skipping", error.message));
                    continue;
                }
                Err(error) => return Err(error),
            };
            if super::is_system_schema(schema.oid) {
                return Err(PlanError::new(
                    PlanErrorKind::DependentObjects,
                    format!(
                        "cannot drop schema {} because it is required by the database system",
                        schema.name
                    ),
                ));
            }
            targets.push(Object::Schema(schema.oid));
        }
        self.drop_with_dependents(&targets, command.cascade)
    }
}
