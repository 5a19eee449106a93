//! API of the meta service: cluster membership and cluster-wide locks.
//!
//! The meta process owns the meta shard and runs this service. Each member keeps one connection to
//! it. When the connection closes, its locks are released and the member is no longer up. These
//! locks only prevent wasted work; guards and fences ensure correctness.
//!
//! This module defines the types and the trait. The service is in `cortex_cluster` and the
//! transport is in `cortex_shard_rpc`. The catalog and shard moves are entries of the meta shard.
//! The types for advisory locks are in `advisory`.

use std::{collections::BTreeSet, fmt, time::Duration};

use async_trait::async_trait;
use serde::{Deserialize, Serialize};

use crate::{
    advisory::{AdvisoryAnswer, AdvisoryEntry, AdvisoryRequest, LeaseAnswer, LeaseRenewal},
    backend::{BackendSignal, QueuedSignal, SignalAnswer},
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

/// Process type of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Role {
    /// A process that created a shard. It may also hold replicas of other shards.
    Shard,
    Gateway,
    /// A process that holds replicas but created no shard.
    Node,
    /// A meta process that is a follower of the queried meta process.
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

/// A request to join the cluster, or to rejoin after a lost connection.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Join {
    pub role: Role,
    /// Identity of the data directory, generated once. A gateway has no directory and generates an
    /// identity at each start.
    pub node: Identity,
    /// Random ID generated at process start. It distinguishes two processes with the same `node`.
    pub run: u64,
    /// The cluster that the data directory belongs to. `None` for a new directory.
    pub cluster: Option<Identity>,
    /// The previously assigned `Joined::member`. A shard keeps it permanently, a gateway until it
    /// exits.
    pub member: Option<u32>,
    /// The address that other processes connect to, as `host:port`.
    pub address: String,
    /// The newest term of the meta shard that the process has seen. A leader with an earlier term
    /// has been replaced.
    pub meta_term: Term,
    #[serde(with = "Since::<10>")]
    pub speaks: Versions,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Joined {
    pub cluster: Identity,
    /// The node ID, which for a shard process is also the shard ID. For a gateway, an ID unique to
    /// this start, which forms the high bits of its transaction IDs.
    pub member: u32,
}

/// A status report from a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Report {
    /// The member is serving requests.
    Up,
    /// The member is shutting down gracefully.
    Leaving,
    /// The gateway has loaded this catalog version. It plans all further statements with this
    /// version or a newer one.
    Catalog(u64),
}

/// State of a member as the meta process sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberState {
    /// Registered, and not serving yet.
    Joining,
    Up,
    /// Up, and shutting down gracefully.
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

/// A cluster member. A shard has the address and state of its leader's process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub role: Role,
    /// `Joined::member`.
    pub id: u32,
    /// Empty if the member is embedded in the requesting gateway.
    pub address: String,
    pub state: MemberState,
    /// True if the shard is being drained and receives no new data.
    pub is_draining: bool,
    /// Time of the last connection to the meta process, in microseconds since 1970-01-01 UTC. 0 if
    /// the member has not connected since that process started.
    pub seen_micros: i64,
    /// The newest version of the catalog that a gateway reported; 0: none.
    pub catalog_version: u64,
}

/// All members, sorted by process type and ID: every registered shard, and the gateways that are up
/// or recently were.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    /// Increases with every change of the other fields, except times and versions, while the meta
    /// process runs.
    pub revision: u64,
    pub members: Vec<Member>,
    /// Replicas of all shards, leaders first. Includes the meta shard if the meta process is a
    /// separate process.
    pub replicas: Vec<Replica>,
    /// Processes that can hold replicas.
    pub processes: Vec<Process>,
    /// The cluster's shard protocol version. Every process supports it, including those that join
    /// later, so its features may be stored and sent to any process. It never decreases. 0 if the
    /// meta process does not report it.
    #[serde(with = "Since::<10>")]
    pub version: u32,
    #[serde(with = "Since::<10>")]
    pub speakers: Vec<Speaker>,
    /// The shards whose voters are about to change, each with the ID of that hold.
    #[serde(with = "Since::<14>")]
    pub holds: Vec<(ShardId, u64)>,
    /// Changes with each `MetaClient::revoke_copy_leases`, and with each meta leader.
    #[serde(with = "Since::<14>")]
    pub copies_epoch: u64,
    /// The number of removed replicas of each shard that had any.
    #[serde(with = "Since::<14>")]
    pub removals: Vec<(ShardId, u64)>,
}

