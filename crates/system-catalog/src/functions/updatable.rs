//! `pg_relation_is_updatable` and `pg_column_is_updatable`.

use cortex_planner::bind::write::updatable_columns;
use cortex_shard_api::Datum;

use super::Call;
use crate::relations::views::describing_namespace;

/// The bits of PostgreSQL's event mask.
const UPDATE: i32 = 4;
const INSERT: i32 = 8;
const DELETE: i32 = 16;

impl Call<'_> {
    pub(super) fn relation_is_updatable(&self) -> Datum {
        Datum::Int4(self.write_events(|_| true))
    }

    pub(super) fn column_is_updatable(&self) -> Datum {
        let number = self.integer(1).and_then(|it| usize::try_from(it).ok()).unwrap_or(0);
        Datum::Bool(number > 0 && self.write_events(|index| index + 1 == number) & UPDATE != 0)
    }

    /// Returns the statements that the relation accepts for at least one included column.
    fn write_events(&self, is_included: impl Fn(usize) -> bool) -> i32 {
        let (oid, catalog) = (self.oid(0).unwrap_or_default(), self.session.catalog());
        if catalog.tables.contains_key(&oid) && catalog.materialized(oid).is_none() {
            return UPDATE | INSERT | DELETE;
        }
        let namespace = describing_namespace(catalog, vec!["public".to_owned()]);
        let Some(columns) = updatable_columns(&namespace, oid) else { return 0 };
        let is_assignable = columns.iter().enumerate().any(|(index, it)| *it && is_included(index));
        if is_assignable { UPDATE | INSERT | DELETE } else { DELETE }
    }
}
