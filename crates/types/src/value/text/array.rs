//! Text format of arrays: `{1,2,NULL,"a b"}` or `{{1,2},{3,4}}`, with a prefix such as `[2:3]=` if
//! a lower bound is not 1.

use std::fmt::Write;

use super::{ValueSettings, spaces::is_space};
use crate::{
    error::{ValueError, ValueErrorKind},
    types::SqlType,
    value::{
        ArrayValue, Datum, Dimension,
        array::{DIMENSIONS_MAX, ELEMENTS_MAX, too_many_dimensions, too_many_elements},
    },
};

struct Reader<'a> {
    text: &'a str,
    at: usize,
}

pub(in crate::value) fn parse(
    element: SqlType,
    text: &str,
    settings: &ValueSettings,
) -> Result<ArrayValue, ValueError> {
    let mut reader = Reader { text, at: 0 };
    reader.skip_blanks();
    let mut dimensions = reader.dimensions()?;
    if reader.peek() != Some(b'{') {
        let detail = match dimensions.is_empty() {
            false => "Array contents must start with \"{\".",
            true => "Array value must start with \"{\" or dimension information.",
        };
        return Err(malformed(text, detail));
    }
    let (texts, lengths) = reader.elements()?;
    reader.skip_blanks();
    if reader.at < text.len() {
        return Err(malformed(text, "Junk after closing right brace."));
    }
    if dimensions.is_empty() {
        dimensions
            .extend(lengths.iter().map(|length| Dimension { length: *length, lower_bound: 1 }));
    } else if !dimensions.iter().map(|it| it.length).eq(lengths) {
        return Err(malformed(text, "Specified array dimensions do not match array contents."));
    }
    let elements = texts
        .into_iter()
        .map(|text| match text {
            Some(text) => super::parse(element, &text, settings),
            None => Ok(Datum::Null),
        })
        .collect::<Result<Vec<Datum>, ValueError>>()?;
    ArrayValue::shaped(element, &dimensions, elements)
}

fn malformed(text: &str, detail: &str) -> ValueError {
    ValueError::new(ValueErrorKind::InvalidText, format!("malformed array literal: \"{text}\""))
        .with_detail(detail)
}

fn limit(message: String) -> ValueError {
    ValueError::new(ValueErrorKind::LimitExceeded, message)
}

