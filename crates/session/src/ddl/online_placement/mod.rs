//! Changes the placement of tables while they are written (docs/adr/0047).
//!
//! The schema change is planned, but not run. `copier` fills the storage that the plan needs, and
//! follows the logs of the old shards. `cutover` then runs the schema change, which takes over that
//! storage. A record in the meta shard has the progress, so that `resume` continues after a crash.

mod copier;
mod cutover;
pub(crate) mod resume;
mod shadow;
mod transfer;

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use cortex_cluster::{
    advisory_client::objects::ObjectsHeld,
    catalog::{
        changes::kind_of,
        objects,
        placement_changes::{PlacementChange, Request},
    },
    clock::now_micros,
    moves::record::Records,
};
use cortex_errors::{PgError, SqlState};
use cortex_planner::bind::ddl::{
    AlterAction, AlterTable, DdlCommand, ObjectKind, Place,
    plan::{self, Work, moved_tables},
};
use cortex_session_api::statement::Notice;
use cortex_shard_api::{
    MoveId, Oid, ShardId, TableDescriptor, advisory::AdvisoryLock, cross_shard,
};
use cortex_system_catalog::session_info::SessionInfo;
use futures::future::try_join_all;

use self::{
    copier::{Copier, ROUND, count},
    cutover::cut_over,
};
use super::{environment::EnvironmentValues, table_locks::lock_together};
use crate::session::{Session, shared::Gateway};

/// Interval between two checks whether an earlier change of a table has ended.
const QUEUE_POLL: Duration = Duration::from_millis(100);

/// The usual time from the fence of a schema change to its publication.
const PUBLICATION_WAIT: Duration = Duration::from_millis(300);

/// A change that the session has begun and that an error of its statement must end.
#[derive(Debug)]
pub(crate) struct UnfinishedChange {
    id: MoveId,
    held: Option<ObjectsHeld>,
}

/// The effects of the schema change, if it ran now.
struct Rehearsal {
    /// The old and the new descriptor of each table whose rows move.
    moved: Vec<[Arc<TableDescriptor>; 2]>,
    locked: Vec<Arc<TableDescriptor>>,
}

/// The end of a run.
enum Outcome {
    Done(Vec<Notice>),
    /// Another run can continue.
    Interrupted,
    Failed(PgError),
}

/// Returns the request of an ALTER TABLE that only changes the placement.
pub(crate) fn request_of(session: &Session, alter: &AlterTable) -> Option<Request> {
    let of_placement =
        |it: &(String, String)| matches!(&*it.0, "shard_by" | "colocate_with" | "split_at");
    let options = match &alter.actions[..] {
        [AlterAction::SetOptions(options)] if options.iter().all(of_placement) => {
            Some(options.clone())
        }
        [AlterAction::BringFamilyHome] => None,
        _ => return None,
    };
    let oid = session.namespace().relation_oid(alter.name.schema.as_deref(), &alter.name.name)?;
    let is_plain = alter.kind == ObjectKind::Table && !session.temporary.contains(oid);
    is_plain.then_some((oid, options))
}

/// Changes the placements and commits. Returns false if the caller must run the usual schema change:
/// inside a larger transaction, or if there are no rows to copy. Empty tables are then locked.
pub(crate) async fn change_online(
    session: &mut Session,
    requests: Vec<Request>,
) -> Result<bool, PgError> {
    if !session.is_alone_in_transaction() || !session.gateway.supports(cross_shard::SINCE) {
        return Ok(false);
    }
    let gateway = session.gateway.clone();
    // The usual path reports errors with their positions. The privileges are checked before any wait.
    let Ok(mut rehearsal) = rehearse(session, &requests).await else { return Ok(false) };
    if await_earlier_changes(session, &rehearsal.locked).await? {
        rehearsal = rehearse(session, &requests).await?;
    }
    if rehearsal.moved.is_empty() {
        return Ok(false);
    }
    // This also fails at once if a shard is down.
    let is_empty = are_empty(&gateway, rehearsal.moved.iter().flatten().collect()).await?;
    // An attempt that fails must not undo earlier SET statements of the same implicit transaction.
    session.commit().await?;
    if is_empty {
        // Open transactions may have rows, and must not make other writers wait.
        lock_together(session, rehearsal.locked.clone()).await?;
        if are_empty(&gateway, rehearsal.moved.iter().map(|[from, _]| from).collect()).await? {
            return Ok(false);
        }
        session.rollback().await;
    }
    let id = Records(gateway.store.meta().clone()).number().await?;
    let held = gateway.store.advisory().hold_objects([PlacementChange::lock(id)], ROUND).await?;
    session.unfinished_change = Some(UnfinishedChange { id, held });
    let mut change = PlacementChange {
        id,
        database: session.database,
        role: session.settings.current_role(),
        search_path: session.settings.get("search_path").unwrap_or_default(),
        requests,
        started_micros: now_micros(),
        gateway: gateway.store.cluster().number(),
        ..PlacementChange::default()
    };
    change.save(&gateway.store).await?;
    loop {
        let own_run = change.run + 1;
        match Box::pin(run(session, change)).await {
            Outcome::Done(notices) => break session.notices.extend(notices),
            Outcome::Failed(error) => return Err(error),
            Outcome::Interrupted => {}
        }
        match reclaim(session, id, own_run).await {
            Some(stored) => change = stored,
            None => break expect_published(&gateway, &rehearsal).await?,
        }
    }
    session.unfinished_change = None;
    session.look_at_catalog();
    Ok(true)
}

