//! Retries a read that has met the commit of a shard key change (docs/adr/0052).

use std::{collections::BTreeSet, time::Duration};

use cortex_cluster::{clock::now_micros, rekeys::Turn};
use cortex_errors::PgError;
use cortex_shard_api::{Oid, rekeys::Ticket};
use tokio::time::Instant;

use crate::{
    command::snapshot::open_snapshot,
    read::readers::read_leaders,
    session::Session,
    write::{RETRIES_MAX, concurrent_update},
};

/// The pause for a whole attempt. It is short, because the attempt may go on to wait for a row lock
/// of a paused transaction.
const ATTEMPT_PAUSE: Duration = Duration::from_millis(20);

/// The pause in which snapshots are opened. That waits for no row lock.
pub(crate) const OPENING_PAUSE_MAX: Duration = Duration::from_secs(1);

/// After a longer attempt, the next one is pinned at once.
const SLOW_ATTEMPT: Duration = Duration::from_secs(1);

/// A statement fails once it has exceeded both limits. No lock can keep a row in its place if it
/// moves on before each attempt has found it.
const PATIENT_RETRIES: usize = 5;
const PATIENCE: Duration = Duration::from_secs(15);

/// Counts retries against `PATIENT_RETRIES` and `PATIENCE`.
#[derive(Default)]
struct Patience {
    n_retries: usize,
    first_retry: Option<Instant>,
}

impl Patience {
    /// Counts a retry. Returns false once both limits are exceeded.
    fn allows_retry(&mut self) -> bool {
        self.n_retries += 1;
        let first = self.first_retry.get_or_insert_with(Instant::now);
        self.n_retries <= PATIENT_RETRIES || first.elapsed() < PATIENCE
    }
}

/// The retry state of a statement. Other transactions change no shard key while it has a pause.
///
/// The first retry runs in a pause. If that is too short, the next one is **pinned**: it opens its
/// snapshots on all shards in a pause, and may then take any time.
#[derive(Default)]
pub(crate) struct RekeyRetries {
    patience: Patience,
    latest_retry: Option<Instant>,
    is_pinned: bool,
    pause: Option<Turn>,
}

impl RekeyRetries {
    /// Returns true if the next attempt must call `begin_attempt`.
    pub fn is_pinned(&self) -> bool {
        self.is_pinned
    }

    /// Called once an attempt has its own snapshot in `Session::command`.
    pub async fn begin_attempt(&mut self, session: &mut Session) {
        if self.is_pinned || self.pause.is_some() && session.command.is_pinned {
            self.is_pinned = true;
            session.command.is_pinned = true;
            if self.pause.is_none() {
                self.pause = Box::pin(pause_rekeys(session, Ticket(0), OPENING_PAUSE_MAX)).await;
            }
            Box::pin(open_snapshot(&session.reads())).await;
            self.pause = None;
        }
    }

    /// Prepares another attempt after a rekey. Returns any other error. The failed attempt must be
    /// undone.
    pub async fn after(
        &mut self,
        session: &mut Session,
        mut error: PgError,
    ) -> Result<(), PgError> {
        if error.rekey.is_none() || !error.is_stale || session.gateway.is_delegate {
            return Err(error);
        }
        // Only the owner of a snapshot can replace it.
        if let Some(snapshot) = session.snapshot() {
            error.is_stale = snapshot.is_unsettled();
            return Err(error);
        }
        session.command.report_rekey(&error);
        if session.command.snapshot.is_some() {
            error.is_stale = false;
            return Err(error);
        }
        self.after_own(session, error).await
    }

    /// Like `after`, for the owner of the session's snapshot.
    pub async fn after_own(
        &mut self,
        session: &mut Session,
        mut error: PgError,
    ) -> Result<(), PgError> {
        self.is_pinned |= self.pause.take().is_some() || self.was_slow(session);
        self.latest_retry = Some(Instant::now());
        let may_retry = self.patience.allows_retry() && self.patience.n_retries <= RETRIES_MAX;
        let Some(met) = error.rekey.filter(|_| may_retry) else {
            error.is_stale = false;
            return Err(error);
        };
        let limit = if self.is_pinned { OPENING_PAUSE_MAX } else { ATTEMPT_PAUSE };
        self.pause = Box::pin(pause_rekeys(session, met, limit)).await;
        Ok(())
    }

    /// Prepares another attempt after a row has changed before it was locked. `ChangedRows` limits
    /// those attempts.
    pub fn after_change(&mut self, session: &Session) {
        if self.latest_retry.is_some() {
            // A fast attempt would lose the race for a moving row while it opens its snapshots.
            (self.is_pinned, self.pause) = (self.was_slow(session), None);
            self.latest_retry = Some(Instant::now());
        }
    }

    fn was_slow(&self, session: &Session) -> bool {
        let n_micros = || (now_micros() - session.reads().statement_micros).unsigned_abs();
        let time =
            self.latest_retry.map_or_else(|| Duration::from_micros(n_micros()), |it| it.elapsed());
        time > SLOW_ATTEMPT
    }
}

/// The attempts of a statement whose rows have changed before it locked them.
///
/// An attempt keeps its locks, so each gets further than the last. That is false for a row that
/// changes its shard key, and no read needs to meet those commits.
#[derive(Default)]
pub(crate) struct ChangedRows {
    patience: Patience,
    /// The horizon at which the latest retry began.
    horizon: Ticket,
}

impl ChangedRows {
    /// Prepares another attempt. Fails if rows of `tables` have kept moving for too long.
    pub async fn count(
        &mut self,
        session: &mut Session,
        tables: &BTreeSet<Oid>,
    ) -> Result<(), PgError> {
        let cluster = session.gateway.store.cluster().clone();
        let horizon = std::mem::replace(&mut self.horizon, cluster.rekey_horizon());
        if self.patience.allows_retry() {
            return Ok(());
        }
        let catalog = session.catalog();
        for table in tables.iter().filter_map(|it| catalog.tables.get(it)) {
            let can_move = !table.descriptor.shard_key().is_empty();
            if can_move && Box::pin(cluster.has_rekey_since(&table.descriptor, horizon)).await {
                return Err(concurrent_update());
            }
        }
        Ok(())
    }
}

/// Waits until the session's reads show all of the rekey `met`, and delays later rekeys by at most
/// `limit`.
pub(crate) async fn pause_rekeys(
    session: &mut Session,
    met: Ticket,
    limit: Duration,
) -> Option<Turn> {
    let (gateway, reads_followers) = (&session.gateway, session.reads().reads_followers());
    let pause = gateway.store.cluster().pause_rekeys(met, limit).await;
    if reads_followers && !gateway.followers.confirm(gateway.store.cluster()).await {
        read_leaders(session);
    }
    pause
}
