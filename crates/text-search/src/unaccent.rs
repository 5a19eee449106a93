//! `unaccent`: removes diacritics and splits ligatures.

use std::{collections::HashMap, sync::LazyLock};

/// Each line has a character and, unless it is removed, its replacement.
static RULES: LazyLock<HashMap<char, &'static str>> = LazyLock::new(|| {
    let rule = |line: &'static str| {
        let mut chars = line.chars();
        Some((chars.next()?, chars.as_str().trim_ascii()))
    };
    include_str!("../data/unaccent.rules").lines().filter_map(rule).collect()
});

/// Returns the text without accents.
pub fn unaccent(text: &str) -> String {
    let mut plain = String::with_capacity(text.len());
    for (at, c) in text.chars().enumerate() {
        cortex_limits::poll_at(at);
        match (!c.is_ascii()).then(|| RULES.get(&c)).flatten() {
            Some(replacement) => plain += replacement,
            None => plain.push(c),
        }
    }
    plain
}
