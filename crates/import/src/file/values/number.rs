//! Numbers with a decimal point or comma, and with or without digit groups.

use std::borrow::Cow;

use crate::options::Decimal;

/// Group separators other than the point and the comma.
const SPACERS: [char; 6] = [' ', '\u{a0}', '\u{202f}', '\u{2009}', '\'', '’'];

const NOT_FINITE: [&str; 6] = ["NaN", "nan", "Infinity", "-Infinity", "inf", "-inf"];

#[derive(Debug, PartialEq)]
pub struct Number<'a> {
    /// The number as SQL reads it, with all of its digits.
    pub text: Cow<'a, str>,
    /// True for spellings that are usually identifiers, such as 007, +4930123 and 12E3.
    pub is_code: bool,
}

pub fn parse(text: &str, decimal: Decimal) -> Option<Number<'_>> {
    let text = text.trim();
    let Some(usual) = usual_spelling(text) else { return parse_usual(text, decimal) };
    let Number { text: plain, is_code } = parse_usual(&usual, decimal)?;
    // Without a separator, (12) and 12- are more often a footnote or an open range.
    let is_mark = text.ends_with([')', '-']) && !text.contains(['.', ',']);
    Some(Number { text: plain.into_owned().into(), is_code: is_code || is_mark })
}

/// Rewrites the negative numbers of accounting, (1.50) and 1.50-, and full-width digits.
fn usual_spelling(text: &str) -> Option<String> {
    let bracketed = text.strip_prefix('(').and_then(|it| it.strip_suffix(')'));
    if let Some(amount) = bracketed.or_else(|| text.strip_suffix('-')) {
        return Some(format!("-{amount}"));
    }
    let is_wide = |it: char| ('＋'..='９').contains(&it);
    let narrow = |it: char| if is_wide(it) { char::from((it as u32 - 0xfee0) as u8) } else { it };
    text.trim_start_matches('-').starts_with(is_wide).then(|| text.chars().map(narrow).collect())
}

fn parse_usual(text: &str, decimal: Decimal) -> Option<Number<'_>> {
    if !is_finite(text) {
        return Some(Number { text: text.into(), is_code: false });
    }
    let (point, group) = if decimal == Decimal::Point { ('.', ',') } else { (',', '.') };
    let unsigned = text.strip_prefix(['-', '+', '−']).unwrap_or(text);
    if !unsigned.starts_with(|it: char| it.is_ascii_digit() || it == point) {
        return None;
    }
    if is_digits(unsigned) && !text.starts_with(['+', '−']) {
        let is_code = unsigned.len() > 1 && unsigned.starts_with('0');
        return Some(Number { text: text.into(), is_code });
    }
    let (mantissa, exponent) = split(unsigned, &['e', 'E']);
    let (whole, fraction) = split(mantissa, &[point]);
    let is_exponent =
        |it: &str| it.len() <= 4 && is_digits(it.strip_prefix(['-', '+']).unwrap_or(it));
    let is_valid = exponent.is_none_or(is_exponent)
        && fraction.is_none_or(is_digits)
        && (whole.is_empty() || is_digits(whole) || is_grouped(whole, group));
    if !is_valid {
        return None;
    }
    let is_code = (whole.len() > 1 && whole.starts_with('0'))
        || (fraction.is_none() && (text.starts_with('+') || exponent.is_some_and(is_digits)));
    let mut plain = String::from(if text.starts_with(['-', '−']) { "-" } else { "" });
    plain.extend(whole.chars().filter(char::is_ascii_digit));
    for (mark, part) in [('.', fraction), ('e', exponent)] {
        if let Some(part) = part {
            plain.push(mark);
            plain.push_str(part);
        }
    }
    Some(Number { text: plain.into(), is_code })
}

pub fn is_finite(text: &str) -> bool {
    !NOT_FINITE.contains(&text)
}

/// True if a parsed number has more digits than a 32-bit float stores.
pub fn exceeds_real(number: &str) -> bool {
    number.parse::<f64>().is_ok_and(|wide| {
        let narrow = wide as f32;
        wide.is_finite() && f64::from(narrow) != wide && narrow.to_string().parse() != Ok(wide)
    })
}

