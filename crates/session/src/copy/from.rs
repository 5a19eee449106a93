//! COPY FROM STDIN: parses data into rows and writes them to shards in one transaction.
//!
//! The wire layer holds the session while data arrives, so the sink writes with its own scope
//! (`session::scope`). That scope borrows the session's transaction and returns it when the
//! sink ends, on success or failure.

use std::sync::Arc;

use bytes::Bytes;
use cortex_async_impl::async_impl;
use cortex_errors::PgError;
use cortex_functions::scalar;
use cortex_planner::catalog::{Table, triggers::TriggerEvent};
use cortex_session_api::{
    copy::{CopyColumn, CopyFormat, CopyTarget, format::CopyReader, input::CopyInput},
    parse,
    statement::{CopyShape, CopySink, Execution},
};
use cortex_shard_api::{
    Datum, ScalarExpr, ShardId,
    client::{OnConflict, Row},
};

use super::{
    options,
    pending::{CopiedRows, PendingCopy},
    reader::{Layout, RowReader},
};
use crate::{
    catalog::transaction::RowChange,
    cross_shard::local_keys::localize,
    session::{Session, functions::SessionHandle, scope::LentScope},
    write::{
        Attempt, InsertSender, WriteRun,
        defaults::RowMaker,
        table_lock::{share_on_shard, share_table},
        unbound_run,
    },
};

pub(super) async fn copy_from(
    session: &mut Session,
    table: &Arc<Table>,
    positions: Vec<usize>,
    given: &parse::CopyOptions,
    filter: Option<ScalarExpr>,
) -> Result<Execution, PgError> {
    if table.descriptor.shards() != [ShardId::TEMPORARY] {
        session.refuse_in_read_only("COPY FROM")?;
    }
    let target = CopyTarget {
        table: table.descriptor.name.clone(),
        columns: positions
            .iter()
            .map(|position| {
                let column = &table.descriptor.columns[*position];
                CopyColumn { name: column.name.clone(), ty: column.ty }
            })
            .collect(),
    };
    let (format, options) = options::resolve(given, &target)?;
    let shape = CopyShape { binary: format == CopyFormat::Binary, columns: positions.len() };
    let target = Arc::new(target);
    let mut reader = CopyReader::new(format, target.clone(), options);
    let input = match &mut reader {
        CopyReader::Binary(reader) => {
            reader.encoding = session.settings.client_encoding();
            None
        }
        CopyReader::Text(_) | CopyReader::Csv(_) => {
            let encoding = given.encoding.unwrap_or(session.settings.client_encoding());
            Some(CopyInput::new(encoding, target))
        }
    };
    session.ensure_transaction().next_mark();
    share_table(session, &table.descriptor, RowChange::Insert, false).await?;
    share_on_shard(session, table).await?;
    let catalog = session.catalog();
    session.functions.begin_write(table.descriptor.oid);
    let new_run = |session: &Session| unbound_run(session, &catalog, table);
    let (run, width) = (new_run(session), table.descriptor.columns.len());
    let fires = table.members().flat_map(|it| &it.triggers).any(|it| {
        it.events.contains(&TriggerEvent::Insert)
            && it.is_enabled(session.settings.is_replica_role())
    });
    let exprs = super::pending::column_values(&session.environment(), table, &positions)?;
    let is_checked = |it: &usize| !matches!(exprs[*it], ScalarExpr::Column { .. });
    let is_pending = fires
        || table.family.as_ref().is_some_and(|it| it.refers_to_itself)
        || exprs.iter().chain(&filter).any(scalar::calls_routine)
        || positions.iter().any(is_checked);
    let (pending, kept) = is_pending
        .then(|| PendingCopy::new(table, exprs, filter.clone(), new_run(session)))
        .unzip();
    session.routines.copy = pending.map(Box::new);
    let defaults = (0..width).filter(|position| !positions.contains(position));
    let defaults = defaults.map(|position| (position, table.default_of(position)));
    let (default_positions, default_exprs) = defaults.filter(|(_, expr)| !is_null(expr)).unzip();
    let layout = Layout {
        width,
        positions,
        settings: run.eval.settings.clone(),
        session: Some(session.functions.clone()),
    };
    let sink = Sink {
        kept,
        default_positions,
        default_exprs,
        filter,
        sender: Some(InsertSender::new(OnConflict::Fail)),
        reader: RowReader::spawn(reader, input, layout),
        run,
        rows: 0,
        functions: session.functions.clone(),
        lent: session.lend(),
    };
    Ok(Execution::CopyIn { format: shape, sink: Box::new(sink) })
}

