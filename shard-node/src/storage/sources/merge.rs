//! Merges several sources into the entries that a snapshot sees.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::{Scan, files::FileCursor, memtable::MemoryCursor};
use crate::storage::{StorageError, Visitor, gaps::Span};

/// A position in a source that has one version of each key.
pub(super) enum Cursor {
    Memory(MemoryCursor),
    Files(FileCursor),
}

impl Cursor {
    #[inline]
    fn advance(&mut self, scan: &Scan) -> Result<bool, StorageError> {
        match self {
            Cursor::Memory(cursor) => Ok(cursor.advance(scan)),
            Cursor::Files(cursor) => cursor.advance(scan),
        }
    }

    #[inline]
    fn key(&self) -> &[u8] {
        match self {
            Cursor::Memory(cursor) => &cursor.entry().0,
            Cursor::Files(cursor) => cursor.key(),
        }
    }

    /// Returns `None` for a tombstone.
    #[inline]
    fn value(&self) -> Option<&[u8]> {
        match self {
            Cursor::Memory(cursor) => cursor.entry().1.as_deref(),
            Cursor::Files(cursor) => {
                let (page, at) = cursor.entry();
                page.value_range(at).map(|value| &page.data()[value])
            }
        }
    }

    #[inline]
    fn to_owned(&self) -> (Bytes, Bytes) {
        match self {
            Cursor::Memory(cursor) => {
                let (key, value) = cursor.entry();
                (key.clone(), value.clone().unwrap_or_default())
            }
            Cursor::Files(cursor) => {
                let (page, at) = cursor.entry();
                let value = page.value_range(at).unwrap_or_default();
                (page.data().slice(page.key_range(at)), page.data().slice(value))
            }
        }
    }
}

pub(in crate::storage) struct Merge {
    scan: Scan,
    /// The sources that have an entry, the newest first. They are few, so no heap is needed.
    cursors: Vec<Cursor>,
    /// The source whose entry was returned last. It advances only when another entry is needed.
    returned: Option<usize>,
    error: Option<StorageError>,
}

impl Merge {
    pub(super) fn new(span: Span, reverse: bool) -> Merge {
        Merge { scan: Scan { span, reverse }, cursors: Vec::new(), returned: None, error: None }
    }

    pub(super) fn span(&self) -> &Span {
        &self.scan.span
    }

    /// Adds a source that is older than the others.
    pub(super) fn add(&mut self, mut cursor: Cursor) {
        match cursor.advance(&self.scan) {
            Ok(true) => self.cursors.push(cursor),
            Ok(false) => {}
            Err(error) => self.fail(error),
        }
    }

    pub(super) fn fail(&mut self, error: StorageError) {
        self.error = Some(error);
    }

    /// Moves all sources past the key of the source at `at`.
    #[inline]
    fn pass(&mut self, at: usize) -> Result<(), StorageError> {
        for other in (at..self.cursors.len()).rev() {
            if (other == at || self.cursors[other].key() == self.cursors[at].key())
                && !self.cursors[other].advance(&self.scan)?
            {
                self.cursors.remove(other);
            }
        }
        Ok(())
    }

    /// Returns the position of the source that has the next entry.
    #[inline]
    fn find_next(&mut self) -> Result<Option<usize>, StorageError> {
        self.error.take().map_or(Ok(()), Err)?;
        loop {
            if let Some(at) = self.returned.take() {
                self.pass(at)?;
            }
            let mut best = 0;
            for at in 1..self.cursors.len() {
                let order = self.cursors[at].key().cmp(self.cursors[best].key());
                if if self.scan.reverse { order.is_gt() } else { order.is_lt() } {
                    best = at;
                }
            }
            let Some(cursor) = self.cursors.get(best) else { return Ok(None) };
            self.returned = Some(best);
            if cursor.value().is_some() {
                return Ok(Some(best));
            }
        }
    }

    pub(in crate::storage) fn visit(mut self, visitor: Visitor<'_>) -> Result<(), StorageError> {
        while let Some(at) = self.find_next()? {
            let cursor = &self.cursors[at];
            if visitor(cursor.key(), cursor.value().unwrap_or_default()).is_break()
                || self.visit_rest_of_page(at, visitor).is_break()
            {
                break;
            }
        }
        Ok(())
    }

    /// Visits the later entries of a source's page without merging, if all of them precede the
    /// entries of the other sources.
    fn visit_rest_of_page(&mut self, at: usize, visitor: Visitor<'_>) -> ControlFlow<()> {
        let (newer, [Cursor::Files(cursor), older @ ..]) = self.cursors.split_at_mut(at) else {
            return ControlFlow::Continue(());
        };
        let (page, visited) = cursor.entry();
        let last = page.key(page.len() - 1);
        if !self.scan.reverse && newer.iter().chain(&*older).all(|it| it.key() > last) {
            let end = page.position(&self.scan.span.1);
            for at in visited + 1..end {
                if let Some(value) = page.value_range(at) {
                    visitor(page.key(at), &page.data()[value])?;
                }
            }
            cursor.move_to(end - 1);
        }
        ControlFlow::Continue(())
    }
}

impl Iterator for Merge {
    type Item = Result<(Bytes, Bytes), StorageError>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        match self.find_next() {
            Ok(at) => Some(Ok(self.cursors[at?].to_owned())),
            Err(error) => {
                // The remaining sources alone could show a version that was replaced.
                self.cursors.clear();
                self.returned = None;
                Some(Err(error))
            }
        }
    }
}
