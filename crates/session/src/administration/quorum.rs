//! Rejects changes of a shard's replicas that could lose commits or stop the shard.

use cortex_cluster::{
    Cluster,
    promotion::{Asked, ask, not_now},
};
use cortex_errors::{PgError, client::LOST_QUORUM_HINT};
use cortex_shard_api::{
    ShardId,
    cluster::{MemberState, Members},
    ids::NodeId,
};

/// Fails with 55000 unless the leader and a majority of the voters are reachable, both with and
/// without `removed`. `action` names the change in the error.
pub(super) async fn check_quorum(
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
