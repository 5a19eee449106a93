//! The meta service: membership, ID allocation and locks.
//!
//! Each connection is a `MetaSession`. Durable state is written to the meta shard (`records`)
//! before a request is answered. The rest is rebuilt as members reconnect. `state` holds the
//! members that views show, and `remote` is the network layer.

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use cortex_async_impl::async_impl;
use cortex_shard_api::{
    ShardId,
    advisory::{AdvisoryAnswer, AdvisoryEntry, AdvisoryRequest, LeaseAnswer, LeaseRenewal},
    backend::{BackendSignal, QueuedSignal, SignalAnswer},
    client::ShardClient,
    cluster::{
        ClusterError, ClusterLock, Identity, Join, Joined, LockId, MemberState, Members,
        MetaClient, Replica, ReplicaChange, Report, Role,
    },
    ids::{NodeId, Term},
    position::{LogPosition, PositionReport},
    version::{VERSION, VERSION_MIN, Versions, hear_of_cluster},
};
use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, watch};

mod lease;

mod metas;

mod ids;

mod positions;

mod replicas;

mod copy_leases;

mod signals;

mod state;

use state::{GONE_SHOWN, Holder, MemberEntry, State};

use super::{
    advisory::{Advisory, Caller, LEASE},
    clock::now_micros,
    metas::{check_release, epoch_of},
    records::{Change, Head, NodeRecord, Records, ShardRecord},
    redundancy::defers_admission,
    replica_set::{ReplicaSet, admit, refused},
};

/// Time for members to rejoin a new meta leader; they have noticed the loss of the old host by
/// then. The cluster's version is not raised before that.
pub const RETURN_WAIT: Duration = Duration::from_secs(10);

/// Waiters for one lock; more are refused at once.
const LOCK_QUEUE_MAX: usize = 10_000;

/// Limit on gateway starts. The ID must fit into the high bits of a transaction ID
/// (`membership::TXN_BITS`).
pub(crate) const GATEWAYS_MAX: u32 = 1 << 21;

/// Length of an address; a DNS name has 253 characters.
const ADDRESS_MAX: usize = 300;

/// Gateway IDs that a leader of the meta shard may have allocated without replicating them.
const GATEWAYS_SKIPPED: u32 = 100;

/// The meta process that runs a service.
#[derive(Clone, Debug)]
pub struct Here {
    pub node: Identity,
    pub address: String,
    /// The term in which the process became leader.
    pub term: Term,
}

/// The service of one meta shard.
#[derive(Debug)]
pub struct MetaService {
    meta: Arc<dyn ShardClient>,
    since: Instant,
    /// The mutex serializes changes. The stored guard protects against two processes that both act
    /// as leader.
    records: AsyncMutex<Records>,
    state: Mutex<State>,
    positions: Mutex<positions::Positions>,
    /// Incremented on every change that a request may wait for.
    changes: watch::Sender<u64>,
    advisory: Arc<Advisory>,
    signals: signals::Signals,
    /// Gateways may have advisory locks from an earlier process.
    may_be_locked: bool,
}

impl MetaService {
    /// Opens the service on a meta shard. Creates the cluster if the shard is new.
    pub async fn open(meta: Arc<dyn ShardClient>) -> Result<Arc<MetaService>, ClusterError> {
        let records = Records::open(&*meta).await?;
        MetaService::with(meta, records, None, false)
    }

    /// Creates the cluster with the given lease if the shard is new. Returns its identity.
    pub async fn create(
        meta: &dyn ShardClient,
        lease_seconds: Option<u64>,
    ) -> Result<Identity, ClusterError> {
        Ok(Records::open_with_lease(meta, lease_seconds).await?.head.cluster)
    }

