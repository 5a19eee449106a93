//! Locks or tests the rows that subqueries have recorded in one run of their statement.

use std::{collections::HashSet, mem::take};

use arrow::record_batch::RecordBatch;
use cortex_errors::PgError;
use cortex_planner::query::{LockWait, Locking, locked_per_row::Recorded};
use cortex_shard_api::{
    client::{Key, LockRowsRequest, LockedRow},
    cross_shard,
};

use super::{
    lock_requests::{by_shard, by_table, request_table_locks},
    locking::{lock_targets, targets},
};
use crate::session::Session;

/// After so many skipped rows, testing all candidates is cheaper than a run for each further one.
const SKIPS_BEFORE_PROBE: usize = 3;

/// Keys in one round of tests.
const PROBES_MAX: usize = 8_192;

/// Returns whether further rows are skipped now, or `None` if a row has changed. `outer` has the
/// locks that the statement takes on its result, `found`.
pub(super) async fn lock_recorded(
    session: &mut Session,
    Recorded { rows, counted, candidates }: &Recorded,
    outer: &[Locking],
    found: &[RecordBatch],
    rechecks: bool,
) -> Result<Option<bool>, PgError> {
    let mut returned = take(&mut *rows.returned.lock());
    for locking in outer.iter().filter(|it| rows.is_for(it)) {
        for batch in found {
            returned.extend(targets(locking, batch)?.into_iter().map(|it| (it.1, it.2)));
        }
    }
    let mut counted = take(&mut *counted.lock());
    counted.retain(|key| !returned.contains_key(key));
    let mut skipped = held(session, &rows.locking, counted).await?;
    // Otherwise the next run returns other rows.
    if skipped.is_empty() {
        let all =
            Vec::from_iter(returned.iter().enumerate().map(|(at, it)| (at, it.0.clone(), *it.1)));
        let locked = lock_targets(session, &rows.locking, all, returned.len(), rechecks).await?;
        let Some(locked) = locked else { return Ok(None) };
        skipped.extend(returned.into_keys().zip(locked).filter(|it| !it.1).map(|it| it.0));
    }
    let others = candidates.lock().take().filter(|_| !skipped.is_empty());
    skipped.extend(held(session, &rows.locking, others.unwrap_or_default()).await?);
    let mut all = rows.skipped.lock();
    let n_before = all.len();
    all.extend(skipped);
    *candidates.lock() = (all.len() >= SKIPS_BEFORE_PROBE).then(HashSet::new);
    Ok(Some(all.len() > n_before))
}

/// Returns those of the rows that SKIP LOCKED would skip, and locks none.
async fn held(
    session: &mut Session,
    locking: &Locking,
    keys: HashSet<Key>,
) -> Result<Vec<Key>, PgError> {
    let mut held = Vec::new();
    if locking.wait != LockWait::SkipLocked || !session.gateway.supports(cross_shard::SINCE) {
        return Ok(held);
    }
    for keys in Vec::from_iter(keys).chunks(PROBES_MAX) {
        let probes =
            keys.iter().enumerate().map(|it| (it.0, it.1.clone(), LockRowsRequest::UNSEEN));
        let stored = by_table(|key| locking.table.storing_member(key), probes.collect());
        for (shard, tables, positions) in by_shard(stored, locking.strength) {
            let outcomes = request_table_locks(session, shard, tables, locking.wait).await?;
            let busy = outcomes.into_iter().zip(positions);
            held.extend(
                busy.filter(|it| !matches!(it.0, LockedRow::Changed)).map(|it| keys[it.1].clone()),
            );
        }
    }
    Ok(held)
}
