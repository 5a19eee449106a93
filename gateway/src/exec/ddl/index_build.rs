//! CREATE INDEX of a vector index ends when every shard has made it.
//!
//! The shards build whether anybody waits or not, and nobody is held up meanwhile: searches compare all rows until then. So
//! whatever ends the waiting ends nothing else, and the user is told.

use std::time::Duration;

use cortex_shard_api::Oid;

use crate::{
    cluster::catalog::{CatalogStore, vector_indexes::progress},
    error::PgError,
    exec::session::Session,
    statement::Notice,
};

/// Between two questions: short at first, because most new tables are small; then so that asking costs nothing.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// A shard busy with building may take its time to answer.
const ANSWER_WAIT: Duration = Duration::from_secs(60);

impl Session {
    /// Waits for a vector index that the statement has made and committed: it is there, whoever
    /// stops waiting.
    pub(crate) async fn await_index(&mut self, index: Oid) {
        let (_shield, cancel) = self.shield.raise_cancellable();
        self.show(|activity| activity.index = Some(index));
        let waited = cancel.run_until_cancelled(built(&self.gateway.store, index)).await;
        self.show(|activity| activity.index = None);
        let reason = match waited {
            Some(Ok(())) => return,
            Some(Err(error)) => Some(error.message.clone()),
            None => None,
        };
        let catalog = self.gateway.store.current();
        if let Some((table, _)) = catalog.index(index) {
            self.tell([still_building(&index_name(table, index), reason)]);
        }
    }
}

/// Returns when searches use the index on all shards, or nobody can tell.
async fn built(store: &CatalogStore, index: Oid) -> Result<(), PgError> {
    let mut pause = PAUSE_MIN;
    loop {
        let catalog = store.current();
        // Somebody may have dropped it by now.
        let Some((table, Some(position))) = catalog.index(index) else { return Ok(()) };
        let progress = progress(store, &table.descriptor, position, ANSWER_WAIT).await;
        if progress.is_ready() {
            return Ok(());
        }
        if let Some((_, error)) = progress.missing {
            return Err(error);
        }
        tokio::time::sleep(pause).await;
        pause = (2 * pause).min(PAUSE_MAX);
    }
}

fn index_name(table: &cortex_planner::catalog::Table, index: Oid) -> String {
    let names = table.relation_names();
    names.into_iter().find(|(oid, _)| *oid == index).map_or(String::new(), |(_, name)| name)
}

fn still_building(index: &str, reason: Option<String>) -> Notice {
    let progress = "Searches compare all rows until it is ready; pg_stat_progress_create_index shows how far it is.";
    Notice {
        severity: "NOTICE",
        code: "00000",
        message: format!("index \"{index}\" was created and is being built further"),
        detail: reason,
        hint: Some(progress.to_owned()),
    }
}
