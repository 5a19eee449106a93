//! `to_char` of numbers: turns a value into digits, then lays them out by a template.

use cortex_shard_api::{Datum, value::Numeric};

use super::{
    number_template::{Anchor, Piece, Template},
    ordinal, roman,
};
use crate::kernels::{
    call::Result,
    values::{float, int},
};

/// Width of a Roman numeral.
const ROMAN_WIDTH: usize = 15;

/// A double has no more nonzero decimals than this.
const FLOAT_DECIMALS_MAX: usize = 1100;

enum Number {
    Exact(Numeric),
    /// A float, with the number of significant digits of its type.
    Float(f64, usize),
}

pub(super) fn format(value: &Datum, template: &str) -> Result<String> {
    let mut template = Template::parse(template)?;
    let number = match value {
        Datum::Numeric(value) => Number::Exact(value.clone()),
        Datum::Float4(_) => Number::Float(float(value)?, f32::DIGITS as usize),
        Datum::Float8(_) => Number::Float(float(value)?, f64::DIGITS as usize),
        Datum::Int4(value) if template.is_scientific => Number::Float((*value).into(), 10),
        value => Number::Exact(int(value)?.into()),
    };
    if template.is_scientific {
        return Ok(scientific(&number, &template));
    }
    if template.is_roman {
        return Ok(roman_form(&number, &template));
    }
    let signed = decimal(number, &mut template)?;
    Ok(Layout::new(&template, &signed).write())
}

/// Returns the number with the template's decimals, and fits the template to the result.
fn decimal(number: Number, template: &mut Template) -> Result<String> {
    let shift = template.shift.unwrap_or(0);
    template.before += shift;
    Ok(match number {
        Number::Exact(mut value) => {
            if shift > 0 {
                value = value.mul(&Numeric::parse(&format!("1e{shift}"))?)?;
            }
            value.round(template.after.try_into().unwrap_or(i32::MAX)).to_string()
        }
        Number::Float(value, significant) => {
            let value = value * 10f64.powf(shift as f64);
            let print = |value: f64, decimals: usize| match value.is_finite() {
                true => format!("{value:.decimals$}"),
                false => Numeric::from_f64(value).to_string(),
            };
            let whole = print(value.abs(), 0).len();
            template.after = template.after.min(significant.saturating_sub(whole));
            print(value, template.after)
        }
    })
}

/// State of the output of one number.
struct Layout<'a> {
    template: &'a Template,
    /// The number without its sign, or `#` for each digit if it does not fit.
    digits: String,
    is_negative: bool,
    /// Digit positions of the template before the first digit.
    padding: usize,
    /// Under FM, the index in `digits` of the last character that is shown.
    last_shown: Option<usize>,
    anchor: Option<Anchor>,
    has_brackets: bool,
    /// True until the sign before the number is written.
    needs_sign: bool,
    /// Position after which a trailing sign is written.
    last_position: Option<usize>,
    /// True if the previous position showed a digit.
    is_in_number: bool,
    out: String,
}

