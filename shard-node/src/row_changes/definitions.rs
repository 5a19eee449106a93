//! The stored definitions of published tables, by their hash.

use std::{collections::HashMap, sync::Arc};

use bytes::Bytes;
use cortex_shard_api::{
    LogIndex, TableDescriptor,
    changes::{Relation, RelationId},
};
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use crate::storage::{Keyspace, Op, StorageError, StorageSnapshot};

/// `Keyspace::Meta`: `[prefix][id u64 BE]` → a nearby log index u64 BE, and a `Relation` in CBOR.
pub(super) const PREFIX: &[u8] = b"relation/";

/// The cache is emptied at this size. Each gateway has its own descriptor of a table.
const CACHED_MAX: usize = 4096;

pub(crate) struct Definition {
    pub id: RelationId,
    bytes: Bytes,
}

impl Definition {
    pub(super) fn op(&self, index: LogIndex) -> Op {
        let value = [&index.0.to_be_bytes()[..], &self.bytes].concat();
        Op { keyspace: Keyspace::Meta, key: key(self.id), value: Some(value.into()) }
    }
}

fn key(id: RelationId) -> Bytes {
    [PREFIX, &id.to_be_bytes()].concat().into()
}

pub(super) fn id_of(key: &[u8]) -> Option<RelationId> {
    key.strip_prefix(PREFIX)?.first_chunk().copied().map(u64::from_be_bytes)
}

/// Returns the index at which a stored definition was logged.
pub(super) fn index_of(value: &[u8]) -> LogIndex {
    LogIndex(value.first_chunk().copied().map_or(0, u64::from_be_bytes))
}

pub(super) fn read(state: &dyn StorageSnapshot, id: RelationId) -> Result<Bytes, StorageError> {
    let value = state.get(Keyspace::Meta, &key(id))?.filter(|it| it.len() > size_of::<LogIndex>());
    let missing = || StorageError::Corrupt("the definition of a published table is missing".into());
    Ok(value.ok_or_else(missing)?.slice(size_of::<LogIndex>()..))
}

/// A descriptor with its definition. Holding the descriptor keeps its address unique.
type Cached = (Arc<TableDescriptor>, Arc<Definition>);

/// Cache of definitions, by the address of their descriptor.
#[derive(Default)]
pub(crate) struct Definitions(Mutex<HashMap<usize, Cached>>);

impl Definitions {
    pub(crate) fn of(&self, table: &Arc<TableDescriptor>) -> Result<Arc<Definition>, StorageError> {
        let address = Arc::as_ptr(table).addr();
        if let Some((_, definition)) = self.0.lock().get(&address) {
            return Ok(definition.clone());
        }
        let mut bytes = Vec::new();
        ciborium::into_writer(&Relation::of(table), &mut bytes)
            .map_err(|error| StorageError::Io(format!("encoding a published table: {error}")))?;
        let definition = Arc::new(Definition { id: xxh3_64(&bytes), bytes: bytes.into() });
        let mut cached = self.0.lock();
        if cached.len() >= CACHED_MAX {
            cached.clear();
        }
        cached.insert(address, (table.clone(), definition.clone()));
        Ok(definition)
    }
}
