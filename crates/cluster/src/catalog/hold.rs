//! Blocks schema changes for a statement that they would otherwise starve.
//!
//! In PostgreSQL a statement queues for its table's lock and eventually gets it. Here a shard may
//! report that another gateway has changed the table. The statement is then bound again
//! (`cortex_session::retry`), and meets the next change if changes arrive faster than it reaches
//! its tables. After a few retries it therefore queues for the catalog object, like a schema
//! change.

use std::{collections::BTreeSet, pin::pin, time::Duration};

use cortex_errors::PgError;
use cortex_shard_api::{Oid, advisory::AdvisoryLock};
use tokio::time::timeout;

use super::objects;
use crate::{advisory_client::objects::ObjectsHeld, catalog::CatalogStore};

/// Longest wait for a hold. A transaction that keeps the table longer makes no further changes
/// meanwhile, so the statement can run. It may also be waiting for the statement's own transaction.
const HOLD_WAIT: Duration = Duration::from_secs(1);

impl CatalogStore {
    /// Blocks schema changes of these tables once the earlier ones have ended, and refreshes the
    /// catalog. Returns `None` on timeout.
    pub async fn hold_tables(
        &self,
        tables: &BTreeSet<Oid>,
    ) -> Result<Option<ObjectsHeld>, PgError> {
        let locks = tables.iter().flat_map(|it| [objects::privileges(*it), objects::table(*it)]);
        let shared: BTreeSet<_> = locks.map(|it| AdvisoryLock { is_shared: true, ..it }).collect();
        let held = self.advisory().hold_objects(shared, HOLD_WAIT).await?;
        if held.is_some() {
            self.undo_behind(tables).await?;
            self.refresh().await?;
        }
        Ok(held)
    }
}

/// Runs a future and drops `held` when it ends, or after `limit` while the future continues. The
/// limit is needed because the statement may wait for a row whose transaction waits to change the
/// schema.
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
    async fn statement_that_waits_for_a_blocked_schema_change_completes() {
        let (held, let_go) = oneshot::channel::<()>();
        let answer = run_holding(held, Duration::from_millis(10), let_go);
        let answer = timeout(Duration::from_secs(60), answer).await.expect("no circle");
        assert!(answer.is_err(), "the sender was dropped");
    }
}
