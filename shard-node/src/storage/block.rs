//! Encodes and decodes data blocks in lsm-tree's format, without an allocation for each entry.
//!
//! ```text
//!  entry:  [kind][seqno] [shared]? [length][rest of the key] ([length][value])?
//!  block:  entries, END, the offsets of the restarts, a trailer
//! ```
//!
//! Numbers in entries are varints. A restart has its whole key, and the following entries share
//! the start of theirs with it.

use std::ops::Range;

use bytes::{BufMut, Bytes};

use crate::entry::{put_bytes, put_varint, take_varint};

const VALUE: u8 = 0;
const TOMBSTONE: u8 = 1;
const WEAK_TOMBSTONE: u8 = 2;
const END: u8 = 255;

/// The trailer begins with the interval of restarts, and ends with the number of entries.
const TRAILER_LEN: usize = 31;

pub(super) const RESTART_INTERVAL: u8 = 16;

#[derive(Default)]
pub(super) struct BlockBuilder {
    bytes: Vec<u8>,
    restarts: Vec<u32>,
    /// The key of the last restart, in `bytes`.
    base: Range<usize>,
    n_entries: u32,
}

impl BlockBuilder {
    /// Adds an entry with sequence number 0. `None` is a tombstone.
    #[inline]
    pub(super) fn push(&mut self, key: &[u8], value: Option<&[u8]>) {
        let start = self.bytes.len();
        self.bytes.extend([if value.is_some() { VALUE } else { TOMBSTONE }, 0]);
        if self.n_entries.is_multiple_of(RESTART_INTERVAL.into()) {
            self.restarts.push(start as u32);
            put_bytes(&mut self.bytes, key);
            self.base = self.bytes.len() - key.len()..self.bytes.len();
        } else {
            let n_shared = super::key_word::shared_len(key, &self.bytes[self.base.clone()]);
            put_varint(&mut self.bytes, n_shared as u64);
            put_bytes(&mut self.bytes, &key[n_shared..]);
        }
        if let Some(value) = value {
            put_bytes(&mut self.bytes, value);
        }
        self.n_entries += 1;
    }

    /// Passes the complete block to `write`, and starts the next one.
    pub(super) fn finish<T>(&mut self, write: impl FnOnce(&[u8]) -> T) -> T {
        let bytes = &mut self.bytes;
        bytes.push(END);
        let (offsets_at, n_restarts) = (bytes.len() as u32, self.restarts.len() as u32);
        let width =
            if self.restarts.last().is_some_and(|it| *it > u16::MAX.into()) { 4 } else { 2 };
        self.restarts.drain(..).for_each(|offset| bytes.put_uint_le(offset.into(), width));
        bytes.extend([RESTART_INTERVAL, width as u8]);
        bytes.put_u32_le(n_restarts);
        bytes.put_u32_le(offsets_at);
        // No hash index; shared prefixes; no fixed lengths of keys or values.
        bytes.extend([0; 8].into_iter().chain([1]).chain([0; 8]));
        bytes.put_u32_le(std::mem::take(&mut self.n_entries));
        let written = write(bytes);
        bytes.clear();
        written
    }
}

/// The positions of one entry in its block. Its key is `prefix` followed by `rest`.
pub(super) struct BlockEntry {
    pub prefix: Range<usize>,
    pub rest: Range<usize>,
    pub value: Option<Range<usize>>,
}

#[derive(Default)]
pub(super) struct BlockReader {
    pub bytes: Bytes,
    at: usize,
    base: Range<usize>,
    interval: u8,
    n_until_restart: u8,
    pub n_left: usize,
}

const MALFORMED: lsm_tree::Error = lsm_tree::Error::InvalidHeader("data block");

impl BlockReader {
    pub(super) fn new(bytes: Bytes) -> lsm_tree::Result<BlockReader> {
        let &[interval, .., a, b, c, d] = bytes.last_chunk::<TRAILER_LEN>().ok_or(MALFORMED)?;
        let n_left = bytes.len().min(u32::from_le_bytes([a, b, c, d]) as usize);
        Ok(BlockReader { bytes, interval, n_left, ..BlockReader::default() })
    }

    #[inline]
    pub(super) fn next_entry(&mut self) -> lsm_tree::Result<Option<BlockEntry>> {
        if self.n_left == 0 {
            return Ok(None);
        }
        self.n_left -= 1;
        match self.decode() {
            None => Err(MALFORMED),
            entry => Ok(entry),
        }
    }

    #[inline]
    fn decode(&mut self) -> Option<BlockEntry> {
        let (unread, end) = (&mut self.bytes.get(self.at..)?, self.bytes.len());
        let take = |unread: &mut &[u8]| {
            let (length, start) = (take_varint(unread)? as usize, end - unread.len());
            *unread = unread.get(length..)?;
            Some(start..start + length)
        };
        let (kind, _seqno) = (*unread.split_off_first()?, take_varint(unread)?);
        let is_restart = self.n_until_restart == 0;
        let n_shared = if is_restart { 0 } else { take_varint(unread)? as usize };
        let rest = take(unread).filter(|_| n_shared <= self.base.len())?;
        if is_restart {
            (self.base, self.n_until_restart) = (rest.clone(), self.interval);
        }
        self.n_until_restart = self.n_until_restart.checked_sub(1)?;
        let value = match kind {
            VALUE => Some(take(unread)?),
            TOMBSTONE | WEAK_TOMBSTONE => None,
            _ => return None,
        };
        self.at = end - unread.len();
        Some(BlockEntry { prefix: self.base.start..self.base.start + n_shared, rest, value })
    }
}

#[cfg(test)]
mod tests {
    use lsm_tree::{InternalValue, ValueType, table::DataBlock};
    use proptest::{
        collection::{btree_map, vec},
        option, proptest,
    };

    use super::*;

    proptest! {
        #[test]
        fn block_equals_that_of_lsm_tree_and_reads_back(
            lengths in btree_map(vec(0..2_u8, 1..20), option::of(0..9_000_usize), 1..60),
        ) {
            let entries = Vec::from_iter(lengths.into_iter().map(|(key, n)| (key, n.map(|n| vec![7; n]))));
            let (mut builder, mut theirs, mut expected) = (BlockBuilder::default(), vec![], vec![]);
            for (key, value) in entries.clone() {
                builder.push(&key, value.as_deref());
                let kind = if value.is_some() { ValueType::Value } else { ValueType::Tombstone };
                theirs.push(InternalValue::from_components(key, value.unwrap_or_default(), 0, kind));
            }
            DataBlock::encode_into(&mut expected, &theirs, RESTART_INTERVAL, 0.0).expect("a block");
            let block = builder.finish(Bytes::copy_from_slice);
            assert_eq!(block, expected);
            let (mut reader, mut read) = (BlockReader::new(block.clone()).expect("a block"), vec![]);
            while let Some(it) = reader.next_entry().expect("an entry") {
                let key = [&block[it.prefix], &block[it.rest]].concat();
                read.push((key, it.value.map(|value| block[value].to_vec())));
            }
            assert_eq!(read, entries);
        }
    }
}
