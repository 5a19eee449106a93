//! The gateway's cache of table statistics (docs/statistics.md).
//!
//! A statement uses the cached statistics, and starts a background refresh if one is due. A table
//! that no statement uses for planning is therefore never sampled.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU32, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use cortex_cluster::{Shards, clock::now_micros};
use cortex_errors::{PgError, SqlState};
use cortex_planner::statistics::TableStatistics;
use cortex_shard_api::{
    ShardId, StorageId, TableDescriptor,
    statistics::{STATISTICS_SINCE, SampleRequest, TableSample},
    version::is_spoken_by_all,
};
use futures::future::try_join_all;
use parking_lot::Mutex;

/// Time between two checks of a table. It doubles while the shards report no change.
const CHECK_MICROS_MIN: i64 = 1_000_000;
const CHECK_MICROS_MAX: i64 = 30_000_000;

/// Time limit of a refresh. A shard may have to sample other tables first.
const REFRESH_TIME_MAX: Duration = Duration::from_secs(60);

/// Limits of the cache. The entries that were checked least recently are evicted.
const ENTRIES_MAX: usize = 4_096;
const BYTES_MAX: usize = 64 << 20;

/// Cache of table statistics, keyed by storage ID.
#[derive(Debug)]
pub struct StatisticsCache {
    shards: Shards,
    only: Option<ShardId>,
    entries: Mutex<BTreeMap<StorageId, Arc<Entry>>>,
}

/// The statistics of one table. Plans hold it, so that an execution takes no lock of the cache.
#[derive(Debug, Default)]
pub struct Entry {
    /// The statistics that plans use. They are replaced only by a material change or by ANALYZE.
    planned: Mutex<Option<Arc<TableStatistics>>>,
    /// Counts the changes of `planned`.
    generation: AtomicU64,
    /// Time of the next check.
    due_micros: AtomicI64,
    /// The newest table version that has been checked.
    version: AtomicU32,
    size: AtomicUsize,
    /// Locked during a refresh.
    fetched: tokio::sync::Mutex<Fetched>,
}

/// The result of the last refresh.
#[derive(Debug, Default)]
struct Fetched {
    statistics: Arc<TableStatistics>,
    sample_ids: BTreeMap<ShardId, u64>,
    check_micros: i64,
}

impl Entry {
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    pub fn planned(&self) -> Option<Arc<TableStatistics>> {
        self.planned.lock().clone()
    }

    /// Returns true for exactly one caller once a check is due.
    fn claim_check(&self, table: &TableDescriptor, now: i64) -> bool {
        let due = self.due_micros.load(Ordering::Relaxed);
        // A time far in the future means that the clock has been set back.
        let is_due = !(due - 2 * CHECK_MICROS_MAX..due).contains(&now)
            || self.version.load(Ordering::Relaxed) < table.version;
        let (next, order) = (now + CHECK_MICROS_MAX, Ordering::Relaxed);
        if !is_due || self.due_micros.compare_exchange(due, next, order, order).is_err() {
            return false;
        }
        self.version.fetch_max(table.version, order);
        true
    }
}

impl StatisticsCache {
    pub fn new(shards: Shards) -> Arc<StatisticsCache> {
        Arc::new(StatisticsCache { shards, only: None, entries: Mutex::default() })
    }

    /// Creates a cache that describes only the rows on one shard.
    #[doc(hidden)]
    pub fn of_shard(shard: Arc<dyn cortex_shard_api::client::ShardClient>) -> Arc<StatisticsCache> {
        let (only, shards) = (Some(shard.id()), Shards::new([shard]));
        Arc::new(StatisticsCache { shards, only, entries: Mutex::default() })
    }

    pub fn entry(&self, table: &TableDescriptor) -> Arc<Entry> {
        self.entries.lock().entry(table.storage).or_default().clone()
    }

    /// Returns the statistics for a plan without waiting, and starts a refresh if one is due.
    pub fn for_plan(
        self: &Arc<Self>,
        table: &Arc<TableDescriptor>,
        now: i64,
    ) -> Option<Arc<TableStatistics>> {
        let entry = self.entry(table);
        self.check(&entry, table, now);
        entry.planned()
    }

    /// Starts a refresh in the background if one is due. `now` is in microseconds since 1970.
    pub fn check(self: &Arc<Self>, entry: &Arc<Entry>, table: &Arc<TableDescriptor>, now: i64) {
        if !entry.claim_check(table, now) {
            return;
        }
        let (cache, entry, table) = (self.clone(), entry.clone(), table.clone());
        tokio::spawn(async move {
            // Skip the refresh if another one is in progress.
            if entry.fetched.try_lock().is_ok()
                && let Err(error) = cache.refresh_entry(&entry, &table, false).await
            {
                tracing::debug!(%error, table = table.name, "could not refresh statistics");
            }
        });
    }

