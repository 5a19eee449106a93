//! Rules of the commit index, one at a time: what is applied, recovered, truncated and retained.

use std::{ops::Range, sync::Arc, time::Duration};

use cortex_shard_api::{
    ShardError, TableDescriptor, TxnId,
    client::{Access, RequestContext, ScanRowsRequest, ShardClient},
    ids::{NodeId, Term},
    replica::{LogAnswer, ReplicaRole, SILENCE_MIN},
};
use tokio::{task::JoinHandle, time::timeout};

use super::{
    crash_replica::{CrashReplica, Disks, dump},
    in_txn, insert, int_row, scan_spec, table, write,
};
use crate::{
    Replication, Shard,
    replica::{clock::Clock, follow::step, quorum::CONFIRM_WAIT},
};

const LIMIT: Duration = Duration::from_secs(30);

/// Three voters on a clock that stands still until a test moves it.
struct Group {
    clock: Clock,
    replicas: [CrashReplica; 3],
    table: Arc<TableDescriptor>,
}

async fn until(condition: impl Fn() -> bool) {
    let waiting = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(LIMIT, waiting).await.expect("the condition holds in time");
}

impl Group {
    /// Replica 0 leads, and all replicas have applied ten rows.
    async fn new() -> Group {
        let clock = Clock::by_hand();
        let replicas = [1, 2, 3].map(|node| CrashReplica::new(NodeId(node), clock.clone()));
        let group = Group { clock, replicas, table: Arc::new(table(100)) };
        (0..3).for_each(|at| group.set_voters(at));
        let following = group.elect(0, Term(2), &[1, 2]).await;
        group.write(0, 0..10).await.expect("a task").expect("a commit");
        until(|| (1..3).all(|at| dump(group.shard(at)) == dump(group.shard(0)))).await;
        drop(following);
        group
    }

    fn shard(&self, at: usize) -> &Arc<Shard> {
        &self.replicas[at].shard
    }

    fn set_voters(&self, at: usize) {
        let others: Vec<_> =
            (0..3).filter(|it| *it != at).map(|it| self.replicas[it].node).collect();
        self.shard(at).set_voters(Some(&others));
    }

    fn follow(&self, at: usize, leader: usize) -> Replication {
        self.shard(at).replicate(self.replicas[at].node, self.shard(leader).clone())
    }

    async fn step(&self, at: usize, leader: usize) -> Result<bool, ShardError> {
        step(self.shard(at), self.replicas[at].node, &**self.shard(leader), Duration::ZERO).await
    }

    async fn elect(&self, at: usize, term: Term, followers: &[usize]) -> Vec<Replication> {
        self.shard(at).lead(term).await.expect("leads");
        let following = followers.iter().map(|follower| self.follow(*follower, at)).collect();
        timeout(LIMIT, self.shard(at).settle()).await.expect("in time").expect("settles");
        until(|| self.shard(at).is_readable()).await;
        following
    }

    fn write(&self, at: usize, ids: Range<i32>) -> JoinHandle<Result<u64, ShardError>> {
        let (shard, table) = (self.shard(at).clone(), self.table.clone());
        let rows = insert(ids.map(|id| int_row(id, id)).collect());
        tokio::spawn(async move {
            let written = write(&shard, RequestContext::default(), &table, rows);
            timeout(LIMIT, written).await.expect("an answer in time")
        })
    }

    /// Makes the leader log a row that no follower acknowledges.
    async fn write_unconfirmed(&self, at: usize, id: i32) -> JoinHandle<Result<u64, ShardError>> {
        let flushed = || self.shard(at).core.progress().flushed;
        let before = flushed();
        let writing = self.write(at, id..id + 1);
        until(|| flushed() != before).await;
        writing
    }

    /// Lets time pass until the leader gives up on its quorum.
    async fn time_out(&self, writing: JoinHandle<Result<u64, ShardError>>) {
        until(|| {
            self.clock.advance(CONFIRM_WAIT);
            writing.is_finished()
        })
        .await;
        let answer = writing.await.expect("a task");
        assert!(matches!(answer, Err(ShardError::OutcomeUnknown { .. })), "{answer:?}");
    }

    async fn n_rows(&self, at: usize) -> Result<usize, ShardError> {
        let context = RequestContext { any_replica: true, ..RequestContext::default() };
        let spec = scan_spec(&self.table, Access::Full);
        let rows = self.shard(at).scan_rows(ScanRowsRequest { context, spec, reverse: false });
        Ok(rows.await?.len())
    }

    /// Follows until the replica equals the leader, without a full copy.
    async fn rejoin(&self, at: usize, leader: usize) {
        let following = self.follow(at, leader);
        let place = |at: usize| self.shard(at).core.progress();
        tokio::select! {
            () = following.apart() => panic!("replica {at} asks for a full copy"),
            () = until(|| place(at) == place(leader)) => {}
        }
        assert_eq!(dump(self.shard(at)), dump(self.shard(leader)));
    }
}

#[tokio::test]
async fn leader_without_a_quorum_applies_nothing() {
    let group = Group::new().await;
    let writing = group.write_unconfirmed(0, 10).await;
    group.time_out(writing).await;
    assert_eq!(group.shard(0).role(), ReplicaRole::Follower);
    assert_eq!(group.n_rows(0).await.expect("a read"), 10);
}