async fn are_empty(gateway: &Gateway, tables: Vec<&Arc<TableDescriptor>>) -> Result<bool, PgError> {
    let counts = try_join_all(Vec::from_iter(
        tables.into_iter().map(|table| count(gateway, table, table.storage)),
    ))
    .await?;
    Ok(counts.into_iter().all(|n_rows| n_rows == 0))
}

async fn rehearse(session: &mut Session, requests: &[Request]) -> Result<Rehearsal, PgError> {
    let store = &session.gateway.store;
    let before = store.seen_from(session.database, store.refresh().await?);
    store.reserve_ids(&before.ids).await?;
    session.look_at_catalog();
    let values = EnvironmentValues::of(session);
    let command = DdlCommand::Place(Place { tables: requests.to_vec(), filled: None });
    let plan = plan::plan(&command, &before, &values.environment(&values.binder()))?;
    let locked = plan
        .work
        .iter()
        .filter_map(|it| if let Work::Lock(table) = it { Some(table.oid) } else { None });
    let locked =
        BTreeSet::from_iter(locked).into_iter().map(|oid| before.tables[&oid].descriptor.clone());
    Ok(Rehearsal { moved: moved_tables(&before, &plan.catalog), locked: locked.collect() })
}

/// Waits until no other change concerns the tables. Returns true if there was one.
async fn await_earlier_changes(
    session: &Session,
    tables: &[Arc<TableDescriptor>],
) -> Result<bool, PgError> {
    let (limit, begun, mut has_waited) = (session.settings.lock_timeout(), Instant::now(), false);
    loop {
        let changes = PlacementChange::all(&session.gateway.store).await?;
        let Some(table) =
            tables.iter().find(|table| changes.iter().any(|it| it.concerns(table.oid)))
        else {
            return Ok(has_waited);
        };
        if limit.is_some_and(|it| begun.elapsed() >= it) {
            return Err(PgError::new(
                SqlState::LOCK_NOT_AVAILABLE,
                "canceling statement due to lock timeout",
            )
            .with_detail(format!("The placement of table \"{}\" is being changed.", table.name))
            .with_hint("Watch cortex.table_changes, or call cortex.cancel_table_change."));
        }
        has_waited = true;
        tokio::time::sleep(QUEUE_POLL).await;
    }
}

/// Runs a change from its record until it ends or is interrupted.
async fn run(session: &mut Session, mut change: PlacementChange) -> Outcome {
    let gateway = session.gateway.clone();
    change.run += 1;
    change.is_waiting = false;
    (change.gateway, change.process_id) =
        (gateway.store.cluster().number(), session.functions.process_id());
    let (id, own_run, version) = (change.id, change.run, gateway.store.version());
    let ended = async {
        let Rehearsal { moved, locked } = rehearse(session, &change.requests).await?;
        let mut copier = Copier::begin(gateway.clone(), change, &moved).await?;
        let ended = match copier.copy_tables().await {
            Ok(()) => cut_over(session, &mut copier, locked).await,
            Err(error) => Err(error),
        };
        // Frequent schema changes would otherwise undo all progress.
        if ended.as_ref().is_err_and(|error| error.is_stale) {
            session.rollback().await;
            copier.save().await?;
        }
        let ended = ended?;
        if ended.is_ok() {
            // No catalog version has ever had this storage.
            gateway.store.drop_storages(copier.change.tables.iter().map(|it| it.origins).collect());
            end_on_shards(&gateway, id);
        }
        Ok::<_, PgError>(ended)
    };
    let ended = ended.await;
    session.rollback().await;
    match ended {
        Ok(Ok(notices)) => Outcome::Done(notices),
        Err(error) if error.is_stale => {
            gateway.store.changed(version, PUBLICATION_WAIT).await;
            // A failed schema change may have left its fences.
            if gateway.store.version() == version && gateway.store.recover(ROUND).await.is_err() {
                tokio::time::sleep(ROUND).await;
            }
            Outcome::Interrupted
        }
        Err(error) if is_transient(&error) => {
            if let Ok(Some(mut stored)) = PlacementChange::read(&gateway.store, id).await
                && stored.run <= own_run
            {
                stored.error = Some(error.message.clone());
                // Only the view needs the error.
                let _ = stored.save(&gateway.store).await;
            }
            tokio::time::sleep(ROUND).await;
            Outcome::Interrupted
        }
        Ok(Err(error)) | Err(error) => Outcome::Failed(error),
    }
}

