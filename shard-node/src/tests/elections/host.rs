//! A model of a process that holds a replica. It stands in for `cortex_server::process::replicas`:
//! the same calls in the same order, one step per simulation round.

use std::{collections::BTreeSet, fmt, sync::Arc, time::Duration};

use cortex_shard_api::{
    ShardError,
    client::ShardClient,
    cluster::ReplicaChange,
    ids::{NodeId, Term},
    replica::{ReplicaRole, SILENCE_MIN},
};
use futures::FutureExt;
use tokio_util::task::AbortOnDropHandle;

use super::{
    meta::{Held, Meta},
    network::{Network, Wire},
};
use crate::{
    replica::follow::step,
    tests::crash_replica::{CrashReplica, Disks},
};

/// Milliseconds of rest after something failed.
const PAUSE: u64 = 500;

/// Something that a process does while the world goes on.
type BackgroundTask<T> = Option<AbortOnDropHandle<Result<T, ShardError>>>;

fn begin<T: Send + 'static>(
    doing: impl Future<Output = Result<T, ShardError>> + Send + 'static,
) -> BackgroundTask<T> {
    Some(AbortOnDropHandle::new(tokio::spawn(doing)))
}

/// The result, if there is one by now.
fn done<T>(doing: &mut BackgroundTask<T>) -> Option<Result<T, ShardError>> {
    let finished = doing.take_if(|it| it.is_finished())?;
    Some(finished.now_or_never()?.expect("a task that does not panic"))
}

fn is_busy<T>(doing: &BackgroundTask<T>) -> bool {
    doing.as_ref().is_some_and(|it| !it.is_finished())
}

/// The place of a node among the processes.
pub(super) fn place(node: NodeId) -> usize {
    node.0 as usize - 1
}

/// A simulated process with a replica.
pub(super) struct Host {
    pub replica: CrashReplica,
    network: Arc<Network>,
    /// Microseconds that pass on its clock per simulated millisecond.
    speed: u64,
    starts_at: Option<u64>,
    disk_answers_at: Option<u64>,
    jumps_from: u64,
    /// It has no copy.
    pub is_new: bool,
    /// What it has heard of the meta shard.
    known: Held,
    /// It begins to lead only in later terms. A restart may have lost entries of this one.
    used: Term,
    rests_until: u64,
    follows: BackgroundTask<bool>,
    copies: BackgroundTask<Disks>,
    takes_office: BackgroundTask<()>,
    /// With those who are asked.
    campaigns: BackgroundTask<Option<(Term, BTreeSet<NodeId>)>>,
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shard = &self.replica.shard;
        let (progress, last) = (shard.core.progress(), shard.core.log.last_point());
        let (node, role, term) = (self.replica.node, shard.role(), shard.term());
        let (flushed, applied) = (progress.flushed.index, progress.applied.index);
        let (silence, used) = (shard.leader_silence(), self.used);
        write!(f, "node {node}: {role} in term {term}, has used {used}, log {last:?}, ")?;
        write!(f, "flushed {flushed}, applied {applied}, settled {}, ", shard.is_settled())?;
        write!(f, "poisoned {:?}, silence {silence:?}, new {}, ", shard.core.poison, self.is_new)?;
        write!(f, "readable {}, voters {:?}, ", shard.is_readable(), shard.core.voters())?;
        let doing = [is_busy(&self.follows), is_busy(&self.copies), is_busy(&self.takes_office)];
        write!(f, "follows, copies, takes office: {doing:?}")
    }
}

impl Host {
    pub fn new(replica: CrashReplica, network: Arc<Network>, speed: u64, known: Held) -> Host {
        Host {
            replica,
            network,
            speed,
            starts_at: None,
            disk_answers_at: None,
            jumps_from: 0,
            is_new: false,
            known,
            used: Term(0),
            rests_until: 0,
            follows: None,
            copies: None,
            takes_office: None,
            campaigns: None,
        }
    }

    fn at(&self) -> usize {
        place(self.replica.node)
    }

    pub fn is_down(&self) -> bool {
        self.starts_at.is_some()
    }

