//! Retries a single statement that lost a conflict above READ COMMITTED.
//!
//! The statement is its whole transaction and the client has seen none of its rows. So it can run
//! again on a new snapshot, and the client needs no retry loop.

use cortex_errors::{PgError, SqlState};
use cortex_session_api::statement::Execution;

use super::election::{Rerun, awaited_leader, run_when_led};
use crate::{session::Session, settings::Settings, write::RETRIES_MAX};

/// True if a new snapshot may avoid the error.
pub(crate) fn is_conflict(settings: &Settings, error: &PgError) -> bool {
    error.code == SqlState::SERIALIZATION_FAILURE && settings.modes().keeps_snapshot()
}

pub(crate) async fn run_after_conflict(
    session: &mut Session,
    run: Rerun<'_>,
    mut error: PgError,
) -> Result<Execution, PgError> {
    for _ in 0..RETRIES_MAX {
        session.rollback().await;
        match session.run_once(run.prepared, run.parameters.clone(), run.autocommit).await {
            Err(again) if awaited_leader(&session.gateway, &again).is_some() => {
                return run_when_led(session, run, again).await;
            }
            Err(again) if is_conflict(&session.settings, &again) => error = again,
            done => return done,
        }
    }
    Err(error)
}