    /// Like `open`, in a meta process that may have followers. `is_new` is true if another process
    /// was the previous leader.
    pub async fn open_at(
        meta: Arc<dyn ShardClient>,
        here: Here,
        is_new: bool,
    ) -> Result<Arc<MetaService>, ClusterError> {
        let mut records = Records::open(&*meta).await?;
        let known = records.nodes.iter().find(|(_, record)| record.node == here.node);
        // The process that created the meta shard has no node ID.
        let node = known.map_or(NodeId(0), |(node, _)| *node);
        let (address, position) = (here.address.clone(), known.and_then(|(_, it)| it.position));
        let record = NodeRecord { node: here.node, address, is_meta: true, position };
        let was_unlocked = records.head.is_unlocked && !is_new;
        let version = records.head.version.max(VERSION_MIN);
        if is_new
            || records.head.is_unlocked
            || records.head.version != version
            || records.nodes.get(&node) != Some(&record)
        {
            let mut head = records.head.clone();
            head.is_unlocked = false;
            head.version = version;
            head.next_gateway += if is_new { GATEWAYS_SKIPPED } else { 0 };
            admit(&mut head.meta_voters, node);
            records.change(&*meta, head, Some(Change::Node(node, record))).await?;
        }
        let own_replica = Replica {
            shard: ShardId::META,
            node,
            address: here.address,
            state: MemberState::Up,
            leads: true,
            term: here.term,
            votes: records.head.meta_voters.contains(&node),
            position,
            lossless_since: epoch_of(here.term).max(Term(1)),
        };
        MetaService::with(meta, records, Some(own_replica), was_unlocked)
    }

    fn with(
        meta: Arc<dyn ShardClient>,
        records: Records,
        own_replica: Option<Replica>,
        was_unlocked: bool,
    ) -> Result<Arc<MetaService>, ClusterError> {
        let here = own_replica.as_ref().map(|own_replica| own_replica.node);
        let meta_voters = records.head.meta_voters.clone();
        // A single process need not agree on a version.
        let version = if own_replica.is_some() { records.head.version } else { VERSION };
        let has_nodes = records.head.has_nodes;
        let mut state = State { own_replica, meta_voters, version, has_nodes, ..State::default() };
        let away = |node: Identity, address: &str, is_draining: bool| MemberEntry {
            node: Some(node),
            run: 0,
            address: address.to_owned(),
            is_draining,
            state: MemberState::Joining,
            sessions: BTreeSet::new(),
            seen: Instant::now(),
            seen_micros: 0,
            catalog_version: 0,
            speaks: None,
        };
        for (id, record) in records.shards.iter().filter(|(_, record)| !record.is_removed) {
            let known = away(record.node, &record.address, record.is_draining);
            state.members.insert((Role::Shard, id.0), known);
            state.replicas.insert(*id, ReplicaSet::of(*id, record));
        }
        for (id, record) in records.nodes.iter().filter(|(id, _)| Some(**id) != here) {
            let known = away(record.node, &record.address, false);
            let role = if record.is_meta { Role::Meta } else { Role::Node };
            state.members.insert((role, id.0), known);
        }
        for (id, record) in &records.nodes {
            state.meta_positions.extend(record.position.map(|position| (*id, position)));
        }
        // Start from the clock, so that revisions of an earlier process are not reused.
        state.revision = now_micros().unsigned_abs();
        state.copy_leases.epoch = state.revision;
        let lease = records.head.lease_seconds.map_or(LEASE, Duration::from_secs);
        let may_be_locked = records.head.next_gateway > 1 && !was_unlocked;
        Ok(Arc::new(MetaService {
            meta,
            since: Instant::now(),
            advisory: Arc::new(Advisory::new(lease)),
            signals: signals::Signals::default(),
            may_be_locked,
            records: AsyncMutex::new(records),
            state: Mutex::new(state),
            positions: Mutex::default(),
            changes: watch::Sender::new(0),
        }))
    }

    /// Opens an in-process session, which lasts until it is dropped.
    pub fn connect(self: &Arc<MetaService>) -> Arc<MetaSession> {
        self.connect_from(false)
    }

    /// Opens a remote session, which lasts as long as its connection.
    pub(super) fn connect_remote(self: &Arc<MetaService>) -> Arc<MetaSession> {
        self.connect_from(true)
    }

    fn connect_from(self: &Arc<MetaService>, is_remote: bool) -> Arc<MetaSession> {
        let id = self.state.lock().number();
        Arc::new(MetaSession { service: self.clone(), id, is_remote })
    }

    /// Prepares to serve remote processes, which may have outlived the previous meta process.
    pub(super) fn begin_serving(&self) {
        if self.may_be_locked {
            self.advisory.await_earlier_leases();
        }
    }

