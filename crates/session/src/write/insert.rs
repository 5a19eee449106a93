//! INSERT: computes values in the gateway and sends the rows to the shards that own them.

use std::{collections::BTreeMap, sync::Arc, task::Poll};

use cortex_errors::PgError;
use cortex_functions::scalar;
use cortex_planner::bind::write::{BoundConflict, BoundInsert, InsertSource, Returning};
use cortex_shard_api::{
    ShardError, ShardId,
    client::{OnConflict, RequestContext, Row, WriteOp, WriteOutcome},
    key,
};
use futures::{StreamExt, future::BoxFuture, poll, stream::FuturesOrdered};

use super::{
    defaults::{RowMaker, single_row},
    members::MemberRuns,
    outgoing::Batch,
    request::{Attempt, Part, WriteRun, Written, write_to},
    source::source,
    window::Window,
};
use crate::{
    plans::plan::WritePlan,
    session::{Session, scope::Scope},
};

pub(super) async fn attempt_insert(
    session: &mut Session,
    insert: &BoundInsert,
    plan: &WritePlan,
    run: &WriteRun,
) -> Result<Attempt, PgError> {
    let completed = match &insert.conflict_values {
        Some(values) => Some(
            Box::pin(super::policy::with_values(session, &insert.on_conflict, values, run)).await?,
        ),
        None => None,
    };
    let bound = completed.as_ref().unwrap_or(&insert.on_conflict);
    let on_conflict = conflict(bound, run);
    let mut sender = InsertSender::new(on_conflict);
    if is_volatile(&insert.on_conflict) && !super::is_fast(&plan.bound) {
        sender.for_each_row = Some(bound.clone());
    }
    match &insert.source {
        InsertSource::Values(exprs) if let [only] = &exprs[..] => {
            let row = std::iter::once(single_row(&session.functions, only, &[], run).await);
            push_rows(session, insert.policy_check.as_deref(), run, &mut sender, row).await?;
        }
        InsertSource::Values(exprs) => {
            let mut maker =
                RowMaker::new(&session.functions, exprs.iter().map(Vec::as_slice)).await?;
            let rows = exprs.iter().map(|exprs| maker.new_row(exprs, &[], run));
            push_rows(session, insert.policy_check.as_deref(), run, &mut sender, rows).await?;
        }
        InsertSource::Query { row, .. } => {
            let mut found = source(session, plan.read()?, run, false).await?;
            if let Some(done) = found.outcome() {
                return Ok(done);
            }
            let pushed = async {
                while let Some(rows) = found.next_rows(session).await? {
                    let exprs = std::iter::repeat_n(row.as_slice(), rows.len());
                    let mut maker = RowMaker::new(&session.functions, exprs).await?;
                    let made = rows.into_iter().map(|source| maker.new_row(row, &source, run));
                    push_rows(session, insert.policy_check.as_deref(), run, &mut sender, made)
                        .await?;
                }
                Ok(())
            };
            if let Err(error) = pushed.await {
                return Err(sender.first_error(&mut session.scope(), run, error).await);
            }
        }
    }
    sender.finish(&mut session.scope(), run).await
}

/// Computes rows and passes them to the sender, after the check of the policies if there is one.
pub(super) async fn push_rows(
    session: &mut Session,
    policy_check: Option<&Returning>,
    run: &WriteRun,
    sender: &mut InsertSender,
    rows: impl Iterator<Item = Result<Row, PgError>> + Send,
) -> Result<(), PgError> {
    let (checked, rest) = match policy_check {
        None => (Vec::new(), Some(rows)),
        Some(check) => {
            let rows: Vec<Row> = rows.collect::<Result<_, _>>()?;
            Box::pin(super::policy::check_rows(session, check, run, rows.clone())).await?;
            (rows, None)
        }
    };
    for row in checked {
        sender.push(&mut session.scope(), run, row).await?;
    }
    if let Some(rows) = rest {
        for row in rows {
            sender.push(&mut session.scope(), run, row?).await?;
        }
    }
    Ok(())
}

