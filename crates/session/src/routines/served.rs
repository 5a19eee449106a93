//! Runs a query whose plan calls the user's functions.
//!
//! A function needs the session, and DataFusion calls it synchronously. So the query runs in its
//! own task while the session serves its calls. It makes no progress at any other time.

use std::{collections::BTreeSet, sync::Arc};

use arrow::record_batch::RecordBatch;
use cortex_errors::PgError;
use cortex_functions::{
    bounded::batch_bytes,
    failure::query_error,
    registry::RoutineCall,
    session::{EvalContext, SessionFunctions, Stop},
};
use cortex_limits::{Interrupt, Monitor};
use cortex_planner::operators::in_batches;
use cortex_session_api::{cursor::KeptRows, statement::RowSource};
use cortex_shard_api::{Datum, SqlType, ValueError, ValueErrorKind};
use cortex_system_catalog::functions::wait_for;
use datafusion::{execution::SendableRecordBatchStream, physical_plan::ExecutionPlan};
use futures::{TryStreamExt, future::BoxFuture};
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio_util::task::AbortOnDropHandle;

use super::call::call_function;
use crate::{
    command::{running, snapshot::open_everywhere, subplans::Subplans},
    plans::plan::QueryPlan,
    read::{
        query::{Batches, QueryRun, copy_use, physical_plan, start},
        subquery_cursors::SubqueryCursors,
    },
    session::Session,
};

/// A waiting query holds a thread, so it counts as this many levels of nesting.
pub(crate) const DEPTH_OF_QUERY: usize = 10;

type Request = (RoutineCall, Vec<Datum>, oneshot::Sender<Datum>);

/// The calls of all queries of a command. They share a queue, because a subplan can wait for a WITH
/// query that another query computes. Each entry blocks a thread, which limits the length.
#[derive(Debug)]
pub(crate) struct CallQueue {
    sender: mpsc::UnboundedSender<Request>,
    receiver: Mutex<mpsc::UnboundedReceiver<Request>>,
}

impl CallQueue {
    fn new() -> CallQueue {
        let (sender, receiver) = mpsc::unbounded_channel();
        CallQueue { sender, receiver: Mutex::new(receiver) }
    }

    async fn next(&self) -> Option<Request> {
        self.receiver.lock().await.recv().await
    }
}

#[derive(Debug)]
struct Calls {
    session: Arc<dyn SessionFunctions>,
    requests: mpsc::UnboundedSender<Request>,
    subplans: Subplans,
}

impl SessionFunctions for Calls {
    fn call(&self, signature: &str, args: &[Datum]) -> Result<Datum, ValueError> {
        self.call_until(signature, args, &Stop::default())
    }

    fn call_until(
        &self,
        signature: &str,
        args: &[Datum],
        stop: &Stop,
    ) -> Result<Datum, ValueError> {
        let Some(call) = RoutineCall::of(signature) else {
            return self.session.call_until(signature, args, stop);
        };
        let (requests, subplans, args) =
            (self.requests.clone(), self.subplans.clone(), args.to_vec());
        let answer = async move {
            let ask = |call, args| {
                let (reply, answer) = oneshot::channel();
                // If the call fails, the session drops the request and reports the cause itself.
                let _ = requests.send((call, args, reply));
                answer
            };
            subplans.cached(call, args, ask).await
        };
        wait_for(answer, None, stop)
            .and_then(Result::ok)
            .ok_or_else(|| ValueError::new(ValueErrorKind::Internal, "the statement has ended"))
    }
}

/// Stops work on another thread when the session no longer waits for it.
pub(super) struct StopOnDrop(pub Stop, pub Option<Arc<Monitor>>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.set();
        self.1.iter().for_each(|monitor| monitor.stop(Interrupt::Canceled));
    }
}

/// Runs a step of a query on the query runtime, and serves its calls until it ends.
async fn serve<T: Send + 'static>(
    session: &mut Session,
    run: &QueryRun,
    subqueries: &mut Option<SubqueryCursors>,
    step: BoxFuture<'static, Result<T, PgError>>,
) -> Result<T, PgError> {
    let (command, monitor) = (running(&session.command)?, run.monitor.clone());
    let queue = command.calls.get_or_init(CallQueue::new);
    let task = session.gateway.queries.spawn(async move { monitor.until_stopped(step).await });
    let mut task = AbortOnDropHandle::new(task);
    loop {
        let (call, args, reply) = tokio::select! {
            Some(request) = queue.next() => request,
            Some(request) = async { subqueries.as_mut()?.requests.recv().await } => {
                if let Some(cursors) = subqueries {
                    cursors.answer(session, request).await?;
                }
                continue;
            }
            done = &mut task => {
                return done.map_err(|_| PgError::internal("the query's worker panicked"))??;
            }
        };
        session.routines.depth += DEPTH_OF_QUERY;
        let value = call_function(session, &call, args).await;
        session.routines.depth -= DEPTH_OF_QUERY;
        let _ = reply.send(value?);
    }
}

