//! Promotes a follower to leader of a shard.
//!
//! First the replicas promise a later term. So no commit that a replica has confirmed is lost, and
//! the old leader accepts no more. Then the meta shard records the new leader, and the processes
//! act on that record. A new leader of the meta shard itself is notified directly. The callers are
//! `cortex.promote` and the shutdown of a process.

use std::{sync::Arc, time::Duration};

use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{
    LogIndex, ShardError, ShardId,
    client::ShardClient,
    cluster::{MemberState, Members, MetaClient, Promotion, Replica, ReplicaChange},
    ids::{NodeId, Term},
    position::{LogPosition, POSITIONS_SINCE},
    replica::{LeaderSeen, ReplicaRole, ReplicaStatus, SILENCE_MIN},
    takeover::Takeover,
};
use futures::future::join_all;
use tokio::time::Instant;

use super::{
    catalog::{
        head::{Head, LOCKS_SINCE},
        missing,
        storage_hold::StorageHold,
    },
    dependencies, meta_keys,
    metas::next_epoch,
};

/// A replica that does not answer within this time counts as unreachable.
pub const ANSWER_WAIT: Duration = Duration::from_secs(2);

/// Longest pause of writers during a switchover.
const HAND_OVER_MAX: Duration = Duration::from_secs(10);

/// How long a promoted replica may take to start serving.
pub const LEAD_MAX: Duration = Duration::from_secs(10);

/// Terms that a forced promotion leaves to the unreachable majority, which may have elected
/// leaders.
const TERMS_SKIPPED: u64 = 1000;

pub const POLL: Duration = Duration::from_millis(5);

/// Finds the replica of a shard in the process at an address.
pub type ReachReplica<'a> =
    &'a (dyn Fn(ShardId, &str) -> Result<Arc<dyn ShardClient>, PgError> + Sync);

/// Returns an error with SQLSTATE 55000, `object_not_in_prerequisite_state`.
pub fn not_now(message: String) -> PgError {
    PgError::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, message)
}

/// A replica with its client and the status that it reported.
pub struct Asked {
    pub replica: Replica,
    pub client: Arc<dyn ShardClient>,
    pub status: Option<ReplicaStatus>,
}

impl Asked {
    /// Returns the replica's log position for comparison. The highest-ranked replica has every
    /// commit that another replica has confirmed.
    pub fn rank(&self) -> Option<(Term, LogIndex)> {
        self.status.as_ref().map(ReplicaStatus::rank)
    }

    /// Makes a reachable replica reject leaders of earlier terms. Returns its status at that
    /// moment.
    async fn promise_term(&self, term: Term) -> Asked {
        let promise = async {
            match self.client.pledge(term).await {
                // A follower that promised first has already deposed the leader with this term.
                Err(ShardError::NotLeader { .. }) if self.replica.leads => {
                    let status = self.client.replica_status().await.ok();
                    status.filter(|it| it.term == term && it.role == ReplicaRole::Follower)
                }
                promised => promised.ok(),
            }
        };
        let status = match self.status {
            Some(_) => tokio::time::timeout(ANSWER_WAIT, promise).await.ok().flatten(),
            None => None,
        };
        let (replica, client) = (self.replica.clone(), self.client.clone());
        Asked { replica, client, status }
    }
}

/// Queries the status of all replicas of a shard concurrently. The leader is first in the result.
pub async fn ask(
    reach: ReachReplica<'_>,
    members: &Members,
    shard: ShardId,
) -> Result<Vec<Asked>, PgError> {
    let asked = members.replicas_of(shard).map(|replica| async move {
        let client = reach(shard, &replica.address)?;
        let status = tokio::time::timeout(ANSWER_WAIT, client.replica_status()).await;
        // Another process may listen at the address by now.
        let is_same = |status: &ReplicaStatus| status.node.is_none_or(|it| it == replica.node);
        let status = status.ok().and_then(Result::ok).filter(is_same);
        Ok(Asked { replica: replica.clone(), client, status })
    });
    join_all(asked).await.into_iter().collect()
}

/// The result of a promotion.
#[derive(Debug)]
pub struct Promoted {
    pub node: NodeId,
    pub given_up: Option<GivenUp>,
}

