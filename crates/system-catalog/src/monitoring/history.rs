//! Samples the load of a gateway and of the shards, for `cortex.load_history` and the console.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use cortex_cluster::clock::now_micros;
use cortex_shard_api::{ShardId, histogram::Histogram, ids::Term, usage::StorageUsage};
use tokio::time::{Instant, sleep};

use super::{Monitoring, cluster::ask_shards};

const INTERVAL: Duration = Duration::from_secs(15);

/// Six hours of samples, about 130 kB.
const SAMPLES_MAX: usize = 1440;

/// The load during one interval. Rates are per second.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    pub micros: i64,
    pub statements: f64,
    pub errors: f64,
    pub median: Option<Duration>,
    pub p99: Option<Duration>,
    pub rows_read: f64,
    pub rows_written: f64,
    pub n_sessions: u64,
    pub n_active: u64,
}

#[derive(Default)]
struct Counters {
    statements: u64,
    errors: u64,
    times: Histogram,
    /// Each replica counts for itself, so only the counters of one term are comparable.
    shards: BTreeMap<ShardId, (Term, StorageUsage)>,
}

impl Counters {
    async fn read(monitoring: &Monitoring) -> Counters {
        let (store, totals) = (&monitoring.store, &monitoring.totals);
        let shards = ask_shards(store, store.data_shards(), |shard| async move {
            Ok((shard.replica_status().await?.term, shard.usage().await?.total))
        });
        Counters {
            shards: shards.await,
            statements: totals.statements.iter().map(|it| it.total()).sum(),
            errors: totals.errors.lock().values().sum(),
            times: totals.times.read(),
        }
    }

    fn rows_since(&self, before: &Counters, count: fn(&StorageUsage) -> u64) -> u64 {
        let increases = self.shards.iter().filter_map(|(shard, (term, usage))| {
            let (_, old) = before.shards.get(shard).filter(|it| it.0 == *term)?;
            count(usage).checked_sub(count(old))
        });
        increases.sum()
    }
}

impl Monitoring {
    /// Starts a task that samples the load for as long as the gateway exists.
    pub fn record_history(self: &Arc<Monitoring>) {
        let monitoring = Arc::downgrade(self);
        tokio::spawn(async move {
            let mut previous: Option<(Instant, Counters)> = None;
            while let Some(monitoring) = monitoring.upgrade() {
                let counters = Counters::read(&monitoring).await;
                if let Some((time, before)) = &previous {
                    monitoring.add_load(before, &counters, time.elapsed());
                }
                previous = Some((Instant::now(), counters));
                drop(monitoring);
                sleep(INTERVAL).await;
            }
        });
    }

    fn add_load(&self, before: &Counters, now: &Counters, elapsed: Duration) {
        let rate = |increase: u64| increase as f64 / elapsed.as_secs_f64();
        let (times, sessions) = (now.times.since(&before.times), self.sessions());
        let mut history = self.history.lock();
        if history.len() == SAMPLES_MAX {
            history.pop_front();
        }
        history.push_back(Load {
            micros: now_micros(),
            statements: rate(now.statements.saturating_sub(before.statements)),
            errors: rate(now.errors.saturating_sub(before.errors)),
            median: times.quantile(0.5),
            p99: times.quantile(0.99),
            rows_read: rate(now.rows_since(before, |it| it.full_scan_rows + it.key_scan_rows)),
            rows_written: rate(now.rows_since(before, |it| it.inserted + it.updated + it.deleted)),
            n_sessions: sessions.len() as u64,
            n_active: sessions.iter().filter(|it| it.state == "active").count() as u64,
        });
    }
}
