//! Summarizes a write set for its participant record, in a time that its size does not affect.

use bytes::Bytes;
use cortex_shard_api::{StorageId, commits::TableWrites};

use super::{WriteSet, run::Run};
use crate::storage::Keyspace;

/// The writes of each table whose keys are listed. Every participant logs these keys.
const KEYS_MAX: usize = 16;

impl WriteSet {
    /// Returns every written table, with at most `key_bytes` of keys in total.
    pub(crate) fn summary(&self, mut key_bytes: usize) -> Vec<TableWrites> {
        let mut tables = Vec::new();
        for part in self.parts.iter().filter(|part| part.keyspace == Keyspace::Rows) {
            let (runs, buffer) = (part.runs(), &part.buffer);
            let n_writes = buffer.len() + runs.iter().map(Run::n_writes).sum::<usize>();
            let buffered = (0..buffer.len() as u32).map(|at| buffer.key(at));
            let mut keys = Vec::new();
            for key in runs.iter().map(|run| run.bounds().0).chain(buffered).take(KEYS_MAX) {
                let Some(left) = key_bytes.checked_sub(key.len()) else { break };
                key_bytes = left;
                keys.push(Bytes::copy_from_slice(key));
            }
            let (storage, has_all_keys) = (StorageId(part.id as u32), keys.len() == n_writes);
            keys.sort_unstable();
            keys.dedup();
            tables.push(TableWrites { storage, n_writes: n_writes as u64, keys, has_all_keys });
        }
        tables
    }
}
