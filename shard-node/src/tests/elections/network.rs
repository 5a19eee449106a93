//! The simulated network and time: messages are lost, delayed or duplicated.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use cortex_async_impl::async_impl;
use cortex_shard_api::{
    ShardError, ShardId,
    client::ShardClient,
    ids::NodeId,
    replica::{CopyStart, LogAnswer, LogRequest, Page, PageRequest, ReplicaStatus, VoteRequest},
};
use futures::{FutureExt, future::BoxFuture};
use parking_lot::Mutex;
use rand::{RngExt, rngs::StdRng};
use tokio::sync::watch;

use crate::{Shard, tests::crash_replica::SHARD};

/// Timeouts in milliseconds for a vote, and for any other answer.
const VOTE_MAX: u64 = 500;
const ANSWER_MAX: u64 = 5000;

/// The delays of a request and its answer, in milliseconds.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Delivery {
    pub question_is_lost: bool,
    answer_is_lost: bool,
    pub question_takes: u64,
    answer_takes: u64,
    /// The time at which the request is delivered again.
    pub again_after: Option<u64>,
}

impl Delivery {
    /// `weather` is the number of faulty messages per 64.
    pub fn draw(rng: &mut StdRng, weather: u32) -> Delivery {
        let (luck, kind) = (rng.random_range(0..64), rng.random_range(0..6));
        let takes = rng.random_range(1..2000);
        let mut fate = Delivery::default();
        match kind {
            _ if luck >= weather => {}
            0 => fate.question_is_lost = true,
            1 => fate.answer_is_lost = true,
            2 => fate.question_takes = takes,
            3 => fate.answer_takes = takes,
            4 => (fate.question_takes, fate.answer_takes) = (takes / 8, takes / 8),
            _ => fate.again_after = Some(takes),
        }
        fate
    }
}

/// A process as the others reach it.
#[derive(Clone)]
pub(super) struct Process {
    pub shard: Arc<Shard>,
    /// Counts its beginnings and ends, which no connection outlives.
    pub life: u64,
    pub is_up: bool,
    /// Until then it does nothing, and its clock runs.
    pub paused_until: u64,
}

struct Links {
    /// By sender and receiver, of which the last one is the meta shard: cut until then.
    cut_until: Vec<Vec<u64>>,
    fates: Vec<Vec<Delivery>>,
    processes: Vec<Process>,
}

pub(super) struct Network {
    /// Elapsed milliseconds, which no replica can read.
    now: watch::Sender<u64>,
    links: Mutex<Links>,
    /// Messages in flight that a caller waits for.
    n_travelling: AtomicUsize,
}

fn lost() -> ShardError {
    ShardError::Unavailable { shard: SHARD, reason: "nobody answers".to_owned() }
}

impl Network {
    pub fn new(shards: Vec<Arc<Shard>>) -> Network {
        let n = shards.len() + 1;
        let processes = shards.into_iter().map(|shard| Process {
            shard,
            life: 0,
            is_up: true,
            paused_until: 0,
        });
        let links = Links {
            cut_until: vec![vec![0; n]; n],
            fates: vec![vec![Delivery::default(); n]; n],
            processes: processes.collect(),
        };
        let (now, n_travelling) = (watch::Sender::new(0), AtomicUsize::new(0));
        Network { now, links: Mutex::new(links), n_travelling }
    }

    pub fn now(&self) -> u64 {
        *self.now.borrow()
    }

    pub fn advance(&self, time: u64) {
        self.now.send_modify(|now| *now += time);
    }

    async fn until(&self, then: u64) {
        // The sender is here.
        let _ = self.now.subscribe().wait_for(|now| *now >= then).await;
    }

