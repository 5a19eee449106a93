//! Runs statements on the row executor, and chooses which variant of a plan to try and where
//! (docs/adr/0019).
//!
//! If an attempt reaches its work limit or a value error, nothing has been sent to the client, and
//! DataFusion runs the statement instead.

pub(crate) mod compiled;
mod costed;
pub(crate) mod explain;
mod host;
mod in_shards;
mod rounds;
mod search;

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
};

use cortex_errors::{PgError, SqlState};
use cortex_functions::scalar;
use cortex_planner::rows::RowPlan;
use cortex_row_executor::{Halt, Options, Run, StepCounts, plan::Extent};
use cortex_shard_api::{
    Datum, ShardError, ShardId,
    client::{Key, Row},
    descriptor::Placement,
};

pub(crate) use self::compiled::CostedPlans;
use self::{
    compiled::{Compiled, Costed, SNAPSHOT_RUNS},
    costed::costed_plan,
    host::{InGateway, Stop, row_statement},
    in_shards::{first_shards, run_in_shards, sends_programs},
    rounds::run_in_rounds,
};
use super::{
    plans::plan::QueryPlan,
    read::{copies::nearest_copy, locking::RECHECKS_MAX},
    session::Session,
    settings::RowExecutor,
    write::RETRIES_MAX,
};
use crate::{session::environment::Environment, settings::Settings};

/// What the rows of a query are needed for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Statement,
    Explain,
    /// A write that the shards can also run themselves, in one round trip.
    BulkWrite,
}

/// The plans that one execution tries.
struct Attempts<'q> {
    fixed: &'q Compiled,
    costed: Option<Arc<Costed>>,
}

impl Attempts<'_> {
    /// Returns the plan and the variant of an attempt, counted from 0.
    fn get(&self, number: usize) -> Option<(&Compiled, usize)> {
        match (&self.costed, number) {
            (Some(costed), 0) => Some((&costed.compiled, 0)),
            (Some(costed), _) => Some((self.fixed, *costed.fallbacks.get(number - 1)?)),
            (None, _) => (number < self.fixed.backoffs.len()).then_some((self.fixed, number)),
        }
    }
}

/// The result of the variant that has answered a statement.
struct Answer {
    rows: Vec<Row>,
    /// See `Attempts::get`.
    attempt: usize,
    counts: StepCounts,
}

/// Returns the plans that the row executor would try.
fn row_attempts<'q>(
    env: &Environment<'_>,
    query: &'q QueryPlan,
    parameters: &[Datum],
) -> Option<Attempts<'q>> {
    let mode = env.settings.row_executor();
    let fixed = query.rows.as_ref().filter(|_| mode != RowExecutor::Off)?;
    let costed = costed_plan(env, query.costed.as_ref()?, &fixed.plan, parameters);
    let first = costed.as_ref().map_or(fixed, |it| &it.compiled);
    let is_tried = first.plan.is_promising || mode == RowExecutor::Always;
    is_tried.then_some(Attempts { fixed, costed })
}

/// Returns the rows of a query, or `None` if DataFusion has to run it. The rows of an UPDATE or
/// DELETE begin with the row key and the version.
pub(crate) async fn try_rows(
    session: &mut Session,
    query: &QueryPlan,
    parameters: &[Datum],
    purpose: Purpose,
) -> Result<Option<Vec<Row>>, PgError> {
    let Some(attempts) = row_attempts(&session.environment(), query, parameters) else {
        return Ok(None);
    };
    if query.locks_rows() {
        session.refuse_in_read_only("SELECT FOR UPDATE")?;
        session.ensure_transaction();
    }
    // Boxed, so that the futures of all other statements stay small.
    let answer = Box::pin(run_variants(session, &attempts, parameters, purpose)).await?;
    if answer.is_some() {
        session.gateway.counters.count_fast_statement();
    }
    Ok(answer.map(|answer| answer.rows))
}

