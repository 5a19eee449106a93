//! Ends a placement change: pauses the writers, copies their last rows, and publishes the tables.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use cortex_errors::PgError;
use cortex_planner::bind::ddl::{DdlCommand, Place, plan::moved_tables};
use cortex_session_api::statement::Notice;
use cortex_shard_api::TableDescriptor;

use super::{
    copier::{Copier, restart},
    shadow::layout,
};
use crate::{
    ddl::{
        change_schema,
        online_index::{LOCK_WAIT_MIN, PAUSE_FACTOR},
        table_locks::{is_busy, lock_all, lock_on_shard},
    },
    session::Session,
};

/// Limit on the wait for open transactions in one attempt. New writers wait behind it.
const LOCK_WAIT_MAX: Duration = Duration::from_millis(400);

/// An attempt ends if the writers' last rows take longer to copy.
const DRAIN_MAX: Duration = Duration::from_millis(100);

/// Repeats the attempts up to `lock_timeout`. `locked` has the tables that the plan locks.
pub(super) async fn cut_over(
    session: &mut Session,
    copier: &mut Copier,
    mut locked: Vec<Arc<TableDescriptor>>,
) -> Result<Result<Vec<Notice>, PgError>, PgError> {
    let (limit, mut begun, mut wait) = (session.settings.lock_timeout(), None, LOCK_WAIT_MIN);
    loop {
        catch_up(session, copier).await?;
        if !std::mem::replace(&mut copier.change.is_waiting, true) {
            copier.save().await?;
        }
        let begun = *begun.get_or_insert_with(Instant::now);
        match attempt(session, copier, &mut locked, wait).await {
            Ok(Some(notices)) => return Ok(Ok(notices)),
            Ok(None) => {}
            Err(error) if !is_busy(&error) => return Err(error),
            Err(error) if limit.is_some_and(|it| begun.elapsed() >= it) => return Ok(Err(error)),
            Err(_) => {}
        }
        session.rollback().await;
        tokio::time::sleep(PAUSE_FACTOR * wait).await;
        wait = LOCK_WAIT_MAX.min(2 * wait);
    }
}

/// Follows the logs until the rounds are short, or no longer get shorter.
async fn catch_up(session: &Session, copier: &mut Copier) -> Result<(), PgError> {
    for table in copier.shadows.iter().map(|it| &it.to) {
        let Some(primary) = table.primary_copy() else { continue };
        // Readers would otherwise wait for the other copies after the cutover.
        session.gateway.copies.changed(primary);
        for shard in table.shards() {
            session.gateway.copies.reach(primary, shard, None).await?;
        }
    }
    let mut last = Duration::MAX;
    loop {
        let begun = Instant::now();
        let has_caught_up = copier.keep_up().await?;
        let took = begun.elapsed();
        if has_caught_up && (took < DRAIN_MAX / 2 || took >= last) {
            return Ok(());
        }
        last = took;
    }
}

/// Returns `None` if too many rows were left to copy.
async fn attempt(
    session: &mut Session,
    copier: &mut Copier,
    locked: &mut [Arc<TableDescriptor>],
    wait: Duration,
) -> Result<Option<Vec<Notice>>, PgError> {
    session.ensure_transaction();
    session.settings.set("lock_timeout", Some(&wait.as_millis().to_string()), true)?;
    lock_all(session, locked, Some(wait)).await?;
    // A target that changes its leader from here on loses the transaction, which then cannot commit.
    let targets = copier
        .shadows
        .iter()
        .flat_map(|it| it.to.written_shards().into_iter().map(|shard| (shard, it.to.oid)));
    for (shard, table) in BTreeMap::from_iter(targets) {
        lock_on_shard(session, (shard, table), Some(wait)).await?;
    }
    if !copier.follow(DRAIN_MAX).await? {
        return Ok(None);
    }
    copier.confirm().await?;
    let (change, copies) = (&copier.change, &copier.change.tables);
    let filled = Some(copies.iter().map(|it| (it.table, it.storages.clone())).collect());
    let command = DdlCommand::Place(Place { tables: change.requests.clone(), filled });
    let outcome = change_schema(session, &command).await?;
    let ddl = session
        .ddl
        .as_mut()
        .ok_or_else(|| PgError::internal("a schema change without its transaction"))?;
    let moved = moved_tables(ddl.base(), ddl.catalog());
    let planned = moved.iter().map(|[from, to]| (to.storage, layout(from, to)));
    if !planned.eq(copies.iter().map(|it| (it.storages[0], it.layout))) {
        return Err(restart("a table or a shard map has changed".to_owned()));
    }
    ddl.publish_together(change.deletion());
    session.commit().await?;
    Ok(Some(outcome.notices))
}
