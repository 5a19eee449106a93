//! Merges the inputs of a compaction. It reads each file once, without the page cache.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, atomic::Ordering},
};

use hashbrown::HashSet;

use super::{
    Tree,
    output::Output,
    policy::{Compaction, Input},
    runs::Run,
    scanner::Scanner,
};
use crate::storage::{StorageError, sources::File};

/// Reads the entries of one input.
struct Reader<'a> {
    input: Input<'a>,
    /// At the next entry within the bounds.
    scanner: Scanner<'a>,
    /// Receives the entries outside the bounds. `None` if there are none.
    rest: Option<Output<'a>>,
    is_past_start: bool,
}

impl<'a> Reader<'a> {
    fn new(tree: &'a Tree, runs: &'a [Run], input: Input<'a>) -> Result<Reader<'a>, StorageError> {
        let (first, last) = input.bounds;
        let is_split = input.files.iter().any(|it| it.bounds().0 < first || it.bounds().1 > last);
        let mut rest = is_split.then(|| Output::new(tree, runs, input.run));
        rest.iter_mut().for_each(Output::keep_in_one_file);
        let mut reader =
            Reader { scanner: Scanner::new(input.files), input, rest, is_past_start: false };
        reader.advance()?;
        Ok(reader)
    }

    fn advance(&mut self) -> Result<(), StorageError> {
        loop {
            self.scanner.advance()?;
            let Some((rest, key)) = self.rest.as_mut().zip(self.scanner.key()) else {
                return Ok(());
            };
            let (first, last) = self.input.bounds;
            if !self.is_past_start && key >= first {
                // No remaining file may span the merged range.
                rest.end_file()?;
                self.is_past_start = true;
            }
            if self.is_past_start && key <= last {
                return Ok(());
            }
            let (key, value) = self.scanner.entry();
            rest.push(key, value)?;
        }
    }
}

/// Freezes the inputs of a merge that panics, so that it is not chosen again.
pub(super) fn guarded<T>(
    inputs: &[Input<'_>],
    merge: impl FnOnce() -> Result<T, StorageError>,
) -> Result<T, StorageError> {
    catch_unwind(AssertUnwindSafe(merge)).unwrap_or_else(|_| {
        for file in inputs.iter().flat_map(|it| it.files) {
            file.has_panicked.store(true, Ordering::Relaxed);
        }
        Err(StorageError::Io("a compaction panicked".to_owned()))
    })
}

/// Runs a compaction. Returns all files of the tree as they are afterwards, the oldest first.
pub(super) fn run<'a>(
    tree: &'a Tree,
    runs: &'a [Run],
    inputs: Compaction<'a>,
) -> Result<Vec<Arc<File>>, StorageError> {
    let target = inputs.last().map_or(0, |input| input.run);
    let mut output = Output::new(tree, runs, target);
    if inputs.len() == 1 {
        // Small neighbors would otherwise be divided as before, and be chosen again.
        output.keep_in_one_file();
    }
    let replaced: HashSet<_> = inputs.iter().flat_map(|it| it.files).map(|it| it.id()).collect();
    let readers = inputs.into_iter().map(|input| Reader::new(tree, runs, input));
    let mut readers = readers.collect::<Result<Vec<_>, _>>()?;
    loop {
        let heads = readers.iter().enumerate();
        let keys = heads.filter_map(|(at, it)| Some((it.scanner.key()?, at)));
        let Some((_, at)) = keys.min() else { break };
        let (key, value) = readers[at].scanner.entry();
        output.push(key, value)?;
        readers[at].advance()?;
    }
    let mut result = runs.to_vec();
    result[target].extend(output.finish()?);
    for Reader { input, rest, .. } in readers {
        result[input.run].extend(rest.map(Output::finish).transpose()?.unwrap_or_default());
    }
    Ok(result.into_iter().flatten().filter(|file| !replaced.contains(&file.id())).collect())
}
