//! One gateway's place in its cluster: its number, the members it knows, and the locks it takes.
//!
//! What it knows of the others is a copy that a task keeps up to date. While the meta process is away the copy stays as it is:
//! the gateway goes on serving, and what needs the meta process waits for an election
//! (`elections`) or fails with 58000.

use std::{
    fmt,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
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

use super::{MetaService, Shards, elections::MetaContact};

/// Low bits of a transaction's number: the counter of one start of a gateway. The rest, without bit 63, is the start's number.
/// At a hundred thousand transactions a second they last for a year.
pub(crate) const TXN_BITS: u32 = 42;

/// How long the meta process holds a question for members that has no news.
const QUESTION_WAIT: Duration = Duration::from_secs(2);

/// How long a standby waits for its followers before it takes over a new catalog, and how often it
/// looks.
const LEADERS_WAIT: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(5);

/// Pause after a question that failed.
const PAUSE: Duration = Duration::from_millis(200);

/// See the module.
#[derive(Debug)]
pub struct Cluster {
    pub shards: Shards,
    meta: Arc<dyn MetaClient>,
    identity: Identity,
    number: u32,
    members: ArcSwap<Members>,
    pub(super) contact: MetaContact,
    /// How single replicas are reached; unset where all shards are in this process.
    reach: OnceLock<Reach>,
    /// It reads from followers, and writes nothing.
    is_standby: AtomicBool,
}

type ReachFn = dyn Fn(ShardId, &str) -> Arc<dyn ShardClient> + Send + Sync;

/// Makes a client of the replica of a shard at an address.
pub struct Reach(pub Box<ReachFn>);

impl fmt::Debug for Reach {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Reach")
    }
}

/// A lock of the cluster, until this is dropped.
#[derive(Debug)]
pub struct ClusterGuard {
    meta: Arc<dyn MetaClient>,
    id: LockId,
}

impl ClusterGuard {
    /// Whether the lock has not been lost meanwhile, with the connection to the meta process.
    pub async fn is_held(&self) -> Result<bool, PgError> {
        Ok(self.meta.holds(self.id).await?)
    }
}

impl Drop for ClusterGuard {
    fn drop(&mut self) {
        self.meta.unlock(self.id);
    }
}