    fn stop(&mut self) {
        self.rests_until = 0;
        (self.follows, self.copies) = (None, None);
        (self.takes_office, self.campaigns) = (None, None);
        self.network.go_down(self.at());
    }

    /// Makes the replica reachable after it was opened. `recorded` is the meta shard's term.
    fn serve(&mut self, recorded: Term) {
        self.used = recorded.max(self.replica.shard.term());
        self.network.come_up(self.at(), self.replica.shard.clone());
    }

    /// It ends: with the seed of a power loss, or by kill -9.
    pub fn end(&mut self, power_loss: Option<u64>, time: u64) {
        if self.is_down() {
            return;
        }
        self.stop();
        match power_loss {
            Some(seed) => self.replica.lose_power(seed),
            None => self.replica.kill(),
        }
        (self.starts_at, self.disk_answers_at) = (Some(self.network.now() + time), None);
    }

    pub fn stall(&mut self, takes_writes: bool, time: u64) {
        if !self.is_down() {
            let disk = &self.replica.disks.log;
            if takes_writes {
                disk.stall_syncs()
            } else {
                disk.stall()
            }
            self.disk_answers_at = Some(self.network.now() + time);
        }
    }

    /// Its clock jumps ahead. One that does so again and again is one that is much too fast.
    pub fn jump(&mut self, time: u64) {
        if self.jumps_from <= self.network.now() {
            self.jumps_from = self.network.now() + 3000;
            self.replica.clock.advance(Duration::from_millis(time));
        }
    }

    /// What was to last ends now.
    pub fn heal(&mut self) {
        let now = self.network.now();
        self.starts_at = self.starts_at.map(|_| now);
        self.disk_answers_at = self.disk_answers_at.map(|_| now);
    }

    /// So many milliseconds have passed.
    pub fn advance(&mut self, time: u64, meta: &Meta) {
        self.replica.clock.advance(Duration::from_micros(time * self.speed));
        let now = self.network.now();
        if self.disk_answers_at.take_if(|then| *then <= now).is_some() {
            self.replica.disks.log.go_on();
        }
        if self.starts_at.take_if(|then| *then <= now).is_some() {
            self.replica.open();
            if !self.is_new {
                self.serve(meta.held.term);
            }
        }
        self.replica.shard.core.followers.wake();
    }

    /// Returns true if the process waits for its disk or for followers, which its own threads
    /// cannot resolve.
    pub fn is_held_up(&self) -> bool {
        let core = &self.replica.shard.core;
        let progress = core.progress();
        let is_confirmed = |request| core.followers.have(progress.flushed.index, &request);
        self.disk_answers_at.is_some()
            || progress.flushed.index > progress.applied.index
                && core.quorum.request().is_some_and(|request| !is_confirmed(request))
    }

    /// Returns the number of its background activities.
    pub fn n_doing(&self) -> usize {
        let own = [is_busy(&self.follows), is_busy(&self.takes_office), is_busy(&self.campaigns)];
        let n_own = own.into_iter().filter(|is_busy| *is_busy).count();
        usize::from(is_busy(&self.copies)) + if self.is_held_up() { 0 } else { n_own }
    }

    /// Runs one round of the process. `patience` is the extra milliseconds that it waits before it
    /// campaigns.
    pub async fn live(&mut self, meta: &mut Meta, patience: u64) {
        let now = self.network.now();
        if self.is_down() || self.network.pause_of(self.at()) > 0 {
            return;
        }
        if self.network.reaches_meta(self.at()) {
            let leader = |held: &Held| (held.leader, held.term);
            if leader(&self.known) != leader(&meta.held) {
                (self.follows, self.campaigns) = (None, None);
            }
            self.known = meta.held.clone();
        }
        if self.rests_until > now || is_busy(&self.takes_office) || is_busy(&self.copies) {
            return;
        }
        if !self.known.holds(self.replica.node) {
            self.give_up().await;
        } else if self.known.leader == self.replica.node {
            self.lead(meta, patience);
        } else {
            self.follow(meta, patience).await;
        }
    }

    /// Others hold the shard.
    async fn give_up(&mut self) {
        if !self.is_new && self.disk_answers_at.is_none() {
            self.is_new = true;
            self.stop();
            self.replica.replace(Disks::default()).await;
        }
    }

