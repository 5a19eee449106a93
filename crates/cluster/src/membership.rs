//! A gateway's membership in its cluster: its ID, its view of the members, and cluster locks.
//!
//! A task keeps a cached list of the members up to date. While the meta process is unreachable, the
//! gateway keeps serving with that list. Requests that need the meta process wait for an election
//! (`elections`) or fail with 58000.

use std::{
    fmt,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use arc_swap::{ArcSwap, ArcSwapOption};
use cortex_catalog::{Catalog, links::Link};
use cortex_errors::PgError;
use cortex_shard_api::{
    LogIndex, ShardError, ShardId,
    client::ShardClient,
    cluster::{
        ClusterError, ClusterLock, Identity, Join, Joined, LockId, MemberState, Members,
        MetaClient, Replica, Report, Role,
    },
    descriptor::Placement,
    ids::{NodeId, Term},
    version::Versions,
};
use futures::future::try_join;

use super::{
    MetaService, Shards, elections::MetaContact, followers::await_applied,
    leaders::UnrecordedLeaders, remote::RemoteMeta, topology::Topology,
};

/// Low bits of a transaction ID, which count the transactions of one gateway start. The other bits,
/// except bit 63, hold the gateway's ID. At 100,000 transactions per second the counter lasts a
/// year.
pub(crate) const TXN_BITS: u32 = 42;

/// Duration of a long poll for membership changes.
const QUESTION_WAIT: Duration = Duration::from_secs(2);

/// How long a standby waits for its followers before it installs a new catalog.
const LEADERS_WAIT: Duration = Duration::from_secs(10);

/// Pause after a failed request.
const PAUSE: Duration = Duration::from_millis(200);

/// A gateway's handle to its cluster.
#[derive(Debug)]
pub struct Cluster {
    pub shards: Shards,
    meta: Arc<dyn MetaClient>,
    identity: Identity,
    number: u32,
    members: ArcSwap<Members>,
    unrecorded: Arc<UnrecordedLeaders>,
    pub(super) contact: MetaContact,
    pub(super) copy_lease: crate::copy_lease::CopyLease,
    pub(super) rekey_horizon: AtomicU64,
    pub(super) follower_horizon: crate::follower_horizon::FollowerHorizon,
    pub(super) sequence_queues: crate::sequence_queue::SequenceQueues,
    pub(super) reservations: crate::sequences::StoredReservations,
    /// Cache of the last read; `None` unless the cluster consists of nodes.
    pub(super) topology: ArcSwapOption<Topology>,
    /// Connects to individual replicas; unset if all shards are in this process.
    reach: OnceLock<Reach>,
    /// A standby gateway reads from followers and never writes.
    is_standby: AtomicBool,
}

type ReachFn = dyn Fn(ShardId, &str) -> Arc<dyn ShardClient> + Send + Sync;

/// Creates a client for the replica of a shard at an address.
pub struct Reach(pub Box<ReachFn>);

impl fmt::Debug for Reach {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Reach")
    }
}

/// A cluster lock. Dropping the guard releases it.
#[derive(Debug)]
pub struct ClusterGuard {
    meta: Arc<dyn MetaClient>,
    id: LockId,
}

impl ClusterGuard {
    /// Returns true if the lock is still held. It is lost with the connection to the meta process.
    pub async fn is_held(&self) -> Result<bool, PgError> {
        Ok(self.meta.holds(self.id).await?)
    }
}

impl Drop for ClusterGuard {
    fn drop(&mut self) {
        self.meta.unlock(self.id);
    }
}

/// Returns the join request of a newly started gateway. An empty address means the caller's
/// process.
pub fn new_gateway(address: String) -> Join {
    Join {
        role: Role::Gateway,
        node: Identity(rand::random()),
        run: rand::random(),
        cluster: None,
        member: None,
        address,
        meta_term: Term(0),
        speaks: Versions::OURS,
    }
}

impl Cluster {
    /// Creates a single-process cluster from these shards, including the meta shard, with its own
    /// meta service.
    pub async fn embedded(clients: Vec<Arc<dyn ShardClient>>) -> Result<Arc<Cluster>, PgError> {
        let shards = Shards::new(clients);
        let service = MetaService::open(shards.get(ShardId::META)?).await?;
        service.embed(shards.data());
        Cluster::beside(&service, shards).await
    }

