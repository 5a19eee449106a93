//! Replaces the constants in a statement's text with parameters.
//!
//! `WHERE id = 17` and `WHERE id = 18` then have the same text and can share a plan. This runs for
//! every statement, so it only scans bytes. The caller parses the new text and verifies that it
//! means the same. A doubtful text gets no template.

use std::ops::Range;

use cortex_shard_api::SqlType;

/// Bytes of a text without its constants. Tools ask catalogs in texts of some kilobytes.
const TEMPLATE_MAX: usize = 8_192;
/// Constants of a text.
const CONSTANTS_MAX: usize = 64;

/// After these words a number may be a position or a count instead of a value: `ORDER BY 1 LIMIT
/// 10`.
const ENDS_NUMBERS: [&[u8]; 6] = [b"order", b"group", b"limit", b"offset", b"fetch", b"over"];
const VERBS: [&[u8]; 4] = [b"select", b"insert", b"update", b"delete"];

/// An SQL string with `$1`, `$2` ... instead of its constants.
#[derive(Debug, PartialEq, Eq)]
pub struct Template {
    pub text: String,
    pub constants: Vec<Constant>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Constant {
    /// `None` for a constant in quotes, whose type is found from context.
    pub ty: Option<SqlType>,
    /// The byte range in the original text, including the quotes of a string.
    pub place: Range<usize>,
}

impl Template {
    /// Returns the original text with parameters for the constants at the given ascending
    /// positions. Returns `None` if one constant stands for several occurrences.
    pub fn with_parameters(&self, text: &str, open: &[usize]) -> Option<String> {
        if self.constants.iter().any(|it| is_vector(it.written(text))) {
            return None;
        }
        let (mut with, mut copied) = (String::with_capacity(text.len()), 0);
        for (number, position) in (1..).zip(open) {
            let place = &self.constants.get(*position)?.place;
            with.push_str(text.get(copied..place.start)?);
            with.push('$');
            with.push_str(itoa::Buffer::new().format::<usize>(number));
            copied = place.end;
        }
        with.push_str(text.get(copied..)?);
        Some(with)
    }
}

impl Constant {
    /// Returns the constant's source text.
    pub fn written<'t>(&self, text: &'t str) -> &'t str {
        text.get(self.place.clone()).unwrap_or_default()
    }

    /// Returns the constant's value as text.
    pub fn value(&self, text: &str) -> Option<String> {
        let written = self.written(text);
        if self.ty.is_some() {
            return Some(written.to_owned());
        }
        let inner = written.strip_prefix('\'')?.strip_suffix('\'')?;
        Some(if inner.contains('\'') { inner.replace("''", "'") } else { inner.to_owned() })
    }
}

/// Returns the template of an SQL string. Returns `None` if it has none, or is not a single query
/// or write in plain SQL.
pub fn template(text: &str) -> Option<Template> {
    let bytes = text.as_bytes();
    let start = bytes.iter().position(|byte| !byte.is_ascii_whitespace())?;
    let verb = bytes.get(start..start + 6)?;
    let is_known = VERBS.iter().any(|known| verb.eq_ignore_ascii_case(known));
    // `$` is a parameter or a quote.
    if !is_known || memchr::memchr(b'$', bytes).is_some() {
        return None;
    }
    let mut reader = Reader {
        text,
        template: String::with_capacity(text.len().min(TEMPLATE_MAX)),
        constants: Vec::new(),
        copied: 0,
    };
    reader.read()?;
    (!reader.constants.is_empty())
        .then_some(Template { text: reader.template, constants: reader.constants })
}

struct Reader<'t> {
    text: &'t str,
    template: String,
    constants: Vec<Constant>,
    /// Bytes of the text that the template has.
    copied: usize,
}

