//! Opens the snapshots of REPEATABLE READ and SERIALIZABLE. All statements see one snapshot of each
//! shard and one catalog version, with the transaction's own changes.

use std::{sync::Arc, time::Duration};

use cortex_cluster::{
    Shards, clock::now_micros, late_snapshots::LateSnapshots, rekeys::Turn, snapshot_reads,
};
use cortex_errors::{PgError, SqlState};
use cortex_planner::catalog::Catalog;
use cortex_session_api::{
    parse::{Ast, IsolationLevel},
    statement::Execution,
};
use cortex_shard_api::{
    Datum, ShardError, ValueError, ValueErrorKind,
    client::RequestContext,
    isolation,
    rekeys::{RekeyCheck, Ticket},
};

use super::{exported::Snapshot, serializable::Footprint};
use crate::{
    catalog::transaction::PRIVILEGE_FENCES_SINCE,
    plans::plan::PreparedPlan,
    retry::{
        election::{Rerun, take_back},
        rekey::{OPENING_PAUSE_MAX, pause_rekeys},
    },
    session::{Session, functions::SessionHandle},
    settings::Settings,
    transaction::Transaction,
};

/// Maximum number of attempts to open the snapshots while the schema changes.
const ATTEMPTS: u32 = 20;

/// Pause between attempts. A schema change completes on all shards within milliseconds.
const PAUSE: Duration = Duration::from_millis(50);

/// Takes the transaction's snapshot before a statement runs, if it needs one and has none. A routine
/// that has begun a new transaction passes no statement.
pub(crate) async fn take_snapshots(
    session: &mut Session,
    statement: Option<&PreparedPlan>,
) -> Result<(), PgError> {
    session
        .functions
        .show_snapshot(session.transaction.as_ref().and_then(|it| it.snapshot.as_ref()));
    let (modes, is_reading) =
        (session.settings.modes(), statement.is_none_or(|it| reads(&it.parsed.ast)));
    let Some(transaction) = session.transaction.as_mut().filter(|_| is_reading) else {
        return Ok(());
    };
    transaction.has_read = true;
    if !modes.keeps_snapshot() || transaction.snapshot.is_some() {
        return Ok(());
    }
    session.readers = None;
    let allows_writes = session.gateway.supports(isolation::SINCE);
    let tracks_reads =
        allows_writes && may_need_validation(&session.settings, session.transaction.as_ref());
    if statement.is_some_and(|it| can_open_late(session, it)) {
        return take_late(session).await;
    }
    let (mut met_rekey, mut cause) = (None, None);
    for _ in 0..ATTEMPTS {
        let _pause = pause_after(session, met_rekey).await;
        let store = &session.gateway.store;
        let catalog = store.seen_from(session.database, store.refresh_or_confirm().await?);
        let tables: Vec<_> = catalog.tables.values().map(|it| it.descriptor.clone()).collect();
        // Rows that have expired by now stay invisible.
        let statement_micros = now_micros();
        let context = RequestContext {
            txn: None,
            tracks_reads,
            statement_micros,
            rekey_check: rekey_check(session),
            ..session.read_base()
        };
        match snapshot_reads::open(&session.gateway.shards, &context, &tables, allows_writes).await
        {
            Ok(held) => {
                let snapshot =
                    Snapshot { allows_writes, ..new_snapshot(session, catalog, held.shards) };
                keep_snapshot(session, Arc::new(snapshot), tracks_reads.then(Footprint::default));
                return Ok(());
            }
            Err(error @ ShardError::Rekeyed { ticket }) => {
                (met_rekey, cause) = (Some(ticket), Some(error));
            }
            Err(ShardError::StaleEpoch { .. }) => {
                cause = None;
                tokio::time::sleep(PAUSE).await;
            }
            Err(error) => return Err(error.into()),
        }
    }
    Err(cause.map_or_else(schema_changed, PgError::from))
}

/// True if a transaction that begins with this statement can open its snapshots on demand.
fn can_open_late(session: &Session, statement: &PreparedPlan) -> bool {
    let modes = session.settings.modes();
    // A dump begins without a table, and must have the newest catalog and all shards.
    (!modes.read_only || !statement.plan.tables_read().is_empty())
        // The statement may have to run again, which would also release earlier table locks.
        && statement.plan.can_run_again()
        && session.transaction.as_ref().is_some_and(|it| it.touched().is_empty())
        && modes.isolation == IsolationLevel::RepeatableRead
        && session.gateway.supports(isolation::RECENT_SINCE)
        && session.gateway.store.cluster().has_shard_processes()
        && !session.settings.is_standby()
}

async fn pause_after(session: &mut Session, met: Option<Ticket>) -> Option<Turn> {
    Box::pin(pause_rekeys(session, met?, OPENING_PAUSE_MAX)).await
}

fn rekey_check(session: &Session) -> Option<RekeyCheck> {
    session.reads().rekey_check().map(|it| RekeyCheck { covers_all_tables: true, ..it })
}

pub(crate) fn new_snapshot(session: &Session, catalog: Arc<Catalog>, shards: Shards) -> Snapshot {
    let follows_revocations =
        !session.settings.modes().read_only && session.gateway.supports(PRIVILEGE_FENCES_SINCE);
    let governed = Default::default();
    Snapshot { catalog, shards, late: None, allows_writes: true, follows_revocations, governed }
}

