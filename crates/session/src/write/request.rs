//! Builds and sends write requests to shards.
//!
//! `insert` and `update` route the rows. `session::scope` provides the transaction.

use std::sync::Arc;

use cortex_cluster::statement_reads::StatementReads;
use cortex_errors::PgError;
use cortex_functions::{scalar, session::EvalContext};
use cortex_shard_api::{
    Datum, ScalarExpr, ShardError, ShardId, SqlType, TableDescriptor,
    client::{RequestContext, Row, ShardClient, WriteOp, WriteOutcome, WriteRequest},
    cross_shard,
    descriptor::Placement,
    removals::RemovalKind,
    row::apart::SkippedColumns,
};
use futures::future::BoxFuture;

use crate::{
    cross_shard::{directory::is_published, local_keys::are_local},
    notifications::outbox::Outbox,
    session::scope::Scope,
    transaction::{constraints::Deferred, receipts::HeldReceipt},
};

/// The state that all requests of one write statement share.
#[derive(Clone)]
pub(crate) struct WriteRun {
    pub table: Arc<TableDescriptor>,
    pub related: Arc<[Arc<TableDescriptor>]>,
    /// The constraints to defer, unless the statement commits with its request.
    pub deferred: Deferred,
    pub parameters: Arc<[Datum]>,
    pub types: Vec<SqlType>,
    pub eval: EvalContext,
    pub returning: bool,
    /// The columns that RETURNING does not read.
    pub unreturned: SkippedColumns,
    /// The number of values from joined tables that RETURNING needs after each row.
    pub joined: usize,
    /// The write may commit with its only request.
    pub autocommit: bool,
    /// The session's notifications, which must commit with the write.
    pub outbox: Arc<Outbox>,
    /// Set if the write is one of several in its statement.
    pub parts: Option<Arc<super::parts::Parts>>,
    /// See `RequestContext::command`. Set if the statement's requests have different marks.
    pub command: Option<u32>,
    pub removal: RemovalKind,
    /// The snapshots that the statement's queries share.
    pub reads: Option<Arc<StatementReads>>,
    /// Set if `table` stands for its partitions or children. No request may then use this run.
    pub members: Option<super::members::Members>,
}

impl WriteRun {
    /// Whether a shard that received rows must also receive a final request, even an empty one. The
    /// shard defers some checks until that request.
    pub fn needs_last_request(&self) -> bool {
        self.table.refers_to_itself() || self.deferred.ends_with_check()
    }

    /// True if a request to this shard may return `RemoteChecks`.
    fn may_cross_shards(&self, shard: ShardId) -> bool {
        let is_here =
            |it: &Arc<TableDescriptor>| matches!(it.placement, Placement::Home(at) if at == shard);
        let has_keys = !self.related.is_empty() || self.table.refers_to_itself();
        self.has_global_index()
            || has_keys && !self.related.iter().chain([&self.table]).all(is_here)
    }

    pub(super) fn has_global_index(&self) -> bool {
        self.table.global_indexes().next().is_some()
    }

    /// True if the statement's rows may reference each other, so that its checks must wait.
    pub fn is_checked_together(&self) -> bool {
        self.table.refers_to_itself() || self.parts.as_ref().is_some_and(|it| it.are_several())
    }

    /// Evaluates a RETURNING list over a written row.
    pub fn project(&self, list: &[ScalarExpr], row: &Row) -> Result<Row, PgError> {
        list.iter().map(|it| Ok(scalar::evaluate(it, row, &self.parameters, &self.eval)?)).collect()
    }

    /// Prepares an expression for a shard by replacing its session-dependent, row-independent parts
    /// with constants.
    pub fn settle(&self, expr: &ScalarExpr) -> ScalarExpr {
        scalar::settle(expr, &self.parameters, &self.eval)
    }
}

/// The position of a request among a statement's requests to one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    /// The statement's only request to any shard. The statement may commit with it.
    Only,
    /// More requests to this shard follow.
    More,
    Last,
}

/// The outcome of one attempt at a statement.
pub(crate) enum Attempt {
    Done(Written),
    Retry,
}

