//! Opens the snapshots of REPEATABLE READ and SERIALIZABLE. All statements see one snapshot of each
//! shard and one catalog version, with the transaction's own changes.

use std::{sync::Arc, time::Duration};

use cortex_cluster::{clock::now_micros, snapshot_reads};
use cortex_errors::{PgError, SqlState};
use cortex_session_api::parse::{Ast, IsolationLevel};
use cortex_shard_api::{
    Datum, ShardError, ValueError, ValueErrorKind, client::RequestContext, isolation,
};

use super::{exported::Snapshot, serializable::Footprint};
use crate::{
    catalog::transaction::PRIVILEGE_FENCES_SINCE,
    session::{Session, functions::SessionHandle},
    settings::Settings,
    transaction::Transaction,
};

/// Maximum number of attempts to open the snapshots while the schema changes.
const ATTEMPTS: u32 = 20;

/// Pause between attempts. A schema change completes on all shards within milliseconds.
const PAUSE: Duration = Duration::from_millis(50);

/// Opens the transaction's snapshots before a statement runs, if it needs them and has none.
pub(crate) async fn take_snapshots(session: &mut Session, ast: &Ast) -> Result<(), PgError> {
    session
        .functions
        .show_snapshot(session.transaction.as_ref().and_then(|it| it.snapshot.as_ref()));
    let modes = session.settings.modes();
    let Some(transaction) = session.transaction.as_mut().filter(|_| reads(ast)) else {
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
    for _ in 0..ATTEMPTS {
        let store = &session.gateway.store;
        let catalog = store.seen_from(session.database, store.refresh_or_confirm().await?);
        let tables: Vec<_> = catalog.tables.values().map(|it| it.descriptor.clone()).collect();
        // Rows that have expired by now stay invisible.
        let statement_micros = now_micros();
        let context =
            RequestContext { txn: None, tracks_reads, statement_micros, ..session.read_base() };
        match snapshot_reads::open(&session.gateway.shards, &context, &tables, allows_writes).await
        {
            Ok(held) => {
                let snapshot = Arc::new(Snapshot {
                    catalog,
                    held,
                    allows_writes,
                    follows_revocations: !modes.read_only
                        && session.gateway.supports(PRIVILEGE_FENCES_SINCE),
                    governed: Default::default(),
                });
                keep_snapshot(session, snapshot, tracks_reads.then(Footprint::default));
                return Ok(());
            }
            Err(ShardError::StaleEpoch { .. }) => tokio::time::sleep(PAUSE).await,
            Err(error) => return Err(error.into()),
        }
    }
    Err(schema_changed())
}

/// True for SERIALIZABLE, unless the transaction is read-only. That cannot change after its first
/// query.
fn may_need_validation(settings: &Settings, transaction: Option<&Transaction>) -> bool {
    let modes = settings.modes();
    // READ ONLY ends with the savepoint in which it was set.
    let may_write = !modes.read_only || transaction.is_some_and(|it| it.has_savepoint());
    modes.isolation == IsolationLevel::Serializable && may_write
}

fn keep_snapshot(session: &mut Session, snapshot: Arc<Snapshot>, footprint: Option<Footprint>) {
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