    /// Returns true if a joining process has seen a later leader. This leader then steps down.
    pub(super) async fn is_deposed(&self, join: &Join) -> bool {
        let term = self.state.lock().own_replica.as_ref().map(|own_replica| own_replica.term);
        if term.is_none_or(|term| join.meta_term <= term) {
            return false;
        }
        // The terms of another cluster mean nothing here. The join itself refuses that process.
        if join.cluster.is_some() && join.cluster != Some(self.cluster().await) {
            return false;
        }
        // A rejected promise means that the term was already seen.
        let _ = self.meta.pledge(join.meta_term).await;
        true
    }

    /// Records a clean shutdown after the last request, so that the next process need not wait for
    /// leases if no lock is held.
    pub async fn end(&self) -> Result<(), ClusterError> {
        if self.advisory.is_free() {
            let mut records = self.records.lock().await;
            let head = Head { is_unlocked: true, ..records.head.clone() };
            records.change(&*self.meta, head, None).await?;
        }
        Ok(())
    }

    /// The cluster's identity.
    pub async fn cluster(&self) -> Identity {
        self.records.lock().await.head.cluster
    }

    /// Registers embedded shards as members, which are up for the life of the process.
    pub fn embed(&self, shards: impl IntoIterator<Item = ShardId>) {
        let mut state = self.state.lock();
        for id in shards {
            let session = state.number();
            let registered = state.members.get(&(Role::Shard, id.0));
            let is_draining = registered.is_some_and(|known| known.is_draining);
            let known = MemberEntry {
                node: None,
                run: 0,
                address: String::new(),
                is_draining,
                state: MemberState::Up,
                sessions: [session].into(),
                seen: Instant::now(),
                seen_micros: now_micros(),
                catalog_version: 0,
                speaks: Some(Versions::OURS),
            };
            state.members.insert((Role::Shard, id.0), known);
            state.replicas.insert(id, ReplicaSet::alone(NodeId(id.0)));
        }
        state.revision += 1;
    }

    /// Raises the cluster's version once every process supports a newer one. Its features may be
    /// stored from then on, so the version never decreases.
    async fn raise_version(&self) -> Result<(), ClusterError> {
        let is_due = |state: &State| state.spoken_by_all().filter(|it| *it > state.version);
        if self.since.elapsed() < RETURN_WAIT || is_due(&self.state.lock()).is_none() {
            return Ok(());
        }
        let mut records = self.records.lock().await;
        let Some(version) = is_due(&self.state.lock()) else { return Ok(()) };
        let head = Head { version, ..records.head.clone() };
        records.change(&*self.meta, head, None).await?;
        {
            let mut state = self.state.lock();
            state.version = version;
            state.revision += 1;
        }
        drop(records);
        self.changed();
        tracing::info!(version, "raised the cluster's protocol version");
        Ok(())
    }

    /// Refuses a process that does not speak the cluster's version.
    async fn check_release(&self, join: &Join) -> Result<(), ClusterError> {
        // Raising the version holds this lock.
        let _records = self.records.lock().await;
        let version = self.state.lock().version;
        check_release(version, join.speaks)
    }

    fn changed(&self) {
        self.changes.send_modify(|count| *count += 1);
    }

    /// Waits for a change.
    async fn wait(changes: &mut watch::Receiver<u64>, limit: Duration) {
        // The sender lives as long as the service, which every waiter holds.
        let _ = tokio::time::timeout(limit, changes.changed()).await;
    }
}

/// A member's session. Dropping it releases everything that it holds.
#[derive(Debug)]
pub struct MetaSession {
    service: Arc<MetaService>,
    id: u64,
    is_remote: bool,
}

impl Drop for MetaSession {
    fn drop(&mut self) {
        self.service.advisory.disconnected(self.id);
        self.service.state.lock().end(self.id);
        self.service.changed();
    }
}

impl MetaSession {
    /// Identifies the gateway that requests an advisory lock.
    fn caller(&self) -> Result<Caller, ClusterError> {
        let state = self.service.state.lock();
        match state.of_session(self.id) {
            Some(((Role::Gateway, gateway), _)) => {
                Ok(Caller { gateway: *gateway, session: self.id, is_remote: self.is_remote })
            }
            _ => Err(refused("only a gateway can take advisory locks".to_owned())),
        }
    }

