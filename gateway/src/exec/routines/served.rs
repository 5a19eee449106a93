//! Runs a query whose plan calls the user's functions.
//!
//! A function needs the session, and DataFusion calls it synchronously. So the query runs in its
//! own task while the session serves its calls, and its rows are kept until it ends.

use std::{collections::BTreeSet, sync::Arc};

use cortex_functions::{
    registry::{RoutineCall, is_routine},
    session::{EvalContext, SessionFunctions, Stop},
};
use cortex_shard_api::{Datum, SqlType, ValueError, ValueErrorKind};
use futures::{TryStreamExt, future::BoxFuture};
use tokio::sync::{mpsc, oneshot};
use tokio_util::task::AbortOnDropHandle;

use super::call::call_function;
use crate::{
    cursor::KeptRows,
    error::PgError,
    exec::{
        plans::plan::QueryPlan,
        read::query::{Batches, QueryRun, copy_use, physical_plan},
        session::Session,
    },
    statement::RowSource,
    system_catalog::functions::wait_for,
};

/// A waiting query holds a thread, so it counts as this many levels of nesting.
const DEPTH_OF_QUERY: usize = 10;

type Request = (String, Vec<Datum>, oneshot::Sender<Datum>);

#[derive(Debug)]
struct Calls {
    session: Arc<dyn SessionFunctions>,
    requests: mpsc::UnboundedSender<Request>,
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
        if !is_routine(signature) {
            return self.session.call_until(signature, args, stop);
        }
        let (reply, answer) = oneshot::channel();
        // If the call fails, the session drops the request and reports the cause itself.
        let _ = self.requests.send((signature.to_owned(), args.to_vec(), reply));
        wait_for(answer, None, stop)
            .and_then(Result::ok)
            .ok_or_else(|| ValueError::new(ValueErrorKind::Internal, "the statement has ended"))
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
        let (sender, mut requests) = mpsc::unbounded_channel();
        let eval = EvalContext {
            session: Some(Arc::new(Calls {
                session: session.statement_functions(),
                requests: sender,
            })),
            ..session.eval_context()
        };
        let shards = (session.readers().clone(), BTreeSet::new());
        let run = QueryRun::new(
            &session.gateway,
            &session.settings,
            Arc::new(eval),
            session.read_base(),
            copy_use(session),
            shards,
        )?
        .with_parts_of(session);
        let (mut own, types, parameters) =
            (query.with_plan(query.bound.plan.clone()), types.to_vec(), parameters.to_vec());
        own.optimized = query.optimized.clone();
        let mut task = AbortOnDropHandle::new(session.gateway.queries.spawn(async move {
            let (mut batches, mut kept) = (
                run.stream(physical_plan(&run, &own, &types, &parameters).await?),
                KeptRows::default(),
            );
            while let Some(batch) = batches.try_next().await? {
                kept.push(batch)?;
            }
            Ok::<_, PgError>((kept, own.optimized.take()))
        }));
        let (kept, optimized) = loop {
            tokio::select! {
                Some((signature, args, reply)) = requests.recv() => {
                    let call = RoutineCall::of(&signature).ok_or_else(|| PgError::internal("invalid signature of a routine"))?;
                    session.routines.depth += DEPTH_OF_QUERY;
                    let value = call_function(session, &call, args).await;
                    session.routines.depth -= DEPTH_OF_QUERY;
                    let _ = reply.send(value?);
                }
                done = &mut task => break done.map_err(|_| PgError::internal("the query's worker panicked"))??,
            }
        };
        optimized.into_iter().for_each(|plan| _ = query.optimized.set(plan));
        match kept.into_source() {
            RowSource::Batches(batches) => Ok(batches),
            RowSource::Rows(_) => Err(PgError::internal("kept rows are not in batches")),
        }
    })
}