/// Describes the commits that a forced promotion may have discarded.
#[derive(Debug)]
pub struct GivenUp {
    /// Replicas that were unreachable or have a newer log. Commits that only they had are lost.
    pub nodes: Vec<NodeId>,
    /// The last entry that the shard keeps.
    pub last: LogIndex,
    /// The last known position of the old leader.
    pub leader: Option<LeaderSeen>,
}

/// Promotes the given follower, or the follower with the newest log.
pub async fn promote(
    reach: ReachReplica<'_>,
    meta: &dyn MetaClient,
    members: &Members,
    shard: ShardId,
    wanted: Option<NodeId>,
    is_forced: bool,
) -> Result<Promoted, PgError> {
    let leader = members.replicas_of(ShardId::META).find(|it| it.leads);
    let meta_shard = reach(ShardId::META, leader.map_or("", |it| &it.address))?;
    Ok(promote_with(reach, meta, &*meta_shard, members, shard, wanted, is_forced).await?.0)
}

/// Like `promote`, with the caller's client of the meta shard. Also returns whether the new leader
/// has all entries that the catalog depends on, which only `is_forced` can make false.
pub async fn promote_with(
    reach: ReachReplica<'_>,
    meta: &dyn MetaClient,
    meta_shard: &dyn ShardClient,
    members: &Members,
    shard: ShardId,
    wanted: Option<NodeId>,
    is_forced: bool,
) -> Result<(Promoted, bool), PgError> {
    if let Some(node) = wanted.filter(|_| is_forced) {
        accept_outdated(reach, meta, members, shard, node).await?;
    }
    let asked = ask(reach, members, shard).await?;
    let (leader, _) = split(&asked)?;
    let is_elected = asked.iter().any(|it| it.replica.votes);
    // Only a quorum of the meta shard can change its voters, so force cannot give up any commit.
    let needs_quorum = is_elected && (shard == ShardId::META || !is_forced);
    let check = |chosen: &Asked, all: &[Asked], is_led: bool| {
        if needs_quorum {
            check_quorum(shard, all)?;
        }
        match (is_led, is_forced) {
            (false, false) => check_has_all(chosen, all, true),
            (false, true) if needs_quorum => check_has_all(chosen, all, false),
            _ => Ok(()),
        }
    };
    if needs_quorum {
        check_quorum(shard, &asked)?;
    }
    let leads = leader.status.as_ref().is_some_and(|status| status.role != ReplicaRole::Follower);
    // An idle leader keeps its role without a quorum, but has nothing to hand over.
    let leads = leads && (!is_elected || check_quorum(shard, &asked).is_ok());
    let node = choose(shard, &asked, leads, wanted, is_forced)?;
    let mut is_led = leads && node != leader.replica.node;
    if is_led && is_forced {
        // A follower with commits that the leader lacks never catches up.
        let ours = answering(&asked, node)?.status.as_ref().map(LogPosition::of);
        let theirs = tokio::time::timeout(ANSWER_WAIT, leader.client.replica_status()).await;
        is_led = matches!((ours, theirs), (Some(ours), Ok(Ok(theirs))) if ours.is_in(&theirs));
    }
    check(answering(&asked, node)?, &asked, is_led)?;
    let may_lose = shard != ShardId::META && !needs_quorum;
    let mut old_head = None;
    if is_led {
        hand_over(leader, answering(&asked, node)?).await?;
        if shard == ShardId::META && !is_elected && members.version >= LOCKS_SINCE {
            old_head = Head::read(&*leader.client).await.ok();
        }
    } else if may_lose
        && !is_forced
        && let Some(status) = &answering(&asked, node)?.status
        && !dependencies::has_required(meta_shard, shard, status).await?
    {
        // Checked before the promises, which would depose the old leader.
        return Err(lacks_required(shard, node));
    }
    let (term, promised) = collect_promises(shard, &asked).await;
    let (leader, _) = split(&promised)?;
    let node = match wanted {
        None if !is_led => most_advanced(&promised).unwrap_or(node),
        _ => node,
    };
    let chosen = answering(&promised, node)?;
    if is_led && leader.status.is_none() && !is_forced {
        return Err(not_now(format!("node {} may still be the leader", leader.replica.node))
            .with_hint("The node stopped responding. Call cortex.promote again."));
    }
    // The pause of a leader that hands over may have expired before its promise.
    let is_handed_over = is_led && leader.rank().is_some_and(|rank| Some(rank) <= chosen.rank());
    check(chosen, &promised, is_handed_over)?;
    let mut given_up = None;
    if !is_handed_over {
        given_up = lost(chosen, &promised).filter(|_| is_forced && !needs_quorum);
    }
    // The leader that handed over may have had a successor already.
    let led_last = asked[0].status.as_ref().is_some_and(|it| it.term.0 + 1 == term.0);
    if leader.replica.votes && !(is_handed_over && led_last) {
        // The old leader serves reads for as long as it has recently heard from its followers.
        tokio::time::sleep(SILENCE_MIN).await;
    }
    let mut has_required = true;
    if let Some(status) = chosen.status.as_ref().filter(|_| may_lose && !is_handed_over) {
        has_required = dependencies::admit_leader(meta_shard, shard, status, is_forced).await?;
        if !has_required && !is_forced {
            return Err(lacks_required(shard, node));
        }
        // Under Raft no position is recorded, so any lost entry may be a dependency.
        let may_lack_storage = !has_required || is_elected && given_up.is_some();
        let mut takeover = Takeover::default();
        if may_lack_storage {
            StorageHold::begin(meta_shard).await?;
            if members.version >= LOCKS_SINCE {
                crate::changes::invalidate_slots(meta_shard).await?;
                takeover.missing = missing::find(meta_shard, &*chosen.client).await?;
            }
        }
        if !is_elected {
            takeover.reservations =
                dependencies::lost_reservations(meta_shard, shard, status).await?;
        }
        if takeover != Takeover::default() {
            // Under Raft, any survivor with an equal log may win the election that follows.
            for successor in promised.iter().filter(|it| it.rank() == chosen.rank()) {
                successor.client.prepare_takeover(takeover.clone()).await?;
            }
        }
        has_required &= takeover.missing.is_empty();
    }
    if shard == ShardId::META {
        chosen.client.take_lead(term).await?;
    } else if members.version < POSITIONS_SINCE {
        meta.change_replicas(shard, ReplicaChange::Lead(node, term)).await?;
    } else {
        let promotion = Promotion {
            node,
            term,
            position: chosen.status.as_ref().map(LogPosition::of).unwrap_or_default(),
            is_lossy: !is_handed_over && (is_forced || !is_elected),
            demoted: given_up.as_ref().map(|it| it.nodes.clone()).unwrap_or_default(),
        };
        meta.change_replicas(shard, ReplicaChange::Promote(promotion)).await?;
    }
    if let Some(status) = chosen.status.as_ref().filter(|_| !has_required) {
        // Only now, so that the retry of a failed promotion needs `force` again.
        dependencies::accept_loss(meta_shard, shard, status).await?;
    }
    // In a failover, another survivor with an equal log may win the election that follows.
    let rivals = if wanted.is_none() && !is_led && is_elected { &promised[..] } else { &[] };
    let node = await_lead(chosen, rivals, term).await?;
    if let Some(head) = old_head.filter(|_| is_handed_over) {
        let version =
            |_: Option<&[u8]>| Ok::<_, ShardError>(Some(head.version.to_be_bytes().to_vec()));
        if let Err(error) =
            meta_keys::update(&*chosen.client, &meta_keys::HANDED_OVER, version).await
        {
            tracing::debug!(%error, "could not record the switchover; all mirrors must answer");
        }
    }
    Ok((Promoted { node, given_up }, has_required))
}