    /// The first record of a shard in this process, which never registers.
    fn embedded(&self, shard: ShardId) -> Option<ShardRecord> {
        let state = self.service.state.lock();
        let known = state.members.get(&(Role::Shard, shard.0))?;
        let is_embedded = known.node.is_none() && known.address.is_empty();
        is_embedded.then(|| ShardRecord::new(Identity([0; 16]), String::new()))
    }

    async fn change_shard(
        &self,
        shard: ShardId,
        change: impl FnOnce(&mut ShardRecord, &Records) -> Result<(), ClusterError>,
    ) -> Result<(), ClusterError> {
        let mut records = self.service.records.lock().await;
        let found = records.shards.get(&shard).filter(|record| !record.is_removed);
        let Some(mut record) = found.cloned().or_else(|| self.embedded(shard)) else {
            return Err(refused(format!("shard {shard} is not registered")));
        };
        change(&mut record, &records)?;
        let head = records.head.clone();
        let changed = Some(Change::Shard(shard, record.clone()));
        records.change(&*self.service.meta, head, changed).await?;
        drop(records);
        {
            let mut state = self.service.state.lock();
            state.revision += 1;
            let key = (Role::Shard, shard.0);
            if record.is_removed {
                state.members.remove(&key);
                state.replicas.remove(&shard);
            } else if let Some(known) = state.members.get_mut(&key) {
                known.is_draining = record.is_draining;
                state.replicas.insert(shard, ReplicaSet::of(shard, &record));
            }
        }
        self.service.changed();
        Ok(())
    }

    /// Takes the lock if it is free and this ticket is first in the queue.
    fn try_lock(&self, lock: ClusterLock, ticket: u64, id: LockId) -> Result<LockId, String> {
        let mut state = self.service.state.lock();
        if let Some(holder) = state.locks.get(&lock) {
            return Err(holder.name.clone());
        }
        if state.queues.get(&lock).and_then(|queue| queue.front()).is_some_and(|it| *it != ticket) {
            return Err("another session".to_owned());
        }
        let name = state.of_session(self.id).map_or_else(
            || "a process that is not a member".to_owned(),
            |((role, id), _)| format!("{role} {id}"),
        );
        state.locks.insert(lock, Holder { id, session: self.id, name });
        Ok(id)
    }

    /// Acquires a lock under an ID chosen by the caller, which can then release it even if the
    /// answer is lost.
    pub(super) async fn lock_as(
        &self,
        lock: ClusterLock,
        id: LockId,
        wait: Duration,
    ) -> Result<LockId, ClusterError> {
        let until = Instant::now() + wait;
        let mut changes = self.service.changes.subscribe();
        let ticket = {
            let mut state = self.service.state.lock();
            let number = state.number();
            let queue = state.queues.entry(lock).or_default();
            if queue.len() >= LOCK_QUEUE_MAX {
                return Err(ClusterError::Locked { holder: format!("{LOCK_QUEUE_MAX} others") });
            }
            queue.push_back(number);
            Ticket { service: &self.service, lock, number }
        };
        loop {
            changes.mark_unchanged();
            let holder = match self.try_lock(lock, ticket.number, id) {
                Ok(id) => return Ok(id),
                Err(holder) => holder,
            };
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(ClusterError::Locked { holder });
            }
            MetaService::wait(&mut changes, left).await;
        }
    }
}

/// An entry in a lock's queue. Dropping it leaves the queue.
struct Ticket<'a> {
    service: &'a MetaService,
    lock: ClusterLock,
    number: u64,
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        if let Some(queue) = self.service.state.lock().queues.get_mut(&self.lock) {
            queue.retain(|number| *number != self.number);
        }
        self.service.changed();
    }
}

