//! The algorithms of `fuzzystrmatch`: edit distance, and codes for words that sound alike.
//!
//! As in PostgreSQL, the codes read bytes, and only ASCII letters have a sound.

mod double_metaphone;
mod metaphone;

pub use self::{double_metaphone::double_metaphone, metaphone::metaphone};

/// The costs of the edits of one character.
#[derive(Clone, Copy, Debug)]
pub struct Costs {
    pub insertion: i64,
    pub deletion: i64,
    pub substitution: i64,
}

/// Returns the lowest cost of edits that turn `source` into `target`.
pub fn levenshtein(source: &str, target: &str, costs: Costs) -> i64 {
    if target.is_empty() {
        return source.chars().count() as i64 * costs.deletion;
    }
    // The cost from each prefix of the source to the part of the target that has been read.
    let mut row = Vec::from_iter((0..=source.chars().count() as i64).map(|n| n * costs.deletion));
    for wanted in target.chars() {
        let mut diagonal = row[0];
        row[0] += costs.insertion;
        for (at, given) in source.chars().enumerate() {
            let replaced = diagonal + if given == wanted { 0 } else { costs.substitution };
            diagonal = row[at + 1];
            row[at + 1] = replaced.min(diagonal + costs.insertion).min(row[at] + costs.deletion);
        }
    }
    row.last().copied().unwrap_or_default()
}

/// Returns the Soundex code: the first letter and three digits. It is empty without a letter.
pub fn soundex(word: &str) -> String {
    const DIGITS: &[u8; 26] = b"01230120022455012623010202";
    let digit = |byte: u8| match byte.to_ascii_uppercase() {
        letter @ b'A'..=b'Z' => DIGITS[usize::from(letter - b'A')],
        other => other,
    };
    let word = word.trim_start_matches(|it: char| !it.is_ascii_alphabetic()).as_bytes();
    let Some(first) = word.first() else { return String::new() };
    let changes =
        word.windows(2).filter(|it| it[1].is_ascii_alphabetic() && digit(it[0]) != digit(it[1]));
    let digits = changes.map(|it| digit(it[1])).filter(|it| *it != b'0').chain([b'0'; 3]).take(3);
    std::iter::once(first.to_ascii_uppercase()).chain(digits).map(char::from).collect()
}

/// A position in a word in upper case.
#[derive(Clone, Copy)]
struct Place<'a> {
    word: &'a [u8],
    at: usize,
}

impl Place<'_> {
    /// Returns the byte at this distance, or 0 outside of the word.
    fn byte(self, offset: isize) -> u8 {
        self.at.checked_add_signed(offset).and_then(|it| self.word.get(it)).map_or(0, |it| *it)
    }

    /// True if the byte at this distance is one of these.
    fn is(self, offset: isize, letters: &str) -> bool {
        letters.as_bytes().contains(&self.byte(offset))
    }

    /// True if one of the alternatives, which `|` separates, begins at this distance.
    fn has(self, offset: isize, alternatives: &str) -> bool {
        let rest = self.at.checked_add_signed(offset).and_then(|it| self.word.get(it..));
        rest.is_some_and(|rest| alternatives.split('|').any(|it| rest.starts_with(it.as_bytes())))
    }
}
