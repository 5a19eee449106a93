//! Refreshes column caches in the background, so that the next scan has little to refresh.
//!
//! No result depends on this work: a scan refreshes every outdated segment that it reaches. So the
//! refresh yields to writers, and to readers of earlier states, which cannot use a newer segment.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use cortex_shard_api::{
    LogIndex, ShardError, StorageId,
    client::{Access, ScanSpec},
};

use super::{
    Budget, CopyScan,
    copy::{ColumnCopy, ScanDemand},
};
use crate::{core::Core, txn::snapshot::ReadView};

/// A cache is refreshed for this long after a scan. Dashboards query more often than that.
const FOLLOWED_FOR: Duration = Duration::from_secs(15 * 60);

/// A table without writes for this long is considered idle.
const QUIET: Duration = Duration::from_millis(100);

/// For tables that are being written, a shard spends at most 1/`BUSY_SHARE` of its time.
const BUSY_SHARE: u32 = 100;

/// State of the background refresh between rounds.
#[derive(Default)]
pub(crate) struct Upkeep {
    /// The time and state of each cache's last refresh.
    done: HashMap<StorageId, (Instant, LogIndex)>,
    /// Tables that are being written wait until then.
    pause_end: Option<Instant>,
}

impl Upkeep {
    /// Refreshes the caches that are due. `goes_on` is checked between segments.
    pub(crate) fn round(&mut self, core: &Core, goes_on: impl Fn() -> bool) {
        if !core.columns.config.has_upkeep || core.published.read_since().is_some() {
            return;
        }
        let copies = core.columns.copies.read().clone();
        self.done.retain(|storage, _| copies.contains_key(storage));
        let begun = Instant::now();
        let is_pausing = self.pause_end.is_some_and(|end| begun < end);
        for (storage, copy) in copies {
            let wanted = copy.wanted().filter(|wanted| self.is_due(&copy, wanted, is_pausing));
            let Some(wanted) = wanted else { continue };
            let view = ReadView::of_state(core.published.load_full());
            self.done.insert(storage, (Instant::now(), view.applied()));
            if let Err(error) = refresh(core, &copy, wanted, view, &goes_on) {
                // The table was altered, or the next scan hits the same error and reports it to its
                // client.
                tracing::debug!(
                    shard = %core.id,
                    %storage,
                    %error,
                    "could not refresh the column cache; the next scan refreshes it"
                );
            }
        }
        if !is_pausing {
            self.pause_end = Some(begun + begun.elapsed() * BUSY_SHARE);
        }
    }

    fn is_due(&self, copy: &ColumnCopy, wanted: &ScanDemand, is_pausing: bool) -> bool {
        let changes = copy.changes.lock();
        let has_news = |(when, as_of): &(Instant, LogIndex)| {
            changes.newest > *as_of || wanted.rest_since > Some(*when)
        };
        wanted.scanned.elapsed() < FOLLOWED_FOR
            && self.done.get(&copy.storage).is_none_or(has_news)
            && (!is_pausing || changes.received_at.elapsed() >= QUIET)
    }
}

/// Refreshes a cache to a state, like a scan whose rows are discarded.
pub(super) fn refresh(
    core: &Core,
    copy: &Arc<ColumnCopy>,
    wanted: ScanDemand,
    view: ReadView,
    goes_on: impl Fn() -> bool,
) -> Result<(), ShardError> {
    let ScanDemand { table, shape, columns, memory_bytes, rest_since, .. } = wanted;
    core.fences.check_view(core.id, view.applied(), &table)?;
    let budget = Budget { copies: core.columns.clone(), memory_bytes };
    let spec = ScanSpec {
        table,
        columns: columns.to_vec(),
        with_identity: false,
        access: Access::Full,
        limit: None,
        batch_rows: 0,
    };
    let mut scan = CopyScan::new(copy.clone(), shape, columns, budget, view, &spec, core.id);
    while goes_on() && scan.refresh_next(rest_since.is_some())? {}
    Ok(())
}
