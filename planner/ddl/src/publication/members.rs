//! Adds tables and schemas to a publication, and removes them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use cortex_catalog::{
    Schema, Table,
    dependencies::{Object, named_in, type_object},
    edit::{PG_CATALOG, TEMPORARY_SCHEMA},
    links::Link,
    publications::{Member, Publication},
};
use cortex_functions::scalar::{columns_of, is_immutable};
use cortex_query_planner::{PlanError, PlanErrorKind};
use cortex_shard_api::{Oid, ScalarExpr};
use cortex_sql_parser::ddl::{
    ObjectKind, QualifiedName, SourceExpr,
    publication::{PublicationObjects, PublicationTable},
};

use crate::{Ddl, table::SYSTEM_COLUMNS, undefined_column, undefined_relation};

fn invalid(message: String, detail: &str) -> PlanError {
    PlanError::new(PlanErrorKind::InvalidParameterValue, message).with_detail(detail)
}

fn already_member(kind: &str, name: &str, publication: &Publication) -> PlanError {
    let message =
        format!("{kind} \"{name}\" is already member of publication \"{}\"", publication.name);
    PlanError::new(PlanErrorKind::DuplicateObject, message)
}

fn cannot_add(name: &str, kinds: &str) -> PlanError {
    let detail = format!("This operation is not supported for {kinds}.");
    invalid(format!("cannot add relation \"{name}\" to publication"), &detail)
}

fn invalid_filter(forbidden: &str) -> PlanError {
    PlanError::unsupported(
        "invalid publication WHERE expression",
        "Use columns of built-in types, constants, and immutable built-in functions.",
    )
    .with_detail(forbidden)
}