/// Takes a snapshot that usually contacts a shard only when a statement needs it (docs/adr/0051).
async fn take_late(session: &mut Session) -> Result<(), PgError> {
    let (store, states) = (session.gateway.store.clone(), session.gateway.recent_states.clone());
    let revision = store.cluster().members().revision;
    // Without a lease, the gateway may have missed schema changes.
    let is_ready = states.are_kept(revision) && store.cluster().copies_epoch().is_some();
    let catalog = if is_ready { store.current() } else { store.refresh_or_confirm().await? };
    let pause = pause_after(session, states.met_rekey()).await;
    let context = RequestContext {
        statement_micros: now_micros(),
        rekey_check: rekey_check(session),
        ..RequestContext::default()
    };
    let (late, shards) = LateSnapshots::begin(&session.gateway.shards, states.clone(), context);
    if !is_ready || pause.is_some() {
        late.open_all().await;
        states.note_asked(revision);
    }
    let snapshot = new_snapshot(session, store.seen_from(session.database, catalog), shards);
    keep_snapshot(session, Arc::new(Snapshot { late: Some(late), ..snapshot }), None);
    Ok(())
}

/// Ends the time in which the first statement may replace the snapshot.
pub(crate) async fn settle_snapshot(session: &mut Session) {
    if let Some(late) = session.snapshot().and_then(|it| it.late.as_ref()) {
        late.settle().await;
    }
}

/// Runs a transaction's first statement again on a new snapshot, because the catalog of the last one
/// did not match a shard.
pub(crate) async fn run_on_new_snapshot(
    session: &mut Session,
    run: Rerun<'_>,
    mut error: PgError,
) -> Result<Execution, PgError> {
    for _ in 0..ATTEMPTS {
        let version = session.gateway.store.version();
        if !needs_new_snapshot(session, &error) || !take_back(session, run.is_alone).await {
            break;
        }
        if !session.gateway.store.reload_after(version).await {
            session.gateway.store.changed(version, PAUSE).await;
        }
        match session.run_once(run.prepared, run.parameters.clone(), run.autocommit).await {
            Err(again) => error = again,
            done => return done,
        }
    }
    Err(error)
}

pub(crate) fn needs_new_snapshot(session: &Session, error: &PgError) -> bool {
    session.snapshot().is_some_and(Snapshot::is_unsettled) && error.is_stale
}

/// True for SERIALIZABLE, unless the transaction is read-only. That cannot change after its first
/// query.
fn may_need_validation(settings: &Settings, transaction: Option<&Transaction>) -> bool {
    let modes = settings.modes();
    // READ ONLY ends with the savepoint in which it was set.
    let may_write = !modes.read_only || transaction.is_some_and(|it| it.has_savepoint());
    modes.isolation == IsolationLevel::Serializable && may_write
}

pub(crate) fn keep_snapshot(
    session: &mut Session,
    snapshot: Arc<Snapshot>,
    footprint: Option<Footprint>,
) {
    session.functions.show_snapshot(Some(&snapshot));
    let transaction = session.ensure_transaction();
    transaction.has_read = true;
    transaction.snapshot = Some(snapshot);
    transaction.footprint = footprint.map(Arc::new);
}

/// Runs SET TRANSACTION SNAPSHOT, which imports the snapshot of another open transaction.
pub(crate) fn import_snapshot(session: &mut Session, name: &str) -> Result<(), PgError> {
    session.require_block("SET TRANSACTION")?;
    if session.transaction.as_ref().is_some_and(|it| it.has_read) {
        return Err(PgError::new(
            SqlState::ACTIVE_SQL_TRANSACTION,
            "SET TRANSACTION SNAPSHOT must be called before any query",
        ));
    }
    if !session.settings.modes().keeps_snapshot() {
        return Err(PgError::new(
            SqlState::FEATURE_NOT_SUPPORTED,
            "a snapshot-importing transaction must have isolation level SERIALIZABLE or \
             REPEATABLE READ",
        ));
    }
    let snapshot = session.gateway.snapshots.find(name).ok_or_else(|| {
        PgError::new(
            SqlState::INVALID_PARAMETER_VALUE,
            format!("invalid snapshot identifier: \"{name}\""),
        )
        .with_hint("A snapshot lasts as long as its transaction, on the gateway that exported it.")
    })?;
    if snapshot.catalog.current_database() != session.database {
        return Err(PgError::unsupported(
            "cannot import a snapshot from a different database",
            "Connect to the database of the exporting transaction.",
        ));
    }
    let footprint = may_need_validation(&session.settings, session.transaction.as_ref())
        .then(Footprint::imported);
    keep_snapshot(session, snapshot, footprint);
    Ok(())
}

impl SessionHandle {
    /// Runs `pg_export_snapshot()`.
    pub(crate) fn export_snapshot(&self) -> Result<Datum, ValueError> {
        let Some(snapshot) = self.shown_snapshot() else {
            return Err(ValueError::new(
                ValueErrorKind::NotInPrerequisiteState,
                "only a transaction that keeps its snapshot can export it",
            )
            .with_hint("Use BEGIN ISOLATION LEVEL REPEATABLE READ."));
        };
        Ok(Datum::Text(self.gateway.snapshots.export(&snapshot).into()))
    }
}

/// Whether a statement reads rows or the catalog, and not only session state.
fn reads(ast: &Ast) -> bool {
    !matches!(
        ast,
        Ast::Transaction(_)
            | Ast::Set { .. }
            | Ast::SetConstraints { .. }
            | Ast::Show { .. }
            | Ast::Reset { .. }
            | Ast::LockTable(_)
            | Ast::Prepare { .. }
            | Ast::Deallocate { .. }
            | Ast::Listen(_)
            | Ast::Notify { .. }
            | Ast::Unlisten
            | Ast::UnlistenChannel(_)
    )
}

/// Returns the 40001 error for a table whose definition changed after the transaction opened its
/// snapshots.
pub(crate) fn schema_changed() -> PgError {
    PgError::new(
        SqlState::SERIALIZATION_FAILURE,
        "could not serialize access due to a concurrent schema change",
    )
    .with_hint("Retry the transaction.")
}
