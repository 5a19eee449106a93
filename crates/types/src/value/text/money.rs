//! Text form of `money` in the locale C: `-$1,234.50`. A value is a number of cents.

use std::fmt::Write;

use super::spaces::is_space;
use crate::error::{ValueError, ValueErrorKind};

/// Parses an amount. A minus before or after the digits, or parentheses, make it negative.
pub(super) fn parse(text: &str) -> Result<i64, ValueError> {
    let is_blank = |c: char| c.is_ascii() && is_space(c as u8);
    let skip_symbol = |text| {
        let text = str::trim_start_matches(text, is_blank);
        text.strip_prefix('$').unwrap_or(text).trim_start_matches(is_blank)
    };
    let signed = skip_symbol(text);
    let rest = skip_symbol(signed.strip_prefix(['-', '(', '+']).unwrap_or(signed));
    let mut rest = rest.bytes().peekable();
    let mut cents: i128 = 0;
    let mut decimals = None;
    while let Some(byte) = rest.next_if(|byte| match byte {
        b'0'..=b'9' => decimals != Some(2),
        b'.' => decimals.is_none(),
        byte => *byte == b',',
    }) {
        match byte {
            b',' => {}
            b'.' => decimals = Some(0),
            digit => {
                cents = cents.saturating_mul(10).saturating_add((digit - b'0').into());
                decimals = decimals.map(|count| count + 1);
            }
        }
    }
    let rounds_up = matches!(rest.peek(), Some(b'5'..=b'9'));
    let cents = cents
        .saturating_add(rounds_up.into())
        .saturating_mul(10i128.pow(2 - decimals.unwrap_or(0)));
    let mut is_negative = signed.starts_with(['-', '(']);
    for byte in rest.skip_while(u8::is_ascii_digit) {
        match byte {
            b'-' => is_negative = true,
            b')' | b'+' | b'$' => {}
            byte if is_space(byte) => {}
            _ => return Err(ValueError::invalid_text("money", text)),
        }
    }
    i64::try_from(if is_negative { -cents } else { cents }).map_err(|_| {
        let message = format!("value \"{text}\" is out of range for type money");
        ValueError::new(ValueErrorKind::OutOfRange, message)
    })
}

/// Appends an amount.
pub(super) fn format(cents: i64, out: &mut String) {
    out.push_str(if cents < 0 { "-$" } else { "$" });
    let dollars = (cents.unsigned_abs() / 100).to_string();
    for (at, digit) in dollars.char_indices() {
        if at > 0 && (dollars.len() - at).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    _ = write!(out, ".{:02}", cents.unsigned_abs() % 100);
}
