//! One-to-one case mapping of all letters, as in PostgreSQL with the ctype `C.UTF-8`.
//!
//! The table is fixed, because indexes store its results and the standard library's table grows
//! with each Unicode version. `letters.py` generates it from a PostgreSQL server. Changing the
//! table requires a new revision of the functions that use it (`cortex_shard_api::revision`).

use std::sync::LazyLock;

use cortex_text_search::characters::Ranges;

const TABLE: &str = include_str!("letters.tsv");

static LOWER: LazyLock<Ranges> = LazyLock::new(|| Ranges::parse(TABLE, "lower"));
static UPPER: LazyLock<Ranges> = LazyLock::new(|| Ranges::parse(TABLE, "upper"));
/// Letters and digits.
static WORDS: LazyLock<Ranges> = LazyLock::new(|| Ranges::parse(TABLE, "word"));

pub(crate) fn lower_char(c: char) -> char {
    if c.is_ascii() { c.to_ascii_lowercase() } else { LOWER.map(c) }
}

pub(crate) fn upper_char(c: char) -> char {
    if c.is_ascii() { c.to_ascii_uppercase() } else { UPPER.map(c) }
}

fn is_in_word(c: char) -> bool {
    if c.is_ascii() { c.is_ascii_alphanumeric() } else { WORDS.contains(c) }
}

pub(crate) fn lower(text: &str) -> String {
    if text.is_ascii() { text.to_ascii_lowercase() } else { text.chars().map(lower_char).collect() }
}

pub(crate) fn upper(text: &str) -> String {
    if text.is_ascii() { text.to_ascii_uppercase() } else { text.chars().map(upper_char).collect() }
}

/// Converts to upper case with Unicode's special casing, in which `ß` becomes `SS`.
pub(crate) fn full_upper(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match c.to_uppercase() {
            several if several.len() > 1 && is_in_word(c) => out.extend(several),
            _ => out.push(upper_char(c)),
        }
    }
    out
}

/// Converts to lower case with Unicode's special casing: `İ` keeps its dot, and `Σ` becomes `ς` at
/// the end of a word.
pub(crate) fn full_lower(text: &str) -> String {
    if !text.contains(['İ', 'Σ']) {
        return lower(text);
    }
    let text = text.replace('İ', "i\u{307}");
    // All other characters have a lower case of one character, so the two strings align.
    let in_context = text.to_lowercase();
    let pairs = text.chars().zip(in_context.chars());
    pairs.map(|(c, lowered)| if c == 'Σ' { lowered } else { lower_char(c) }).collect()
}

/// The first letter of each word in upper case, the others in lower case.
pub(crate) fn initcap(text: &str) -> String {
    let mut is_inside = false;
    let turn = |c| {
        let turned = if is_inside { lower_char(c) } else { upper_char(c) };
        is_inside = is_in_word(c);
        turned
    };
    text.chars().map(turn).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_character_becomes_one() {
        assert_eq!(lower("ÉÑŸΣЖ İK"), "éñÿσж ik");
        assert_eq!(upper("éñÿσςж ßŉı"), "ÉÑŸΣΣЖ ßŉI");
        assert_eq!(upper("ᾳǆ"), "ᾼǄ");
        assert_eq!(initcap("élan DE l'été 1er"), "Élan De L'Été 1er");
    }
}