impl Reader<'_> {
    fn read(&mut self) -> Option<()> {
        let bytes = self.text.as_bytes();
        let mut at = 0;
        // True if the previous token is a value, so that a following sign is an operator.
        let mut behind_value = false;
        // The current parenthesis depth, and the depth at which a word of `ENDS_NUMBERS` occurred.
        let (mut depth, mut places_in) = (0_usize, None::<usize>);
        while let Some(&byte) = bytes.get(at) {
            let has_numbers = places_in.is_none();
            let next = bytes.get(at + 1).copied().unwrap_or_default();
            match byte {
                b' ' | b'\t' | b'\n' | b'\r' | b'\x0c' => at += 1,
                b'\'' => {
                    // `E'...'`, `B'...'`, `U&'...'`
                    let before = at.checked_sub(1).and_then(|before| bytes.get(before));
                    if before.is_some_and(|it| is_word(*it) || *it == b'&') {
                        return None;
                    }
                    let end = string_end(bytes, at)?;
                    self.take(at..end, None)?;
                    (at, behind_value) = (end, true);
                }
                b'"' => {
                    at += 2 + memchr::memchr(b'"', bytes.get(at + 1..)?)?;
                    behind_value = true;
                }
                b'0'..=b'9' | b'.' if byte != b'.' || next.is_ascii_digit() => {
                    let (end, ty) = number(bytes, at)?;
                    if has_numbers {
                        self.take(at..end, Some(ty))?;
                    }
                    (at, behind_value) = (end, true);
                }
                b'-' if !behind_value && has_numbers && next.is_ascii_digit() => {
                    let (end, ty) = number(bytes, at)?;
                    // These bind closer than the sign.
                    if matches!(bytes.get(end), Some(b':' | b'^')) {
                        return None;
                    }
                    self.take(at..end, Some(ty))?;
                    (at, behind_value) = (end, true);
                }
                b'-' if next == b'-' => return None,
                b'/' if next == b'*' => return None,
                b';' => {
                    let is_last = bytes.get(at..)?.iter().all(|it| b"; \t\r\n".contains(it));
                    return is_last.then(|| self.copy(at)).flatten();
                }
                _ if is_word(byte) => {
                    let length = bytes.get(at..)?.iter().take_while(|it| is_word(**it)).count();
                    let word = bytes.get(at..at + length)?;
                    if has_numbers && ENDS_NUMBERS.iter().any(|it| word.eq_ignore_ascii_case(it)) {
                        places_in = Some(depth);
                    }
                    (at, behind_value) = (at + length, true);
                }
                _ => {
                    match byte {
                        b'(' => depth += 1,
                        b')' => depth = depth.checked_sub(1)?,
                        _ => {}
                    }
                    places_in = places_in.filter(|around| *around <= depth);
                    behind_value = matches!(byte, b')' | b']' | b'*');
                    at += 1;
                }
            }
        }
        self.copy(at)
    }

    /// Copies the text up to `end`.
    fn copy(&mut self, end: usize) -> Option<()> {
        self.template.push_str(self.text.get(self.copied..end)?);
        self.copied = end;
        (self.template.len() <= TEMPLATE_MAX).then_some(())
    }

    /// Finds an earlier occurrence of the same vector. Both must become one parameter, so that an
    /// index can answer `WHERE e <-> $1 < 0.5 ORDER BY e <-> $1`. Other constants are equal only by
    /// chance.
    fn same_vector(&self, place: &Range<usize>) -> Option<usize> {
        let written = self.text.get(place.clone())?;
        let is_same = |earlier: &Constant| self.text.get(earlier.place.clone()) == Some(written);
        is_vector(written).then(|| self.constants.iter().position(is_same)).flatten()
    }

    fn take(&mut self, place: Range<usize>, ty: Option<SqlType>) -> Option<()> {
        self.copy(place.start)?;
        self.copied = place.end;
        let number = match self.same_vector(&place) {
            Some(earlier) => earlier + 1,
            None => {
                self.constants.push(Constant { ty, place });
                self.constants.len()
            }
        };
        self.template.push('$');
        self.template.push_str(itoa::Buffer::new().format(number));
        (self.constants.len() <= CONSTANTS_MAX).then_some(())
    }
}

fn is_vector(written: &str) -> bool {
    written.starts_with("'[")
}

/// Returns the position after a string's closing quote. The meaning of backslashes depends on the
/// session.
fn string_end(bytes: &[u8], start: usize) -> Option<usize> {
    let mut at = start + 1;
    loop {
        at += memchr::memchr2(b'\'', b'\\', bytes.get(at..)?)?;
        if bytes.get(at) == Some(&b'\\') {
            return None;
        }
        if bytes.get(at + 1) != Some(&b'\'') {
            return Some(at + 1);
        }
        at += 2;
    }
}

/// Where a number ends, and its type as a constant: the first that holds it.
fn number(bytes: &[u8], start: usize) -> Option<(usize, SqlType)> {
    let digits = |from: usize| {
        bytes.get(from..).map_or(0, |rest| rest.iter().take_while(|it| it.is_ascii_digit()).count())
    };
    let unsigned = start + usize::from(bytes.get(start) == Some(&b'-'));
    let whole = unsigned + digits(unsigned);
    let (end, is_fraction) = match bytes.get(whole) {
        Some(b'.') => (whole + 1 + digits(whole + 1), true),
        _ => (whole, false),
    };
    // `1e5`, `0x1F`, `1_000`, `1.2.3`
    if bytes.get(end).is_some_and(|it| is_word(*it) || *it == b'.') {
        return None;
    }
    let written = std::str::from_utf8(bytes.get(start..end)?).ok()?;
    let ty = match written.parse::<i64>() {
        _ if is_fraction => SqlType::Numeric,
        Ok(value) if i32::try_from(value).is_ok() => SqlType::Int4,
        Ok(_) => SqlType::Int8,
        Err(_) => SqlType::Numeric,
    };
    Some((end, ty))
}

fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || byte >= 0x80
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Option<(String, Vec<String>)> {
        let found = template(text)?;
        let values = found.constants.iter().map(|it| it.value(text).expect("a value")).collect();
        Some((found.text, values))
    }

    #[track_caller]
    fn gives(text: &str, expected: &str, values: &[&str]) {
        let (found, constants) = read(text).unwrap_or_else(|| panic!("no template: {text}"));
        assert_eq!(found, expected);
        assert_eq!(constants, values);
    }

    #[test]
    fn constants_become_parameters() {
        gives("SELECT a FROM t WHERE id = 17;\n", "SELECT a FROM t WHERE id = $1", &["17"]);
        gives(
            "update t set a = a + -5, b='it''s' where \"1\" = 1.5 and c2 = .5",
            "update t set a = a + $1, b=$2 where \"1\" = $3 and c2 = $4",
            &["-5", "it's", "1.5", ".5"],
        );
        gives("SELECT a-1 FROM t", "SELECT a-$1 FROM t", &["1"]);
        gives("SELECT (a) -1 FROM t", "SELECT (a) -$1 FROM t", &["1"]);
        gives("SELECT -5::int2", "SELECT -$1::int2", &["5"]);
        gives("SELECT 'ä' FROM tä1", "SELECT $1 FROM tä1", &["ä"]);
        gives("SELECT 'a', 'a', 1, 1", "SELECT $1, $2, $3, $4", &["a", "a", "1", "1"]);
        gives(
            "SELECT e <-> '[1,2]' FROM t WHERE id <> 7 ORDER BY e <-> '[1,2]', e <-> '[1]'",
            "SELECT e <-> $1 FROM t WHERE id <> $2 ORDER BY e <-> $1, e <-> $3",
            &["[1,2]", "7", "[1]"],
        );
    }

    #[test]
    fn some_constants_become_parameters() {
        let text = "SELECT 'r', -1 FROM t WHERE id = 17 AND name = 'it''s';";
        let found = template(text).expect("a template");
        let with = |open: &[usize]| found.with_parameters(text, open).expect("a text");
        assert_eq!(with(&[]), text);
        assert_eq!(with(&[1, 3]), "SELECT 'r', $1 FROM t WHERE id = 17 AND name = $2;");
        let text = "SELECT e <-> '[1]' FROM t WHERE id = 1 ORDER BY e <-> '[1]'";
        let found = template(text).expect("a template");
        assert_eq!(found.with_parameters(text, &[0]), None);
    }

    #[test]
    fn positions_and_counts_remain_constants() {
        gives(
            "SELECT a FROM t WHERE b = 2 ORDER BY 1, e <-> '[1]' LIMIT 10",
            "SELECT a FROM t WHERE b = $1 ORDER BY 1, e <-> $2 LIMIT 10",
            &["2", "[1]"],
        );
        gives(
            "SELECT array_agg(a ORDER BY b, 1) FROM (SELECT 2 ORDER BY (3), 4) WHERE b = 5 LIMIT 6",
            "SELECT array_agg(a ORDER BY b, 1) FROM (SELECT $1 ORDER BY (3), 4) WHERE b = $2 LIMIT 6",
            &["2", "5"],
        );
    }

    #[test]
    fn numbers_have_the_first_type_that_holds_them() {
        let types = |text: &str| -> Vec<Option<SqlType>> {
            let found = template(text).expect("a template");
            found.constants.into_iter().map(|constant| constant.ty).collect()
        };
        assert_eq!(
            types("SELECT 2147483647, 2147483648, -2147483648, 9223372036854775808, 1.0, ''"),
            [
                Some(SqlType::Int4),
                Some(SqlType::Int8),
                Some(SqlType::Int4),
                Some(SqlType::Numeric),
                Some(SqlType::Numeric),
                None
            ]
        );
    }

    #[test]
    fn ambiguous_statements_have_no_template() {
        for text in [
            "SELECT a FROM t",
            "SELECT $1, 2",
            "SELECT 1 -- 2",
            "SELECT 1 /* 2 */",
            "SELECT 1; SELECT 2",
            "SELECT E'a', 1",
            "SELECT U&'a', 1",
            "SELECT 'a\\b'",
            "SELECT 'a",
            "SELECT \"a, 1",
            "SELECT 1e5",
            "SELECT 0x1F",
            "SELECT a + -5::int2 FROM t",
            "BEGIN 1",
            "",
        ] {
            assert_eq!(read(text), None, "{text}");
        }
    }
}
