//! Records the statements and transactions of a session in the gateway's statistics and traces.

use std::{sync::Arc, time::Instant};

use cortex_errors::{PgError, SqlState};
use cortex_limits::Monitor;
use cortex_shard_api::{
    Oid,
    trace::{self, TraceIds},
};
use cortex_system_catalog::monitoring::{
    Monitoring,
    statements::Entry,
    totals::{DatabaseTotals, StatementKind},
};
use cortex_telemetry as telemetry;
use cortex_telemetry::parent::{CommentParents, PARENT_SETTING, Parent};
use tracing::{Span, field::Empty};

use crate::{
    plans::plan::{Plan, PreparedPlan},
    settings::Settings,
};

#[derive(Debug)]
pub(crate) struct Recorder {
    monitoring: Arc<Monitoring>,
    monitor: Arc<Monitor>,
    database: Oid,
    totals: Arc<DatabaseTotals>,
    running: Option<Running>,
    pub parents: CommentParents,
    /// True if a transaction has ended since the running statement began.
    has_ended_transaction: bool,
}

#[derive(Debug)]
struct Running {
    entry: Arc<Entry>,
    begun: Instant,
    span: Option<Span>,
}

impl Recorder {
    pub fn new(monitoring: Arc<Monitoring>, monitor: Arc<Monitor>, database: Oid) -> Recorder {
        let totals = monitoring.totals.of_database(database);
        totals.sessions.add(1);
        Recorder {
            monitoring,
            monitor,
            database,
            totals,
            running: None,
            parents: CommentParents::default(),
            has_ended_transaction: false,
        }
    }

    fn entry(&self, plan: &PreparedPlan, role: Oid) -> Arc<Entry> {
        let find = || {
            let (sql, kind) = (&plan.parsed.sql, kind_of(&plan.plan));
            let entry = self.monitoring.statements.entry(sql, kind, role, self.database);
            entry.add_tables(plan.plan.tables_used());
            entry
        };
        let cached = plan.statistics.get_or_init(find);
        if cached.key.role == role { cached.clone() } else { find() }
    }

    fn parent(&mut self, plan: &PreparedPlan, settings: &Settings) -> Option<Parent> {
        let in_comment = self.parents.of_execution(&plan.parsed.sql);
        in_comment.or_else(|| Parent::parse(&settings.get(PARENT_SETTING)?))
    }

    pub fn begin(&mut self, plan: &PreparedPlan, settings: &Settings) {
        let entry = self.entry(plan, settings.current_role());
        let parent = if telemetry::is_tracing() { self.parent(plan, settings) } else { None };
        let (ids, span) =
            telemetry::is_sampled(parent).then(|| statement_span(&entry, parent)).unzip();
        self.monitor.footprint.begin(ids);
        self.has_ended_transaction = false;
        self.running = Some(Running { entry, begun: Instant::now(), span });
    }

    /// Records the success of the running statement. Without one, the rows are a later part of a
    /// suspended portal.
    pub fn complete(&mut self, plan: &PreparedPlan, rows: u64, is_in_transaction: bool) {
        let Some(running) = self.running.take() else {
            plan.statistics
                .get()
                .inspect(|entry| self.monitoring.statements.update(entry, |it| it.rows += rows));
            return;
        };
        let (time, n_shards) = (running.begun.elapsed(), self.monitor.footprint.n_shards());
        self.monitoring.statements.update(&running.entry, |it| it.add_call(time, rows, n_shards));
        self.monitoring.totals.statements[running.entry.kind as usize].add(1);
        self.monitoring.totals.times.add(time);
        if let Some(span) = &running.span {
            span.record("rows", rows);
        }
        self.end_own_transaction(is_in_transaction, true);
    }

    /// Records an error, which may have occurred before or after an execution.
    pub fn fail(&mut self, error: &PgError, is_in_transaction: bool) {
        let totals = &self.monitoring.totals;
        *totals.errors.lock().entry(error.code.0.get(..2).unwrap_or("XX")).or_default() += 1;
        self.totals.deadlocks.add((error.code == SqlState::DEADLOCK_DETECTED).into());
        if let Some(running) = self.running.take() {
            self.monitoring.statements.update(&running.entry, |it| it.errors += 1);
            totals.statements[running.entry.kind as usize].add(1);
            totals.times.add(running.begun.elapsed());
            running.span.inspect(|span| {
                span.record("sqlstate", error.code.0);
            });
        }
        self.end_own_transaction(is_in_transaction, false);
    }

    /// Counts a statement that ran without a `Transaction` as a transaction of its own.
    fn end_own_transaction(&mut self, is_in_transaction: bool, is_committed: bool) {
        if !is_in_transaction && !self.has_ended_transaction {
            self.end_transaction(is_committed);
        }
        self.has_ended_transaction = false;
    }

    pub fn end_transaction(&mut self, is_committed: bool) {
        self.has_ended_transaction = true;
        if is_committed { &self.totals.commits } else { &self.totals.rollbacks }.add(1);
    }

    /// Marks the end of a client's request. Later errors belong to another transaction.
    pub fn end_request(&mut self) {
        self.has_ended_transaction = false;
    }
}

fn kind_of(plan: &Plan) -> StatementKind {
    match plan {
        Plan::FastRow(_) | Plan::FastSelect(_) | Plan::FastSearch(_) | Plan::Query(_) => {
            StatementKind::Select
        }
        Plan::Write(write) if write.verb == "INSERT" => StatementKind::Insert,
        Plan::Write(write) if write.verb == "UPDATE" => StatementKind::Update,
        Plan::Write(_) => StatementKind::Delete,
        Plan::Parts(_) => StatementKind::Update,
        Plan::Ddl(_) => StatementKind::Ddl,
        Plan::Use(_)
        | Plan::Call(_)
        | Plan::Administration(_)
        | Plan::Declare(_)
        | Plan::Utility
        | Plan::Explain(_) => StatementKind::Other,
    }
}

/// Begins or continues a trace. Its text has no constants, because traces leave the database.
#[cold]
fn statement_span(entry: &Entry, parent: Option<Parent>) -> (TraceIds, Span) {
    let (trace, parent_id) = parent.map(|it| it.ids).unzip();
    let (trace, id) = (trace.unwrap_or_else(|| rand::random::<u128>().max(1)), trace::new_id());
    let span = tracing::info_span!(
        target: trace::TARGET,
        "statement",
        trace_id = %format_args!("{trace:032x}"),
        span_id = %format_args!("{id:016x}"),
        parent_id = parent_id.map(|it| tracing::field::display(format!("{it:016x}"))),
        name = StatementKind::NAMES[entry.kind as usize],
        query = entry.text,
        query_id = entry.key.query_id,
        rows = Empty,
        sqlstate = Empty,
    );
    ((trace, id), span)
}