#[tokio::test]
async fn validated_commit_outlasts_a_lapse_of_the_lease() -> Result<(), ShardError> {
    let group = Group::new().await;
    let leader = group.shard(0);
    write(leader, in_txn(1, 1), &group.table, insert(vec![int_row(10, 0)])).await?;
    leader.validate(TxnId(1)).await?;
    group.clock.advance(SILENCE_MIN);
    assert!(!leader.is_readable());
    let (committed, _following) =
        tokio::join!(leader.commit(TxnId(1)), async { group.follow(1, 0) });
    committed?;
    assert_eq!(group.n_rows(0).await?, 11);
    Ok(())
}

#[tokio::test]
async fn follower_applies_an_entry_only_after_its_commit() {
    let group = Group::new().await;
    let writing = group.write_unconfirmed(0, 10).await;
    assert!(group.step(1, 0).await.expect("stores the entry"));
    assert_eq!(group.shard(1).core.progress().flushed, group.shard(0).core.progress().flushed);
    assert_eq!(group.n_rows(1).await.expect("a read"), 10);
    assert!(group.step(1, 0).await.expect("acknowledges it"));
    writing.await.expect("a task").expect("a commit");
    assert!(group.step(1, 0).await.expect("learns the commit index"));
    assert_eq!(group.n_rows(1).await.expect("a read"), 11);
}

#[tokio::test]
async fn restarted_leader_truncates_its_uncommitted_suffix() {
    for power_loss in [None, Some(1), Some(2), Some(3), Some(6)] {
        let mut group = Group::new().await;
        let _writing = group.write_unconfirmed(0, 10).await;
        match power_loss {
            Some(seed) => group.replicas[0].lose_power(seed),
            None => group.replicas[0].kill(),
        }
        group.replicas[0].open();
        group.set_voters(0);
        let recovered = group.shard(0).core.progress();
        assert!(recovered.applied.index < recovered.flushed.index, "{recovered:?}");
        let read = group.n_rows(0).await;
        assert!(matches!(read, Err(ShardError::Unavailable { .. })), "{read:?}");
        let _following = group.elect(1, Term(3), &[2]).await;
        group.write(1, 20..25).await.expect("a task").expect("a commit");
        group.rejoin(0, 1).await;
        assert_eq!(group.n_rows(0).await.expect("a read"), 15);
    }
}

#[tokio::test]
async fn new_leader_commits_the_suffix_of_the_previous_term() {
    let group = Group::new().await;
    let writing = group.write_unconfirmed(0, 10).await;
    assert!(group.step(1, 0).await.expect("stores the entry"));
    group.time_out(writing).await;
    let _following = group.elect(1, Term(3), &[2]).await;
    assert_eq!(group.n_rows(1).await.expect("a read"), 11);
    group.rejoin(0, 1).await;
}

/// Its log can be truncated between two terms, so earlier progress may be of other entries.
#[tokio::test]
async fn reelected_leader_does_not_count_old_acknowledgements() {
    let group = Group::new().await;
    group.shard(0).step_down();
    group.shard(0).lead(Term(3)).await.expect("leads");
    assert!(group.replicas[0].status().await.followers.is_empty());
    assert!(!group.shard(0).is_readable());
}

#[tokio::test]
async fn leader_that_lost_entries_of_its_term_stops() {
    let mut group = Group::new().await;
    let kept = dump(group.shard(1));
    group.replicas[0].replace(Disks::default()).await;
    group.shard(0).lead(Term(2)).await.expect("leads with an empty log");
    let refused = group.step(1, 0).await.expect_err("the follower has more");
    assert!(refused.to_string().contains("directory is outdated"), "{refused}");
    assert_eq!(group.shard(0).role(), ReplicaRole::Follower);
    assert_eq!(dump(group.shard(1)), kept);
}

#[tokio::test]
async fn follower_retains_the_log_for_a_lagging_voter() {
    let group = Group::new().await;
    let following = group.follow(1, 0);
    for first in (10..400).step_by(30) {
        group.write(0, first..first + 30).await.expect("a task").expect("a commit");
    }
    drop(following);
    group.rejoin(1, 0).await;
    group.shard(1).checkpoint().await.expect("a checkpoint");
    group.shard(0).step_down();
    group.clock.advance(SILENCE_MIN);
    let _following = group.elect(1, Term(3), &[0]).await;
    group.shard(1).checkpoint().await.expect("a checkpoint");
    group.rejoin(2, 1).await;
}

/// The commit takes four times the limit on silence.
#[tokio::test]
async fn slow_commit_with_heartbeats_does_not_depose_the_leader() {
    let group = Group::new().await;
    let writing = group.write_unconfirmed(0, 10).await;
    let (follower, node) = (&group.shard(1).core, group.replicas[1].node);
    for _ in 0..16 {
        let (mut request, _) = crate::replica::follow::request(follower, node, Duration::ZERO);
        request.is_heartbeat = true;
        let answer = group.shard(0).read_log(request).await.expect("still leads");
        let LogAnswer::Entries { number, entries, .. } = answer else {
            panic!("the logs match");
        };
        assert!(entries.is_empty());
        follower.quorum.hear_answer(number);
        group.clock.advance(CONFIRM_WAIT / 4);
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    let _following = group.follow(1, 0);
    writing.await.expect("a task").expect("a commit");
}

/// A follower's request raises the old leader's term in memory before the new leader answers it.
#[tokio::test]
async fn deposed_leader_stores_the_term_of_its_successor() {
    let mut group = Group::new().await;
    let _following = group.elect(1, Term(3), &[2]).await;
    group.step(2, 0).await.expect_err("the old leader steps down");
    group.rejoin(0, 1).await;
    group.replicas[0].kill();
    group.replicas[0].open();
    let vote = group.shard(0).core.log.vote().expect("a vote");
    assert_eq!((vote.term, group.shard(0).was_leader()), (Term(3), Some(false)));
}
