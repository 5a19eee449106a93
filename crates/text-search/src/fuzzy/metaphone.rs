//! Metaphone (Lawrence Philips, 1990), in the variant of PostgreSQL.

use super::Place;

const VOWELS: &str = "AEIOU";
/// The letters that soften a preceding C or G.
const FRONT_VOWELS: &str = "EIY";

/// Returns at most `length_max` characters of the code. `X` is the sound "sh", and `0` is "th".
pub fn metaphone(word: &str, length_max: usize) -> String {
    let word = word.trim_start_matches(|it: char| !it.is_ascii_alphabetic());
    let upper = word.to_ascii_uppercase();
    let mut place = Place { word: upper.as_bytes(), at: 0 };
    let (first, n_read) = initial(place);
    let mut code = first.to_owned();
    place.at += n_read;
    while place.at < upper.len() && code.len() < length_max {
        let is_doubled = place.byte(0) == place.byte(-1) && !place.is(0, "C");
        let (sound, n_read) = if is_doubled { ("", 1) } else { sound(place) };
        code.push_str(sound);
        place.at += n_read;
    }
    code.truncate(length_max);
    code
}

/// Returns the sound of a special beginning, and the number of its letters.
fn initial(it: Place<'_>) -> (&'static str, usize) {
    match it.byte(0) {
        b'A' if it.is(1, "E") => ("E", 2),
        b'G' | b'K' | b'P' if it.is(1, "N") => ("N", 2),
        b'W' if it.is(1, "R") => ("R", 2),
        b'W' if it.is(1, "H") => ("H", 2),
        b'W' if it.is(1, VOWELS) => ("W", 2),
        b'X' => ("S", 1),
        b'A' => ("A", 1),
        b'E' => ("E", 1),
        b'I' => ("I", 1),
        b'O' => ("O", 1),
        b'U' => ("U", 1),
        _ => ("", 0),
    }
}

/// Returns the sound at a place, and the number of its letters.
fn sound(it: Place<'_>) -> (&'static str, usize) {
    match it.byte(0) {
        b'B' if !it.is(-1, "M") => ("B", 1),
        b'C' if it.has(1, "IA") => ("X", 1),
        b'C' if it.is(1, FRONT_VOWELS) => (if it.is(-1, "S") { "" } else { "S" }, 1),
        b'C' if it.is(1, "H") => (if it.is(2, "R") || it.is(-1, "S") { "K" } else { "X" }, 2),
        b'C' | b'Q' => ("K", 1),
        b'D' if it.is(1, "G") && it.is(2, FRONT_VOWELS) => ("J", 2),
        b'D' => ("T", 1),
        b'G' if it.is(1, "H") && (it.is(-3, "BDH") || it.is(-4, "H")) => ("", 1),
        b'G' if it.is(1, "H") => ("F", 2),
        b'G' if it.is(1, "N") && (!it.byte(2).is_ascii_alphabetic() || it.has(2, "ED")) => ("", 1),
        b'G' if it.is(1, FRONT_VOWELS) && !it.is(-1, "G") => ("J", 1),
        b'G' => ("K", 1),
        b'H' if it.is(1, VOWELS) && !it.is(-1, "CGPST") => ("H", 1),
        b'K' if !it.is(-1, "C") => ("K", 1),
        b'P' => (if it.is(1, "H") { "F" } else { "P" }, 1),
        b'S' | b'T' if it.has(1, "IO|IA") => ("X", 1),
        b'S' if it.is(1, "H") => ("X", 2),
        b'S' if it.has(1, "CHW") => ("X", 3),
        b'S' | b'Z' => ("S", 1),
        b'T' if it.is(1, "H") => ("0", 2),
        b'T' => ("T", 1),
        b'F' | b'V' => ("F", 1),
        b'W' if it.is(1, VOWELS) => ("W", 1),
        b'X' => ("KS", 1),
        b'Y' if it.is(1, VOWELS) => ("Y", 1),
        b'J' => ("J", 1),
        b'L' => ("L", 1),
        b'M' => ("M", 1),
        b'N' => ("N", 1),
        b'R' => ("R", 1),
        _ => ("", 1),
    }
}
