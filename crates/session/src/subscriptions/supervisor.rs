//! Runs the worker of each enabled subscription on one gateway, and restarts it after an error.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use cortex_cluster::subscriptions::{self, Changed, Definition, Failure};
use cortex_errors::{PgError, SqlState};
use cortex_shard_api::Oid;
use futures::{FutureExt, future::BoxFuture};
use tokio::time::{Instant, sleep, timeout};

use super::{ledger::Ledger, worker::Worker};
use crate::{session::shared::Gateway, sync::keep_syncing};

/// Interval between two searches for subscriptions without a worker.
const INTERVAL: Duration = Duration::from_secs(1);

/// The same while there is no subscription. The gateway that creates one starts its worker.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);

/// The pause before a restart doubles from the first value to the second, which PostgreSQL uses.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Runs until the gateway is dropped.
pub(crate) async fn supervise(gateway: Weak<Gateway>) {
    while let Some(gateway) = gateway.upgrade() {
        let mut changes = gateway.subscriptions_changed.subscribe();
        let is_idle = start_workers(&gateway).await == Some(0);
        drop(gateway);
        _ = timeout(if is_idle { IDLE_INTERVAL } else { INTERVAL }, changes.changed()).await;
    }
}

/// Starts the workers that no gateway runs. After an error, the next round does that. Returns the
/// number of subscriptions, if it is known.
async fn start_workers(gateway: &Arc<Gateway>) -> Option<usize> {
    if !gateway.supports(subscriptions::SINCE) || gateway.store.cluster().is_standby() {
        return None;
    }
    let all = subscriptions::definitions(&**gateway.store.meta()).await.ok()?;
    for &Definition { oid, ref sync, .. } in all.iter().filter(|it| it.is_enabled) {
        let lock = [subscriptions::worker_lock(oid)];
        if let Ok(Some(held)) = gateway.advisory.hold_objects(lock, Duration::ZERO).await {
            let work = match sync {
                Some(_) => keep_syncing(gateway.clone(), oid),
                None => keep_running(gateway.clone(), oid),
            };
            tokio::spawn(async move {
                work.await;
                drop(held);
            });
        }
    }
    Some(all.len())
}

/// True if a restart may succeed without any repair.
fn is_transient(error: &PgError) -> bool {
    error.is_stale
        || ["08", "40", "57", "58", "CX"].iter().any(|class| error.code.0.starts_with(class))
        || error.code == SqlState::LOCK_NOT_AVAILABLE
}

// A `dyn` future ends the recursion through the statements that a worker runs.
fn keep_running(gateway: Arc<Gateway>, oid: Oid) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let (mut pause, mut single_until) = (PAUSE_MIN, 0);
        while let Ok(Some(ledger)) = Ledger::read(gateway.store.clone(), oid).await {
            let (begun, applied) = (Instant::now(), ledger.stored.progress.applied);
            let (mut ledger, error, place) = Worker::run(&gateway, ledger, single_until).await;
            let Some(error) = error else { return };
            let name = ledger.stored.definition.name.clone();
            if ledger.is_replaced().await {
                // Another gateway may have the lock by now, so the next round asks for it again.
                // A disabled subscription still settles its last commit, while the shards exist.
                match Ledger::read(gateway.store.clone(), oid).await {
                    Ok(Some(now)) if !now.stored.definition.is_enabled => continue,
                    _ => return,
                }
            }
            if ledger.stored.progress.applied != applied || begun.elapsed() > PAUSE_MAX * 6 {
                pause = PAUSE_MIN;
            }
            if let Some(last) = place.lsns.last().filter(|_| place.lsns.len() > 1)
                && !is_transient(&error)
            {
                // Commits each transaction of the batch alone, to find the one that fails.
                single_until = *last;
                continue;
            }
            if is_transient(&error) && pause < PAUSE_MAX {
                tracing::debug!(subscription = name, %error, "restarting a subscription's worker");
            } else {
                tracing::warn!(subscription = name, %error, "a subscription's worker has stopped");
                let parts = [Some(&error.message), error.detail.as_ref(), error.hint.as_ref()];
                let parts = parts.into_iter().flatten().map(|it| it.trim_end_matches('.'));
                let failure = Failure {
                    code: error.code.0.to_owned(),
                    message: Vec::from_iter(parts).join(". "),
                    table: place.table,
                    lsn: place.lsns.first().copied().filter(|_| !is_transient(&error)),
                    is_in_copy: place.is_in_copy,
                };
                report(&mut ledger, failure, !is_transient(&error)).await;
                pause = PAUSE_MAX;
            }
            // ALTER SUBSCRIPTION ends the pause, because it may be the repair.
            if ledger.watching(sleep(pause).map(Ok), false).await.is_err() {
                return;
            }
            pause = PAUSE_MAX.min(pause * 2);
        }
    })
}

async fn report(ledger: &mut Ledger, failure: Failure, needs_repair: bool) {
    let (definition, progress) = (&mut ledger.stored.definition, &mut ledger.stored.progress);
    definition.is_enabled &= !(needs_repair && definition.disables_on_error);
    match failure.is_in_copy {
        true => progress.n_copy_errors += 1,
        false => progress.n_apply_errors += 1,
    }
    (progress.failure, progress.worker) = (Some(failure), None);
    if let Err(error) = ledger.save(Changed::All).await {
        tracing::debug!(%error, "could not save the error of a subscription");
    }
}
