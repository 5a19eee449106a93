//! Builds pg_stat_activity, cortex.activity and cortex.lock_waits.

use cortex_planner::catalog::security::predefined;
use cortex_shard_api::{Datum, SqlType, usage::LockTarget};

use super::{
    Source,
    rows::{Rows, address, array, maybe_text, oid, text},
};
use crate::monitoring::{
    sessions::ActivityRow,
    waits::{Awaited, ClusterActivity, Gateways},
};

/// PostgreSQL's text in place of the statement of another role.
pub(super) const HIDDEN: &str = "<insufficient privilege>";

async fn collect(source: &Source<'_>, gateways: Gateways) -> ClusterActivity {
    let sessions = source.session.activities();
    let is_busy =
        |it: &ActivityRow| it.state == "active" && it.process_id != source.session.process_id();
    // Idle sessions wait for no lock, so the shards need not be asked.
    let Some(monitoring) = source
        .session
        .monitoring()
        .filter(|_| gateways == Gateways::All || sessions.iter().any(is_busy))
    else {
        let gateway = source.session.store().cluster().number();
        return ClusterActivity {
            sessions: sessions.into_iter().map(|it| (gateway, it)).collect(),
            ..ClusterActivity::default()
        };
    };
    let found = ClusterActivity::collect(monitoring, gateways).await;
    found.warnings.iter().for_each(|warning| source.session.warn(warning.clone()));
    found
}

/// Returns true if the current role may see what a session does.
fn is_visible(source: &Source<'_>, session: &ActivityRow) -> bool {
    let (authority, role) = (source.authority(), source.catalog.role_by_name(&session.user));
    authority.acts_as(predefined::READ_ALL_STATS)
        || role.is_some_and(|it| authority.acts_as(it.oid))
}

/// Returns the columns that pg_stat_activity and cortex.activity share.
fn common_columns(
    source: &Source<'_>,
    found: &ClusterActivity,
    session: &ActivityRow,
) -> Vec<(&'static str, Datum)> {
    let is_visible = is_visible(source, session);
    let mut columns = vec![
        ("datname", maybe_text(source.catalog.database_name(session.database))),
        ("pid", Datum::Int4(session.process_id)),
        ("usename", text(&session.user)),
        ("application_name", text(&session.application_name)),
        ("query", text(if is_visible { &session.query } else { HIDDEN })),
    ];
    if is_visible {
        let (event_type, event) = found.wait_event(session).unzip();
        columns.extend([
            ("client_addr", session.client.map_or(Datum::Null, |it| address(it.ip()))),
            ("backend_start", Datum::Timestamptz(session.started_micros)),
            ("query_start", Datum::Timestamptz(session.query_started_micros)),
            ("xact_start", session.txn_started_micros.map_or(Datum::Null, Datum::Timestamptz)),
            ("wait_event_type", maybe_text(event_type)),
            ("wait_event", maybe_text(event)),
            ("state", text(&session.state)),
        ]);
    }
    columns
}

pub async fn pg_stat_activity(source: &Source<'_>, rows: &mut Rows) {
    let found = collect(source, Gateways::This).await;
    for (_, session) in &found.sessions {
        let role = source.catalog.role_by_name(&session.user);
        let mut columns = common_columns(source, &found, session);
        columns.extend([
            ("datid", oid(session.database)),
            ("usesysid", role.map_or(Datum::Null, |role| oid(role.oid))),
        ]);
        if is_visible(source, session) {
            let sender =
                source.session.monitoring().and_then(|it| it.senders.get(session.process_id));
            columns.extend([
                // PostgreSQL shows -1 for a Unix socket.
                ("client_port", Datum::Int4(session.client.map_or(-1, |it| it.port().into()))),
                ("state_change", Datum::Timestamptz(session.state_changed_micros)),
                (
                    "backend_type",
                    text(if sender.is_some() { "walsender" } else { "client backend" }),
                ),
            ]);
        }
        rows.push(columns);
    }
}

/// Builds cortex.activity: the sessions of all gateways.
pub async fn activity(source: &Source<'_>, rows: &mut Rows) {
    let found = collect(source, Gateways::All).await;
    for (gateway, session) in &found.sessions {
        let blockers = found.blockers_of(session.process_id).into_iter().map(Datum::Int4).collect();
        let own = [
            ("gateway_id", Datum::Int4(gateway.cast_signed())),
            ("blocked_by", array(SqlType::Int4, blockers)),
        ];
        rows.push(common_columns(source, &found, session).into_iter().chain(own));
    }
}

/// Builds cortex.lock_waits: a row for each waiting session and each session that blocks it.
pub async fn lock_waits(source: &Source<'_>, rows: &mut Rows) {
    let found = collect(source, Gateways::All).await;
    let query = |session: Option<&ActivityRow>| {
        maybe_text(session.map(|it| if is_visible(source, it) { &it.query } else { HIDDEN }))
    };
    for wait in &found.waits {
        let (lock_type, table) = match wait.awaited {
            Awaited::Data(LockTarget::Table(table)) => ("table", source.catalog.tables.get(&table)),
            Awaited::Data(LockTarget::Row(storage)) => {
                ("row", source.catalog.tables.values().find(|it| it.storages().contains(&storage)))
            }
            Awaited::Advisory | Awaited::Object => (wait.awaited.event(), None),
        };
        let waiter = found.session(wait.process_id);
        let since = wait.since_micros.or(waiter.map(|it| it.query_started_micros));
        // A blocker is unknown if it is background work, or if its gateway did not answer.
        let unknown = wait.blockers.is_empty().then_some(None);
        for blocking_pid in wait.blockers.iter().copied().map(Some).chain(unknown) {
            let blocker = blocking_pid.and_then(|it| found.session(it));
            rows.push([
                ("pid", Datum::Int4(wait.process_id)),
                ("blocking_pid", blocking_pid.map_or(Datum::Null, Datum::Int4)),
                ("lock_type", text(lock_type)),
                ("shard_id", wait.shard.map_or(Datum::Null, |it| Datum::Int4(it.0.cast_signed()))),
                ("schema_name", maybe_text(table.map(|it| &it.descriptor.schema))),
                ("table_name", maybe_text(table.map(|it| &it.descriptor.name))),
                ("waiting_since", since.map_or(Datum::Null, Datum::Timestamptz)),
                ("query", query(waiter)),
                (
                    "blocking_state",
                    maybe_text(blocker.filter(|it| is_visible(source, it)).map(|it| &it.state)),
                ),
                ("blocking_query", query(blocker)),
            ]);
        }
    }
}
