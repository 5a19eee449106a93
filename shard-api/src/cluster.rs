//! What the processes of a cluster ask of the meta process: who is a member, and who may change things now.
//!
//! The meta process owns the meta shard and this service beside it. A member has one connection to
//! it for as long as it lives; what a connection holds (locks, being up) ends with it. Lives here:
//! the vocabulary and the trait. Not here: the service (`gateway::cluster`), the way over the
//! network (`shard_rpc`), the catalog and moves, which are entries of the meta shard. Nothing here
//! makes a change safe: locks keep members from working in vain, guards and fences decide. Advisory
//! locks, which are the users', have a vocabulary of their own (`advisory`).

use std::{collections::BTreeSet, fmt, time::Duration};

use async_trait::async_trait;
use serde::{Deserialize, Serialize};

use crate::{
    advisory::{AdvisoryAnswer, AdvisoryEntry, AdvisoryRequest, LeaseAnswer, LeaseRenewal},
    backend::{BackendSignal, QueuedSignal},
    error::ShardError,
    ids::{NodeId, ShardId, Term},
    position::{LogPosition, PositionReport},
    version::{Since, Versions},
};

/// A random identity, shown as 32 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Identity(pub [u8; 16]);

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Identity({self})")
    }
}

impl std::str::FromStr for Identity {
    type Err = String;

    fn from_str(text: &str) -> Result<Identity, String> {
        let wrong = || format!("\"{text}\" is not an identity of 32 hexadecimal digits");
        if text.len() != 32 || !text.is_ascii() {
            return Err(wrong());
        }
        let mut bytes = [0; 16];
        for (byte, digits) in bytes.iter_mut().zip(text.as_bytes().chunks(2)) {
            let digits = std::str::from_utf8(digits).map_err(|_| wrong())?;
            *byte = u8::from_str_radix(digits, 16).map_err(|_| wrong())?;
        }
        Ok(Identity(bytes))
    }
}

/// What a member does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Role {
    /// A process that has made a shard. It may hold replicas of others, too.
    Shard,
    Gateway,
    /// A process that holds replicas of shards and has made none.
    Node,
    /// A meta process that follows the one that is asked.
    Meta,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Role::Shard => "shard",
            Role::Gateway => "gateway",
            Role::Node => "node",
            Role::Meta => "meta process",
        })
    }
}

/// Asks to be a member, or to be one again after the connection was lost.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Join {
    pub role: Role,
    /// Of the process's data directory: drawn once. A gateway, which has none, draws one when it starts.
    pub node: Identity,
    /// Drawn when the process starts: two processes with one `node` differ in it.
    pub run: u64,
    /// The cluster that the data directory belongs to; `None`: it is new.
    pub cluster: Option<Identity>,
    /// What `Joined::member` said before: to a shard ever, to a gateway in this run.
    pub member: Option<u32>,
    /// Where others reach it, `host:port`.
    pub address: String,
    /// The newest term of the meta shard that the process knows: who leads it in an earlier one has
    /// been replaced.
    pub meta_term: Term,
    #[serde(with = "Since::<10>")]
    pub speaks: Versions,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Joined {
    pub cluster: Identity,
    /// A shard's id, which is also its node's, or a node's. Of a gateway, the number of this start,
    /// which no other start gets: the high bits of its transactions.
    pub member: u32,
}

/// What a member says of itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Report {
    /// It serves.
    Up,
    /// It ends in an orderly way.
    Leaving,
    /// Gateway: it has loaded this version of the catalog; what it plans from now on is of this version or newer.
    Catalog(u64),
}

/// How a member is, as far as the meta process knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberState {
    /// Registered, and not serving yet.
    Joining,
    Up,
    /// Up, and ending in an orderly way.
    Leaving,
    Down,
}

impl fmt::Display for MemberState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            MemberState::Joining => "joining",
            MemberState::Up => "up",
            MemberState::Leaving => "leaving",
            MemberState::Down => "down",
        })
    }
}

/// A shard is where its leader is: its address and state are those of that process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub role: Role,
    /// `Joined::member`.
    pub id: u32,
    /// Empty: it is embedded in the gateway that asks.
    pub address: String,
    pub state: MemberState,
    /// A shard that is being emptied: it gets nothing new.
    pub is_draining: bool,
    /// When it was last connected to the meta process; microseconds since 1970-01-01 UTC, 0: not since that process started.
    pub seen_micros: i64,
    /// The newest version of the catalog that a gateway reported; 0: none.
    pub catalog_version: u64,
}

