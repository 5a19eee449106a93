//! Merges the runs of one table or index into its keys, each with the value that a reader sees.

use super::{
    run::{Run, RunReader},
    version::{Value, Visibility, head_of},
};
use crate::storage::{KeyRange, StorageError};

pub(super) struct Merge {
    /// The newest run first.
    readers: Vec<RunReader>,
    /// A binary heap of the readers that have not ended, with the heads of their keys.
    heap: Vec<(u128, usize)>,
    reverse: bool,
    visibility: Visibility,
    /// `None` at the end.
    pub current: Option<Merged>,
}

#[derive(Default)]
pub(super) struct Merged {
    pub key: Vec<u8>,
    value: Vec<u8>,
    /// `None` if no write of the key is visible.
    has_value: Option<bool>,
    /// `Origin::base` of the oldest write. Valid only in a forward merge.
    pub base: u32,
}

impl Merged {
    /// Returns the visible write. `Some(None)` is a delete.
    pub(super) fn visible(&self) -> Option<Option<&[u8]>> {
        self.has_value.map(|has_value| has_value.then_some(&self.value[..]))
    }
}

impl Merge {
    /// Starts at one end of the range. The caller stops at the other.
    pub(super) fn new(
        runs: &[Run],
        (range, reverse): (&KeyRange, bool),
        visibility: Visibility,
    ) -> Result<Merge, StorageError> {
        let (mut readers, mut heap) = (Vec::new(), Vec::new());
        for run in runs.iter().rev().filter(|run| run.overlaps(range)) {
            let mut reader = RunReader::new(run, reverse);
            if reader.seek(if reverse { range.end.as_deref() } else { Some(&range.start) })? {
                heap.push((head_of(reader.key()), readers.len()));
                readers.push(reader);
            }
        }
        let mut merge = Merge { readers, heap, reverse, visibility, current: None };
        (0..merge.heap.len() / 2).rev().for_each(|at| merge.sink(at));
        merge.advance()?;
        Ok(merge)
    }

    #[inline]
    fn precedes(&self, left: usize, right: usize) -> bool {
        let (left, right) = (self.heap[left], self.heap[right]);
        let rank = |reader: usize| (self.readers[reader].key(), reader);
        self.reverse
            != if left.0 == right.0 { rank(left.1) < rank(right.1) } else { left.0 < right.0 }
    }

    fn sink(&mut self, mut at: usize) {
        while 2 * at + 1 < self.heap.len() {
            let mut child = 2 * at + 1;
            child += usize::from(child + 1 < self.heap.len() && self.precedes(child + 1, child));
            if self.precedes(at, child) {
                return;
            }
            self.heap.swap(at, child);
            at = child;
        }
    }

    /// Moves to the next key.
    pub(super) fn advance(&mut self) -> Result<(), StorageError> {
        let mut merged = self.current.take().unwrap_or_default();
        let Some(&(head, first)) = self.heap.first() else { return Ok(()) };
        self.readers[first].key().clone_into(&mut merged.key);
        merged.has_value = None;
        loop {
            let reader = &mut self.readers[self.heap[0].1];
            merged.base = reader.origin().base;
            // In reverse, the oldest write of a key comes first.
            if (self.reverse || merged.has_value.is_none())
                && self.visibility.shows(reader.origin())
            {
                merged.has_value = Some(!matches!(reader.value(), Value::Deleted));
                match reader.value() {
                    Value::Stored(file, extent) => merged.value = file.read(extent)?,
                    value => value.in_memory().unwrap_or_default().clone_into(&mut merged.value),
                }
            }
            match reader.advance()? {
                true => self.heap[0].0 = head_of(reader.key()),
                false => _ = self.heap.swap_remove(0),
            }
            self.sink(0);
            let next = self.heap.first().filter(|next| next.0 == head);
            if next.is_none_or(|next| self.readers[next.1].key() != merged.key) {
                self.current = Some(merged);
                return Ok(());
            }
        }
    }
}