/// Groups rows by shard and sends them in requests of bounded size, which the shards process in
/// parallel.
///
/// A `Window` limits the requests in flight to each shard. Responses are handled in request order, so
/// errors match those of serial execution. RETURNING rows keep the statement's order.
pub(crate) struct InsertSender {
    on_conflict: OnConflict,
    /// Set for clauses such as `DO UPDATE SET token = gen_random_uuid()`. A request carries one
    /// value of the expression, so it must contain one row.
    for_each_row: Option<BoundConflict>,
    pending: BTreeMap<ShardId, Batch<Row>>,
    runs: MemberRuns,
    windows: BTreeMap<ShardId, Window>,
    /// Dropping a future cancels its request. Until then, the shard starts no other request of the
    /// transaction.
    answers: FuturesOrdered<BoxFuture<'static, Answer>>,
    affected: u64,
    /// RETURNING rows, each with its position in the statement.
    returned: Vec<(usize, Row)>,
    /// The number of rows pushed so far.
    pushed: usize,
    retry: bool,
}

/// A shard's response, with the request's context.
struct Answer {
    shard: ShardId,
    context: RequestContext,
    /// For each write, its member and the positions of its rows.
    sent: Vec<(usize, Vec<usize>)>,
    outcomes: Result<Vec<WriteOutcome>, ShardError>,
}

impl InsertSender {
    pub fn new(on_conflict: OnConflict) -> InsertSender {
        InsertSender {
            on_conflict,
            for_each_row: None,
            pending: BTreeMap::new(),
            runs: MemberRuns::default(),
            windows: BTreeMap::new(),
            answers: FuturesOrdered::new(),
            affected: 0,
            returned: Vec::new(),
            pushed: 0,
            retry: false,
        }
    }

    pub async fn push(
        &mut self,
        scope: &mut Scope<'_>,
        run: &WriteRun,
        mut row: Row,
    ) -> Result<(), PgError> {
        let mut member = 0;
        if let Some(members) = &run.members {
            let Some(at) = members.route(run, &row)? else {
                self.await_answers(scope, run).await?;
                return Err(Box::pin(members.refuse(scope, run, &row)).await);
            };
            (member, row) = (at, members.get(at).own_row(row, None));
        }
        let own = self.runs.add(run, member, scope.transaction.as_ref());
        let shard = key::shard_of_row(&own.table, &row);
        let batch = self.pending.entry(shard).or_default();
        let rows = batch.push(member, row, run.returning);
        if run.returning {
            rows.places.push(self.pushed);
        }
        if self.pushed > 0
            && let Some(bound) = &self.for_each_row
        {
            self.on_conflict = conflict(bound, run);
        }
        self.pushed += 1;
        if batch.is_full() || self.for_each_row.is_some() {
            let batch = batch.take();
            self.send_rows(scope, run, shard, batch, Part::More).await?;
            if scope.has_many_checks(run) {
                self.await_answers(scope, run).await?;
                scope.run_remote_checks().await?;
            }
        }
        Ok(())
    }

    /// Sends a request. The shard may still be processing it on return.
    async fn send_rows(
        &mut self,
        scope: &mut Scope<'_>,
        run: &WriteRun,
        shard: ShardId,
        Batch { tables, bytes, .. }: Batch<Row>,
        part: Part,
    ) -> Result<(), PgError> {
        while self.windows.get(&shard).is_some_and(|it| !it.admits(bytes)) {
            self.next_answer(scope, run).await?;
        }
        let (mut ops, mut sent) = (Vec::new(), Vec::new());
        for (member, rows) in tables {
            let on_conflict = match &run.members {
                Some(members) => members.conflict(member, &self.on_conflict)?,
                None => self.on_conflict.clone(),
            };
            let (own, op) =
                (self.runs.get(run, member), WriteOp::Insert { rows: rows.items, on_conflict });
            if part == Part::Only {
                let outcome = scope.send_request(own, shard, op, part).await?;
                self.add(run.outcome_of(member, outcome), rows.places);
                return Ok(());
            }
            ops.push((own, op));
            sent.push((member, rows.places));
        }
        // The checks for global keys need each answer before more of them accumulate.
        let may_queue = part == Part::More && !ops.iter().any(|it| it.0.has_global_index());
        let mut requests = scope.write_requests(shard, ops, part).await?;
        requests[0].context.is_queued = may_queue.then(Arc::default);
        let (context, client) = (requests[0].context.clone(), scope.gateway.shards.get(shard)?);
        self.windows.entry(shard).or_default().note_request(bytes, context.is_queued.clone());
        let deadlocks = scope.gateway.deadlocks.clone();
        self.answers.push_back(Box::pin(async move {
            let outcomes = deadlocks.watch(&context, write_to(&*client, requests)).await;
            Answer { shard, context, sent, outcomes }
        }));
        // On a transaction's first shard, a lock wait has no time limit. Lock nothing else
        // meanwhile, or two transactions could deadlock undetected.
        if !scope.transaction.as_ref().is_some_and(|it| it.touches_another(shard)) {
            return self.next_answer(scope, run).await;
        }
        // Polling starts the request.
        while let Poll::Ready(Some(answer)) = poll!(self.answers.next()) {
            self.take(scope, run, answer)?;
        }
        Ok(())
    }

