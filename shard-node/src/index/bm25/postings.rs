//! The entries of one term in memory, in blocks that a search can skip.

use std::{cmp::Reverse, sync::Arc};

use cortex_shard_api::bm25::Occurrences;

/// A block covers this many consecutive document IDs. Their scores fit in the processor's cache.
pub(super) const BLOCK_DOCUMENTS: usize = if cfg!(test) { 16 } else { 2_048 };

/// A document ID with the term's occurrences.
pub(super) type Posting = (u32, Occurrences);

pub(super) struct Block {
    /// Ordered by document, and never empty.
    pub postings: Box<[Posting]>,
    /// The occurrences that no other exceeds in both frequency and shortness. One of them has the
    /// block's highest score, whatever the statistics are.
    pub peaks: Box<[Occurrences]>,
}

impl Block {
    fn new(postings: Vec<Posting>) -> Block {
        let exceeds =
            |a: &Occurrences, b: &Occurrences| a.frequency >= b.frequency && a.length <= b.length;
        let mut peaks: Vec<Occurrences> = Vec::new();
        for (_, next) in &postings {
            if !peaks.iter().any(|peak| exceeds(peak, next)) {
                peaks.retain(|peak| !exceeds(next, peak));
                peaks.push(*next);
            }
        }
        Block { postings: postings.into(), peaks: peaks.into() }
    }

    pub fn find(&self, document: u32) -> Option<Occurrences> {
        let at = self.postings.binary_search_by_key(&document, |it| it.0).ok()?;
        Some(self.postings[at].1)
    }
}

/// A clone shares the blocks until it changes them.
#[derive(Clone, Default)]
pub(super) struct Postings {
    blocks: Vec<Option<Arc<Block>>>,
    pub n_documents: u64,
    /// The total length of the documents.
    pub n_words: u64,
}

impl Postings {
    pub fn n_blocks(&self) -> usize {
        self.blocks.len()
    }

    pub fn block(&self, number: usize) -> Option<&Block> {
        self.blocks.get(number)?.as_deref()
    }

    pub fn contains(&self, document: u32) -> bool {
        self.block(document as usize / BLOCK_DOCUMENTS)
            .is_some_and(|it| it.find(document).is_some())
    }

    /// Returns the approximate memory.
    pub fn bytes(&self) -> usize {
        const BLOCK_BYTES: usize = 80;
        let n = self.n_documents as usize;
        n * size_of::<Posting>()
            + n.min(self.blocks.len()) * BLOCK_BYTES
            + size_of_val(&self.blocks[..])
    }

    /// Sets or removes documents. The last change of a document counts.
    pub fn apply(&mut self, mut changes: Vec<(u32, Option<Occurrences>)>) {
        changes.sort_by_key(|it| Reverse(it.0));
        changes.reverse();
        changes.dedup_by_key(|it| it.0);
        let number = |document: u32| document as usize / BLOCK_DOCUMENTS;
        let n_words = |all: &[Posting]| all.iter().map(|it| u64::from(it.1.length)).sum::<u64>();
        for changes in changes.chunk_by(|a, b| number(a.0) == number(b.0)) {
            let number = number(changes[0].0);
            self.blocks.resize(self.blocks.len().max(number + 1), None);
            let before = self.blocks[number].take();
            let before = before.as_ref().map_or(&[][..], |it| &it.postings);
            let (mut rest, mut after) = (before, Vec::with_capacity(before.len() + changes.len()));
            for (document, occurrences) in changes {
                let at = rest.binary_search_by_key(document, |it| it.0);
                let (Ok(n_before) | Err(n_before)) = at;
                after.extend_from_slice(&rest[..n_before]);
                after.extend(occurrences.map(|it| (*document, it)));
                rest = &rest[n_before + usize::from(at.is_ok())..];
            }
            after.extend_from_slice(rest);
            self.n_documents = self.n_documents + after.len() as u64 - before.len() as u64;
            self.n_words = self.n_words + n_words(&after) - n_words(before);
            self.blocks[number] = (!after.is_empty()).then(|| Arc::new(Block::new(after)));
        }
    }
}
