//! Runs the locking subqueries of a cursor as cursors, whose rows the outer query requests.

use std::sync::Arc;

use cortex_errors::PgError;
use cortex_functions::failure::query_error;
use cortex_planner::query::locked_stream::{RowRequest, requesting_rows};
use cortex_session_api::{
    cursor::Cursor,
    statement::{Execution, Prepared},
};
use cortex_shard_api::{Datum, client::RequestContext};
use tokio::sync::mpsc;

use super::suspended::{SuspendedQuery, plans_of};
use crate::{
    plans::{
        plan::{Plan, PreparedPlan, QueryPlan},
        prepare::with_plan,
    },
    session::Session,
};

pub(crate) struct SubqueryCursors {
    pub requests: mpsc::Receiver<RowRequest>,
    cursors: Vec<Cursor>,
}

impl SubqueryCursors {
    pub async fn answer(
        &mut self,
        session: &mut Session,
        (position, reply): RowRequest,
    ) -> Result<(), PgError> {
        let cursor = &mut self.cursors[position];
        cursor.read_on(session, 1).await?;
        // A query that has ended needs no answer.
        let _ = reply.send(cursor.batch.take().map(|it| it.0));
        Ok(())
    }
}

/// Opens the subqueries and returns the outer query, unless that would read them whole.
pub(super) async fn open_over_cursors(
    session: &mut Session,
    prepared: &Prepared,
    parameters: &Arc<[Datum]>,
) -> Result<Option<Box<SuspendedQuery>>, PgError> {
    let (plan, query) = plans_of(prepared)?;
    let without_joins = query.without_joins.as_ref().and_then(|it| Some((it.0.query()?, &it.1)));
    let (query, access) = without_joins.unwrap_or((query, &plan.access));
    if !query.locked_per_row.is_empty()
        || access.command.iter().flat_map(|it| &it.subplans).any(|it| it.query.locks_rows())
        || !session.gateway.supports(RequestContext::COMMANDS_SINCE)
    {
        return Ok(None);
    }
    let (sender, requests) = mpsc::channel(1);
    let outer = requesting_rows(&query.bound.plan, &query.locked, &sender);
    let Some(outer) = outer.map_err(query_error)? else { return Ok(None) };
    session.require_gateway()?;
    let as_plan = |query| Arc::new(Plan::Query(Box::new(query)));
    let outer = PreparedPlan {
        plan: as_plan(query.with_plan(outer)),
        access: access.clone(),
        ..plan.clone()
    };
    let outer = Arc::new(Prepared { plan: Arc::new(outer), ..prepared.clone() });
    let mut cursors = Vec::new();
    for subquery in &query.locked {
        let mut bound = (*subquery.query).clone();
        if let Some(limited) = subquery.limited_by(&query.bound.plan) {
            (bound.plan, bound.shape) = (limited, None);
        }
        let inner = with_plan(&outer, as_plan(QueryPlan::new(bound)))?;
        let opened = super::locked_cursor::run_locked(session, &inner, parameters.clone(), 0);
        let Execution::Rows { columns, rows, tag } = opened.await? else {
            return Err(PgError::internal("a locking subquery has no rows"));
        };
        let mut cursor = Cursor::new(columns, rows, tag);
        cursor.suspended = session.routines.suspension.take();
        cursors.push(cursor);
    }
    let mut outer = SuspendedQuery::new(session, outer, parameters.clone(), None).await?;
    outer.subqueries = Some(SubqueryCursors { requests, cursors });
    Ok(Some(outer))
}
