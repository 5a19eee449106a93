//! Tests leader election under faults. No acknowledged write is lost or duplicated, no read is
//! stale, two replicas never serve reads at once, and all replicas converge.
//!
//! Every replica is the production shard on disks that lose unsynced data. Small models stand in
//! for the processes (`host`) and the meta shard (`meta`). The network, the disks and time are
//! simulated. A wait for a reply, a disk or a vote lasts until the simulated clock advances, and no
//! thread sleeps.
//!
//! A seed chooses the events (`plan`). The shards' threads run concurrently, so two runs of a seed
//! differ a little. To repeat a seed, run the many-seeds test with
//! `CORTEX_REPLICA_SEEDS=seed..seed+1`.

mod host;

mod meta;

mod network;

mod plan;

mod promises;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};

use cortex_shard_api::{
    Datum, ShardError, SqlType, TableDescriptor,
    client::{Access, RequestContext, ScanRowsRequest, ShardClient},
    cluster::ReplicaChange,
    ids::{NodeId, Term},
    replica::ConfirmRequest,
};
use futures::FutureExt;
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio_util::task::AbortOnDropHandle;

use self::{
    host::{Host, place},
    meta::{Held, Meta},
    network::{Delivery, Network},
    plan::{ClientWrite, Event, FaultTarget, Round},
};
use super::{
    column,
    crash_replica::{CrashReplica, dump, nightly_seeds},
    decode, index, insert, scan_spec, table, write,
};
use crate::{Shard, replica::clock::Clock};

/// Seeds of the normal and the long run, and rounds per seed.
const SEEDS: Range<u64> = 0..60;
const NIGHTLY_SEEDS: Range<u64> = 0..20_000;
const ROUNDS: usize = 120;

/// Seeds that found bugs: a hung disk that also blocked status requests for the log (5), two
/// replicas that deposed each other forever (16), a replica that voted based on data it had before
/// it was deleted (55), a leader that resumed a term whose last entries it had lost (160), an
/// idle leader that admitted no voter (1798429791), and a delayed admission of a replica that was
/// removed and added again (1799576432).
const FOUND: [u64; 6] = [5, 16, 55, 160, 1_798_429_791, 1_799_576_432];

/// Fault-free rounds after which the replicas must have a leader and be equal.
const HEALING_ROUNDS: usize = 600;

/// After so many of those rounds, threads get another millisecond at each step.
const HEALING_ROUNDS_PER_MS: u64 = 40;

/// How long threads may take for their own work before the simulation continues without them.
const CALM_MAX: Duration = Duration::from_millis(2);

/// Rows with notes of so many bytes make several entries of a transaction.
const NOTE_BYTES: usize = 2_000;

/// A write that has not been answered.
struct Write {
    at: usize,
    life: u64,
    rows: Vec<i32>,
    is_heard: bool,
    /// Includes the leader's term, if it was the same before and after the write.
    answer: AbortOnDropHandle<(Result<u64, ShardError>, Option<Term>)>,
}

struct World {
    seed: u64,
    network: Arc<Network>,
    meta: Meta,
    hosts: Vec<Host>,
    table: Arc<TableDescriptor>,
    next_row: i32,
    writes: Vec<Write>,
    /// Rows of writes that were acknowledged or read. They must persist.
    certain: BTreeSet<i32>,
    /// Rows of writes that were rejected. They must never appear.
    refused: BTreeSet<i32>,
    /// The replica that answered in each term.
    answered: BTreeMap<Term, usize>,
    /// Real time that threads get at each step, also those that seem to wait for others.
    slack: Duration,
}

impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("seed {}:", self.seed);
            self.meta.print();
        }
    }
}

/// Without a key: what is written twice is there twice.
fn keyless_table() -> TableDescriptor {
    TableDescriptor {
        columns: vec![
            column("id", SqlType::Int4, true),
            column("v", SqlType::Int4, false),
            column("note", SqlType::Text, false),
        ],
        primary_key: vec![],
        primary_key_name: None,
        indexes: vec![index(101, 0, false)],
        ..table(100)
    }
}