impl<'a> Layout<'a> {
    fn new(template: &'a Template, signed: &str) -> Layout<'a> {
        let Template { before, after, is_compact, has_point, .. } = *template;
        let is_negative = signed.starts_with('-');
        let digits = signed.trim_start_matches('-');
        let (digits, padding) = match before.checked_sub(digits.find('.').unwrap_or(digits.len())) {
            Some(padding) => (digits.to_owned(), padding),
            None => (format!("{}.{}", "#".repeat(before), "#".repeat(after)), 0),
        };
        let last_shown = (is_compact && has_point && digits.contains('.')).then(|| {
            let last_zero = template.zeros_end.saturating_sub(padding).min(digits.len() - 1);
            last_zero.max(digits.trim_end_matches('0').len() - 1)
        });
        let has_own_sign = template.has_minus || template.has_plus;
        let needs_sign = match has_own_sign {
            true => !template.has_minus,
            false => is_negative || !is_compact || template.anchor.is_some(),
        };
        // S after all digits of the integer part follows the whole number.
        let anchor =
            template.anchor.map(|(side, at)| if at == before { Anchor::After } else { side });
        let extra = usize::from(needs_sign || padding > 0) + usize::from(has_point);
        Layout {
            template,
            digits,
            is_negative,
            padding,
            last_shown,
            anchor,
            has_brackets: template.has_brackets && (has_own_sign || is_negative || !is_compact),
            needs_sign,
            last_position: (before + after + extra).checked_sub(2),
            is_in_number: false,
            out: String::new(),
        }
    }

    fn write(mut self) -> String {
        let template = self.template;
        let mut position = 0;
        for piece in &template.pieces {
            match *piece {
                Piece::Nine | Piece::Zero | Piece::Point => {
                    // PostgreSQL ends the output where the digits run out.
                    if !self.write_position(position, *piece == Piece::Zero) {
                        break;
                    }
                    position += 1;
                }
                Piece::Comma if self.is_in_number => self.out.push(','),
                Piece::Sign { minus: true, .. } if self.is_negative => self.out.push('-'),
                Piece::Sign { plus: true, .. } if !self.is_negative => self.out.push('+'),
                Piece::Comma | Piece::Sign { .. } => self.pad(),
                Piece::Currency => self.out.push(' '),
                Piece::Ordinal { upper } => {
                    if !self.is_negative && !template.has_point && !self.digits.starts_with('#') {
                        self.out += &cased(ordinal(&self.digits), upper);
                    }
                }
                Piece::Literal(c) => self.out.push(c),
                Piece::Roman { .. } => {}
            }
        }
        self.out
    }

    fn pad(&mut self) {
        if !self.template.is_compact {
            self.out.push(' ');
        }
    }

    /// Writes one digit position or the point. Returns false if no digit is left for it.
    fn write_position(&mut self, position: usize, is_zero: bool) -> bool {
        let first_zero = self.template.first_zero;
        let index = position.checked_sub(self.padding);
        // The 0 of `0.5` shows only where the template has a 0, or where nothing else would.
        let is_lone_zero = first_zero.is_none()
            && index.unwrap_or(0) == 0
            && self.digits.starts_with('0')
            && self.template.after > 0;
        let ends_at_point = self.last_shown.is_some_and(|at| self.digits.as_bytes()[at] == b'.');
        let has_begun = index.is_some() || first_zero == Some(position);
        if self.needs_sign && has_begun && (!is_lone_zero || ends_at_point) {
            self.write_leading_sign();
        }
        self.is_in_number = false;
        match index.map(|index| (index, self.digits.as_bytes().get(index).copied())) {
            None if first_zero.is_some_and(|first| first <= position) => self.write_digit(b'0'),
            None => self.pad(),
            Some((_, Some(b'.'))) => self.out.push('.'),
            Some((index, _)) if !is_zero && self.last_shown.is_some_and(|last| index > last) => {}
            Some(_) if is_lone_zero && ends_at_point => self.out.push('0'),
            Some(_) if is_lone_zero => self.pad(),
            Some((_, Some(digit))) => self.write_digit(digit),
            Some((_, None)) => return false,
        }
        let next = index.map_or(0, |index| index + 1);
        if self.last_position == Some(position) && self.last_shown != Some(next) {
            self.write_trailing_sign();
        }
        true
    }

    fn write_digit(&mut self, digit: u8) {
        self.out.push(digit.into());
        self.is_in_number = true;
    }

    fn write_leading_sign(&mut self) {
        match (self.anchor, self.is_negative) {
            (Some(Anchor::After), _) => return,
            (None, true) if self.has_brackets => self.out.push('<'),
            (None, false) if self.has_brackets => self.out.push(' '),
            (_, true) => self.out.push('-'),
            (Some(Anchor::Before), false) => self.out.push('+'),
            (None, false) => self.pad(),
        }
        self.needs_sign = false;
    }

    fn write_trailing_sign(&mut self) {
        if self.has_brackets && !self.needs_sign {
            self.out.push(if self.is_negative { '>' } else { ' ' });
        } else if self.anchor == Some(Anchor::After) {
            self.out.push(if self.is_negative { '-' } else { '+' });
        }
    }
}

fn cased(word: &str, upper: bool) -> String {
    if upper { word.to_ascii_uppercase() } else { word.to_ascii_lowercase() }
}

fn roman_form(number: &Number, template: &Template) -> String {
    let whole = match number {
        Number::Exact(value) => value.to_i64().ok(),
        Number::Float(value, _) => Some(value.round_ties_even() as i64),
    };
    let numeral = whole.and_then(roman).unwrap_or_else(|| "#".repeat(ROMAN_WIDTH));
    let width = if template.is_compact { 0 } else { ROMAN_WIDTH };
    let mut out = String::new();
    for piece in &template.pieces {
        match *piece {
            Piece::Roman { upper } => out += &format!("{:>width$}", cased(&numeral, upper)),
            Piece::Literal(c) => out.push(c),
            Piece::Currency => out.push(' '),
            Piece::Comma | Piece::Sign { .. } if !template.is_compact => out.push(' '),
            _ => {}
        }
    }
    out
}

fn scientific(number: &Number, template: &Template) -> String {
    let after = template.after;
    let (is_negative, mantissa, exponent) = match number {
        Number::Exact(value) if value.is_finite() => {
            let (mantissa, exponent) = exact_mantissa(value, after);
            (value.is_negative(), mantissa, exponent)
        }
        Number::Float(value, _) if value.is_finite() => {
            let decimals = after.min(FLOAT_DECIMALS_MAX);
            let printed = format!("{:.decimals$e}", value.abs());
            let (mantissa, exponent) = printed.split_once('e').unwrap_or_default();
            let mantissa = mantissa.to_owned() + &"0".repeat(after - decimals);
            (value.is_sign_negative(), mantissa, exponent.parse().unwrap_or(0))
        }
        _ => return format!(" {}.{}", "#".repeat(template.before), "#".repeat(after + 4)),
    };
    format!("{}{mantissa}e{exponent:+03}", if is_negative { '-' } else { ' ' })
}

/// Returns the digits of a finite number as `d.ddd`, and their power of ten.
///
/// As in PostgreSQL, rounding does not change the exponent: 9.99 may become `10.0`.
fn exact_mantissa(value: &Numeric, decimals: usize) -> (String, i64) {
    let all = value.abs().to_string().replace('.', "");
    let significant = all.trim_start_matches('0');
    let exponent = match significant.len() {
        0 => 0,
        length => length as i64 - 1 - i64::from(value.scale()),
    };
    let padded = significant.bytes().chain(std::iter::repeat(b'0'));
    let mut digits: Vec<u8> = padded.take(decimals + 2).collect();
    if digits.pop().is_some_and(|next| next >= b'5') {
        let kept = digits.iter().rposition(|digit| *digit != b'9');
        digits[kept.map_or(0, |at| at + 1)..].fill(b'0');
        match kept {
            Some(at) => digits[at] += 1,
            None => digits.insert(0, b'1'),
        }
    }
    if decimals > 0 {
        digits.insert(digits.len() - decimals, b'.');
    }
    (digits.into_iter().map(char::from).collect(), exponent)
}
