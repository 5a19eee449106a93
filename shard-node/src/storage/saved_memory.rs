//! Storage in memory that each flush writes to one file.
//!
//! Simulations use it in place of fjall, which has threads of its own. Unlike plain
//! `MemoryStorage` it is persistent, so shards take checkpoints, purge their logs and are copied.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};

use super::{
    FlushToken, KeyRange, Keyspace, Op, Storage, StorageError, StorageSnapshot,
    memory::MemoryStorage,
};
use crate::{
    checkpoint::{read_file, write_file},
    log::LogFiles,
};

/// A sequence of entries: the keyspace, then the key and the value, each after its length.
const STATE_FILE: &str = "STATE";

pub(crate) struct SavedMemoryStorage {
    memory: MemoryStorage,
    files: Arc<dyn LogFiles>,
}

impl SavedMemoryStorage {
    /// Returns an empty storage. Its first flush replaces the file.
    pub(crate) fn new(files: Arc<dyn LogFiles>) -> SavedMemoryStorage {
        SavedMemoryStorage { memory: MemoryStorage::default(), files }
    }

    /// Returns the storage as of its last flush.
    pub(crate) fn load(files: Arc<dyn LogFiles>) -> Result<SavedMemoryStorage, StorageError> {
        let bytes = read_file(&*files, STATE_FILE)
            .map_err(|error| StorageError::io("reading the state", &error))?;
        let ops = bytes.and_then(|bytes| decode(bytes.into()));
        let damaged = || StorageError::Corrupt(format!("{STATE_FILE} is missing or damaged"));
        let storage = SavedMemoryStorage::new(files);
        storage.apply(ops.ok_or_else(damaged)?)?;
        Ok(storage)
    }
}

fn decode(mut bytes: Bytes) -> Option<Vec<Op>> {
    let field = |bytes: &mut Bytes| {
        let length = bytes.try_get_u32().ok()? as usize;
        (length <= bytes.len()).then(|| bytes.split_to(length))
    };
    let mut ops = Vec::new();
    while let Ok(keyspace) = bytes.try_get_u8() {
        let keyspace = Keyspace::from_byte(keyspace)?;
        ops.push(Op { keyspace, key: field(&mut bytes)?, value: Some(field(&mut bytes)?) });
    }
    Some(ops)
}

impl Storage for SavedMemoryStorage {
    fn apply(&self, ops: Vec<Op>) -> Result<(), StorageError> {
        self.memory.apply(ops)
    }

    fn ingest(
        &self,
        keyspace: Keyspace,
        ops: &mut dyn Iterator<Item = Result<Op, StorageError>>,
    ) -> Result<(), StorageError> {
        self.memory.ingest(keyspace, ops)
    }

    fn snapshot(&self) -> Arc<dyn StorageSnapshot> {
        self.memory.snapshot()
    }

    fn begin_flush(&self) -> Result<FlushToken, StorageError> {
        let (snapshot, mut bytes) = (self.snapshot(), Vec::new());
        for keyspace in Keyspace::ALL {
            let all = KeyRange { start: Bytes::new(), end: None };
            for entry in snapshot.range(keyspace, all, false) {
                let (key, value) = entry?;
                bytes.put_u8(keyspace as u8);
                for field in [key, value] {
                    bytes.put_u32(field.len() as u32);
                    bytes.put_slice(&field);
                }
            }
        }
        write_file(&*self.files, STATE_FILE, &bytes)
            .map_err(|error| StorageError::io("writing the state", &error))?;
        Ok(FlushToken(Vec::new()))
    }

    fn is_flushed(&self, _token: &FlushToken) -> bool {
        true
    }

    fn is_persistent(&self) -> bool {
        true
    }
}