fn lacks_required(shard: ShardId, node: NodeId) -> PgError {
    not_now(format!(
        "could not promote node {node}: it lacks entries of shard {shard} that tables depend on"
    ))
    .with_detail(
        "It lacks a schema change, a shard move, or rows with constraints across shards. Rewritten \
         tables, indexes and moved rows would lose older data.",
    )
    .with_hint(format!(
        "Start the old leader. If it is permanently lost, restore a backup, or accept the loss \
             with cortex.promote({shard}, {node}, force => true)."
    ))
}

/// Lets a replica open that is stopped because its directory is outdated.
async fn accept_outdated(
    reach: ReachReplica<'_>,
    meta: &dyn MetaClient,
    members: &Members,
    shard: ShardId,
    node: NodeId,
) -> Result<(), PgError> {
    let is_up = members.processes().any(|it| it.node == node && it.state != MemberState::Down);
    let replica = members.replicas_of(shard).find(|it| it.node == node && it.position.is_some());
    let Some(replica) = replica.filter(|_| is_up && shard != ShardId::META) else { return Ok(()) };
    let role = async || {
        let client = reach(shard, &replica.address)?;
        let status = tokio::time::timeout(ANSWER_WAIT, client.replica_status()).await;
        Ok::<_, PgError>(status.ok().and_then(Result::ok).map(|status| status.role))
    };
    if role().await?.is_some() {
        return Ok(());
    }
    meta.change_replicas(shard, ReplicaChange::AcceptOutdated(node)).await?;
    // An asynchronous leader takes a new term when it opens, which would race with the promotion.
    let renews = replica.leads && !replica.votes;
    let is_ready = |role: ReplicaRole| !renews || role != ReplicaRole::Follower;
    let begun = Instant::now();
    while !role().await?.is_some_and(is_ready) && begun.elapsed() < LEAD_MAX / 2 {
        tokio::time::sleep(10 * POLL).await;
    }
    Ok(())
}

