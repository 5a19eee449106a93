//! The letters and lower case of Unicode 17, for lexemes, trigrams and the keys of citext.
//!
//! These values are stored, and the standard library's tables change with the compiler. A change of
//! `characters.tsv` needs a migration of keys and a new revision of the text search functions.

use std::sync::LazyLock;

/// Characters in steps of one or two, and how far away the other case is.
struct Range {
    first: u32,
    last: u32,
    step: u32,
    distance: i32,
}

/// A set of characters, each of which may map to another.
pub struct Ranges(Vec<Range>);

impl Ranges {
    /// Reads the lines of one kind: the kind, first and last code, step and distance, in order.
    pub fn parse(table: &str, wanted: &str) -> Ranges {
        let ranges = table.lines().filter_map(|line| {
            let fields: Vec<&str> = line.split('\t').collect();
            let [kind, first, last, step, distance] = fields[..] else { return None };
            let code = |text| u32::from_str_radix(text, 16).unwrap_or_default();
            (kind == wanted).then(|| Range {
                first: code(first),
                last: code(last),
                step: step.parse().unwrap_or(1),
                distance: distance.parse().unwrap_or_default(),
            })
        });
        Ranges(ranges.collect())
    }

    fn find(&self, c: char) -> Option<&Range> {
        let code = u32::from(c);
        let behind = self.0.partition_point(|range| range.first <= code);
        let range = self.0.get(behind.checked_sub(1)?)?;
        (code <= range.last && (code - range.first).is_multiple_of(range.step)).then_some(range)
    }

    pub fn contains(&self, c: char) -> bool {
        self.find(c).is_some()
    }

    /// Returns the character that `c` maps to, or else `c`.
    pub fn map(&self, c: char) -> char {
        let code = self.find(c).and_then(|range| u32::from(c).checked_add_signed(range.distance));
        code.and_then(char::from_u32).unwrap_or(c)
    }
}

const TABLE: &str = include_str!("characters.tsv");

static LOWER: LazyLock<Ranges> = LazyLock::new(|| Ranges::parse(TABLE, "lower"));

/// Alphabetic characters, and the digits of scripts other than ASCII.
static LETTERS: LazyLock<Ranges> = LazyLock::new(|| Ranges::parse(TABLE, "letter"));

/// Returns true for the characters that `iswalpha` accepts in the locale C.UTF-8.
pub(crate) fn is_letter(c: char) -> bool {
    if c.is_ascii() { c.is_ascii_alphabetic() } else { LETTERS.contains(c) }
}

/// Returns the lower case of a character. `İ` loses its dot.
pub fn lower_char(c: char) -> char {
    if c.is_ascii() { c.to_ascii_lowercase() } else { LOWER.map(c) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The figures are those of the standard library of Rust 1.95.
    #[test]
    fn the_tables_are_those_of_unicode_17() {
        let all = || '\u{80}'..=char::MAX;
        assert_eq!(all().filter(|it| is_letter(*it)).count(), 147_738);
        let weighted = |c: char| u64::from(lower_char(c)) * (u64::from(c) % 251);
        assert_eq!(all().map(weighted).sum::<u64>(), 77_561_933_177_852);
        // Unicode 18 has made this the capital of `ɷ`.
        assert_eq!((lower_char('\u{a7dd}'), is_letter('\u{a7dd}')), ('\u{a7dd}', false));
    }
}
