//! Chooses the statements to delegate, and their shard.
//!
//! The shard is a guess from the first shard key that a statement names. A wrong guess costs a
//! round trip, and never changes the result.

use std::time::Duration;

use cortex_errors::PgError;
use cortex_functions::scalar;
use cortex_planner::bind::write::{BoundWrite, InsertSource};
use cortex_planner::{route::named_shard, rows::RowPlan};
use cortex_session_api::{parse::Ast, statement::Prepared};
use cortex_shard_api::{
    Datum, ScalarExpr, ShardId, SqlType, TableDescriptor, descriptor::Placement, key,
};

use super::{Search, elsewhere};
use crate::{
    plans::{
        plan::{Plan, PreparedPlan, QueryPlan, WritePlan},
        repeated_queries::TIMES,
    },
    read::fast::primary_key,
    row_executor::shard_of_query,
    session::Session,
    write::{is_fast, parts::PartPlan},
};

/// A routine that computes longer before its first table stays in the gateway. A debug build is
/// many times slower, and must decide like a release build.
const SEARCH_TIME_MAX: Duration =
    Duration::from_millis(if cfg!(debug_assertions) { 2_000 } else { 100 });

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    Shard(ShardId),
    /// The statement reads only reference tables, or no table.
    Any,
    /// It needs several shards, or they are not known yet.
    Gateway,
}

/// The values of a statement's parameters, and their types.
type Parameters<'a> = (&'a [Datum], &'a [SqlType]);

/// True for the plans that only read and write rows.
pub(super) fn is_portable(plan: &PreparedPlan) -> bool {
    match &*plan.plan {
        Plan::FastRow(_)
        | Plan::FastSelect(_)
        | Plan::FastSearch(_)
        | Plan::Query(_)
        | Plan::Parts(_)
        | Plan::Call(_) => true,
        Plan::Write(write) => write.cursor.is_none(),
        Plan::Utility => runs_block(plan),
        Plan::Ddl(_)
        | Plan::Use(_)
        | Plan::Administration(_)
        | Plan::Declare(_)
        | Plan::Explain(_) => false,
    }
}

/// True for CALL and DO.
fn runs_block(plan: &PreparedPlan) -> bool {
    matches!(*plan.parsed.ast, Ast::Call(_) | Ast::Do { .. })
}

/// True if another process can bind the statement's text, and exchange its values.
pub(super) fn can_travel(prepared: &Prepared, plan: &PreparedPlan) -> bool {
    // Only the process that has made a record knows its fields.
    let is_plain = |ty: SqlType| ty.element().unwrap_or(ty) != SqlType::Record;
    let columns = prepared.columns.iter().flat_map(|it| it.iter()).map(|it| it.ty.ty);
    is_portable(plan)
        && prepared.rows.is_empty()
        && plan.access.declared.domains.is_empty()
        && prepared.parameters.iter().copied().chain(columns).all(is_plain)
        && !names_time(&plan.bound_sql)
}

/// A delegate keeps its plans, so it would freeze a constant such as `'now'`.
pub(crate) fn names_time(sql: &str) -> bool {
    // Any text between two quotes counts, because an apostrophe may be in a comment.
    let Some((quoted, _)) = sql.rsplit_once(['\'', '$']) else { return false };
    let quoted = quoted.split(['\'', '$']).skip(1);
    quoted.filter(|it| !it.contains([';', '%', '='])).any(|text| {
        text.split_inclusive(|it: char| !it.is_ascii_alphabetic()).any(|word| {
            let letters = word.trim_end_matches(|it: char| !it.is_ascii_alphabetic());
            !word.ends_with('(') && TIMES.iter().any(|it| it.eq_ignore_ascii_case(letters))
        })
    })
}

/// True if the gateway would need more than one round trip for the statement.
pub(super) fn takes_several_requests(plan: &PreparedPlan) -> bool {
    match &*plan.plan {
        _ if plan.access.code.is_any() || plan.access.command.is_some() => true,
        Plan::Query(query) => {
            // A row plan that needs the session cannot be sent as a program.
            let stays = |it: &RowPlan| it.is_promising && !it.runs_in_shard && !it.is_one_lookup;
            query.locks_rows() || query.rows.as_ref().is_some_and(|it| stays(&it.plan))
        }
        Plan::Write(write) => {
            // Only a write to one partition commits with its request.
            write.read().is_ok() || write.bound.table().family.is_some() && !is_fast(&write.bound)
        }
        Plan::Parts(_) => true,
        _ => runs_block(plan),
    }
}

/// True if the statement's routines may name a shard, although it does not.
pub(super) fn calls_routines(plan: &PreparedPlan) -> bool {
    plan.access.code.calls || runs_block(plan)
}

pub(super) async fn target(
    session: &mut Session,
    plan: &PreparedPlan,
    parameters: &[Datum],
) -> Target {
    let typed = (parameters, &plan.parameters[..]);
    match &*plan.plan {
        _ if runs_block(plan) => Target::Any,
        Plan::FastRow(_) => Target::Any,
        Plan::FastSelect(fast) => match fast.table.descriptor.placement {
            Placement::Reference(_) => Target::Any,
            _ => of_key(session, &fast.table.descriptor, &fast.key, parameters),
        },
        Plan::Query(query) => of_query(session, query, typed).await,
        Plan::Write(write) => of_write(session, write, typed).await,
        Plan::Parts(plan) => {
            for part in &plan.parts {
                let target = match part {
                    PartPlan::Write(write) => of_write(session, write, typed).await,
                    PartPlan::Query(query) => of_query(session, query, typed).await,
                };
                if let Target::Shard(_) = target {
                    return target;
                }
            }
            Target::Gateway
        }
        _ => Target::Gateway,
    }
}