#[async_impl]
impl MetaClient for MetaSession {
    async fn join(&self, join: Join) -> Result<Joined, ClusterError> {
        if join.address.len() > ADDRESS_MAX {
            return Err(refused("the address is too long".to_owned()));
        }
        let cluster = self.service.cluster().await;
        if let Some(other) = join.cluster.filter(|other| *other != cluster) {
            return Err(refused(format!(
                "the data directory belongs to cluster {other}, and this is cluster {cluster}"
            )));
        }
        self.service.check_release(&join).await?;
        self.check_process_type(&join).await?;
        let join = Join { role: self.role_of(&join).await, ..join };
        let member = loop {
            self.refuse_twins(&join).await?;
            let member = match join.role {
                Role::Shard => self.register_shard(&join).await?,
                Role::Gateway => self.number_gateway(&join).await?,
                Role::Node | Role::Meta => self.register_node(&join).await?,
            };
            let mut state = self.service.state.lock();
            // A concurrent join with the same identity may have completed.
            if state.twin_of(&join).is_some() {
                continue;
            }
            if let Some(known) = state.members.get_mut(&(join.role, member))
                && known.is_live()
                && known.run == join.run
            {
                known.sessions.insert(self.id);
                break member;
            }
            state.revision += 1;
            let draining = state.members.get(&(join.role, member)).map(|it| it.is_draining);
            let known = MemberEntry {
                node: Some(join.node),
                run: join.run,
                address: join.address.clone(),
                is_draining: draining.unwrap_or(false),
                state: MemberState::Joining,
                sessions: [self.id].into(),
                seen: Instant::now(),
                seen_micros: now_micros(),
                catalog_version: 0,
                speaks: Some(join.speaks),
            };
            state.members.insert((join.role, member), known);
            break member;
        };
        self.service.changed();
        // The version may have risen just before this process was counted.
        self.service.check_release(&join).await?;
        Ok(Joined { cluster, member })
    }

    async fn report(&self, report: Report) -> Result<(), ClusterError> {
        {
            let mut state = self.service.state.lock();
            let mut is_new = false;
            if let Some(known) =
                state.members.values_mut().find(|known| known.sessions.contains(&self.id))
            {
                let said = match report {
                    Report::Up => MemberState::Up,
                    Report::Leaving => MemberState::Leaving,
                    Report::Catalog(version) => {
                        known.catalog_version = known.catalog_version.max(version);
                        known.state
                    }
                };
                is_new = said != known.state;
                known.state = said;
            }
            state.revision += u64::from(is_new);
        }
        self.service.changed();
        Ok(())
    }

    async fn members(&self, known: u64, wait: Duration) -> Result<Members, ClusterError> {
        // Members poll this method continuously, so no separate task is needed.
        if let Err(error) = self.service.raise_version().await {
            tracing::debug!(%error, "could not raise the cluster's protocol version");
        }
        if self.service.state.lock().note_poll(self.id, known) {
            self.service.changed();
        }
        let until = Instant::now() + wait;
        let mut changes = self.service.changes.subscribe();
        while self.service.state.lock().revision == known && Instant::now() < until {
            let left = until.saturating_duration_since(Instant::now());
            MetaService::wait(&mut changes, left).await;
        }
        let mut state = self.service.state.lock();
        state.note_poll(self.id, known);
        hear_of_cluster(state.version);
        state.members.retain(|(role, _), known| {
            *role != Role::Gateway || known.is_live() || known.seen.elapsed() < GONE_SHOWN
        });
        let shown = state.members.iter().filter(|((role, _), _)| *role != Role::Meta);
        let shown = shown.map(|((role, id), known)| state.show(*role, *id, known));
        let removals = state.replicas.iter().map(|(shard, it)| (*shard, it.n_removals));
        Ok(Members {
            revision: state.revision,
            members: shown.collect(),
            replicas: state.show_replicas(),
            processes: state.show_processes(),
            version: state.version,
            speakers: state.show_speakers(),
            holds: state.holds.keys().copied().collect(),
            copies_epoch: state.copy_leases.epoch,
            removals: removals.filter(|it| it.1 > 0).collect(),
        })
    }

    async fn lock(&self, lock: ClusterLock, wait: Duration) -> Result<LockId, ClusterError> {
        self.lock_as(lock, LockId(rand::random()), wait).await
    }

    fn unlock(&self, lock: LockId) {
        self.service.state.lock().locks.retain(|_, holder| holder.id != lock);
        self.service.changed();
    }

    async fn holds(&self, lock: LockId) -> Result<bool, ClusterError> {
        Ok(self.service.state.lock().locks.values().any(|holder| holder.id == lock))
    }

