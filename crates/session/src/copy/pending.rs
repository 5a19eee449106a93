//! Keeps the rows of a COPY whose table has triggers, or that calls the user's functions.
//!
//! That code needs the session, which is not available while the data arrives.

use std::sync::Arc;

use cortex_errors::PgError;
use cortex_planner::{
    bind::OutputColumn,
    catalog::{Table, triggers::TriggerEvent},
};
use cortex_session_api::{
    cursor::{KeptRows, batch_of},
    statement::{Execution, RowsTag},
};
use cortex_shard_api::{ScalarExpr, client::Row};
use parking_lot::Mutex;

use crate::{
    command::{CommandPlan, begin_command, end_command},
    routines::{
        UserCode,
        nested::Rows,
        triggers::{Event, with_triggers},
    },
    session::{Session, environment::Environment},
    write::{WriteRun, row_wise::insert_copied},
};

/// The rows so far. They spill to disk.
#[derive(Clone)]
pub(super) struct CopiedRows {
    columns: Arc<[OutputColumn]>,
    kept: Arc<Mutex<KeptRows>>,
}

impl CopiedRows {
    pub fn push(&self, rows: Vec<Row>) -> Result<(), PgError> {
        self.kept.lock().push(batch_of(&self.columns, rows)?)
    }
}

pub(crate) struct PendingCopy {
    table: Arc<Table>,
    run: WriteRun,
    exprs: Vec<ScalarExpr>,
    /// The WHERE condition, over the results of `exprs`.
    filter: Option<ScalarExpr>,
    rows: CopiedRows,
}

impl std::fmt::Debug for PendingCopy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "PendingCopy({})", self.table.descriptor.name)
    }
}

impl PendingCopy {
    /// `positions` are the columns that the data has.
    pub(super) fn new(
        table: &Arc<Table>,
        exprs: Vec<ScalarExpr>,
        filter: Option<ScalarExpr>,
        run: WriteRun,
    ) -> (PendingCopy, CopiedRows) {
        let columns = table.descriptor.columns.iter();
        let rows = CopiedRows {
            columns: columns
                .map(|it| OutputColumn { name: it.name.clone(), ty: it.ty, source: (0, 0) })
                .collect(),
            kept: Arc::default(),
        };
        (PendingCopy { table: table.clone(), run, exprs, filter, rows: rows.clone() }, rows)
    }

    /// Inserts the rows and returns their number.
    pub async fn finish(self, session: &mut Session) -> Result<u64, PgError> {
        let source = std::mem::take(&mut *self.rows.kept.lock()).into_source();
        let rows = Rows::of(Execution::Rows {
            columns: self.rows.columns.clone(),
            rows: source,
            tag: RowsTag::Select,
        })?;
        session.routines.code = UserCode {
            ranks_text: false,
            is_row_wise: false,
            moves_rows: false,
            calls: self
                .exprs
                .iter()
                .chain(&self.filter)
                .any(cortex_functions::scalar::calls_routine),
            fires: true,
        };
        let (copy, events) =
            (&self, vec![Event::of_statement(&self.table, TriggerEvent::Insert, &[])]);
        let tables = [self.table.descriptor.oid].into();
        let plan = Arc::new(CommandPlan { tables, ..CommandPlan::default() });
        let outer = begin_command(session, &plan, Arc::default(), 0);
        let n_rows = with_triggers(session, events, |session, _| {
            Box::pin(insert_copied(
                session,
                &copy.table,
                &copy.run,
                &copy.exprs,
                copy.filter.as_ref(),
                rows,
            ))
        })
        .await;
        let n_rows = session.command.check_rekeys().and(n_rows);
        end_command(session, outer);
        n_rows
    }
}

/// Returns the value of each column over a row of the input: the checked field, or the default.
pub(super) fn column_values(
    env: &Environment<'_>,
    table: &Table,
    positions: &[usize],
) -> Result<Vec<ScalarExpr>, PgError> {
    let (namespace, settings) = (env.namespace(), env.eval_context().settings);
    let mut binder = cortex_planner::bind::Binder::for_principal(
        env.settings.principal(),
        &namespace,
        &settings,
        "".into(),
        Vec::new(),
    );
    let columns = table.descriptor.columns.iter().enumerate();
    let values = columns
        .map(|(at, column)| match positions.contains(&at) {
            true => Ok(binder.bind_checked_column(at, column.ty)?),
            false => Ok(table.default_of(at)),
        })
        .collect();
    binder.check_requirements()?;
    values
}