/// A query that computes a batch only when the session asks for it.
pub(crate) struct ServedQuery {
    plan: Arc<dyn ExecutionPlan>,
    /// `None` before the first batch.
    batches: Option<SendableRecordBatchStream>,
    is_over: bool,
    run: Arc<QueryRun>,
    pub subqueries: Option<SubqueryCursors>,
    _stop: StopOnDrop,
}

impl ServedQuery {
    /// Plans the query, which may already call functions.
    pub fn new<'a>(
        session: &'a mut Session,
        query: &'a QueryPlan,
        types: &'a [SqlType],
        parameters: &'a [Datum],
    ) -> BoxFuture<'a, Result<ServedQuery, PgError>> {
        Box::pin(async move {
            if session.command.is_pinned && query.has_effects() {
                open_everywhere(&session.reads()).await;
            }
            let command = running(&session.command)?;
            let calls = Calls {
                session: session.statement_functions(),
                requests: command.calls.get_or_init(CallQueue::new).sender.clone(),
                subplans: command.subplans.clone(),
            };
            let eval = EvalContext { session: Some(Arc::new(calls)), ..session.eval_context() };
            let (stop, shards) = (eval.stop.clone(), (session.readers().clone(), BTreeSet::new()));
            let (base, copies) = (session.read_base(), copy_use(&session.reads()));
            let run = QueryRun::new(
                &session.gateway,
                &session.settings,
                Arc::new(eval),
                base,
                copies,
                shards,
            )?;
            let run = Arc::new(run.with_parts_of(&session.command));
            let stop = StopOnDrop(stop, Some(run.monitor.clone()));
            let mut own = query.with_plan(query.bound.plan.clone());
            own.optimized = query.optimized.clone();
            let (planning, types, parameters) = (run.clone(), types.to_vec(), parameters.to_vec());
            let step = Box::pin(async move {
                let plan = physical_plan(&planning, &own, &types, &parameters).await?;
                Ok((plan, own.optimized.take()))
            });
            let (plan, optimized) = serve(session, &run, &mut None, step).await?;
            optimized.into_iter().for_each(|plan| _ = query.optimized.set(plan));
            Ok(ServedQuery {
                plan,
                batches: None,
                is_over: false,
                run,
                subqueries: None,
                _stop: stop,
            })
        })
    }

    /// Takes the query's snapshots before its first row is needed.
    pub async fn open(&mut self, session: &mut Session) -> Result<(), PgError> {
        let step = Box::pin(start(self.plan.clone(), self.run.task()));
        self.batches = Some(serve(session, &self.run, &mut self.subqueries, step).await?);
        Ok(())
    }

    /// Returns the next batch. It has one row if computing a row has effects.
    pub fn next<'a>(
        &'a mut self,
        session: &'a mut Session,
    ) -> BoxFuture<'a, Result<Option<RecordBatch>, PgError>> {
        Box::pin(async move {
            if std::mem::replace(&mut self.is_over, true) {
                return Ok(None);
            }
            let (batches, plan, run) = (self.batches.take(), self.plan.clone(), self.run.clone());
            let step = Box::pin(async move {
                let mut batches = match batches {
                    Some(batches) => batches,
                    None => start(plan, run.task()).await?,
                };
                let batch = batches.try_next().await.map_err(query_error)?;
                // The batch passes from the query's memory account to the session's.
                let n_bytes = batch.as_ref().map_or(0, batch_bytes).cast_signed();
                cortex_limits::count_bytes(-n_bytes);
                Ok((batch, n_bytes, batches))
            });
            let (batch, n_bytes, batches) =
                serve(session, &self.run, &mut self.subqueries, step).await?;
            cortex_limits::count_bytes(n_bytes);
            (self.batches, self.is_over) = (Some(batches), batch.is_none());
            Ok(batch)
        })
    }

    /// Runs the query to its end, and returns its plan with the metrics of EXPLAIN ANALYZE.
    pub async fn analyze(
        mut self,
        session: &mut Session,
    ) -> Result<Arc<dyn ExecutionPlan>, PgError> {
        self.run.context.ask_for_reports();
        while self.next(session).await?.is_some() {}
        Ok(self.plan.clone())
    }

    /// Runs the query to its end, and returns its rows.
    async fn finish(mut self, session: &mut Session) -> Result<Batches, PgError> {
        self.plan = in_batches(self.plan.clone());
        let mut kept = KeptRows::default();
        while let Some(batch) = self.next(session).await? {
            kept.push(batch)?;
        }
        match kept.into_source() {
            RowSource::Batches(batches) => Ok(batches),
            RowSource::Rows(_) => Err(PgError::internal("kept rows are not in batches")),
        }
    }
}

/// Runs a query to its end, and returns its rows.
pub(crate) fn served_rows<'a>(
    session: &'a mut Session,
    query: &'a QueryPlan,
    types: &'a [SqlType],
    parameters: &'a [Datum],
) -> BoxFuture<'a, Result<Batches, PgError>> {
    Box::pin(async move {
        ServedQuery::new(session, query, types, parameters).await?.finish(session).await
    })
}