fn is_transient(error: &PgError) -> bool {
    use SqlState as Code;
    let codes = [
        Code::SYSTEM_ERROR,
        Code::SERIALIZATION_FAILURE,
        Code::STATEMENT_COMPLETION_UNKNOWN,
        Code::PARTIAL_COMMIT,
        Code::LOCK_NOT_AVAILABLE,
    ];
    codes.contains(&error.code)
}

/// Returns the record once the session may run the change again, or `None` if the change has ended.
async fn reclaim(session: &mut Session, id: MoveId, own_run: u32) -> Option<PlacementChange> {
    let (store, unfinished) = (&session.gateway.store, session.unfinished_change.as_mut()?);
    let mut has_new_lock = false;
    loop {
        match PlacementChange::read(store, id).await {
            Ok(None) => return None,
            Ok(Some(change)) if has_new_lock || change.run <= own_run => return Some(change),
            // The gateway has lost its lock, and another one has resumed the change.
            Ok(Some(_)) => {
                unfinished.held = None;
                match store.advisory().hold_objects([PlacementChange::lock(id)], ROUND).await {
                    Ok(held) => (has_new_lock, unfinished.held) = (held.is_some(), held),
                    Err(_) => tokio::time::sleep(ROUND).await,
                }
            }
            Err(_) => tokio::time::sleep(ROUND).await,
        }
    }
}

/// Fails unless a change whose record is gone has taken effect.
async fn expect_published(gateway: &Gateway, rehearsal: &Rehearsal) -> Result<(), PgError> {
    let catalog = gateway.store.refresh().await?;
    let is_published = |[from, to]: &[Arc<TableDescriptor>; 2]| {
        let now = catalog.tables.get(&from.oid).map(|it| &it.descriptor);
        now.is_some_and(|it| it.storage != from.storage && kind_of(it) == kind_of(to))
    };
    if rehearsal.moved.iter().all(is_published) {
        gateway.store.collect_soon();
        return Ok(());
    }
    Err(PgError::new(SqlState::QUERY_CANCELED, "the change of the placement was canceled")
        .with_hint("The server log names the cause, unless cortex.cancel_table_change was called."))
}

/// Lets the shards forget a change, and release their logs. After a failure, that takes two minutes.
fn end_on_shards(gateway: &Gateway, id: MoveId) {
    let shards: Vec<ShardId> = gateway.store.data_shards();
    for client in shards.into_iter().filter_map(|it| gateway.store.shard(it).ok()) {
        tokio::spawn(async move { client.drop_ranges(id, Vec::new()).await });
    }
}

/// Ends a change without effect, unless it has been published.
async fn abandon(gateway: &Gateway, id: MoveId) -> Result<(), PgError> {
    PlacementChange::delete(&gateway.store, id).await?;
    end_on_shards(gateway, id);
    gateway.store.collect_soon();
    Ok(())
}

/// Ends the change of a statement that has failed or was cancelled.
pub(crate) async fn abandon_unfinished_change(session: &mut Session) {
    let Some(unfinished) = session.unfinished_change.take() else { return };
    if let Err(error) = abandon(&session.gateway, unfinished.id).await {
        let message = format!(
            "could not cancel the change of the placement ({}); it continues unless you call \
             cortex.cancel_table_change",
            error.message
        );
        session.notices.warning(SqlState::WARNING.0, message);
    }
}

/// Cancels the changes that concern a table. Returns false if there is none.
pub(crate) async fn cancel_changes(session: &mut Session, table: Oid) -> Result<bool, PgError> {
    session.catalog().authority(session.settings.current_role()).require_owner(table)?;
    // A cutover that is under way decides first. A later one finds no record.
    let lock = AdvisoryLock { is_shared: true, ..objects::table(table) };
    session.advisory().lock_object(lock, session.settings.lock_timeout()).await?;
    let mut changes = PlacementChange::all(&session.gateway.store).await?;
    changes.retain(|it| it.concerns(table));
    for change in &changes {
        abandon(&session.gateway, change.id).await?;
    }
    Ok(!changes.is_empty())
}