/// Lists the tables of a query that DataFusion runs in `cortex.problems`, if a search then sorts.
pub(crate) fn note_fallback(session: &Session, query: &QueryPlan) {
    if query.search_warning.is_some() {
        for table in query.tables_read() {
            session.gateway.monitoring.note_sorted_search(*table);
        }
    }
}

/// Returns the only shard that a variant of the query reads first, apart from reference tables.
pub(crate) async fn shard_of_query(
    session: &mut Session,
    query: &QueryPlan,
    parameters: &[Datum],
) -> Option<ShardId> {
    first_shard(session, &query.rows.as_ref()?.plan, parameters).await
}

async fn first_shard(
    session: &mut Session,
    plan: &RowPlan,
    parameters: &[Datum],
) -> Option<ShardId> {
    // The constants of a plan with effects must be evaluated only once.
    if plan.constants.iter().any(|it| scalar::is_volatile(&it.1) || scalar::calls_routine(&it.1)) {
        return None;
    }
    for block in &plan.variants {
        if block.first_table().is_some_and(|it| it.table.primary_copy().is_none())
            && let Some([shard]) =
                first_shards(session, (plan, block), parameters, None).await.as_deref()
        {
            return Some(*shard);
        }
    }
    None
}

/// Returns the ranges of row keys on each shard, if they alone select the rows of a query.
pub(crate) async fn key_ranges(
    session: &mut Session,
    query: &QueryPlan,
    parameters: &[Datum],
) -> Option<BTreeMap<ShardId, Vec<(Key, Key)>>> {
    let plan = &query.rows.as_ref().filter(|_| !query.has_effects())?.plan;
    let statement = row_statement(&session.environment(), plan, parameters).ok()?;
    Run::new(&mut InGateway::new(session, plan), statement, Options::default())
        .key_ranges(plan.variants.first()?)
        .await
}

async fn run_variants(
    session: &mut Session,
    attempts: &Attempts<'_>,
    parameters: &[Datum],
    purpose: Purpose,
) -> Result<Option<Answer>, PgError> {
    for attempt in 0.. {
        let Some((compiled, variant)) = attempts.get(attempt) else { break };
        let plan = &compiled.plan;
        let backoff = &compiled.backoffs[variant];
        if !backoff.is_due() {
            continue;
        }
        let has_rounds = purpose != Purpose::Explain && needs_rounds(session, plan);
        let run = run_variant(session, compiled, variant, parameters, (purpose, has_rounds));
        let result = cortex_cluster::scattered(run).await;
        backoff.record(matches!(result, Err(Stop::TooLarge)));
        match result {
            Ok((rows, counts)) => return Ok(Some(Answer { rows, attempt, counts })),
            Err(Stop::TooLarge) => {}
            Err(Stop::Failed(error))
                if error.down.is_none() || !can_avoid_shard(&session.settings, plan) =>
            {
                return Err(*error);
            }
            Err(_) => break,
        }
    }
    Ok(None)
}

/// True if DataFusion may answer although a shard that the plan needs is down: it can read
/// another copy of a reference table, prune more ranges, or return a partial result.
fn can_avoid_shard(settings: &Settings, plan: &RowPlan) -> bool {
    settings.allows_partial_reads()
        || plan.tables.iter().any(|table| {
            matches!(table.placement, Placement::Reference(_) | Placement::Range { .. })
        })
}

/// True if the plan has lookups in other processes, and nothing shows that it reads ahead. Each
/// round would repeat the calls of users' functions.
fn needs_rounds(session: &Session, plan: &RowPlan) -> bool {
    (plan.tables.len() > 1 || plan.tables.iter().any(|it| !it.shard_key().is_empty()))
        && !plan.has_calls
        && session.observed.is_none()
        && !session.gateway.is_delegate
        && session.gateway.store.cluster().has_shard_processes()
}

