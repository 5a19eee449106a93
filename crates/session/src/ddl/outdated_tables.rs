//! Rewrites a temporary table before its next use, after another session has changed one of its
//! types or functions. That session could not reach the rows.

use std::collections::BTreeSet;

use cortex_errors::PgError;
use cortex_planner::bind::ddl::DdlCommand;
use cortex_session_api::parse::Ast;
use cortex_shard_api::Oid;

use super::{Change, apply};
use crate::{
    plans::plan::{Plan, PreparedPlan},
    retry::schema_change::tables_of,
    session::{Session, environment::Environment},
};

/// Rewrites the outdated tables that a statement of the client may use.
pub(crate) async fn rewrite_outdated(
    session: &mut Session,
    plan: &PreparedPlan,
) -> Result<(), PgError> {
    let (below, is_in_transaction) = (session.shared_catalog(), session.transaction.is_some());
    // ROLLBACK must run in a failed transaction, and changes the objects itself.
    if matches!(*plan.parsed.ast, Ast::Transaction(_)) {
        return Ok(());
    }
    session.temporary.advance_to(below.clone(), is_in_transaction);
    let tables = if may_use_any_table(plan) {
        session.temporary.outdated(below)
    } else {
        outdated_in(&session.environment(), plan)
    };
    for table in tables {
        let outcome = apply(session, Change::Outdated(table)).await.map_err(|error| {
            error.with_hint("Another session has changed a type or function of a temporary table. Undo that change, or drop the table.")
        })?;
        session.notices.extend(outcome.notices);
        if !is_in_transaction {
            session.commit().await?;
        }
    }
    Ok(())
}

/// Fails with 40001 if a table has become outdated while the client's statement runs. A rewrite
/// would lose the writes of the enclosing statements.
pub(crate) fn refuse_outdated(env: &Environment<'_>, plan: &PreparedPlan) -> Result<(), PgError> {
    if !env.temporary.has_dependencies() || outdated_in(env, plan).is_empty() {
        return Ok(());
    }
    Err(PgError::schema_changed(
        "Another session has changed a type or function of a temporary table.",
    ))
}

/// True if the plan does not list the tables that the statement uses.
fn may_use_any_table(plan: &PreparedPlan) -> bool {
    match &*plan.plan {
        // DROP is the remedy if a rewrite fails.
        Plan::Ddl(commands) => !matches!(commands[..], [DdlCommand::Drop(_)]),
        Plan::Declare(_) | Plan::Call(_) | Plan::Explain(_) => true,
        // RETURNING can have subqueries.
        Plan::Parts(_) => true,
        Plan::Write(write) if write.bound.returning().is_some() => true,
        Plan::Utility => matches!(
            *plan.parsed.ast,
            Ast::Copy(_)
                | Ast::Do { .. }
                | Ast::Execute { .. }
                | Ast::Analyze(_)
                | Ast::Maintenance { .. }
                | Ast::ReindexInto { .. }
        ),
        _ => plan.access.code.is_any(),
    }
}

fn outdated_in(env: &Environment<'_>, plan: &PreparedPlan) -> BTreeSet<Oid> {
    let mut outdated = env.temporary.outdated(env.shared_catalog());
    if !outdated.is_empty() {
        let mut used = tables_of(env, &plan.plan);
        used.extend(plan.plan.tables_used());
        let subplans = plan.access.command.iter().flat_map(|it| &it.subplans);
        used.extend(subplans.flat_map(|it| it.query.tables_read()));
        // A row that is inserted into a partitioned table is routed by the bounds of all partitions.
        let catalog = env.catalog();
        let has_used_ancestor = |oid: &Oid| {
            let ancestors = catalog.tables.get(oid).map(|it| catalog.ancestors(it));
            ancestors.into_iter().flatten().any(|it| used.contains(&it.descriptor.oid))
        };
        outdated.retain(|it| used.contains(it) || has_used_ancestor(it));
    }
    outdated
}
