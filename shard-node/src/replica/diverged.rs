//! Repair of a follower whose log has entries that its leader lacks.
//!
//! Uncommitted entries are truncated. Applied entries cannot be undone, so a replica that applied
//! them is rebuilt from a copy (`install`). That happens after an asynchronous or forced failover.

use cortex_shard_api::{
    LogIndex, ShardError,
    ids::NodeId,
    replica::{ReplicaRole, ReplicaStatus, common_end},
};

use crate::core::Core;

/// Returns the last entry that this replica shares with its leader.
///
/// Fails if the leader lacks entries of its own term. It wrote them itself, so it has lost data,
/// and this replica may have the only copy.
pub(crate) fn last_shared(core: &Core, leader: &ReplicaStatus) -> Result<LogIndex, ShardError> {
    if leader.role == ReplicaRole::Follower || leader.term < core.replica_state.term() {
        return Err(ShardError::NotLeader { shard: core.id });
    }
    let (end, incarnations) = (core.tail.flushed(), core.incarnations.all());
    let theirs = (&leader.openings[..], leader.progress.flushed.index);
    let shared = common_end((&incarnations, end.place.index), theirs).min(end.place.index);
    if shared < end.place.index && end.term >= leader.term {
        let reason = format!(
            "the leader lacks log entries {} to {} of its own term {}, so its data directory is \
             outdated or was replaced; this replica keeps its data",
            shared.0 + 1,
            end.place.index,
            leader.term
        );
        return Err(ShardError::Unavailable { shard: core.id, reason });
    }
    Ok(shared)
}

/// Truncates the entries that the leader lacks. Returns false if only a full copy can help.
pub(crate) fn truncate(
    core: &Core,
    node: NodeId,
    leader: &ReplicaStatus,
) -> Result<bool, ShardError> {
    let mut log = core.log_writer()?;
    if core.replica_state.role() != ReplicaRole::Follower {
        return Err(ShardError::Conflict { reason: "this replica becoming leader".to_owned() });
    }
    log.sync()?;
    let (shared, last) = (last_shared(core, leader)?, log.end().index);
    // A leader that was elected among voters that include this replica has every committed entry,
    // so the state cannot hold what it lacks. A forced failover gives no such guarantee.
    let voters = leader.electors.as_ref().or(leader.voters.as_ref());
    let is_voter = voters.is_some_and(|voters| voters.contains(&node));
    let may_be_applied =
        shared < core.tail.commit_index() || shared < core.tail.uncertain() && !is_voter;
    if shared == last || may_be_applied {
        return Ok(false);
    }
    if leader.term > core.tail.stored_term() {
        log.enter_term(leader.term, false)?;
    }
    log.truncate(shared)?;
    tracing::info!(shard = %core.id, first = shared.0 + 1, %last, "truncated uncommitted log entries");
    Ok(true)
}
