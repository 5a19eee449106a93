//! Rejects changes of a shard's replicas that could lose commits or stop the shard.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use cortex_errors::{PgError, client::LOST_QUORUM_HINT};
use cortex_shard_api::{
    ShardId,
    cluster::{MemberState, Members, ReplicaChange},
    ids::NodeId,
    replica::ConfirmRequest,
};

use crate::{
    Cluster,
    promotion::{Asked, POLL, ask, not_now},
    redundancy::defers_admission,
};

/// Time limit for a leader to adopt a new set of voters.
const VOTERS_WAIT: Duration = Duration::from_secs(10);

/// Time limit of one request for the confirmation of a majority.
const CONFIRM_WAIT: Duration = Duration::from_millis(500);

/// Fails with 55000 unless the leader and a majority of the voters are reachable, both with and
/// without `removed`. `action` names the change in the error.
pub async fn check_quorum(
    cluster: &Cluster,
    members: &Members,
    shard: ShardId,
    removed: Option<NodeId>,
    action: &str,
) -> Result<(), PgError> {
    // The members show a frozen process as up, so each replica is asked.
    let asked = ask(&|shard, address| cluster.replica(shard, address), members, shard).await?;
    let count = |without: Option<NodeId>| {
        let voters = asked.iter().filter(|it| it.replica.votes && Some(it.replica.node) != without);
        (voters.clone().filter_map(Asked::rank).count(), voters.count())
    };
    let ((n_reached, n_voters), (n_left_reached, n_left)) = (count(None), count(removed));
    // Of two voters, the leader has every commit, and the other cannot win an election.
    let (cause, hint) = if n_voters > 2 && 2 * n_reached <= n_voters {
        (format!("only {n_reached} of {n_voters} voters are reachable"), LOST_QUORUM_HINT)
    } else if asked.iter().any(|it| {
        it.replica.leads && (it.status.is_none() || it.replica.state == MemberState::Down)
    }) {
        let hint = "Restart the leader, wait for the election, or run cortex.promote first.";
        ("its leader is unreachable or stopped".to_owned(), hint)
    } else if n_left < n_voters && 2 * n_left_reached <= n_left {
        let hint = "Restart or remove the unreachable replicas first.";
        (format!("only {n_left_reached} of the {n_left} remaining voters are reachable"), hint)
    } else {
        return Ok(());
    };
    Err(not_now(format!("could not {action} of shard {shard}: {cause}")).with_hint(hint))
}

/// Returns the change that removes a replica, if the shard keeps its commits and its quorum.
pub async fn checked_removal(
    cluster: &Cluster,
    members: &Members,
    shard: ShardId,
    node: NodeId,
) -> Result<ReplicaChange, PgError> {
    let (change, voters) = (ReplicaChange::Remove(node), members.voters_of(shard));
    if let Some(n_wanted) = cluster.topology().map(|it| it.n_wanted(members, shard))
        && voters.len() <= n_wanted
        && members
            .replicas_of(shard)
            .any(|it| it.node == node && it.votes && !it.leads && it.state != MemberState::Down)
    {
        return Err(not_now(format!(
            "could not remove a replica of shard {shard}: the shard needs {n_wanted} voters"
        ))
        .with_hint("Add another replica first, or use cortex.decommission."));
    }
    let follows = members.replicas_of(shard).any(|it| it.node == node && !it.leads);
    if shard == ShardId::META || !follows {
        // The meta service checks these cases.
        return Ok(change);
    }
    // Under Raft, no commit depends on a replica without a vote.
    if voters.is_empty() || voters.contains(&node) {
        check_quorum(cluster, members, shard, Some(node), "remove a replica").await?;
    }
    if voters.len() > 2 && voters.contains(&node) {
        await_settled(cluster, shard).await?;
    }
    Ok(change.only_while(voters))
}

/// Waits until all live replicas are voters and the leader has adopted that set, or until the shard
/// has no voters. Returns early if the shard has no quorum.
pub async fn await_voters(cluster: &Cluster, shard: ShardId) -> Result<(), PgError> {
    let begun = Instant::now();
    while begun.elapsed() < VOTERS_WAIT {
        let members = cluster.fresh_members().await?;
        let votes = !members.voters_of(shard).is_empty();
        let are_in = members.replicas_of(shard).all(|it| it.votes || it.state != MemberState::Up)
            || defers_admission(&members.replicas, shard);
        let wanted = votes.then(|| others_voting(&members, shard));
        let is_done = (are_in || !votes) && counts_on(cluster, shard).await == wanted;
        if is_done || cluster.missing_voters(shard).is_some() {
            break;
        }
        tokio::time::sleep(10 * POLL).await;
    }
    Ok(())
}

fn others_voting(members: &Members, shard: ShardId) -> BTreeSet<NodeId> {
    let voting = members.replicas_of(shard).filter(|it| it.votes && !it.leads);
    voting.map(|it| it.node).collect()
}

/// Returns the other voters in the leader's current configuration.
async fn counts_on(cluster: &Cluster, shard: ShardId) -> Option<BTreeSet<NodeId>> {
    cluster.shards.get(shard).ok()?.replica_status().await.ok()?.voters
}

/// Waits until the leader has adopted the voters and a majority has all committed entries. Voters
/// change one at a time, so that consecutive majorities overlap.
async fn await_settled(cluster: &Cluster, shard: ShardId) -> Result<(), PgError> {
    let begun = Instant::now();
    while begun.elapsed() < VOTERS_WAIT {
        let members = cluster.fresh_members().await?;
        let others = others_voting(&members, shard);
        if counts_on(cluster, shard).await.as_ref() == Some(&others) {
            let confirm = ConfirmRequest::quorum(others.into_iter().collect(), CONFIRM_WAIT);
            if cluster.shards.get(shard)?.confirm(confirm).await? {
                return Ok(());
            }
        }
        tokio::time::sleep(10 * POLL).await;
    }
    Err(not_now(format!("shard {shard} has an unfinished change of its replicas"))
        .with_hint("Look for unreachable replicas in cortex.replicas."))
}
