//! Column types of foreign keys: which pairs are allowed, and what a change of type requires.

use cortex_functions::registry::{CastContext, can_cast};
use cortex_query_planner::{PlanError, PlanErrorKind, catalog::require_upgrade};
use cortex_shard_api::{Oid, SqlType, TableDescriptor, descriptor::ForeignKeyDescriptor};

use super::{Ddl, Work};

impl Ddl<'_> {
    /// Checks the types and rows of the foreign keys over columns that have new values.
    pub(crate) fn revalidate_foreign_keys(
        &mut self,
        oid: Oid,
        changed: &[usize],
    ) -> Result<(), PlanError> {
        let touches = |table: Oid, columns: &[usize]| {
            table == oid && columns.iter().any(|column| changed.contains(column))
        };
        let mut children = self.table_by_oid(oid)?.descriptor.referenced_by.clone();
        if !children.contains(&oid) {
            children.push(oid);
        }
        for child in children {
            let child = self.table_by_oid(child)?;
            for (position, key) in child.descriptor.foreign_keys.iter().enumerate() {
                if !touches(child.descriptor.oid, &key.columns)
                    && !touches(key.parent, &key.parent_columns)
                {
                    continue;
                }
                let parent = self.table_by_oid(key.parent)?;
                check_key_types(key, &child.descriptor, &parent.descriptor)?;
                for other in [&child, &parent].into_iter().filter(|it| it.descriptor.oid != oid) {
                    self.work.push(Work::Lock(other.descriptor.clone()));
                }
                self.verify_foreign_key(&child, position)?;
            }
        }
        Ok(())
    }
}

/// Fails unless every referencing value converts to the type of the referenced column without
/// loss, or fails to convert because it is out of range. Shards compare keys in that type.
pub(crate) fn check_key_types(
    key: &ForeignKeyDescriptor,
    child: &TableDescriptor,
    parent: &TableDescriptor,
) -> Result<(), PlanError> {
    use SqlType::{Bpchar, Float4, Float8, Int2, Int4, Int8, Numeric, Text, Varchar};
    for (column, parent_column) in key.columns.iter().zip(&key.parent_columns) {
        let (child, parent) = (&child.columns[*column], &parent.columns[*parent_column]);
        let (from, to) = (child.ty.ty, parent.ty.ty);
        match (from, to) {
            _ if from == to => continue,
            (Text | Varchar, Text | Varchar) => continue,
            (Int2 | Int4 | Int8, Int2 | Int4 | Int8 | Numeric)
            | (Float4 | Float8, Float4 | Float8)
            | (Int2 | Int4, Float8)
            | (Bpchar, Text | Varchar) => {
                require_upgrade("a foreign key between different types")?;
                continue;
            }
            _ => {}
        }
        let name = &key.name;
        let detail = format!(
            "Key columns \"{}\" and \"{}\" are of incompatible types: {} and {}.",
            child.name,
            parent.name,
            from.sql_name(),
            to.sql_name()
        );
        let error = match can_cast(from, to, CastContext::Implicit) {
            true => PlanError::unsupported(
                format!("foreign key constraint \"{name}\" between these types is not supported"),
                format!("Give column \"{}\" the type {}.", child.name, to.sql_name()),
            ),
            false => PlanError::new(
                PlanErrorKind::DatatypeMismatch,
                format!("foreign key constraint \"{name}\" cannot be implemented"),
            ),
        };
        return Err(error.with_detail(detail));
    }
    Ok(())
}
