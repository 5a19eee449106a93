//! Reads the meta shard's keys as the log has them, committed or not.
//!
//! Raft takes its voters from the newest entry in the log. A replica that waited for the commit
//! index could be several changes behind after a restart, and count on a quorum that does not
//! overlap the current one.

use std::collections::BTreeMap;

use bytes::Bytes;
use cortex_shard_api::{LogIndex, ShardError};

use crate::{
    entry::Entry,
    log::LogError,
    shard::Shard,
    storage::{KeyRange, Keyspace, StorageError},
};

impl Shard {
    /// Returns the keys under `prefix` with the changes of the unapplied log suffix. Any replica
    /// answers. The result may be uncommitted: use it to find voters and addresses, not for users.
    pub fn logged_meta(&self, prefix: &[u8]) -> Result<Vec<(Bytes, Bytes)>, ShardError> {
        loop {
            let found = self.read_logged_meta(prefix);
            if let Some(found) = found.map_err(|error| self.core.storage_error(error))? {
                return Ok(found.into_iter().collect());
            }
        }
    }

    /// Returns the committed keys under `prefix`. Any replica answers, so they may be stale.
    pub fn applied_meta(&self, prefix: &[u8]) -> Result<Vec<(Bytes, Bytes)>, ShardError> {
        let state = self.core.published.load_full();
        let stored = state.snapshot.range(Keyspace::Kv, KeyRange::prefix(prefix), false);
        stored.map(|entry| entry.map_err(|error| self.core.storage_error(error))).collect()
    }

    /// Returns `None` if a checkpoint purged the suffix meanwhile; a newer state then has it.
    fn read_logged_meta(
        &self,
        prefix: &[u8],
    ) -> Result<Option<BTreeMap<Bytes, Bytes>>, StorageError> {
        let (state, flushed) = (self.core.published.load_full(), self.core.progress().flushed);
        let stored = state.snapshot.range(Keyspace::Kv, KeyRange::prefix(prefix), false);
        let mut found = stored.collect::<Result<BTreeMap<_, _>, _>>()?;
        let suffix = LogIndex(state.applied.0 + 1)..LogIndex(flushed.index.0 + 1);
        for entry in self.core.log.replay(suffix) {
            let entry = match entry {
                Ok(entry) => entry,
                Err(LogError::Purged { .. }) => return Ok(None),
                Err(error) => return Err(StorageError::Io(error.to_string())),
            };
            // `meta_write` always logs a single batch.
            let Entry::Batch { ops, .. } = Entry::decode(&entry.payload)? else { continue };
            for op in ops.at(entry.index) {
                let op = op?;
                if op.keyspace == Keyspace::Kv && op.key.starts_with(prefix) {
                    match op.value {
                        Some(value) => found.insert(op.key, value),
                        None => found.remove(&op.key),
                    };
                }
            }
        }
        Ok(Some(found))
    }
}
