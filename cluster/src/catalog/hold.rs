//! Tables whose schema stays as it is for statements that changes of it pass again and again.
//!
//! In Postgres a statement stands in the queue for its table's lock, and is let through. Here it may learn from a shard that
//! another gateway's change has passed it; then it is bound again (`exec::rerun`), and meets the next change if these come
//! faster than it gets to its tables. So after a few it takes its place among those who change the
//! table: in line for the catalog's object.

use std::{collections::BTreeSet, pin::pin, time::Duration};

use cortex_errors::PgError;
use cortex_shard_api::{Oid, advisory::AdvisoryLock};
use tokio::time::timeout;

use super::objects;
use crate::{advisory_client::objects::ObjectsHeld, catalog::CatalogStore};

/// How long a hold is waited for. Who has the table for longer changes nothing else meanwhile, so
/// the statement may as well run; or waits for what the statement's own transaction holds.
const HOLD_WAIT: Duration = Duration::from_secs(1);

impl CatalogStore {
    /// Holds schema changes of these tables off, once those before it in line have ended; the
    /// catalog is the newest then. `None` if one goes on for too long.
    pub async fn hold_tables(
        &self,
        tables: &BTreeSet<Oid>,
    ) -> Result<Option<ObjectsHeld>, PgError> {
        let shared = |table: &Oid| AdvisoryLock { is_shared: true, ..objects::table(*table) };
        let held = self.advisory().hold_objects(tables.iter().map(shared), HOLD_WAIT).await?;
        if held.is_some() {
            self.undo_behind(tables).await?;
            self.refresh().await?;
        }
        Ok(held)
    }
}

/// Runs a future and lets `held` go with its end, but after `limit` at the latest; then the future goes on without. A statement
/// may wait for a row whose transaction waits to change the schema.
pub async fn run_holding<H, T>(held: H, limit: Duration, run: impl Future<Output = T>) -> T {
    let mut run = pin!(run);
    let in_time = timeout(limit, &mut run).await;
    drop(held);
    match in_time {
        Ok(done) => done,
        Err(_) => run.await,
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn a_statement_that_waits_for_who_is_held_off_gets_its_answer() {
        let (held, let_go) = oneshot::channel::<()>();
        let answer = run_holding(held, Duration::from_millis(10), let_go);
        let answer = timeout(Duration::from_secs(60), answer).await.expect("no circle");
        assert!(answer.is_err(), "the sender was dropped");
    }
}