    /// Joins as a gateway that runs in the process of the meta service.
    pub async fn beside(
        service: &Arc<MetaService>,
        shards: Shards,
    ) -> Result<Arc<Cluster>, PgError> {
        let meta: Arc<dyn MetaClient> = service.connect();
        let cluster = Cluster::join(meta, shards, new_gateway(String::new())).await?;
        cluster.report(Report::Up).await?;
        Ok(cluster)
    }

    /// Joins as a gateway. The caller must keep the clients in `shards` up to date.
    pub async fn join(
        meta: Arc<dyn MetaClient>,
        shards: Shards,
        join: Join,
    ) -> Result<Arc<Cluster>, PgError> {
        let joined = meta.join(join).await?;
        Cluster::joined(meta, shards, joined).await
    }

    /// Creates the handle of a gateway that has already joined.
    pub async fn joined(
        meta: Arc<dyn MetaClient>,
        shards: Shards,
        joined: Joined,
    ) -> Result<Arc<Cluster>, PgError> {
        let members = meta.members(0, Duration::ZERO).await?;
        Ok(Cluster::with_members(meta, shards, joined, Arc::new(members)))
    }

    /// Creates a handle from known members. Only `follow` and `set_members` update them.
    #[doc(hidden)]
    pub fn with_members(
        meta: Arc<dyn MetaClient>,
        shards: Shards,
        joined: Joined,
        members: Arc<Members>,
    ) -> Arc<Cluster> {
        let contact = MetaContact::default();
        contact.note_answer(&members);
        Arc::new(Cluster {
            contact,
            copy_lease: Default::default(),
            rekey_horizon: AtomicU64::new(0),
            follower_horizon: Default::default(),
            sequence_queues: Default::default(),
            reservations: Default::default(),
            topology: ArcSwapOption::empty(),
            shards,
            meta,
            identity: joined.cluster,
            number: joined.member,
            members: ArcSwap::new(members),
            unrecorded: Arc::default(),
            reach: OnceLock::new(),
            is_standby: AtomicBool::new(false),
        })
    }

    #[doc(hidden)]
    pub fn set_members(&self, members: Arc<Members>) {
        self.contact.note_answer(&members);
        self.members.store(members);
    }

    /// False if all shards are in this process.
    #[doc(hidden)]
    pub fn has_shard_processes(&self) -> bool {
        self.reach.get().is_some()
    }

    /// Makes the gateway a standby.
    pub fn stand_by(&self) {
        self.is_standby.store(true, Ordering::Release);
    }

    /// Ends standby mode: the gateway reads from leaders and accepts writes.
    pub fn end_standby(&self) {
        self.is_standby.store(false, Ordering::Release);
    }

    pub fn is_standby(&self) -> bool {
        self.is_standby.load(Ordering::Acquire)
    }

    /// On a standby, waits until the followers reach their leaders' current positions, so that they
    /// have the tables of a new catalog. Skips unreachable leaders.
    pub async fn await_leaders(&self) {
        let members = self.members();
        let leaders = members.replicas.iter().filter(|it| it.leads && it.shard != ShardId::META);
        let caught_up = leaders.map(async |leader| {
            let theirs = self.replica(leader.shard, &leader.address)?.status().await?.applied;
            Ok::<_, PgError>(await_applied(&*self.shards.get(leader.shard)?, theirs).await?)
        });
        for caught_up in
            futures::future::join_all(caught_up.map(|it| tokio::time::timeout(LEADERS_WAIT, it)))
                .await
        {
            if !matches!(caught_up, Ok(Ok(()))) {
                tracing::debug!("a follower may not have the newest tables yet");
            }
        }
    }

    /// Sets how individual replicas are reached.
    pub fn reach_by(&self, reach: Reach) {
        // The code that opens the cluster calls this once.
        let _ = self.reach.set(reach);
    }

