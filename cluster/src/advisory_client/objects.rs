//! Locks of the catalog's objects: the meta process has them in one table with the advisory locks,
//! so who closes a circle of both is told.
//!
//! Not here: which objects a command locks (`catalog::objects`).

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{Oid, ValueError, advisory::AdvisoryLock};

use super::{
    AdvisoryLocks, NotTaken, Wait,
    session::{Scope, SessionLocks},
};
use crate::catalog::objects;

/// A wait without `lock_timeout` of a transaction that holds row or table locks ends after this:
/// others may wait for those, a circle that nobody sees whole.
const HOLDING_WAIT_MAX: Duration = Duration::from_secs(60);

impl SessionLocks {
    /// Locks an object until the transaction ends.
    pub async fn lock_object(
        &self,
        lock: AdvisoryLock,
        timeout: Option<Duration>,
    ) -> Result<(), PgError> {
        let wait = match timeout {
            Some(limit) => Wait::AtMost(limit),
            None if self.holds_rows() => Wait::AtMost(HOLDING_WAIT_MAX),
            None => Wait::ForEver,
        };
        match self.lock(lock, Scope::Transaction, wait).await {
            Err(NotTaken::InTime) if timeout.is_none() => {
                Err(PgError::new(SqlState::DEADLOCK_DETECTED, "deadlock detected").with_detail(
                    format!(
                        "An object of the catalog was not free within {} seconds.",
                        HOLDING_WAIT_MAX.as_secs()
                    ),
                ))
            }
            locked => locked.map_err(|error| ValueError::from(error).into()),
        }
    }

    /// The same for one that need not be had: whoever has it waits for this transaction.
    pub async fn try_object(&self, lock: AdvisoryLock) -> Result<(), PgError> {
        match self.lock(lock, Scope::Transaction, Wait::No).await {
            Err(NotTaken::InTime) => Ok(()),
            tried => tried.map_err(|error| ValueError::from(error).into()),
        }
    }
}

/// A transaction that has read a table for so long tells other gateways. Most are over by then, and
/// cost the meta process nothing.
const READ_TOLD_AFTER: Duration = Duration::from_millis(20);

/// Who changes a table waits so long first: then those are known that had begun to read it.
pub(crate) const READERS_KNOWN_AFTER: Duration = Duration::from_millis(30);

impl SessionLocks {
    /// Has schema changes on other gateways wait for the transaction, which reads these tables, if
    /// it goes on for a moment. Where a change is under way they are read as they were.
    pub fn share_tables_soon(self: &Arc<Self>, tables: BTreeSet<Oid>) {
        let (reading, session) = (self.running(), Arc::downgrade(self));
        self.gateway.runtime.spawn(async move {
            tokio::time::sleep(READ_TOLD_AFTER).await;
            for table in tables {
                let Some(session) = session.upgrade() else { return };
                let lock = AdvisoryLock { is_shared: true, ..objects::table(table) };
                if !session.lock_within(reading, lock).await {
                    return;
                }
            }
        });
    }
}

/// Objects that are locked for something else than a session's transaction, until this is dropped.
#[derive(Debug)]
pub struct ObjectsHeld {
    gateway: Arc<AdvisoryLocks>,
    locks: Arc<SessionLocks>,
}

impl AdvisoryLocks {
    /// Waits for the transactions that have these objects, in the order given. `None`: they did not
    /// end in time.
    pub async fn hold_objects(
        self: &Arc<Self>,
        objects: impl IntoIterator<Item = AdvisoryLock>,
        wait: Duration,
    ) -> Result<Option<ObjectsHeld>, PgError> {
        let until = Instant::now() + wait;
        let locks = Arc::new(SessionLocks::new(self.clone(), 0, Arc::default()));
        // Lets go of the first ones if a later one cannot be had.
        let held = ObjectsHeld { gateway: self.clone(), locks: locks.clone() };
        for object in objects {
            let left = until.saturating_duration_since(Instant::now());
            let wait = if left.is_zero() { Wait::No } else { Wait::AtMost(left) };
            match locks.lock(object, Scope::Session, wait).await {
                Ok(()) => {}
                Err(NotTaken::InTime | NotTaken::Deadlock(_)) => return Ok(None),
                Err(error) => return Err(ValueError::from(error).into()),
            }
        }
        Ok(Some(held))
    }
}

impl Drop for ObjectsHeld {
    fn drop(&mut self) {
        let locks = self.locks.clone();
        // At once: others wait for it.
        self.gateway.runtime.spawn(async move { locks.close().await });
    }
}
