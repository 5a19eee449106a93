//! Caches the plans of simple queries that differ only in their constants.
//!
//! Drivers that interpolate values (psycopg2, PHP) send `... WHERE id = 17`, then `... WHERE id =
//! 18`. From the second such query on, they share one plan with parameters in place of the
//! constants (`cortex_sql_parser::constants`). Only the constants are parsed again. The cache
//! stores plans that run without the analytic planner, which optimizes constants in ways that
//! parameters do not allow.
//!
//! Some plans have parameters only for the constants that have changed. ORMs query the catalogs for
//! one table after another, in long queries with many constants, which DataFusion plans. A plan of
//! the row executor may also need a constant, such as the `'ready'` that selects a partial index.
//!
//! A plan is cached only after `equivalence` has compared it with the plan of the statement as
//! written.

use std::{collections::BTreeSet, sync::Arc};

use cortex_functions::scalar::computes_of_parameters;
use cortex_planner::bind::write::BoundWrite;
use cortex_session_api::{
    parse,
    parse::{Ast, Constant, Parsed, Template},
    statement::Prepared,
};
use cortex_shard_api::{Datum, ScalarExpr, SqlType};

use super::{
    equivalence::Conversion,
    plan::{Plan, PreparedPlan},
    prepare::{is_current, prepare_now},
    repeated_queries::{CacheEntry, CachedPlan, Partial, TIMES, Types, changed, written},
};
use crate::{
    session::{Session, environment::Environment},
    settings::{PlanCache, Settings},
};

/// Returns the constants that are parameters, in order.
fn parameters<'t>(
    template: &'t Template,
    partial: Option<&'t Partial>,
) -> impl Iterator<Item = &'t Constant> {
    let constants = template.constants.iter().enumerate();
    constants
        .filter(move |(position, _)| partial.is_none_or(|it| it.open.contains(position)))
        .map(|(_, constant)| constant)
}

/// Returns the cached plan of a simple query, with its constants as parameter values.
pub(crate) fn repeated_query(
    session: &mut Session,
    text: &str,
) -> Option<(Arc<Prepared>, Vec<Datum>)> {
    let mode = session.settings.plan_cache();
    // A transaction's own catalog changes without a new version number.
    if session.ddl.is_some() || !session.settings.fast_path() || mode == PlanCache::Off {
        return None;
    }
    let template = parse::template(text)?;
    let kind = |constant: &Constant| (constant.ty, constant.written(text).starts_with('-'));
    let types: Types = template.constants.iter().map(kind).collect();
    let plan_cache_key = session.plan_cache_key();
    let (known, came_before) = session.repeated.look_up(&template, &types, text, plan_cache_key)?;
    let plan = match known.clone() {
        CacheEntry::Unfit => return None,
        CacheEntry::Once(_) if !came_before && mode == PlanCache::Auto => return None,
        CacheEntry::Plan(plan)
            if is_kept(&session.environment(), &plan.prepared) && plan.is_for(&template, text) =>
        {
            session.gateway.counters.count_reused_plan();
            plan
        }
        known => {
            let known = plan_again(&session.environment(), text, &template, &known)?;
            *session.repeated.look_up(&template, &types, text, plan_cache_key)?.0 = known.clone();
            let CacheEntry::Plan(plan) = known else { return None };
            let is_large = PreparedPlan::of(&plan.prepared).ok()?.plan.query().is_some();
            session.repeated.n_large_plans += usize::from(is_large);
            plan
        }
    };
    let constants = parameters(&template, plan.partial.as_ref());
    let values = plan.conversion.values(constants, text, &session.eval_context())?;
    Some((with_text(&plan.prepared, text)?, values))
}

fn is_kept(env: &Environment<'_>, prepared: &Prepared) -> bool {
    PreparedPlan::of(prepared).is_ok_and(|plan| is_current(env, plan))
}

/// Plans a query that was seen before. Returns `None` if the statement is invalid with these
/// constants, because later constants may be valid.
fn plan_again(
    env: &Environment<'_>,
    text: &str,
    template: &Template,
    known: &CacheEntry,
) -> Option<CacheEntry> {
    let exact = prepare_text(env, text, Vec::new())?;
    let plan = &*PreparedPlan::of(&exact).ok()?.plan;
    // `Conversion::prove` compares neither subplans nor the calls that a write defers.
    let access = &PreparedPlan::of(&exact).ok()?.access;
    if access.has_subplans() || access.code.is_row_wise {
        return Some(CacheEntry::Unfit);
    }
    let prove = |prepared: Prepared, partial: Option<Partial>| {
        let constants: Vec<&Constant> = parameters(template, partial.as_ref()).collect();
        let eval = env.eval_context();
        let conversion = Conversion::prove(&prepared, &exact, &constants, text, &eval)?;
        Some(CacheEntry::Plan(Arc::new(CachedPlan { prepared, conversion, partial })))
    };
    let for_all = || prove(plan_for_all(env, template)?, None);
    let for_some = || {
        let open = open_constants(env.settings, text, template, known)?;
        let prepared = plan_for_some(env, text, template, &open)?;
        prove(prepared, Some(Partial { written: written(template, text), open }))
    };
    let names_catalogs = text.contains("pg_") || text.contains("information_schema");
    let cached = match plan.query() {
        None => for_all(),
        Some(_) if plan.is_fast() => for_all().or_else(for_some),
        Some(_) => (names_catalogs && reads_only_catalogs(plan)).then(for_some).flatten(),
    };
    Some(cached.unwrap_or(CacheEntry::Unfit))
}

