//! Locks many tables at once for a schema change, beside running transactions.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use cortex_cluster::catalog::objects;
use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{
    Oid, ShardId, TableDescriptor,
    client::{RequestContext, TableLock},
};

use crate::{
    ddl::{
        begin_schema_change,
        online_index::{LOCK_WAIT_MAX, LOCK_WAIT_MIN},
    },
    session::Session,
};

/// Each lock may take this long after the time for all of them has passed.
const LATE_WAIT: Duration = Duration::from_millis(2);

/// True if a lock was not granted.
pub(super) fn is_busy(error: &PgError) -> bool {
    [SqlState::LOCK_NOT_AVAILABLE, SqlState::DEADLOCK_DETECTED].contains(&error.code)
}

/// Locks tables for a schema change. Outside a transaction block, it gives way to transactions
/// that lock them in another order, and tries again.
pub(crate) async fn lock_together(
    session: &mut Session,
    mut tables: Vec<Arc<TableDescriptor>>,
) -> Result<(), PgError> {
    let is_alone = session.is_alone_in_transaction();
    let (limit, begun, mut wait) = (session.settings.lock_timeout(), Instant::now(), LOCK_WAIT_MIN);
    loop {
        let timeout = if is_alone { Some(wait) } else { limit };
        let Err(error) = lock_all(session, &mut tables, timeout).await else { return Ok(()) };
        if !is_alone || !is_busy(&error) || limit.is_some_and(|it| begun.elapsed() >= it) {
            return Err(error);
        }
        session.rollback().await;
        tokio::time::sleep(wait).await;
        wait = LOCK_WAIT_MAX.min(2 * wait);
    }
}

/// Takes each kind of lock on all tables before the next kind, so that few transactions can begin
/// in between. A table that is not granted becomes the first for the next attempt, because its
/// writers probably wait for an earlier one.
pub(super) async fn lock_all(
    session: &mut Session,
    tables: &mut [Arc<TableDescriptor>],
    timeout: Option<Duration>,
) -> Result<(), PgError> {
    let (txn, store) = (session.ensure_transaction().id, session.gateway.store.clone());
    store.await_news_of_readers().await;
    begin_schema_change(session).await?;
    let mut last = 0;
    let locked = async {
        for (at, table) in tables.iter().enumerate() {
            last = at;
            let (advisory, deadlocks) = (session.advisory(), &session.gateway.deadlocks);
            let granted = advisory.lock_object(objects::table(table.oid), timeout);
            if TableLock::gives_way(timeout) {
                granted.await?;
            } else {
                deadlocks.watch_table(store.locks().announcing(txn, table.oid, granted)).await?;
            }
        }
        // Writers wait from here on, so the timeout applies to all remaining locks together.
        let begun = Instant::now();
        let left = || timeout.map(|it| it.saturating_sub(begun.elapsed()).max(LATE_WAIT));
        for (at, table) in tables.iter().enumerate() {
            last = at;
            session
                .gateway
                .deadlocks
                .lock_table(txn, table.oid, TableLock::Exclusive, left())
                .await?;
        }
        for (at, table) in tables.iter().enumerate() {
            last = at;
            for shard in table.written_shards() {
                lock_on_shard(session, (shard, table.oid), left()).await?;
            }
        }
        Ok(())
    };
    locked.await.inspect_err(|_| tables[..=last].rotate_right(1))
}

pub(crate) async fn lock_on_shard(
    session: &mut Session,
    (shard, table): (ShardId, Oid),
    lock_timeout: Option<Duration>,
) -> Result<(), PgError> {
    let (client, base) = (session.gateway.store.led_shard(shard).await?, session.request_base());
    let transaction = session.ensure_transaction();
    transaction.touch(shard);
    let context =
        RequestContext { txn: Some(transaction.id), mark: transaction.mark, lock_timeout, ..base };
    Ok(client.lock_table(&context, table, TableLock::Exclusive).await?)
}
