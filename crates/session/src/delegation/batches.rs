//! Runs the first statements of a pipeline together in the gateway, where no delegate can.

use std::sync::Arc;

use cortex_errors::PgError;
use cortex_functions::scalar;
use cortex_session_api::statement::Prepared;
use cortex_shard_api::{Datum, client::Row};

use super::{
    message::Tag,
    route::{Target, target},
    send::Sent,
};
use crate::{
    plans::{
        plan::{Plan, PreparedPlan},
        prepare::refreshed,
    },
    read::key_batch::read_together,
    session::Session,
    write::{
        insert_batch::{PlainInsert, insert_together},
        table_lock::share_read_tables,
    },
};

/// Reads by key take two round trips together, so they must change their shard more often.
const SHARD_RUNS_MIN: usize = 3;

/// So many reads decide whether a pipeline keeps changing its shard.
const ROUTED_MAX: usize = 8;

pub(super) type Statements = [(Arc<Prepared>, Vec<Datum>)];

/// Returns the current plans of the first statements that fit, and that the role may run.
fn leading(
    session: &Session,
    statements: &Statements,
    mut fits: impl FnMut(&PreparedPlan) -> bool,
) -> Vec<Arc<Prepared>> {
    let env = session.environment();
    let current = statements.iter().map_while(|it| refreshed(&env, &it.0).ok());
    let is_fit = |it: &Arc<Prepared>| {
        PreparedPlan::of(it).is_ok_and(|plan| {
            // Only a statement that runs alone converts its parameters to their domains.
            plan.access.declared.domains.is_empty() && fits(plan) && plan.access.passes(&env)
        })
    };
    current.take_while(is_fit).collect()
}

fn begin(session: &mut Session, first: &Prepared) -> Result<(), PgError> {
    session.ensure_transaction().has_read = true;
    session.begin_statement(&PreparedPlan::of(first)?.parsed.sql);
    session.delegation.has_committed = false;
    session.advisory().check()
}

/// True if `run_inserts` can run the first two statements, and a delegate would probably decline.
pub(super) fn inserts_across_shards(session: &Session, statements: &Statements) -> bool {
    let insert = |at: usize| PlainInsert::of(PreparedPlan::of(&statements.get(at)?.0).ok()?, &[]);
    let table = |it: PlainInsert<'_>| it.bound.table.descriptor.oid;
    let first = insert(0).filter(|it| it.needs_other_shards(&session.catalog())).map(table);
    first.is_some() && first == insert(1).map(table)
}

/// Runs the first statements, as far as they insert into one table.
pub(super) async fn run_inserts(
    session: &mut Session,
    statements: &Statements,
) -> Result<Vec<Sent>, PgError> {
    let mut table = None;
    let bound = leading(session, statements, |plan| {
        let own = PlainInsert::of(plan, &[]).map(|it| it.bound.table.descriptor.oid);
        own.is_some_and(|own| own == *table.get_or_insert(own))
    });
    let [first, _, ..] = &bound[..] else { return Ok(Vec::new()) };
    let mut inserts = Vec::new();
    for (prepared, (_, parameters)) in bound.iter().zip(statements) {
        inserts.extend(PlainInsert::of(PreparedPlan::of(prepared)?, parameters));
    }
    begin(session, first)?;
    let returned = Box::pin(insert_together(session, &inserts)).await?.unwrap_or_default();
    let result = |(rows, insert): (Vec<Row>, PlainInsert<'_>)| {
        let n_rows = insert.rows.len() as u64;
        let tag = match insert.bound.returning.as_ref().is_some_and(|it| it.is_requested) {
            true => Tag::Counted("INSERT 0".to_owned(), n_rows),
            false => Tag::Command(format!("INSERT 0 {n_rows}")),
        };
        Sent::done(tag, rows)
    };
    Ok(returned.into_iter().zip(inserts).map(result).collect())
}

/// Runs the first statements, as far as they read rows of several shards by key.
pub(super) async fn run_reads(
    session: &mut Session,
    statements: &Statements,
) -> Result<Vec<Sent>, PgError> {
    let mut shards = Vec::new();
    let routed = &statements[..statements.len().min(ROUTED_MAX)];
    let mut bound = leading(session, routed, is_key_read);
    for (prepared, (_, parameters)) in bound.iter().zip(routed) {
        if let Target::Shard(shard) = target(session, PreparedPlan::of(prepared)?, parameters).await
        {
            shards.push(shard);
        }
    }
    shards.dedup();
    if shards.len() < SHARD_RUNS_MIN || session.snapshot().is_some() {
        return Ok(Vec::new());
    }
    bound.extend(leading(session, &statements[bound.len()..], is_key_read));
    let mut reads = Vec::new();
    begin(session, &statements[0].0)?;
    (session.readers, session.observed) = (None, None);
    for (prepared, (_, parameters)) in bound.iter().zip(statements) {
        let plan = PreparedPlan::of(prepared)?;
        share_read_tables(&session.gateway, session.transaction.as_ref(), session.advisory(), plan);
        if let Plan::FastSelect(fast) = &*plan.plan {
            reads.push((fast, &parameters[..]));
        }
    }
    let results = Box::pin(read_together(&session.environment(), &reads)).await;
    Ok(results.into_iter().map(|rows| Sent::done(Tag::Select, rows)).collect())
}

fn is_key_read(plan: &PreparedPlan) -> bool {
    let Plan::FastSelect(fast) = &*plan.plan else { return false };
    let mut exprs = fast.key.iter().chain(&fast.projection).chain(&fast.predicate);
    fast.table.descriptor.primary_copy().is_none()
        && fast.table.family.is_none()
        && !plan.access.code.is_any()
        && plan.access.command.is_none()
        && !exprs.any(scalar::is_volatile)
}
