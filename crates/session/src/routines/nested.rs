//! Runs a statement inside another one, and reads its result.

use std::{collections::VecDeque, sync::Arc};

use cortex_errors::{PgError, SqlState};
use cortex_planner::bind::OutputColumn;
use cortex_session_api::{
    cursor::{Cursor, KeptRows},
    parse::FetchDirection,
    statement::{Execution, Prepared, RowSource, RowsTag},
};
use cortex_shard_api::{Datum, SqlType, client::Row};
use futures::TryStreamExt;

use crate::{
    delegation::before_nested,
    plans::plan::{Plan, PreparedPlan},
    read::{query::Batches, readers::choose_readers, rows::BatchRows},
    session::Session,
    write::table_lock::share_read_tables,
};

/// The marks of a transaction are 32-bit numbers, and each nested statement takes a few.
const MARK_MAX: u32 = u32::MAX / 2;

/// Runs a nested statement. The state of the outer statement is the same afterwards.
pub(crate) async fn run_nested(
    session: &mut Session,
    prepared: &Arc<Prepared>,
    parameters: Arc<[Datum]>,
) -> Result<Execution, PgError> {
    let (plan, transaction) = (PreparedPlan::of(prepared)?, session.ensure_transaction());
    let (mark, has_written) = (transaction.mark, !transaction.touched().is_empty());
    if mark > MARK_MAX {
        return Err(PgError::new(
            SqlState::PROGRAM_LIMIT_EXCEEDED,
            "the transaction has too many statements",
        ));
    }
    session.advisory().begin_statement(mark, has_written)?;
    before_nested(session, plan, &parameters).await?;
    // The action of a foreign key comes from a command, whose writes it must see.
    let own = match session.command.running {
        Some(_) => Default::default(),
        None => session.command.clone(),
    };
    let outer = (
        session.readers.take(),
        session.observed.take(),
        std::mem::replace(&mut session.command, own),
        session.routines.code,
        session.functions.written(),
    );
    if !matches!(*plan.plan, Plan::FastRow(_) | Plan::FastSelect(_) | Plan::Query(_)) {
        session.routines.n_writes += 1;
    }
    session.look_at_catalog();
    share_read_tables(&session.gateway, session.transaction.as_ref(), session.advisory(), plan);
    choose_readers(session, &plan.plan, &plan.parsed.ast).await;
    let execution = session.dispatch(prepared, plan, parameters, false).await;
    (session.readers, session.observed, session.command, session.routines.code) =
        (outer.0, outer.1, outer.2, outer.3);
    outer.4.into_iter().for_each(|table| session.functions.begin_write(table));
    execution.map_err(|error| session.functions.shown_error(error))
}

/// The result of a nested statement.
#[derive(Default)]
pub(crate) struct Rows {
    /// `None` if the statement returns no rows.
    pub columns: Option<Arc<[OutputColumn]>>,
    /// The number of rows that a write has changed.
    pub n_changed: Option<u64>,
    /// The collations of the columns, if a loop reads the rows.
    pub collations: Arc<[cortex_planner::bind::collation::Collated]>,
    /// The source of further rows, if a loop reads a locking query.
    pub rest: Option<Box<Cursor>>,
    ready: VecDeque<Row>,
    batches: Option<Batches>,
}

impl Rows {
    pub fn of(execution: Execution) -> Result<Rows, PgError> {
        Ok(match execution {
            Execution::Rows { columns, rows, tag } => {
                let n_changed = match tag {
                    RowsTag::Counted(_, count) => Some(count),
                    _ => None,
                };
                let (ready, batches) = match rows {
                    RowSource::Rows(rows) => (rows.collect(), None),
                    RowSource::Batches(batches) => (VecDeque::new(), Some(batches)),
                };
                Rows { columns: Some(columns), n_changed, ready, batches, ..Rows::default() }
            }
            Execution::Command(tag) => Rows {
                n_changed: tag.rsplit(' ').next().and_then(|it| it.parse().ok()),
                ..Rows::default()
            },
            Execution::Empty => Rows::default(),
            Execution::CopyIn { .. } | Execution::CopyOut { .. } => {
                return Err(PgError::internal("COPY inside a routine"));
            }
        })
    }

    pub fn columns(&self) -> Arc<[OutputColumn]> {
        self.columns.clone().unwrap_or_default()
    }

    /// Computes the remaining rows now, because other statements or a commit may follow.
    pub async fn keep(mut self) -> Result<Rows, PgError> {
        if let Some(mut batches) = self.batches.take() {
            let mut kept = KeptRows::default();
            while let Some(batch) = batches.try_next().await? {
                kept.push(batch)?;
            }
            if let RowSource::Batches(batches) = kept.into_source() {
                self.batches = Some(batches);
            }
        }
        Ok(self)
    }

    pub async fn next(&mut self) -> Result<Option<Row>, PgError> {
        while self.ready.is_empty()
            && let Some(batches) = &mut self.batches
            && let Some(batch) = batches.try_next().await?
        {
            let types: Vec<SqlType> = self.columns().iter().map(|it| it.ty.ty).collect();
            let rows = BatchRows::new(&batch, &types);
            self.ready =
                (0..batch.num_rows()).map(|index| rows.row(index)).collect::<Result<_, _>>()?;
        }
        Ok(self.ready.pop_front())
    }

    /// Appends up to `n_rows` rows of `rest`.
    pub async fn fetch_ahead(&mut self, session: &mut Session, n_rows: u64) -> Result<(), PgError> {
        let Some(mut rest) = self.rest.take() else { return Ok(()) };
        let mut kept = KeptRows::default();
        while let Some(batches) = &mut self.batches
            && let Some(batch) = batches.try_next().await?
        {
            kept.push(batch)?;
        }
        let n_fetched =
            Box::pin(rest.fetch(session, FetchDirection::Forward(n_rows), Some(&mut kept))).await?;
        self.rest = (n_fetched == n_rows).then_some(rest);
        if let RowSource::Batches(batches) = kept.into_source() {
            self.batches = Some(batches);
        }
        Ok(())
    }

    /// Reads to the end, and returns the number of rows that were left.
    pub async fn finish(&mut self) -> Result<u64, PgError> {
        let mut n_rows = std::mem::take(&mut self.ready).len();
        while let Some(batches) = &mut self.batches
            && let Some(batch) = batches.try_next().await?
        {
            n_rows += batch.num_rows();
        }
        Ok(n_rows as u64)
    }
}
