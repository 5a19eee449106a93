//! Sends the statements of a pipeline together.

use std::{collections::BTreeMap, sync::Arc};

use cortex_errors::PgError;
use cortex_functions::effects::Calls;
use cortex_planner::bind::write::{BoundConflict, BoundWrite, InsertSource};
use cortex_session_api::{
    parse::{Ast, Parsed},
    statement::{Execution, ParsedStatement, Prepared},
};
use cortex_shard_api::{Oid, ScalarExpr, ShardId};

use super::{
    batches::{Statements, inserts_across_shards, run_inserts, run_reads},
    effects::SequenceValues,
    message::SessionSettings,
    parts::{has_local_constraints, send_parts},
    route::{Target, calls_routines, can_travel, target},
    savepoints::{Savepoints, is_savepoint_command},
    send::{Call, Sent, is_due, send, usable_settings},
};
use crate::{
    plans::{
        plan::{Plan, PreparedPlan},
        prepare::{is_current, parameter_types, prepare_now, refreshed},
    },
    session::{Session, sequence_cache::sequence_of},
    transaction::delegated::Part,
};

/// For fewer statements, one request for each costs as much.
const SPREAD_MIN: usize = 3;

/// Binds a statement before its turn, if `run_ahead` may send it. An error is left to that turn.
pub(crate) fn prepare_ahead(
    session: &mut Session,
    statement: &ParsedStatement,
    parameter_oids: &[u32],
) -> Option<Arc<Prepared>> {
    let parsed = statement.ast.downcast_ref::<Parsed>()?;
    let catalog = session.catalog();
    let has_rows = parameter_oids.iter().any(|it| catalog.row_type_by_oid(*it).is_some());
    let is_passed = is_savepoint_command(&parsed.ast);
    if has_rows || !(is_passed || matches!(*parsed.ast, Ast::Sql(_) | Ast::Call(_))) {
        return None;
    }
    session.reclaim();
    usable_settings(session)?;
    let env = session.environment();
    let cached = session.recent.bound(statement, parameter_oids);
    let prepared =
        match cached.filter(|it| PreparedPlan::of(it).is_ok_and(|it| is_current(&env, it))) {
            Some(cached) => cached.clone(),
            None => {
                let types = parameter_types(parameter_oids, &catalog).ok()?;
                Arc::new(prepare_now(&env, parsed, types).ok()?)
            }
        };
    session.recent.keep_bound(statement, parameter_oids, &prepared);
    (is_passed || can_travel(&prepared, PreparedPlan::of(&prepared).ok()?)).then_some(prepared)
}

/// Runs the first statements of a pipeline together. `take_result` then returns their results.
/// `is_whole` is true if they are a whole implicit transaction.
pub(crate) async fn run_ahead(
    session: &mut Session,
    statements: &Statements,
    is_whole: bool,
) -> Result<usize, PgError> {
    session.take_setting_changes()?;
    let Some(settings) = usable_settings(session) else { return Ok(0) };
    session.look_at_catalog();
    let mut results = run_reads(session, statements).await?;
    if results.is_empty() && !inserts_across_shards(session, statements) {
        results = delegate(session, statements, &settings, is_whole).await?;
    }
    if results.is_empty() {
        results = run_inserts(session, statements).await?;
    }
    let own = statements.iter().map(|it| it.0.clone());
    session.delegation.results = own.zip(results).collect();
    Ok(session.delegation.results.len())
}

/// Sends the first statements, as far as they have one shard or are independent writes.
async fn delegate(
    session: &mut Session,
    statements: &Statements,
    settings: &SessionSettings,
    is_whole: bool,
) -> Result<Vec<Sent>, PgError> {
    let (mut bound, mut shards) = (Vec::new(), Vec::new());
    let (mut may_spread, mut is_spread) = (!session.settings.refuses_several_shards(), false);
    let is_command = |it: &PreparedPlan| is_savepoint_command(&it.parsed.ast);
    let has_commands = statements.iter().any(|it| PreparedPlan::of(&it.0).is_ok_and(is_command));
    let mut savepoints = has_commands.then(Savepoints::default);
    for (prepared, parameters) in statements {
        // The statement reports an error when its turn comes.
        let Ok(prepared) = refreshed(&session.environment(), prepared) else { break };
        let plan = PreparedPlan::of(&prepared)?;
        if savepoints.as_mut().is_some_and(|it| !it.admit(session, plan)) {
            break;
        }
        if is_command(plan) {
            if is_spread || shards.is_empty() {
                break;
            }
            may_spread = false;
            bound.push(prepared);
            continue;
        }
        if !bound.last().is_some_and(|last| Arc::ptr_eq(last, &prepared)) {
            let may_send = can_travel(&prepared, plan)
                && plan.access.passes(&session.environment())
                && is_due(session, plan);
            may_spread = may_spread && is_independent(session, plan);
            if !may_send || is_spread && !may_spread {
                break;
            }
        }
        match target(session, plan, parameters).await {
            Target::Shard(shard) if shards.first().is_none_or(|it| *it == shard) => {
                shards.push(shard)
            }
            Target::Shard(shard) if may_spread => {
                is_spread = true;
                shards.push(shard);
            }
            Target::Any if !calls_routines(plan) && !may_spread => {}
            _ => break,
        }
        bound.push(prepared);
    }
    if shards.is_empty() || bound.len() < if is_spread { SPREAD_MIN } else { 2 } {
        return Ok(Vec::new());
    }
    let calls =
        Vec::from_iter(bound.iter().zip(statements).map(|(it, (_, values))| (it, &values[..])));
    session.begin_statement(&PreparedPlan::of(&bound[0])?.parsed.sql);
    session.advisory().check()?;
    if is_spread {
        return send_spread(session, &calls, &shards, settings).await;
    }
    let commits = is_whole && calls.len() == statements.len();
    let mut spare = session.functions.effects.end();
    let results = send(session, shards[0], &calls, (settings, &mut spare), commits).await?;
    session.functions.effects.set_spare(spare);
    Ok(results)
}

