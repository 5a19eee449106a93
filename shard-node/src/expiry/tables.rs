//! The shard's tables with a TTL, as reported by gateways, and the time reported by statements.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use cortex_shard_api::{Oid, TableDescriptor, expiry::ExpiryStatus};
use parking_lot::Mutex;

/// A changed or dropped table is remembered this long, because a gateway may still send its new
/// version.
const STALE_KEPT: Duration = Duration::from_secs(600);

/// The sweeper's state for a table.
pub(super) struct SweepState {
    pub table: Arc<TableDescriptor>,
    /// The time since which this version of the table has been rejected as stale.
    pub stale: Option<Instant>,
    /// True if the last round failed and the failure was logged.
    pub is_failing: bool,
    pub status: ExpiryStatus,
}

/// The shard's tables with a TTL, and the current time according to gateways.
#[derive(Default)]
pub(crate) struct ExpiringTables {
    tables: Mutex<BTreeMap<Oid, SweepState>>,
    clock: Clock,
}

/// The time that statements use for expiry, sent with each statement. Between statements it
/// advances by the monotonic clock.
#[derive(Default)]
struct Clock {
    is_wanted: AtomicBool,
    heard: Mutex<Option<(i64, Instant)>>,
}

impl ExpiringTables {
    /// Registers tables, and returns the sweeper's progress on them.
    pub(crate) fn tell(&self, tables: &[Arc<TableDescriptor>]) -> Vec<ExpiryStatus> {
        self.clock.is_wanted.fetch_or(!tables.is_empty(), Ordering::Relaxed);
        let mut known = self.tables.lock();
        known.retain(|_, it| it.stale.is_none_or(|since| since.elapsed() < STALE_KEPT));
        let tell = |table: &Arc<TableDescriptor>| {
            let new = || SweepState {
                table: table.clone(),
                stale: None,
                is_failing: false,
                status: ExpiryStatus::default(),
            };
            let it = known.entry(table.oid).or_insert_with(new);
            // Gateways learn of changes one after the other.
            if (table.version, table.epoch()) >= (it.table.version, it.table.epoch()) {
                it.table = table.clone();
                it.stale = None;
            }
            it.status
        };
        tables.iter().map(tell).collect()
    }

    /// Records the time of a statement.
    pub(crate) fn hear(&self, statement_micros: i64) {
        if statement_micros > 0 && self.clock.is_wanted.load(Ordering::Relaxed) {
            *self.clock.heard.lock() = Some((statement_micros, Instant::now()));
        }
    }

    /// Returns the time up to which rows may be deleted. A local clock that jumped ahead must not
    /// delete rows that every statement still sees.
    pub(super) fn agreed(&self, own_micros: i64) -> i64 {
        let heard = *self.clock.heard.lock();
        let heard = heard.map(|(micros, at)| micros + at.elapsed().as_micros() as i64);
        heard.map_or(own_micros, |heard| heard.min(own_micros))
    }

    pub(super) fn current(&self) -> Vec<Arc<TableDescriptor>> {
        let known = self.tables.lock();
        known.values().filter(|it| it.stale.is_none()).map(|it| it.table.clone()).collect()
    }

    pub(super) fn note(&self, table: &TableDescriptor, change: impl FnOnce(&mut SweepState)) {
        if let Some(known) = self.tables.lock().get_mut(&table.oid) {
            change(known);
        }
    }
}
