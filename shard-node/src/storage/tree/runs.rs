//! The files of a tree, arranged in sorted runs.

use std::{ops::Range, sync::Arc};

use crate::storage::sources::File;

/// The first and the last key of a range, both included.
pub(super) type Bounds<'k> = (&'k [u8], &'k [u8]);

/// Files with disjoint key ranges, in key order.
pub(super) type Run = Vec<Arc<File>>;

/// Arranges files in runs, the oldest run first. Each file sinks until it meets an older file whose
/// range overlaps its own, so data that is loaded in key order stays in one run.
pub(super) fn stack(oldest_first: impl IntoIterator<Item = Arc<File>>) -> Vec<Run> {
    let mut runs: Vec<Run> = Vec::new();
    for file in oldest_first {
        let at = height(&runs, file.bounds());
        if at == runs.len() {
            runs.push(Run::new());
        }
        let position = overlapping(&runs[at], file.bounds()).start;
        runs[at].insert(position, file);
    }
    runs
}

/// Returns the number of runs up to the newest one that overlaps the range.
pub(super) fn height(runs: &[Run], bounds: Bounds<'_>) -> usize {
    runs.iter().rposition(|run| !overlapping(run, bounds).is_empty()).map_or(0, |at| at + 1)
}

/// True if a tombstone may hide an older entry. No compaction passes a damaged file, so there the
/// key is looked up. The tombstones of a queue would otherwise stay above that file forever.
pub(super) fn needs_tombstone(older: &[Run], key: &[u8]) -> bool {
    let files = || older.iter().flat_map(|run| &run[overlapping(run, (key, key))]);
    match files().map(|file| file.is_frozen()).max() {
        Some(true) => files().any(|file| !matches!(file.get(key), Ok(None))),
        found => found.is_some(),
    }
}

/// Returns the positions of the files that overlap the range.
pub(super) fn overlapping(run: &[Arc<File>], (first, last): Bounds<'_>) -> Range<usize> {
    run.partition_point(|it| it.bounds().1 < first)..run.partition_point(|it| it.bounds().0 <= last)
}

pub(super) fn bytes_of(files: &[Arc<File>]) -> u64 {
    files.iter().map(|file| file.bytes).sum()
}
