//! One write of a key, and the writes that a reader sees.

use bytes::Bytes;
use cortex_shard_api::StorageId;

use super::file::{Extent, SpillFile};
use crate::storage::{StorageError, key_word::word_at};

/// When a key was written, and what the write replaced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Origin {
    /// The number of pins before the write.
    pub epoch: u64,
    /// The statement or savepoint.
    pub mark: u32,
    /// The stored size of the committed key and value, or 0. Only a key's oldest write counts.
    pub base: u32,
}

#[derive(Clone, Copy)]
pub(super) enum Value<'a> {
    Deleted,
    Inline(&'a [u8]),
    Shared(&'a Bytes),
    /// A large value of a run.
    Stored(&'a SpillFile, Extent),
}

impl<'a> Value<'a> {
    /// Returns `None` for a delete.
    pub(super) fn load(self) -> Result<Option<Bytes>, StorageError> {
        Ok(match self {
            Value::Deleted => None,
            Value::Inline(bytes) => Some(Bytes::copy_from_slice(bytes)),
            Value::Shared(bytes) => Some(bytes.clone()),
            Value::Stored(file, extent) => Some(file.read(extent)?.into()),
        })
    }

    /// Returns the bytes if they are in memory, as those of a buffer always are.
    pub(super) fn in_memory(self) -> Option<&'a [u8]> {
        match self {
            Value::Inline(bytes) => Some(bytes),
            Value::Shared(bytes) => Some(bytes),
            Value::Deleted | Value::Stored(..) => None,
        }
    }
}

/// The part of a write set that a reader sees.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Visibility {
    pub(super) epoch: u64,
    /// The first mark that is hidden.
    pub(super) command: Option<u32>,
}

impl Visibility {
    pub(crate) fn before(self, command: Option<u32>) -> Visibility {
        Visibility { command, ..self }
    }

    pub(super) fn shows(self, origin: Origin) -> bool {
        origin.epoch <= self.epoch && self.command.is_none_or(|command| origin.mark < command)
    }
}

/// Shows all writes, also later ones.
pub(crate) const NEWEST: Visibility = Visibility { epoch: u64::MAX, command: None };

/// Returns the first bytes after the storage ID, which decide most comparisons within a storage.
#[inline]
pub(super) fn head_of(key: &[u8]) -> u128 {
    let [high, low] = [0, 8].map(|at| word_at(key, size_of::<StorageId>() + at));
    u128::from(high) << 64 | u128::from(low)
}