    /// Returns a client for a shard's replica at an address, whether leader or follower.
    pub fn replica(&self, shard: ShardId, address: &str) -> Result<Arc<dyn ShardClient>, PgError> {
        match self.reach.get() {
            Some(reach) => Ok((reach.0)(shard, address)),
            None => self.shards.get(shard),
        }
    }

    /// Polls the members and calls `changed` with them, until the cluster is dropped.
    pub fn follow(self: &Arc<Cluster>, changed: impl Fn(&Cluster, &Members) + Send + 'static) {
        let (meta, unrecorded) = (self.meta.clone(), self.unrecorded.clone());
        let cluster: Weak<Cluster> = Arc::downgrade(self);
        let mut known = self.members().revision;
        let mut stands_by = self.is_standby();
        self.watch_rekeys();
        tokio::spawn(async move {
            // The first answer comes at once, and grants the lease on copies.
            let mut wait = Duration::ZERO;
            loop {
                let asked = tokio::time::Instant::now();
                let answer = tokio::select! {
                    biased;
                    () = unrecorded.added() => None,
                    answer = meta.members(known, wait) => Some(answer),
                };
                let Some(cluster) = cluster.upgrade() else { return };
                match answer {
                    None => {
                        let members = unrecorded.apply(Members::clone(&cluster.members()));
                        changed(&cluster, &members);
                        cluster.follower_horizon.reset();
                        cluster.members.store(Arc::new(members));
                    }
                    Some(Ok(members)) => {
                        let members = unrecorded.reconcile(members);
                        let now_stands_by = cluster.is_standby();
                        if members.revision != known || now_stands_by != stands_by {
                            changed(&cluster, &members);
                            cluster.follower_horizon.reset();
                        }
                        stands_by = now_stands_by;
                        (known, wait) = (members.revision, QUESTION_WAIT);
                        cluster.contact.note_answer(&members);
                        cluster.copy_lease.renew(&members, asked);
                        cluster.members.store(Arc::new(members));
                    }
                    Some(Err(error)) => {
                        tracing::debug!(%error, "could not refresh the cluster members");
                        cluster.contact.note_failure();
                        drop(cluster);
                        tokio::time::sleep(PAUSE).await;
                    }
                }
            }
        });
    }

    /// Lets `follow` also find the leaders that `meta` does not provide.
    pub fn search_leaders(self: &Arc<Cluster>, meta: &RemoteMeta) {
        let cluster = Arc::downgrade(self);
        let members = move || Some(cluster.upgrade()?.members());
        tokio::spawn(meta.search_leaders(self.identity, members, self.unrecorded.clone()));
    }

    /// Returns the cached members.
    pub fn members(&self) -> Arc<Members> {
        self.members.load_full()
    }

    /// True if all members have at least this protocol version.
    #[doc(hidden)]
    pub fn supports(&self, version: u32) -> bool {
        let oldest = self.members().version;
        // A single process has no members.
        oldest == 0 || oldest >= version
    }

    /// Whether a shard's replicas elect their leader.
    pub fn elects(&self, shard: ShardId) -> bool {
        self.members.load().replicas_of(shard).any(|replica| replica.votes)
    }

    /// Returns true if another replica could replace the shard's leader.
    pub fn is_replicated(&self, shard: ShardId) -> bool {
        self.members.load().replicas_of(shard).count() > 1
    }

    /// Describes the lost quorum of a shard, if its replicas cannot elect a leader. The matching
    /// hint is `LOST_QUORUM_HINT`.
    pub fn lost_quorum(&self, shard: ShardId) -> Option<String> {
        let away = self.missing_voters(shard)?;
        Some(format!("shard {shard} {}", self.describe_lost_quorum(&away)))
    }

    /// Returns a predicate that lists unreachable voters by ID, and nodes also by name.
    pub fn describe_lost_quorum(&self, away: &[NodeId]) -> String {
        let topology = self.topology();
        let shown = away.iter().map(|id| match topology.as_ref().and_then(|it| it.node_of(*id)) {
            Some((_, node)) => format!("{id} ({})", node.name),
            None => id.to_string(),
        });
        let (noun, verb) = if away.len() == 1 { ("node", "is") } else { ("nodes", "are") };
        format!(
            "has lost its quorum: {noun} {} {verb} unreachable",
            Vec::from_iter(shown).join(", ")
        )
    }