/// True if a parsed number has more than the 17 digits that identify a 64-bit float.
pub fn exceeds_double(number: &str) -> bool {
    let digits = split(number, &['e', 'E']).0.trim_matches(['-', '0', '.']);
    digits.bytes().filter(u8::is_ascii_digit).count() > 17
}

/// Removes the currency symbol of the type `money`.
pub fn without_symbol(text: &str) -> Cow<'_, str> {
    // Between digits, as in the escudo amount 12$50, the symbol is a decimal separator.
    let has_digit = |part: &str| part.bytes().any(|it| it.is_ascii_digit());
    match text.split_once('$').filter(|it| !(has_digit(it.0) && has_digit(it.1))) {
        Some((before, after)) => [before.trim(), after.trim()].concat().into(),
        None => text.into(),
    }
}

/// Returns the decimal places that a parsed number needs. Trailing zeros do not count, so the
/// result for 1200 is -2.
pub fn places(number: &str) -> i64 {
    let (mantissa, exponent) = split(number, &['e', 'E']);
    let (whole, fraction) = split(mantissa, &['.']);
    let fraction = fraction.unwrap_or_default();
    let mut digits = whole.bytes().chain(fraction.bytes()).rev();
    let Some(zeros) = digits.position(|it| (b'1'..=b'9').contains(&it)) else { return i64::MIN };
    let exponent: i32 = exponent.and_then(|it| it.parse().ok()).unwrap_or(0);
    fraction.len() as i64 - zeros as i64 - i64::from(exponent)
}

fn split<'a>(text: &'a str, marks: &[char]) -> (&'a str, Option<&'a str>) {
    text.split_once(marks).map_or((text, None), |(before, after)| (before, Some(after)))
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|it| it.is_ascii_digit())
}

/// True for groups of three digits, and for the Indian grouping 12,34,567.
fn is_grouped(whole: &str, group: char) -> bool {
    let Some(mark) = whole.chars().find(|it| *it == group || SPACERS.contains(it)) else {
        return false;
    };
    let groups: Vec<&str> = whole.split(mark).collect();
    let [first, middle @ .., last] = groups.as_slice() else { return false };
    let has_width = |width| first.len() <= width && middle.iter().all(|it| it.len() == width);
    groups.iter().all(|it| is_digits(it))
        && !first.starts_with('0')
        && last.len() == 3
        && (has_width(3) || (mark == ',' && has_width(2)))
        && whole.parse::<std::net::Ipv4Addr>().is_err()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_keep_every_digit_in_both_conventions() {
        let read = |text, decimal| parse(text, decimal).map(|it| it.text.into_owned());
        for (text, point, comma) in [
            ("-12", Some("-12"), Some("-12")),
            ("1.234", Some("1.234"), Some("1234")),
            ("0.234", Some("0.234"), None),
            ("1.234,50", None, Some("1234.50")),
            ("1,234,567.10", Some("1234567.10"), None),
            ("12,34,567", Some("1234567"), None),
            ("−1\u{a0}234,5", None, Some("-1234.5")),
            ("1,5E+10", None, Some("1.5e+10")),
            ("192.168.100.200", None, None),
            ("(1,234.50)", Some("-1234.50"), None),
            ("0,25-", None, Some("-0.25")),
            ("１２.５", Some("12.5"), None),
            ("1,23,4", None, None),
            (".", None, None),
            ("", None, None),
        ] {
            assert_eq!(read(text, Decimal::Point).as_deref(), point, "{text}");
            assert_eq!(read(text, Decimal::Comma).as_deref(), comma, "{text}");
        }
    }

    #[test]
    fn identifiers_are_marked() {
        let is_code = |text| parse(text, Decimal::Point).is_some_and(|it| it.is_code);
        assert!(["007", "+4930123", "12E3", "01.5"].into_iter().all(is_code));
        assert!(!["0", "0.5", "1e-05", "-7", "+1.5"].into_iter().any(is_code));
    }

    #[test]
    fn places_ignore_trailing_zeros() {
        assert_eq!(["1.230", "1200", "1.5e-3", "15e1"].map(places), [2, -2, 4, -1]);
        assert!(places("0.000") < 0);
    }
}
