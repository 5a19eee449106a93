//! Makes statements wait until the copies of reference tables include all acknowledged writes.
//!
//! A write goes to the primary copy, and the other shards follow its log. A statement that reads a
//! copy sees the writes of every session, so that a client can write on one connection and read on
//! another. With shard processes, the writer waits for the copies, and readers ask the primary copy
//! only once for each epoch of their lease (docs/adr/0049). In one process, the readers wait.
//!
//! `shard_node::reference_copies` replicates the changes. `planner::operators::table` decides which
//! tables are read from copies.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
    time::Duration,
};

use cortex_async_impl::async_impl;
use cortex_catalog::links::Link;
use cortex_cluster::{
    catalog::CatalogStore, copy_lease::CopiesEpoch, late_snapshots::LateSnapshots,
};
use cortex_planner::operators;
use cortex_shard_api::{
    LogIndex, ShardError, ShardId, TableDescriptor, client::ShardClient, cluster::MemberState,
    descriptor::Placement,
};
use futures::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::OnceCell, time::timeout};

use super::query::reads_primary_only;
use crate::session::reads::Reads;

/// Time limit for a copy to catch up. The normal lag is milliseconds, so a longer wait is reported
/// to the client as an error.
const COPY_WAIT_MAX: Duration = Duration::from_secs(10);

/// A writer waits this long for a copy, and then makes the readers wait instead.
const WRITER_WAIT: Duration = Duration::from_millis(500);

/// If a copy lags longer, a statement that has the choice reads the primary copy.
const READER_WAIT: Duration = Duration::from_millis(10);

/// Interval at which a gateway prepares for an outage of the primary copies.
const REFRESH_INTERVAL: Duration = Duration::from_millis(500);

/// Tracks the newest change on each shard with primary copies, and how far the other copies are.
#[derive(Debug)]
pub struct Copies {
    store: Arc<CatalogStore>,
    sources: Mutex<BTreeMap<ShardId, Source>>,
    /// A catalog version, and its shards with primary copies.
    primaries: Mutex<(u64, Arc<BTreeSet<ShardId>>)>,
    /// In a delegate, the shard whose copies the gateway has checked. It reads no others.
    checked: Option<ShardId>,
}

/// A position of a primary copy is valid until one of these values changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Validity {
    changes: u64,
    /// Another gateway may have filled storage for a catalog version that it published.
    catalog_version: u64,
    epoch: Option<CopiesEpoch>,
}

/// A shard with primary copies.
#[derive(Debug, Default)]
struct Source {
    /// Counts transactions of this gateway that may have changed them.
    changes: u64,
    /// The newest change. `None` until the first query after startup, because writes acknowledged
    /// before a restart also count.
    newest: Option<(Validity, LogIndex)>,
    /// The log index that the copy on each other shard is known to have reached.
    reached: BTreeMap<ShardId, LogIndex>,
}

impl Copies {
    pub fn new(store: Arc<CatalogStore>) -> Copies {
        Copies { store, sources: Mutex::default(), primaries: Mutex::default(), checked: None }
    }

    pub(crate) fn of_delegate(store: Arc<CatalogStore>, shard: ShardId) -> Copies {
        Copies { checked: Some(shard), ..Copies::new(store) }
    }

    fn primaries(&self) -> Arc<BTreeSet<ShardId>> {
        let mut known = self.primaries.lock();
        if known.0 != self.store.version() {
            let catalog = self.store.current();
            let tables = catalog.linked_tables(Link::Reference);
            let primaries = tables.filter_map(|it| it.descriptor.primary_copy()).collect();
            *known = (catalog.version, Arc::new(primaries));
        }
        known.1.clone()
    }

    /// True if a position of a primary copy stays valid for later statements.
    fn caches(&self) -> bool {
        let cluster = self.store.cluster();
        cluster.copies_epoch().is_some() || !cluster.has_other_gateways()
    }

    /// Returns true if all copies on a shard may be read now. That usually needs no request.
    async fn are_current_on(&self, copy: ShardId) -> bool {
        if self.checked.is_some() {
            return self.checked == Some(copy);
        }
        for source in self.primaries().iter().filter(|it| **it != copy) {
            if !self.caches()
                || !matches!(
                    Box::pin(timeout(WRITER_WAIT, self.reach(*source, copy, Some(READER_WAIT))))
                        .await,
                    Ok(Ok(()))
                )
            {
                return false;
            }
        }
        true
    }

    /// Makes a commit visible to the readers of all copies, before it is acknowledged. Returns false
    /// if a gateway that this one cannot reach may miss it.
    pub(crate) async fn publish(&self, sources: &BTreeSet<ShardId>) -> bool {
        let cluster = self.store.cluster();
        if !cluster.has_shard_processes() {
            return true;
        }
        let (catalog, members) = (self.store.current(), cluster.members());
        let mut pairs = BTreeSet::new();
        for table in catalog.linked_tables(Link::Reference).map(|it| &it.descriptor) {
            let source = table.primary_copy().filter(|it| sources.contains(it));
            pairs.extend(
                source
                    .into_iter()
                    .flat_map(|it| table.shards().into_iter().map(move |copy| (it, copy))),
            );
        }
        let is_down = |shard: ShardId| {
            members.shards().any(|it| it.id == shard.0 && it.state == MemberState::Down)
        };
        let confirmed = async {
            for source in sources {
                self.required(*source).await.ok()?;
            }
            let confirmed = pairs.iter().map(async |&(source, copy)| {
                !is_down(copy) && self.reach(source, copy, Some(WRITER_WAIT)).await.is_ok()
            });
            join_all(confirmed).await.into_iter().all(|it| it).then_some(())
        };
        matches!(timeout(2 * WRITER_WAIT, confirmed).await, Ok(Some(())))
            || cluster.revoke_copy_leases().await
    }

