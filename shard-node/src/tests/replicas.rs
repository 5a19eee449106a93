//! Tests three replicas under partitions, crashes and promotions: no acknowledged write is lost,
//! and all replicas converge.
//!
//! To repeat a failed seed, run the many-seeds test with `CORTEX_REPLICA_SEEDS=seed..seed+1`.

use std::{collections::BTreeMap, ops::Range, sync::Arc, time::Duration};

use cortex_async_impl::async_impl;
use cortex_shard_api::{
    LogIndex, ShardError, ShardId, TableDescriptor,
    client::{RequestContext, ShardClient, WriteOp},
    ids::{NodeId, Term},
    replica::{LogAnswer, LogRequest, ReplicaRole},
};
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{
    crash_replica::{CrashReplica, Disks, SHARD, dump, nightly_seeds},
    index, insert, int_row, key_of, open, table, write,
};
use crate::{
    Shard, ShardConfig, StorageKind, copy_shard, put_in_place, release_shard,
    replica::{clock::Clock, follow::step},
    storage::Keyspace,
};

/// Number of replicas. Two are a majority.
const REPLICAS: usize = 3;
const MAJORITY: usize = 2;

/// Seeds of the normal and the long run, and events per seed.
const SEEDS: Range<u64> = 0..40;
const NIGHTLY_SEEDS: Range<u64> = 0..5000;
const EVENTS: usize = 120;

/// One replica with its disks and its connection.
struct Replica {
    process: CrashReplica,
    late: Arc<Late>,
}

impl Replica {
    fn new(node: u32) -> Replica {
        let process = CrashReplica::new(NodeId(node), Clock::default());
        Replica { process, late: Arc::default() }
    }

    fn shard(&self) -> &Arc<Shard> {
        &self.process.shard
    }

    /// Simulates a power loss and a restart.
    fn crash(&mut self, rng: &mut StdRng) {
        self.process.lose_power(rng.random());
        self.process.open();
        self.late.lock().take();
    }

    /// Rebuilds the replica from a full copy of the leader.
    async fn copy(&mut self, leader: &dyn ShardClient) -> Result<(), ShardError> {
        let disks = Disks::copy(self.process.node, leader).await?;
        self.process.replace(disks).await;
        self.late.lock().take();
        Ok(())
    }

    async fn lead(&self, term: Term) {
        self.shard().lead(term).await.expect("leads");
    }
}

/// An answer in flight, and the log position that it was requested for.
type Late = Mutex<Option<(LogIndex, LogAnswer)>>;

/// A leader reached over a network that loses or delays requests and answers.
#[derive(Debug)]
struct Link {
    leader: Arc<Shard>,
    loses_question: bool,
    loses_answer: bool,
    late: Arc<Late>,
}

#[async_impl]
impl ShardClient for Link {
    fn id(&self) -> ShardId {
        SHARD
    }

    fn behind(&self) -> Option<&dyn ShardClient> {
        (!self.loses_question && !self.loses_answer).then_some(&*self.leader)
    }

    async fn read_log(&self, request: LogRequest) -> Result<LogAnswer, ShardError> {
        let lost = || ShardError::Unavailable { shard: SHARD, reason: "cut".to_owned() };
        let after = request.progress.flushed.index;
        if let Some((asked, answer)) = self.late.lock().take()
            && asked == after
        {
            return Ok(answer);
        }
        if self.loses_question {
            return Err(lost());
        }
        let answer = self.leader.read_log(request).await;
        if !self.loses_answer {
            return answer;
        }
        *self.late.lock() = answer.ok().map(|answer| (after, answer));
        Err(lost())
    }
}

/// What was done to a row, and whether that was confirmed.
#[derive(Debug)]
struct Change {
    by: usize,
    term: Term,
    index: LogIndex,
    is_there: bool,
    is_confirmed: bool,
}

struct World {
    rng: StdRng,
    replicas: Vec<Replica>,
    /// The meta shard's record.
    leader: usize,
    term: Term,
    table: Arc<TableDescriptor>,
    changes: BTreeMap<i32, Vec<Change>>,
    next_row: i32,
}

