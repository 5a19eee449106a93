//! Text forms of vectors (as pgvector's: `[1,2,3]`, `{1:1,3:3}/5`) and bit strings (`101`, `b101`, `xf0`).

use std::fmt::Write;

use half::f16;

use super::{float::read_f32, format_f32, spaces::is_space};
use crate::{
    error::{ValueError, ValueErrorKind},
    types::SqlType,
    value::{
        BitString, Datum, SparseVector, bits,
        vector::{self, DIMENSIONS_MAX, SPARSE_ELEMENTS_MAX, check_element, limit},
    },
};

/// A literal and how far it has been read.
struct Reader<'a> {
    ty: SqlType,
    text: &'a str,
    rest: &'a str,
}

impl<'a> Reader<'a> {
    fn new(ty: SqlType, text: &'a str) -> Reader<'a> {
        let mut reader = Reader { ty, text, rest: text };
        reader.skip_blanks();
        reader
    }

    fn invalid(&self) -> ValueError {
        ValueError::invalid_text(self.ty.sql_name(), self.text)
    }

    fn skip_blanks(&mut self) {
        self.rest = self.rest.trim_start_matches(|c: char| c.is_ascii() && is_space(c as u8));
    }

    /// Consumes the character and the whitespace after it, if it comes next.
    fn take(&mut self, c: char) -> bool {
        match self.rest.strip_prefix(c) {
            Some(rest) => {
                self.rest = rest;
                self.skip_blanks();
                true
            }
            None => false,
        }
    }

    /// Consumes the characters up to the next whitespace or delimiter, and the whitespace after
    /// them.
    fn word(&mut self) -> &'a str {
        let is_end = |c: char| matches!(c, ',' | ':' | '/' | ']' | '}') || c.is_ascii_whitespace();
        let end = self.rest.find(is_end).unwrap_or(self.rest.len());
        let (word, rest) = self.rest.split_at(end);
        self.rest = rest;
        self.skip_blanks();
        word
    }

    /// A finite number; what has digits but is beyond the type is 22003.
    fn number(&mut self) -> Result<f32, ValueError> {
        let word = self.word();
        let value = read_f32(word).ok_or_else(|| self.invalid())?;
        if value.is_infinite() && word.bytes().any(|byte| byte.is_ascii_digit()) {
            return Err(self.out_of_range(word));
        }
        check_element(self.ty, value)?;
        Ok(value)
    }

    fn out_of_range(&self, word: &str) -> ValueError {
        let name = self.ty.sql_name();
        ValueError::new(
            ValueErrorKind::OutOfRange,
            format!("\"{word}\" is out of range for type {name}"),
        )
    }

    fn integer(&mut self) -> Result<i64, ValueError> {
        self.word().parse().map_err(|_| self.invalid())
    }

    fn end(&self, detail: &str) -> Result<(), ValueError> {
        if self.rest.is_empty() { Ok(()) } else { Err(self.invalid().with_detail(detail)) }
    }

