//! The keys under which a shard stores the state of its sequences.

use bytes::{BufMut, Bytes};
use cortex_shard_api::StorageId;

const SEQUENCE_PREFIX: &[u8] = b"seq/";

/// Returns the key under which a sequence is stored.
pub(crate) fn sequence_key(storage: StorageId) -> Bytes {
    let mut key = SEQUENCE_PREFIX.to_vec();
    key.put_u32(storage.0);
    Bytes::from(key)
}
