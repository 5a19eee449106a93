//! Removes the rows and values of system views that the current role may not see.
//!
//! The rows are built and cached for all roles. This filter recognizes them by their column names.

use arrow::{
    array::{Array, AsArray, BooleanArray, RecordBatch},
    compute::{filter_record_batch, not, nullif},
    error::ArrowError,
};
use cortex_planner::catalog::security::{Authority, Privileges, Securable, predefined};

use super::facts::RelationFacts;

/// The pairs of columns that name a relation.
const RELATION_COLUMNS: [(&str, &str); 7] = [
    ("table_schema", "table_name"),
    ("sequence_schema", "sequence_name"),
    ("schemaname", "tablename"),
    ("schemaname", "sequencename"),
    ("schema_name", "keyspace_name"),
    ("schema_name", "collection_name"),
    ("schema_name", "table_name"),
];

struct RowOf<'a> {
    batch: &'a RecordBatch,
    index: usize,
    authority: &'a Authority<'a>,
}

impl RowOf<'_> {
    fn text(&self, column: &str) -> Option<&str> {
        let values = self.batch.column_by_name(column)?.as_string_opt::<i32>()?;
        values.is_valid(self.index).then(|| values.value(self.index))
    }

    fn relation(&self) -> Option<Securable<'_>> {
        let (schema, name) = RELATION_COLUMNS
            .iter()
            .find_map(|(schema, name)| self.text(schema).zip(self.text(name)))?;
        let catalog = self.authority.catalog;
        catalog
            .securable(*catalog.names.get(&(catalog.schema_by_name(schema)?.oid, name.to_owned()))?)
    }

    fn column(&self, relation: &Securable<'_>, name: &str) -> Option<usize> {
        let (columns, name) =
            (self.authority.catalog.relation_columns(relation.oid)?, self.text(name)?);
        columns.into_iter().find(|it| it.1 == name).map(|it| it.0)
    }

    fn is_own_role(&self, column: &str) -> bool {
        let role = self.text(column).and_then(|it| self.authority.catalog.role_by_name(it));
        role.is_some_and(|it| self.authority.acts_as(it.oid))
    }

    /// Returns true if the role has a privilege on the object of the row, or takes part in its grant.
    fn is_accessible(&self) -> bool {
        if let (Some(grantee), Some(_)) = (self.text("grantee"), self.text("grantor")) {
            return grantee == "PUBLIC"
                || self.is_own_role("grantee")
                || self.is_own_role("grantor");
        }
        let schema = || {
            self.authority.catalog.securable(
                self.authority
                    .catalog
                    .schema_by_name(self.text("schema_owner").and(self.text("schema_name"))?)?
                    .oid,
            )
        };
        self.relation().or_else(schema).is_none_or(|object| {
            let held = match self.column(&object, "column_name") {
                Some(column) => self.authority.privileges(&object, Some(column)),
                None => self.authority.any_column_privileges(&object),
            };
            !held.is_empty() || self.authority.owns(&object)
        })
    }

    fn sees_column(&self) -> bool {
        self.relation().is_some_and(|object| {
            let table = self.authority.catalog.tables.get(&object.oid);
            table.is_some_and(|it| self.authority.sees_all(it, self.column(&object, "attname")))
        })
    }
}

/// Returns the part of a relation's rows that a role may see.
pub(super) fn visible_rows(
    batch: RecordBatch,
    facts: &RelationFacts,
    authority: &Authority<'_>,
) -> Result<RecordBatch, ArrowError> {
    if authority.is_superuser {
        return Ok(batch);
    }
    let rows_where = |test: &dyn Fn(&RowOf<'_>) -> bool| -> BooleanArray {
        (0..batch.num_rows())
            .map(|index| Some(test(&RowOf { batch: &batch, index, authority })))
            .collect()
    };
    let shown_where = |column: &str, shown: BooleanArray| {
        let (mut columns, position) = (batch.columns().to_vec(), batch.schema().index_of(column)?);
        columns[position] = nullif(&columns[position], &not(&shown)?)?;
        RecordBatch::try_new(batch.schema(), columns)
    };
    let monitors = authority.acts_as(predefined::READ_ALL_STATS);
    match (facts.schema, facts.name) {
        ("pg_catalog", "pg_stats") => {
            filter_record_batch(&batch, &rows_where(&|row| row.sees_column()))
        }
        ("pg_catalog", "pg_stat_replication") if !monitors => Ok(batch.slice(0, 0)),
        ("pg_catalog", "pg_sequences") => shown_where(
            "last_value",
            rows_where(&|row| {
                row.relation().is_some_and(|it| {
                    authority
                        .privileges(&it, None)
                        .intersects(Privileges::SELECT | Privileges::USAGE)
                })
            }),
        ),
        ("information_schema", "views") => {
            let is_own = rows_where(&|row| row.relation().is_some_and(|it| authority.owns(&it)));
            filter_record_batch(
                &shown_where("view_definition", is_own)?,
                &rows_where(&|row| row.is_accessible()),
            )
        }
        ("information_schema", _) => {
            filter_record_batch(&batch, &rows_where(&|row| row.is_accessible()))
        }
        // The view selects its own rows, because other tables may have their names now.
        ("cortex", "dropped_tables") => Ok(batch),
        ("cortex", _) if !monitors => {
            filter_record_batch(&batch, &rows_where(&|row| row.is_accessible()))
        }
        _ => Ok(batch),
    }
}
