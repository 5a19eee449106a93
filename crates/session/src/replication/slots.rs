//! A session's use of replication slots: the checks, and the temporary slots that it owns.

use std::{ops::Deref, sync::Arc};

use cortex_cluster::{
    changes::{NewSlot, Slot, SlotSnapshot},
    clock::now_micros,
};
use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{client::RequestContext, ids::Lsn};

use crate::session::Session;

/// The only output plugin.
const PLUGIN: &str = "pgoutput";

/// A slot that a command uses. A temporary slot is shared with its session.
pub(super) struct HeldSlot(Arc<Slot>);

impl Deref for HeldSlot {
    type Target = Slot;

    fn deref(&self) -> &Slot {
        &self.0
    }
}

impl HeldSlot {
    /// Acquires a slot of the session's database.
    pub async fn acquire(session: &Session, name: &str) -> Result<HeldSlot, PgError> {
        if let Some(own) = session.replication.temporary_slots.iter().find(|it| it.name() == name) {
            return Ok(HeldSlot(own.clone()));
        }
        let (store, process_id) = (&session.gateway.store, session.functions.process_id);
        let slot = Slot::acquire(store, name, process_id).await?;
        if slot.database() != session.database {
            slot.release().await;
            let message = format!("replication slot \"{name}\" was not created in this database");
            return Err(PgError::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, message)
                .with_hint("Connect to the database that pg_replication_slots shows."));
        }
        Ok(HeldSlot(Arc::new(slot)))
    }

    pub async fn release(self) {
        if let Some(slot) = Arc::into_inner(self.0) {
            slot.release().await;
        }
    }
}

/// Creates a slot. Returns the position from which it streams, and the snapshot of that position.
pub(super) async fn create_slot(
    session: &mut Session,
    name: &str,
    plugin: &str,
    is_temporary: bool,
) -> Result<(Lsn, SlotSnapshot), PgError> {
    if plugin != PLUGIN {
        return Err(PgError::unsupported(
            format!("output plugin \"{plugin}\" is not supported"),
            "Use the output plugin pgoutput.",
        ));
    }
    if session.ddl.is_some()
        || session.transaction.as_ref().is_some_and(|it| !it.touched().is_empty())
    {
        let message =
            "cannot create logical replication slot in transaction that has performed writes";
        return Err(PgError::new(SqlState::ACTIVE_SQL_TRANSACTION, message)
            .with_hint("Commit first, or create the slot in a transaction of its own."));
    }
    let new = NewSlot {
        name: name.to_owned(),
        plugin: plugin.to_owned(),
        database: session.database,
        is_temporary,
        needs_snapshot: true,
        bytes_max: session.settings.slot_bytes_max(),
    };
    let context = RequestContext {
        txn: None,
        statement_micros: now_micros(),
        rekey_check: None,
        ..session.read_base()
    };
    let (store, process_id) = (&session.gateway.store, session.functions.process_id);
    let (slot, snapshot) = Slot::create(store, new, process_id, &context).await?;
    let lsn = slot.confirmed_lsn();
    if is_temporary {
        session.replication.temporary_slots.push(Arc::new(slot));
    } else {
        slot.release().await;
    }
    Ok((lsn, snapshot))
}

/// Drops a slot of any database. With `waits`, waits until the slot is inactive.
pub(super) async fn drop_slot(
    session: &mut Session,
    name: &str,
    waits: bool,
) -> Result<(), PgError> {
    let own = session.replication.temporary_slots.extract_if(.., |it| it.name() == name).next();
    if let Some(slot) = own.and_then(Arc::into_inner) {
        return slot.remove().await;
    }
    let (store, process_id) = (&session.gateway.store, session.functions.process_id);
    loop {
        match Slot::acquire(store, name, process_id).await {
            Err(error) if waits && error.code == SqlState::OBJECT_IN_USE => {}
            slot => return slot?.remove().await,
        }
    }
}

/// Drops the session's temporary slots: at its end, and as in PostgreSQL after any error.
pub(crate) async fn drop_temporary_slots(session: &mut Session) {
    let slots = std::mem::take(&mut session.replication.temporary_slots);
    for slot in slots.into_iter().filter_map(Arc::into_inner) {
        if let Err(error) = slot.remove().await {
            tracing::warn!(%error, "could not drop a temporary replication slot");
        }
    }
}