    /// Keeps the positions of the primary copies known, so that no statement needs their shards.
    pub(crate) async fn refresh_periodically(copies: Weak<Copies>) {
        loop {
            let Some(copies) = copies.upgrade() else { return };
            if copies.store.cluster().copies_epoch().is_some() {
                let primaries = copies.primaries();
                let asked = primaries.iter().map(|it| timeout(COPY_WAIT_MAX, copies.required(*it)));
                // A statement that needs a position reports the error.
                join_all(asked).await;
            }
            drop(copies);
            tokio::time::sleep(REFRESH_INTERVAL).await;
        }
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
        if let Some(checked) = self.checked {
            return (checked == copy).then_some(LogIndex(0));
        }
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
        if self.checked.is_some() {
            let reason = "a delegate reads only the copies on its own shard".to_owned();
            return Err(ShardError::Unavailable { shard: copy, reason });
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
        if self.checked.is_some() {
            return Ok(LogIndex(0));
        }
        let cluster = self.store.cluster();
        let (catalog_version, epoch) = (self.store.version(), cluster.copies_epoch());
        let seen = {
            let mut sources = self.sources();
            let known = sources.entry(source).or_default();
            let now = Validity { changes: known.changes, catalog_version, epoch };
            let is_valid = |seen: Validity| match epoch {
                Some(_) => seen == now,
                None => Validity { epoch, ..seen } == now && !cluster.has_other_gateways(),
            };
            match known.newest {
                Some((seen, newest)) if is_valid(seen) => return Ok(newest),
                Some((seen, _)) if seen.epoch != epoch => known.reached.clear(),
                Some(_) | None => {}
            }
            now
        };
        let newest = cluster.newest_reference_change(source).await?;
        let mut sources = self.sources();
        let known = sources.entry(source).or_default();
        let age = |it: Validity| (it.changes, it.catalog_version);
        if known.newest.is_none_or(|(known, _)| age(known) <= age(seen)) {
            known.newest = Some((seen, newest));
        }
        Ok(newest)
    }

    fn client(&self, shard: ShardId) -> Result<Arc<dyn ShardClient>, ShardError> {
        self.store.cluster().shards.client(shard)
    }
}

/// Returns the shard on which a statement reads this reference table, if not the primary copy. It
/// prefers a shard that the session uses anyway. The members may still show a `failed` shard as up.
pub(crate) async fn nearest_copy(
    reads: &Reads<'_>,
    table: &TableDescriptor,
    failed: &[ShardId],
) -> Option<ShardId> {
    let (Placement::Reference(all), copies) = (&table.placement, &reads.gateway.copies) else {
        return None;
    };
    let cluster = reads.gateway.store.cluster();
    if copies.checked.is_some() || !cluster.has_shard_processes() {
        return copies.checked.filter(|it| all.contains(it) && !failed.contains(it));
    }
    let late = late_snapshots(reads);
    if late.is_none() && (reads_primary_only(reads) || reads.read_base().any_replica)
        || !copies.caches()
    {
        return None;
    }
    let members = cluster.members();
    let is_up = |shard: &ShardId| {
        all.contains(shard)
            && !failed.contains(shard)
            && members.shards().any(|it| it.id == shard.0 && it.state == MemberState::Up)
    };
    let touched = reads.transaction.into_iter().flat_map(|it| it.touched().iter().copied());
    let touched = late.and_then(LateSnapshots::nearest).into_iter().chain(touched);
    let spread = all.iter().copied().cycle().skip(reads.functions.process_id as usize % all.len());
    let near = touched.chain(reads.functions.last_shard()).chain(spread.take(all.len()));
    let copy = near.into_iter().find(is_up).filter(|it| Some(*it) != table.primary_copy())?;
    may_read_copies(reads, copy).await.then_some(copy)
}

/// Returns the transaction's snapshots, if they can show another copy than the primary one.
pub(crate) fn late_snapshots<'s>(reads: &Reads<'s>) -> Option<&'s LateSnapshots> {
    let is_plain = reads.ddl.is_none() && reads.transaction?.references().is_empty();
    reads.snapshot()?.late.as_deref().filter(|_| is_plain)
}

/// True if a statement may read all reference tables on a shard.
pub(crate) async fn may_read_copies(reads: &Reads<'_>, copy: ShardId) -> bool {
    let copies = &reads.gateway.copies;
    if reads.snapshot().is_none() || copies.checked.is_some() {
        return copies.are_current_on(copy).await;
    }
    for source in copies.primaries().iter().filter(|it| **it != copy) {
        let Some(late) = late_snapshots(reads).filter(|_| copies.caches()) else { return false };
        let Ok(Ok(required)) = Box::pin(timeout(WRITER_WAIT, copies.required(*source))).await
        else {
            return false;
        };
        if !late.take_copy(copy, *source, required).await {
            return false;
        }
    }
    true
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
