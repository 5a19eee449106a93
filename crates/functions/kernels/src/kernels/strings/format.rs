//! The SQL function `format`.

use cortex_shard_api::{
    Datum, ValueError, ValueErrorKind,
    quoting::{quote_identifier, quote_literal},
    value::text::parse_integer,
};

use super::invalid_limit;
use crate::kernels::{
    call::{Call, Result, STRING_BYTES_MAX, error, invalid_parameter},
    output::output,
    values::{make_text, text},
};

/// `format('%s %I %L %2$s %-10s %*s', ...)`.
pub(super) fn format(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    if matches!(args[0], Datum::Null) {
        return Ok(Datum::Null);
    }
    let template = text(&args[0])?;
    let mut out = String::new();
    let mut chars = template.chars().peekable();
    let mut next_arg = 1usize;
    let unterminated = || {
        ValueError::new(ValueErrorKind::InvalidParameter, "unterminated format() type specifier")
            .with_hint("For a single \"%\" use \"%%\".")
    };
    while let Some(c) = chars.next() {
        if c != '%' {
            out.push(c);
            continue;
        }
        if chars.peek() == Some(&'%') {
            chars.next();
            out.push('%');
            continue;
        }
        let mut digits = take_digits(&mut chars);
        let mut at = None;
        if !digits.is_empty() && chars.peek() == Some(&'$') {
            chars.next();
            at = Some(argument_number(&digits)?);
            digits.clear();
        }
        let mut align_left = false;
        while digits.is_empty() && chars.peek() == Some(&'-') {
            chars.next();
            align_left = true;
        }
        if digits.is_empty() {
            digits = take_digits(&mut chars);
        }
        let mut width = if digits.is_empty() { 0 } else { number(&digits)? as i64 };
        if digits.is_empty() && chars.next_if_eq(&'*').is_some() {
            let explicit = take_digits(&mut chars);
            if !explicit.is_empty() {
                if chars.next_if_eq(&'$').is_none() {
                    return invalid_parameter("width argument position must be ended by \"$\"");
                }
                next_arg = argument_number(&explicit)?;
            }
            width = match argument(args, next_arg)? {
                Datum::Null => 0,
                value => {
                    parse_integer::<i32>(&output(value, call.args[next_arg], call)?, "integer")?
                        .into()
                }
            };
            next_arg += 1;
        }
        let kind = chars.next().ok_or_else(unterminated)?;
        let position = match at {
            Some(position) => {
                next_arg = position + 1;
                position
            }
            None => {
                next_arg += 1;
                next_arg - 1
            }
        };
        let value = argument(args, position)?;
        let ty = call.args[position];
        let piece = match (kind, value) {
            ('s', Datum::Null) => String::new(),
            ('s', value) => output(value, ty, call)?,
            ('I', Datum::Null) => {
                return error(
                    ValueErrorKind::NullNotAllowed,
                    "null values cannot be formatted as an SQL identifier",
                );
            }
            ('I', value) => quote_identifier(&output(value, ty, call)?),
            ('L', Datum::Null) => "NULL".to_owned(),
            ('L', value) => quote_literal(&output(value, ty, call)?),
            (other, _) => {
                return Err(ValueError::new(
                    ValueErrorKind::InvalidParameter,
                    format!("unrecognized format() type specifier \"{other}\""),
                )
                .with_hint("For a single \"%\" use \"%%\"."));
            }
        };
        let padding = width.unsigned_abs() as usize;
        if padding > STRING_BYTES_MAX {
            return invalid_limit();
        }
        cortex_limits::poll();
        cortex_limits::reserve(2 * padding);
        let missing = " ".repeat(padding.saturating_sub(piece.chars().count()));
        if align_left || width < 0 {
            out.push_str(&piece);
            out.push_str(&missing);
        } else {
            out.push_str(&missing);
            out.push_str(&piece);
        }
    }
    Ok(make_text(out))
}

fn argument(args: &[Datum], position: usize) -> Result<&Datum> {
    match args.get(position) {
        Some(value) if position > 0 => Ok(value),
        _ => invalid_parameter("too few arguments for format()"),
    }
}

fn number(digits: &str) -> Result<usize> {
    match digits.parse::<i32>() {
        Ok(number) => Ok(number as usize),
        Err(_) => error(ValueErrorKind::OutOfRange, "number is out of range"),
    }
}

fn argument_number(digits: &str) -> Result<usize> {
    match number(digits)? {
        0 => invalid_parameter("format specifies argument 0, but arguments are numbered from 1"),
        number => Ok(number),
    }
}

fn take_digits(chars: &mut std::iter::Peekable<std::str::Chars<'_>>) -> String {
    let mut digits = String::new();
    while let Some(c) = chars.next_if(char::is_ascii_digit) {
        digits.push(c);
    }
    digits
}
