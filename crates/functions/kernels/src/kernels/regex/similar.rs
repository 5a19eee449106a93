//! Translation of SIMILAR TO patterns to regular expressions.

use cortex_shard_api::ValueErrorKind;

use super::{Revision, like::escape_character};
use crate::kernels::call::{Result, error};

pub(super) fn to_regex(pattern: &str, escape: &str, revision: Revision) -> Result<String> {
    let escape = escape_character(escape)?;
    let mut out = String::from("^(?:");
    // Nesting of brackets, as in `[[:alpha:]_]`, and where the outermost contents start in `out`.
    let (mut depth, mut contents) = (0, 0);
    let mut n_separators = 0;
    let mut chars = pattern.chars();
    while let Some(c) = chars.next() {
        match c {
            _ if Some(c) == escape => match chars.next() {
                Some('"') if depth == 0 => {
                    out.push_str(separator(n_separators)?);
                    n_separators += 1;
                }
                Some(escaped) => out.extend(['\\', escaped]),
                None => {}
            },
            '\\' => out.push_str("\\\\"),
            '[' if depth == 0 => {
                out.push(c);
                (depth, contents) = (1, out.len());
            }
            _ if depth > 0 => {
                let is_first = matches!(&out[contents..], "" | "^");
                match (c, revision) {
                    (']', Revision::First) => depth = 0,
                    (']', _) if !is_first => depth -= 1,
                    ('[', Revision::Current | Revision::Ascii) => depth += 1,
                    _ => {}
                }
                out.push(c);
            }
            '%' => out.push_str(".*"),
            '_' => out.push('.'),
            '(' => out.push_str("(?:"),
            '.' | '^' | '$' => out.extend(['\\', c]),
            c => out.push(c),
        }
    }
    out.push_str(")$");
    Ok(out)
}

/// Translates a separator of `substring(... SIMILAR ...)`. The part before the first separator
/// matches as little as possible, and the part between the two is captured.
fn separator(n_before: usize) -> Result<&'static str> {
    match n_before {
        0 => Ok("){1,1}?("),
        1 => Ok("){1,1}(?:"),
        _ => error(
            ValueErrorKind::InvalidEscapeUse.or_before(11, ValueErrorKind::InvalidEscape),
            "SQL regular expression may not contain more than two escape-double-quote separators",
        ),
    }
}
