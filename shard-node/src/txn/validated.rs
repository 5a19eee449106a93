//! Transactions between their validation and their commit.
//!
//! A validated transaction may already be committed on another shard, so rejecting it here would
//! cause a partial commit. A pause, a fence or a shutdown therefore begins with a drain: it blocks
//! new validations and waits for the commits of earlier ones (docs/adr/0038).

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use cortex_shard_api::{ShardError, TxnId};
use hashbrown::HashMap;
use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::time::{Instant, sleep};

use super::Txn;
use crate::{
    fences::{FenceKey, Used},
    simulation::Protection,
};

/// How long a validation delays drains, in case its gateway is frozen. A gateway repeats a
/// validation that is older than 0.5 s.
const VALID_FOR: Duration = Duration::from_secs(3);

/// How long a validation waits for a drain. Two drains on different shards can each wait for a
/// transaction that the other blocks. This limit ends that deadlock well within `VALID_FOR`.
const BLOCKED_MAX: Duration = Duration::from_secs(1);

/// Polling keeps notifications off the path of ordinary commits.
const POLL: Duration = Duration::from_millis(1);

/// The transactions that an operation would reject.
pub(crate) enum Affected {
    All,
    Only(TxnId),
    /// The writers of the tables or shard maps of these fences.
    Writers(BTreeSet<FenceKey>),
}

impl Affected {
    fn includes(&self, txn: TxnId, used: &[Used]) -> bool {
        match self {
            Affected::All => true,
            Affected::Only(only) => *only == txn,
            Affected::Writers(keys) => used.iter().any(|used| keys.contains(&used.key)),
        }
    }
}

/// The validated transactions of a shard. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Validated(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    txns: HashMap<TxnId, Entry>,
    drains: Vec<Arc<Affected>>,
    is_closed: bool,
}

struct Entry {
    expires: Instant,
    used: SmallVec<Used, 2>,
}

impl Entry {
    fn is_valid(&self) -> bool {
        Instant::now() < self.expires && !Protection::ValidatedCommits.is_off()
    }
}

/// Keeps a transaction registered until it is dropped.
pub(crate) struct Validation(Validated, TxnId);

impl Drop for Validation {
    fn drop(&mut self) {
        self.0.0.lock().txns.remove(&self.1);
    }
}

/// Blocks the validations of the affected transactions until it is dropped.
pub(crate) struct Drain(Validated, Arc<Affected>);

impl Drop for Drain {
    fn drop(&mut self) {
        self.0.0.lock().drains.retain(|it| !Arc::ptr_eq(it, &self.1));
    }
}

impl Validated {
    /// Registers a transaction. The caller checks pauses and fences afterwards, so an operation
    /// either fails that check or waits for the commit.
    pub(crate) async fn register(&self, txn: &Txn) -> Result<(), ShardError> {
        let deadline = Instant::now() + BLOCKED_MAX;
        while !self.try_register(txn) {
            if Instant::now() >= deadline || self.0.lock().is_closed {
                let reason = "a concurrent switchover, shutdown, schema change or shard move";
                return Err(ShardError::Conflict { reason: reason.to_owned() });
            }
            sleep(POLL).await;
        }
        Ok(())
    }

    fn try_register(&self, txn: &Txn) -> bool {
        let mut own = txn.state.lock();
        let mut state = self.0.lock();
        let is_blocked =
            state.is_closed || state.drains.iter().any(|it| it.includes(txn.id, &own.used));
        if is_blocked && !state.txns.get(&txn.id).is_some_and(Entry::is_valid) {
            return false;
        }
        let entry = Entry { expires: Instant::now() + VALID_FOR, used: own.used.clone() };
        state.txns.insert(txn.id, entry);
        own.validation.get_or_insert_with(|| Validation(self.clone(), txn.id));
        true
    }

    /// Waits until no affected transaction other than `caller` is validated.
    pub(crate) async fn drain(&self, affected: Affected, caller: Option<TxnId>) -> Drain {
        let drain = Drain(self.clone(), Arc::new(affected));
        self.0.lock().drains.push(drain.1.clone());
        let delays = |(id, entry): (&TxnId, &Entry)| {
            Some(*id) != caller && entry.is_valid() && drain.1.includes(*id, &entry.used)
        };
        while self.0.lock().txns.iter().any(delays) {
            sleep(POLL).await;
        }
        drain
    }

    /// Returns true from a transaction's validation until its commit or rollback has ended.
    pub(crate) fn contains(&self, txn: TxnId) -> bool {
        self.0.lock().txns.contains_key(&txn)
    }

    /// Drains all transactions, and rejects all later validations.
    pub(crate) async fn close(&self) {
        self.0.lock().is_closed = true;
        self.drain(Affected::All, None).await;
    }

    /// Calls `abort` and returns true, unless the transaction is validated.
    pub(crate) fn try_abort(&self, txn: TxnId, abort: impl FnOnce()) -> bool {
        let state = self.0.lock();
        let may_abort = !state.txns.get(&txn).is_some_and(Entry::is_valid);
        if may_abort {
            abort();
        }
        may_abort
    }
}