impl World {
    async fn new(seed: u64) -> World {
        let mut t = table(100);
        t.indexes = vec![index(101, 1, false)];
        let world = World {
            rng: StdRng::seed_from_u64(seed),
            replicas: (1..=REPLICAS as u32).map(Replica::new).collect(),
            leader: 0,
            term: Term(1),
            table: Arc::new(t),
            changes: BTreeMap::new(),
            next_row: 0,
        };
        world.replicas[0].lead(Term(1)).await;
        world
    }

    /// The leader, or one that has been replaced and does not know.
    fn any_leader(&mut self) -> usize {
        let leads = |at: &usize| {
            self.replicas[*at].shard().core.replica_state.role() == ReplicaRole::Leader
        };
        let leaders: Vec<usize> = (0..REPLICAS).filter(leads).collect();
        leaders[self.rng.random_range(0..leaders.len())]
    }

    /// A replica that believes it is the leader accepts a write.
    async fn write(&mut self) {
        let by = self.any_leader();
        let shard = self.replicas[by].shard().clone();
        let is_large = self.rng.random_range(0..10) == 0;
        let old = self.rng.random_range(0..=self.next_row);
        let (op, changed, is_there) = if self.rng.random_range(0..4) == 0 {
            let key = key_of(&self.table, old);
            (
                WriteOp::DeleteByKey { key, predicate: None, parameters: Arc::from([]) },
                vec![old],
                false,
            )
        } else {
            // A large one takes several entries of the log.
            let n = if is_large { 400 } else { 1 };
            let ids: Vec<i32> = (self.next_row + 1..=self.next_row + n).collect();
            self.next_row += n;
            (insert(ids.iter().map(|id| int_row(*id, id % 7)).collect()), ids, true)
        };
        let written = write(&shard, RequestContext::default(), &self.table, op).await;
        if written.is_ok_and(|n| n > 0) {
            let (index, term) =
                (shard.core.published.load().applied, shard.core.replica_state.term());
            for id in changed {
                let change = Change { by, term, index, is_there, is_confirmed: false };
                self.changes.entry(id).or_default().push(change);
            }
        }
    }

    /// A follower fetches from the replica that it believes is the leader.
    async fn follow(&mut self) {
        let follower = self.rng.random_range(0..REPLICAS);
        // It may not have heard of the newest one.
        let leader = self.any_leader();
        if follower == leader || follower == self.leader {
            return;
        }
        let link = Link {
            leader: self.replicas[leader].shard().clone(),
            loses_question: self.rng.random_range(0..8) == 0,
            loses_answer: self.rng.random_range(0..8) == 0,
            late: self.replicas[follower].late.clone(),
        };
        let replica = &mut self.replicas[follower];
        replica.shard().step_down();
        let followed = step(replica.shard(), replica.process.node, &link, Duration::ZERO).await;
        if matches!(followed, Ok(false)) && leader == self.leader {
            // Also a copy may be cut off.
            let _ = replica.copy(&link).await;
        }
        self.confirm(leader).await;
    }

    /// A write is acknowledged to clients once the leader and one follower have it on disk.
    async fn confirm(&mut self, leader: usize) {
        let status = self.replicas[leader].process.status().await;
        if status.role != ReplicaRole::Leader {
            return;
        }
        let confirmed = status.followers.iter().map(|it| it.progress.flushed.index).max();
        let Some(confirmed) = confirmed else { return };
        for change in self.changes.values_mut().flatten() {
            let is_its = change.by == leader && change.term == status.term;
            change.is_confirmed |= is_its && change.index <= confirmed;
        }
    }

    async fn crash(&mut self) {
        let at = self.rng.random_range(0..REPLICAS);
        // Its unacknowledged writes may be lost.
        self.replicas[at].crash(&mut self.rng);
        if at == self.leader {
            self.replicas[at].lead(self.term).await;
        }
    }

    /// A majority promises the new term, and the replica with the newest log among them leads.
    async fn promote(&mut self) {
        let term = Term(self.term.0 + 1);
        let away = self.rng.random_range(0..REPLICAS);
        let mut best = None;
        let mut n_promised = 0;
        for (at, replica) in self.replicas.iter().enumerate().filter(|(at, _)| *at != away) {
            let status = replica.shard().pledge(term).await.expect("a pledge");
            n_promised += 1;
            let rank = status.rank();
            if best.is_none_or(|(other, _)| rank > other) {
                best = Some((rank, at));
            }
        }
        assert!(n_promised >= MAJORITY);
        let (_, at) = best.expect("a replica");
        (self.leader, self.term) = (at, term);
        self.replicas[at].lead(term).await;
    }