/// A process of any type, with the shard protocol versions that it supports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Speaker {
    pub role: Role,
    /// `Joined::member`.
    pub id: u32,
    /// Empty for the process that runs the meta service.
    pub address: String,
    pub state: MemberState,
    /// `None` if the process has not joined since the meta process started.
    pub speaks: Option<Versions>,
}

/// A process that can hold replicas of any shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    pub node: NodeId,
    pub address: String,
    pub state: MemberState,
}

/// An existing or assigned replica of a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    pub shard: ShardId,
    pub node: NodeId,
    /// The process that holds it.
    pub address: String,
    pub state: MemberState,
    pub leads: bool,
    /// The shard's term. Each leader has a different term.
    pub term: Term,
    /// True if the replica is a voter. Voters elect the leader, and a commit needs a majority of
    /// them.
    pub votes: bool,
    /// An entry that the replica's directory must contain. It changes without a new revision.
    #[serde(with = "Since::<11>")]
    pub position: Option<LogPosition>,
    /// No promotion has discarded an entry that was applied in this term or later. Earlier protocol
    /// versions send 0; use `lossless_since()`.
    #[serde(with = "Since::<11>")]
    pub lossless_since: Term,
}

impl Replica {
    /// Returns the first term whose applied entries every later leader must have.
    pub fn lossless_since(&self) -> Term {
        if self.lossless_since == Term(0) { self.term } else { self.lossless_since }
    }
}

/// A change to a shard's replica set or leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaChange {
    Add(NodeId),
    /// Deletes the replica on this node.
    Remove(NodeId),
    /// Makes a follower the leader and the previous leader a follower. The term must be later than
    /// the shard's term.
    Lead(NodeId, Term),
    /// Enables or disables leader elections. Initially the leader is the only voter.
    Elect(bool),
    /// Makes a follower that has caught up a voter.
    Admit(NodeId),
    /// Applies the change only if exactly these nodes are the voters, because the caller's decision
    /// depends on them.
    While(BTreeSet<NodeId>, Box<ReplicaChange>),
    /// Gives the leader a later term; fails if another node leads. Since version 11.
    Renew(NodeId, Term),
    /// `Lead` without an election. Since version 11.
    Promote(Promotion),
    /// Forgets a replica's stored position, so that its outdated directory opens. Since version 11.
    AcceptOutdated(NodeId),
    /// Reports a replica's term after it has seen one of `Members::holds`. Since version 14.
    Acknowledge {
        hold: u64,
        node: NodeId,
        term: Term,
    },
    /// `Admit`, unless the shard's number in `Members::removals` has changed. A delayed request
    /// must not admit a node that was removed and added again, and has no data yet. Since
    /// version 14.
    AdmitCopy {
        node: NodeId,
        n_removals: u64,
    },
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

    /// Returns the voters of a shard. Empty if the shard has no elections.
    pub fn voters_of(&self, shard: ShardId) -> BTreeSet<NodeId> {
        self.replicas_of(shard).filter(|it| it.votes).map(|it| it.node).collect()
    }

    /// Returns the change that makes a follower a voter, if these members are still current.
    #[doc(hidden)]
    pub fn admission(&self, shard: ShardId, node: NodeId) -> ReplicaChange {
        let n_removals = self.removals.iter().find(|it| it.0 == shard).map_or(0, |it| it.1);
        let change = match self.version {
            14.. => ReplicaChange::AdmitCopy { node, n_removals },
            _ => ReplicaChange::Admit(node),
        };
        change.only_while(self.voters_of(shard))
    }

    /// Returns the replicas of a shard, leader first.
    pub fn replicas_of(&self, shard: ShardId) -> impl Iterator<Item = &Replica> {
        self.replicas.iter().filter(move |replica| replica.shard == shard)
    }
}

/// A cluster-wide lock that one member at a time can hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ClusterLock {
    /// Changing the catalog.
    Ddl,
    /// Coordinating shard moves.
    Moves,
}

/// ID of an acquired lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LockId(pub u64);