/// A gateway that has just started, reached at this address; empty: in the process of who asks.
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
    /// The cluster of one process: these shards, the meta shard included, and a meta service of its own.
    pub async fn embedded(clients: Vec<Arc<dyn ShardClient>>) -> Result<Arc<Cluster>, PgError> {
        let shards = Shards::new(clients);
        let service = MetaService::open(shards.get(ShardId::META)?).await?;
        service.embed(shards.data());
        Cluster::beside(&service, shards).await
    }

    /// A gateway in the process of the meta service.
    pub async fn beside(
        service: &Arc<MetaService>,
        shards: Shards,
    ) -> Result<Arc<Cluster>, PgError> {
        let meta: Arc<dyn MetaClient> = service.connect();
        let cluster = Cluster::join(meta, shards, new_gateway(String::new())).await?;
        cluster.report(Report::Up).await?;
        Ok(cluster)
    }

    /// Joins as a gateway. The members' clients are the caller's to keep in `shards`.
    pub async fn join(
        meta: Arc<dyn MetaClient>,
        shards: Shards,
        join: Join,
    ) -> Result<Arc<Cluster>, PgError> {
        let joined = meta.join(join).await?;
        Cluster::joined(meta, shards, joined).await
    }

    /// A gateway that has joined.
    pub async fn joined(
        meta: Arc<dyn MetaClient>,
        shards: Shards,
        joined: Joined,
    ) -> Result<Arc<Cluster>, PgError> {
        let members = meta.members(0, Duration::ZERO).await?;
        let contact = MetaContact::default();
        contact.note_answer(&members);
        Ok(Arc::new(Cluster {
            contact,
            shards,
            meta,
            identity: joined.cluster,
            number: joined.member,
            members: ArcSwap::from_pointee(members),
            reach: OnceLock::new(),
            is_standby: AtomicBool::new(false),
        }))
    }

    /// From now on the gateway is a standby.
    pub fn stand_by(&self) {
        self.is_standby.store(true, Ordering::Release);
    }

    /// From now on it reads from leaders, and writes.
    pub fn end_standby(&self) {
        self.is_standby.store(false, Ordering::Release);
    }

    pub fn is_standby(&self) -> bool {
        self.is_standby.load(Ordering::Acquire)
    }

    /// Standby: waits until the followers that it reads have what their leaders have now, so that
    /// they know the tables of a new catalog. Leaders that are away are not waited for.
    pub async fn await_leaders(&self) {
        let members = self.members();
        let leaders = members.replicas.iter().filter(|it| it.leads && it.shard != ShardId::META);
        let caught_up = leaders.map(async |leader| {
            let theirs = self.replica(leader.shard, &leader.address)?.status().await?.applied;
            let follower = self.shards.get(leader.shard)?;
            while follower.status().await?.applied < theirs {
                tokio::time::sleep(POLL).await;
            }
            Ok::<_, PgError>(())
        });
        for caught_up in
            futures::future::join_all(caught_up.map(|it| tokio::time::timeout(LEADERS_WAIT, it)))
                .await
        {
            if !matches!(caught_up, Ok(Ok(()))) {
                tracing::debug!("a follower may not know the newest tables yet");
            }
        }
    }

    /// Says how single replicas are reached.
    pub fn reach_by(&self, reach: Reach) {
        // Whoever opens the cluster says it once.
        let _ = self.reach.set(reach);
    }

    /// The replica of a shard in the process at an address, whether it leads or not.
    pub fn replica(&self, shard: ShardId, address: &str) -> Result<Arc<dyn ShardClient>, PgError> {
        match self.reach.get() {
            Some(reach) => Ok((reach.0)(shard, address)),
            None => self.shards.get(shard),
        }
    }

    /// Keeps the members up to date, and tells `changed` of them, until the cluster is dropped.
    pub fn follow(self: &Arc<Cluster>, changed: impl Fn(&Cluster, &Members) + Send + 'static) {
        let meta = self.meta.clone();
        let cluster: Weak<Cluster> = Arc::downgrade(self);
        let mut known = self.members().revision;
        let mut stands_by = self.is_standby();
        tokio::spawn(async move {
            loop {
                let answer = meta.members(known, QUESTION_WAIT).await;
                let Some(cluster) = cluster.upgrade() else { return };
                match answer {
                    Ok(members) => {
                        let now_stands_by = cluster.is_standby();
                        if members.revision != known || now_stands_by != stands_by {
                            changed(&cluster, &members);
                        }
                        stands_by = now_stands_by;
                        known = members.revision;
                        cluster.contact.note_answer(&members);
                        cluster.members.store(Arc::new(members));
                    }
                    Err(error) => {
                        tracing::debug!(%error, "the members are not known anew");
                        cluster.contact.note_failure();
                        drop(cluster);
                        tokio::time::sleep(PAUSE).await;
                    }
                }
            }
        });
    }

    /// What the members were when the meta process was last asked.
    pub fn members(&self) -> Arc<Members> {
        self.members.load_full()
    }

    /// Whether a shard's replicas elect their leader.
    pub fn elects(&self, shard: ShardId) -> bool {
        self.members.load().replicas_of(shard).any(|replica| replica.votes)
    }

    /// Whether somebody could lead a shard when its leader ends.
    pub fn is_replicated(&self, shard: ShardId) -> bool {
        self.members.load().replicas_of(shard).count() > 1
    }

    /// What is wrong with a shard whose replicas cannot elect a leader. `LOST_QUORUM_HINT` says
    /// what to do.
    pub fn lost_quorum(&self, shard: ShardId) -> Option<String> {
        let away: Vec<String> =
            self.missing_voters(shard)?.iter().map(ToString::to_string).collect();
        Some(format!("shard {shard} has lost its quorum: nodes {} are away", away.join(", ")))
    }

    /// Those without which they cannot.
    pub fn missing_voters(&self, shard: ShardId) -> Option<Vec<NodeId>> {
        if self.contact.are_members_rejoining() {
            return None;
        }
        let members = self.members.load();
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

    /// Asks the meta process now.
    pub async fn fresh_members(&self) -> Result<Arc<Members>, PgError> {
        let members = self.ask_meta_service(|| self.meta.members(0, Duration::ZERO)).await?;
        self.contact.note_answer(&members);
        let members = Arc::new(members);
        self.members.store(members.clone());
        Ok(members)
    }

    pub fn identity(&self) -> Identity {
        self.identity
    }

    /// The number of this start: no other gateway has it, or ever had.
    pub fn number(&self) -> u32 {
        self.number
    }

    /// The first number of this gateway's transactions.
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

    /// Data shards that new tables may be placed on: those that are not being emptied and have all reference tables, which
    /// any table may refer to.
    pub fn placeable(&self, catalog: &Catalog) -> Vec<ShardId> {
        let members = self.members.load();
        let is_draining = |id: &ShardId| members.shards().any(|it| it.id == id.0 && it.is_draining);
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

    /// Takes a lock of the cluster. `None`: somebody else had it all the time.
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