    /// Purges the log as if followers had been unreachable for long.
    async fn purge(&mut self) {
        let shard = self.replicas[self.leader].shard();
        shard.keep_followers(&[]);
        shard.checkpoint().await.expect("a checkpoint");
    }

    /// Heals the network, and informs all replicas of the leader.
    async fn heal(&mut self) {
        let leader = self.replicas[self.leader].shard().clone();
        for at in (0..REPLICAS).filter(|at| *at != self.leader) {
            let replica = &mut self.replicas[at];
            replica.shard().step_down();
            loop {
                let before = replica.shard().core.progress();
                let node = replica.process.node;
                let followed = step(replica.shard(), node, &*leader, Duration::ZERO).await;
                if !followed.expect("follows") {
                    replica.copy(&*leader).await.expect("a copy");
                } else if replica.shard().core.progress() == before {
                    break;
                }
            }
        }
    }

    fn check(&self) {
        let leader = self.replicas[self.leader].shard();
        let expected = dump(leader);
        for (id, changes) in &self.changes {
            let confirmed = changes.iter().rposition(|change| change.is_confirmed);
            let possible = &changes[confirmed.unwrap_or(0)..];
            let key = (Keyspace::Rows as u8, key_of(&self.table, *id));
            let is_there = expected.0.contains_key(&key);
            let is_possible = possible.iter().any(|it| it.is_there == is_there);
            assert!(is_possible || confirmed.is_none(), "row {id}: {changes:?}");
        }
        for replica in &self.replicas {
            assert_eq!(dump(replica.shard()), expected, "replica {}", replica.process.node);
        }
    }
}

async fn run_seed(seed: u64) {
    let mut world = World::new(seed).await;
    for _ in 0..EVENTS {
        match world.rng.random_range(0..100) {
            0..40 => world.write().await,
            40..89 => world.follow().await,
            89..92 => world.crash().await,
            92..98 => world.promote().await,
            _ => world.purge().await,
        }
    }
    world.heal().await;
    world.check();
}

/// One thread for each, so that a seed gives the same events again.
fn run(seeds: Range<u64>) {
    for seed in seeds {
        println!("seed {seed}");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("a runtime").block_on(run_seed(seed));
    }
}

#[test]
fn confirmed_writes_outlive_cuts_crashes_and_promotions() {
    run(SEEDS);
}

#[test]
#[ignore = "the nightly length of the same: CORTEX_REPLICA_SEEDS=from..to"]
fn confirmed_writes_outlive_cuts_crashes_and_promotions_over_many_seeds() {
    run(nightly_seeds(NIGHTLY_SEEDS));
}

/// Two instances of a shard never share a directory: the first would write into files of the
/// second.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_is_replaced_once_it_is_no_longer_in_use() {
    let (one, other) = (tempfile::tempdir(), tempfile::tempdir());
    let (one, other) = (one.expect("a directory"), other.expect("a directory"));
    let leader = open(one.path(), StorageKind::Disk);
    let config = ShardConfig::new(leader.id(), other.path().join("shard"));
    copy_shard(&config, NodeId(2), &*leader).await.expect("a copy");
    put_in_place(&config.directory).expect("nobody is there");
    let (follower, _) = Shard::open_follower(config.clone()).expect("opens");
    copy_shard(&config, NodeId(2), &*leader).await.expect("a copy beside it");
    let refused = put_in_place(&config.directory).expect_err("in use");
    assert_eq!(refused.kind(), std::io::ErrorKind::WouldBlock);
    follower.pledge(Term(7)).await.expect("a pledge");
    release_shard(follower).await.expect("nobody else has it");
    put_in_place(&config.directory).expect("it is free");
    let (follower, _) = Shard::open_follower(config).expect("opens");
    assert_eq!(follower.term(), Term(7), "it is bound by what the one before has promised");
}
