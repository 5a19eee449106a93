//! Acquires locks on catalog objects.
//!
//! The meta process keeps them in the same table as advisory locks, so it detects deadlocks that
//! involve both kinds. `catalog::objects` decides which objects a command locks.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{ValueError, advisory::AdvisoryLock};

use super::{
    AdvisoryLocks, NotTaken, Wait,
    session::{Scope, SessionLocks},
};
use crate::catalog::objects;

/// Longest wait without `lock_timeout` for a transaction that holds row or table locks. Deadlocks
/// that involve those locks are not detected.
const HOLDING_WAIT_MAX: Duration = Duration::from_secs(60);

impl SessionLocks {
    /// Locks an object until the transaction ends.
    pub async fn lock_object(
        &self,
        lock: AdvisoryLock,
        timeout: Option<Duration>,
    ) -> Result<(), PgError> {
        if objects::covering(lock).any(|it| self.is_holding(&it)) {
            return Ok(());
        }
        let wait = match timeout {
            Some(limit) => Wait::AtMost(limit),
            None if self.holds_rows() => Wait::AtMost(HOLDING_WAIT_MAX),
            None => Wait::ForEver,
        };
        match self.lock(lock, Scope::Transaction, wait).await {
            Err(NotTaken::InTime) if timeout.is_none() => {
                Err(PgError::new(SqlState::DEADLOCK_DETECTED, "deadlock detected").with_detail(
                    format!(
                        "A lock on a catalog object was not granted within {} seconds.",
                        HOLDING_WAIT_MAX.as_secs()
                    ),
                ))
            }
            locked => locked.map_err(|error| ValueError::from(error).into()),
        }
    }

    /// Like `lock_object`, for an optional lock: its holder is waiting for this transaction.
    pub async fn try_object(&self, lock: AdvisoryLock) -> Result<(), PgError> {
        match self.lock(lock, Scope::Transaction, Wait::No).await {
            Err(NotTaken::InTime) => Ok(()),
            tried => tried.map_err(|error| ValueError::from(error).into()),
        }
    }
}

/// Object locks that do not belong to a transaction. Dropping this releases them.
#[derive(Debug)]
pub struct ObjectsHeld {
    gateway: Arc<AdvisoryLocks>,
    locks: Arc<SessionLocks>,
}

impl AdvisoryLocks {
    /// Locks these objects in the given order, waiting for their holders. Returns `None` on
    /// timeout.
    pub async fn hold_objects(
        self: &Arc<Self>,
        objects: impl IntoIterator<Item = AdvisoryLock>,
        wait: Duration,
    ) -> Result<Option<ObjectsHeld>, PgError> {
        self.hold_objects_as(0, objects, wait).await
    }

    /// Like `hold_objects`, with the process ID that the list of locks shows.
    pub(crate) async fn hold_objects_as(
        self: &Arc<Self>,
        process_id: i32,
        objects: impl IntoIterator<Item = AdvisoryLock>,
        wait: Duration,
    ) -> Result<Option<ObjectsHeld>, PgError> {
        let until = Instant::now() + wait;
        let locks = Arc::new(SessionLocks::new(self.clone(), process_id, Arc::default()));
        // Releases the earlier locks if a later one times out.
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

impl ObjectsHeld {
    /// Like a drop, but waits for the release.
    pub(crate) async fn release(self) {
        self.locks.close().await;
    }
}

impl Drop for ObjectsHeld {
    fn drop(&mut self) {
        let locks = self.locks.clone();
        // Release immediately, because other sessions are waiting.
        self.gateway.runtime.spawn(async move { locks.close().await });
    }
}