impl Reader<'_> {
    fn peek(&self) -> Option<u8> {
        self.text.as_bytes().get(self.at).copied()
    }

    fn skip_blanks(&mut self) {
        while self.peek().is_some_and(is_space) {
            self.at += 1;
        }
    }

    fn malformed(&self, detail: &str) -> ValueError {
        malformed(self.text, detail)
    }

    /// Parses an optional prefix such as `[2:3][5]=`.
    fn dimensions(&mut self) -> Result<Vec<Dimension>, ValueError> {
        let mut dimensions = Vec::new();
        while self.peek() == Some(b'[') {
            if dimensions.len() == DIMENSIONS_MAX {
                return Err(limit(too_many_dimensions(DIMENSIONS_MAX + 1)));
            }
            dimensions.push(self.dimension()?);
            self.skip_blanks();
        }
        if !dimensions.is_empty() {
            if self.peek() != Some(b'=') {
                return Err(self.malformed("Missing \"=\" after array dimensions."));
            }
            self.at += 1;
            self.skip_blanks();
        }
        Ok(dimensions)
    }

    /// `[2:3]` or `[3]`
    fn dimension(&mut self) -> Result<Dimension, ValueError> {
        let rest = &self.text[self.at + 1..];
        let (inside, after) = rest
            .split_once(']')
            .ok_or_else(|| self.malformed("Missing \"]\" after array dimensions."))?;
        let number = |text: &str| {
            text.parse::<i32>().map_err(|_| {
                self.malformed("\"[\" must introduce explicitly-specified array dimensions.")
            })
        };
        let (lower_bound, upper_bound) = match inside.split_once(':') {
            Some((lower, upper)) => (number(lower)?, number(upper)?),
            None => (1, number(inside)?),
        };
        if upper_bound < lower_bound {
            return Err(ValueError::new(
                ValueErrorKind::ArraySubscript,
                "upper bound cannot be less than lower bound",
            ));
        }
        self.at = self.text.len() - after.len();
        let length = upper_bound.abs_diff(lower_bound).saturating_add(1);
        Ok(Dimension { length, lower_bound })
    }

    /// Returns the items between the outermost braces (`None` is NULL) and the dimension lengths.
    /// The elements are parsed only after the braces are validated.
    fn elements(&mut self) -> Result<(Vec<Option<String>>, Vec<u32>), ValueError> {
        const DIFFER: &str =
            "Multidimensional arrays must have sub-arrays with matching dimensions.";
        let mut elements = Vec::new();
        // For each open brace, the number of items so far.
        let mut open: Vec<u32> = Vec::new();
        // For each depth, the length of the first closed sub-array.
        let mut lengths: Vec<Option<u32>> = Vec::new();
        // Brace depth of the elements, which must be the same for all.
        let mut depth = None;
        loop {
            // A brace that opens, or an element.
            self.skip_blanks();
            let is_first = open.last().is_none_or(|length| *length == 0);
            match self.peek() {
                None => return Err(self.malformed("Unexpected end of input.")),
                Some(b'{') if !is_first && depth == Some(open.len()) => {
                    return Err(self.malformed("Unexpected \"{\" character."));
                }
                Some(b'{') if depth == Some(open.len()) => return Err(self.malformed(DIFFER)),
                Some(b'{') if open.len() == DIMENSIONS_MAX => {
                    return Err(limit(too_many_dimensions(DIMENSIONS_MAX + 1)));
                }
                Some(b'{') => {
                    self.at += 1;
                    open.push(0);
                    lengths.resize(lengths.len().max(open.len()), None);
                    continue;
                }
                Some(b'}') if open.len() == 1 && is_first => {
                    self.at += 1;
                    return Ok((elements, Vec::new()));
                }
                Some(b',' | b'}') => {
                    let found = char::from(self.text.as_bytes()[self.at]);
                    return Err(self.malformed(&format!("Unexpected \"{found}\" character.")));
                }
                Some(_) if depth.is_some_and(|depth| depth != open.len()) => {
                    let detail = if is_first { DIFFER } else { "Unexpected array element." };
                    return Err(self.malformed(detail));
                }
                Some(_) if elements.len() == ELEMENTS_MAX => {
                    return Err(limit(too_many_elements()));
                }
                Some(first) => {
                    depth = Some(open.len());
                    elements.push(match first {
                        b'"' => Some(self.quoted()?),
                        _ => match self.plain()? {
                            word if word.eq_ignore_ascii_case("null") => None,
                            word => Some(word.replace('\0', "")),
                        },
                    });
                }
            }
            // Consume what follows the item, up to the next item.
            loop {
                if let Some(length) = open.last_mut() {
                    *length += 1;
                }
                self.skip_blanks();
                let next = self.peek();
                self.at += 1;
                match next {
                    Some(b',') => break,
                    Some(b'}') => {
                        let length = open.pop().unwrap_or_default();
                        if *lengths[open.len()].get_or_insert(length) != length {
                            return Err(self.malformed(DIFFER));
                        }
                        if open.is_empty() {
                            return Ok((elements, lengths.into_iter().flatten().collect()));
                        }
                    }
                    None => return Err(self.malformed("Unexpected end of input.")),
                    Some(found @ (b'{' | b'\\')) => {
                        let detail = format!("Unexpected \"{}\" character.", char::from(found));
                        return Err(self.malformed(&detail));
                    }
                    Some(_) => return Err(self.malformed("Unexpected array element.")),
                }
            }
        }
    }

    /// `"a \"b\" \\ c"`
    fn quoted(&mut self) -> Result<String, ValueError> {
        let mut content = String::new();
        let mut chars = self.text[self.at + 1..].char_indices();
        while let Some((at, c)) = chars.next() {
            match c {
                '"' => {
                    self.at += 1 + at + 1;
                    return Ok(content);
                }
                '\\' => content.extend(chars.next().map(|(_, c)| c)),
                c => content.push(c),
            }
        }
        Err(self.malformed("Unexpected end of input."))
    }

    /// An element without quotes, blanks around cut.
    fn plain(&mut self) -> Result<String, ValueError> {
        let mut content = String::new();
        // Trailing unescaped whitespace is dropped.
        let mut kept = 0;
        let mut escaped = false;
        let start = self.at;
        let mut chars = self.text[start..].char_indices();
        while let Some((at, c)) = chars.next() {
            self.at = start + at;
            match c {
                ',' | '}' => {
                    content.truncate(kept);
                    if content.is_empty() {
                        return Err(self.malformed(&format!("Unexpected \"{c}\" character.")));
                    }
                    // An escaped word is never NULL: a marker that the caller takes out.
                    if escaped && content.eq_ignore_ascii_case("null") {
                        content.push('\0');
                    }
                    return Ok(content);
                }
                '{' => return Err(self.malformed("Unexpected \"{\" character.")),
                '"' => return Err(self.malformed("Unexpected array element.")),
                '\\' => {
                    escaped = true;
                    content.extend(chars.next().map(|(_, c)| c));
                    kept = content.len();
                }
                c => {
                    content.push(c);
                    if !(c.is_ascii() && is_space(c as u8)) {
                        kept = content.len();
                    }
                }
            }
        }
        self.at = self.text.len();
        Err(self.malformed("Unexpected end of input."))
    }
}

pub(super) fn format(array: &ArrayValue, settings: &ValueSettings, out: &mut String) {
    if array.dimensions().any(|dimension| dimension.lower_bound != 1) {
        for dimension in array.dimensions() {
            _ = write!(out, "[{}:{}]", dimension.lower_bound, dimension.upper_bound());
        }
        out.push('=');
    }
    // How many elements are between the braces of each dimension.
    let mut spans = [usize::MAX; DIMENSIONS_MAX];
    let mut span = 1;
    for (dimension, place) in array.inner.iter().zip(&mut spans).rev() {
        span *= dimension.length as usize;
        *place = span;
    }
    let spans = &spans[..array.inner.len()];
    out.push('{');
    let mut text = String::new();
    for (i, element) in array.elements.iter().enumerate() {
        if i > 0 {
            spans.iter().filter(|span| i % **span == 0).for_each(|_| out.push('}'));
            out.push(',');
        }
        spans.iter().filter(|span| i % **span == 0).for_each(|_| out.push('{'));
        if matches!(element, Datum::Null) {
            out.push_str("NULL");
            continue;
        }
        text.clear();
        super::format(element, array.element, settings, &mut text);
        if needs_quotes(&text) {
            out.push('"');
            for c in text.chars() {
                if matches!(c, '"' | '\\') {
                    out.push('\\');
                }
                out.push(c);
            }
            out.push('"');
        } else {
            out.push_str(&text);
        }
    }
    spans.iter().for_each(|_| out.push('}'));
    out.push('}');
}

fn needs_quotes(text: &str) -> bool {
    text.is_empty()
        || text.eq_ignore_ascii_case("null")
        || text
            .bytes()
            .any(|byte| matches!(byte, b'"' | b'\\' | b'{' | b'}' | b',') || is_space(byte))
}
