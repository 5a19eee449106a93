//! Takes the shared table lock that every write holds to exclude concurrent schema changes.

use std::sync::Arc;

use cortex_cluster::{advisory_client::session::SessionLocks, catalog::CatalogStore};
use cortex_errors::{PgError, SqlState};
use cortex_planner::catalog::Table;
use cortex_shard_api::{
    Oid, ShardError, ShardId, TableDescriptor, TableMode, TxnId,
    client::{OnConflict, RequestContext, TableLock, WriteOp, WriteRequest},
};

use super::related;
use crate::{
    catalog::transaction::RowChange,
    plans::plan::PreparedPlan,
    session::{Session, shared::Gateway},
    settings::Settings,
    transaction::{Block, Transaction},
};

/// Releases the lock of a write that is its own transaction.
pub(super) struct Shared {
    store: Arc<CatalogStore>,
    txn: Option<TxnId>,
}

impl Drop for Shared {
    fn drop(&mut self) {
        if let Some(txn) = self.txn {
            self.store.locks().release(txn);
        }
    }
}

/// Locks the table for the session's transaction, or only for the statement if it autocommits.
pub(crate) async fn share_table(
    session: &mut Session,
    table: &Arc<TableDescriptor>,
    change: RowChange,
    autocommit: bool,
) -> Result<impl Drop + Send + use<>, PgError> {
    let store = session.gateway.store.clone();
    let timeout = session.settings.lock_timeout();
    let (txn, own) = match &session.transaction {
        Some(transaction) => (transaction.id, None),
        // A multi-request statement begins a transaction later. The guard releases the
        // statement's lock after the statement, and the transaction's lock lasts until the
        // transaction ends.
        None if autocommit => {
            let txn = session.gateway.next_txn();
            (txn, Some(txn))
        }
        None => (session.ensure_transaction().id, None),
    };
    let guard = Shared { store: store.clone(), txn: own };
    if !store.locks().try_lock(txn, table.oid, TableLock::Shared) {
        session.show(|activity| activity.txn = Some(txn));
        session.gateway.deadlocks.lock_table(txn, table.oid, TableLock::Shared, timeout).await?;
    }
    // A schema change may have committed during the wait, which makes the bound table stale.
    let current = session.catalog().tables.get(&table.oid).map(|it| it.descriptor.clone());
    let is_view = current.is_none() && session.catalog().views.contains_key(&table.oid);
    if !is_view
        && !current.is_some_and(|it| it.version == table.version && it.storage == table.storage)
    {
        return Err(PgError::new(
            SqlState::SERIALIZATION_FAILURE,
            format!("table \"{}\" was changed while the statement waited for it", table.name),
        )
        .with_hint("Run the statement again.")
        .stale());
    }
    if let Some(ddl) = &mut session.ddl {
        ddl.note_write(table.oid, change);
    }
    Ok(guard)
}

/// Makes schema changes on other gateways wait for a write that cannot be repeated, although it has
/// sent no rows yet. An empty insert takes the lock, and fails if the descriptor is outdated.
pub(crate) async fn share_on_shard(session: &mut Session, table: &Table) -> Result<(), PgError> {
    let shards = table.descriptor.written_shards();
    if !session.gateway.store.cluster().has_other_gateways() || shards == [ShardId::TEMPORARY] {
        return Ok(());
    }
    let (base, related) = (session.request_base(), related(&session.catalog(), table));
    let transaction = session.ensure_transaction();
    let known = shards.iter().find(|it| transaction.touched().contains(it));
    let Some(&shard) = known.or(shards.first()) else { return Ok(()) };
    transaction.touch(shard);
    let request = WriteRequest {
        context: RequestContext { txn: Some(transaction.id), mark: transaction.mark, ..base },
        table: table.descriptor.clone(),
        related,
        op: WriteOp::Insert { rows: Vec::new(), on_conflict: OnConflict::Fail },
        commit: false,
        returning: false,
        more: false,
        deferred: Arc::default(),
    };
    let (client, limit) =
        (session.gateway.shards.get(shard)?, session.settings.cross_shard_lock_timeout());
    match session.gateway.deadlocks.search_during(limit, client.write(request)).await {
        // The rows may all belong to other shards.
        Ok(_) | Err(ShardError::Unavailable { .. }) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Takes shared locks on the tables that a transaction reads. As in PostgreSQL, a schema change
/// waits for such transactions. A change on another gateway also waits, if they last more than
/// a moment. Readers never wait: during a change they see the old table.
pub(crate) fn share_read_tables(
    gateway: &Gateway,
    transaction: Option<&Transaction>,
    advisory: &Arc<SessionLocks>,
    plan: &PreparedPlan,
) {
    let Some(transaction) = transaction else { return };
    if transaction.block != Block::Explicit || transaction.failed {
        return;
    }
    let (store, lock) = (&gateway.store, TableLock::Mode(TableMode::AccessShare));
    let mut fresh = plan.plan.tables_read();
    let subplans = plan.access.command.iter().flat_map(|it| &it.subplans);
    fresh.extend(subplans.flat_map(|it| it.query.tables_read()));
    fresh.retain(|table| {
        let is_known = store.locks().is_held(transaction.id, *table);
        store.locks().try_lock(transaction.id, *table, lock) && !is_known
    });
    if !fresh.is_empty() && !gateway.is_delegate && store.cluster().has_other_gateways() {
        advisory.share_tables_soon(fresh);
    }
}

/// Waits until no schema change of these tables is in progress. A transaction keeps the locks.
pub(crate) async fn await_tables(
    gateway: &Gateway,
    settings: &Settings,
    transaction: Option<&Transaction>,
    tables: &[Oid],
) -> Result<(), PgError> {
    let store = gateway.store.clone();
    let timeout = settings.lock_timeout();
    let (txn, own) = match transaction {
        Some(transaction) => (transaction.id, None),
        None => {
            let txn = gateway.next_txn();
            (txn, Some(txn))
        }
    };
    let _guard = Shared { store: store.clone(), txn: own };
    for table in tables {
        gateway.deadlocks.lock_table(txn, *table, TableLock::Shared, timeout).await?;
    }
    Ok(())
}
