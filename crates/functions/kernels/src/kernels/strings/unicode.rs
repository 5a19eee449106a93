//! Unicode normalization and escapes.

use cortex_shard_api::{Datum, ValueError, ValueErrorKind};
use icu_normalizer::{ComposingNormalizerBorrowed, DecomposingNormalizerBorrowed};

use crate::kernels::{
    call::{Call, Result, error, invalid_parameter},
    values::{make_text, text},
};

/// `normalize(text [, form])`
pub(super) fn normalize(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    normalized(args).map(make_text)
}

/// `text IS [form] NORMALIZED`
pub(super) fn is_normalized(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    Ok(Datum::Bool(normalized(args)? == text(&args[0])?))
}

fn normalized(args: &[Datum]) -> Result<String> {
    let (value, form) = (text(&args[0])?, args.get(1).map_or(Ok("NFC"), text)?);
    let normalized = match form.to_ascii_uppercase().as_str() {
        "NFC" => ComposingNormalizerBorrowed::new_nfc().normalize(value),
        "NFKC" => ComposingNormalizerBorrowed::new_nfkc().normalize(value),
        "NFD" => DecomposingNormalizerBorrowed::new_nfd().normalize(value),
        "NFKD" => DecomposingNormalizerBorrowed::new_nfkd().normalize(value),
        _ => return invalid_parameter(format!("invalid normalization form: {form}")),
    };
    Ok(normalized.into_owned())
}

/// `unistr(text)`: replaces `\XXXX`, `\+XXXXXX`, `\uXXXX` and `\UXXXXXXXX` with their characters.
pub(super) fn unistr(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let bad_pair = || error(ValueErrorKind::InvalidTemplate, "invalid Unicode surrogate pair");
    let mut rest = text(&args[0])?;
    let mut out = String::with_capacity(rest.len());
    while let Some((plain, escape)) = rest.split_once('\\') {
        out.push_str(plain);
        if let Some(after) = escape.strip_prefix('\\') {
            out.push('\\');
            rest = after;
            continue;
        }
        let mut code;
        (code, rest) = escaped_code(escape)?;
        if (0xd800..0xdc00).contains(&code) {
            let second = rest.strip_prefix('\\').filter(|escape| !escape.starts_with('\\'));
            let Some((low @ 0xdc00..0xe000, after)) = second.map(escaped_code).transpose()? else {
                return bad_pair();
            };
            (code, rest) = (0x10000 + ((code - 0xd800) << 10) + (low - 0xdc00), after);
        }
        let Some(c) = char::from_u32(code) else { return bad_pair() };
        out.push(c);
    }
    out.push_str(rest);
    Ok(make_text(out))
}

/// Reads an escape after its backslash. Returns the code point and the remaining text.
fn escaped_code(escape: &str) -> Result<(u32, &str)> {
    let (digits, length) = match escape.split_at_checked(1) {
        Some(("u", digits)) => (digits, 4),
        Some(("+", digits)) => (digits, 6),
        Some(("U", digits)) => (digits, 8),
        _ => (escape, 4),
    };
    let parts = digits.split_at_checked(length);
    let parts = parts.filter(|(digits, _)| digits.bytes().all(|byte| byte.is_ascii_hexdigit()));
    match parts.and_then(|(digits, rest)| Some((u32::from_str_radix(digits, 16).ok()?, rest))) {
        Some(found @ (1..=0x10_ffff, _)) => Ok(found),
        Some((code, _)) => invalid_parameter(format!("invalid Unicode code point: {code:04X}")),
        None => Err(ValueError::new(ValueErrorKind::InvalidTemplate, "invalid Unicode escape")
            .with_hint(r"Unicode escapes must be \XXXX, \+XXXXXX, \uXXXX, or \UXXXXXXXX.")),
    }
}
