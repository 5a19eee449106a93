//! Tablespaces, which have no effect: each process stores all of its data in one directory.
//!
//! A relation stores the name of its tablespace for dumps. A schema may name a tablespace that an
//! administrator would have created, so any name is valid, and a tablespace exists while it is in
//! use.

use cortex_query_planner::{
    PlanError,
    catalog::{Table, hints},
};
use cortex_shard_api::Oid;
use cortex_sql_parser::ddl::{ObjectKind, TablespaceCommand};

use super::Ddl;

const DEFAULT: &str = "pg_default";

impl Ddl<'_> {
    /// Stores the tablespace of a new table or index: the given one, or `default_tablespace`.
    pub(crate) fn choose_tablespace(&mut self, table: &mut Table, oid: Oid, given: Option<&str>) {
        let default = self.env.default_tablespace;
        if let Some(name) = given {
            self.report_tablespace(name);
            self.store_tablespace(table, oid, name);
        } else if !default.is_empty() && !self.is_temporary(table.schema) {
            self.store_tablespace(table, oid, default);
        }
    }

    /// Applies SET TABLESPACE to a table, a materialized view or an index.
    pub(crate) fn set_tablespace(&mut self, relation: Oid, name: &str) -> Result<(), PlanError> {
        let mut table = self.table_of(relation)?;
        self.choose_tablespace(&mut table, relation, Some(name));
        self.catalog.put_table(table);
        Ok(())
    }

    pub(crate) fn tablespace_command(
        &mut self,
        command: &TablespaceCommand,
    ) -> Result<(), PlanError> {
        let (from, to, kind, owners) = match command {
            TablespaceCommand::Create(name)
            | TablespaceCommand::Alter(name)
            | TablespaceCommand::Comment(name) => {
                self.report_tablespace(name);
                return Ok(());
            }
            TablespaceCommand::Rename { name, to } => (name, to.as_str(), None, &[][..]),
            TablespaceCommand::Drop(name) => (name, DEFAULT, None, &[][..]),
            TablespaceCommand::MoveAll { kind, from, owners, to } => {
                (from, to.as_str(), Some(*kind), &owners[..])
            }
        };
        self.report_tablespace(if to == DEFAULT { from } else { to });
        let owners: Vec<Oid> = owners.iter().map(|it| self.role(it)).collect::<Result<_, _>>()?;
        for table in Vec::from_iter(self.catalog.tables.values().cloned()) {
            if self.is_temporary(table.schema)
                || !owners.is_empty() && !owners.contains(&table.owner)
            {
                continue;
            }
            let is_moved = |oid: &Oid| {
                table.hints.tablespaces.get(oid).map_or(DEFAULT, String::as_str) == from
                    && kind.map_or(from != DEFAULT, |kind: ObjectKind| kind == self.kind_of(*oid))
            };
            let relations = table.relation_names().into_iter().map(|it| it.0);
            let moved = Vec::from_iter(relations.filter(is_moved));
            if moved.is_empty() || from == to {
                continue;
            }
            self.authority().require_owner(table.descriptor.oid)?;
            let mut table = Table::clone(&table);
            moved.into_iter().for_each(|oid| self.store_tablespace(&mut table, oid, to));
            self.catalog.put_table(table);
        }
        Ok(())
    }

    fn store_tablespace(&self, table: &mut Table, oid: Oid, name: &str) {
        table.hints.tablespaces.remove(&oid);
        // The other names with this prefix are reserved, and would not restore into PostgreSQL.
        if !name.starts_with("pg_") && self.env.version >= hints::SINCE {
            table.hints.tablespaces.insert(oid, name.to_owned());
        }
    }

    fn report_tablespace(&mut self, name: &str) {
        let message = format!("tablespace \"{name}\" has no effect: all data is in --data-dir");
        if name != DEFAULT && self.notices.iter().all(|it| it.message != message) {
            self.notice("00000", message);
        }
    }
}