    /// `[1,2,3]`
    fn dense<T>(
        &mut self,
        element: impl Fn(&Reader<'_>, f32, &str) -> Result<T, ValueError>,
    ) -> Result<Vec<T>, ValueError> {
        if !self.take('[') {
            return Err(self.invalid().with_detail("Vector contents must start with \"[\"."));
        }
        let mut values = Vec::with_capacity((self.rest.len() / 2).min(DIMENSIONS_MAX));
        if self.rest.starts_with(']') {
            vector::check_dimensions(self.ty, 0)?;
        }
        loop {
            vector::check_dimensions(self.ty, values.len() + 1)?;
            let word = self.rest;
            let value = self.number()?;
            values.push(element(self, value, word)?);
            if self.take(']') {
                break;
            }
            if !self.take(',') {
                return Err(self.invalid());
            }
        }
        self.end("Junk after closing right brace.")?;
        Ok(values)
    }
}

pub(super) fn parse_vector(text: &str) -> Result<Datum, ValueError> {
    let values = Reader::new(SqlType::Vector, text).dense(|_, value, _| Ok(value))?;
    Ok(Datum::Vector(values.into()))
}

pub(super) fn parse_halfvec(text: &str) -> Result<Datum, ValueError> {
    let values = Reader::new(SqlType::Halfvec, text).dense(|reader, value, rest| {
        let half = f16::from_f32(value);
        if half.is_infinite() {
            return Err(reader.out_of_range(Reader { rest, ..*reader }.word()));
        }
        Ok(half)
    })?;
    Ok(Datum::Halfvec(values.into()))
}

/// `{1:1.5,3:3}/5`: indices from 1, in any order.
pub(super) fn parse_sparsevec(text: &str) -> Result<Datum, ValueError> {
    if text.bytes().filter(|byte| *byte == b',').count() >= SPARSE_ELEMENTS_MAX {
        return Err(vector::too_many_elements());
    }
    let mut reader = Reader::new(SqlType::Sparsevec, text);
    if !reader.take('{') {
        return Err(reader.invalid().with_detail("Vector contents must start with \"{\"."));
    }
    let mut elements = Vec::new();
    while !reader.take('}') {
        if !elements.is_empty() && !reader.take(',') {
            return Err(reader.invalid());
        }
        elements.push(reader.sparse_element()?);
    }
    if !reader.take('/') {
        return Err(reader.invalid().with_detail("Unexpected end of input."));
    }
    let dimensions = reader.integer()?;
    reader.end("Junk after closing.")?;
    elements.retain(|(_, value)| *value != 0.0);
    elements.sort_by_key(|(index, _)| *index);
    let dimensions = u32::try_from(dimensions.max(0)).unwrap_or(u32::MAX);
    Ok(Datum::Sparsevec(Box::new(SparseVector::new(dimensions, elements)?)))
}

impl Reader<'_> {
    /// Parses an element such as `3:1.5`. The returned index is zero-based, and out of bounds if
    /// the input is not representable.
    fn sparse_element(&mut self) -> Result<(u32, f32), ValueError> {
        let from_zero = self.integer()?.checked_sub(1).and_then(|index| u32::try_from(index).ok());
        if !self.take(':') {
            return Err(self.invalid());
        }
        let rest = self.rest;
        let value = self.number()?;
        let word = Reader { rest, ..*self }.word();
        let mantissa = word.split(['e', 'E']).next().unwrap_or(word);
        if value == 0.0 && mantissa.bytes().any(|byte| matches!(byte, b'1'..=b'9')) {
            return Err(self.out_of_range(word));
        }
        Ok((from_zero.unwrap_or(u32::MAX), value))
    }
}

pub(super) fn format_values(values: impl Iterator<Item = f32>, out: &mut String) {
    out.push('[');
    for (i, value) in values.enumerate() {
        if i > 0 {
            out.push(',');
        }
        // Always the shortest exact form, whatever `extra_float_digits` says.
        format_f32(value, 1, out);
    }
    out.push(']');
}

pub(super) fn format_sparsevec(vector: &SparseVector, out: &mut String) {
    out.push('{');
    for (i, (index, value)) in vector.elements().enumerate() {
        if i > 0 {
            out.push(',');
        }
        _ = write!(out, "{}:", index + 1);
        format_f32(value, 1, out);
    }
    _ = write!(out, "}}/{}", vector.dimensions());
}

/// Binary digits, `b` before them or not, or `x` and hexadecimal ones.
pub(super) fn parse_bits(text: &str) -> Result<Datum, ValueError> {
    let (digits, radix, kind) = match text.as_bytes() {
        [b'b' | b'B', ..] => (&text[1..], 2, "binary"),
        [b'x' | b'X', ..] => (&text[1..], 16, "hexadecimal"),
        _ => (text, 2, "binary"),
    };
    let n_bits = if radix == 2 { 1 } else { 4 };
    if digits.len() as u64 * n_bits > u64::from(bits::LENGTH_MAX) {
        return Err(limit(format!(
            "bit string length exceeds the maximum allowed ({})",
            bits::LENGTH_MAX
        )));
    }
    let mut bits = Vec::with_capacity(digits.len() * n_bits as usize);
    for c in digits.chars() {
        let digit = c.to_digit(radix).ok_or_else(|| {
            ValueError::new(
                ValueErrorKind::InvalidText,
                format!("\"{c}\" is not a valid {kind} digit"),
            )
        })?;
        bits.extend((0..n_bits).rev().map(|bit| digit >> bit & 1 == 1));
    }
    Ok(Datum::Bit(Box::new(BitString::from_bits(bits))))
}

pub(super) fn format_bits(bits: &BitString, out: &mut String) {
    out.extend(bits.bits().map(|bit| if bit { '1' } else { '0' }));
}
