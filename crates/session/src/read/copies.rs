//! Makes statements wait until the copies of reference tables include all acknowledged writes.
//!
//! A write goes to the primary copy, and the other shards follow its log. A statement that reads a
//! copy waits for the writes of every session, so that a client can write on one connection and
//! read on another. The gateway tracks the writes that it acknowledged. If there are other
//! gateways, it queries the primary copy's shard once for each statement, and opens snapshots
//! meanwhile.
//!
//! `shard_node::reference_copies` replicates the changes. `planner::operators::table` decides which
//! tables are read from copies.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use cortex_async_impl::async_impl;
use cortex_cluster::catalog::CatalogStore;
use cortex_planner::operators;
use cortex_shard_api::{LogIndex, ShardError, ShardId, client::ShardClient};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::OnceCell;

/// Time limit for a copy to catch up. The normal lag is milliseconds, so a longer wait is reported
/// to the client as an error.
const COPY_WAIT_MAX: Duration = Duration::from_secs(10);

/// Tracks the newest change on each shard with primary copies, and how far the other copies are.
#[derive(Debug)]
pub struct Copies {
    store: Arc<CatalogStore>,
    sources: Mutex<BTreeMap<ShardId, Source>>,
}

/// A shard with primary copies.
#[derive(Debug, Default)]
struct Source {
    /// Counts transactions of this gateway that may have changed them.
    changes: u64,
    /// The newest change, cached for a value of `changes` and a catalog version. `None` until the
    /// first query after startup, because writes acknowledged before a restart also count.
    newest: Option<((u64, u64), LogIndex)>,
    /// The log index that the copy on each other shard is known to have reached.
    reached: BTreeMap<ShardId, LogIndex>,
}

impl Copies {
    pub fn new(store: Arc<CatalogStore>) -> Copies {
        Copies { store, sources: Mutex::default() }
    }

    fn sources(&self) -> MutexGuard<'_, BTreeMap<ShardId, Source>> {
        self.sources.lock()
    }

    /// Records the end of a transaction that may have changed primary copies on a shard. Must be
    /// called before the commit is acknowledged.
    pub fn changed(&self, source: ShardId) {
        self.sources().entry(source).or_default().changes += 1;
    }

    /// Waits until shard `copy` has all changes to the reference tables of `source` that were
    /// acknowledged before the call.
    pub async fn reach(
        &self,
        source: ShardId,
        copy: ShardId,
        limit: Option<Duration>,
    ) -> Result<(), ShardError> {
        if source == copy {
            return Ok(());
        }
        let required = self.required(source).await?;
        self.wait(source, copy, required, limit).await
    }

    /// Returns the log index that a copy is known to have reached.
    fn known(&self, source: ShardId, copy: ShardId) -> Option<LogIndex> {
        self.sources().get(&source).and_then(|it| it.reached.get(&copy).copied())
    }

    async fn wait(
        &self,
        source: ShardId,
        copy: ShardId,
        required: LogIndex,
        limit: Option<Duration>,
    ) -> Result<(), ShardError> {
        if self.known(source, copy) >= Some(required) {
            return Ok(());
        }
        let wait = limit.unwrap_or(COPY_WAIT_MAX).min(COPY_WAIT_MAX);
        let position = self.client(copy)?.copy_position(source, required, wait).await?;
        self.sources().entry(source).or_default().reached.insert(copy, position);
        if position >= required {
            return Ok(());
        }
        let message = format!(
            "shard {copy} did not get the latest changes of reference tables from shard {source} \
             within {} ms",
            wait.as_millis()
        );
        Err(ShardError::LockNotAvailable { message })
    }

    /// Returns the newest change that must be visible. Queries the shard if the cached value may be
    /// stale.
    async fn required(&self, source: ShardId) -> Result<LogIndex, ShardError> {
        // Another gateway may have filled storage for a catalog version that it published.
        let version = self.store.version();
        let is_alone = !self.store.cluster().has_other_gateways();
        let seen = {
            let mut sources = self.sources();
            let known = sources.entry(source).or_default();
            let now = (known.changes, version);
            match known.newest {
                Some((seen, newest)) if seen == now && is_alone => return Ok(newest),
                Some(_) | None => now,
            }
        };
        let newest = self.store.cluster().newest_reference_change(source).await?;
        let mut sources = self.sources();
        let known = sources.entry(source).or_default();
        if known.newest.is_none_or(|(known, _)| known <= seen) {
            known.newest = Some((seen, newest));
        }
        Ok(newest)
    }

    fn client(&self, shard: ShardId) -> Result<Arc<dyn ShardClient>, ShardError> {
        self.store.cluster().shards.client(shard)
    }
}

/// One statement's view of `Copies`.
pub(crate) struct StatementCopies {
    copies: Arc<Copies>,
    limit: Option<Duration>,
    /// Each shard with primary copies is queried once, however many copies are read. The results
    /// are not older than the statement.
    required: Mutex<BTreeMap<ShardId, Arc<OnceCell<LogIndex>>>>,
}

impl StatementCopies {
    pub fn new(copies: Arc<Copies>, limit: Option<Duration>) -> StatementCopies {
        StatementCopies { copies, limit, required: Mutex::default() }
    }
}

#[async_impl]
impl operators::Copies for StatementCopies {
    fn known(&self, source: ShardId, copy: ShardId) -> Option<LogIndex> {
        self.copies.known(source, copy)
    }

    async fn required(&self, source: ShardId) -> Result<LogIndex, ShardError> {
        let cell = self.required.lock().entry(source).or_default().clone();
        cell.get_or_try_init(|| self.copies.required(source)).await.copied()
    }

    async fn reach(&self, source: ShardId, copy: ShardId) -> Result<(), ShardError> {
        if source == copy {
            return Ok(());
        }
        let required = operators::Copies::required(self, source).await?;
        self.copies.wait(source, copy, required, self.limit).await
    }
}