    /// Waits with a message.
    async fn travel(&self, time: u64) {
        struct InFlight<'a>(&'a AtomicUsize);
        impl Drop for InFlight<'_> {
            fn drop(&mut self) {
                self.0.fetch_sub(1, Ordering::AcqRel);
            }
        }
        if time > 0 {
            self.n_travelling.fetch_add(1, Ordering::AcqRel);
            let _travelling = InFlight(&self.n_travelling);
            self.until(self.now() + time).await;
        }
    }

    pub fn n_travelling(&self) -> usize {
        self.n_travelling.load(Ordering::Acquire)
    }

    /// The place of the meta shard among the processes.
    pub fn meta(&self) -> usize {
        self.links.lock().processes.len()
    }

    pub fn is_cut(&self, from: usize, to: usize) -> bool {
        self.links.lock().cut_until[from][to] > self.now()
    }

    pub fn reaches_meta(&self, at: usize) -> bool {
        let meta = self.meta();
        !self.is_cut(at, meta) && !self.is_cut(meta, at)
    }

    pub fn cut(&self, from: usize, to: usize, time: u64) {
        self.links.lock().cut_until[from][to] = self.now() + time;
    }

    pub fn isolate(&self, at: usize, time: u64) {
        (0..=self.meta()).for_each(|other| {
            self.cut(at, other, time);
            self.cut(other, at, time);
        });
    }

    pub fn pause(&self, at: usize, time: u64) {
        self.links.lock().processes[at].paused_until = self.now() + time;
    }

    pub fn set_fates(&self, mut draw: impl FnMut() -> Delivery) {
        self.links.lock().fates.iter_mut().flatten().for_each(|fate| *fate = draw());
    }

    pub fn heal(&self) {
        self.set_fates(Delivery::default);
        let mut links = self.links.lock();
        links.cut_until.iter_mut().for_each(|from| from.fill(0));
        links.processes.iter_mut().for_each(|process| process.paused_until = 0);
    }

    pub fn process(&self, at: usize) -> Process {
        self.links.lock().processes[at].clone()
    }

    /// A process ends: its connections are gone.
    pub fn go_down(&self, at: usize) {
        let process = &mut self.links.lock().processes[at];
        (process.is_up, process.life, process.paused_until) = (false, process.life + 1, 0);
    }

    pub fn come_up(&self, at: usize, shard: Arc<Shard>) {
        let process = &mut self.links.lock().processes[at];
        (process.is_up, process.life) = (true, process.life + 1);
        process.shard = shard;
    }

    pub fn fate(&self, from: usize, to: usize) -> Delivery {
        self.links.lock().fates[from][to]
    }

    /// Milliseconds for which a process does nothing yet.
    pub fn pause_of(&self, at: usize) -> u64 {
        self.process(at).paused_until.saturating_sub(self.now())
    }
}

/// A replica as another one reaches it.
#[derive(Clone)]
pub(super) struct Wire {
    pub network: Arc<Network>,
    pub from: usize,
    pub to: usize,
}

impl fmt::Debug for Wire {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} → {}", self.from, self.to)
    }
}

type Question<T> =
    Arc<dyn Fn(Arc<Shard>) -> BoxFuture<'static, Result<T, ShardError>> + Send + Sync>;

impl Wire {
    async fn ask<T: Send + 'static>(&self, question: Question<T>) -> Result<T, ShardError> {
        self.ask_for(ANSWER_MAX, question).await
    }

    async fn ask_for<T: Send + 'static>(
        &self,
        patience: u64,
        question: Question<T>,
    ) -> Result<T, ShardError> {
        let fate = self.network.fate(self.from, self.to);
        if fate.question_is_lost {
            return Err(lost());
        }
        if let Some(after) = fate.again_after {
            let (wire, question) = (self.clone(), question.clone());
            tokio::spawn(async move {
                wire.network.until(wire.network.now() + after).await;
                wire.deliver(question).await
            });
        }
        // The message is delivered even if the caller no longer waits for the answer.
        let wire = self.clone();
        let answer = tokio::spawn(async move {
            wire.network.travel(fate.question_takes).await;
            wire.deliver(question).await
        });
        let answer = tokio::select! {
            answer = answer => answer.map_err(|_| lost())?,
            () = self.network.until(self.network.now() + patience) => return Err(lost()),
        };
        self.network.travel(fate.answer_takes).await;
        if fate.answer_is_lost || self.network.is_cut(self.to, self.from) {
            return Err(lost());
        }
        self.network.travel(self.network.pause_of(self.from)).await;
        answer
    }

    async fn deliver<T>(&self, question: Question<T>) -> Result<T, ShardError> {
        if self.network.is_cut(self.from, self.to) {
            return Err(lost());
        }
        self.network.travel(self.network.pause_of(self.to)).await;
        let process = self.network.process(self.to);
        if !process.is_up {
            return Err(lost());
        }
        let answer = question(process.shard).await;
        match self.network.process(self.to).life == process.life {
            true => answer,
            false => Err(lost()),
        }
    }
}

#[async_impl]
impl ShardClient for Wire {
    fn id(&self) -> ShardId {
        SHARD
    }

    async fn read_log(&self, request: LogRequest) -> Result<LogAnswer, ShardError> {
        self.ask(Arc::new(move |shard| {
            let request = request.clone();
            async move { shard.read_log(request).await }.boxed()
        }))
        .await
    }

    async fn vote(&self, request: VoteRequest) -> Result<bool, ShardError> {
        let vote = move |shard: Arc<Shard>| async move { shard.vote(request).await }.boxed();
        self.ask_for(VOTE_MAX, Arc::new(vote)).await
    }

    async fn replica_status(&self) -> Result<ReplicaStatus, ShardError> {
        self.ask(Arc::new(|shard| async move { shard.replica_status().await }.boxed())).await
    }

    async fn begin_copy(&self, follower: NodeId) -> Result<CopyStart, ShardError> {
        self.ask(Arc::new(move |shard| async move { shard.begin_copy(follower).await }.boxed()))
            .await
    }

    async fn read_page(&self, request: PageRequest) -> Result<Page, ShardError> {
        self.ask(Arc::new(move |shard| {
            let request = request.clone();
            async move { shard.read_page(request).await }.boxed()
        }))
        .await
    }
}