    /// Returns the unreachable voters of a shard that has lost its quorum.
    pub fn missing_voters(&self, shard: ShardId) -> Option<Vec<NodeId>> {
        self.missing_voters_in(&self.members.load(), shard)
    }

    /// Like `missing_voters`, for the given members.
    pub fn missing_voters_in(&self, members: &Members, shard: ShardId) -> Option<Vec<NodeId>> {
        if self.contact.are_members_rejoining() {
            return None;
        }
        let voters: Vec<&Replica> = members.replicas_of(shard).filter(|it| it.votes).collect();
        let away = voters.iter().filter(|it| it.state == MemberState::Down);
        let mut away: Vec<NodeId> = away.map(|it| it.node).collect();
        away.sort();
        (!away.is_empty() && 2 * away.len() >= voters.len()).then_some(away)
    }

    /// Returns the log position of the newest change of the reference tables whose primary copies
    /// are on `shard`. Only the leader may answer, except on a read-only gateway.
    pub async fn newest_reference_change(&self, shard: ShardId) -> Result<LogIndex, ShardError> {
        let client = self.shards.client(shard)?;
        let newest = client.copy_position(shard, LogIndex(0), Duration::ZERO);
        if self.is_standby() || !self.is_replicated(shard) {
            return newest.await;
        }
        // Both requests travel in one round trip, the lease check first.
        let (_, newest) = try_join(client.confirm_lead(Duration::ZERO), newest).await?;
        Ok(newest)
    }

    /// Fetches the members from the meta process.
    pub async fn fresh_members(&self) -> Result<Arc<Members>, PgError> {
        let members = self.ask_meta_service(|| self.meta.members(0, Duration::ZERO)).await?;
        self.contact.note_answer(&members);
        let members = Arc::new(self.unrecorded.reconcile(members));
        self.members.store(members.clone());
        Ok(members)
    }

    pub fn identity(&self) -> Identity {
        self.identity
    }

    /// Returns the ID of this gateway start. It is never reused.
    pub fn number(&self) -> u32 {
        self.number
    }

    /// Returns this gateway's first transaction ID.
    pub fn first_txn(&self) -> u64 {
        u64::from(self.number) << TXN_BITS
    }

    pub fn meta(&self) -> &Arc<dyn MetaClient> {
        &self.meta
    }

    /// Whether another gateway may be writing.
    pub fn has_other_gateways(&self) -> bool {
        let members = self.members.load();
        let mut others = members.gateways().filter(|it| it.id != self.number);
        others.any(|it| it.state != MemberState::Down)
    }

    /// Returns the data shards that can take new tables. They are not draining and have all
    /// reference tables, which any table may refer to.
    pub fn placeable(&self, catalog: &Catalog) -> Vec<ShardId> {
        let members = self.members.load();
        // The client of a new shard process can exist before its member is cached.
        let is_draining = |id: &ShardId| {
            let member = members.shards().find(|it| it.id == id.0);
            member.map_or(self.reach.get().is_some(), |it| it.is_draining)
        };
        let lacks_copies = |id: &ShardId| {
            catalog.linked_tables(Link::Reference).any(|table| {
                matches!(&table.descriptor.placement, Placement::Reference(copies) if !copies.contains(id))
            })
        };
        let all = self.shards.data();
        all.into_iter().filter(|id| !is_draining(id) && !lacks_copies(id)).collect()
    }

    pub async fn report(&self, report: Report) -> Result<(), PgError> {
        Ok(self.meta.report(report).await?)
    }

    /// Acquires a cluster lock. Returns `None` on timeout.
    pub async fn lock(
        &self,
        lock: ClusterLock,
        wait: Duration,
    ) -> Result<Option<ClusterGuard>, PgError> {
        match self.ask_meta_service(|| self.meta.lock(lock, wait)).await {
            Ok(id) => Ok(Some(ClusterGuard { meta: self.meta.clone(), id })),
            Err(ClusterError::Locked { .. }) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}
