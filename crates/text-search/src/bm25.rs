//! BM25 scores. Indexes and scans both compute them here, so they have the same bits.

use std::fmt;

use crate::{Error, config::Config};

/// Maximum distinct lexemes of a query. Several pages of text have fewer.
pub const TERMS_MAX: usize = 2_000;

/// Returns the distinct lexemes of a text in order, each with its number of occurrences.
pub fn frequencies(config: &'static Config, text: &str) -> Vec<(String, u32)> {
    let mut words: Vec<_> = config.words(text).flatten().map(|word| (word, 1)).collect();
    words.sort_unstable();
    words.dedup_by(|next, kept| {
        let is_same = next.0 == kept.0;
        kept.1 += u32::from(is_same);
        is_same
    });
    words
}

/// A query with everything that the score of a document depends on.
#[derive(Clone, Debug)]
pub struct Query {
    config: &'static Config,
    /// The length normalization of a document is `base + slope * length`.
    base: f64,
    slope: f64,
    /// The lexemes in order, each with the upper limit of its score.
    terms: Vec<(String, f64)>,
}

impl Query {
    /// Returns the query for a search text. It gives scores only after [`Query::weighted`].
    pub fn new(config: &'static Config, text: &str) -> Result<Query, Error> {
        let terms = frequencies(config, text);
        if terms.len() > TERMS_MAX {
            return Err(Error::Limit(format!(
                "a BM25 query has more than {TERMS_MAX} distinct words"
            )));
        }
        let terms = terms.into_iter().map(|(term, n)| (term, f64::from(n))).collect();
        Ok(Query { config, base: 0.0, slope: 0.0, terms })
    }

    /// Applies the parameters of an index and the statistics of its documents.
    pub fn weighted(
        mut self,
        (k1, b): (f64, f64),
        n_documents: u64,
        n_words: u64,
        n_with_term: &[u64],
    ) -> Query {
        let mean_length = n_words.max(1) as f64 / n_documents.max(1) as f64;
        (self.base, self.slope) = (k1 * (1.0 - b), k1 * b / mean_length);
        for ((_, weight), n) in self.terms.iter_mut().zip(n_with_term) {
            let odds = (n_documents.saturating_sub(*n) as f64 + 0.5) / (*n as f64 + 0.5);
            *weight *= odds.ln_1p() * (k1 + 1.0);
        }
        self
    }

    /// Reads the text that `Display` writes.
    pub fn parse(text: &str) -> Option<Query> {
        let mut lines = text.split('\n');
        let config = Config::with_oid(lines.next()?.parse().ok()?)?;
        let (base, slope) = (lines.next()?.parse().ok()?, lines.next()?.parse().ok()?);
        let terms = lines.map(|line| {
            let (weight, term) = line.split_once(' ')?;
            Some((term.to_owned(), weight.parse().ok()?))
        });
        Some(Query { config, base, slope, terms: terms.collect::<Option<_>>()? })
    }

    pub fn terms(&self) -> impl ExactSizeIterator<Item = &str> {
        self.terms.iter().map(|it| it.0.as_str())
    }

    /// Returns the score of one term that occurs `frequency` times in a document.
    #[inline]
    pub fn term_score(&self, term: usize, frequency: u32, length: u32) -> f64 {
        let frequency = f64::from(frequency);
        self.terms[term].1 * frequency / (frequency + self.base + self.slope * f64::from(length))
    }

    /// Returns the negated score of a document, so that the best one sorts first. `find` returns
    /// the frequency of a term and the document's length.
    pub fn distance(&self, find: impl Fn(usize) -> Option<(u32, u32)>) -> f64 {
        (0..self.terms.len()).fold(0.0, |sum, term| match find(term) {
            Some((frequency, length)) => sum - self.term_score(term, frequency, length),
            None => sum,
        })
    }

    /// Like `distance`, for the text of a document.
    pub fn distance_of(&self, document: &str) -> f64 {
        let (mut found, mut length) = (vec![0; self.terms.len()], 0);
        for word in self.config.words(document).flatten() {
            length += 1;
            if let Ok(term) = self.terms.binary_search_by(|it| it.0.cmp(&word)) {
                found[term] += 1;
            }
        }
        self.distance(|term| (found[term] > 0).then_some((found[term], length)))
    }
}

impl fmt::Display for Query {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\n{}\n{}", self.config.oid, self.base, self.slope)?;
        self.terms.iter().try_for_each(|(term, weight)| write!(f, "\n{weight} {term}"))
    }
}
