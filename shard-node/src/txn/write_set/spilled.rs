//! The runs of one table or index, and the lookup of a key in them.

use std::{ops::ControlFlow, path::Path};

use parking_lot::Mutex;

use super::{
    locator::{Locator, RUNS_MAX},
    run::{Run, RunReader},
    version::{Origin, Value},
};
use crate::storage::StorageError;

/// A run is added to the locator once lookups have read this part of its size in vain. So keys that
/// ascend, or that are never looked up, cost nothing.
const WASTED_PART: usize = 4;

/// `limit_overlaps` leaves a lookup about so many runs to read, and keeps each merge of hashes short.
const OVERLAPS_MAX: usize = 8;
const QUICK_TIER_MAX: u32 = 2;

#[derive(Default)]
pub(super) struct Spilled {
    /// The oldest first.
    runs: Vec<Run>,
    /// No run has a greater key.
    greatest: Vec<u8>,
    pub log_bytes: u64,
    lookups: Mutex<Lookups>,
}

#[derive(Default)]
struct Lookups {
    /// It may still name a run that was undone.
    locator: Option<Locator>,
    /// The runs that are found only by their bounds.
    unlocated: Vec<usize>,
    n_wasted_blocks: usize,
    tier_max: Option<u32>,
    /// The last run that was read. The next key is often in the same block.
    last: Option<(usize, RunReader)>,
}

impl Spilled {
    pub(super) fn runs(&self) -> &[Run] {
        &self.runs
    }

    pub(super) fn push(&mut self, run: Run) {
        self.greatest = run.bounds().1.max(&self.greatest).to_vec();
        self.lookups.get_mut().unlocated.push(self.runs.len());
        self.log_bytes += run.log_bytes();
        self.runs.push(run);
    }

    /// Adds the newest run to the locator if it overlaps many that are not in it.
    pub(super) fn limit_overlaps(&mut self, directory: &Path) -> Result<(), StorageError> {
        let lookups = self.lookups.get_mut();
        lookups.tier_max = Some(QUICK_TIER_MAX);
        let Some(&newest) = lookups.unlocated.last() else { return Ok(()) };
        let (first, last) = self.runs[newest].bounds();
        let others = lookups.unlocated.iter().map(|number| self.runs[*number].bounds());
        if others.filter(|other| other.0 <= last && other.1 >= first).count() <= OVERLAPS_MAX {
            return Ok(());
        }
        lookups.locate(newest, &self.runs[newest], directory)
    }

    /// Returns true if a run has changed.
    pub(super) fn rollback_to(&mut self, mark: u32) -> bool {
        let has_writes = self.runs.iter().any(|run| run.has_marks_from(mark));
        if has_writes {
            self.runs.iter_mut().for_each(|run| run.rollback_to(mark));
            while let Some(run) = self.runs.pop_if(|run| run.is_undone()) {
                self.log_bytes -= run.log_bytes();
            }
            let lookups = self.lookups.get_mut();
            lookups.unlocated.retain(|number| *number < self.runs.len());
            lookups.last = None;
        }
        has_writes
    }

    /// Visits the writes of a key, the newest first. It may leave out those before the mark `first`.
    pub(super) fn versions<T>(
        &self,
        directory: &Path,
        (key, first): (&[u8], u32),
        visit: &mut dyn FnMut(Origin, Value<'_>) -> ControlFlow<T>,
    ) -> Result<Option<T>, StorageError> {
        if *key > *self.greatest || !self.runs.last().is_some_and(|it| it.has_marks_from(first)) {
            return Ok(None);
        }
        let lookups = &mut *self.lookups.lock();
        for number in lookups.candidates(&self.runs, key, directory)? {
            let Some(run) = self.runs.get(number).filter(|run| run.has_marks_from(first)) else {
                continue;
            };
            lookups.last.take_if(|last| last.0 != number);
            let (_, reader) =
                lookups.last.get_or_insert_with(|| (number, RunReader::new(run, false)));
            let mut is_found = reader.seek(Some(key))? && reader.key() == key;
            lookups.n_wasted_blocks += usize::from(!is_found);
            while is_found {
                if let ControlFlow::Break(found) = visit(reader.origin(), reader.value()) {
                    return Ok(Some(found));
                }
                is_found = reader.advance()? && reader.key() == key;
            }
        }
        Ok(None)
    }
}

impl Lookups {
    fn locate(&mut self, number: usize, run: &Run, directory: &Path) -> Result<(), StorageError> {
        if number < RUNS_MAX {
            let locator = self.locator.take().map_or_else(|| Locator::new(directory), Ok)?;
            self.locator.insert(locator).add(number, run, self.tier_max)?;
            self.unlocated.retain(|other| *other != number);
        }
        Ok(())
    }

    /// Returns the runs that may have the key, the newest first. Adds at most one to the locator, so
    /// that no lookup takes long.
    fn candidates(
        &mut self,
        runs: &[Run],
        key: &[u8],
        directory: &Path,
    ) -> Result<Vec<usize>, StorageError> {
        let covers = |it: &usize| runs[*it].bounds().1 >= key && runs[*it].bounds().0 <= key;
        let mut found: Vec<usize> = self.unlocated.iter().copied().filter(covers).collect();
        if let Some(&number) = found.last()
            && self.n_wasted_blocks * WASTED_PART >= runs[number].n_blocks()
        {
            // A run that is not added, as on a full disk, is still found by its bounds.
            if let Err(error) = self.locate(number, &runs[number], directory) {
                tracing::debug!(%error, "could not index a spilled run");
            }
            self.n_wasted_blocks = 0;
        }
        if let Some(locator) = &self.locator {
            locator.find(key, &mut found)?;
        }
        found.sort_unstable_by_key(|number| !number);
        found.dedup();
        Ok(found)
    }
}
