//! The keys that open transactions have written under EXCLUDE constraints (docs/adr/0061).
//!
//! Write sets are private, and conflicts are not by equality, so neither an index nor a key lock
//! shows them. The entries here last as long as the locks of their statements.

use std::sync::atomic::{AtomicBool, Ordering};

use cortex_functions::terms::exclusion::ExclusiveKeys;
use cortex_shard_api::{StorageId, TxnId, ValueError};
use hashbrown::HashMap;
use parking_lot::Mutex;

/// A transaction with more keys in one index conflicts with all other writers of that index.
const KEYS_MAX: usize = if cfg!(test) { 16 } else { 10_000 };

/// A statement, by its transaction and its mark.
pub(crate) type Owner = (TxnId, u32);

/// The result of `PendingKeys::add`.
pub(crate) enum Added {
    Done,
    /// This statement has written conflicting keys, or may have.
    Blocked(Owner),
    /// The transaction has too many keys, and must call `take_all`.
    Full,
}

/// The keys of one transaction in one index.
#[derive(Default)]
struct Written {
    /// By `ExclusiveKeys::group`, each with the mark of its statement.
    groups: HashMap<u64, Vec<(u32, ExclusiveKeys)>>,
    n_keys: usize,
    /// The mark from which the transaction no longer lists its keys.
    has_all: Option<u32>,
}

#[derive(Default)]
pub(crate) struct PendingKeys {
    indexes: Mutex<HashMap<StorageId, HashMap<TxnId, Written>>>,
    /// False while there are no entries, so that other transactions end without the lock.
    is_used: AtomicBool,
}

impl PendingKeys {
    /// Lists the keys, unless they conflict with those of another transaction.
    pub(crate) fn add(
        &self,
        index: StorageId,
        (txn, mark): Owner,
        keys: &ExclusiveKeys,
        conflicts: impl Fn(&ExclusiveKeys) -> Result<bool, ValueError>,
    ) -> Result<Added, ValueError> {
        let mut indexes = self.indexes.lock();
        self.is_used.store(true, Ordering::SeqCst);
        let writers = indexes.entry(index).or_default();
        for (other, written) in writers.iter().filter(|it| *it.0 != txn) {
            if let Some(mark) = written.has_all {
                return Ok(Added::Blocked((*other, mark)));
            }
            for (mark, theirs) in written.groups.get(&keys.group).into_iter().flatten() {
                if conflicts(theirs)? {
                    return Ok(Added::Blocked((*other, *mark)));
                }
            }
        }
        let own = writers.entry(txn).or_default();
        if own.has_all.is_none() {
            if own.n_keys == KEYS_MAX {
                return Ok(Added::Full);
            }
            own.groups.entry(keys.group).or_default().push((mark, keys.clone()));
            own.n_keys += 1;
        }
        Ok(Added::Done)
    }

    /// Makes all later writers of the index wait for the statement.
    pub(crate) fn take_all(&self, index: StorageId, (txn, mark): Owner) {
        let mut indexes = self.indexes.lock();
        self.is_used.store(true, Ordering::SeqCst);
        indexes.entry(index).or_default().entry(txn).or_default().has_all.get_or_insert(mark);
    }

    /// Removes the keys that the transaction has just added, for a row that it does not write.
    pub(crate) fn withdraw(&self, index: StorageId, txn: TxnId, keys: &ExclusiveKeys) {
        let mut indexes = self.indexes.lock();
        let own = indexes.get_mut(&index).and_then(|it| it.get_mut(&txn));
        if let Some(own) = own.filter(|it| it.has_all.is_none())
            && let Some(group) = own.groups.get_mut(&keys.group)
            && group.pop().is_some()
        {
            own.n_keys -= 1;
            if group.is_empty() {
                own.groups.remove(&keys.group);
            }
        }
    }

    /// Removes the keys of the statements after the mark `kept`, or of all statements.
    pub(crate) fn release(&self, txn: TxnId, kept: Option<u32>) {
        if !self.is_used.load(Ordering::SeqCst) {
            return;
        }
        let mut indexes = self.indexes.lock();
        indexes.retain(|_, writers| {
            if let Some(own) = writers.get_mut(&txn) {
                own.has_all.take_if(|mark| Some(*mark) > kept);
                own.groups.retain(|_, group| {
                    group.retain(|it| Some(it.0) <= kept);
                    !group.is_empty()
                });
                own.n_keys = own.groups.values().map(Vec::len).sum();
                if own.n_keys == 0 && own.has_all.is_none() {
                    writers.remove(&txn);
                }
            }
            !writers.is_empty()
        });
        self.is_used.store(!indexes.is_empty(), Ordering::SeqCst);
    }
}
