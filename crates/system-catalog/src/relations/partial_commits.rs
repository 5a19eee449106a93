//! Builds cortex.partial_commits.

use cortex_cluster::partial_commits;
use cortex_shard_api::{Datum, ValueError, ValueErrorKind};

use super::{
    Source,
    rows::{Rows, count, maybe_text, text_array},
    statistics::require_monitor,
};

/// Adds a row for each transaction, shard and table. Keys are data, so they need SELECT.
pub async fn partial_commits(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    require_monitor(source, "partial_commits")?;
    let store = source.session.store();
    // The operator needs the known entries most while a shard is down.
    let _ = partial_commits::audit_now(store).await;
    let commits = partial_commits::list(store).await.map_err(|error| {
        let message = format!("could not list the partial commits: {}", error.message);
        ValueError::new(ValueErrorKind::ShardUnavailable, message)
            .with_hint("Restart the nodes or meta processes that are down.")
    })?;
    let authority = source.authority();
    for commit in commits {
        for part in commit.parts {
            let name = part.table.as_ref();
            let table = name.and_then(|it| source.catalog.tables.get(&it.oid));
            let shows_keys =
                authority.is_superuser || table.is_some_and(|it| authority.sees_all(it, None));
            let missing = commit.missing.iter().filter(|it| {
                it.shard == part.shard
                    && name.map(|name| name.oid).is_none_or(|oid| oid == it.table)
            });
            let missing = text_array(missing.map(|it| it.text.clone()));
            rows.push([
                ("transaction_id", count(commit.txn.0)),
                ("commit_time", Datum::Timestamptz(commit.micros)),
                ("shard_id", Datum::Int4(part.shard.0 as i32)),
                ("is_committed", Datum::Bool(part.is_committed)),
                ("database_name", maybe_text(name.map(|it| &it.database))),
                ("schema_name", maybe_text(name.map(|it| &it.schema))),
                ("table_name", maybe_text(name.map(|it| &it.name))),
                ("writes", count(part.n_writes)),
                ("keys", if shows_keys { text_array(part.keys) } else { Datum::Null }),
                ("has_all_keys", Datum::Bool(part.has_all_keys)),
                ("has_schema_changes", Datum::Bool(commit.has_ddl)),
                ("missing_rows", if shows_keys { missing } else { Datum::Null }),
            ]);
        }
    }
    Ok(())
}