    async fn renew_lease(&self, renewal: LeaseRenewal) -> Result<LeaseAnswer, ClusterError> {
        Ok(self.service.advisory.renew(self.caller()?, renewal))
    }

    async fn lock_advisory(
        &self,
        lease: u64,
        request: AdvisoryRequest,
        wait: Option<Duration>,
    ) -> Result<AdvisoryAnswer, ClusterError> {
        Ok(self.service.advisory.lock(self.caller()?, lease, request, wait).await)
    }

    async fn signal_backend(&self, signal: BackendSignal) -> Result<SignalAnswer, ClusterError> {
        self.forward(signal).await
    }

    async fn take_signals(
        &self,
        answers: Vec<(u64, SignalAnswer)>,
        wait: Duration,
    ) -> Result<Vec<QueuedSignal>, ClusterError> {
        Ok(self.next_signals(answers, wait).await)
    }

    async fn advisory_locks(&self) -> Result<Vec<AdvisoryEntry>, ClusterError> {
        Ok(self.service.advisory.entries())
    }

    async fn await_catalog(&self, version: u64, wait: Duration) -> Result<Vec<u32>, ClusterError> {
        let until = Instant::now() + wait;
        let mut changes = self.service.changes.subscribe();
        loop {
            changes.mark_unchanged();
            let missing: Vec<u32> = {
                let state = self.service.state.lock();
                let missing = state.members.iter().filter(|((role, _), known)| {
                    *role == Role::Gateway
                        && !known.sessions.contains(&self.id)
                        && known.shown() == MemberState::Up
                        && known.catalog_version < version
                });
                missing.map(|((_, id), _)| *id).collect()
            };
            let left = until.saturating_duration_since(Instant::now());
            if missing.is_empty() || left.is_zero() {
                return Ok(missing);
            }
            MetaService::wait(&mut changes, left).await;
        }
    }

    async fn revoke_copy_leases(&self) -> Result<(), ClusterError> {
        self.end_copy_leases().await;
        Ok(())
    }

    async fn set_draining(&self, shard: ShardId, is_draining: bool) -> Result<(), ClusterError> {
        let change = |record: &mut ShardRecord, _: &Records| {
            record.is_draining = is_draining;
            record.is_joining = false;
            Ok(())
        };
        self.change_shard(shard, change).await
    }

    async fn change_replicas(
        &self,
        shard: ShardId,
        change: ReplicaChange,
    ) -> Result<(), ClusterError> {
        if let ReplicaChange::While(_, inner) = &change
            && matches!(**inner, ReplicaChange::Admit(_) | ReplicaChange::AdmitCopy { .. })
            && defers_admission(&self.service.state.lock().show_replicas(), shard)
        {
            return Err(refused(format!(
                "shard {shard} has an unreachable voter: remove it first"
            )));
        }
        match shard {
            ShardId::META => self.change_meta_replicas(change).await,
            _ => self.change_data_replicas(shard, change).await,
        }
    }

    async fn record_positions(
        &self,
        report: PositionReport,
    ) -> Result<Option<LogPosition>, ClusterError> {
        // A write that is dropped with its request would leave the cached records behind.
        let service = self.service.clone();
        let recorded = tokio::spawn(async move { service.record_positions(report).await }).await;
        recorded.map_err(|error| ClusterError::Unavailable { reason: error.to_string() })?
    }

    async fn remove_shard(&self, shard: ShardId) -> Result<(), ClusterError> {
        self.change_shard(shard, |record, records| {
            let node = NodeId(shard.0);
            let holds = |(id, other): &(&ShardId, &ShardRecord)| {
                **id != shard
                    && !other.is_removed
                    && ReplicaSet::of(**id, other).nodes().any(|it| it == node)
            };
            if let Some((other, _)) = records.shards.iter().find(holds)
                && !records.head.has_nodes
            {
                return Err(refused(format!(
                    "node {node} holds a replica of shard {other}: remove that replica first"
                )));
            }
            if !record.followers.is_empty() {
                return Err(refused(format!(
                    "shard {shard} has followers: run cortex.remove_replica({shard}, node) first, \
                     or cortex.remove_shard({shard}, force => true)"
                )));
            }
            record.is_removed = true;
            Ok(())
        })
        .await
    }
}
