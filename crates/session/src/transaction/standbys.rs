//! Synchronous replication: implements `synchronous_commit` and `synchronous_standby_names`.
//!
//! A shard first commits durably, and other sessions may then see the commit. The client gets its
//! response once the configured number of followers have the commit. `shard_node::replica` tracks
//! the followers' progress.

use cortex_cluster::dependencies::Dependencies;
use cortex_errors::{PgError, SqlState};
use cortex_session_api::statement::Notice;
use cortex_shard_api::{ShardError, ShardId};
use futures::future::try_join_all;

use super::Block;
use crate::session::{
    Session,
    scope::{Scope, Unconfirmed},
};

impl Scope<'_> {
    /// Returns the confirmations that a commit on these shards will need. Called before the commit.
    pub fn to_confirm(&self, shards: impl IntoIterator<Item = ShardId>) -> Vec<Unconfirmed> {
        let Some(standbys) = self.settings.standbys() else { return Vec::new() };
        let of = |shard| {
            // If the shard no longer exists, the commit reports that.
            let connection = self.gateway.shards.client(shard).map_or(0, |it| it.connection());
            Unconfirmed { shard, connection, standbys: standbys.clone() }
        };
        let shards = shards.into_iter().filter(|shard| *shard != ShardId::TEMPORARY);
        shards.map(of).collect()
    }
}

/// Waits until the synchronous followers of a schema change respond. Nothing is committed yet, so
/// a cancellation rolls the transaction back.
pub(super) async fn await_before_publication(session: &mut Session) -> Result<(), PgError> {
    let transaction = session.transaction.as_mut().filter(|it| !it.failed);
    let ddl = session.ddl.as_ref().filter(|it| it.is_changed());
    let (Some(transaction), Some(ddl), Some(standbys)) =
        (transaction, ddl, session.settings.standbys())
    else {
        return Ok(());
    };
    transaction.block = Block::Implicit;
    let (store, txn) = (session.gateway.store.clone(), transaction.id);
    let dependencies =
        Dependencies::on(store.cluster(), transaction.touched() | &ddl.fenced_shards());
    let dependencies = dependencies.with_standbys(store.cluster(), Some(&standbys));
    session.show(|activity| activity.awaits_followers = true);
    let waited = dependencies.await_standbys(&store, txn).await;
    session.show(|activity| activity.awaits_followers = false);
    waited
}

/// Waits until the followers have confirmed the commits. A cancelled wait sends a warning.
pub(crate) async fn await_followers(session: &mut Session) -> Result<(), PgError> {
    if session.unconfirmed.is_empty() {
        return Ok(());
    }
    let unconfirmed = std::mem::take(&mut session.unconfirmed);
    let gateway = session.gateway.clone();
    let waits = unconfirmed.into_iter().map(async |commit: Unconfirmed| {
        let client = gateway.shards.client(commit.shard)?;
        loop {
            let is_confirmed = client.confirm(commit.standbys.request(commit.shard)).await?;
            if client.connection() != commit.connection {
                // The leader may have changed, and a new leader confirms only its own commits.
                return Err(ShardError::OutcomeUnknown { shard: commit.shard });
            }
            if is_confirmed {
                return Ok::<_, ShardError>(());
            }
        }
    });
    session.show(|activity| activity.awaits_followers = true);
    let (shield, cancel) = session.shield.raise_cancellable();
    let waited = cancel.run_until_cancelled(try_join_all(waits)).await;
    drop(shield);
    session.show(|activity| activity.awaits_followers = false);
    match waited {
        Some(Ok(_)) => Ok(()),
        None => {
            session.notices.extend([Notice {
                severity: "WARNING",
                code: SqlState::WARNING.0,
                message: "canceling wait for synchronous replication due to user request".into(),
                detail: Some(
                    "The transaction has already committed locally, but might not have been \
                     replicated to the standby."
                        .into(),
                ),
                hint: None,
            }]);
            Ok(())
        }
        Some(Err(error)) => Err(PgError::new(
            SqlState::STATEMENT_COMPLETION_UNKNOWN,
            "the transaction was committed, but may not have been replicated",
        )
        .with_detail(error.to_string())
        .with_hint(
            "If another replica is promoted now, it may lack the transaction. Read the \
             rows back before you run it again.",
        )),
    }
}
