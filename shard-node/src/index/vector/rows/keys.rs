//! Packed row keys and versions, ordered by row number.

/// Concatenated byte strings. No offsets are stored while all have the same length, as most keys
/// do.
#[derive(Clone, Debug, Default)]
pub(super) struct Keys {
    bytes: Vec<u8>,
    len: usize,
    /// Where each ends. Empty: all are equally long.
    ends: Vec<u32>,
}

impl Keys {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn push(&mut self, key: &[u8]) {
        let width = self.bytes.len() / self.len.max(1);
        if self.ends.is_empty() && self.len > 0 && key.len() != width {
            self.ends = (1..=self.len).map(|n| (n * width) as u32).collect();
        }
        self.bytes.extend_from_slice(key);
        if !self.ends.is_empty() {
            self.ends.push(self.bytes.len() as u32);
        }
        self.len += 1;
    }

    pub fn get(&self, row: usize) -> &[u8] {
        if self.ends.is_empty() {
            let width = self.bytes.len() / self.len.max(1);
            return &self.bytes[row * width..(row + 1) * width];
        }
        let start = if row == 0 { 0 } else { self.ends[row - 1] as usize };
        &self.bytes[start..self.ends[row] as usize]
    }

    pub fn shrink(&mut self) {
        self.bytes.shrink_to_fit();
        self.ends.shrink_to_fit();
    }

    pub fn memory_bytes(&self) -> usize {
        self.bytes.capacity() + self.ends.capacity() * size_of::<u32>()
    }
}

/// Log indexes at which rows came, in half the space where they are near one another.
#[derive(Debug)]
pub(super) struct Since {
    /// The greatest index. A later reader sees all rows that have not ended.
    last: u64,
    first: u64,
    after_first: After,
}

#[derive(Debug)]
enum After {
    Near(Box<[u32]>),
    Far(Box<[u64]>),
}

impl Since {
    pub fn new(indexes: &[u64]) -> Since {
        let first = indexes.iter().copied().min().unwrap_or_default();
        let last = indexes.iter().copied().max().unwrap_or_default();
        let after = indexes.iter().map(|index| index - first);
        let after_first = if last - first <= u64::from(u32::MAX) {
            After::Near(after.map(|after| after as u32).collect())
        } else {
            After::Far(after.collect())
        };
        Since { last, first, after_first }
    }

    pub fn last(&self) -> u64 {
        self.last
    }

    pub fn get(&self, row: usize) -> u64 {
        self.first
            + match &self.after_first {
                After::Near(after) => u64::from(after[row]),
                After::Far(after) => after[row],
            }
    }

    pub fn memory_bytes(&self) -> usize {
        match &self.after_first {
            After::Near(after) => size_of_val(&**after),
            After::Far(after) => size_of_val(&**after),
        }
    }
}
