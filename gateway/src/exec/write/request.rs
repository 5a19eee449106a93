//! What a write asks of a shard.
//!
//! Lives here: what the requests of one statement have in common, and the request itself. Not here:
//! which rows go where (`insert`, `update`), the transaction around them (`exec::scope`).

use std::sync::Arc;

use cortex_functions::{scalar, session::EvalContext};
use cortex_shard_api::{
    Datum, ScalarExpr, ShardId, SqlType, TableDescriptor,
    client::{Row, WriteOp, WriteOutcome, WriteRequest},
};

use crate::{
    error::PgError,
    exec::{session::scope::Scope, transaction::constraints::Deferred},
};

/// One write statement, with what its requests have in common.
pub(in crate::exec) struct WriteRun {
    pub table: Arc<TableDescriptor>,
    pub related: Arc<[Arc<TableDescriptor>]>,
    /// What is checked later, unless the statement commits itself.
    pub deferred: Deferred,
    pub parameters: Arc<[Datum]>,
    pub types: Vec<SqlType>,
    pub eval: EvalContext,
    pub returning: bool,
    /// Values of joined tables that RETURNING wants behind each row.
    pub joined: usize,
    /// The write may commit with its only request.
    pub autocommit: bool,
}

impl WriteRun {
    /// Whether a shard that got some of the statement's rows must also get its last request, even
    /// without rows: it has put off checks until then.
    pub fn needs_last_request(&self) -> bool {
        self.table.refers_to_itself() || self.deferred.ends_with_check()
    }

    /// An expression for a shard: what needs the session and no row is a constant by then.
    pub fn settle(&self, expr: &ScalarExpr) -> ScalarExpr {
        scalar::settle(expr, &self.parameters, &self.eval)
    }
}

/// Which of a statement's requests to one shard a request is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    /// There is no other request, to no shard: it may commit with this one.
    Only,
    /// More follow to this shard.
    More,
    Last,
}

/// One attempt at a statement.
pub(in crate::exec) enum Attempt {
    Done(Written),
    Retry,
}

/// What a statement has done so far.
#[derive(Debug, Default)]
pub(in crate::exec) struct Written {
    pub affected: u64,
    /// RETURNING's rows: of INSERT in the order in which they were written, of others as the shards
    /// gave them.
    pub rows: Vec<Row>,
}

impl Written {
    /// Adds a shard's answer; `false` asks for another attempt.
    pub fn add(&mut self, outcome: WriteOutcome) -> bool {
        match outcome {
            WriteOutcome::Done { affected, rows } => {
                self.affected += affected;
                self.rows.extend(rows);
                true
            }
            WriteOutcome::Retry => false,
        }
    }
}

impl Scope<'_> {
    /// Sends an operation to one shard, and returns its answer. One that commits with its request
    /// can be cancelled as long as it waits for a lock; then its outcome is waited for.
    pub(super) async fn send_request(
        &mut self,
        run: &WriteRun,
        shard: ShardId,
        op: WriteOp,
        part: Part,
    ) -> Result<WriteOutcome, PgError> {
        let mut request = self.write_request(run, shard, op, part).await?;
        let (context, commit) = (request.context.clone(), request.commit);
        let client = self.gateway.shards.get(shard)?;
        let _shield = commit.then(|| {
            let (shield, cancel) = self.shield.raise_cancellable();
            request.context.cancel = Some(cancel);
            shield
        });
        let unconfirmed = if commit { self.to_confirm([shard]) } else { Vec::new() };
        let result = client.write(request).await;
        if let (true, Ok(WriteOutcome::Done { .. })) = (commit, &result) {
            self.shield.settle();
            self.unconfirmed.extend(unconfirmed);
        }
        result.map_err(|error| self.lock_error(shard, &context, error))
    }

    /// The request, with its transaction unless it commits by itself.
    pub(super) async fn write_request(
        &mut self,
        run: &WriteRun,
        shard: ShardId,
        op: WriteOp,
        part: Part,
    ) -> Result<WriteRequest, PgError> {
        self.before_write(run, shard, &op).await?;
        let commit = part == Part::Only && run.autocommit && self.transaction.is_none();
        let context = if commit { self.request_base() } else { self.write_context(shard)? };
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
