//! Statements that met a shard between two leaders.
//!
//! A shard that hands over refuses writes for some milliseconds, and the process that ends behind it cuts what it still
//! answers. A statement that was the first of its transaction to write, and whose rows nobody has seen, has lost nothing then:
//! it waits for the new leader and runs again. Later ones get 40001, and their client runs the transaction again.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use cortex_shard_api::{Datum, ShardId, replica::ReplicaRole};
use tokio::time::timeout;

use crate::{
    error::{LOST_QUORUM_HINT, PgError, SqlState},
    exec::session::Session,
    statement::{Execution, Prepared},
};

/// A leader that hands over has a successor by then, or goes on itself.
const LEADER_WAIT: Duration = Duration::from_secs(10);

/// A leader that is not elected has handed over before its process ended. If none is there after this, it is dead, and who
/// takes over is for the operator to say.
const SUCCESSOR_WAIT: Duration = Duration::from_secs(1);

const POLL: Duration = Duration::from_millis(5);

/// A statement that may run again.
pub(crate) struct Rerun<'a> {
    pub prepared: &'a Arc<Prepared>,
    pub parameters: Arc<[Datum]>,
    pub autocommit: bool,
    /// It has begun the transaction that it ran in.
    pub is_alone: bool,
}

impl Session {
    /// Runs a statement again, as often as a shard that it needs is between two leaders.
    pub(crate) async fn run_when_led(
        &mut self,
        run: Rerun<'_>,
        mut error: PgError,
    ) -> Result<Execution, PgError> {
        let begun = Instant::now();
        while let Some(shard) = self.awaited_leader(&error) {
            if let Some(lost) = self.lost_quorum(shard) {
                return Err(lost);
            }
            let is_elected = self.gateway.store.cluster().elects(shard);
            let may_be_dead = error.leaderless.is_none() && !is_elected;
            let limit = if may_be_dead { SUCCESSOR_WAIT } else { LEADER_WAIT };
            let led = self.await_leader(shard);
            if !timeout(limit.saturating_sub(begun.elapsed()), led).await.unwrap_or(false) {
                if let Some(lost) = self.lost_quorum(shard) {
                    return Err(lost);
                }
                if may_be_dead {
                    break;
                }
                error.code = SqlState::SYSTEM_ERROR;
                error.hint = Some("SELECT cortex.promote(shard) makes a replica lead.".to_owned());
                break;
            }
            // A leader that is gone has nothing of it; the one that is there says so.
            if !self.take_back(run.is_alone).await {
                break;
            }
            match self.run_once(run.prepared, run.parameters.clone(), run.autocommit).await {
                Err(again) => error = again,
                done => return done,
            }
        }
        Err(error)
    }

    /// The shard that will have another leader, if that is all that was wrong.
    pub(crate) fn awaited_leader(&self, error: &PgError) -> Option<ShardId> {
        let has_others = |shard: &ShardId| self.gateway.store.cluster().is_replicated(*shard);
        error.leaderless.or_else(|| error.down.filter(has_others))
    }

    /// 58000 for a shard that cannot elect a leader.
    fn lost_quorum(&self, shard: ShardId) -> Option<PgError> {
        let message = self.gateway.store.cluster().lost_quorum(shard)?;
        Some(PgError::new(SqlState::SYSTEM_ERROR, message).with_hint(LOST_QUORUM_HINT))
    }

    /// Undoes what a statement did, which was the first to write. Nothing of what came before it in
    /// the transaction is lost: tables that it has made, settings, advisory locks.
    pub(crate) async fn take_back(&mut self, is_alone: bool) -> bool {
        match &mut self.transaction {
            Some(transaction) if !is_alone => transaction.begin_anew(&self.gateway.shards).await,
            Some(_) => {
                self.rollback().await;
                true
            }
            None => true,
        }
    }

    /// Waits until a shard has a leader; false if there can be none.
    async fn await_leader(&self, shard: ShardId) -> bool {
        loop {
            // One that says it leads may still refuse: it is not asked without a pause.
            tokio::time::sleep(POLL).await;
            if let Ok(client) = self.gateway.shards.get(shard)
                && let Ok(status) = client.replica_status().await
                && status.role == ReplicaRole::Leader
            {
                return true;
            }
            if self.gateway.store.cluster().missing_voters(shard).is_some() {
                return false;
            }
        }
    }
}