/// Fails unless a majority of the shard's voters answered.
fn check_quorum(shard: ShardId, asked: &[Asked]) -> Result<(), PgError> {
    let voters = || asked.iter().filter(|it| it.replica.votes);
    let (n_voters, n_answering) = (voters().count(), voters().filter_map(Asked::rank).count());
    if 2 * n_answering > n_voters {
        return Ok(());
    }
    let hint = match shard {
        ShardId::META => "Start the other meta processes. If they are permanently lost, stop a \
                          surviving one and run \"cortexdb recover\" on its data directory."
            .to_owned(),
        _ => format!(
            "Start the other replicas. If they are permanently lost, run \
             cortex.promote({shard}, force => true)."
        ),
    };
    Err(not_now(format!(
        "could not promote a replica of shard {shard}: only {n_answering} of {n_voters} voters are \
         reachable"
    ))
    .with_hint(hint))
}

/// Splits the replicas into the leader and its followers.
fn split(asked: &[Asked]) -> Result<(&Asked, &[Asked]), PgError> {
    asked.split_first().ok_or_else(|| not_now("the shard has no replica".to_owned()))
}

/// Chooses the next leader. `leads`: the current leader answered and takes writes.
fn choose(
    shard: ShardId,
    asked: &[Asked],
    leads: bool,
    wanted: Option<NodeId>,
    is_forced: bool,
) -> Result<NodeId, PgError> {
    let (leader, followers) = split(asked)?;
    // A leader that has lost its quorum may be the only survivor.
    let may_stay = is_forced && leader.replica.votes && leader.status.is_some();
    match wanted {
        Some(node) if node == leader.replica.node && is_forced => Ok(node),
        Some(node) if node == leader.replica.node => {
            Err(not_now(format!("node {node} already leads shard {shard}")))
        }
        Some(node) if followers.iter().all(|it| it.replica.node != node) => {
            Err(not_now(format!("node {node} does not follow shard {shard}"))
                .with_hint("Query cortex.replicas to list the followers."))
        }
        Some(node) => Ok(node),
        None => if leads { successor(followers) } else { most_advanced(asked) }
            .or(may_stay.then_some(leader.replica.node))
            .ok_or_else(|| {
                not_now(format!(
                    "could not promote a replica of shard {shard}: no follower is reachable"
                ))
                .with_hint("Start a process that holds a replica. cortex.replicas lists them.")
            }),
    }
}

/// Makes all replicas reject the old leader. Only the positions returned with this promise are
/// final: the old leader may still reach the replicas and may have sent more entries.
async fn collect_promises(shard: ShardId, asked: &[Asked]) -> (Term, Vec<Asked>) {
    let said = asked.iter().filter_map(|it| it.status.as_ref()).map(|status| status.term);
    let known = said.chain(asked.iter().map(|it| it.replica.term)).max().unwrap_or_default();
    let term = match asked.iter().any(|it| it.replica.votes) {
        false if shard == ShardId::META => next_epoch(known),
        true if check_quorum(shard, asked).is_err() => Term(known.0 + TERMS_SKIPPED),
        _ => Term(known.0 + 1),
    };
    (term, join_all(asked.iter().map(|it| it.promise_term(term))).await)
}

