//! Full-text search with the results of PostgreSQL 15: the parser, dictionaries, `tsvector` and
//! `tsquery`, ranking, headlines and trigrams. This crate has no SQL types and no storage.
//!
//! Lexemes and trigrams are stored in columns and indexes. A change of their values needs a new
//! revision of the functions that compute them.

pub mod bm25;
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

/// Returns true for the characters that `iswalpha` accepts in the locale C.UTF-8.
fn is_letter(c: char) -> bool {
    c.is_alphabetic() || !c.is_ascii() && c.is_numeric() && is_decimal_digit(c)
}

/// Returns true for a digit of a script, as opposed to a fraction or a superscript.
fn is_decimal_digit(c: char) -> bool {
    matches!(c, '\u{660}'..='\u{1fff}' | '\u{ff10}'..='\u{ff19}')
}

/// Returns true for the characters that `iswspace` accepts, which excludes no-break spaces.
fn is_space(c: char) -> bool {
    c.is_whitespace() && !matches!(c, '\u{85}' | '\u{a0}' | '\u{2007}' | '\u{202f}')
}

/// Converts each character to lower case, without regard to its neighbors.
fn lower(text: &str) -> String {
    match text.is_ascii() {
        true => text.to_ascii_lowercase(),
        false => text.chars().map(|c| c.to_lowercase().next().unwrap_or(c)).collect(),
    }
}
