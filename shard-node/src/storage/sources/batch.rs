//! Looks up several keys at once.
//!
//! A lookup in cached pages mostly waits for memory. Each step therefore runs for all keys before
//! the next step begins, so that the processor overlaps the waits.

use std::hint::black_box;

use bytes::Bytes;

use super::{Sources, file::IndexPath, page::Page, prefix_of};
use crate::storage::StorageError;

const CACHE_LINE_BYTES: usize = 64;
/// The processor itself reads ahead in longer values.
const LOADED_LINES_MAX: usize = 4;

/// Starts loading the first bytes into the processor's cache.
fn preload(bytes: &[u8]) {
    let lines = bytes.iter().step_by(CACHE_LINE_BYTES).take(LOADED_LINES_MAX);
    black_box(lines.chain(bytes.last()).fold(0, |all, byte| all ^ byte));
}

/// Loads the entries that `Page::child` will read for these keys.
fn preload_children<'p>(searches: impl Iterator<Item = (&'p Page, &'p [u8])>) {
    let entries = Vec::from_iter(
        searches.filter_map(|(index, key)| Some((index, index.first_candidate(key)?))),
    );
    let starts = Vec::from_iter(entries.into_iter().map(|(index, at)| {
        (index, [index.key_range(at).start, index.value_range(at).unwrap_or_default().start])
    }));
    for (index, starts) in starts {
        black_box(starts.map(|at| index.data().get(at).copied()));
    }
}

impl Sources {
    pub(in crate::storage) fn get_many(
        &self,
        keys: &[Bytes],
    ) -> Result<Vec<Option<Bytes>>, StorageError> {
        let prefix = keys.first().and_then(|key| prefix_of(key));
        let prefix = prefix.filter(|_| keys.iter().all(|key| prefix_of(key) == prefix));
        // `Some(None)` is a tombstone.
        let mut found: Vec<Option<Option<Bytes>>> = vec![None; keys.len()];
        for memtable in self.memtables(prefix) {
            for (key, value) in keys.iter().zip(&mut found).filter(|it| it.1.is_none()) {
                *value = memtable.get(key, self.seqno);
            }
        }
        for run in self.files.of(prefix)?.iter() {
            let (mut path, mut indexes) = (IndexPath::default(), Vec::with_capacity(keys.len()));
            for (key, value) in keys.iter().zip(&mut found).filter(|it| it.1.is_none()) {
                if let Some(file) = run.containing(key)
                    && let Some(index) = file.index_for(key, &mut path)?
                {
                    indexes.push((index, key, file, value));
                }
            }
            preload_children(indexes.iter().map(|(index, key, ..)| (&**index, &key[..])));
            let mut pages = Vec::with_capacity(indexes.len());
            for (index, key, file, value) in indexes {
                pages.extend(file.page_for(key, &index)?.map(|page| (page, key, value)));
            }
            for (page, ..) in &pages {
                black_box((
                    page.len()
                        .checked_sub(1)
                        .map(|last| (page.key_range(0), page.value_range(last))),
                    page.data().first().copied(),
                ));
            }
            for (page, ..) in &pages {
                let keys_end = page.len().checked_sub(1).map_or(0, |last| page.key_range(last).end);
                preload(&page.data()[..keys_end]);
            }
            let places = Vec::from_iter(pages.iter().map(|(page, key, _)| page.find(key)));
            for ((page, ..), place) in pages.iter().zip(&places) {
                preload(&page.data()[place.clone().flatten().unwrap_or_default()]);
            }
            for ((page, _, value), place) in pages.into_iter().zip(places) {
                *value = place.map(|place| place.map(|it| page.data().slice(it)));
            }
        }
        Ok(found.into_iter().map(Option::flatten).collect())
    }
}
