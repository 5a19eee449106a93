//! Advisory locks, as gateways and the meta process speak of them.
//!
//! They are the meta process's, so they hold over all gateways. A gateway has them under a lease:
//! it renews that while it holds any, and one that cannot ends the sessions that rely on them
//! before the meta process gives the locks to others (docs/adr/0013). Not here: how often a session
//! has taken a lock, and for how long; that is its gateway's.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{cluster::LockId, version::Since};

/// What is locked: a bigint or two ints, in the columns in which pg_locks shows them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct AdvisoryKey {
    pub class: u32,
    pub object: u32,
    /// `objsubid`: 1 for a bigint, 2 for two ints.
    pub form: u8,
    /// OID of the database. 0 for the first database and for locks of the catalog, whose keys are
    /// the same in all protocol versions.
    #[serde(with = "Since::<11>")]
    pub database: u32,
}

impl AdvisoryKey {
    pub const fn of_bigint(key: i64) -> AdvisoryKey {
        AdvisoryKey { class: (key >> 32) as u32, object: key as u32, form: 1, database: 0 }
    }

    pub const fn of_ints(first: i32, second: i32) -> AdvisoryKey {
        AdvisoryKey { class: first as u32, object: second as u32, form: 2, database: 0 }
    }
}

/// A key and how it is locked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct AdvisoryLock {
    pub key: AdvisoryKey,
    pub is_shared: bool,
}

impl AdvisoryLock {
    /// As pg_locks and messages name the mode.
    pub const fn mode_name(&self) -> &'static str {
        if self.is_shared { "ShareLock" } else { "ExclusiveLock" }
    }
}

/// What a session of a gateway wants or has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvisoryRequest {
    /// Drawn by the gateway: it can let go what it does not know to have.
    pub id: LockId,
    /// A number that no other session of the gateway has had. A session never stands in its own
    /// way.
    pub session: u64,
    /// For those who look.
    pub process_id: i32,
    pub lock: AdvisoryLock,
}

/// What became of a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdvisoryAnswer {
    Granted,
    /// Others had it all the time.
    Taken,
    /// Sessions wait for each other's advisory locks; one line for each.
    Deadlock {
        detail: String,
    },
    /// So many locks are held or waited for.
    Full {
        limit: usize,
    },
    /// The gateway has no lease, or another one.
    NoLease,
}

/// Prolongs a gateway's lease, and tells what it does not hold any more.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseRenewal {
    /// 0: it wants a new one.
    pub lease: u64,
    pub released: Vec<LockId>,
    /// With a new lease: what it holds from the meta process that was there before.
    pub held: Vec<AdvisoryRequest>,
}

/// What a renewal came to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseAnswer {
    /// `lasts`: counted from the renewal's arrival, so it is over for the gateway first, which
    /// counts from before it was sent. `None`: as long as the connection, which is in one process.
    Kept { lease: u64, lasts: Option<Duration> },
    /// There is no such lease, or what was said to be held may be somebody else's by now.
    Lost,
}

/// A lock that is held or waited for, for those who look.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvisoryEntry {
    pub gateway: u32,
    pub request: AdvisoryRequest,
    pub is_granted: bool,
}
