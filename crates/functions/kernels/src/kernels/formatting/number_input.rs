//! `to_number`: reads a number by a template. Each pattern consumes about one character.

use cortex_shard_api::{ValueErrorKind, value::Numeric};

use super::number_template::{Piece, Template};
use crate::kernels::call::{Result, error};

struct Reader<'a> {
    template: &'a Template,
    rest: &'a str,
    sign: Option<char>,
    /// Digits and point that were read.
    digits: String,
    /// Number of digits after the point, once the point was read.
    decimals: Option<usize>,
}

pub(super) fn parse(input: &str, template: &str) -> Result<Numeric> {
    let template = Template::parse(template)?;
    if template.is_scientific || template.is_roman {
        let pattern = if template.is_roman { "RN" } else { "EEEE" };
        return error(
            ValueErrorKind::Unsupported,
            format!("\"{pattern}\" not supported for input"),
        );
    }
    let mut reader = Reader {
        template: &template,
        rest: input,
        sign: None,
        digits: String::new(),
        decimals: None,
    };
    template.pieces.iter().for_each(|piece| reader.read(*piece));
    let text = format!("{}{}", reader.sign.unwrap_or(' '), reader.digits.trim_end_matches('.'));
    let (scale, shift) = (reader.decimals.unwrap_or(0), template.shift.unwrap_or(0));
    let precision = u16::try_from(template.before + shift + scale).unwrap_or(u16::MAX);
    let number = Numeric::parse(&text)?;
    let number = number.with_limits(precision, number.scale())?;
    match template.shift {
        Some(_) => number.mul(&Numeric::from_i64(10).power(&(-(shift as i64)).into())?),
        None => Ok(number),
    }
}

impl Reader<'_> {
    fn peek(&self) -> Option<char> {
        self.rest.chars().next()
    }

    fn advance(&mut self) {
        self.rest = super::skip_chars(self.rest, 1);
    }

    /// Skips up to `count` characters that cannot be part of a number.
    fn skip_text(&mut self, count: usize) {
        for _ in 0..count {
            if self.peek().is_some_and(|c| !c.is_ascii_digit() && !".,+-".contains(c)) {
                self.advance();
            }
        }
    }

    fn has_digits(&self) -> bool {
        self.digits.len() > usize::from(self.decimals.is_some())
    }

    fn read(&mut self, piece: Piece) {
        match (piece, self.peek()) {
            (Piece::Nine | Piece::Zero | Piece::Point, _) => {
                self.read_position(piece != Piece::Point);
                self.advance();
            }
            (Piece::Comma, Some(',')) if !self.template.is_compact => self.advance(),
            (Piece::Sign { minus: true, .. }, sign @ Some('-'))
            | (Piece::Sign { plus: true, .. }, sign @ Some('+')) => {
                self.sign = sign;
                self.advance();
            }
            (Piece::Sign { .. } | Piece::Currency, _) => self.skip_text(1),
            (Piece::Ordinal { .. }, _) if !self.template.has_point => self.skip_text(2),
            (Piece::Literal(_), _) => self.advance(),
            (Piece::Comma | Piece::Ordinal { .. } | Piece::Roman { .. }, _) => {}
        }
    }

    /// Reads a digit or the point with an adjacent sign. Stops at the last character that it read.
    fn read_position(&mut self, is_digit_pattern: bool) {
        let template = self.template;
        self.rest = self.rest.strip_prefix(' ').unwrap_or(self.rest);
        if self.sign.is_none() && is_digit_pattern && !self.has_digits() {
            self.sign = match self.peek() {
                Some('<') if template.has_brackets => Some('-'),
                other => other.filter(is_sign),
            };
            if self.sign.is_some() {
                self.advance();
            }
        }
        let length = self.digits.len();
        match self.peek() {
            Some('0'..='9') if self.decimals == Some(template.after) => return,
            Some(digit @ '0'..='9') => {
                self.digits.push(digit);
                self.decimals = self.decimals.map(|count| count + 1);
            }
            Some('.') if template.has_point && self.decimals.is_none() => {
                self.digits.push('.');
                self.decimals = Some(0);
            }
            _ => {}
        }
        if self.sign.is_some() || !self.has_digits() {
            return;
        }
        match (template.anchor, self.digits.len() > length) {
            (Some(_), true) => {
                self.sign = self.rest.chars().nth(1).filter(is_sign);
                if self.sign.is_some() {
                    self.advance();
                }
            }
            (None, false) if template.has_minus || template.has_plus => {
                self.sign = self.peek().filter(is_sign);
            }
            _ => {}
        }
    }
}

fn is_sign(c: &char) -> bool {
    matches!(c, '-' | '+')
}