/// Returns the positions of the constants that become parameters in `plan_for_some`.
fn open_constants(
    settings: &Settings,
    text: &str,
    template: &Template,
    known: &CacheEntry,
) -> Option<BTreeSet<usize>> {
    match known {
        CacheEntry::Once(_) if settings.plan_cache() == PlanCache::Always => {
            Some((0..template.constants.len()).collect())
        }
        CacheEntry::Once(before) => Some(changed(before, template, text).collect()),
        CacheEntry::Plan(plan) => plan.partial.as_ref().map(|Partial { written, open }| {
            changed(written, template, text).chain(open.iter().copied()).collect()
        }),
        CacheEntry::Unfit => None,
    }
}

/// Returns a plan with parameters for the constants at the positions `open`.
fn plan_for_some(
    env: &Environment<'_>,
    text: &str,
    template: &Template,
    open: &BTreeSet<usize>,
) -> Option<Prepared> {
    let is_time = |constant: &Constant| {
        let value = constant.value(text).map(|value| value.to_ascii_lowercase());
        value.is_none_or(|value| TIMES.iter().any(|time| value.contains(time)))
    };
    if template.constants.iter().any(is_time) {
        return None;
    }
    let open: Vec<usize> = open.iter().copied().collect();
    let types = open.iter().map(|position| template.constants.get(*position)?.ty).collect();
    let prepared = prepare_text(env, &template.with_parameters(text, &open)?, types)?;
    let plan = &*PreparedPlan::of(&prepared).ok()?.plan;
    (reads_only_catalogs(plan) || plan.is_fast() && plan.query().is_some()).then_some(prepared)
}

fn prepare_text(
    env: &Environment<'_>,
    text: &str,
    types: Vec<Option<SqlType>>,
) -> Option<Prepared> {
    let statements = parse::parse(text, env.settings.language()).ok()?;
    let [parsed] = &statements[..] else { return None };
    if !matches!(*parsed.ast, Ast::Sql(_)) {
        return None;
    }
    prepare_now(env, parsed, types).ok()
}

/// Returns the fast plan of a query with parameters for all its constants.
fn plan_for_all(env: &Environment<'_>, template: &Template) -> Option<Prepared> {
    let types = template.constants.iter().map(|constant| constant.ty).collect();
    let prepared = prepare_text(env, &template.text, types)?;
    let plan = PreparedPlan::of(&prepared).ok()?;
    let is_fit = plan.plan.is_fast()
        && !computed_for_rows(&plan.plan).into_iter().any(computes_of_parameters);
    is_fit.then_some(prepared)
}

fn reads_only_catalogs(plan: &Plan) -> bool {
    matches!(plan, Plan::Query(query) if query.tables_read().is_empty())
}

/// Returns the plan with the original SQL string, which logs and other sessions show.
fn with_text(prepared: &Prepared, text: &str) -> Option<Arc<Prepared>> {
    let plan = PreparedPlan::of(prepared).ok()?;
    let parsed =
        Parsed { sql: text.trim_end().trim_end_matches(';').into(), ..plan.parsed.clone() };
    let plan = Arc::new(PreparedPlan { parsed, ..plan.clone() });
    Some(Arc::new(Prepared { plan, ..prepared.clone() }))
}

/// Returns the expressions that are evaluated only if there is a row. `1 / 0` fails without a row,
/// but `$1 / $2` would not.
fn computed_for_rows(plan: &Plan) -> Vec<&ScalarExpr> {
    match plan {
        Plan::FastSelect(fast) => fast.predicate.iter().chain(&fast.projection).collect(),
        Plan::FastSearch(search) => {
            search.fast.filter.iter().chain(&search.fast.projection).collect()
        }
        Plan::Write(write) => match &write.bound {
            BoundWrite::UpdateByKey(update) => {
                let assigned = update.assignments.iter().map(|(_, value)| value);
                update.predicate.iter().chain(assigned).collect()
            }
            BoundWrite::DeleteByKey(delete) => delete.predicate.iter().collect(),
            BoundWrite::Merge(_)
            | BoundWrite::Insert(_)
            | BoundWrite::Update(_)
            | BoundWrite::Delete(_) => Vec::new(),
        },
        _ => Vec::new(),
    }
}