/// The accumulated result of a write statement.
#[derive(Debug, Default)]
pub(crate) struct Written {
    pub affected: u64,
    /// RETURNING rows: in insertion order for INSERT, otherwise in the order in which the shards
    /// returned them.
    pub rows: Vec<Row>,
    /// The RETURNING list of each row, if it was computed as the rows were written.
    pub lists: Vec<Row>,
}

impl Written {
    /// Adds a shard's response. Returns false if the statement must be retried.
    pub fn add(&mut self, outcome: WriteOutcome) -> bool {
        match outcome {
            WriteOutcome::Done { affected, rows } => {
                self.affected += affected;
                self.rows.extend(rows);
                true
            }
            _ => false,
        }
    }
}

/// Sends the writes of one statement to a shard, in one request.
pub(super) async fn write_to(
    client: &dyn ShardClient,
    mut requests: Vec<WriteRequest>,
) -> Result<Vec<WriteOutcome>, ShardError> {
    if requests.len() == 1
        && let Some(only) = requests.pop()
    {
        return Ok(vec![client.write(only).await?]);
    }
    client.write_all(requests).await
}

impl Scope<'_> {
    /// Sends an operation to one shard and returns its response. An autocommit request can be
    /// cancelled only while it waits for a lock. After that, the session waits for its outcome.
    pub(super) async fn send_request(
        &mut self,
        run: &WriteRun,
        shard: ShardId,
        op: WriteOp,
        part: Part,
    ) -> Result<WriteOutcome, PgError> {
        let mut request = self.write_request(run, shard, op, part).await?;
        let commit = request.commit;
        let spare = (commit && run.may_cross_shards(shard)).then(|| request.op.clone());
        let client = self.gateway.shards.get(shard)?;
        let shield = commit.then(|| {
            let (shield, cancel) = self.shield.raise_cancellable();
            request.context.cancel = Some(cancel);
            shield
        });
        let unconfirmed = if commit { self.to_confirm([shard]) } else { Vec::new() };
        let receipt = if commit { HeldReceipt::new(self.gateway, &*client) } else { None };
        request.context.receipt = receipt.as_ref().map(|it| it.receipt);
        let context = request.context.clone();
        let mut result = self.gateway.deadlocks.watch(&context, client.write(request)).await;
        if let (Err(ShardError::OutcomeUnknown { .. }), Some(receipt)) = (&result, receipt) {
            result = Ok(Box::pin(receipt.resolve_write(&*client, &context)).await?);
        }
        if let (true, Ok(WriteOutcome::Done { .. })) = (commit, &result) {
            self.shield.settle();
            self.unconfirmed.extend(unconfirmed);
        }
        let outcome = result.map_err(|error| self.lock_error(shard, &context, error))?;
        if let WriteOutcome::NeedsTransaction = outcome {
            drop(shield);
            let op = spare.ok_or_else(|| PgError::internal("unexpected checks on other shards"))?;
            self.ensure_transaction();
            return self.send_again(run, shard, op).await;
        }
        let outcome = self.note_outcome(run, shard, outcome);
        if self.has_many_checks(run) {
            self.run_remote_checks().await?;
        }
        Ok(outcome)
    }

    /// Like `send_request`, for the operations on several tables. The last outcome is `Retry` if
    /// some are missing.
    pub(super) async fn send_requests(
        &mut self,
        shard: ShardId,
        mut ops: Vec<(&WriteRun, WriteOp)>,
        part: Part,
    ) -> Result<Vec<WriteOutcome>, PgError> {
        if ops.len() == 1
            && let Some((run, op)) = ops.pop()
        {
            return Ok(vec![self.send_request(run, shard, op, part).await?]);
        }
        let runs = Vec::from_iter(ops.iter().map(|it| it.0));
        let requests = Box::pin(self.write_requests(shard, ops, part)).await?;
        let (context, client) = (requests[0].context.clone(), self.gateway.shards.get(shard)?);
        let result = self.gateway.deadlocks.watch(&context, client.write_all(requests)).await;
        let outcomes = result.map_err(|error| self.lock_error(shard, &context, error))?;
        let noted = runs.iter().zip(outcomes).map(|(run, it)| self.note_outcome(run, shard, it));
        let outcomes = Vec::from_iter(noted);
        if self.has_many_checks(runs[0]) {
            Box::pin(self.run_remote_checks()).await?;
        }
        Ok(outcomes)
    }

    // A `dyn` future ends the recursion.
    fn send_again<'a>(
        &'a mut self,
        run: &'a WriteRun,
        shard: ShardId,
        op: WriteOp,
    ) -> BoxFuture<'a, Result<WriteOutcome, PgError>> {
        Box::pin(self.send_request(run, shard, op, Part::Only))
    }

    pub(super) fn has_many_checks(&self, run: &WriteRun) -> bool {
        self.transaction.as_ref().is_some_and(|it| it.checks.is_full(run.is_checked_together()))
    }

    /// Takes over the remote checks of a response, and returns it as `Done` or `Retry`. Records a
    /// request that changed no row, so that a failed commit is not reported as partial.
    pub(super) fn note_outcome(
        &mut self,
        run: &WriteRun,
        shard: ShardId,
        outcome: WriteOutcome,
    ) -> WriteOutcome {
        let outcome = match outcome {
            WriteOutcome::Unchecked { affected, rows, checks } => {
                let tables = run.related.iter().chain([&run.table]);
                self.ensure_transaction().checks.add(shard, *checks, tables);
                WriteOutcome::Done { affected, rows }
            }
            outcome => outcome,
        };
        if let (WriteOutcome::Done { affected: 0, .. }, Some(transaction)) =
            (&outcome, self.transaction.as_mut())
        {
            transaction.wrote_nothing_on(shard);
        }
        outcome
    }

    pub(super) async fn write_requests(
        &mut self,
        shard: ShardId,
        ops: Vec<(&WriteRun, WriteOp)>,
        part: Part,
    ) -> Result<Vec<WriteRequest>, PgError> {
        let mut requests = Vec::with_capacity(ops.len());
        for (run, op) in ops {
            requests.push(self.write_request(run, shard, op, part).await?);
        }
        Ok(requests)
    }

    /// Builds the request. It includes the transaction unless it autocommits.
    async fn write_request(
        &mut self,
        run: &WriteRun,
        shard: ShardId,
        op: WriteOp,
        part: Part,
    ) -> Result<WriteRequest, PgError> {
        self.before_write(run, shard, &op).await?;
        let commit = part == Part::Only
            && run.autocommit
            && self.transaction.is_none()
            && run.outbox.is_empty()
            && !matches!(&op, WriteOp::Insert { rows, .. } if !are_local(&run.table, shard, rows));
        if !commit {
            let transaction = self.ensure_transaction();
            transaction.write_on(shard)?;
            transaction.note_removal(shard, run.table.storage, &op);
        }
        let mut context = match commit {
            true => RequestContext { process_id: self.activity.process_id, ..self.request_base() },
            false => self.write_context(shard).await?,
        };
        if let Some(reads) = &run.reads {
            Box::pin(reads.pin(shard)).await?;
        }
        context.part = run.parts.as_ref().and_then(|parts| parts.before_write(shard, &run.table));
        (context.command, context.removal) = (run.command, run.removal);
        context.checks_remotely = self.gateway.supports(cross_shard::SINCE);
        context.lists_keys = run.has_global_index() && {
            let published = self.gateway.catalog();
            run.table.global_indexes().all(|at| is_published(&published, &run.table, at))
        };
        context.skipped_columns = run.unreturned;
        let deferred = match part {
            _ if commit => Arc::default(),
            Part::More => run.deferred.but_last.clone(),
            Part::Only | Part::Last => run.deferred.whole.clone(),
        };
        if !deferred.is_empty() {
            let tables = run.related.iter().chain([&run.table]).map(|table| table.oid);
            self.ensure_transaction().put_off.extend(tables);
        }
        Ok(WriteRequest {
            context,
            table: run.table.clone(),
            related: run.related.clone(),
            op,
            commit,
            returning: run.returning,
            more: part == Part::More,
            deferred,
        })
    }
}