impl World {
    fn new(seed: u64, rng: &mut StdRng) -> World {
        let n = if seed.is_multiple_of(3) { 5 } else { 3 };
        let nodes: Vec<NodeId> = (1..=n).map(NodeId).collect();
        let replica = |node: &NodeId| CrashReplica::new(*node, Clock::by_hand());
        let replicas: Vec<CrashReplica> = nodes.iter().map(replica).collect();
        let shards = replicas.iter().map(|it| it.shard.clone()).collect();
        let network = Arc::new(Network::new(shards));
        let held = Held {
            leader: nodes[0],
            term: Term(1),
            followers: nodes[1..].iter().copied().collect(),
            voters: BTreeSet::from([nodes[0]]),
            n_removals: 0,
        };
        let host = |replica| {
            Host::new(replica, network.clone(), rng.random_range(970..=1030), held.clone())
        };
        World {
            seed,
            hosts: replicas.into_iter().map(host).collect(),
            meta: Meta::new(held, network.clone()),
            network,
            table: Arc::new(keyless_table()),
            next_row: 0,
            writes: Vec::new(),
            certain: BTreeSet::new(),
            refused: BTreeSet::new(),
            answered: BTreeMap::new(),
            slack: Duration::ZERO,
        }
    }

    fn at(&self, who: FaultTarget) -> usize {
        match who {
            FaultTarget::Leader => place(self.meta.held.leader),
            FaultTarget::Node(at) => at,
        }
    }

    async fn run(seed: u64) {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut world = World::new(seed, &mut rng);
        // The number of faulty messages per 64.
        let weather = [0, 1, 4, 12][rng.random_range(0..4)];
        for _ in 0..ROUNDS {
            let round = Round::draw(&mut rng, world.hosts.len());
            world.network.set_fates(|| Delivery::draw(&mut rng, weather));
            world.happen(round.event).await;
            world.pass(&round).await;
        }
        world.heal().await;
    }

    async fn happen(&mut self, event: Event) {
        if !matches!(event, Event::Nothing) {
            self.meta.note(format_args!("{event:?}"));
        }
        match event {
            Event::Nothing => {}
            Event::Cut { from, to, time } => self.network.cut(from, to, time),
            Event::Isolate { who, time } => self.network.isolate(self.at(who), time),
            Event::Pause { who, time } => self.network.pause(self.at(who), time),
            Event::LosePower { who, seed, time } => self.end(self.at(who), Some(seed), time),
            Event::Kill { who, time } => self.end(self.at(who), None, time),
            Event::Stall { who, takes_writes, time } => {
                let at = self.at(who);
                self.hosts[at].stall(takes_writes, time);
            }
            Event::Jump { who, time } => {
                let at = self.at(who);
                self.hosts[at].jump(time);
            }
            Event::Purge => {
                let shard = self.network.process(self.at(FaultTarget::Leader)).shard;
                shard.keep_followers(&[]);
                tokio::spawn(async move { shard.checkpoint().await });
            }
            Event::Remove(at) => self.remove(self.hosts[at].replica.node).await,
            Event::Add(at) => {
                let node = self.hosts[at].replica.node;
                if self.hosts[at].is_new && !self.meta.held.holds(node) {
                    self.meta.change(ReplicaChange::Add(node));
                }
            }
        }
    }

    fn end(&mut self, at: usize, power_loss: Option<u64>, time: u64) {
        // All results that clients have received so far must hold.
        self.hear_writers();
        self.hosts[at].end(power_loss, time);
    }

    /// As `cortex.remove_replica` does it.
    async fn remove(&mut self, node: NodeId) {
        let held = &self.meta.held;
        let leader = self.network.process(place(held.leader));
        if node == held.leader || !held.holds(node) || !leader.is_up {
            return;
        }
        let mut change = ReplicaChange::Remove(node);
        if held.voters.contains(&node) {
            let others = held.voters_besides(held.leader);
            let status = leader.shard.replica_status().await.expect("a status");
            let confirm = ConfirmRequest::quorum(others.clone(), Duration::ZERO);
            let confirmed = leader.shard.confirm(confirm).now_or_never();
            let is_settled = status.voters == Some(others.into_iter().collect());
            if !is_settled || !matches!(confirmed, Some(Ok(true))) {
                return;
            }
            change = change.only_while(held.voters.clone());
        }
        self.meta.change(change);
    }

