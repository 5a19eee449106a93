//! Reads a key range of a write set, a few entries at a time, while its transaction writes on.

use std::{
    collections::VecDeque,
    ops::{ControlFlow, Range},
    sync::Arc,
};

use bytes::Bytes;
use parking_lot::RwLock;

use super::{
    Part, WriteSet,
    merge::Merge,
    part_of,
    version::{Value, Visibility},
};
use crate::storage::{KeyRange, Keyspace, StorageError, after};

/// The keys that are read under the lock at a time. Many reads need only the first ones.
const KEYS_MIN: usize = 8;
const KEYS_MAX: usize = 256;
const BYTES_MAX: usize = 1 << 20;

pub(crate) struct WriteCursor {
    set: Arc<RwLock<WriteSet>>,
    visibility: Visibility,
    /// The parts and the keys that remain.
    parts: Range<u64>,
    range: KeyRange,
    reverse: bool,
    n_keys: usize,
    ready: VecDeque<(Bytes, Option<Bytes>)>,
    /// The position in the runs, with its part and the set's generation.
    merge: Option<Box<((u64, u64), Merge)>>,
}

impl WriteCursor {
    pub(crate) fn new(
        set: Arc<RwLock<WriteSet>>,
        visibility: Visibility,
        keyspace: Keyspace,
        range: KeyRange,
        reverse: bool,
    ) -> WriteCursor {
        let last = part_of(keyspace, range.end.as_deref().unwrap_or(&[u8::MAX; 8]));
        let (parts, ready) = (part_of(keyspace, &range.start)..last + 1, VecDeque::new());
        WriteCursor { set, visibility, parts, range, reverse, n_keys: KEYS_MIN, ready, merge: None }
    }

    /// Returns the next key in order without taking it.
    pub(crate) fn peek(&mut self) -> Result<Option<&(Bytes, Option<Bytes>)>, StorageError> {
        while self.ready.is_empty() && !self.parts.is_empty() && !self.range.is_empty() {
            let set = self.set.clone();
            let set = set.read();
            let position = |id| set.parts.partition_point(|part| part.id < id);
            let parts = &set.parts[position(self.parts.start)..position(self.parts.end)];
            match if self.reverse { parts.last() } else { parts.first() } {
                Some(part) if self.refill(part, set.generation)? => {}
                Some(part) if self.reverse => self.parts.end = part.id,
                Some(part) => self.parts.start = part.id + 1,
                None => self.parts = 0..0,
            }
        }
        Ok(self.ready.front())
    }

    pub(crate) fn take(&mut self) -> Option<(Bytes, Option<Bytes>)> {
        self.ready.pop_front()
    }

    /// Reads the next keys of a part. Returns false at its end.
    fn refill(&mut self, part: &Part, generation: u64) -> Result<bool, StorageError> {
        let (range, n_keys) = ((&self.range, self.reverse), self.n_keys);
        self.n_keys = (2 * n_keys).min(KEYS_MAX);
        let mut buffered = VecDeque::new();
        let _ = part.buffer.range(range, self.visibility, |key, value| {
            buffered.push_back((key, value));
            if buffered.len() < n_keys { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        let mut merge = match self.merge.take().filter(|it| it.0 == (part.id, generation)) {
            Some(known) => known.1,
            None => Merge::new(part.runs(), range, self.visibility)?,
        };
        let (mut n_read, mut n_bytes) = (0, 0);
        let last = loop {
            let spilled = merge.current.as_ref().filter(|it| self.range.contains(&it.key));
            let next = [buffered.front().map(|it| it.0), spilled.map(|it| &it.key[..])];
            let next = next.into_iter().flatten();
            let Some(key) = (if self.reverse { next.max() } else { next.min() }) else {
                return Ok(false);
            };
            let key = Bytes::copy_from_slice(key);
            let spilled = spilled.filter(|it| it.key == key);
            let value = buffered.pop_front_if(|it| it.0 == key).and_then(|it| it.1);
            let older = || Some(spilled?.visible()?.map_or(Value::Deleted, Value::Inline));
            if let Some(value) = value.or_else(older) {
                n_bytes += value.in_memory().map_or(0, <[u8]>::len);
                self.ready.push_back((key.clone(), value.load()?));
            }
            if spilled.is_some() {
                merge.advance()?;
            }
            n_read += 1;
            if n_read == n_keys || n_bytes >= BYTES_MAX {
                break key;
            }
        };
        match self.reverse {
            true => self.range.end = Some(last),
            false => self.range.start = after(&last),
        }
        self.merge = Some(Box::new(((part.id, generation), merge)));
        Ok(true)
    }
}
