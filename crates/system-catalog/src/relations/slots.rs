//! Builds pg_replication_slots, and the rows of pg_stat_replication for logical replication.

use cortex_cluster::changes;
use cortex_shard_api::{Datum, ValueError, ValueErrorKind, published, value::counter::lsn};

use super::{
    Source,
    rows::{Rows, address, count, maybe_text, oid, text},
};
use crate::{monitoring::senders::SenderState, session_info::SessionInfo};

pub async fn pg_replication_slots(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    let store = source.session.store();
    if !store.cluster().supports(published::SINCE) {
        return Ok(());
    }
    let slots = changes::list(store).await.map_err(|error| {
        let message = format!("could not list the replication slots: {}", error.message);
        ValueError::new(ValueErrorKind::ShardUnavailable, message)
    })?;
    for slot in slots {
        let unless_lost = |value| if slot.is_lost { Datum::Null } else { value };
        rows.push([
            ("slot_name", text(&slot.name)),
            ("plugin", text(&slot.plugin)),
            ("slot_type", text("logical")),
            ("datoid", oid(slot.database)),
            ("database", maybe_text(source.catalog.database_name(slot.database))),
            ("temporary", Datum::Bool(slot.is_temporary)),
            ("active", Datum::Bool(slot.active_pid.is_some())),
            ("active_pid", slot.active_pid.map_or(Datum::Null, Datum::Int4)),
            ("restart_lsn", unless_lost(lsn(slot.restart_lsn.0))),
            ("confirmed_flush_lsn", lsn(slot.confirmed_lsn.0)),
            ("wal_status", text(if slot.is_lost { "lost" } else { "reserved" })),
            (
                "safe_wal_size",
                unless_lost(count(slot.bytes_max.saturating_sub(slot.n_retained_bytes))),
            ),
            ("two_phase", Datum::Bool(false)),
        ]);
    }
    Ok(())
}

/// Adds a row to pg_stat_replication for each replication connection of this gateway.
pub(super) fn push_senders(session: &dyn SessionInfo, rows: &mut Rows) {
    let Some(monitoring) = session.monitoring() else { return };
    let catalog = session.catalog();
    let known = |position: u64| if position == 0 { Datum::Null } else { lsn(position) };
    for sender in monitoring.sessions() {
        let Some(progress) = monitoring.senders.get(sender.process_id) else { continue };
        let status = progress.reply.unwrap_or_default().0;
        let state = match progress.state {
            SenderState::Startup => "startup",
            SenderState::Catchup => "catchup",
            SenderState::Streaming => "streaming",
        };
        rows.push([
            ("pid", Datum::Int4(sender.process_id)),
            ("usesysid", catalog.role_by_name(&sender.user).map_or(Datum::Null, |it| oid(it.oid))),
            ("usename", text(&sender.user)),
            ("application_name", text(&sender.application_name)),
            ("client_addr", sender.client.map_or(Datum::Null, |it| address(it.ip()))),
            ("client_port", Datum::Int4(sender.client.map_or(-1, |it| it.port().into()))),
            ("backend_start", Datum::Timestamptz(sender.started_micros)),
            ("state", text(state)),
            ("sent_lsn", known(progress.sent)),
            ("write_lsn", known(status.written)),
            ("flush_lsn", known(status.flushed)),
            ("replay_lsn", known(status.applied)),
            ("sync_priority", Datum::Int4(0)),
            ("sync_state", text("async")),
            ("reply_time", progress.reply.map_or(Datum::Null, |it| Datum::Timestamptz(it.1))),
        ]);
    }
}
