//! Values of the extension ltree: paths of labels, and the two kinds of queries for them.

use super::{
    Datum,
    binary::reader::{insufficient, invalid, text},
    module::TypeModule,
};
use crate::{
    error::{ValueError, ValueErrorKind},
    key::{
        malformed,
        strings::{bytes_len, decode_bytes, encode_bytes},
    },
    types::SqlType,
};

mod pattern;
mod search;
mod word;

pub use pattern::Pattern;
pub use search::Search;

/// The limits of PostgreSQL 16 and later.
const LABEL_CHARS_MAX: usize = 1000;
const LEVELS_MAX: usize = 65_535;

/// The first byte of the binary format.
const WIRE_VERSION: u8 = 1;

/// Separates the labels in a key. Unlike a dot, it sorts before every character of a label.
const KEY_SEPARATOR: &str = "\u{1}";

/// Iterates over the labels of a path.
pub fn labels(path: &str) -> impl Iterator<Item = &str> {
    path.split_terminator('.')
}

/// Returns the path with these labels.
pub fn of_labels(labels: &[&str]) -> Result<Datum, ValueError> {
    check_levels("ltree labels", labels.len())?;
    Ok(Datum::Text(labels.join(".").into()))
}

fn check_levels(what: &str, count: usize) -> Result<(), ValueError> {
    if count <= LEVELS_MAX {
        return Ok(());
    }
    let message = format!("number of {what} ({count}) exceeds the maximum allowed ({LEVELS_MAX})");
    Err(ValueError::new(ValueErrorKind::LimitExceeded, message))
}

/// The unread part of a value's text.
struct Input<'a> {
    ty: SqlType,
    whole: &'a str,
    rest: &'a str,
}

impl<'a> Input<'a> {
    fn new(ty: SqlType, whole: &'a str) -> Input<'a> {
        Input { ty, whole, rest: whole }
    }

    fn eat(&mut self, wanted: char) -> bool {
        self.rest.strip_prefix(wanted).map(|rest| self.rest = rest).is_some()
    }

    fn take_while(&mut self, accepts: fn(char) -> bool) -> &'a str {
        let taken;
        (taken, self.rest) =
            self.rest.split_at(self.rest.find(|it| !accepts(it)).unwrap_or(self.rest.len()));
        taken
    }

    fn unexpected(&self) -> ValueError {
        let message = format!("{} syntax error", self.ty.sql_name());
        if self.rest.is_empty() {
            return ValueError::new(ValueErrorKind::Syntax, message)
                .with_detail("Unexpected end of input.");
        }
        let position = self.whole[..self.whole.len() - self.rest.len()].chars().count() + 1;
        ValueError::new(ValueErrorKind::Syntax, format!("{message} at character {position}"))
    }

    fn label(&mut self) -> Result<&'a str, ValueError> {
        cortex_limits::poll();
        let label = self.take_while(|it| it.is_alphanumeric() || matches!(it, '_' | '-'));
        match label.chars().count() {
            0 => Err(self.unexpected()),
            1..=LABEL_CHARS_MAX => Ok(label),
            length => {
                let kind = ValueErrorKind::Raised(*b"42622");
                Err(ValueError::new(kind, "label string is too long").with_detail(format!(
                    "Label length is {length}, must be at most {LABEL_CHARS_MAX}."
                )))
            }
        }
    }

    /// Reads items with a separator between them.
    fn list<T>(
        &mut self,
        separator: char,
        item: impl Fn(&mut Self) -> Result<T, ValueError>,
    ) -> Result<Vec<T>, ValueError> {
        let mut items = vec![item(self)?];
        while self.eat(separator) {
            items.push(item(self)?);
        }
        Ok(items)
    }

    fn end(&self) -> Result<(), ValueError> {
        if self.rest.is_empty() { Ok(()) } else { Err(self.unexpected()) }
    }
}

/// The module of ltree, lquery and ltxtquery.
pub(super) struct Trees;

impl TypeModule for Trees {
    fn parse(&self, ty: SqlType, text: &str) -> Result<Datum, ValueError> {
        match ty {
            SqlType::Lquery => Ok(Datum::Text(Pattern::parse(text)?.to_string().into())),
            SqlType::Ltxtquery => Ok(Datum::Text(Search::parse(text)?.to_string().into())),
            _ if text.is_empty() => of_labels(&[]),
            _ => {
                let mut input = Input::new(ty, text);
                let labels = input.list('.', Input::label)?;
                input.end().and_then(|()| of_labels(&labels))
            }
        }
    }

    fn encode_binary(&self, _: SqlType, value: &str, out: &mut Vec<u8>) {
        out.push(WIRE_VERSION);
        out.extend(value.bytes());
    }

    fn decode_binary(&self, ty: SqlType, bytes: &[u8]) -> Result<Datum, ValueError> {
        match bytes.split_first().ok_or_else(insufficient)? {
            (&WIRE_VERSION, rest) => self.parse(ty, text(rest)?),
            (other, _) => {
                Err(invalid(format!("unsupported {} version number {other}", ty.sql_name())))
            }
        }
    }

    fn encode_key(&self, value: &str, out: &mut Vec<u8>) {
        encode_bytes(out, value.replace('.', KEY_SEPARATOR).as_bytes());
    }

    fn key_len(&self, _: SqlType, bytes: &[u8], flip: u8) -> Result<usize, ValueError> {
        bytes_len(bytes, flip)
    }

    fn decode_key(&self, _: SqlType, bytes: &[u8]) -> Result<Datum, ValueError> {
        let key = String::from_utf8(decode_bytes(bytes)?.0).map_err(|_| malformed())?;
        Ok(Datum::Text(key.replace(KEY_SEPARATOR, ".").into()))
    }
}
