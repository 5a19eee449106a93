//! The text of ranges and multiranges: `[1,5)`, `empty` and `{[1,2),[4,)}`.

use super::{RangeValue, Span};
use crate::{
    error::{ValueError, ValueErrorKind},
    types::RangeType,
    value::{
        Datum, ValueSettings,
        record::push_quoted,
        row_type::field_text,
        text::{self, spaces::trim},
    },
};

const EMPTY: &str = "empty";

/// The bounds as they are written. An absent bound has no text.
type Written = [(Option<String>, bool); 2];

pub(crate) fn parse(
    ty: RangeType,
    written: &str,
    settings: &ValueSettings,
) -> Result<Datum, ValueError> {
    let (kind, ranges) = match ty.is_multirange() {
        true => ("multirange", split_multirange(written)),
        false => ("range", split_range(written)),
    };
    let ranges = ranges.map_err(|detail| {
        let message = format!("malformed {kind} literal: \"{written}\"");
        ValueError::new(ValueErrorKind::InvalidText, message).with_detail(detail)
    })?;
    let bound = |(written, is_inclusive): (Option<String>, bool)| {
        let value = written.map(|it| text::parse(ty.subtype(), &it, settings)).transpose()?;
        Ok::<_, ValueError>((value.unwrap_or_default(), is_inclusive))
    };
    let mut spans = Vec::new();
    for [lower, upper] in ranges {
        spans.extend(Span::new(ty.subtype(), bound(lower)?, bound(upper)?).checked(ty)?);
    }
    Ok(RangeValue::union(ty.is_multirange(), spans).into())
}

fn split_range(text: &str) -> Result<Vec<Written>, &'static str> {
    match first_range(trim(text))? {
        (range, "") => Ok(Vec::from_iter(range)),
        (None, _) => Err("Junk after \"empty\" key word."),
        (Some(_), _) => Err("Junk after right parenthesis or bracket."),
    }
}

fn split_multirange(text: &str) -> Result<Vec<Written>, &'static str> {
    let mut rest = trim(trim(text).strip_prefix('{').ok_or("Missing left brace.")?);
    let mut ranges = Vec::new();
    let mut has_more = !rest.starts_with('}');
    while has_more {
        let (range, after) = first_range(rest)?;
        ranges.extend(range);
        has_more = trim(after).starts_with(',');
        rest = trim(&trim(after)[usize::from(has_more)..]);
    }
    match rest.strip_prefix('}') {
        Some("") => Ok(ranges),
        Some(_) => Err("Junk after closing right brace."),
        None if rest.is_empty() => Err("Unexpected end of input."),
        None => Err("Expected comma or end of multirange."),
    }
}

/// Reads one range. Returns it unless it is `empty`, and the remaining text.
fn first_range(text: &str) -> Result<(Option<Written>, &str), &'static str> {
    if let Some((word, rest)) = text.split_at_checked(EMPTY.len())
        && word.eq_ignore_ascii_case(EMPTY)
    {
        return Ok((None, rest));
    }
    let inside = text.strip_prefix(['[', '(']).ok_or("Missing left parenthesis or bracket.")?;
    let (lower, rest) = bound_text(inside)?;
    let rest = rest.strip_prefix(',').ok_or("Missing comma after lower bound.")?;
    let (upper, end) = bound_text(rest)?;
    let rest = end.strip_prefix([']', ')']).ok_or("Too many commas.")?;
    Ok((Some([(lower, text.starts_with('[')), (upper, end.starts_with(']'))]), rest))
}

fn bound_text(text: &str) -> Result<(Option<String>, &str), &'static str> {
    let (value, rest) = field_text(text, &[',', ')', ']']).ok_or("Unexpected end of input.")?;
    Ok(((rest.len() < text.len()).then_some(value), rest))
}

pub(crate) fn format(value: &RangeValue, settings: &ValueSettings, out: &mut String) {
    if value.is_multirange {
        out.push('{');
    } else if value.spans.is_empty() {
        out.push_str(EMPTY);
    }
    let mut shown = String::new();
    for (at, bound) in value.bounds().enumerate() {
        if at > 0 {
            out.push(',');
        }
        if bound.is_lower {
            out.push(if bound.is_inclusive { '[' } else { '(' });
        }
        if !bound.value.is_null() {
            shown.clear();
            text::format(&bound.value, bound.ty, settings, &mut shown);
            push_quoted(&shown, b"\"\\()[],", out);
        }
        if !bound.is_lower {
            out.push(if bound.is_inclusive { ']' } else { ')' });
        }
    }
    if value.is_multirange {
        out.push('}');
    }
}
