//! Data that a commit logs so that its outcome can be found later (docs/adr/0042).

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{
    ShardId, StorageId, TxnId,
    client::{Key, WriteOutcome},
};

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

impl Receipt {
    /// The slots from here on belong to subscriptions, and are never deleted (docs/adr/0056).
    #[doc(hidden)]
    pub const FIRST_PERMANENT_SLOT: u64 = u64::MAX << 32;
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
    pub record: Option<Arc<ParticipantRecord>>,
    pub rekey: Option<crate::rekeys::Rekey>,
    /// The answer of a delegate. The receipt stores it as the only value of one row.
    #[serde(skip)]
    pub answer: Option<bytes::Bytes>,
}

/// The description of a multi-shard commit, which each of its shards logs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ParticipantRecord {
    /// The start of the commit by the gateway's clock, in microseconds since 1970.
    pub micros: i64,
    pub has_ddl: bool,
    /// The shards with writes, in the order in which they commit.
    pub participants: Vec<(ShardId, Vec<TableWrites>)>,
    pub moved: Vec<RekeyedRow>,
}

/// A row that one shard deletes before another inserts it with a new shard key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RekeyedRow {
    pub table: crate::Oid,
    pub storage: StorageId,
    pub from: ShardId,
    pub to: ShardId,
    /// The deleted row.
    pub values: Vec<crate::Datum>,
}

/// A transaction's writes to one table on one shard.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TableWrites {
    pub storage: StorageId,
    /// A row that was changed twice can count twice.
    pub n_writes: u64,
    pub keys: Vec<Key>,
    pub has_all_keys: bool,
}

/// The state of a multi-shard commit on one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecordState {
    /// The transaction may still commit.
    Open,
    Committed,
    /// Committed, and compared with the other shards.
    Audited,
    /// The transaction has aborted, or its audited record is deleted.
    Absent,
}

/// A participant record without its keys.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RecordHead {
    pub txn: TxnId,
    pub shards: Vec<ShardId>,
    pub state: RecordState,
}

/// Maximum number of records in one response.
pub const RECORDS_PER_PAGE: usize = 4096;