/// Waits until `chosen` or one of `rivals` leads in `term` or later, and returns its node.
async fn await_lead(chosen: &Asked, rivals: &[Asked], term: Term) -> Result<NodeId, PgError> {
    let begun = Instant::now();
    let leads = |status: &ReplicaStatus| status.role == ReplicaRole::Leader && status.term >= term;
    loop {
        let status = chosen.client.replica_status().await?;
        if leads(&status) {
            return Ok(chosen.replica.node);
        }
        // A rival can lead only after an election in a later term.
        for rival in rivals.iter().filter(|it| status.term > term && it.status.is_some()) {
            let status = tokio::time::timeout(ANSWER_WAIT, rival.client.replica_status()).await;
            if status.is_ok_and(|status| status.is_ok_and(|status| leads(&status))) {
                return Ok(rival.replica.node);
            }
        }
        if begun.elapsed() > LEAD_MAX {
            let node = chosen.replica.node;
            return Err(not_now(format!("node {node} is not the leader yet"))
                .with_hint("The promotion is recorded. Wait for the node to become leader."));
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Returns what may be lost by promoting `chosen`; `None` if nothing.
fn lost(chosen: &Asked, all: &[Asked]) -> Option<GivenUp> {
    let status = chosen.status.as_ref()?;
    let others = all.iter().filter(|it| it.replica.node != chosen.replica.node);
    let has_more = |other: &ReplicaStatus| {
        other.rank() > status.rank() || !LogPosition::of(other).is_in(status)
    };
    let mut nodes: Vec<NodeId> = others
        .filter(|it| it.status.as_ref().is_none_or(has_more))
        .map(|it| it.replica.node)
        .collect();
    nodes.sort();
    let last = status.progress.flushed.index;
    (!nodes.is_empty()).then_some(GivenUp { nodes, last, leader: status.leader })
}

/// Returns the reachable follower with the newest log.
fn most_advanced(followers: &[Asked]) -> Option<NodeId> {
    let there = followers.iter().filter(|it| it.status.is_some());
    there.max_by_key(|it| it.rank()).map(|it| it.replica.node)
}

/// Returns the follower for a switchover. A voter is preferred, because a leader becomes a voter.
fn successor(followers: &[Asked]) -> Option<NodeId> {
    let there = followers.iter().filter(|it| it.status.is_some());
    there.max_by_key(|it| (it.replica.votes, it.rank())).map(|it| it.replica.node)
}

/// Returns the follower to promote. Fails if it is unreachable.
fn answering(followers: &[Asked], node: NodeId) -> Result<&Asked, PgError> {
    let chosen = followers.iter().find(|it| it.replica.node == node && it.status.is_some());
    chosen.ok_or_else(|| not_now(format!("node {node} is unreachable")))
}

/// Pauses writers until `chosen` has caught up with the leader.
async fn hand_over(leader: &Asked, chosen: &Asked) -> Result<(), PgError> {
    let paused = leader.client.pause_writes(HAND_OVER_MAX).await?;
    let begun = Instant::now();
    while begun.elapsed() < HAND_OVER_MAX / 2 {
        let status = chosen.client.replica_status().await?;
        // The index alone means nothing if the log has diverged from the leader's.
        if status.rank() >= paused.rank() {
            return Ok(());
        }
        tokio::time::sleep(POLL).await;
    }
    leader.client.pause_writes(Duration::ZERO).await?;
    Err(not_now(format!("node {} lags too far behind to be promoted", chosen.replica.node))
        .with_hint("Query cortex.replicas to see its lag."))
}

/// Fails if another replica has a newer log, or, with `needs_all`, if a follower is unreachable.
fn check_has_all(chosen: &Asked, all: &[Asked], needs_all: bool) -> Result<(), PgError> {
    let node = chosen.replica.node;
    for other in all.iter().filter(|it| it.replica.node != node) {
        let why = match other.rank() {
            None if other.replica.leads || !needs_all => continue,
            None => {
                format!("node {} is unreachable and may have newer commits", other.replica.node)
            }
            Some(rank) if Some(rank) > chosen.rank() => {
                format!("node {} has a newer log", other.replica.node)
            }
            Some(_) => continue,
        };
        return Err(not_now(format!("node {node} may lack commits that were confirmed"))
            .with_detail(why)
            .with_hint(
                "Promote the replica with the newest log, or discard the missing commits with \
                 cortex.promote(shard, node, force => true).",
            ));
    }
    Ok(())
}
