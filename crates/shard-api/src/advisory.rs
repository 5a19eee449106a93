//! Advisory lock messages between gateways and the meta process.
//!
//! The meta process owns the locks, so they apply across all gateways. A gateway holds its locks
//! under a lease, which it renews while it holds any. If renewal fails, the gateway ends the
//! sessions that rely on the locks before the meta process grants them to others (docs/adr/0013).
//! The gateway tracks how often a session has taken a lock, and for how long.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{cluster::LockId, version::Since};

/// Key of an advisory lock: a bigint or two ints, split into the columns of `pg_locks`.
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

/// A key and its lock mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct AdvisoryLock {
    pub key: AdvisoryKey,
    pub is_shared: bool,
}

impl AdvisoryLock {
    /// Returns the mode's name in `pg_locks` and in messages.
    pub const fn mode_name(&self) -> &'static str {
        if self.is_shared { "ShareLock" } else { "ExclusiveLock" }
    }
}

/// A lock that a session requests or holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvisoryRequest {
    /// Chosen by the gateway, so that it can release a lock whose grant it never received.
    pub id: LockId,
    /// Session ID, never reused within the gateway. A session never blocks itself.
    pub session: u64,
    /// Process ID of the session, for display.
    pub process_id: i32,
    pub lock: AdvisoryLock,
}

/// Result of a lock request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdvisoryAnswer {
    Granted,
    /// Other sessions held the lock for the whole wait.
    Taken,
    /// A deadlock between advisory locks, with one line per session.
    Deadlock {
        detail: String,
    },
    /// The limit on held and awaited locks is reached.
    Full {
        limit: usize,
    },
    /// The gateway has no lease, or a different lease.
    NoLease,
}

/// Renews a gateway's lease and reports the locks that the gateway has released.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseRenewal {
    /// Lease ID. 0 requests a new lease.
    pub lease: u64,
    pub released: Vec<LockId>,
    /// For a new lease: the locks that the previous meta process granted.
    pub held: Vec<AdvisoryRequest>,
}

/// Result of a lease renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseAnswer {
    /// The lease is valid for `lasts` from the renewal's arrival. The gateway counts from before it
    /// sent the renewal, so the lease expires there first. `None` means as long as the connection,
    /// which is in-process.
    Kept { lease: u64, lasts: Option<Duration> },
    /// The lease does not exist, or the reported locks may have been granted to other sessions.
    Lost,
}

/// A held or awaited lock, for system views.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvisoryEntry {
    pub gateway: u32,
    pub request: AdvisoryRequest,
    pub is_granted: bool,
}
