//! Returns the rows of a cursor that has locked them all when it opened.
//!
//! As in PostgreSQL, a fetch omits the rows that the transaction has changed or deleted since.

use std::{collections::VecDeque, mem, sync::Arc};

use arrow::{array::BooleanArray, compute::filter_record_batch, record_batch::RecordBatch};
use cortex_errors::PgError;
use cortex_functions::failure::query_error;
use cortex_planner::query::Locking;
use cortex_session_api::{
    cursor::Cursor,
    statement::{Prepared, RowSource},
};
use datafusion::logical_expr::{FetchType, LogicalPlan};
use futures::{TryStreamExt, stream};

use super::{cursor::keep_locked_keys, locking::unwritten_since, suspended::plans_of};
use crate::{
    retry::schema_change::{Attempts, next_attempt},
    session::Session,
    transaction::snapshots::schema_changed,
    write::RETRIES_MAX,
};

pub(super) struct LockedCursor {
    prepared: Arc<Prepared>,
    /// The remaining rows, with their keys and versions.
    rows: VecDeque<RecordBatch>,
    /// The first mark after the query.
    mark: u32,
    /// The transaction's write requests up to that mark.
    n_writes: u64,
    /// True if the first omitted row needs a warning, because no other row takes its place.
    warns_of_limit: bool,
}

impl LockedCursor {
    /// Takes the rows of a new cursor, and becomes its suspended query.
    pub async fn attach(
        session: &mut Session,
        cursor: &mut Cursor,
        prepared: Arc<Prepared>,
    ) -> Result<(), PgError> {
        let none = RowSource::Batches(Box::pin(stream::empty()));
        let RowSource::Batches(batches) = mem::replace(&mut cursor.source, none) else {
            return Err(PgError::internal("a locking cursor without batches"));
        };
        let rows: VecDeque<_> = batches.try_collect().await?;
        let n_rows: usize = rows.iter().map(RecordBatch::num_rows).sum();
        let warns_of_limit = match &plans_of(&prepared)?.1.bound.plan {
            LogicalPlan::Limit(limit) => match limit.get_fetch_type() {
                Ok(FetchType::Literal(fetch)) => fetch == Some(n_rows),
                _ => true,
            },
            _ => false,
        };
        let transaction = session.ensure_transaction();
        let (mark, n_writes) = (transaction.next_mark(), transaction.n_writes());
        cursor.suspended =
            Some(Box::new(LockedCursor { prepared, rows, mark, n_writes, warns_of_limit }));
        Ok(())
    }

    /// Passes up to `n_rows` rows to the cursor.
    pub async fn resume(
        mut self: Box<Self>,
        session: &mut Session,
        cursor: &mut Cursor,
        n_rows: u64,
    ) -> Result<(), PgError> {
        let prepared = self.prepared.clone();
        let (plan, query) = plans_of(&prepared)?;
        session.check_not_failed(&plan.parsed.ast)?;
        let Some(batch) = self.rows.pop_front() else { return Ok(()) };
        let n_taken = usize::try_from(n_rows).unwrap_or(usize::MAX).min(batch.num_rows());
        if n_taken < batch.num_rows() {
            self.rows.push_front(batch.slice(n_taken, batch.num_rows() - n_taken));
        }
        let mut rows = batch.slice(0, n_taken);
        if session.ensure_transaction().n_writes() != self.n_writes {
            for locking in &query.identified {
                rows = self.unchanged(session, locking, rows).await?;
            }
        }
        if rows.num_rows() < n_taken && mem::take(&mut self.warns_of_limit) {
            session.notices.warning(
                "01000",
                "the cursor omits rows that its transaction has changed, and they count toward its LIMIT",
            );
        }
        cursor.source = RowSource::Batches(Box::pin(stream::iter([Ok(rows)])));
        cursor.suspended = Some(self);
        keep_locked_keys(cursor, &query.identified).await
    }

    async fn unchanged(
        &self,
        session: &mut Session,
        locking: &Locking,
        rows: RecordBatch,
    ) -> Result<RecordBatch, PgError> {
        let read = &locking.table.descriptor;
        let mut attempts = Attempts::new(session.catalog().version, [read.oid].into());
        for _ in 0..RETRIES_MAX {
            let table = session.catalog().tables.get(&read.oid).map(|it| it.descriptor.clone());
            // A cursor keeps the rows of a dropped or rewritten table.
            let Some(table) = table.filter(|it| it.storage == read.storage) else {
                return Ok(rows);
            };
            match unwritten_since(session, (&table, locking), &rows, self.mark).await {
                Err(error) if error.is_stale => {
                    next_attempt(session, &mut attempts).await?;
                    session.look_at_catalog();
                }
                mask => {
                    return filter_record_batch(&rows, &BooleanArray::from(mask?))
                        .map_err(|error| query_error(error.into()));
                }
            }
        }
        Err(schema_changed())
    }
}
