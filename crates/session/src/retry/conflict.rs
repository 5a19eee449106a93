//! Retries a single statement that lost a conflict above READ COMMITTED, or that deadlocked on a
//! table with a global index.
//!
//! The statement is its whole transaction and the client has seen none of its rows. So it can run
//! again, and the client needs no retry loop.

use cortex_errors::{PgError, SqlState};
use cortex_session_api::statement::Execution;
use tokio::time::Instant;

use super::election::{Rerun, awaited_leader, run_when_led};
use crate::{
    plans::plan::{Plan, PreparedPlan},
    session::Session,
    write::RETRIES_MAX,
};

/// Deadlocks are retried for this multiple of `cortex.cross_shard_lock_timeout`.
const DEADLOCK_PATIENCE: u32 = 3;

/// True if another attempt may avoid the error.
pub(crate) fn is_conflict(session: &Session, plan: &Plan, error: &PgError) -> bool {
    if error.code == SqlState::DEADLOCK_DETECTED {
        // A global key is locked on each shard that gets its row, so two writers of a single row
        // can wait for each other.
        let catalog = session.catalog();
        let mut tables = plan.tables_used().into_iter().filter_map(|it| catalog.tables.get(&it));
        return tables.any(|it| it.descriptor.global_indexes().next().is_some());
    }
    error.code == SqlState::SERIALIZATION_FAILURE && session.settings.modes().keeps_snapshot()
}

pub(crate) async fn run_after_conflict(
    session: &mut Session,
    run: Rerun<'_>,
    mut error: PgError,
) -> Result<Execution, PgError> {
    let (plan, begun) = (&PreparedPlan::of(run.prepared)?.plan, Instant::now());
    let patience = session.settings.cross_shard_lock_timeout() * DEADLOCK_PATIENCE;
    for _ in 0..RETRIES_MAX {
        if error.code == SqlState::DEADLOCK_DETECTED && begun.elapsed() > patience {
            break;
        }
        session.rollback().await;
        match session.run_once(run.prepared, run.parameters.clone(), run.autocommit).await {
            Err(again) if awaited_leader(&session.gateway, &again).is_some() => {
                return run_when_led(session, run, again).await;
            }
            Err(again) if is_conflict(session, plan, &again) => error = again,
            done => return done,
        }
    }
    Err(error)
}
