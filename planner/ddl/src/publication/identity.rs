//! Plans ALTER TABLE ... REPLICA IDENTITY.

use cortex_catalog::{Table, publications::ReplicaIdentity};
use cortex_query_planner::{PlanError, PlanErrorKind};
use cortex_shard_api::Oid;
use cortex_sql_parser::ddl::publication::IdentityClause;

use crate::Ddl;

/// Fails with 42P16 for DROP NOT NULL on a column of the identity index.
pub(crate) fn refuse_nullable(table: &Table, position: usize) -> Result<(), PlanError> {
    if table.identity_index().is_none_or(|(_, columns)| !columns.contains(&position)) {
        return Ok(());
    }
    let column = &table.descriptor.columns[position].name;
    let message = format!("column \"{column}\" is in index used as replica identity");
    Err(PlanError::new(PlanErrorKind::InvalidTableDefinition, message))
}

impl Ddl<'_> {
    pub(crate) fn set_replica_identity(
        &mut self,
        oid: Oid,
        clause: &IdentityClause,
    ) -> Result<(), PlanError> {
        let mut table = Table::clone(&*self.table_by_oid(oid)?);
        let identity = match clause {
            IdentityClause::Default => ReplicaIdentity::Default,
            IdentityClause::Full => ReplicaIdentity::Full,
            IdentityClause::Nothing => ReplicaIdentity::Nothing,
            IdentityClause::Index(name) => {
                ReplicaIdentity::Index(self.identity_index(&table, name)?)
            }
        };
        if identity != table.replication.identity {
            self.require_publications("REPLICA IDENTITY")?;
            table.replication.identity = identity;
            self.catalog.put_table(table);
        }
        Ok(())
    }

    /// Resolves an index, and checks that it identifies every row.
    fn identity_index(&self, table: &Table, name: &str) -> Result<Oid, PlanError> {
        use PlanErrorKind::{UndefinedObject, Unsupported, WrongObjectType};
        let descriptor = &table.descriptor;
        let fail = |kind, message: String| Err(PlanError::new(kind, message));
        let for_table = format!("for table \"{}\"", descriptor.name);
        let Some(&oid) = self.catalog.names.get(&(table.schema, name.to_owned())) else {
            return fail(UndefinedObject, format!("index \"{name}\" {for_table} does not exist"));
        };
        let index = match self.catalog.index(oid) {
            None => return fail(WrongObjectType, format!("\"{name}\" is not an index")),
            Some((other, _)) if other.descriptor.oid != descriptor.oid => {
                return fail(WrongObjectType, format!("\"{name}\" is not an index {for_table}"));
            }
            Some((_, None)) => return Ok(oid),
            Some((_, Some(position))) => &descriptor.indexes[position],
        };
        let flaws = [
            (!index.is_distinct(), WrongObjectType, "non-unique"),
            (index.is_deferrable(), Unsupported, "non-immediate"),
            (!index.expressions.is_empty(), Unsupported, "expression"),
            (index.predicate.is_some(), Unsupported, "partial"),
        ];
        if let Some((_, kind, flaw)) = flaws.into_iter().find(|it| it.0) {
            let message = format!("cannot use {flaw} index \"{name}\" as replica identity");
            return Err(PlanError::new(kind, message)
                .with_hint("Use a unique index on NOT NULL columns, or REPLICA IDENTITY FULL."));
        }
        let mut columns = index.columns.iter().filter_map(|it| descriptor.columns.get(it.column?));
        match columns.find(|it| !it.not_null) {
            None => Ok(oid),
            Some(column) => fail(
                WrongObjectType,
                format!(
                    "index \"{name}\" cannot be used as replica identity because column \"{}\" is nullable",
                    column.name
                ),
            ),
        }
    }
}