    fn lead(&mut self, meta: &mut Meta, patience: u64) {
        (self.follows, self.copies) = (None, None);
        let (shard, term) = (self.replica.shard.clone(), self.known.term);
        if let Some(Err(_)) = done(&mut self.takes_office) {
            self.rests_until = self.network.now() + PAUSE;
            return;
        }
        shard.set_voters(Some(&self.known.voters_besides(self.replica.node)));
        // It may have promised to follow a candidate that was not elected.
        let is_new = term > self.used && term >= shard.term();
        if !is_new && shard.role() == ReplicaRole::Follower {
            self.stand(meta, patience);
        } else if is_new || !shard.is_settled() {
            self.used = self.used.max(term);
            self.takes_office = begin(async move {
                if is_new {
                    shard.lead(term).await?;
                }
                shard.settle().await
            });
        } else {
            let followers: Vec<NodeId> = self.known.followers.iter().copied().collect();
            shard.keep_followers(&followers);
            let newcomers: Vec<NodeId> =
                self.known.followers.difference(&self.known.voters).copied().collect();
            let can_vote = |node: &&NodeId| shard.can_admit(**node).now_or_never() == Some(true);
            if let Some(node) = newcomers.iter().find(can_vote) {
                let change =
                    ReplicaChange::AdmitCopy { node: *node, n_removals: self.known.n_removals };
                meta.ask(self.at(), change.only_while(self.known.voters.clone()));
            }
        }
    }

    async fn follow(&mut self, meta: &mut Meta, patience: u64) {
        self.takes_office = None;
        let node = self.replica.node;
        let (from, to) = (self.at(), place(self.known.leader));
        let wire = Wire { network: self.network.clone(), from, to };
        match done(&mut self.copies) {
            Some(Ok(disks)) => {
                self.stop();
                // It restarts if the disk does not respond.
                if self.disk_answers_at.is_none() {
                    self.replica.replace(disks).await;
                    self.is_new = false;
                }
                self.serve(self.known.term);
                return;
            }
            Some(Err(_)) => {
                self.rests_until = self.network.now() + PAUSE;
                return;
            }
            None => {}
        }
        if self.is_new || matches!(done(&mut self.follows), Some(Ok(false))) {
            self.campaigns = None;
            self.copies = begin(async move { Disks::copy(node, &wire).await });
            return;
        }
        let shard = self.replica.shard.clone();
        if self.follows.is_none() {
            shard.step_down();
            let shard = shard.clone();
            self.follows = begin(async move { step(&shard, node, &wire, Duration::ZERO).await });
        }
        shard.set_voters(Some(&self.known.voters_besides(node)));
        if self.known.voters.contains(&node) {
            self.stand(meta, patience);
        }
    }

    /// Stands for election, if there is no leader.
    fn stand(&mut self, meta: &mut Meta, patience: u64) {
        let (now, node, from) = (self.network.now(), self.replica.node, self.at());
        match done(&mut self.campaigns) {
            Some(Ok(Some((term, voters)))) => {
                meta.note(format_args!("node {node} is elected in term {term}"));
                meta.ask(from, ReplicaChange::Lead(node, term).only_while(voters));
                return;
            }
            Some(_) => {
                self.rests_until = now + patience;
                return;
            }
            None => {}
        }
        let shard = self.replica.shard.clone();
        if self.campaigns.is_some()
            || shard.leader_silence() < SILENCE_MIN + Duration::from_millis(patience)
            || !self.network.reaches_meta(from)
            || !meta.held.voters.contains(&node)
        {
            return;
        }
        let voters = meta.held.voters.clone();
        let others = meta.held.voters_besides(node).into_iter().map(|other| {
            let wire = Wire { network: self.network.clone(), from, to: place(other) };
            Arc::new(wire) as Arc<dyn ShardClient>
        });
        let others: Vec<_> = others.collect();
        self.campaigns = begin(async move {
            let term = shard.campaign(&others).await?;
            Ok(term.map(|term| (term, voters)))
        });
    }
}
