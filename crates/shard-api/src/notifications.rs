//! The notifications of NOTIFY, which a transaction logs with its commit on one shard.
//!
//! Each shard keeps its newest notifications in a queue that is replicated and durable like its
//! rows. Gateways with listeners read the queues of all shards.

use serde::{Deserialize, Serialize};

use crate::ids::{Oid, Term};

/// First protocol version with notifications.
pub const SINCE: u32 = 13;

/// Limit on the total `Notification::size` of one transaction.
pub const TRANSACTION_BYTES_MAX: usize = 16 << 20;

/// Size of a shard's queue. Older notifications are removed.
pub const QUEUE_BYTES_MAX: u64 = 64 << 20;

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Notification {
    pub database: Oid,
    /// The sending session.
    pub process_id: i32,
    pub channel: String,
    pub payload: String,
}

impl Notification {
    /// Returns the bytes that the notification counts toward limits.
    pub fn size(&self) -> usize {
        self.channel.len() + self.payload.len() + 16
    }
}

/// A place between two transactions in a shard's queue. The default is the start of the queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueuePosition {
    /// Bytes that were added to the queue before this place.
    pub offset: u64,
    /// The term of the preceding transaction. After a failover that lost commits, the same offset
    /// has another term.
    pub term: Term,
}

/// The result of `read_notifications`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct QueuePage {
    /// The notifications of each transaction, with its offset, in commit order.
    pub transactions: Vec<(u64, Vec<Notification>)>,
    /// The position for the next request.
    pub next: QueuePosition,
    /// True if the requested position is not in the queue. `next` is then the end of the queue.
    pub has_gap: bool,
}
