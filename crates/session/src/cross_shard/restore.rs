//! Inserts rows again that a partial commit has taken from one tenant and not given to the next.
//!
//! A row cannot always reach its new shard first: two rows could then have one global key, or rows
//! move in both directions. The commit record of the old shard has the row, and the audit copies it
//! to the list of partial commits. See `reservations` for its keys.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use cortex_cluster::partial_commits::{self, MissingRow};
use cortex_errors::PgError;
use cortex_planner::catalog::{Table, edit::SUPERUSER};
use cortex_shard_api::{
    TableDescriptor,
    client::{OnConflict, Row, WriteOp},
    key,
};
use tokio::time::timeout;

use crate::{
    session::{Session, shared::Gateway},
    settings::Settings,
    write::write_unbound,
};

/// The gateway that finds missing rows restores them at once. Others take over if it fails.
const INTERVAL: Duration = Duration::from_secs(20);

const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// A row that waits longer is left to the next round.
const LOCK_TIMEOUT: &str = "2s";

/// Restores missing rows until the gateway is dropped.
pub(crate) async fn restore_periodically(gateway: Weak<Gateway>) {
    let Some(found) = gateway.upgrade().map(|it| it.store.found_missing_rows.clone()) else {
        return;
    };
    let mut pause = RETRY_PAUSE;
    loop {
        let is_due = timeout(pause, found.notified()).await.is_ok();
        let Some(gateway) = gateway.upgrade() else { return };
        let is_sharded = |it: &Arc<Table>| !it.descriptor.shard_key().is_empty();
        let may_miss = is_due || gateway.catalog().tables.values().any(is_sharded);
        pause = INTERVAL;
        if may_miss && !gateway.store.cluster().is_standby() {
            match restore_all(&gateway).await {
                Ok(true) => {}
                Ok(false) => pause = RETRY_PAUSE,
                Err(error) => {
                    tracing::debug!(%error, "could not restore the rows of a partial commit")
                }
            }
        }
    }
}

/// Returns false if a row needs another attempt.
async fn restore_all(gateway: &Arc<Gateway>) -> Result<bool, PgError> {
    let mut is_complete = true;
    for commit in partial_commits::list(&gateway.store).await? {
        let mut outcomes = Vec::new();
        for missing in commit.missing.iter().filter(|it| it.error.is_none()) {
            match restore(gateway, missing).await {
                Ok(()) => outcomes.push((missing.number, None)),
                // A later attempt could bring back a row that a client has replaced or deleted.
                Err(error) if error.code.0.starts_with("23") || error.code.0.starts_with("42") => {
                    outcomes.push((missing.number, Some(error.message.clone())));
                }
                Err(error) => {
                    tracing::debug!(%error, "could not restore a row of a partial commit");
                    is_complete = false;
                    break;
                }
            }
        }
        if !outcomes.is_empty() {
            partial_commits::settle_rows(&gateway.store, commit.txn, &outcomes).await?;
        }
    }
    Ok(is_complete)
}

/// Inserts a row with the checks of all constraints, and without triggers.
async fn restore(gateway: &Arc<Gateway>, missing: &MissingRow) -> Result<(), PgError> {
    let whole = gateway.catalog();
    let table =
        whole.tables.get(&missing.table).filter(|it| it.descriptor.storage == missing.storage);
    let database = table.and_then(|it| whole.schemas.get(&it.schema)).map(|it| it.database);
    let (Some(table), Some(database), Some(role)) = (table, database, whole.role(SUPERUSER)) else {
        let message = "the table was dropped or rewritten";
        return Err(PgError::new(cortex_errors::SqlState::UNDEFINED_TABLE, message));
    };
    let row = row_of(&table.descriptor, missing);
    let options = [
        ("lock_timeout", LOCK_TIMEOUT),
        ("default_transaction_isolation", "read committed"),
        ("session_replication_role", "origin"),
    ];
    let options = options.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let settings = Settings::for_login(&gateway.catalog_of(database), role, &options, false)?;
    let mut session = Session::new(gateway.clone(), &role.name, database, 0, settings);
    let shard = key::shard_of_row(&table.descriptor, &row);
    let op = WriteOp::Insert { rows: vec![row], on_conflict: OnConflict::Fail };
    session.begin_statement(&Arc::from("restore a row of a partial commit"));
    session.ensure_transaction().is_restore = true;
    match write_unbound(&mut session, table, shard, op).await {
        Ok(()) => session.commit().await,
        Err(error) => {
            session.rollback().await;
            Err(error)
        }
    }
}

pub(super) fn row_of(table: &TableDescriptor, missing: &MissingRow) -> Row {
    let added = table.columns.iter().skip(missing.values.len());
    missing.values.iter().chain(added.map(|it| &it.missing)).cloned().collect()
}
