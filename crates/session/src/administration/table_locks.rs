//! Locks many tables at once for a schema change, beside running transactions.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use cortex_cluster::catalog::objects;
use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{
    TableDescriptor,
    client::{RequestContext, TableLock},
};

use crate::{
    ddl::{
        begin_schema_change,
        online_index::{LOCK_WAIT_MAX, LOCK_WAIT_MIN},
    },
    session::Session,
};

/// Locks tables for a schema change. Outside a transaction block, it gives way to transactions
/// that lock them in another order, and tries again.
pub(super) async fn lock_together(
    session: &mut Session,
    mut tables: Vec<Arc<TableDescriptor>>,
) -> Result<(), PgError> {
    let is_alone = !session.in_any_block()
        && session.ddl.is_none()
        && session.transaction.as_ref().is_none_or(|it| it.mark == 0 && it.touched().is_empty());
    let (limit, begun, mut wait) = (session.settings.lock_timeout(), Instant::now(), LOCK_WAIT_MIN);
    loop {
        let timeout = if is_alone { Some(wait) } else { limit };
        let Err((at, error)) = lock_all(session, &tables, timeout).await else { return Ok(()) };
        let is_busy =
            [SqlState::LOCK_NOT_AVAILABLE, SqlState::DEADLOCK_DETECTED].contains(&error.code);
        if !is_alone || !is_busy || limit.is_some_and(|it| begun.elapsed() >= it) {
            return Err(error);
        }
        session.rollback().await;
        // Its writers probably wait for an earlier table.
        tables[..=at].rotate_right(1);
        tokio::time::sleep(wait).await;
        wait = LOCK_WAIT_MAX.min(2 * wait);
    }
}

/// Takes each kind of lock on all tables before the next kind, so that few transactions can begin
/// in between. An error has the position of its table.
async fn lock_all(
    session: &mut Session,
    tables: &[Arc<TableDescriptor>],
    timeout: Option<Duration>,
) -> Result<(), (usize, PgError)> {
    let (txn, store) = (session.ensure_transaction().id, session.gateway.store.clone());
    begin_schema_change(session).await.map_err(|error| (0, error))?;
    for (at, table) in tables.iter().enumerate() {
        let locked = session.advisory().lock_object(objects::table(table.oid), timeout).await;
        locked.map_err(|error| (at, error))?;
    }
    for (at, table) in tables.iter().enumerate() {
        let locked = store.locks().lock(txn, table.oid, TableLock::Exclusive, timeout).await;
        locked.map_err(|error| (at, error))?;
    }
    for (at, table) in tables.iter().enumerate() {
        for shard in table.written_shards() {
            let locked = async {
                let context = RequestContext {
                    lock_timeout: timeout,
                    ..session.scope().write_context(shard)?
                };
                Ok(store
                    .led_shard(shard)
                    .await?
                    .lock_table(&context, table.oid, TableLock::Exclusive)
                    .await?)
            };
            locked.await.map_err(|error| (at, error))?;
        }
    }
    Ok(())
}
