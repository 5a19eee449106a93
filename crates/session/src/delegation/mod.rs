//! Sends statements to the process of the shard that has their rows (docs/adr/0050).
//!
//! There they run in an ordinary `Session`, inside the gateway's transaction. That **delegate**
//! declines a statement that needs more than its shard, and the gateway then runs it.
//!
//! - `route` chooses the statements and their shard.
//! - `send` is the gateway's side, and `serve` and `host` are the shard's.
//! - `pipeline` and `bulk` send many statements or a large write, through `parts` to several shards.
//! - `batches` runs those statements of a pipeline together that need several shards.
//! - `message` has what they exchange, and `effects` what an undone attempt leaves behind.

mod batches;
mod bulk;
pub(crate) mod effects;
pub mod host;
pub(crate) mod message;
mod parts;
mod pipeline;
mod route;
mod savepoints;
mod send;
mod serve;

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    time::Instant,
};

use cortex_errors::{PgError, SqlState};
use cortex_session_api::statement::Prepared;
use cortex_shard_api::ShardId;

pub(crate) use self::{
    bulk::BulkWrite,
    pipeline::{prepare_ahead, run_ahead, take_result},
    route::{before_nested, names_time},
    send::run_or_delegate,
};
use self::{message::SessionSettings, send::Sent};
use crate::{
    plans::plan::PreparedPlan, row_executor::compiled::Backoff, session::Session,
    transaction::delegated::Part,
};

type SettingsVersion = (u64, usize);

/// A session's state of delegation.
#[derive(Default)]
pub(crate) struct Delegation {
    /// The settings as they are sent, or `None` if they rule delegation out, with their version.
    settings: Option<(SettingsVersion, Option<Arc<SessionSettings>>)>,
    /// The statements that were declined recently, by a hash of their text.
    declined: HashMap<u64, Backoff>,
    search: Search,
    /// The running statement, if it may run in parts once it proves to be large.
    pub bulk: Option<BulkWrite>,
    /// The results of a pipeline that the client has not fetched yet.
    results: VecDeque<(Arc<Prepared>, Sent)>,
    /// True if the transaction of those results has committed.
    has_committed: bool,
}

/// The gateway runs a call until a statement of its routine names a shard.
#[derive(Clone, Copy, Default)]
enum Search {
    #[default]
    Off,
    Since(Instant),
    Found(ShardId),
}

impl std::fmt::Debug for Delegation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Delegation").finish_non_exhaustive()
    }
}

impl Delegation {
    /// Forgets the statements that an error or a cancellation has interrupted.
    pub fn abandon(&mut self) {
        self.results.clear();
        self.bulk = None;
        (self.search, self.has_committed) = (Search::Off, false);
    }
}

/// Returns the error that ends an attempt in the wrong process. No client sees it.
pub(crate) fn elsewhere() -> PgError {
    PgError::new(SqlState::FEATURE_NOT_SUPPORTED, "the statement must run in another process")
}

/// False for an error that the gateway might not get, such as a shard that is missing here.
fn is_own_error(error: &PgError) -> bool {
    const OF_PROCESS: [&str; 11] =
        ["08", "0A", "25", "26", "2D", "34", "3B", "55", "57", "58", "XX"];
    let is_wait = [SqlState::LOCK_NOT_AVAILABLE, SqlState::QUERY_CANCELED].contains(&error.code);
    let is_of_process = OF_PROCESS.iter().any(|class| error.code.0.starts_with(class));
    let is_retried = error.down.is_some() || error.leaderless.is_some() || error.rekey.is_some();
    (is_wait || !is_of_process) && !is_retried
}

impl Session {
    /// Called before work that only the client's own session can do. Fails in a delegate.
    pub(crate) fn require_gateway(&self) -> Result<(), PgError> {
        self.functions.effects.require_gateway(self.gateway.is_delegate).map_err(PgError::from)
    }

    /// Returns a delegate's shard, if the statement must ignore the rows of all others.
    pub(crate) fn own_part(&self) -> Option<ShardId> {
        match self.transaction.as_ref()?.part? {
            Part::OfRows(shard) => Some(shard),
            Part::OfPipeline => None,
        }
    }

    /// Like `require_gateway`, unless the plan only reads and writes rows.
    pub(crate) fn check_runs_here(&self, plan: &PreparedPlan) -> Result<(), PgError> {
        if route::is_portable(plan) { Ok(()) } else { self.require_gateway() }
    }

    /// True if this error ends the attempt in this process, so that no handler may catch it.
    pub(crate) fn is_leaving(&self, error: &PgError) -> bool {
        let is_wait =
            [SqlState::LOCK_NOT_AVAILABLE, SqlState::DEADLOCK_DETECTED].contains(&error.code);
        match self.gateway.is_delegate {
            true if is_wait && self.transaction.as_ref().is_some_and(|it| it.part.is_some()) => {
                true
            }
            true => self.functions.effects.needs_gateway() || !is_own_error(error),
            false => matches!(self.delegation.search, Search::Found(_)),
        }
    }
}