async fn of_query(session: &mut Session, query: &QueryPlan, typed: Parameters<'_>) -> Target {
    let catalog = session.catalog();
    let tables = query.tables_read().iter().filter_map(|oid| catalog.tables.get(oid));
    let placements = tables.map(|it| &it.descriptor.placement);
    let mut placements = placements.filter(|it| !matches!(it, Placement::Reference(_)));
    let is_on = |it: &Placement, home| matches!(*it, Placement::Home(other) if other == home);
    match placements.next() {
        None if query.locks_rows() => Target::Gateway,
        None => Target::Any,
        Some(&Placement::Home(home)) => match placements.all(|it| is_on(it, home)) {
            true => Target::Shard(home),
            false => Target::Gateway,
        },
        Some(_) => Box::pin(shard_of_query(session, query, typed.0))
            .await
            .or_else(|| named_shard(&query.bound.plan, typed))
            .map_or(Target::Gateway, Target::Shard),
    }
}

async fn of_write(session: &mut Session, write: &WritePlan, typed: Parameters<'_>) -> Target {
    let (table, parameters) = (&write.bound.table().descriptor, typed.0);
    match (&table.placement, &write.bound) {
        // The second is a view with an INSTEAD OF trigger, which no shard stores.
        (Placement::Reference(_) | Placement::Home(ShardId::TEMPORARY), _) => Target::Gateway,
        (_, BoundWrite::UpdateByKey(update)) => of_key(session, table, &update.key, parameters),
        (_, BoundWrite::DeleteByKey(delete)) => of_key(session, table, &delete.key, parameters),
        (_, BoundWrite::Insert(insert)) if let InsertSource::Values(rows) = &insert.source => {
            let mut shards = rows.iter().map(|row| of_row(session, table, row, parameters));
            let first = shards.next().flatten().filter(|first| shards.all(|it| it == Some(*first)));
            first.map_or(Target::Gateway, Target::Shard)
        }
        (placement, _) => {
            let Ok(query) = write.read() else { return Target::Gateway };
            match (placement, of_query(session, query, typed).await) {
                (Placement::Home(home), Target::Any) => Target::Shard(*home),
                (Placement::Home(home), Target::Shard(read)) if read != *home => Target::Gateway,
                (_, Target::Any) => Target::Gateway,
                (_, target) => target,
            }
        }
    }
}

/// True if the gateway may evaluate an expression once more than the statement does.
fn is_repeatable(expr: &ScalarExpr) -> bool {
    !scalar::is_volatile(expr) && !scalar::calls_routine(expr)
}

fn of_key(
    session: &Session,
    table: &std::sync::Arc<TableDescriptor>,
    key: &[ScalarExpr],
    parameters: &[Datum],
) -> Target {
    if let Placement::Home(shard) = table.placement {
        return Target::Shard(shard);
    }
    let evaluate = || primary_key(key, parameters, &session.eval_context(), table);
    match key.iter().all(is_repeatable).then(evaluate) {
        Some(Ok(Some(key))) => Target::Shard(key::shard_of_key(table, &key)),
        _ => Target::Gateway,
    }
}

fn of_row(
    session: &Session,
    table: &TableDescriptor,
    exprs: &[ScalarExpr],
    parameters: &[Datum],
) -> Option<ShardId> {
    let (mut row, eval) = (vec![Datum::Null; exprs.len()], session.eval_context());
    for &at in table.shard_key() {
        let expr = exprs.get(at).filter(|it| is_repeatable(it))?;
        row[at] = scalar::evaluate(expr, &[], parameters, &eval).ok()?;
    }
    Some(key::shard_of_row(table, &row))
}

/// Ends the gateway's attempt at a call once a nested statement names a shard. Nothing but reads of
/// reference tables may precede that statement.
pub(crate) async fn before_nested(
    session: &mut Session,
    plan: &PreparedPlan,
    parameters: &[Datum],
) -> Result<(), PgError> {
    let Search::Since(begun) = session.delegation.search else { return Ok(()) };
    session.delegation.search = Search::Off;
    if begun.elapsed() > SEARCH_TIME_MAX || session.functions.effects.needs_gateway() {
        return Ok(());
    }
    match Box::pin(target(session, plan, parameters)).await {
        Target::Shard(shard) => {
            session.delegation.search = Search::Found(shard);
            return Err(elsewhere());
        }
        Target::Any => session.delegation.search = Search::Since(begun),
        Target::Gateway => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::names_time;

    #[test]
    fn only_constants_that_name_a_time_keep_a_statement_in_the_gateway() {
        assert!(names_time("UPDATE t SET at = 'now'"));
        assert!(names_time("UPDATE t SET at = $$Tomorrow 10:00$$"));
        assert!(!names_time("UPDATE t SET at = now(), state = 'unknown'"));
        assert!(!names_time("UPDATE t SET today = 1"));
        assert!(!names_time("RAISE 'now %', 1; -- now update\nUPDATE t SET a = ''"));
    }
}