    /// Returns the error of a request in flight, or else `later`, which a later row has caused.
    pub async fn first_error(
        &mut self,
        scope: &mut Scope<'_>,
        run: &WriteRun,
        later: PgError,
    ) -> PgError {
        // Only invalid values belong to a row. A cancellation or a retry must not wait.
        if !["22", "23"].iter().any(|class| later.code.0.starts_with(class)) {
            return later;
        }
        self.await_answers(scope, run).await.err().unwrap_or(later)
    }

    async fn await_answers(
        &mut self,
        scope: &mut Scope<'_>,
        run: &WriteRun,
    ) -> Result<(), PgError> {
        while !self.answers.is_empty() {
            self.next_answer(scope, run).await?;
        }
        Ok(())
    }

    async fn next_answer(&mut self, scope: &mut Scope<'_>, run: &WriteRun) -> Result<(), PgError> {
        match self.answers.next().await {
            Some(answer) => self.take(scope, run, answer),
            None => Err(PgError::internal("no shard request is in flight")),
        }
    }

    fn take(
        &mut self,
        scope: &mut Scope<'_>,
        run: &WriteRun,
        answer: Answer,
    ) -> Result<(), PgError> {
        let Answer { shard, context, sent, outcomes } = answer;
        self.windows.entry(shard).or_default().note_answer();
        if outcomes.is_err() {
            self.answers.clear();
        }
        let outcomes = outcomes.map_err(|error| scope.lock_error(shard, &context, error))?;
        for ((member, places), outcome) in sent.into_iter().zip(outcomes) {
            let outcome = scope.note_outcome(self.runs.get(run, member), shard, outcome);
            self.add(run.outcome_of(member, outcome), places);
        }
        Ok(())
    }

    fn add(&mut self, outcome: WriteOutcome, places: Vec<usize>) {
        match outcome {
            WriteOutcome::Done { affected, rows } => {
                self.affected += affected;
                let writes_all = matches!(self.on_conflict, OnConflict::Fail);
                let rows = places.into_iter().zip(rows);
                self.returned.extend(rows.filter(|(_, row)| writes_all || !row.is_empty()));
            }
            _ => self.retry = true,
        }
    }

    pub async fn finish(
        mut self,
        scope: &mut Scope<'_>,
        run: &WriteRun,
    ) -> Result<Attempt, PgError> {
        let mut pending = std::mem::take(&mut self.pending);
        let part = self.runs.keep_last(scope, run, &mut pending)?;
        for (shard, batch) in pending {
            self.send_rows(scope, run, shard, batch, part).await?;
        }
        self.await_answers(scope, run).await?;
        if self.retry {
            return Ok(Attempt::Retry);
        }
        self.returned.sort_unstable_by_key(|(place, _)| *place);
        let rows = self.returned.into_iter().map(|(_, row)| row).collect();
        Ok(Attempt::Done(Written { affected: self.affected, rows, lists: Vec::new() }))
    }
}

fn is_volatile(bound: &BoundConflict) -> bool {
    let BoundConflict::DoUpdate { assignments, predicate, .. } = bound else { return false };
    assignments.iter().map(|(_, value)| value).chain(predicate).any(scalar::is_volatile)
}

/// Converts the bound conflict clause to its form in shard requests.
fn conflict(bound: &BoundConflict, run: &WriteRun) -> OnConflict {
    match bound {
        BoundConflict::Fail => OnConflict::Fail,
        BoundConflict::DoNothing { arbiter } => OnConflict::DoNothing { arbiter: *arbiter },
        BoundConflict::DoUpdate { arbiter, assignments, predicate } => OnConflict::DoUpdate {
            arbiter: *arbiter,
            assignments: assignments.iter().map(|(at, it)| (*at, run.settle(it))).collect(),
            predicate: predicate.as_ref().map(|it| run.settle(it)),
            parameters: run.parameters.clone(),
        },
    }
}