    /// Advances time, and lets every process do its pending work.
    async fn pass(&mut self, round: &Round) {
        self.network.advance(round.time);
        self.hosts.iter_mut().for_each(|host| host.advance(round.time, &self.meta));
        self.meta.hear();
        self.calm().await;
        self.read().await;
        if let Some(write) = round.write {
            self.write(write);
            self.calm().await;
        }
        for at in &round.order {
            self.hosts[*at].live(&mut self.meta, round.patience[*at]).await;
        }
        self.calm().await;
        self.hear_writers();
        self.read().await;
    }

    /// Waits for the threads' own work.
    async fn calm(&self) {
        let end = Instant::now() + self.slack;
        while Instant::now() < end {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let (mut since, mut n_before) = (Instant::now(), usize::MAX);
        loop {
            tokio::task::yield_now().await;
            let is_waiting =
                |write: &&Write| !write.answer.is_finished() && !self.hosts[write.at].is_held_up();
            let n = self.hosts.iter().map(Host::n_doing).sum::<usize>()
                + self.writes.iter().filter(is_waiting).count();
            if n <= self.network.n_travelling() {
                return;
            }
            if n != n_before {
                (since, n_before) = (Instant::now(), n);
            } else if since.elapsed() > CALM_MAX {
                return;
            }
            std::thread::yield_now();
        }
    }

    fn write(&mut self, ClientWrite { to, n_rows, is_heard }: ClientWrite) {
        let at = self.at(to);
        let process = self.network.process(at);
        if !process.is_up || self.network.pause_of(at) > 0 {
            return;
        }
        let rows: Vec<i32> = (self.next_row + 1..=self.next_row + n_rows).collect();
        self.next_row += n_rows;
        let note = if n_rows > 1 { "-".repeat(NOTE_BYTES) } else { String::new() };
        let row =
            |id: &i32| vec![Datum::Int4(*id), Datum::Int4(0), Datum::Text(note.as_str().into())];
        let op = insert(rows.iter().map(row).collect());
        let (shard, table) = (process.shard, self.table.clone());
        let answer = tokio::spawn(async move {
            let term = shard.term();
            let written = write(&shard, RequestContext::default(), &table, op).await;
            (written, (shard.term() == term).then_some(term))
        });
        let answer = AbortOnDropHandle::new(answer);
        self.writes.push(Write { at, life: process.life, rows, is_heard, answer });
    }

    /// Delivers the outcomes of writes to the clients.
    fn hear_writers(&mut self) {
        for write in std::mem::take(&mut self.writes) {
            let is_connected = write.life == self.network.process(write.at).life;
            if is_connected && !write.answer.is_finished() {
                self.writes.push(write);
                continue;
            }
            if !is_connected || !write.is_heard {
                continue;
            }
            let answered = write.answer.now_or_never().expect("it is finished");
            let (answer, term) = answered.expect("a task that does not panic");
            match answer {
                Ok(_) => {
                    self.meta.note(format_args!("{} has written {:?}", write.at, write.rows));
                    self.certain.extend(write.rows);
                    self.answer(write.at, term);
                }
                Err(ShardError::NotLeader { .. }) => self.refused.extend(write.rows),
                Err(_) => {}
            }
        }
    }

    fn answer(&mut self, at: usize, term: Option<Term>) {
        let Some(term) = term else { return };
        let by = *self.answered.entry(term).or_insert(at);
        assert_eq!(by, at, "two leaders answer in term {term}");
    }

    /// Clients read wherever they are answered.
    async fn read(&mut self) {
        let mut readable = Vec::new();
        for at in 0..self.hosts.len() {
            let process = self.network.process(at);
            if process.is_up && self.network.pause_of(at) == 0 && process.shard.is_readable() {
                readable.push(at);
                self.read_from(at, &process.shard).await;
            }
        }
        assert!(readable.len() <= 1, "{readable:?} answer reads at the same time");
    }

    async fn read_from(&mut self, at: usize, shard: &Shard) {
        let term = shard.term();
        let spec = scan_spec(&self.table, Access::Full);
        let request = ScanRowsRequest { context: RequestContext::default(), spec, reverse: false };
        let Ok(stored) = shard.scan_rows(request).await else { return };
        let found: Vec<i32> = stored.iter().map(|row| decode(&self.table, row).0).collect();
        let rows: BTreeSet<i32> = found.iter().copied().collect();
        assert_eq!(rows.len(), found.len(), "{at} has a row twice: {found:?}");
        let missing: Vec<_> = self.certain.difference(&rows).collect();
        assert!(missing.is_empty(), "{at} does not show {missing:?} in term {term}");
        let refused: Vec<_> = self.refused.intersection(&rows).collect();
        assert!(refused.is_empty(), "{at} shows {refused:?}, which were refused");
        self.answer(at, (shard.term() == term).then_some(term));
        self.certain = rows;
    }

    /// Ends the faults. Soon there must be a leader, and all replicas must be equal.
    async fn heal(&mut self) {
        self.meta.note("faults end");
        self.network.heal();
        self.hosts.iter_mut().for_each(Host::heal);
        for turn in 0..HEALING_ROUNDS {
            // On a busy machine the simulated clock outruns the threads, so each lease ends before
            // the leader's first write. That is a fault too, and it has to end.
            self.slack = Duration::from_millis(turn as u64 / HEALING_ROUNDS_PER_MS);
            self.pass(&Round::quiet(self.hosts.len(), turn)).await;
            if self.is_whole() {
                return self.check();
            }
        }
        for host in &self.hosts {
            self.meta.note(host);
        }
        panic!("the replicas do not come together: {:?}", self.meta.held);
    }

    fn is_whole(&self) -> bool {
        let held = &self.meta.held;
        let leader = &self.hosts[place(held.leader)].replica.shard;
        let place = |shard: &Shard| {
            let progress = shard.core.progress();
            (progress.flushed.index, progress.applied.index, shard.core.incarnations.all())
        };
        let (flushed, applied, _) = place(leader);
        let has_all = |host: &Host| {
            !held.holds(host.replica.node)
                || held.voters.contains(&host.replica.node)
                    && place(&host.replica.shard) == place(leader)
        };
        leader.is_readable()
            && flushed == applied
            && self.writes.is_empty()
            && self.meta.has_heard_all()
            && self.hosts.iter().all(has_all)
    }

    fn check(&self) {
        let held = &self.meta.held;
        let expected = dump(&self.hosts[place(held.leader)].replica.shard);
        for host in self.hosts.iter().filter(|host| held.holds(host.replica.node)) {
            assert!(dump(&host.replica.shard) == expected, "node {} differs", host.replica.node);
        }
    }
}

/// Each thread takes seeds, and each seed has a runtime of one thread.
fn run(seeds: impl Iterator<Item = u64> + Send) {
    let seeds = Mutex::new(seeds);
    let work = || {
        loop {
            let Some(seed) = seeds.lock().next() else { return };
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.expect("a runtime").block_on(World::run(seed));
        }
    };
    let n_threads = std::thread::available_parallelism().map_or(1, |n| n.get());
    std::thread::scope(|scope| (0..n_threads).for_each(|_| drop(scope.spawn(work))));
}

#[test]
fn elected_leaders_lose_nothing_and_show_nothing_old() {
    run(FOUND.into_iter().chain(SEEDS));
}

#[test]
#[ignore = "the nightly length of the same: CORTEX_REPLICA_SEEDS=from..to"]
fn elected_leaders_lose_nothing_and_show_nothing_old_over_many_seeds() {
    run(nightly_seeds(NIGHTLY_SEEDS));
}