/// True for a write by key that may run before or after those on other shards.
fn is_independent(session: &Session, plan: &PreparedPlan) -> bool {
    let Plan::Write(write) = &*plan.plan else { return false };
    let exprs: Vec<&ScalarExpr> = match &write.bound {
        BoundWrite::Insert(insert) if let InsertSource::Values(rows) = &insert.source => {
            // A sequence without a cache must give each value when its statement runs.
            let catalog = session.catalog();
            let is_cached = |it| catalog.sequences.get(&it).is_some_and(|it| it.cache > 1);
            let others = rows.iter().flatten().filter(|it| !sequence_of(it).is_some_and(is_cached));
            let mut exprs = Vec::from_iter(others);
            if let BoundConflict::DoUpdate { assignments, predicate, .. } = &insert.on_conflict {
                exprs.extend(assignments.iter().map(|it| &it.1).chain(predicate));
            }
            exprs
        }
        BoundWrite::UpdateByKey(it) => {
            it.assignments.iter().map(|it| &it.1).chain(&it.predicate).collect()
        }
        BoundWrite::DeleteByKey(it) => it.predicate.iter().collect(),
        _ => return false,
    };
    !exprs.into_iter().any(|it| Calls::WithEffects.in_scalar(it))
        && !plan.access.code.is_any()
        && plan.access.command.is_none()
        && has_local_constraints(session, write.bound.table())
}

/// Returns the sequences of an independent write, once for each value and in their order.
fn sequences_of(plan: &Plan) -> Vec<Oid> {
    match plan {
        Plan::Write(write)
            if let BoundWrite::Insert(insert) = &write.bound
                && let InsertSource::Values(rows) = &insert.source =>
        {
            rows.iter().flatten().filter_map(sequence_of).collect()
        }
        _ => Vec::new(),
    }
}

/// Takes the sequence values of each statement from the session's cache. Returns `None` after an
/// error, which the statement then reports in its turn.
async fn take_values(session: &Session, calls: &[Call<'_>]) -> Option<Vec<SequenceValues>> {
    let (functions, catalog, mut all) = (&session.functions, session.catalog(), Vec::new());
    for (prepared, _) in calls {
        all.push(SequenceValues::new());
        for oid in sequences_of(&PreparedPlan::of(prepared).ok()?.plan) {
            let sequence = catalog.sequences.get(&oid)?;
            let value = match functions.effects.take_spare(oid) {
                None if functions.prefetch(sequence, 1).await.is_ok() => {
                    functions.sequence_cache.lock().take(sequence)
                }
                spare => spare,
            };
            let Some(value) = value else {
                functions.effects.set_spare([all.concat(), functions.effects.end()].concat());
                return None;
            };
            all.last_mut()?.push((oid, value));
        }
    }
    Some(all)
}

/// Sends each statement to its shard. Returns the results in their order, up to the first error.
async fn send_spread(
    session: &mut Session,
    calls: &[Call<'_>],
    shards: &[ShardId],
    settings: &SessionSettings,
) -> Result<Vec<Sent>, PgError> {
    let mut by_shard: BTreeMap<ShardId, Vec<Call<'_>>> = BTreeMap::new();
    for (shard, call) in shards.iter().zip(calls) {
        by_shard.entry(*shard).or_default().push(*call);
    }
    let mut parts =
        Vec::from_iter(by_shard.iter().map(|(shard, it)| (*shard, Part::OfPipeline, &it[..])));
    // A refusal is recorded for the first statement.
    parts.sort_by_key(|it| it.0 != shards[0]);
    session.delegation.has_committed = false;
    let Some(values) = take_values(session, calls).await else { return Ok(Vec::new()) };
    let values_of = |shard| {
        let own = shards.iter().zip(&values).filter(|it| *it.0 == shard);
        own.flat_map(|it| it.1.iter().copied()).collect()
    };
    let Some(answers) = send_parts(session, &parts, settings, values_of).await? else {
        let effects = &session.functions.effects;
        effects.set_spare([values.concat(), effects.end()].concat());
        return Ok(Vec::new());
    };
    let sent = answers.into_iter().map(|it| Sent::all(it.results, it.error).into_iter());
    let mut sent = BTreeMap::from_iter(parts.iter().map(|it| it.0).zip(sent));
    let mut results = Vec::new();
    for result in shards.iter().map_while(|shard| sent.get_mut(shard)?.next()) {
        let has_failed = result.has_failed();
        results.push(result);
        if has_failed {
            break;
        }
    }
    for (sequence, value) in values[..results.len()].concat() {
        session.functions.note_sequence_value(sequence, value);
    }
    Ok(results)
}

/// Returns the result of a statement that `run_ahead` has run.
pub(crate) fn take_result(
    session: &mut Session,
    prepared: &Arc<Prepared>,
) -> Option<Result<Execution, PgError>> {
    let (expected, sent) = session.delegation.results.pop_front()?;
    if !Arc::ptr_eq(&expected, prepared) {
        return Some(Err(PgError::internal("a pipeline has run another statement")));
    }
    if session.delegation.has_committed {
        session.shield.settle();
    }
    Some(sent.deliver(session, prepared))
}
