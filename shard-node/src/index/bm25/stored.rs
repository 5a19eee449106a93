//! Searches an index whose postings do not fit in memory.
//!
//! The stored entries of each term are in the order of their row keys. So a merge scores one
//! document at a time in constant memory, but it cannot skip entries.

use bytes::Bytes;
use cortex_functions::terms::bm25::Query;
use cortex_shard_api::{
    ShardError, StorageId,
    bm25::{CorpusCounts, EVERY_DOCUMENT, Occurrences},
    key::{is_owned, storage_prefix, terms::Term},
};

use super::reader::Reader;
use crate::{storage::KeyRange, txn::snapshot::Merged};

/// The entries of one term, for the live rows that the shard owns.
struct Cursor<'a> {
    reader: &'a Reader<'a>,
    entries: Merged,
    term_len: usize,
    row_key: Vec<u8>,
    /// `None` after the last entry.
    current: Option<Occurrences>,
}

fn prefix_of(reader: &Reader<'_>, lexeme: &str) -> Bytes {
    Term::new(reader.index, 0, lexeme.as_bytes(), false).start
}

impl<'a> Cursor<'a> {
    fn new(reader: &'a Reader<'a>, lexeme: &str) -> Result<Cursor<'a>, ShardError> {
        let term = prefix_of(reader, lexeme);
        let mut cursor = Cursor {
            reader,
            entries: reader.view.untracked().index_entries(KeyRange::prefix(&term), false),
            term_len: term.len(),
            row_key: storage_prefix(reader.table.storage).to_vec(),
            current: None,
        };
        cursor.advance().map(|()| cursor)
    }

    fn advance(&mut self) -> Result<(), ShardError> {
        let Reader { core, table, expired, .. } = self.reader;
        self.current = None;
        for entry in &mut self.entries {
            self.reader.check_stop()?;
            let entry = entry.map_err(|error| core.storage_error(error))?;
            self.row_key.truncate(size_of::<StorageId>());
            self.row_key.extend_from_slice(&entry.key[self.term_len..]);
            if is_owned(table, &self.row_key, core.id)
                && expired.binary_search_by(|key| key[..].cmp(&self.row_key[..])).is_err()
            {
                self.current = Some(Occurrences::decode(&entry.value));
                break;
            }
        }
        Ok(())
    }
}

pub(super) fn counts(reader: &Reader<'_>, query: &Query) -> Result<CorpusCounts, ShardError> {
    let count = |lexeme: &str| {
        let (mut cursor, mut n_documents, mut n_words) = (Cursor::new(reader, lexeme)?, 0, 0);
        while let Some(found) = cursor.current {
            n_documents += 1;
            n_words += u64::from(found.length);
            cursor.advance()?;
        }
        Ok::<_, ShardError>((n_documents, n_words))
    };
    let (n_documents, n_words) = count(EVERY_DOCUMENT)?;
    let n_with_term = query.terms().map(|it| count(it).map(|it| it.0)).collect::<Result<_, _>>()?;
    Ok(CorpusCounts { n_documents, n_words, n_with_term })
}

/// Passes the row key of each document with any of the terms to `offer`, with its negated score.
pub(super) fn rank(
    reader: &Reader<'_>,
    query: &Query,
    mut offer: impl FnMut(&[u8], f64) -> Result<(), ShardError>,
) -> Result<(), ShardError> {
    let cursors = query.terms().map(|it| Cursor::new(reader, it));
    let (mut cursors, mut key) = (cursors.collect::<Result<Vec<_>, _>>()?, Vec::new());
    loop {
        let keys = cursors.iter().filter(|it| it.current.is_some()).map(|it| &it.row_key);
        let Some(least) = keys.min() else { return Ok(()) };
        key.clone_from(least);
        let found = |cursor: &Cursor<'_>| cursor.current.filter(|_| cursor.row_key == key);
        let distance =
            query.distance(|term| found(&cursors[term]).map(|it| (it.frequency, it.length)));
        offer(&key, distance)?;
        cursors.iter_mut().filter(|it| found(it).is_some()).try_for_each(Cursor::advance)?;
    }
}

/// Returns true if a row has any of the terms.
pub(super) fn has_any<'t>(
    reader: &Reader<'_>,
    terms: impl IntoIterator<Item = &'t str>,
    row_key: &[u8],
) -> Result<bool, ShardError> {
    for lexeme in terms {
        let key = [&prefix_of(reader, lexeme)[..], &row_key[size_of::<StorageId>()..]].concat();
        let entry = reader.view.untracked().index_entry(&key);
        if entry.map_err(|error| reader.core.storage_error(error))?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}
