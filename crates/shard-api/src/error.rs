//! Errors that a shard returns. `cortex_errors` gives each its SQLSTATE.

pub use cortex_types::error::{ValueError, ValueErrorKind};
use serde::{Deserialize, Serialize};

use crate::ids::ShardId;

/// Error of a shard request.
#[derive(Clone, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum ShardError {
    /// SQLSTATE 23505, `unique_violation`. Example `detail`: `Key (id)=(1) already exists.`
    #[error("duplicate key value violates unique constraint \"{constraint}\"")]
    UniqueViolation { schema: String, table: String, constraint: String, detail: String },

    /// SQLSTATE 23502, `not_null_violation`.
    #[error(
        "null value in column \"{column}\" of relation \"{table}\" violates not-null constraint"
    )]
    NotNullViolation { schema: String, table: String, column: String, detail: String },

    /// SQLSTATE 23514, `check_violation`. An empty `constraint` is the bound of a partition.
    #[error("new row for relation \"{table}\" violates check constraint \"{constraint}\"")]
    CheckViolation { schema: String, table: String, constraint: String, detail: String },

    /// SQLSTATE 23514, for the CHECK that enforces a keyspace's schema. Example `reason`: `$.hits
    /// must be a number, found text`.
    #[error("document does not fit the schema of keyspace \"{table}\": {reason}")]
    DocumentViolation {
        schema: String,
        table: String,
        constraint: String,
        reason: Box<str>,
        detail: Box<str>,
    },

    /// SQLSTATE 23503, `foreign_key_violation`. `message` differs between the referencing and the
    /// referenced side.
    #[error("{message}")]
    ForeignKeyViolation {
        schema: String,
        table: String,
        constraint: String,
        message: String,
        detail: String,
    },

    /// SQLSTATE 21000: ON CONFLICT DO UPDATE affected a row twice.
    #[error("ON CONFLICT DO UPDATE command cannot affect row a second time")]
    CardinalityViolation,

    /// A data exception (class 22) from an expression that the shard evaluated.
    #[error(transparent)]
    Value(#[from] ValueError),

    /// SQLSTATE 40P01, `deadlock_detected`.
    #[error("deadlock detected")]
    Deadlock { detail: String },

    /// SQLSTATE 55P03, `lock_not_available`.
    #[error("{message}")]
    LockNotAvailable { message: String },

    /// SQLSTATE 40001, `serialization_failure`.
    #[error("could not serialize access due to {reason}")]
    Conflict { reason: String },

    /// The caller's shard map or descriptor is older than the shard's. SQLSTATE 40001 if the error
    /// persists after a refresh.
    #[error("shard {shard} has a different version of the table or its shard map")]
    StaleEpoch { shard: ShardId, current: u64 },

    /// The shard does not know the transaction, because it was rolled back or the shard restarted.
    /// SQLSTATE 40001 if nothing can have been committed.
    #[error("transaction is not known to shard {shard}; it was rolled back")]
    TransactionLost { shard: ShardId },

    /// `nextval` passed the sequence's limit. SQLSTATE 2200H.
    #[error("nextval: reached {bound} value of sequence ({value})")]
    SequenceExhausted { bound: String, value: i64 },

    /// The guard of a catalog write failed, because another session changed the catalog.
    #[error("the catalog was changed by another session")]
    MetaConflict,

    /// SQLSTATE 53200: a CortexDB limit was exceeded.
    #[error("{what} exceeds the limit of {limit}")]
    LimitExceeded { what: String, limit: String },

    /// SQLSTATE 40003: the request was sent, but no response arrived. The write may or may not be
    /// durable.
    #[error("the outcome of the commit on shard {shard} is not known")]
    OutcomeUnknown { shard: ShardId },

    /// SQLSTATE 58000, `system_error`: the shard cannot serve the request.
    #[error("shard {shard} is unavailable: {reason}")]
    Unavailable { shard: ShardId, reason: String },

    /// SQLSTATE 58000: after a failed fsync or write, the shard rejects writes until it is
    /// restarted.
    #[error("shard {shard} rejects writes after an I/O error: {reason}")]
    Poisoned { shard: ShardId, reason: String },

    /// SQLSTATE XX001, `data_corrupted`.
    #[error("shard {shard} found corrupt data: {what}")]
    Corrupt { shard: ShardId, what: String },

    /// SQLSTATE 58030, `io_error`.
    #[error("shard {shard}: {context}: {error}")]
    Io { shard: ShardId, context: String, error: String },

    /// A fragment failed during execution. Holds the text of the engine's error, whose class is
    /// unknown.
    #[error("{0}")]
    Execution(String),

    /// SQLSTATE XX000, `internal_error`.
    #[error("internal error in shard {shard}: {what}")]
    Internal { shard: ShardId, what: String },

    /// SQLSTATE 57014: the request was cancelled before it changed anything.
    #[error("canceling statement due to user request")]
    Canceled,

    /// SQLSTATE 53100: the remaining disk space is reserved for essential work. Nothing was
    /// written.
    #[error("the disk of shard {shard} is nearly full")]
    DiskFull { shard: ShardId },

    /// SQLSTATE 40001: another replica is the leader or is about to be. Nothing was written.
    #[error("this replica is not the leader of shard {shard}")]
    NotLeader { shard: ShardId },

    /// SQLSTATE 40001: something that a SERIALIZABLE transaction read has changed since its
    /// snapshot.
    #[error("could not serialize access due to read/write dependencies among transactions")]
    ReadConflict { table: Option<String> },

    /// SQLSTATE 40001, unless the gateway retries: `RequestContext::rekey_check` has failed.
    #[error("could not serialize access due to a concurrent change of a shard key")]
    Rekeyed { ticket: crate::rekeys::Ticket },

    /// SQLSTATE 55000 or 42P10: a subscriber could not apply the change of a published table.
    #[error("cannot {} table \"{table}\"", if *is_delete { "delete from" } else { "update" })]
    Unidentified { table: String, is_delete: bool, refusal: crate::published::Refusal },
    /// SQLSTATE 23P01, `exclusion_violation`.
    #[error("conflicting key value violates exclusion constraint \"{constraint}\"")]
    ExclusionViolation { schema: String, table: String, constraint: String, detail: String },
}

impl ShardError {
    /// Returns true if retrying the whole transaction may succeed.
    pub fn is_retryable(&self) -> bool {
        matches!(
            self,
            ShardError::Deadlock { .. }
                | ShardError::Conflict { .. }
                | ShardError::ReadConflict { .. }
                | ShardError::Rekeyed { .. }
                | ShardError::StaleEpoch { .. }
                | ShardError::TransactionLost { .. }
                | ShardError::MetaConflict
                | ShardError::NotLeader { .. }
        )
    }
}
