//! Retries a read that has met the commit of a shard key change (docs/adr/0052).

use std::time::Duration;

use cortex_cluster::rekeys::Turn;
use cortex_errors::PgError;
use cortex_shard_api::rekeys::Ticket;

use crate::{
    command::{CommandState, snapshot::open_snapshot},
    plans::plan::Plan,
    session::{Session, shared::Gateway},
    write::RETRIES_MAX,
};

/// Each pause is this much longer than the one before, until the reads fit into it. The first is
/// short, because the statement may go on to wait for a row lock of a paused transaction.
const PAUSE_STEP: Duration = Duration::from_millis(20);

/// Most queries fit into their first pause.
const UNPINNED_ATTEMPTS: u32 = 2;

/// Opening snapshots waits for no row lock, so this pause can be long.
const OPENING_PAUSE_MAX: Duration = Duration::from_secs(1);

/// The retry state of a statement. Other transactions change no shard key while it has a pause.
#[derive(Default)]
pub(crate) struct RekeyRetries {
    n_retries: u32,
    pause: Option<Turn>,
}

impl RekeyRetries {
    pub fn has_retried(&self) -> bool {
        self.n_retries > 0
    }

    /// Returns true if the next attempt must open its snapshots first. The query reads its tables
    /// later than a pause lasts. A statement that locks rows needs new snapshots after each wait.
    pub fn pins(&self, plan: &Plan) -> bool {
        self.n_retries >= UNPINNED_ATTEMPTS && matches!(plan, Plan::Query(it) if !it.locks_rows())
    }

    /// Opens the snapshots of such an attempt, and ends the pause. Returns the state to restore.
    pub async fn pin(&mut self, session: &mut Session) -> CommandState {
        let cluster = session.gateway.store.cluster();
        self.pause = None;
        let _pause = cluster.pause_rekeys(Ticket(0), OPENING_PAUSE_MAX).await;
        let command = CommandState::of_routine(session, false);
        let outer = std::mem::replace(&mut session.command, command);
        open_snapshot(&session.reads()).await;
        outer
    }

    /// Prepares another attempt after a rekey. Returns any other error. The failed attempt must be
    /// undone.
    pub async fn after(
        &mut self,
        session: &mut Session,
        mut error: PgError,
    ) -> Result<(), PgError> {
        let Some(ticket) = error.rekey.filter(|_| error.is_stale && !session.gateway.is_delegate)
        else {
            return Err(error);
        };
        // Only the owner of a snapshot can replace it.
        if let Some(snapshot) = session.snapshot() {
            error.is_stale = snapshot.is_unsettled();
            return Err(error);
        }
        session.command.report_rekey(&error);
        if session.command.snapshot.is_some() || self.n_retries as usize == RETRIES_MAX {
            error.is_stale = false;
            return Err(error);
        }
        self.pause(&session.gateway, ticket).await;
        Ok(())
    }

    /// Waits for the end of a rekey, and delays later ones.
    pub async fn pause(&mut self, gateway: &Gateway, met: Ticket) {
        (self.n_retries, self.pause) = (self.n_retries + 1, None);
        let limit = PAUSE_STEP * self.n_retries;
        self.pause = Box::pin(gateway.store.cluster().pause_rekeys(met, limit)).await;
    }
}
