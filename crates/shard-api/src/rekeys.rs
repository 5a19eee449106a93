//! Messages that hide the two commits of a shard key change from readers (docs/adr/0052).

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::Oid;

/// First protocol version with these types.
pub const SINCE: u32 = 14;

/// The meta shard ends a rekey that is not renewed within this time, because its gateway has failed.
pub const LEASE: Duration = Duration::from_secs(5);

/// Interval at which a gateway renews a rekey, also with a new leader of the meta shard.
pub const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);

/// A position in the meta shard's queue. As a **horizon**, it states that all rekeys with lower
/// tickets have ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ticket(pub u64);

impl Ticket {
    pub fn next(self) -> Ticket {
        Ticket(self.0.saturating_add(1))
    }
}

/// A commit that moves rows of these tables between shards.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Rekey {
    pub ticket: Ticket,
    pub tables: Vec<Oid>,
}

/// Makes a read fail with `ShardError::Rekeyed` if it would see a rekey from `horizon` on.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct RekeyCheck {
    pub horizon: Ticket,
    /// True for the snapshot of a transaction, whose later reads are not checked.
    pub covers_all_tables: bool,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum QueueRequest {
    /// Waits for the earlier pauses, and begins a rekey.
    Rekey,
    /// Waits for the earlier rekeys, and delays later ones by at most this time.
    Pause(Duration),
    Renew(Ticket),
    /// Ends a rekey or a pause.
    End(Ticket),
    /// Waits up to this time for a higher horizon than the caller's.
    Watch(Duration),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct QueueAnswer {
    /// The ticket of a new rekey or pause.
    pub ticket: Option<Ticket>,
    pub horizon: Ticket,
}
