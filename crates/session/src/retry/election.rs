//! Retries statements that failed during a leader change.
//!
//! During a switchover a shard rejects writes for a few milliseconds, and the exiting process drops
//! its open requests. Nothing is lost if the statement was the first write of its transaction and
//! has sent no rows. Such a statement waits for the new leader and is retried. Later statements
//! fail with 40001, and the client retries the transaction.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use cortex_errors::{PgError, SqlState, client::LOST_QUORUM_HINT};
use cortex_session_api::statement::{Execution, Prepared};
use cortex_shard_api::{Datum, ShardId, replica::ReplicaRole};
use tokio::time::timeout;

use crate::{
    session::{Session, shared::Gateway},
    transaction::Transaction,
};

/// Within this time a switchover has completed, or the old leader has resumed.
pub(crate) const LEADER_WAIT: Duration = Duration::from_secs(10);

/// Without elections, a leader switches over before its process exits. If there is no leader after
/// this time, it has crashed, and the operator must choose the new leader.
pub(crate) const SUCCESSOR_WAIT: Duration = Duration::from_secs(1);

const POLL: Duration = Duration::from_millis(5);

/// A statement that may be retried.
pub(crate) struct Rerun<'a> {
    pub prepared: &'a Arc<Prepared>,
    pub parameters: Arc<[Datum]>,
    pub autocommit: bool,
    /// True if the statement began the transaction in which it ran.
    pub is_alone: bool,
}

/// Retries a statement for as long as a shard that it needs is changing its leader.
pub(crate) async fn run_when_led(
    session: &mut Session,
    run: Rerun<'_>,
    mut error: PgError,
) -> Result<Execution, PgError> {
    let begun = Instant::now();
    while let Some(shard) = awaited_leader(&session.gateway, &error) {
        if let Some(message) = session.gateway.store.cluster().lost_quorum(shard) {
            return Err(quorum_error(message));
        }
        let is_elected = session.gateway.store.cluster().elects(shard);
        let may_be_dead = error.leaderless.is_none() && !is_elected;
        let limit = if may_be_dead { SUCCESSOR_WAIT } else { LEADER_WAIT };
        let led = await_leader(&session.gateway, shard);
        if !timeout(limit.saturating_sub(begun.elapsed()), led).await.unwrap_or(false) {
            let cluster = session.gateway.store.cluster();
            let lost = match cluster.lost_quorum(shard) {
                None => Box::pin(cluster.observed_lost_quorum(&[shard])).await,
                lost => lost,
            };
            if let Some(message) = lost {
                return Err(quorum_error(message));
            }
            if may_be_dead {
                error.down = None;
                break;
            }
            (error.code, error.down) = (SqlState::SYSTEM_ERROR, None);
            let hint = match is_elected {
                true => "Retry after the election. cortex.problems shows what delays it.",
                false => "Promote a replica: SELECT cortex.promote(shard).",
            };
            error.hint = Some(hint.to_owned());
            break;
        }
        // A lost leader retains none of the statement's writes. A live leader confirms the
        // rollback.
        if !take_back(session, run.is_alone).await {
            break;
        }
        match session.run_once(run.prepared, run.parameters.clone(), run.autocommit).await {
            Err(again) => error = again,
            done => return done,
        }
    }
    Err(error)
}

/// Returns the shard whose leader is changing, if that is the only cause of the error.
pub(crate) fn awaited_leader(gateway: &Arc<Gateway>, error: &PgError) -> Option<ShardId> {
    let has_others = |shard: &ShardId| gateway.store.cluster().is_replicated(*shard);
    error.leaderless.or_else(|| error.down.filter(has_others))
}

/// Returns the 40001 error for an open transaction that met an unreachable leader, if another
/// replica can serve its retry. Without Raft, that is assumed only for a shard that it wrote.
pub(crate) fn failover_error(
    gateway: &Gateway,
    transaction: Option<&Transaction>,
    error: &PgError,
) -> Option<PgError> {
    let shard =
        error.down.filter(|it| *it != ShardId::META && error.code == SqlState::SYSTEM_ERROR)?;
    let (cluster, is_touched) = (gateway.store.cluster(), transaction?.touched().contains(&shard));
    let has_successor = match cluster.elects(shard) {
        true => cluster.missing_voters(shard).is_none(),
        false => is_touched,
    };
    (has_successor && cluster.is_replicated(shard)).then(|| {
        let message = format!("could not serialize access due to a failover of shard {shard}");
        PgError::new(SqlState::SERIALIZATION_FAILURE, message)
            .with_detail(error.message.clone())
            .with_hint("Retry the transaction.")
    })
}

/// Returns the 58000 error for a shard that cannot elect a leader.
fn quorum_error(message: String) -> PgError {
    PgError::new(SqlState::SYSTEM_ERROR, message).with_hint(LOST_QUORUM_HINT)
}

/// Rolls back a statement that was the first write of its transaction. The transaction keeps
/// its earlier state: created tables, settings and advisory locks.
pub(crate) async fn take_back(session: &mut Session, is_alone: bool) -> bool {
    match &mut session.transaction {
        Some(transaction) if !is_alone => transaction.restart(&session.gateway.shards).await,
        Some(_) => {
            session.rollback().await;
            true
        }
        None => true,
    }
}

/// Waits until a shard has a leader, or until a standby reaches any replica. Returns false if the
/// shard cannot get a leader.
async fn await_leader(gateway: &Arc<Gateway>, shard: ShardId) -> bool {
    loop {
        // A replica that reports itself as leader may still reject writes, so always pause
        // first.
        tokio::time::sleep(POLL).await;
        if let Ok(client) = gateway.shards.get(shard)
            && let Ok(status) = client.replica_status().await
            && (status.role == ReplicaRole::Leader || gateway.store.cluster().is_standby())
        {
            return true;
        }
        if gateway.store.cluster().missing_voters(shard).is_some() {
            return false;
        }
    }
}