/// All members: every shard that is registered, and gateways that are, or lately were, up. By role and id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    /// Counts up with every change of what follows, times and versions excepted, while the meta process runs.
    pub revision: u64,
    pub members: Vec<Member>,
    /// Of all shards, the leaders first. Where the meta process is another one, also of the meta
    /// shard.
    pub replicas: Vec<Replica>,
    /// That can hold replicas.
    pub processes: Vec<Process>,
    /// The cluster's version of the shard protocol, which every process speaks, also one that joins
    /// later: what came with it may be stored and sent to anybody. It never falls. 0: the meta
    /// process does not say.
    #[serde(with = "Since::<10>")]
    pub version: u32,
    #[serde(with = "Since::<10>")]
    pub speakers: Vec<Speaker>,
}

/// A process of the cluster, whatever it does, and the versions of the shard protocol that it
/// speaks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Speaker {
    pub role: Role,
    /// `Joined::member`.
    pub id: u32,
    /// Empty: it is that of the meta service.
    pub address: String,
    pub state: MemberState,
    /// `None`: it has not joined since the meta process started.
    pub speaks: Option<Versions>,
}

/// A process that holds shards, whichever they are.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    pub node: NodeId,
    pub address: String,
    pub state: MemberState,
}

/// A replica that a shard has, or is to have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    pub shard: ShardId,
    pub node: NodeId,
    /// The process that holds it.
    pub address: String,
    pub state: MemberState,
    pub leads: bool,
    /// The shard's term: each leader has another one.
    pub term: Term,
    /// It is one of those that elect the shard's leader: more than half of them must have a commit.
    pub votes: bool,
    /// An entry that the replica's directory must contain. It changes without a new revision.
    #[serde(with = "Since::<11>")]
    pub position: Option<LogPosition>,
    /// No entry that was applied in this term or later has been given up by a promotion. Earlier
    /// protocol versions send 0; use `lossless_since()`.
    #[serde(with = "Since::<11>")]
    pub lossless_since: Term,
}

impl Replica {
    /// Returns the first term whose applied entries every later leader must have.
    pub fn lossless_since(&self) -> Term {
        if self.lossless_since == Term(0) { self.term } else { self.lossless_since }
    }
}

/// A change of who holds a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaChange {
    Add(NodeId),
    /// It is deleted there.
    Remove(NodeId),
    /// Makes a follower the leader; the one before follows. The term is later than the shard's.
    Lead(NodeId, Term),
    /// Whether the replicas elect their leader from now on. At first the leader votes alone.
    Elect(bool),
    /// A follower that has all votes, too.
    Admit(NodeId),
    /// Only if these vote and nobody else: who counts on them would be wrong otherwise.
    While(BTreeSet<NodeId>, Box<ReplicaChange>),
    /// Gives the leader a later term; fails if another node leads. Since version 11.
    Renew(NodeId, Term),
    /// `Lead` without an election. Since version 11.
    Promote(Promotion),
    /// Forgets a replica's stored position, so that its outdated directory opens. Since version 11.
    AcceptOutdated(NodeId),
}

/// A change of leader that an operator or a stopping process asked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promotion {
    pub node: NodeId,
    pub term: Term,
    /// The new leader's last applied entry.
    pub position: LogPosition,
    /// True if other replicas may have applied entries that the new leader lacks.
    pub is_lossy: bool,
    /// Replicas that do not vote until they are admitted again.
    pub demoted: Vec<NodeId>,
}

impl ReplicaChange {
    pub fn only_while(self, voters: BTreeSet<NodeId>) -> ReplicaChange {
        ReplicaChange::While(voters, Box::new(self))
    }
}

impl Members {
    pub fn shards(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.role == Role::Shard)
    }

    pub fn gateways(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.role == Role::Gateway)
    }

    /// Processes that can hold replicas.
    pub fn processes(&self) -> impl Iterator<Item = &Process> {
        self.processes.iter()
    }

    /// Who elects the leader of a shard; empty: nobody does.
    pub fn voters_of(&self, shard: ShardId) -> BTreeSet<NodeId> {
        self.replicas_of(shard).filter(|it| it.votes).map(|it| it.node).collect()
    }

    /// The leader first.
    pub fn replicas_of(&self, shard: ShardId) -> impl Iterator<Item = &Replica> {
        self.replicas.iter().filter(move |replica| replica.shard == shard)
    }
}

/// What one member at a time may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ClusterLock {
    /// Changing the catalog.
    Ddl,
    /// Driving moves.
    Moves,
}

/// A lock that was taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LockId(pub u64);

