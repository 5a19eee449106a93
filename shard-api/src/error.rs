//! Errors that a shard returns. `cortex_errors` gives each its SQLSTATE.

pub use cortex_types::error::{ValueError, ValueErrorKind};
use serde::{Deserialize, Serialize};

use crate::ids::ShardId;

/// What a shard answers instead of a result.
#[derive(Clone, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum ShardError {
    /// 23505. `detail`: `Key (id)=(1) already exists.`
    #[error("duplicate key value violates unique constraint \"{constraint}\"")]
    UniqueViolation { schema: String, table: String, constraint: String, detail: String },

    /// 23502
    #[error(
        "null value in column \"{column}\" of relation \"{table}\" violates not-null constraint"
    )]
    NotNullViolation { schema: String, table: String, column: String, detail: String },

    /// 23514
    #[error("new row for relation \"{table}\" violates check constraint \"{constraint}\"")]
    CheckViolation { schema: String, table: String, constraint: String, detail: String },

    /// 23514, where the CHECK is a keyspace's schema. `reason`: `$.hits must be a number, found text`
    #[error("document does not fit the schema of keyspace \"{table}\": {reason}")]
    DocumentViolation {
        schema: String,
        table: String,
        constraint: String,
        reason: Box<str>,
        detail: Box<str>,
    },

    /// 23503. `message` differs between the referencing and the referenced side.
    #[error("{message}")]
    ForeignKeyViolation {
        schema: String,
        table: String,
        constraint: String,
        message: String,
        detail: String,
    },

    /// 21000: ON CONFLICT DO UPDATE met a row twice.
    #[error("ON CONFLICT DO UPDATE command cannot affect row a second time")]
    CardinalityViolation,

    /// 22xxx from an expression that the shard evaluated.
    #[error(transparent)]
    Value(#[from] ValueError),

    /// 40P01
    #[error("deadlock detected")]
    Deadlock { detail: String },

    /// 55P03
    #[error("{message}")]
    LockNotAvailable { message: String },

    /// 40001
    #[error("could not serialize access due to {reason}")]
    Conflict { reason: String },

    /// 40001 after refresh: the caller's map or descriptor is older than the shard's.
    #[error("shard {shard} has another version of the table or of its shard map")]
    StaleEpoch { shard: ShardId, current: u64 },

    /// The transaction is not known here: it was rolled back, or the shard restarted since (40001 if nothing can have
    /// been committed).
    #[error("transaction is not known to shard {shard}; it was rolled back")]
    TransactionLost { shard: ShardId },

    /// 55000: `nextval` past the bounds is 2200H.
    #[error("nextval: reached {bound} value of sequence ({value})")]
    SequenceExhausted { bound: String, value: i64 },

    /// The guard of a catalog write did not hold: someone else changed the catalog.
    #[error("the catalog was changed by another session")]
    MetaConflict,

    /// 53200 and its like: a bound of ours.
    #[error("{what} exceeds the limit of {limit}")]
    LimitExceeded { what: String, limit: String },

    /// 40003: sent, but no answer came; the write may or may not be durable.
    #[error("the outcome of the commit on shard {shard} is not known")]
    OutcomeUnknown { shard: ShardId },

    /// 58000
    #[error("shard {shard} is unavailable: {reason}")]
    Unavailable { shard: ShardId, reason: String },

    /// 58000: after a failed fsync or write the shard refuses to write until it is restarted.
    #[error("shard {shard} refuses writes after an I/O error: {reason}")]
    Poisoned { shard: ShardId, reason: String },

    /// XX001
    #[error("shard {shard} found corrupt data: {what}")]
    Corrupt { shard: ShardId, what: String },

    /// 58030
    #[error("shard {shard}: {context}: {error}")]
    Io { shard: ShardId, context: String, error: String },

    /// A fragment failed in execution; the text of the engine's error with its class unknown.
    #[error("{0}")]
    Execution(String),

    /// XX000
    #[error("internal error in shard {shard}: {what}")]
    Internal { shard: ShardId, what: String },

    /// 57014: the request was cancelled in time, and has changed nothing.
    #[error("canceling statement due to user request")]
    Canceled,

    /// 53100: what is free is kept for work that must go on. Nothing was written.
    #[error("the disk of shard {shard} is nearly full")]
    DiskFull { shard: ShardId },

    /// 40001: another replica leads, or will in a moment. Nothing was written.
    #[error("this replica of shard {shard} does not lead it")]
    NotLeader { shard: ShardId },
}

impl ShardError {
    /// Whether the same transaction, run again from its start, may succeed.
    pub fn is_retryable(&self) -> bool {
        matches!(
            self,
            ShardError::Deadlock { .. }
                | ShardError::Conflict { .. }
                | ShardError::StaleEpoch { .. }
                | ShardError::TransactionLost { .. }
                | ShardError::MetaConflict
                | ShardError::NotLeader { .. }
        )
    }
}
