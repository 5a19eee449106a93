//! The sweeper: deletes expired rows in the background to reclaim their space.
//!
//! Each shard runs one task. A shard has no catalog, so gateways send it the tables
//! (`ShardClient::expiry`). The task finds rows through the expiry index (`due`) and deletes them
//! in small separate transactions (`write::sweep`). Like any transaction, these are logged, reach
//! reference copies and indexes, and are rejected if the table has changed or its rows have moved.
//! No result depends on the sweeper, because readers skip expired rows themselves.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use cortex_shard_api::{ShardError, TableDescriptor};
use tokio::task::JoinHandle;

use super::due::{self, Due, earlier};
use crate::{now_micros, shard::Shard, txn::snapshot::ReadView, write};

/// Rows are deleted this long after they expire. Gateways decide expiry by their own clocks, so a
/// gateway whose clock lags by less never sees a row vanish early. Statements that saw a row just
/// before its expiry can still change it.
const DELAY: Duration = Duration::from_secs(5);

/// Rows found at a time: they are deleted in one transaction, whose locks are held for some milliseconds.
const BATCH_ROWS: usize = 512;

/// Between two rounds. Looking for expired rows takes at most the `LOOK_SHARE`th part of the time, however many tables there are.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);
const LOOK_SHARE: u32 = 50;

/// Handle of a shard's sweeper task. Dropping it stops the task.
#[derive(Debug)]
pub struct Sweeper(JoinHandle<()>);

impl Drop for Sweeper {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Shard {
    /// Starts deleting expired rows in the background. Start only one sweeper per shard.
    pub fn sweep(self: &Arc<Shard>) -> Sweeper {
        let shard = self.clone();
        Sweeper(tokio::spawn(async move {
            while !shard.is_closed() {
                let now = shard.core.expiring.agreed(now_micros());
                let looked = shard.sweep_once(now - DELAY.as_micros() as i64).await;
                let pause = (looked * LOOK_SHARE).clamp(PAUSE_MIN, PAUSE_MAX);
                tokio::time::sleep(pause).await;
            }
        }))
    }

    /// One round over all tables: deletes what has expired by a moment. Returns how long it took to find that.
    pub(crate) async fn sweep_once(&self, at_micros: i64) -> Duration {
        let mut looked = Duration::ZERO;
        if self.core.check_writable().is_err() {
            return looked;
        }
        for table in self.core.expiring.current() {
            let is_written_here = table.primary_copy().is_none_or(|shard| shard == self.core.id);
            if !is_written_here {
                continue;
            }
            match self.sweep_table(&table, at_micros, &mut looked).await {
                Ok(()) => self.core.expiring.note(&table, |known| known.is_failing = false),
                Err(ShardError::StaleEpoch { .. } | ShardError::Conflict { .. }) => {
                    self.core.expiring.note(&table, |known| known.stale = Some(Instant::now()));
                }
                // A schema change has locked the table, or the leader has no lease.
                Err(ShardError::LockNotAvailable { .. } | ShardError::NotLeader { .. }) => {}
                Err(error) => self.core.expiring.note(&table, |known| {
                    if !known.is_failing {
                        tracing::warn!(
                            shard = %self.core.id,
                            table = %table.qualified_name(),
                            %error,
                            "could not delete expired rows; will retry"
                        );
                    }
                    known.is_failing = true;
                }),
            }
        }
        looked
    }

    async fn sweep_table(
        &self,
        table: &Arc<TableDescriptor>,
        at_micros: i64,
        looked: &mut Duration,
    ) -> Result<(), ShardError> {
        let (mut from, mut earliest) = (None, None);
        loop {
            let begun = Instant::now();
            let due = self.find_due(table, at_micros, from).await?;
            *looked += begun.elapsed();
            earliest = earlier(earliest, due.earliest_micros);
            let mut rows = &due.rows[..];
            while !rows.is_empty() {
                let begun = Instant::now();
                let swept = write::sweep(self, table, rows, at_micros).await?;
                rows = &rows[swept.n_seen..];
                earliest = earlier(earliest, swept.left_micros);
                self.core.expiring.note(table, |known| known.status.rows_swept += swept.n_rows);
                // Leave half of the time to other work.
                tokio::time::sleep(begun.elapsed()).await;
            }
            from = due.next;
            if from.is_none() {
                break;
            }
        }
        self.core.expiring.note(table, |known| {
            known.status.swept_micros = Some(now_micros());
            known.status.earliest_micros = earliest;
        });
        Ok(())
    }

    /// Reading may take long where many rows have been deleted: their entries go with the next compactions.
    async fn find_due(
        &self,
        table: &Arc<TableDescriptor>,
        at_micros: i64,
        from: Option<Bytes>,
    ) -> Result<Due, ShardError> {
        let Some(index) = table.expiry_index().cloned() else { return Ok(Due::default()) };
        let view = ReadView::of_state(self.core.published.load_full());
        self.check_version(&view, table)?;
        let (table, shard) = (table.clone(), self.core.id);
        let find = move || due::find(&view, &table, &index, shard, at_micros, (from, BATCH_ROWS));
        crate::blocking(find).await.map_err(|_| self.stopped())?
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::expiry::tables::ExpiringTables;

    #[test]
    fn a_clock_that_jumps_ahead_deletes_nothing_early() {
        const DAY: i64 = 86_400_000_000;
        let tables = ExpiringTables::default();
        let now = now_micros();
        assert_eq!(tables.agreed(now), now);
        tables.tell(&[Arc::new(crate::tests::table(100))]);
        tables.hear(now);
        let agreed = tables.agreed(now + DAY);
        assert!((now..now + DAY / 2).contains(&agreed), "{agreed}");
        assert_eq!(tables.agreed(now - DAY), now - DAY);
    }
}
