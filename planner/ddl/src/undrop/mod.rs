//! Plans `cortex.undrop`: puts a retained table back into the catalog (docs/adr/0043).
//!
//! In these modules, `then` is the excerpt of the catalog that the table's record stores.

mod dependencies;
mod foreign_keys;
mod placement;
mod truncated;

use std::sync::Arc;

use cortex_catalog::{
    Catalog, ConstraintProperties, Sequence, Table, dropped::DroppedTable, security::denied,
};
use cortex_query_planner::{PlanError, PlanErrorKind};
use cortex_shard_api::Oid;
use cortex_sql_parser::ddl::Undrop;

use crate::Ddl;

fn definitions(record: &DroppedTable) -> Result<Catalog, PlanError> {
    record
        .definitions()
        .map_err(|error| PlanError::new(PlanErrorKind::Internal, error.message.clone()))
}

fn cannot_restore(table: &str, cause: &str, hint: &str) -> PlanError {
    PlanError::new(
        PlanErrorKind::WrongState,
        format!("could not restore table \"{table}\": {cause}"),
    )
    .with_hint(hint)
}

impl Ddl<'_> {
    pub(crate) fn undrop(&mut self, command: &Undrop) -> Result<(), PlanError> {
        let Some(record) = self.catalog.dropped.get(&command.id).cloned() else {
            let message = format!("dropped table {} was restored or purged meanwhile", command.id);
            return Err(PlanError::new(PlanErrorKind::UndefinedTable, message)
                .with_hint("List the remaining tables in cortex.dropped_tables."));
        };
        let owner = self.restored_owner(record.owner(&self.catalog), "table", &record.name)?;
        let then = definitions(&record)?;
        let mut table = Table::clone(&then.tables[&record.table]);
        for key in table.descriptor.foreign_keys.clone() {
            table.set_constraint_properties(key.oid, ConstraintProperties::default());
        }
        table.descriptor = table.without_foreign_keys();
        table.leave_parents();
        // The drop has raised the fence by one.
        Arc::make_mut(&mut table.descriptor).version += 2;
        // Copies of its rows are no changes, and its publications may have changed since.
        Arc::make_mut(&mut table.descriptor).published = None;
        if record.is_truncated {
            self.reduce_to_rows(&mut table)?;
        }
        if command.new_name.is_none() && self.catalog.tables.contains_key(&record.table) {
            self.add_truncated_rows(&record, table, &then, command.validates)?;
            self.created = Some(record.table);
        } else {
            let oid = table.descriptor.oid;
            self.restore_table(table, owner, &then, command)?;
            let mut objects = self.owned_sequences(oid);
            objects.push(oid);
            self.revoke_from(&Vec::from_iter(record.disowned.iter().copied()), &objects)?;
            self.restore_foreign_keys(&record.foreign_keys, command.validates)?;
            for (key, text) in then.comments_on(&*self.table_by_oid(oid)?) {
                self.catalog.comments.insert(key, text);
            }
            self.created = Some(oid);
        }
        self.catalog.dropped.remove(&command.id);
        Ok(())
    }

    fn restore_table(
        &mut self,
        mut table: Table,
        owner: Oid,
        then: &Catalog,
        command: &Undrop,
    ) -> Result<(), PlanError> {
        let oid = table.descriptor.oid;
        let schema = self.restore_schema(table.schema, then)?;
        table.schema = schema.oid;
        let descriptor = Arc::make_mut(&mut table.descriptor);
        descriptor.schema.clone_from(&schema.name);
        if let Some(name) = &command.new_name {
            descriptor.name.clone_from(name);
        }
        self.name_taken(&schema, &descriptor.name, false)
            .map_err(|it| it.with_hint("Pass an unused name as new_name."))?;
        for index in descriptor.indexes.iter_mut().filter(|it| it.vector().is_some()) {
            index.storage = self.catalog.ids.storage()?;
        }
        self.restore_column_types(&table, then)?;
        if table.descriptor.checks.is_empty() {
            // `reduce_to_rows` has removed the checks of domains too.
            self.add_domain_checks(&mut table);
        }
        self.put_under_free_names(table);
        self.restore_privileges(oid, owner)?;
        for old in then.sequences.values().filter(|it| it.owned_by.is_some_and(|it| it.0 == oid)) {
            let name = self.claim_name(schema.oid, &old.name, old.oid);
            let mut sequence =
                Sequence { name, schema: schema.oid, home: schema.home, ..Sequence::clone(old) };
            // The session sets the new counter.
            sequence.spec.storage = self.catalog.ids.storage()?;
            self.catalog.put_sequence(sequence);
            self.restore_privileges(old.oid, owner)?;
        }
        self.omit_broken_parts(oid)?;
        self.follow_names_in_policies(oid, then)?;
        // These steps only took locks, on shards that the table may be about to leave.
        self.work.clear();
        self.restore_placement(oid, then, command.must_copy)?;
        self.follow_values(oid, then)?;
        self.follow_expressions(oid, then, command.validates)
    }

    /// Adds a table, and renames the indexes whose names are taken.
    fn put_under_free_names(&mut self, mut table: Table) {
        let (schema, descriptor) = (table.schema, Arc::make_mut(&mut table.descriptor));
        self.claim_name(schema, &descriptor.name, descriptor.oid);
        if let Some((name, (_, index))) =
            descriptor.primary_key_name.as_mut().zip(table.primary_key_oids)
        {
            *name = self.claim_name(schema, name, index);
        }
        for index in descriptor.indexes.iter_mut().filter(|it| !it.is_internal()) {
            index.name = self.claim_name(schema, &index.name, index.oid);
        }
        for (_, name, position) in &mut table.unique_constraints {
            name.clone_from(&descriptor.indexes[*position].name);
        }
        self.catalog.put_table(table);
    }

    /// Reserves a relation's name, with a suffix if the name is taken.
    fn claim_name(&mut self, schema: Oid, wanted: &str, oid: Oid) -> String {
        let mut name = wanted.to_owned();
        if self.catalog.names.contains_key(&(schema, name.clone())) {
            name = self.catalog.choose_relation_name(schema, wanted, None, "restored");
            self.notice("00000", format!("relation \"{wanted}\" is restored as \"{name}\""));
        }
        self.catalog.names.insert((schema, name.clone()), oid);
        name
    }

    /// Checks that the role owned an object. A superuser takes the place of a dropped owner.
    fn restored_owner(&self, owner: Oid, kind: &str, name: &str) -> Result<Oid, PlanError> {
        if !self.authority().acts_as(owner) {
            return Err(denied(format!("must be owner of dropped {kind} {name}"))
                .with_hint("Restore the table as a superuser."));
        }
        Ok(self.catalog.role(owner).map_or(self.env.current_role, |it| it.oid))
    }

    fn warn(&mut self, message: String) {
        self.notice("01000", message);
    }
}