    /// Returns current statistics. With `is_forced` every shard reads a new sample, and all plans
    /// of the table are compiled again.
    pub async fn refresh(
        &self,
        table: &Arc<TableDescriptor>,
        is_forced: bool,
    ) -> Result<Arc<TableStatistics>, PgError> {
        self.refresh_entry(&self.entry(table), table, is_forced).await
    }

    async fn refresh_entry(
        &self,
        entry: &Entry,
        table: &Arc<TableDescriptor>,
        is_forced: bool,
    ) -> Result<Arc<TableStatistics>, PgError> {
        let refresh = async {
            let mut fetched = entry.fetched.lock().await;
            let updated = self.update(&mut fetched, table, is_forced).await;
            let pause = if matches!(updated, Ok(true)) { 0 } else { 2 * fetched.check_micros };
            fetched.check_micros = pause.clamp(CHECK_MICROS_MIN, CHECK_MICROS_MAX);
            entry.due_micros.store(now_micros() + fetched.check_micros, Ordering::Relaxed);
            entry.version.fetch_max(table.version, Ordering::Relaxed);
            let new = fetched.statistics.clone();
            if updated? && (is_forced || entry.planned().is_none_or(|it| it.differs_from(&new))) {
                *entry.planned.lock() = Some(new.clone());
                entry.generation.fetch_add(1, Ordering::Release);
            }
            entry.size.store(2 * new.size(), Ordering::Relaxed);
            Ok(new)
        };
        let refreshed = tokio::time::timeout(REFRESH_TIME_MAX, refresh).await;
        self.evict();
        let late = || PgError::new(SqlState::QUERY_CANCELED, "a shard did not answer in time");
        refreshed.unwrap_or_else(|_| Err(late()))
    }

    /// Returns true if a shard has a new sample.
    async fn update(
        &self,
        fetched: &mut Fetched,
        table: &Arc<TableDescriptor>,
        is_forced: bool,
    ) -> Result<bool, PgError> {
        if !is_spoken_by_all(STATISTICS_SINCE) {
            let message = "statistics need all processes of the cluster to run this release";
            return Err(PgError::unsupported(message, "Finish the upgrade."));
        }
        let shards = self.only.map_or_else(|| table.written_shards(), |only| vec![only]);
        let at_micros = now_micros();
        let known = |shard: &ShardId| fetched.sample_ids.get(shard).copied();
        let request = |shard| SampleRequest { is_forced, known: known(shard), at_micros };
        let answers = shards.iter().map(|shard| self.sample(*shard, table, request(shard)));
        let answers = try_join_all(answers).await?;
        if answers.iter().all(Option::is_none) && shards.len() == fetched.sample_ids.len() {
            return Ok(false);
        }
        // Only the merged statistics are cached, so the unchanged samples are needed again.
        let mut samples = Vec::new();
        for (shard, answer) in shards.iter().zip(answers) {
            let again = SampleRequest { at_micros, ..SampleRequest::default() };
            samples.push(match answer {
                Some(sample) => sample,
                None => self.sample(*shard, table, again).await?.unwrap_or_default(),
            });
        }
        let sample_ids = shards.into_iter().zip(samples.iter().map(|it| it.id)).collect();
        let table = table.clone();
        let merged = cortex_shard_node::blocking(move || TableStatistics::merge(&table, &samples));
        let merged = merged.await.map_err(|error| PgError::internal(error.to_string()))?;
        (fetched.statistics, fetched.sample_ids) = (Arc::new(merged), sample_ids);
        Ok(true)
    }

    async fn sample(
        &self,
        shard: ShardId,
        table: &Arc<TableDescriptor>,
        request: SampleRequest,
    ) -> Result<Option<TableSample>, PgError> {
        Ok(self.shards.get(shard)?.table_sample(table.clone(), request).await?)
    }

    fn evict(&self) {
        let mut entries = self.entries.lock();
        let size = |entry: &Arc<Entry>| entry.size.load(Ordering::Relaxed);
        let due = |entry: &Entry| entry.due_micros.load(Ordering::Relaxed);
        while (entries.len() > ENTRIES_MAX || entries.values().map(size).sum::<usize>() > BYTES_MAX)
            && let Some((&oldest, _)) = entries.iter().min_by_key(|(_, entry)| due(entry))
        {
            entries.remove(&oldest);
        }
    }
}
