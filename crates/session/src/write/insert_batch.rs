//! Runs consecutive INSERTs of a pipeline as one write, so that they share the round trips for
//! sequence values and for constraints across shards (docs/adr/0050).

use std::sync::Arc;

use cortex_errors::PgError;
use cortex_functions::effects::Calls;
use cortex_planner::{
    bind::write::{BoundConflict, BoundInsert, BoundWrite, InsertSource},
    catalog::Catalog,
};
use cortex_shard_api::{
    Datum, ScalarExpr,
    client::{OnConflict, Row},
};

use super::{
    Attempt, InsertSender, defaults::RowMaker, returning::can_fail, table_lock::share_table,
    unbound_run, undo_from,
};
use crate::{
    catalog::transaction::RowChange,
    plans::plan::{Plan, PreparedPlan},
    session::{Session, sequence_cache::sequence_of},
};

/// An INSERT ... VALUES whose outcome does not depend on the rows of later statements.
pub(crate) struct PlainInsert<'a> {
    pub bound: &'a BoundInsert,
    pub rows: &'a [Vec<ScalarExpr>],
    parameters: &'a [Datum],
}

impl<'a> PlainInsert<'a> {
    pub fn of(plan: &'a PreparedPlan, parameters: &'a [Datum]) -> Option<PlainInsert<'a>> {
        let Plan::Write(write) = &*plan.plan else { return None };
        let BoundWrite::Insert(bound) = &write.bound else { return None };
        let InsertSource::Values(rows) = &bound.source else { return None };
        let has_effects = |it| sequence_of(it).is_none() && Calls::WithEffects.in_scalar(it);
        let is_plain = !plan.access.code.is_any()
            && plan.access.command.is_none()
            && matches!(bound.on_conflict, BoundConflict::Fail)
            && bound.policy_check.is_none()
            && !bound.returning.as_ref().is_some_and(can_fail)
            && !bound.table.descriptor.refers_to_itself()
            && !rows.iter().flatten().any(has_effects);
        is_plain.then_some(PlainInsert { bound, rows, parameters })
    }

    /// True if the shard of a row can rarely insert it alone.
    pub fn needs_other_shards(&self, catalog: &Catalog) -> bool {
        let table = &self.bound.table.descriptor;
        let mut sequences = self.rows.iter().flatten().filter_map(sequence_of);
        let is_uncached = |oid| catalog.sequences.get(&oid).is_some_and(|it| it.cache <= 1);
        table.global_indexes().next().is_some()
            || !table.shard_key().is_empty() && sequences.any(is_uncached)
    }
}

/// Returns the RETURNING rows of each insert, which must all have one table. Returns `None` if the
/// statements must run one by one, so that the right one waits or reports an error.
pub(crate) async fn insert_together(
    session: &mut Session,
    inserts: &[PlainInsert<'_>],
) -> Result<Option<Vec<Vec<Row>>>, PgError> {
    /// A second attempt would ignore a cancellation, or wait again for a shard.
    const FINAL: [&str; 2] = ["57", "58"];
    match share_table(session, &inserts[0].bound.table.descriptor, RowChange::Insert, false).await {
        Err(error) if error.is_stale => return Ok(None),
        shared => drop(shared?),
    }
    // A rollback to this point also releases the locks of the next mark.
    let (start, functions) =
        (session.ensure_transaction().begin_attempt(), session.functions.clone());
    let current_values = functions.current_values();
    functions.effects.begin(functions.effects.end());
    // A wait while later statements hold their locks could close a cycle that their order avoids.
    session.ensure_transaction().never_waits = true;
    let attempted = attempt(session, inserts).await;
    session.ensure_transaction().never_waits = false;
    match attempted {
        Ok(Some(returned)) => {
            functions.effects.settle(true);
            Ok(Some(returned))
        }
        Err(error) if !error.is_stale && FINAL.iter().any(|it| error.code.0.starts_with(it)) => {
            Err(error)
        }
        Ok(None) | Err(_) => {
            functions.effects.set_spare(functions.effects.end());
            functions.restore_current_values(current_values);
            undo_from(&session.gateway, session.transaction.as_mut(), start).await.map(|()| None)
        }
    }
}

async fn attempt(
    session: &mut Session,
    inserts: &[PlainInsert<'_>],
) -> Result<Option<Vec<Vec<Row>>>, PgError> {
    let table = &inserts[0].bound.table;
    session.refuse_in_read_only("INSERT")?;
    session.ensure_transaction().next_mark();
    session.functions.begin_write(table.descriptor.oid);
    let mut run = unbound_run(session, &session.catalog(), table);
    for returning in inserts.iter().filter_map(|it| it.bound.returning.as_ref()) {
        run.returning = true;
        run.unreturned = run.unreturned.except_inputs(&returning.exprs);
    }
    let exprs = Vec::from_iter(inserts.iter().flat_map(|it| it.rows).map(Vec::as_slice));
    let mut maker = RowMaker::new(&session.functions, exprs.into_iter()).await?;
    let mut sender = InsertSender::new(OnConflict::Fail);
    for insert in inserts {
        run.parameters = Arc::from(insert.parameters);
        for exprs in insert.rows {
            let row = maker.new_row(exprs, &[], &run)?;
            sender.push(&mut session.scope(), &run, row).await?;
        }
    }
    let Attempt::Done(written) = sender.finish(&mut session.scope(), &run).await? else {
        return Ok(None);
    };
    session.scope().run_remote_checks().await?;
    let (mut rows, mut returned) = (written.rows.iter(), Vec::new());
    for insert in inserts {
        let list = insert.bound.returning.as_ref().map_or(&[][..], |it| &it.exprs);
        let own = rows.by_ref().take(insert.rows.len());
        returned.push(own.map(|row| run.project(list, row)).collect::<Result<_, _>>()?);
    }
    Ok(Some(returned))
}
