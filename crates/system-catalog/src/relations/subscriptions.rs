//! Builds pg_subscription, pg_subscription_rel and the statistics of subscriptions.

use cortex_cluster::{
    clock::now_micros,
    subscriptions::{self, Subscription, TableState},
};
use cortex_shard_api::{Datum, ValueError, ValueErrorKind, value::counter::lsn};

use super::{
    Source,
    rows::{Rows, count, letter, maybe_text, oid, text, text_array},
};

/// A running worker reports every 10 s, so one that is silent for this long has been killed.
const REPORT_MICROS_MAX: i64 = 30_000_000;

async fn all(source: &Source<'_>) -> Result<Vec<Subscription>, ValueError> {
    let meta = &**source.session.store().meta();
    let read = async {
        let mut all = Vec::new();
        for definition in subscriptions::definitions(meta).await? {
            all.extend(Subscription::read_for_view(meta, definition.oid).await?);
        }
        Ok::<_, cortex_errors::PgError>(all)
    };
    read.await.map_err(|error| {
        let message = format!("could not list the subscriptions: {}", error.message);
        ValueError::new(ValueErrorKind::ShardUnavailable, message)
            .with_hint("Restart the nodes or meta processes that are down.")
    })
}

/// Only superusers see the connection strings. For other roles they are empty.
pub async fn pg_subscription(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for Subscription { definition: it, .. } in all(source).await? {
        let connection = if source.authority().is_superuser { &it.connection } else { "" };
        rows.push([
            ("oid", oid(it.oid)),
            ("subdbid", oid(it.database)),
            ("subskiplsn", lsn(it.skip_lsn)),
            ("subname", text(&it.name)),
            ("subowner", oid(it.owner)),
            ("subenabled", Datum::Bool(it.is_enabled)),
            ("substream", Datum::Bool(it.is_streaming)),
            ("subtwophasestate", letter('d')),
            ("subdisableonerr", Datum::Bool(it.disables_on_error)),
            ("subconninfo", text(connection)),
            ("subslotname", maybe_text(it.slot)),
            ("subsynccommit", text(it.synchronous_commit)),
            ("subpublications", text_array(it.publications)),
        ]);
    }
    Ok(())
}

pub async fn pg_subscription_rel(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for it in all(source).await? {
        let copied = it.progress.worker.and_then(|it| it.copied);
        for (table, state) in it.tables.iter().filter(|it| source.catalog.tables.contains_key(it.0))
        {
            let (state, copy_lsn) = match *state {
                TableState::Ready(0) => ('r', Datum::Null),
                TableState::Ready(at) => ('r', lsn(at)),
                _ if copied == Some(*table) => ('d', Datum::Null),
                _ => ('i', Datum::Null),
            };
            rows.push([
                ("srsubid", oid(it.definition.oid)),
                ("srrelid", oid(*table)),
                ("srsubstate", letter(state)),
                ("srsublsn", copy_lsn),
            ]);
        }
    }
    Ok(())
}

pub async fn pg_stat_subscription(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    let time = |micros| if micros == 0 { Datum::Null } else { Datum::Timestamptz(micros) };
    let known = |at| if at == 0 { Datum::Null } else { lsn(at) };
    for Subscription { definition, progress, .. } in all(source).await? {
        let mut row = vec![("subid", oid(definition.oid)), ("subname", text(&definition.name))];
        let worker = progress.worker;
        if let Some(it) = worker.filter(|it| now_micros() - it.reported_micros < REPORT_MICROS_MAX)
        {
            row.extend([
                ("pid", Datum::Int4(it.process_id)),
                ("relid", it.copied.map_or(Datum::Null, oid)),
                ("received_lsn", known(it.received_lsn)),
                ("last_msg_send_time", time(it.sent_micros)),
                ("last_msg_receipt_time", time(it.received_micros)),
                ("latest_end_lsn", known(progress.applied.commit_lsn)),
                ("latest_end_time", time(it.reported_micros)),
            ]);
        }
        rows.push(row);
    }
    Ok(())
}

pub async fn error_counts(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for Subscription { definition, progress, .. } in all(source).await? {
        rows.push([
            ("subid", oid(definition.oid)),
            ("subname", text(definition.name)),
            ("apply_error_count", count(progress.n_apply_errors)),
            ("sync_error_count", count(progress.n_copy_errors)),
        ]);
    }
    Ok(())
}
