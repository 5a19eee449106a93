//! Data that a commit logs so that its outcome can be found later (docs/adr/0042).

use serde::{Deserialize, Serialize};

use crate::client::WriteOutcome;

/// First protocol version with the requests that use these types.
pub const SINCE: u32 = 14;

/// Identifies a commit. A shard stores the last receipt of each slot, and rejects older ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    /// Belongs to one gateway start, which uses it for one commit at a time.
    pub slot: u64,
    /// Counts the uses of the slot, from 1.
    pub serial: u64,
}

/// The final outcome of a commit with a receipt.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Resolution {
    /// Has the response of an autocommit write, unless that was too large.
    Committed(Option<WriteOutcome>),
    Aborted,
    /// The shard may have deleted the receipt.
    Forgotten,
}

/// The additions to a commit's log entry.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct CommitNote {
    pub receipt: Option<Receipt>,
}