fn is_null(expr: &ScalarExpr) -> bool {
    matches!(expr, ScalarExpr::Literal { value: Datum::Null, .. })
}

/// A COPY FROM that is running.
struct Sink {
    lent: LentScope,
    functions: Arc<SessionHandle>,
    reader: RowReader,
    /// `None` after the COPY has ended.
    sender: Option<InsertSender>,
    run: WriteRun,
    /// Columns that are absent from the data and have a non-NULL default.
    default_positions: Vec<usize>,
    default_exprs: Vec<ScalarExpr>,
    /// The WHERE condition, over the row with its defaults.
    filter: Option<ScalarExpr>,
    rows: u64,
    /// Receives the rows instead of the shards, if user code must run for them.
    kept: Option<CopiedRows>,
}

impl Sink {
    /// Writes the rows that are parsed after more data, or all remaining rows after its end.
    async fn load(&mut self, data: Option<&Bytes>) -> Result<(), PgError> {
        let written = async {
            while let Some(rows) = match data {
                Some(bytes) => self.reader.push(bytes).await?,
                None => self.reader.next().await?,
            } {
                self.write(rows).await?;
            }
            Ok(())
        };
        match (written.await, &mut self.sender) {
            (Err(error), Some(sender)) => {
                let error = sender.first_error(&mut self.lent.scope(), &self.run, error).await;
                Err(self.functions.shown_error(error))
            }
            (written, _) => written,
        }
    }

    /// Sends rows to their shards.
    async fn write(&mut self, rows: Vec<Row>) -> Result<(), PgError> {
        if let Some(kept) = &self.kept {
            return kept.push(rows);
        }
        let Some(sender) = &mut self.sender else {
            return Err(PgError::internal("COPY data after its end"));
        };
        let each = std::iter::repeat_n(self.default_exprs.as_slice(), rows.len());
        let mut maker = RowMaker::new(&self.functions, each).await?;
        let mut scope = self.lent.scope();
        for mut row in rows {
            if !self.default_exprs.is_empty() {
                let made = maker.row(&self.default_exprs, &[], &[], &self.run.eval)?;
                for (position, value) in self.default_positions.iter().zip(made) {
                    row[*position] = value;
                }
                let exprs = self.default_positions.iter().copied().zip(&self.default_exprs);
                localize(&self.run.table, exprs, &mut row, &self.run.eval)?;
            }
            if let Some(filter) = &self.filter
                && !scalar::holds(filter, &row, &[], &self.run.eval)?
            {
                continue;
            }
            self.rows += 1;
            sender.push(&mut scope, &self.run, row).await?;
        }
        Ok(())
    }
}

#[async_impl]
impl CopySink for Sink {
    async fn data(&mut self, bytes: Bytes) -> Result<(), PgError> {
        self.load(Some(&bytes)).await
    }

    async fn finish(mut self: Box<Self>) -> Result<u64, PgError> {
        self.reader.end();
        self.load(None).await?;
        let Some(sender) = self.sender.take() else {
            return Err(PgError::internal("COPY ended twice"));
        };
        let mut scope = self.lent.scope();
        let finished = match sender.finish(&mut scope, &self.run).await {
            Ok(Attempt::Done(_)) => scope.run_remote_checks().await,
            Ok(Attempt::Retry) => Err(PgError::internal("unexpected retry request during COPY")),
            Err(error) => Err(error),
        };
        finished.map(|()| self.rows).map_err(|it| self.functions.shown_error(it))
    }
}
