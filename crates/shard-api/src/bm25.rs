//! The definition, entries and statistics of BM25 indexes (docs/adr/0027).

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The term that every document has. No lexeme is empty.
pub const EVERY_DOCUMENT: &str = "";

/// The parameters of a BM25 index.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Bm25Spec {
    /// The OID of the text search configuration.
    pub config: u32,
    /// `k1` and `b` in millionths, so that the catalog stores them exactly.
    pub k1: u32,
    pub b: u32,
}

impl Bm25Spec {
    /// The stored value of a parameter that is 1.
    pub const UNIT: f64 = 1e6;

    /// Returns `k1` and `b`.
    pub fn parameters(self) -> (f64, f64) {
        (f64::from(self.k1) / Self::UNIT, f64::from(self.b) / Self::UNIT)
    }
}

/// The value of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Occurrences {
    /// The number of times that the document has the term.
    pub frequency: u32,
    /// The number of lexemes in the document.
    pub length: u32,
}

impl Occurrences {
    /// Writes both numbers in the bytes that the larger one needs.
    pub fn encode(self) -> Bytes {
        let n_unused = (self.frequency | self.length | 1).leading_zeros() as usize / 8;
        [&self.frequency.to_be_bytes()[n_unused..], &self.length.to_be_bytes()[n_unused..]]
            .concat()
            .into()
    }

    pub fn decode(value: &[u8]) -> Occurrences {
        let number = |bytes: &[u8]| bytes.iter().fold(0, |sum, byte| sum << 8 | u32::from(*byte));
        let (frequency, length) = value.split_at(value.len() / 2);
        Occurrences { frequency: number(frequency), length: number(length) }
    }
}

/// The statistics that the weights of a query depend on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CorpusCounts {
    pub n_documents: u64,
    /// The total length of the documents.
    pub n_words: u64,
    /// The number of documents with each term of the query.
    pub n_with_term: Vec<u64>,
}

impl CorpusCounts {
    /// Adds the counts of another shard.
    pub fn add(&mut self, other: &CorpusCounts) {
        self.n_documents += other.n_documents;
        self.n_words += other.n_words;
        self.n_with_term.resize(other.n_with_term.len(), 0);
        self.n_with_term.iter_mut().zip(&other.n_with_term).for_each(|(sum, n)| *sum += n);
    }
}
