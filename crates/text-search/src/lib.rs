//! Full-text search with the results of PostgreSQL 15: the parser, dictionaries, `tsvector` and
//! `tsquery`, ranking, headlines and trigrams. This crate has no SQL types and no storage.
//!
//! Lexemes and trigrams are stored in columns and indexes. A change of their values needs a new
//! revision of the functions that compute them.

pub mod bm25;
#[doc(hidden)]
pub mod characters;
pub mod config;
#[doc(hidden)]
pub mod defined;
#[doc(hidden)]
pub mod fuzzy;
pub mod headline;
pub mod matcher;
pub mod matching;
pub mod parser;
pub mod query;
mod query_input;
pub mod rank;
pub mod rewrite;
#[cfg(test)]
mod tests;
pub mod trigrams;
pub mod unaccent;
pub mod vector;
mod word_input;

use characters::{is_letter, lower_char};

/// The reason why input is rejected, with PostgreSQL's message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// Malformed text of a `tsvector` or `tsquery`.
    Syntax(String),
    /// An argument outside of its range.
    InvalidParameter(String),
    /// A value that is too large.
    Limit(String),
}

/// The result of an operation of this crate.
pub type Result<T> = std::result::Result<T, Error>;

/// Returns true for the characters that `iswspace` accepts, which excludes no-break spaces.
fn is_space(c: char) -> bool {
    c.is_whitespace() && !matches!(c, '\u{85}' | '\u{a0}' | '\u{2007}' | '\u{202f}')
}

/// Converts each character to lower case, without regard to its neighbors.
fn lower(text: &str) -> String {
    match text.is_ascii() {
        true => text.to_ascii_lowercase(),
        false => text.chars().map(lower_char).collect(),
    }
}
