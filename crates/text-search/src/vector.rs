//! `tsvector`: the sorted lexemes of a document with their positions.

use std::{borrow::Cow, fmt};

use crate::{Error, Result, defined::Configuration, is_space, word_input};

/// The greatest position. Later words get this position too.
pub const POSITION_MAX: u16 = 16_383;
const POSITIONS_MAX: usize = 256;
const BYTES_MAX: usize = (1 << 20) - 1;

/// One occurrence of a lexeme.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// The number of the word, from 1.
    pub at: u16,
    /// From 0 for D to 3 for A.
    pub weight: u8,
}

impl Position {
    /// Returns a position, which is at most `POSITION_MAX`.
    pub fn new(at: usize, weight: u8) -> Position {
        Position { at: at.min(POSITION_MAX.into()) as u16, weight }
    }
}

/// Returns the weight that a letter from A to D names.
pub fn weight_of(letter: char) -> Option<u8> {
    "DCBA".find(letter.to_ascii_uppercase()).map(|it| it as u8)
}

/// Returns the letter of a weight.
pub fn letter_of(weight: u8) -> char {
    char::from(b'D' - weight)
}

/// A lexeme of a document. It has no positions after `strip`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lexeme<'a> {
    pub text: Cow<'a, str>,
    pub positions: Vec<Position>,
}

/// Distinct lexemes in the order of their bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Vector<'a>(pub Vec<Lexeme<'a>>);

impl<'a> Vector<'a> {
    /// Sorts lexemes and merges equal ones.
    pub fn new(mut lexemes: Vec<Lexeme<'a>>) -> Result<Vector<'a>> {
        lexemes.sort_by(|left, right| left.text.cmp(&right.text));
        lexemes.dedup_by(|later, kept| {
            let is_same = later.text == kept.text;
            if is_same {
                kept.positions.append(&mut later.positions);
            }
            is_same
        });
        for Lexeme { positions, .. } in &mut lexemes {
            positions.sort_by_key(|it| (it.at, std::cmp::Reverse(it.weight)));
            positions.dedup_by_key(|it| it.at);
            positions.truncate(POSITIONS_MAX);
        }
        let vector = Vector(lexemes);
        match vector.data_bytes() {
            0..=BYTES_MAX => Ok(vector),
            size => Err(Error::Limit(format!(
                "string is too long for tsvector ({size} bytes, max {BYTES_MAX} bytes)"
            ))),
        }
    }

    /// Returns the size of the lexemes and positions in PostgreSQL, which limits and orders by it.
    pub fn data_bytes(&self) -> usize {
        self.0.iter().fold(0, |size, it| match it.positions.len() {
            0 => size + it.text.len(),
            n => (size + it.text.len()).next_multiple_of(2) + 2 * (n + 1),
        })
    }

    /// Reads the text form.
    pub fn parse(text: &'a str) -> Result<Vector<'a>> {
        Vector::parse_some(text, |_| true)
    }

    /// Reads only the wanted lexemes. If any is unwanted, the text must be as `Display` writes it.
    pub fn parse_some(
        text: &'a str,
        mut is_wanted: impl FnMut(&str) -> bool,
    ) -> Result<Vector<'a>> {
        let malformed = || Error::Syntax(format!("syntax error in tsvector: \"{text}\""));
        let (mut rest, mut lexemes) = (text.trim_start_matches(is_space), Vec::new());
        while !rest.is_empty() {
            cortex_limits::poll_at(lexemes.len() + 1);
            let word = word_input::read(&mut rest, |_| false).ok_or_else(malformed)?;
            if !is_wanted(&word) {
                rest = rest.bytes().position(|it| it == b' ').map_or("", |end| &rest[end + 1..]);
                continue;
            }
            word_input::check_length(&word)?;
            let (mut positions, mut separator) = (Vec::new(), ':');
            while let Some(list) = rest.strip_prefix(separator) {
                let (digits, after) =
                    list.split_at(list.bytes().take_while(u8::is_ascii_digit).count());
                // The default weight may be followed by another.
                let after = after.trim_start_matches(['D', 'd']);
                let weight = after
                    .chars()
                    .next()
                    .and_then(|it| if it == '*' { Some(3) } else { weight_of(it) });
                (rest, separator) = (&after[usize::from(weight.is_some())..], ',');
                if digits.is_empty() || rest.starts_with(|c| c != ',' && !is_space(c)) {
                    return Err(malformed());
                }
                match digits.parse().unwrap_or(usize::MAX) {
                    0 => {
                        return Err(Error::Syntax(format!(
                            "wrong position info in tsvector: \"{text}\""
                        )));
                    }
                    at => positions.push(Position::new(at, weight.unwrap_or(0))),
                }
            }
            lexemes.push(Lexeme { text: word, positions });
            rest = rest.trim_start_matches(is_space);
        }
        Vector::new(lexemes)
    }

    /// Returns the lexemes of texts. One position stays free between two texts.
    pub fn of_texts<'t, 'd>(
        config: impl Into<Configuration<'d>>,
        texts: impl IntoIterator<Item = &'t str>,
    ) -> Result<Vector<'a>> {
        let config = config.into();
        let (mut found, mut at) = (Vec::new(), 0);
        for text in texts {
            let n_before = found.len();
            for word in config.words(text) {
                at += 1;
                found.extend(word.map(|word| (word, Position::new(at, 0))));
            }
            at += usize::from(found.len() > n_before);
        }
        found.sort_by(|left, right| left.0.cmp(&right.0));
        let lexemes = found.chunk_by_mut(|left, right| left.0 == right.0).map(|same| Lexeme {
            positions: same.iter().take(POSITIONS_MAX - 1).map(|it| it.1).collect(),
            text: std::mem::take(&mut same[0].0).into(),
        });
        Vector::new(lexemes.collect())
    }

    /// Appends a document, whose positions continue after the last position of this one.
    pub fn concat(mut self, mut other: Vector<'a>) -> Result<Vector<'a>> {
        let last = self
            .0
            .iter()
            .filter_map(|it| it.positions.last())
            .map(|it| usize::from(it.at))
            .max()
            .unwrap_or(0);
        other
            .positions_mut()
            .for_each(|it| *it = Position::new(last + usize::from(it.at), it.weight));
        self.0.append(&mut other.0);
        Vector::new(self.0)
    }

    /// Returns the positions of all lexemes.
    pub fn positions_mut(&mut self) -> impl Iterator<Item = &mut Position> {
        self.0.iter_mut().flat_map(|it| &mut it.positions)
    }

    /// Returns the lexemes that equal a text or, with `is_prefix`, begin with it.
    pub fn find(&self, text: &str, is_prefix: bool) -> &[Lexeme<'a>] {
        let rest = &self.0[self.0.partition_point(|it| *it.text < *text)..];
        &rest[..rest.partition_point(|it| {
            if is_prefix { it.text.starts_with(text) } else { it.text == text }
        })]
    }
}

impl fmt::Display for Vector<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, lexeme) in self.0.iter().enumerate() {
            f.write_str(if index == 0 { "" } else { " " })?;
            word_input::write(f, &lexeme.text)?;
            for (index, Position { at, weight }) in lexeme.positions.iter().enumerate() {
                write!(
                    f,
                    "{}{at}{}",
                    if index == 0 { ':' } else { ',' },
                    ["", "C", "B", "A"][usize::from(*weight)]
                )?;
            }
        }
        Ok(())
    }
}
