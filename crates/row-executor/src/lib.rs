//! Runs statements that touch few rows, as nested loops over keys and indexes (docs/adr/0019).
//!
//! The planner compiles a `plan`. A `Run` is one attempt to execute it, in a gateway or in a shard.
//! An attempt has a work limit and returns all of its rows at once. If it halts, nothing has been
//! sent to the client, so the caller can run the statement in another way.

mod block;
mod branches;
mod groups;
mod members;
mod merge;
#[doc(hidden)]
pub mod operators;
pub mod pattern;
pub mod plan;
pub mod program;
mod ranges;
mod run;
mod scan;
#[doc(hidden)]
pub mod search;
#[doc(hidden)]
pub mod sets;
#[doc(hidden)]
pub mod windows;

use std::sync::Arc;

use async_trait::async_trait;
use cortex_kernels::session::EvalContext;
use cortex_shard_api::{
    Datum, LogIndex, ScalarExpr, ShardError, ShardId, TableDescriptor, ValueError, ValueErrorKind,
    client::{Key, LockedRow, ShardClient},
    key::shard_of_key,
};

pub use self::{
    block::identity,
    ranges::{Fitted, fit},
    run::{Options, Run, Statement, StepCounts},
};

/// Maximum rows of a table that the executor reads without a key or an index.
pub const SMALL_TABLE_ROWS: usize = 512;

/// Rows to lock, each with a number, its key and the version that was read.
#[doc(hidden)]
pub type RowsToLock = Vec<(usize, Key, LogIndex)>;

/// The process in which an attempt runs.
#[async_trait]
pub trait Host: Send {
    fn shard(&mut self, shard: ShardId) -> Result<Arc<dyn ShardClient>, Halt>;

    /// Locks rows, each given with the version that was read.
    async fn lock_rows(
        &mut self,
        _shard: ShardId,
        _lock: &plan::Lock,
        _rows: Vec<(Key, LogIndex)>,
    ) -> Result<Vec<LockedRow>, Halt> {
        Err(Halt::Host)
    }

    /// Like `lock_rows`, for several shards. Returns the outcomes with the numbers of their rows.
    /// Some may be missing if a row has changed.
    #[doc(hidden)]
    async fn lock_all(
        &mut self,
        lock: &plan::Lock,
        rows: RowsToLock,
    ) -> Result<Vec<(usize, LockedRow)>, Halt> {
        let mut outcomes = Vec::new();
        for (number, key, version) in rows {
            let shard = shard_of_key(&lock.table, &key);
            let locked = self.lock_rows(shard, lock, vec![(key, version)]).await?;
            outcomes.extend(locked.into_iter().map(|it| (number, it)));
        }
        Ok(outcomes)
    }

    /// Returns the descendants of a table that can have a row for which the filter holds.
    #[doc(hidden)]
    fn matching_members(
        &self,
        _table: &Arc<TableDescriptor>,
        _filter: Option<&ScalarExpr>,
        _parameters: &[Datum],
        _eval: &EvalContext,
    ) -> Result<Vec<usize>, Halt> {
        Err(Halt::Invalid)
    }

    /// Evaluates an expression that calls a user's function.
    #[doc(hidden)]
    async fn evaluate(
        &mut self,
        _expr: &ScalarExpr,
        _registers: &[Datum],
        _parameters: &[Datum],
        _eval: &EvalContext,
    ) -> Result<Datum, Halt> {
        Err(Halt::Invalid)
    }

    /// True if the host sends requests together, so that each costs less than a round trip.
    #[doc(hidden)]
    fn batches_requests(&self) -> bool {
        false
    }

    /// True if the host has taken an answer as empty, so that the rows so far are only a guess.
    #[doc(hidden)]
    fn has_guessed(&self) -> bool {
        false
    }

    /// Returns the shards that can have matches of a search.
    #[doc(hidden)]
    fn searched_shards(&self, asked: &search::Nearest, _eval: &EvalContext) -> Vec<ShardId> {
        asked.table.written_shards()
    }

    /// Searches a vector index.
    #[doc(hidden)]
    async fn nearest(
        &mut self,
        _asked: &search::Nearest,
        _shards: search::Reached,
    ) -> Result<search::Batch, Halt> {
        Err(Halt::Invalid)
    }

    /// Returns the shards that may have each key of a global index, or `None` for all shards.
    async fn locate(
        &mut self,
        _table: &Arc<TableDescriptor>,
        _index: usize,
        _keys: &[Key],
    ) -> Result<Option<Vec<Vec<ShardId>>>, Halt> {
        Ok(None)
    }
}

/// Reason why an attempt ends without rows.
#[derive(Debug)]
pub enum Halt {
    /// The statement reads too many rows for this plan.
    TooLarge,
    /// DataFusion decides whether the error counts: another condition may exclude the row.
    Value(Box<ValueError>),
    /// DataFusion reports an error that is not a value error, such as a negative LIMIT.
    Invalid,
    /// A second request to a shard must see the same state as the first one.
    NeedsSnapshots,
    /// A row changed before it was locked.
    Changed,
    /// The statement fails with this error.
    Failed(Box<ValueError>),
    Shard(Box<ShardError>),
    /// The host has rejected a call and stored the error.
    Host,
}

impl Halt {
    fn internal(message: &str) -> Halt {
        Halt::Failed(Box::new(ValueError::new(ValueErrorKind::Internal, message)))
    }
}

impl From<ValueError> for Halt {
    fn from(error: ValueError) -> Halt {
        Halt::Value(Box::new(error))
    }
}

impl From<ShardError> for Halt {
    fn from(error: ShardError) -> Halt {
        match error {
            ShardError::LimitExceeded { .. } => Halt::TooLarge,
            error => Halt::Shard(Box::new(error)),
        }
    }
}
