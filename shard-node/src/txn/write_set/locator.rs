//! Finds the runs that may have a key, without asking each run.
//!
//! A load with random keys looks every key up, and all of its runs overlap. Merging them would
//! write the rows again and again. So only the hashes of the keys are merged, in tiers, each with
//! the number of its run. One Bloom filter of bounded size answers most lookups.

use std::{path::Path, sync::Arc};

use xxhash_rust::xxh3::xxh3_64;

use super::{
    file::{Appender, Extent, SpillFile},
    run::{Run, RunReader},
};
use crate::storage::StorageError;

/// An entry has the number of a run in its low bits, and the hash of a key above them.
const RUN_BITS: u32 = 24;
pub(super) const RUNS_MAX: usize = 1 << RUN_BITS;

const BLOCK_ENTRIES: usize = 256;

/// So many lists of one tier become one of the next.
const FAN_IN: usize = 8;

/// A filter with fewer bits for each key is built again, twice as large.
const FILTER_BITS_MIN: usize = 10;
const FILTER_HASHES: u32 = 4;
/// The filter takes at most this part of the memory of the process.
const FILTER_PART: usize = 32;

fn hash_of(key: &[u8]) -> u64 {
    xxh3_64(key) >> RUN_BITS
}

/// Sorted entries on disk.
struct List {
    tier: u32,
    /// Each block with its last entry.
    blocks: Vec<(u64, Extent)>,
}

impl List {
    fn write(
        file: &SpillFile,
        tier: u32,
        mut next: impl FnMut() -> Result<Option<u64>, StorageError>,
    ) -> Result<List, StorageError> {
        let (mut appender, mut blocks) = (Appender::new(file), Vec::new());
        loop {
            let mut block = Vec::with_capacity(BLOCK_ENTRIES);
            while block.len() < BLOCK_ENTRIES
                && let Some(entry) = next()?
            {
                block.push(entry.to_le_bytes());
            }
            let Some(last) = block.last() else { break };
            blocks.push((u64::from_le_bytes(*last), appender.append(block.as_flattened())?));
        }
        appender.finish()?;
        Ok(List { tier, blocks })
    }

    /// Returns a function that reads the next entry, from `first` on.
    fn read(
        &self,
        file: &SpillFile,
        first: u64,
    ) -> impl FnMut() -> Result<Option<u64>, StorageError> {
        let mut blocks = self.blocks[self.blocks.partition_point(|it| it.0 < first)..].iter();
        let (mut bytes, mut at) = (Vec::new(), 0);
        move || loop {
            if let Some(entry) = bytes.as_chunks().0.get(at) {
                at += 1;
                return Ok(Some(u64::from_le_bytes(*entry)));
            }
            let Some((_, extent)) = blocks.next() else { return Ok(None) };
            bytes = file.read(*extent)?;
            at = bytes.as_chunks().0.partition_point(|entry| u64::from_le_bytes(*entry) < first);
        }
    }
}

struct Filter(Vec<u64>);

impl Filter {
    /// All bits of a key are in one word, and sorted hashes visit the words in order.
    fn bits(&self, hash: u64) -> (usize, u64) {
        let word = (u128::from(hash) * self.0.len() as u128) >> (u64::BITS - RUN_BITS);
        let mixed = hash.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        (word as usize, (0..FILTER_HASHES).fold(0, |bits, n| bits | 1 << (mixed >> (6 * n) & 63)))
    }

    fn insert(&mut self, entry: u64) {
        let (word, bits) = self.bits(entry >> RUN_BITS);
        self.0[word] |= bits;
    }
}

pub(super) struct Locator {
    file: Arc<SpillFile>,
    /// The highest tier first.
    lists: Vec<List>,
    filter: Filter,
    n_keys: usize,
}

impl Locator {
    pub(super) fn new(directory: &Path) -> Result<Locator, StorageError> {
        let file = SpillFile::create(directory)?;
        Ok(Locator { file, lists: Vec::new(), filter: Filter(vec![0]), n_keys: 0 })
    }

    /// Adds the numbers of the runs that may have the key.
    pub(super) fn find(&self, key: &[u8], runs: &mut Vec<usize>) -> Result<(), StorageError> {
        let hash = hash_of(key);
        let (word, bits) = self.filter.bits(hash);
        if self.filter.0[word] & bits != bits {
            return Ok(());
        }
        for list in &self.lists {
            let mut next = list.read(&self.file, hash << RUN_BITS);
            while let Some(entry) = next()?.filter(|entry| entry >> RUN_BITS == hash) {
                runs.push(entry as usize % RUNS_MAX);
            }
        }
        Ok(())
    }

    /// Adds the keys of a run. After an error, the earlier runs are still found.
    pub(super) fn add(
        &mut self,
        number: usize,
        run: &Run,
        tier_max: Option<u32>,
    ) -> Result<(), StorageError> {
        let (mut reader, mut entries) = (RunReader::new(run, false), Vec::new());
        let mut has_more = reader.seek(Some(&[]))?;
        while has_more {
            entries.push(hash_of(reader.key()) << RUN_BITS | number as u64);
            has_more = reader.advance()?;
        }
        entries.sort_unstable();
        entries.dedup();
        self.n_keys += entries.len();
        self.grow_filter()?;
        entries.iter().for_each(|entry| self.filter.insert(*entry));
        let mut entries = entries.into_iter();
        self.lists.push(List::write(&self.file, 0, || Ok(entries.next()))?);
        while let Some(lists) = self.lists.last_chunk::<FAN_IN>()
            && lists[0].tier == lists[FAN_IN - 1].tier
            && tier_max.is_none_or(|most| lists[0].tier < most)
        {
            let merged = self.merge(lists)?;
            self.lists.splice(self.lists.len() - FAN_IN.., [merged]);
        }
        Ok(())
    }

    fn merge(&self, lists: &[List]) -> Result<List, StorageError> {
        let mut sources = Vec::new();
        for mut next in lists.iter().map(|list| list.read(&self.file, 0)) {
            sources.push((next()?, next));
        }
        List::write(&self.file, lists[0].tier + 1, || {
            let least = sources.iter_mut().filter(|it| it.0.is_some()).min_by_key(|it| it.0);
            least.map_or(Ok(None), |(head, next)| Ok(std::mem::replace(head, next()?)))
        })
    }

    fn grow_filter(&mut self) -> Result<(), StorageError> {
        let words_max = cortex_limits::process::share(FILTER_PART) / size_of::<u64>();
        let needed = (self.n_keys * FILTER_BITS_MIN).div_ceil(u64::BITS as usize);
        if self.filter.0.len() < needed.min(words_max) {
            let mut filter = Filter(vec![0; (2 * needed).min(words_max)]);
            for mut next in self.lists.iter().map(|list| list.read(&self.file, 0)) {
                while let Some(entry) = next()? {
                    filter.insert(entry);
                }
            }
            self.filter = filter;
        }
        Ok(())
    }
}
