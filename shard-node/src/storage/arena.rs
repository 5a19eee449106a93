//! Copies keys and values that outlive their source.
//!
//! A slice keeps its whole allocation in memory. An index entry of 30 bytes in a memtable would
//! keep its log entry, with all rows of the transaction.

use bytes::{Bytes, BytesMut};

const CHUNK_BYTES: usize = 4 << 10;

/// Short copies share allocations.
#[derive(Default)]
pub(super) struct Arena(BytesMut);

impl Arena {
    pub(super) fn copy(&mut self, bytes: &[u8]) -> Bytes {
        if bytes.is_empty() || bytes.len() > CHUNK_BYTES / 8 {
            return Bytes::copy_from_slice(bytes);
        }
        if self.0.capacity() < bytes.len() {
            self.0 = BytesMut::with_capacity(CHUNK_BYTES);
        }
        self.0.extend_from_slice(bytes);
        self.0.split().freeze()
    }
}