/// Why the meta process did not do something.
#[derive(Clone, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum ClusterError {
    /// It cannot be reached, or the connection was lost while it was asked.
    #[error("the meta process is unavailable: {reason}")]
    Unavailable { reason: String },

    /// The process cannot be a member as it is; asking again does not help.
    #[error("{message}")]
    Refused { message: String },

    /// Somebody else held the lock for all the time.
    #[error("{holder} holds the lock")]
    Locked { holder: String },

    /// The meta shard did not do its part.
    #[error(transparent)]
    Shard(#[from] ShardError),
}

/// Of an implementation that stands for a meta process without them.
fn no_advisory_locks() -> ClusterError {
    ClusterError::Refused { message: "this meta process has no advisory locks".to_owned() }
}

/// The meta process, as one connection of one member sees it.
///
/// Everything is answered from memory but what must last: a shard's registration and its draining, numbers that are given once.
#[async_trait]
pub trait MetaClient: Send + Sync + fmt::Debug {
    /// Becomes a member. A connection joins once; an implementation that reconnects joins again by itself.
    async fn join(&self, join: Join) -> Result<Joined, ClusterError>;

    async fn report(&self, report: Report) -> Result<(), ClusterError>;

    /// The members as soon as their revision is not `known`, or after `wait`.
    async fn members(&self, known: u64, wait: Duration) -> Result<Members, ClusterError>;

    /// Takes a lock, waiting for it in line. It ends with `unlock`, or with the connection.
    async fn lock(&self, lock: ClusterLock, wait: Duration) -> Result<LockId, ClusterError>;

    /// Lets a lock go. One that was lost is no error.
    fn unlock(&self, lock: LockId);

    /// Whether the lock has not been lost.
    async fn holds(&self, lock: LockId) -> Result<bool, ClusterError>;

    /// Prolongs the lease under which a gateway has advisory locks, or gives it one.
    async fn renew_lease(&self, _renewal: LeaseRenewal) -> Result<LeaseAnswer, ClusterError> {
        Err(no_advisory_locks())
    }

    /// Takes an advisory lock, waiting for it in line; without `wait` it is given at once or not at
    /// all. It ends with a renewal that says so, or with the lease.
    async fn lock_advisory(
        &self,
        _lease: u64,
        _request: AdvisoryRequest,
        _wait: Option<Duration>,
    ) -> Result<AdvisoryAnswer, ClusterError> {
        Err(no_advisory_locks())
    }

    /// Advisory locks of all gateways.
    async fn advisory_locks(&self) -> Result<Vec<AdvisoryEntry>, ClusterError> {
        Err(no_advisory_locks())
    }

    /// Forwards a signal to the gateway of its session. Returns false if there is no such session.
    async fn signal_backend(&self, _signal: BackendSignal) -> Result<bool, ClusterError> {
        Ok(false)
    }

    /// Reports for earlier signals whether their sessions exist, and returns the next signals for
    /// this gateway, or none after `wait`. Since version 13.
    async fn take_signals(
        &self,
        _answers: Vec<(u64, bool)>,
        _wait: Duration,
    ) -> Result<Vec<QueuedSignal>, ClusterError> {
        Err(ClusterError::Refused { message: "this meta process forwards no signals".to_owned() })
    }

    /// Returns once all other gateways that are up have reported this version of the catalog or a newer one, or after `wait`,
    /// with the numbers of those that have not.
    async fn await_catalog(&self, version: u64, wait: Duration) -> Result<Vec<u32>, ClusterError>;

    /// Marks a shard as one that is being emptied, or no longer; durable.
    async fn set_draining(&self, shard: ShardId, is_draining: bool) -> Result<(), ClusterError>;

    /// Changes who holds a shard; durable. The processes follow by themselves.
    async fn change_replicas(
        &self,
        _shard: ShardId,
        _change: ReplicaChange,
    ) -> Result<(), ClusterError> {
        Err(ClusterError::Refused { message: "this meta process has no replicas".to_owned() })
    }

    /// Stores the positions of a process's replicas durably, and returns a recent position of the
    /// meta shard. Since version 11.
    async fn record_positions(
        &self,
        _report: PositionReport,
    ) -> Result<Option<LogPosition>, ClusterError> {
        Err(ClusterError::Refused { message: "this meta process has no replicas".to_owned() })
    }

    /// Takes a shard out of the cluster for good: its process is refused from now on. The caller knows that it is empty.
    async fn remove_shard(&self, shard: ShardId) -> Result<(), ClusterError>;
}