/// Error of a request to the meta process.
#[derive(Clone, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum ClusterError {
    /// The meta process is unreachable, or the connection was lost during the request.
    #[error("the meta process is unavailable: {reason}")]
    Unavailable { reason: String },

    /// The request was rejected, for example because the process cannot join. Retrying does not
    /// help.
    #[error("{message}")]
    Refused { message: String },

    /// Another member held the lock for the whole wait.
    #[error("{holder} holds the lock")]
    Locked { holder: String },

    /// A request to the meta shard failed.
    #[error(transparent)]
    Shard(#[from] ShardError),
}

/// The error of an implementation without advisory locks.
fn no_advisory_locks() -> ClusterError {
    ClusterError::Refused { message: "meta process does not support advisory locks".to_owned() }
}

/// One member's connection to the meta process.
///
/// Requests are served from memory, except those that must be durable: shard registration, draining
/// and ID allocation.
#[async_trait]
pub trait MetaClient: Send + Sync + fmt::Debug {
    /// Joins the cluster. A connection joins once. An implementation that reconnects rejoins
    /// automatically.
    async fn join(&self, join: Join) -> Result<Joined, ClusterError>;

    async fn report(&self, report: Report) -> Result<(), ClusterError>;

    /// Returns the members as soon as their revision differs from `known`, or after `wait`.
    async fn members(&self, known: u64, wait: Duration) -> Result<Members, ClusterError>;

    /// Acquires a lock, waiting in a queue. `unlock` or the end of the connection releases it.
    async fn lock(&self, lock: ClusterLock, wait: Duration) -> Result<LockId, ClusterError>;

    /// Releases a lock. Releasing a lost lock is not an error.
    fn unlock(&self, lock: LockId);

    /// Returns true if the lock is still held.
    async fn holds(&self, lock: LockId) -> Result<bool, ClusterError>;

    /// Renews or grants the lease under which a gateway holds advisory locks.
    async fn renew_lease(&self, _renewal: LeaseRenewal) -> Result<LeaseAnswer, ClusterError> {
        Err(no_advisory_locks())
    }

    /// Acquires an advisory lock, waiting in a queue. Without `wait`, it succeeds or fails
    /// immediately. The lock is held until a renewal releases it or the lease ends.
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

    /// Forwards a signal to the gateway of its session. Returns `None` if there is no such session.
    async fn signal_backend(&self, _signal: BackendSignal) -> Result<SignalAnswer, ClusterError> {
        Ok(None)
    }

    /// Delivers the answers to earlier signals, and returns the next signals for
    /// this gateway, or none after `wait`. Since version 13.
    async fn take_signals(
        &self,
        _answers: Vec<(u64, SignalAnswer)>,
        _wait: Duration,
    ) -> Result<Vec<QueuedSignal>, ClusterError> {
        Err(ClusterError::Refused { message: "meta process does not forward signals".to_owned() })
    }

    /// Waits up to `wait` until all other running gateways have reported at least this catalog
    /// version. Returns the IDs of the gateways that have not.
    async fn await_catalog(&self, version: u64, wait: Duration) -> Result<Vec<u32>, ClusterError>;

    /// Returns once every gateway has seen a new `Members::copies_epoch`, or has lost its lease on
    /// the copies of reference tables. Since version 14.
    async fn revoke_copy_leases(&self) -> Result<(), ClusterError> {
        Err(ClusterError::Refused { message: "meta process grants no leases on copies".to_owned() })
    }

    /// Durably sets or clears a shard's draining flag.
    async fn set_draining(&self, shard: ShardId, is_draining: bool) -> Result<(), ClusterError>;

    /// Durably changes a shard's replica set or leader. The processes apply the change
    /// automatically.
    async fn change_replicas(
        &self,
        _shard: ShardId,
        _change: ReplicaChange,
    ) -> Result<(), ClusterError> {
        Err(ClusterError::Refused { message: "meta process does not manage replicas".to_owned() })
    }

    /// Stores the positions of a process's replicas durably, and returns a recent position of the
    /// meta shard. Since version 11.
    async fn record_positions(
        &self,
        _report: PositionReport,
    ) -> Result<Option<LogPosition>, ClusterError> {
        Err(ClusterError::Refused { message: "meta process does not manage replicas".to_owned() })
    }

    /// Permanently removes a shard from the cluster and rejects its process from then on. The
    /// caller must ensure that the shard is empty.
    async fn remove_shard(&self, shard: ShardId) -> Result<(), ClusterError>;
}
