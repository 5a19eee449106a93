//! REPEATABLE READ and SERIALIZABLE for read-only transactions. All statements see one snapshot of
//! each shard and one catalog version.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
    time::Duration,
};

use cortex_planner::catalog::Catalog;
use cortex_shard_api::{Datum, ShardError, ValueError, ValueErrorKind};
use parking_lot::Mutex;

use crate::{
    cluster::{Shards, snapshot_reads},
    error::{PgError, SqlState},
    exec::{
        session::{Session, functions::SessionHandle},
        settings::Modes,
    },
    parse::Ast,
};

/// Maximum number of attempts to open the snapshots while the schema changes.
const ATTEMPTS: u32 = 20;

/// Pause between attempts. A schema change completes on all shards within milliseconds.
const PAUSE: Duration = Duration::from_millis(50);

/// The shard snapshots and catalog version that a transaction reads from its first statement on.
#[derive(Debug)]
pub(crate) struct Snapshot {
    pub catalog: Arc<Catalog>,
    pub shards: Shards,
}

impl Session {
    /// Opens the transaction's snapshots before a statement runs, if it needs them and has none.
    pub(crate) async fn take_snapshots(&mut self, ast: &Ast) -> Result<(), PgError> {
        self.functions.show_snapshot(self.transaction.as_ref().and_then(|it| it.snapshot.as_ref()));
        let keeps_one = self.settings.modes().keeps_snapshot();
        let Some(transaction) = self.transaction.as_mut().filter(|_| reads(ast)) else {
            return Ok(());
        };
        transaction.has_read = true;
        if !keeps_one || transaction.snapshot.is_some() {
            return Ok(());
        }
        self.readers = None;
        for _ in 0..ATTEMPTS {
            let store = &self.gateway.store;
            let catalog = store.seen_from(self.database, store.refresh().await?);
            let tables: Vec<_> = catalog.tables.values().map(|it| it.descriptor.clone()).collect();
            let context = self.read_base();
            match snapshot_reads::held(&self.gateway.shards, &context, &tables).await {
                Ok(shards) => {
                    self.keep_snapshot(Arc::new(Snapshot { catalog, shards }));
                    return Ok(());
                }
                Err(ShardError::StaleEpoch { .. }) => tokio::time::sleep(PAUSE).await,
                Err(error) => return Err(error.into()),
            }
        }
        Err(schema_changed())
    }

    pub(crate) fn snapshot(&self) -> Option<&Snapshot> {
        self.transaction.as_ref()?.snapshot.as_deref()
    }

    fn keep_snapshot(&mut self, snapshot: Arc<Snapshot>) {
        self.functions.show_snapshot(Some(&snapshot));
        let transaction = self.ensure_transaction();
        transaction.has_read = true;
        transaction.snapshot = Some(snapshot);
    }

    /// Runs SET TRANSACTION SNAPSHOT, which imports the snapshot of another open transaction.
    pub(crate) fn import_snapshot(&mut self, name: &str) -> Result<(), PgError> {
        self.require_block("SET TRANSACTION")?;
        if self.transaction.as_ref().is_some_and(|it| it.has_read) {
            return Err(PgError::new(
                SqlState::ACTIVE_SQL_TRANSACTION,
                "SET TRANSACTION SNAPSHOT must be called before any query",
            ));
        }
        if !self.settings.modes().keeps_snapshot() {
            return Err(PgError::new(
                SqlState::FEATURE_NOT_SUPPORTED,
                "a snapshot-importing transaction must have isolation level SERIALIZABLE or \
                 REPEATABLE READ",
            ));
        }
        let snapshot = self.gateway.snapshots.find(name).ok_or_else(|| {
            PgError::new(
                SqlState::INVALID_PARAMETER_VALUE,
                format!("invalid snapshot identifier: \"{name}\""),
            )
            .with_hint(
                "A snapshot lasts as long as its transaction, on the gateway that exported it.",
            )
        })?;
        self.keep_snapshot(snapshot);
        Ok(())
    }

    /// Rejects modes that are invalid for the open or the next transaction.
    pub(crate) fn check_modes(&self, wanted: Modes) -> Result<(), PgError> {
        let Some(transaction) = &self.transaction else { return Ok(()) };
        let now = self.settings.chosen_modes();
        let changes_isolation = now.isolation != wanted.isolation;
        let ends_read_only = now.read_only && !wanted.read_only;
        let message = if changes_isolation && transaction.has_read {
            "SET TRANSACTION ISOLATION LEVEL must be called before any query"
        } else if changes_isolation && transaction.has_savepoint() {
            "SET TRANSACTION ISOLATION LEVEL must not be called in a subtransaction"
        } else if ends_read_only && transaction.has_savepoint() {
            "cannot set transaction read-write mode inside a read-only transaction"
        } else if ends_read_only && transaction.has_read {
            "transaction read-write mode must be set before any query"
        } else {
            return Ok(());
        };
        Err(PgError::new(SqlState::ACTIVE_SQL_TRANSACTION, message))
    }
}

impl SessionHandle {
    /// Runs `pg_export_snapshot()`.
    pub(crate) fn export_snapshot(&self) -> Result<Datum, ValueError> {
        let Some(snapshot) = self.shown_snapshot() else {
            return Err(ValueError::new(
                ValueErrorKind::NotInPrerequisiteState,
                "only a transaction that keeps its snapshot can export it",
            )
            .with_hint("Use BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY."));
        };
        Ok(Datum::Text(self.gateway.snapshots.export(&snapshot).into()))
    }
}

/// Snapshots of a gateway's transactions that other sessions may read, by name.
#[derive(Debug, Default)]
pub(crate) struct Exported(Mutex<(u64, HashMap<String, Weak<Snapshot>>)>);

impl Exported {
    fn export(&self, snapshot: &Arc<Snapshot>) -> String {
        let mut exported = self.0.lock();
        let (count, snapshots) = &mut *exported;
        snapshots.retain(|_, snapshot| snapshot.strong_count() > 0);
        *count += 1;
        let name = format!("{:08X}-1", *count);
        snapshots.insert(name.clone(), Arc::downgrade(snapshot));
        name
    }

    fn find(&self, name: &str) -> Option<Arc<Snapshot>> {
        self.0.lock().1.get(name)?.upgrade()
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