/// Runs one variant until no row changes before it is locked.
async fn run_variant(
    session: &mut Session,
    Compiled { plan, n_with_snapshots, programs, .. }: &Compiled,
    variant: usize,
    parameters: &[Datum],
    (purpose, has_rounds): (Purpose, bool),
) -> Result<(Vec<Row>, StepCounts), Stop> {
    let (block, explains) = (&plan.variants[variant], purpose == Purpose::Explain);
    let mut options = Options {
        opens_snapshots: n_with_snapshots.load(Ordering::Relaxed) > 0,
        explains,
        explains_batches: explains && plan.has_search && needs_rounds(session, plan),
        is_forced: session.settings.row_executor() == RowExecutor::Always,
        ..Options::default()
    };
    if let Some(table) = plan.tables.iter().find(|it| it.primary_copy().is_some()) {
        // A snapshot keeps its first copy, so that must not be a guess.
        if session.snapshot().is_some()
            && let Some(shard) = Box::pin(first_shard(session, plan, parameters)).await
        {
            session.functions.note_shard(shard);
        }
        options.copies_on = Box::pin(nearest_copy(&session.reads(), table, &[])).await;
    }
    let saves_requests = options.opens_snapshots || block.grouping.is_some();
    if saves_requests && !explains && sends_programs(&session.reads(), plan) {
        let sent = run_in_shards(session, (plan, block, &programs[variant]), parameters, options);
        if let Some(rows) = Box::pin(sent).await? {
            return Ok((rows, StepCounts::new()));
        }
    }
    let (mut n_retries, mut met_rekey) = (0, None);
    while n_retries < RETRIES_MAX {
        options.skips_changed = n_retries >= RECHECKS_MAX;
        let mut statement = row_statement(&session.environment(), plan, parameters)?;
        statement.base.rekey_check.take_if(|_| met_rekey.is_some());
        // Other readers check their replica when they open a snapshot, and a search cannot open
        // one.
        statement.base.opens_lazily = session.readers.is_none() && !plan.has_search;
        let mut host = InGateway::after(session, plan, met_rekey.clone());
        let (rows, counts) = if has_rounds && options.opens_snapshots && met_rekey.is_none() {
            let rows = run_in_rounds(&mut host, statement, (block, plan.has_effects), options);
            (Box::pin(rows).await, StepCounts::new())
        } else {
            let mut run = Run::new(&mut host, statement, options);
            let rows = run.rows(block, plan.has_effects).await;
            (rows.map(|rows| (rows, run.has_revisited())), run.into_counts())
        };
        match rows {
            Ok((rows, has_revisited)) => {
                // A plan that runs in a shard has no locks and no effects, so it can safely run again.
                if options.opens_snapshots && plan.runs_in_shard {
                    let n_left = n_with_snapshots.load(Ordering::Relaxed).saturating_sub(1);
                    let n_left = if has_revisited { SNAPSHOT_RUNS } else { n_left };
                    n_with_snapshots.store(n_left, Ordering::Relaxed);
                }
                return Ok((rows, counts));
            }
            // Each further page would take as many round trips as the whole write.
            Err(Halt::NeedsSnapshots)
                if purpose == Purpose::BulkWrite
                    && plan.tables.len() == 1
                    && block.first_table().is_some_and(|it| it.extent == Extent::Whole) =>
            {
                return Err(Stop::TooLarge);
            }
            Err(Halt::NeedsSnapshots) => {
                n_with_snapshots.store(SNAPSHOT_RUNS, Ordering::Relaxed);
                options.opens_snapshots = true;
            }
            Err(Halt::Changed) => n_retries += 1,
            // A plan that stays on one shard need not wait for the rekey's other shards.
            Err(Halt::Shard(error))
                if matches!(*error, ShardError::Rekeyed { .. }) && met_rekey.is_none() =>
            {
                met_rekey = Some(PgError::from(*error));
            }
            Err(halt) => return Err(host.stop(halt)),
        }
    }
    let message = "could not serialize access due to concurrent update";
    Err(PgError::new(SqlState::SERIALIZATION_FAILURE, message).into())
}
