//! Builds pg_locks: the table locks and the waits of this gateway, and the advisory and catalog object locks of
//! all gateways.

use std::collections::HashSet;

use cortex_cluster::catalog::objects;
use cortex_planner::catalog::edit::DATABASE;
use cortex_shard_api::{
    Datum, Oid, TxnId, ValueError, advisory::AdvisoryEntry, client::TableLock, usage::LockTarget,
};

use super::rows::{Rows, oid, text};
use crate::{
    monitoring::{
        sessions::ActivityRow,
        waits::{Awaited, ClusterActivity, Gateways},
    },
    session_info::SessionInfo,
};

pub async fn pg_locks(session: &dyn SessionInfo, rows: &mut Rows) -> Result<(), ValueError> {
    let sessions = session.activities();
    let database = oid(session.catalog().current_database());
    let process = |txn: TxnId| {
        let found = sessions.iter().find(|it| it.txn == Some(txn));
        found.map(|it| it.process_id)
    };
    let mut listed = HashSet::new();
    for (table, txn, lock, granted) in session.store().locks().snapshot() {
        let mode = match lock {
            TableLock::Shared => "RowExclusiveLock",
            TableLock::Exclusive => "AccessExclusiveLock",
            TableLock::Mode(mode) => mode.lock_name(),
        };
        listed.insert((table, process(txn), mode, granted));
        rows.push([
            ("locktype", text("relation")),
            ("database", database.clone()),
            ("relation", oid(table)),
            ("virtualtransaction", text(txn.to_string())),
            ("pid", process(txn).map_or(Datum::Null, Datum::Int4)),
            ("mode", text(mode)),
            ("granted", Datum::Bool(granted)),
            ("fastpath", Datum::Bool(false)),
        ]);
    }
    let is_busy = |it: &ActivityRow| it.state == "active" && it.process_id != session.process_id();
    if let Some(monitoring) = session.monitoring().filter(|_| sessions.iter().any(is_busy)) {
        let found = ClusterActivity::collect(monitoring, Gateways::This).await;
        for wait in found
            .waits
            .iter()
            .filter(|it| it.shard.is_some() && found.session(it.process_id).is_some())
        {
            // As in PostgreSQL, a wait for a row is a wait for the transaction that holds it.
            let (database, relation, mode) = match wait.awaited {
                Awaited::Data(LockTarget::Table(table)) => {
                    (database.clone(), oid(table), Datum::Null)
                }
                _ => (Datum::Null, Datum::Null, text("ShareLock")),
            };
            rows.push([
                ("locktype", text(wait.awaited.event())),
                ("database", database),
                ("relation", relation),
                ("pid", Datum::Int4(wait.process_id)),
                ("mode", mode),
                ("granted", Datum::Bool(false)),
                ("fastpath", Datum::Bool(false)),
                ("waitstart", wait.since_micros.map_or(Datum::Null, Datum::Timestamptz)),
            ]);
        }
    }
    for AdvisoryEntry { gateway, request, is_granted } in session.advisory_locks().await {
        if objects::TemporaryUse::of_lock(&request.lock).is_some() {
            continue;
        }
        let key = request.lock.key;
        let (kind, class, object, form) = match objects::shown(&key) {
            Some((kind, class, object)) => (kind, class.0, object.0, 0),
            None => ("advisory", key.class, key.object, key.form.into()),
        };
        let relation = if kind == "relation" { oid(Oid(object)) } else { Datum::Null };
        let mode = match (kind, request.lock.is_shared) {
            ("relation", true) => "AccessShareLock",
            ("relation", false) => "AccessExclusiveLock",
            _ => request.lock.mode_name(),
        };
        // With other gateways, a table lock is also held on the meta process.
        if kind == "relation"
            && listed.remove(&(Oid(object), Some(request.process_id), mode, is_granted))
        {
            continue;
        }
        let database = match (kind, key.database) {
            ("advisory", 0) => oid(DATABASE),
            ("advisory", other) => oid(Oid(other)),
            _ => database.clone(),
        };
        rows.push([
            ("locktype", text(kind)),
            ("database", database),
            ("relation", relation),
            ("classid", Datum::Oid(class)),
            ("objid", Datum::Oid(object)),
            ("objsubid", Datum::Int2(form)),
            // Sessions on two gateways may have the same process ID.
            ("virtualtransaction", text(format!("{gateway}/{}", request.session))),
            ("pid", Datum::Int4(request.process_id)),
            ("mode", text(mode)),
            ("granted", Datum::Bool(is_granted)),
            ("fastpath", Datum::Bool(false)),
        ]);
    }
    Ok(())
}