impl Ddl<'_> {
    pub(super) fn add_members(
        &mut self,
        publication: &mut Publication,
        objects: &PublicationObjects,
    ) -> Result<(), PlanError> {
        let schemas = self.listed_schemas(objects)?;
        let has_schemas = !schemas.is_empty() || !publication.schemas.is_empty();
        for (oid, listed) in self.listed_tables(objects)? {
            let member = self.bind_member(publication, oid, listed, has_schemas)?;
            if self.table_by_oid(oid)?.replication.member_of(publication.oid).is_some() {
                return Err(already_member("relation", &listed.name.name, publication));
            }
            self.authority().require_owner(oid)?;
            self.put_member(oid, publication.oid, Some(member))?;
        }
        schemas.iter().try_for_each(|schema| self.add_schema(publication, schema))
    }

    /// Replaces all members. Those that stay unchanged keep their OIDs.
    pub(super) fn set_members(
        &mut self,
        publication: &mut Publication,
        objects: &PublicationObjects,
    ) -> Result<(), PlanError> {
        let (schemas, tables) = (self.listed_schemas(objects)?, self.listed_tables(objects)?);
        let present = self.catalog.linked_tables(Link::Publication(publication.oid));
        for oid in Vec::from_iter(present.map(|it| it.descriptor.oid)) {
            if !tables.contains_key(&oid) {
                self.put_member(oid, publication.oid, None)?;
            }
        }
        for (oid, listed) in tables {
            let new = self.bind_member(publication, oid, listed, !schemas.is_empty())?;
            self.authority().require_owner(oid)?;
            let is_same = |old: &Member| {
                old.columns == new.columns
                    && match (&old.filter, &new.filter) {
                        (Some(old), Some(new)) => old.is_same(new),
                        (old, new) => old.is_none() && new.is_none(),
                    }
            };
            if !self.table_by_oid(oid)?.replication.member_of(publication.oid).is_some_and(is_same)
            {
                self.put_member(oid, publication.oid, Some(new))?;
            }
        }
        publication.schemas.retain(|oid, _| schemas.iter().any(|it| it.oid == *oid));
        for schema in schemas {
            if !publication.schemas.contains_key(&schema.oid) {
                self.add_schema(publication, &schema)?;
            }
        }
        Ok(())
    }

    pub(super) fn drop_members(
        &mut self,
        publication: &mut Publication,
        objects: &PublicationObjects,
    ) -> Result<(), PlanError> {
        let syntax = |message| Err(PlanError::new(PlanErrorKind::Syntax, message));
        let missing = |message| Err(PlanError::new(PlanErrorKind::UndefinedObject, message));
        let schemas = self.listed_schemas(objects)?;
        for (oid, listed) in self.listed_tables(objects)? {
            if !listed.columns.is_empty() {
                return syntax("column list must not be specified in ALTER PUBLICATION ... DROP");
            }
            let table = self.catalog.tables.get(&oid);
            if table.and_then(|it| it.replication.member_of(publication.oid)).is_none() {
                let name = &listed.name.name;
                return missing(format!("relation \"{name}\" is not part of the publication"));
            }
            if listed.filter.is_some() {
                return syntax(
                    "cannot use a WHERE clause when removing a table from a publication",
                );
            }
            self.put_member(oid, publication.oid, None)?;
        }
        for schema in schemas {
            if publication.schemas.remove(&schema.oid).is_none() {
                let name = &schema.name;
                return missing(format!(
                    "tables from schema \"{name}\" are not part of the publication"
                ));
            }
        }
        Ok(())
    }

    fn put_member(
        &mut self,
        table: Oid,
        publication: Oid,
        member: Option<Member>,
    ) -> Result<(), PlanError> {
        let mut table = Table::clone(&*self.table_by_oid(table)?);
        table.replication.members.retain(|it| it.publication != publication);
        table.replication.members.extend(member);
        self.catalog.put_table(table);
        Ok(())
    }

    fn add_schema(&self, publication: &mut Publication, schema: &Schema) -> Result<(), PlanError> {
        let mut tables = self.catalog.linked_tables(Link::Publication(publication.oid));
        let has_list = |table: &Arc<Table>| {
            table.replication.member_of(publication.oid).is_some_and(|it| it.columns.is_some())
        };
        if tables.any(has_list) {
            return Err(invalid(
                format!("cannot add schema to publication \"{}\"", publication.name),
                "Schemas cannot be added if any tables that specify a column list are already part of the publication.",
            ));
        }
        if publication.schemas.contains_key(&schema.oid) {
            return Err(already_member("schema", &schema.name, publication));
        }
        let cause = match schema.oid {
            PG_CATALOG => "This operation is not supported for system schemas.",
            oid if self.is_temporary(oid) => "Temporary schemas cannot be replicated.",
            oid => {
                publication.schemas.insert(oid, self.catalog.ids.oid()?);
                return Ok(());
            }
        };
        Err(invalid(format!("cannot add schema \"{}\" to publication", schema.name), cause))
    }

    /// Resolves the schemas of a list, each once.
    fn listed_schemas(&self, objects: &PublicationObjects) -> Result<Vec<Arc<Schema>>, PlanError> {
        let current = || {
            let path = self.env.search_path.iter().filter(|it| *it != TEMPORARY_SCHEMA);
            path.filter_map(|it| self.catalog.schema_by_name(it)).next().cloned().ok_or_else(|| {
                let message = "no schema has been selected for CURRENT_SCHEMA";
                PlanError::new(PlanErrorKind::UndefinedSchema, message)
            })
        };
        let mut schemas = BTreeMap::new();
        for name in &objects.schemas {
            let schema = name.as_ref().map_or_else(current, |name| self.schema(name))?;
            schemas.insert(schema.oid, schema);
        }
        Ok(schemas.into_values().collect())
    }

    /// Resolves the relations of a list. One may repeat unless it has a filter or a column list.
    fn listed_tables<'l>(
        &self,
        objects: &'l PublicationObjects,
    ) -> Result<BTreeMap<Oid, &'l PublicationTable>, PlanError> {
        let mut tables = BTreeMap::new();
        for listed in &objects.tables {
            let Some(earlier) = tables.insert(self.listed_relation(&listed.name)?, listed) else {
                continue;
            };
            let clauses = match [earlier, listed] {
                both if both.iter().any(|it| it.filter.is_some()) => "WHERE clauses",
                both if both.iter().any(|it| !it.columns.is_empty()) => "column lists",
                _ => continue,
            };
            let name = &listed.name.name;
            let message = format!("conflicting or redundant {clauses} for table \"{name}\"");
            return Err(PlanError::new(PlanErrorKind::DuplicateObject, message));
        }
        // Partitions are published through their parent, also those that are added later.
        for (oid, listed) in tables.clone().into_iter().filter(|it| !it.1.is_only) {
            for child in self.catalog.descendants(oid).into_iter().filter(|it| !it.is_partition()) {
                tables.entry(child.descriptor.oid).or_insert(listed);
            }
        }
        Ok(tables)
    }

    fn listed_relation(&self, name: &QualifiedName) -> Result<Oid, PlanError> {
        name.schema.iter().try_for_each(|schema| self.authority().require_usage(schema))?;
        let found = self.lookup(name).map_err(|error| match error.kind {
            PlanErrorKind::InsufficientPrivilege => cannot_add(&name.name, "system tables"),
            _ => error,
        })?;
        let oid = found.ok_or_else(|| undefined_relation(name))?;
        if self.kind_of(oid) == ObjectKind::Index {
            let message = format!("\"{}\" is an index", name.name);
            return Err(PlanError::new(PlanErrorKind::WrongObjectType, message));
        }
        Ok(oid)
    }

    fn bind_member(
        &self,
        publication: &Publication,
        oid: Oid,
        listed: &PublicationTable,
        has_schemas: bool,
    ) -> Result<Member, PlanError> {
        let (name, kind) = (&listed.name.name, self.kind_of(oid));
        if kind != ObjectKind::Table {
            return Err(cannot_add(name, &format!("{}s", kind.word())));
        }
        let table = self.table_by_oid(oid)?;
        if !self.catalog.is_publishable(&table) {
            let kinds = if table.unlogged { "unlogged tables" } else { "temporary tables" };
            return Err(cannot_add(name, kinds));
        }
        if let Some(cause) = table.sync_refusal().filter(|_| publication.is_sync) {
            let message = format!("cannot sync table \"{name}\": {cause}");
            return Err(PlanError::new(PlanErrorKind::WrongState, message)
                .with_hint("Use a primary key that devices can create offline, such as a uuid."));
        }
        let filter = listed.filter.as_ref().map(|it| self.bind_filter(&table, it)).transpose()?;
        let has_list = !listed.columns.is_empty();
        if has_list && has_schemas {
            return Err(invalid(
                format!(
                    "cannot use column list for relation \"{}\" in publication \"{}\"",
                    table.descriptor.qualified_name(),
                    publication.name
                ),
                "Column lists cannot be specified in publications containing FOR TABLES IN SCHEMA elements.",
            ));
        }
        let columns = has_list.then(|| column_list(&table, &listed.columns)).transpose()?;
        Ok(Member { oid: self.catalog.ids.oid()?, publication: publication.oid, columns, filter })
    }

    /// Binds a row filter. It is logged with the rows, so it may use no definition that can change.
    fn bind_filter(&self, table: &Table, filter: &SourceExpr) -> Result<ScalarExpr, PlanError> {
        // A filter has the syntax of a check, and is printed like one.
        let bound = self.env.binder.check(&self.namespace(), table, &filter.expr);
        let bound = bound.map_err(|error| match error.kind {
            PlanErrorKind::Unsupported => invalid_filter(
                "Only columns, constants, built-in operators, built-in data types, built-in collations, and immutable built-in functions are allowed.",
            ),
            _ => {
                let message = error.message.replace("argument of CHECK", "argument of PUBLICATION WHERE");
                PlanError { message: message.replace("in check constraints", "in WHERE"), ..error }
            }
        })?;
        let mut used = named_in(&bound);
        used.extend(columns_of(&bound).into_iter().filter_map(|position| {
            type_object(table.descriptor.columns[position].ty, table.columns[position].domain)
        }));
        if !is_immutable(&bound) || used.iter().any(|it| matches!(it, Object::Routine(_))) {
            return Err(invalid_filter(
                "User-defined or built-in mutable functions are not allowed.",
            ));
        }
        if !used.is_empty() {
            return Err(invalid_filter("User-defined types are not allowed."));
        }
        Ok(bound)
    }
}

/// Returns the positions of the columns, ascending.
fn column_list(table: &Table, names: &[String]) -> Result<Vec<usize>, PlanError> {
    let (descriptor, mut positions) = (&table.descriptor, BTreeSet::new());
    for name in names {
        let (kind, problem) = match descriptor.column(name) {
            None if SYSTEM_COLUMNS.contains(&name.as_str()) => {
                (PlanErrorKind::InvalidColumnReference, "cannot use system")
            }
            None => return Err(undefined_column(name, &descriptor.name)),
            Some(position) if descriptor.generation(position).is_some() => {
                (PlanErrorKind::InvalidColumnReference, "cannot use generated")
            }
            Some(position) if positions.insert(position) => continue,
            Some(_) => (PlanErrorKind::DuplicateObject, "duplicate"),
        };
        let message = format!("{problem} column \"{name}\" in publication column list");
        return Err(PlanError::new(kind, message));
    }
    Ok(positions.into_iter().collect())
}
