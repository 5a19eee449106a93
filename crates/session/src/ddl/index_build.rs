//! Makes CREATE INDEX and REINDEX wait until every shard has built a vector index.
//!
//! The shards build the index whether or not a session waits, and the build blocks nothing:
//! searches are only slower until it is ready. Interrupting the wait therefore does not stop the
//! build, and the client gets a notice.

use std::{pin::pin, sync::Arc, time::Duration};

use cortex_cluster::catalog::{CatalogStore, vector_indexes::progress};
use cortex_errors::PgError;
use cortex_planner::catalog::Table;
use cortex_session_api::statement::Notice;
use cortex_shard_api::Oid;
use futures::future::try_join_all;

use crate::{read::centroids::share_training, session::Session};

/// Polling interval. It starts short because most new tables are small, and grows until polling is
/// cheap.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// A shard that is building an index may respond slowly.
const ANSWER_WAIT: Duration = Duration::from_secs(60);

/// Waits for a vector index that the statement has created and committed. The index exists even
/// if the wait is interrupted.
pub(crate) async fn await_index(session: &mut Session, index: Oid) {
    let (_shield, cancel) = session.shield.raise_cancellable();
    session.show(|activity| activity.index = Some(index));
    let waited =
        cancel.run_until_cancelled(built_in_partitions(&session.gateway.store, index)).await;
    session.show(|activity| activity.index = None);
    let reason = match waited {
        Some(Ok(())) => return,
        Some(Err(error)) if error.down.is_none() => {
            let message =
                format!("the index was created, but could not be built: {}", error.message);
            return session.notices.warning("01000", &message);
        }
        Some(Err(error)) => Some(error.message.clone()),
        None => None,
    };
    let catalog = session.gateway.store.current();
    if let Some((table, _)) = catalog.index(index) {
        session.notices.extend([still_building(&index_name(table, index), reason)]);
    }
}

/// Builds a vector index again on the leaders of its shards, while searches use the old graphs.
pub(super) async fn rebuild_index(store: &CatalogStore, index: Oid) -> Result<(), PgError> {
    let catalog = store.current();
    let Some((table, Some(position))) = catalog.index(index) else { return Ok(()) };
    // This starts the index, and gives it the current version of the table.
    progress(store, &table.descriptor, position, ANSWER_WAIT).await;
    let (storage, mut requests) = (table.descriptor.indexes[position].storage, Vec::new());
    for shard in table.descriptor.shards() {
        let client = store.shard(shard)?;
        requests.push(async move { client.rebuild_vector_index(storage).await });
    }
    // A shard cannot read the rows of a later schema change until a request supplies the table.
    let mut started = pin!(try_join_all(requests));
    loop {
        if let Ok(started) = tokio::time::timeout(PAUSE_MAX, &mut started).await {
            started?;
            break;
        }
        if let Some((table, Some(position))) = store.current().index(index) {
            progress(store, &table.descriptor, position, ANSWER_WAIT).await;
        }
    }
    built(store, index).await
}

async fn built_in_partitions(store: &CatalogStore, index: Oid) -> Result<(), PgError> {
    let catalog = store.current();
    // Any other index was built by the statement.
    let is_vector = |(table, at): (&Arc<Table>, Option<usize>)| {
        at.is_some_and(|at| table.descriptor.indexes[at].vector().is_some())
    };
    let all = match catalog.index(index).is_some_and(is_vector) {
        true => catalog.with_partitions_of(index),
        false => vec![index],
    };
    for index in all {
        built(store, index).await?;
    }
    Ok(())
}

/// Returns when searches use the index on all shards, or when its state cannot be determined.
async fn built(store: &CatalogStore, index: Oid) -> Result<(), PgError> {
    let mut pause = PAUSE_MIN;
    loop {
        let catalog = store.current();
        // Another session may have dropped the index.
        let Some((table, Some(position))) = catalog.index(index) else { return Ok(()) };
        let progress = progress(store, &table.descriptor, position, ANSWER_WAIT).await;
        if progress.is_ready() {
            return Ok(());
        }
        if let Some((_, error)) = progress.missing {
            return Err(error);
        }
        share_training(store, &table.descriptor, position).await;
        tokio::time::sleep(pause).await;
        pause = (2 * pause).min(PAUSE_MAX);
    }
}

fn index_name(table: &Table, index: Oid) -> String {
    let names = table.relation_names();
    names.into_iter().find(|(oid, _)| *oid == index).map_or(String::new(), |(_, name)| name)
}

fn still_building(index: &str, reason: Option<String>) -> Notice {
    let progress = "Searches compare all rows until the index is ready. Follow its progress in \
                    pg_stat_progress_create_index.";
    Notice {
        severity: "NOTICE",
        code: "00000",
        message: format!("index \"{index}\" was created and is still being built"),
        detail: reason,
        hint: Some(progress.to_owned()),
    }
}
