//! Enforces WITH CHECK OPTION on the rows that a statement has written but not yet committed.
//!
//! The conditions of the views are computed as extra values at the end of the RETURNING list.

use cortex_errors::{PgError, SqlState};
use cortex_planner::bind::write::Returning;
use cortex_shard_api::{Datum, client::Row, value::text};
use datafusion::arrow::{
    array::{Array, AsArray},
    record_batch::RecordBatch,
};

use super::request::WriteRun;

/// Longer values are truncated in "Failing row contains", as in PostgreSQL.
const VALUE_BYTES_MAX: usize = 64;

/// The written rows of a statement, in the order of the computed RETURNING lists.
pub(super) struct CheckedRows<'a> {
    pub returning: &'a Returning,
    pub run: &'a WriteRun,
    pub written: &'a [Row],
}

impl CheckedRows<'_> {
    /// Checks the conditions at the end of each list and removes them.
    pub fn rows(&self, mut lists: Vec<Row>) -> Result<Vec<Row>, PgError> {
        for (list, written) in lists.iter_mut().zip(self.written) {
            self.check(written, |column| matches!(list[column], Datum::Bool(true)))?;
            list.truncate(self.returning.columns.len());
        }
        Ok(lists)
    }

    /// Checks the conditions in the last columns of each batch and removes them.
    pub fn batches(&self, mut batches: Vec<RecordBatch>) -> Result<Vec<RecordBatch>, PgError> {
        if self.returning.checked_views.is_empty() {
            return Ok(batches);
        }
        let mut written = self.written.iter();
        for batch in &mut batches {
            for (index, written) in (0..batch.num_rows()).zip(&mut written) {
                self.check(written, |column| {
                    let values = batch.column(column).as_boolean_opt();
                    values.is_some_and(|values| values.is_valid(index) && values.value(index))
                })?;
            }
            for column in (self.returning.columns.len()..batch.num_columns()).rev() {
                batch.remove_column(column);
            }
        }
        Ok(batches)
    }

    /// Fails with 44000 for the first view whose column of the list is not true.
    fn check(&self, written: &[Datum], is_true: impl Fn(usize) -> bool) -> Result<(), PgError> {
        let mut views = self.returning.checked_views.iter().zip(self.returning.columns.len()..);
        let Some((view, _)) = views.find(|(_, column)| !is_true(*column)) else { return Ok(()) };
        let values = self.run.table.live_columns().map(|(position, column)| {
            let mut shown = String::new();
            match &written[position] {
                Datum::Null => shown.push_str("null"),
                value => text::format(value, column.ty.ty, &self.run.eval.settings, &mut shown),
            }
            if shown.len() > VALUE_BYTES_MAX {
                shown.truncate(shown.floor_char_boundary(VALUE_BYTES_MAX));
                shown.push_str("...");
            }
            shown
        });
        let detail = format!("Failing row contains ({}).", values.collect::<Vec<_>>().join(", "));
        let message = format!("new row violates check option for view \"{view}\"");
        let mut error =
            PgError::new(SqlState::WITH_CHECK_OPTION_VIOLATION, message).with_detail(detail);
        // `hide_values` needs the source of the values.
        error.table = Some(self.run.table.name.clone());
        Err(error)
    }
}
