//! The set of the rows that a statement has met, which may be all rows of a large table.
//!
//! Keys are stored as hashes of 128 bits with a random seed. Most of them go to sorted runs on disk,
//! for which about one byte per key stays in memory.

use std::{
    collections::HashSet,
    hash::{BuildHasher, RandomState},
    io,
    sync::Arc,
};

use cortex_errors::PgError;
use cortex_limits::spill::{Space, TempFile};
use cortex_shard_api::ValueError;

/// The hashes in memory, which take about 8 MB.
const RECENT_MAX: usize = if cfg!(test) { 1_500 } else { 400_000 };

/// One read of a temporary file.
const PAGE_HASHES: usize = 1 << 10;
const PAGE_BYTES: u64 = (PAGE_HASHES * size_of::<u128>()) as u64;

/// With four bits per hash, the filter passes about 3 % of the absent keys.
const HASHES_PER_WORD: usize = 8;

#[derive(Debug, Default)]
pub(super) struct KeySet {
    hasher: RandomState,
    recent: HashSet<u128>,
    /// Each run has at least twice the hashes of the next.
    runs: Vec<Run>,
    space: Option<Arc<Space>>,
}

impl KeySet {
    /// Returns false if the set already has the key.
    pub fn insert(&mut self, key: &[u8]) -> Result<bool, PgError> {
        Ok(self.insert_hash(self.hash(key)).map_err(|error| ValueError::temporary_file(&error))?)
    }

    pub fn contains(&self, key: &[u8]) -> Result<bool, PgError> {
        let hash = self.hash(key);
        let is_spilled =
            self.is_spilled(hash).map_err(|error| ValueError::temporary_file(&error))?;
        Ok(is_spilled || self.recent.contains(&hash))
    }

    fn hash(&self, key: &[u8]) -> u128 {
        let half = |part: u8| u128::from(self.hasher.hash_one((part, key)));
        half(0) << 64 | half(1)
    }

    fn is_spilled(&self, hash: u128) -> io::Result<bool> {
        self.runs.iter().try_fold(false, |is_found, run| Ok(is_found || run.contains(hash)?))
    }

    fn insert_hash(&mut self, hash: u128) -> io::Result<bool> {
        if self.recent.len() == RECENT_MAX {
            cortex_limits::threads::hand_over();
            self.spill()?;
        }
        Ok(!self.is_spilled(hash)? && self.recent.insert(hash))
    }

    fn spill(&mut self) -> io::Result<()> {
        let (space, mut hashes) =
            (self.space.get_or_insert_default(), Vec::from_iter(self.recent.drain()));
        hashes.sort_unstable();
        let mut run = Run::write(space, hashes.len(), hashes.into_iter().map(Ok))?;
        while let Some(older) = self.runs.pop_if(|older| older.len <= run.len) {
            let merged = Run::write(space, older.len + run.len, merge(&older, &run))?;
            run = merged;
        }
        self.runs.push(run);
        Ok(())
    }
}

fn merge(left: &Run, right: &Run) -> impl Iterator<Item = io::Result<u128>> {
    let (mut left, mut right) = (left.hashes().peekable(), right.hashes().peekable());
    std::iter::from_fn(move || match (left.peek(), right.peek()) {
        (Some(Ok(one)), Some(Ok(other))) if one > other => right.next(),
        _ => left.next().or_else(|| right.next()),
    })
}

#[derive(Debug)]
struct Run {
    file: TempFile,
    len: usize,
    /// The last hash of each page.
    ends: Vec<u128>,
    /// A Bloom filter that has all bits of a hash in one word.
    filter: Vec<u64>,
}

impl Run {
    fn write(
        space: &Arc<Space>,
        len: usize,
        mut sorted: impl Iterator<Item = io::Result<u128>>,
    ) -> io::Result<Run> {
        let filter = vec![0; len.div_ceil(HASHES_PER_WORD)];
        let mut run = Run { file: TempFile::new(space.clone()), len, ends: Vec::new(), filter };
        loop {
            let page: Vec<u128> = sorted.by_ref().take(PAGE_HASHES).collect::<io::Result<_>>()?;
            let Some(last) = page.last() else { return Ok(run) };
            run.ends.push(*last);
            run.file.append(&Vec::from_iter(page.iter().flat_map(|it| it.to_be_bytes())))?;
            for hash in page {
                let (word, bits) = run.filter_bits(hash);
                run.filter[word] |= bits;
            }
        }
    }

    fn filter_bits(&self, hash: u128) -> (usize, u64) {
        let word = ((hash >> 64) * self.filter.len() as u128) >> 64;
        (word as usize, hash.to_le_bytes()[..4].iter().fold(0, |bits, it| bits | 1 << (it % 64)))
    }

    fn page(&self, number: usize) -> io::Result<Vec<u128>> {
        let start = number as u64 * PAGE_BYTES;
        let bytes = self.file.read(start..start + PAGE_BYTES)?;
        Ok(bytes.as_chunks().0.iter().map(|it| u128::from_be_bytes(*it)).collect())
    }

    fn hashes(&self) -> impl Iterator<Item = io::Result<u128>> {
        (0..self.ends.len()).flat_map(|number| match self.page(number) {
            Ok(page) => page.into_iter().map(Ok).collect(),
            Err(error) => vec![Err(error)],
        })
    }

    fn contains(&self, hash: u128) -> io::Result<bool> {
        let (word, bits) = self.filter_bits(hash);
        Ok(self.filter[word] & bits == bits
            && self
                .page(self.ends.partition_point(|end| *end < hash))?
                .binary_search(&hash)
                .is_ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spilled_keys_are_found_in_few_runs() -> Result<(), PgError> {
        let mut set = KeySet::default();
        for key in 0..=11 * RECENT_MAX {
            assert!(set.insert(&key.to_be_bytes())?);
            assert!(!set.insert(&(key / 2).to_be_bytes())?);
        }
        assert_eq!(Vec::from_iter(set.runs.iter().map(|it| it.len / RECENT_MAX)), [8, 2, 1]);
        Ok(())
    }
}
