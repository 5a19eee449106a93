//! Functions on text and bytea. Positions count characters from 1; letters have the cases of the
//! ctype C.UTF-8.

pub(super) mod citext;
mod encoding;
mod format;
pub(super) mod letters;
mod unicode;

use std::{
    borrow::{Borrow, Cow},
    collections::{BTreeMap, BTreeSet},
};

use cortex_shard_api::{
    Datum, SqlType, ValueErrorKind,
    quoting::{quote_identifier, quote_literal},
};

pub(crate) use self::encoding::{decode_hex, hex};
use self::{
    encoding::{
        convert, convert_from, convert_to, decode, encode, get_bit, get_byte, md5, set_bit,
        set_byte, sha,
    },
    format::format,
};
use super::{
    call::{Call, Result, STRING_BYTES_MAX, error, invalid_parameter},
    compare::bpchar_significant,
    output::{output, to_text},
    table::{Entry, scalar},
    values::{array, bytes, int, int4, make_array, make_text, text},
};

pub(super) const FUNCTIONS: &[Entry] = &[
    scalar(&["length", "char_length", "character_length", "textlen"], length)
        .when(|args| args.first() != Some(&Some(SqlType::Bytea)))
        .total(),
    scalar(&["length", "octet_length", "byteaoctetlen"], octet_length).total(),
    scalar(&["bit_length"], |call, args| match octet_length(call, args)? {
        Datum::Int4(n) => Ok(Datum::Int4(n * 8)),
        other => Ok(other),
    })
    .total(),
    scalar(&["lower"], |_, args| Ok(make_text(letters::lower(text(&args[0])?)))).total(),
    scalar(&["upper"], |_, args| Ok(make_text(letters::upper(text(&args[0])?)))).total(),
    scalar(&["initcap"], |_, args| Ok(make_text(letters::initcap(text(&args[0])?)))).total(),
    scalar(&["btrim"], |_, args| trim(args, true, true)).total(),
    scalar(&["ltrim"], |_, args| trim(args, true, false)).total(),
    scalar(&["rtrim"], |_, args| trim(args, false, true)).total(),
    scalar(&["substr", "substring"], substring)
        .when(|args| args.get(1) == Some(&Some(SqlType::Int4)))
        .total_in(0),
    scalar(&["left"], left).total(),
    scalar(&["right"], right).total(),
    scalar(&["lpad"], |_, args| pad(args, true)),
    scalar(&["rpad"], |_, args| pad(args, false)),
    scalar(&["replace"], replace).total(),
    scalar(&["translate"], translate).total(),
    scalar(&["reverse"], |_, args| {
        Ok(make_text(text(&args[0])?.chars().rev().collect::<String>()))
    })
    .total(),
    scalar(&["repeat"], repeat),
    scalar(&["position", "strpos"], position).total(),
    scalar(&["split_part"], split_part).total_in(0),
    scalar(&["textcat"], |_, args| concatenate(text(&args[0])?, text(&args[1])?)).total(),
    scalar(&["textanycat"], |call, args| {
        concatenate(text(&args[0])?, &to_text(&args[1], call.args[1], call.context)?)
    }),
    scalar(&["anytextcat"], |call, args| {
        concatenate(&to_text(&args[0], call.args[0], call.context)?, text(&args[1])?)
    }),
    scalar(&["byteacat"], |_, args| {
        Ok(Datum::Bytea([bytes(&args[0])?, bytes(&args[1])?].concat().into()))
    }),
    scalar(&["concat"], concat).total(),
    scalar(&["concat_ws"], concat_ws).total(),
    scalar(&["format"], format),
    scalar(&["quote_ident"], |_, args| Ok(make_text(quote_identifier(text(&args[0])?)))),
    scalar(&["quote_literal"], |call, args| {
        Ok(make_text(quote_literal(&to_text(&args[0], call.args[0], call.context)?)))
    }),
    scalar(&["quote_nullable"], |call, args| match &args[0] {
        Datum::Null => Ok(make_text("NULL")),
        value => Ok(make_text(quote_literal(&to_text(value, call.args[0], call.context)?))),
    }),
    scalar(&["ascii"], |_, args| {
        Ok(Datum::Int4(text(&args[0])?.chars().next().map_or(0, |c| c as i32)))
    }),
    scalar(&["chr"], chr),
    scalar(&["md5"], md5).total(),
    scalar(&["sha224"], sha::<sha2::Sha224>),
    scalar(&["sha256"], sha::<sha2::Sha256>),
    scalar(&["sha384"], sha::<sha2::Sha384>),
    scalar(&["sha512"], sha::<sha2::Sha512>),
    scalar(&["encode"], encode),
    scalar(&["decode"], decode),
    scalar(&["to_hex"], |_, args| {
        Ok(make_text(match &args[0] {
            Datum::Int4(value) => format!("{value:x}"),
            value => format!("{:x}", int(value)?),
        }))
    }),
    scalar(&["starts_with"], |_, args| {
        Ok(Datum::Bool(text(&args[0])?.starts_with(text(&args[1])?)))
    })
    .total(),
    scalar(&["overlay"], overlay),
    scalar(&["string_to_array"], string_to_array),
    scalar(&["convert"], convert),
    scalar(&["convert_from"], convert_from),
    scalar(&["convert_to"], convert_to),
    scalar(&["get_byte"], get_byte),
    scalar(&["set_byte"], set_byte),
    scalar(&["get_bit"], get_bit),
    scalar(&["set_bit"], set_bit),
    scalar(&["unistr"], unicode::unistr).since(11),
    scalar(&["normalize"], unicode::normalize).since(11),
    scalar(&["is_normalized"], unicode::is_normalized).since(11),
];

/// The characters of a string value; trailing blanks of char(n) do not count.
fn significant(value: &Datum, ty: SqlType) -> Result<&str> {
    if ty == SqlType::Bpchar { bpchar_significant(value) } else { text(value) }
}

fn length(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    Ok(Datum::Int4(significant(&args[0], call.args[0])?.chars().count() as i32))
}

fn octet_length(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    Ok(Datum::Int4(match &args[0] {
        Datum::Bytea(bytes) => bytes.len() as i32,
        value => text(value)?.len() as i32,
    }))
}

/// Returns the first revisions, which handled only ASCII letters. Indexes built with them still
/// need them.
pub(super) const FIRST_REVISIONS: &[Entry] = &[
    scalar(&["lower"], |_, args| Ok(make_text(text(&args[0])?.to_ascii_lowercase()))),
    scalar(&["upper"], |_, args| Ok(make_text(text(&args[0])?.to_ascii_uppercase()))),
    scalar(&["initcap"], ascii_initcap),
];

/// The kernels for ICU collations.
pub(super) const ICU_VARIANTS: &[Entry] = &[
    scalar(&["lower"], |_, args| Ok(make_text(letters::full_lower(text(&args[0])?)))),
    scalar(&["upper"], |_, args| Ok(make_text(letters::full_upper(text(&args[0])?)))),
];

fn ascii_initcap(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let mut out = String::new();
    let mut inside = false;
    for c in text(&args[0])?.chars() {
        if inside {
            out.push(c.to_ascii_lowercase());
        } else {
            out.push(c.to_ascii_uppercase());
        }
        inside = c.is_ascii_alphanumeric();
    }
    Ok(make_text(out))
}

fn trim(args: &[Datum], start: bool, end: bool) -> Result<Datum> {
    if let Datum::Bytea(value) = &args[0] {
        let set: BTreeSet<&u8> = bytes(&args[1])?.iter().collect();
        let mut rest = &value[..];
        while start && rest.first().is_some_and(|byte| set.contains(byte)) {
            rest = &rest[1..];
        }
        while end && rest.last().is_some_and(|byte| set.contains(byte)) {
            rest = &rest[..rest.len() - 1];
        }
        return Ok(Datum::Bytea(rest.into()));
    }
    let set = match args.get(1) {
        Some(set) => text(set)?,
        None => " ",
    };
    let mut step = 0;
    let mut is_trimmed = |c: char| {
        step += 1;
        cortex_limits::poll_at(step);
        set.contains(c)
    };
    let mut rest = text(&args[0])?;
    if start {
        rest = rest.trim_start_matches(&mut is_trimmed);
    }
    if end {
        rest = rest.trim_end_matches(&mut is_trimmed);
    }
    Ok(make_text(rest))
}

/// The half-open range of positions (from 0) that `substring(from, for)` means in a string of `n`.
fn range(args: &[Datum], n: usize) -> Result<(usize, usize)> {
    let start = i64::from(int4(&args[1])?);
    let end = match args.get(2) {
        None => i64::MAX,
        Some(length) => {
            let length = i64::from(int4(length)?);
            if length < 0 {
                return error(
                    ValueErrorKind::SubstringLength,
                    "negative substring length not allowed",
                );
            }
            start + length
        }
    };
    let clamp = |position: i64| (position - 1).clamp(0, n as i64) as usize;
    Ok((clamp(start), clamp(end).max(clamp(start))))
}

fn substring(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    if let Datum::Bytea(value) = &args[0] {
        let (from, to) = range(args, value.len())?;
        return Ok(Datum::Bytea(value[from..to].into()));
    }
    let value = text(&args[0])?;
    if value.is_ascii() {
        let (from, to) = range(args, value.len())?;
        return Ok(make_text(&value[from..to]));
    }
    let (from, to) = range(args, value.chars().count())?;
    Ok(make_text(value.chars().skip(from).take(to - from).collect::<String>()))
}

fn left(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let (value, n) = (text(&args[0])?, i64::from(int4(&args[1])?));
    let kept = if n >= 0 { n } else { (value.chars().count() as i64 + n).max(0) };
    Ok(make_text(value.chars().take(kept as usize).collect::<String>()))
}

fn right(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let (value, n) = (text(&args[0])?, i64::from(int4(&args[1])?));
    let count = value.chars().count() as i64;
    let skipped = if n >= 0 { (count - n).max(0) } else { (-n).min(count) };
    Ok(make_text(value.chars().skip(skipped as usize).collect::<String>()))
}

fn pad(args: &[Datum], at_start: bool) -> Result<Datum> {
    let value = text(&args[0])?;
    let wanted = int4(&args[1])?.max(0) as usize;
    let fill = match args.get(2) {
        Some(fill) => text(fill)?,
        None => " ",
    };
    if wanted.saturating_mul(4) > STRING_BYTES_MAX {
        return invalid_limit();
    }
    let count = value.chars().count();
    if wanted <= count || fill.is_empty() {
        return Ok(make_text(value.chars().take(wanted).collect::<String>()));
    }
    let (n_missing, n_fill) = (wanted - count, fill.chars().count());
    cortex_limits::reserve(2 * (n_missing / n_fill + 1) * fill.len());
    let mut padding = fill.repeat(n_missing / n_fill);
    padding.extend(fill.chars().take(n_missing % n_fill));
    Ok(make_text(if at_start { format!("{padding}{value}") } else { format!("{value}{padding}") }))
}

/// Returns the error for a string that exceeds the maximum length.
fn invalid_limit<T>() -> Result<T> {
    error(ValueErrorKind::LimitExceeded, "requested length too large")
}

fn replace(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let (value, from, to) = (text(&args[0])?, text(&args[1])?, text(&args[2])?);
    if from.is_empty() {
        return Ok(make_text(value));
    }
    let (mut out, mut at) = (String::with_capacity(value.len()), 0);
    for (start, _) in value.match_indices(from) {
        cortex_limits::poll();
        if out.len() + to.len() > STRING_BYTES_MAX {
            return invalid_limit();
        }
        out.extend([&value[at..start], to]);
        at = start + from.len();
    }
    out.push_str(&value[at..]);
    Ok(make_text(out))
}

fn translate(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let (value, from, to) = (text(&args[0])?, text(&args[1])?, text(&args[2])?);
    let (mut replacements, mut to) = (BTreeMap::new(), to.chars());
    for (step, c) in from.chars().enumerate() {
        cortex_limits::poll_at(step);
        replacements.entry(c).or_insert(to.next());
    }
    let mut out = String::with_capacity(value.len());
    for (step, c) in value.chars().enumerate() {
        cortex_limits::poll_at(step);
        out.extend(replacements.get(&c).map_or(Some(c), |replacement| *replacement));
    }
    Ok(make_text(out))
}

fn repeat(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let (value, n) = (text(&args[0])?, int4(&args[1])?.max(0) as usize);
    if value.len().saturating_mul(n) > STRING_BYTES_MAX {
        return invalid_limit();
    }
    cortex_limits::reserve(value.len() * n);
    Ok(make_text(value.repeat(n)))
}

fn position(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    if let (Datum::Bytea(value), Datum::Bytea(wanted)) = (&args[0], &args[1]) {
        let found = memchr::memmem::find(value, wanted);
        return Ok(Datum::Int4(found.map_or(0, |at| at as i32 + 1)));
    }
    let (value, wanted) = (text(&args[0])?, text(&args[1])?);
    Ok(Datum::Int4(match value.find(wanted) {
        None => 0,
        Some(at) => value[..at].chars().count() as i32 + 1,
    }))
}

fn split_part(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let (value, separator, field) = (text(&args[0])?, text(&args[1])?, int4(&args[2])?);
    if field == 0 {
        return invalid_parameter("field position must not be zero");
    }
    let part = if separator.is_empty() {
        (field == 1 || field == -1).then_some(value)
    } else if field > 0 {
        value.split(separator).nth(field as usize - 1)
    } else {
        let parts = value.split(separator).collect::<Vec<_>>();
        parts.len().checked_sub(field.unsigned_abs() as usize).map(|at| parts[at])
    };
    Ok(make_text(part.unwrap_or("")))
}

fn concatenate(left: &str, right: &str) -> Result<Datum> {
    if left.len() + right.len() > STRING_BYTES_MAX {
        return invalid_limit();
    }
    cortex_limits::reserve(left.len() + right.len());
    let mut out = String::with_capacity(left.len() + right.len());
    out.push_str(left);
    out.push_str(right);
    Ok(make_text(out))
}

fn concat(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let mut out = String::new();
    for (value, ty) in args.iter().zip(call.args) {
        if !matches!(value, Datum::Null) {
            out.push_str(&output(value, *ty, call)?);
        }
    }
    Ok(make_text(out))
}

fn concat_ws(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    if matches!(args[0], Datum::Null) {
        return Ok(Datum::Null);
    }
    let mut parts = Vec::new();
    for (value, ty) in args.iter().zip(call.args).skip(1) {
        if !matches!(value, Datum::Null) {
            parts.push(output(value, *ty, call)?);
        }
    }
    join(&parts, text(&args[0])?)
}

fn chr(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let code = int4(&args[0])?;
    if code == 0 {
        return error(ValueErrorKind::LimitExceeded, "null character not permitted");
    }
    if code < 0 {
        return error(ValueErrorKind::InvalidParameter, "character number must be positive");
    }
    match u32::try_from(code).ok().and_then(char::from_u32) {
        Some(c) => Ok(make_text(c.to_string())),
        None => error(
            ValueErrorKind::LimitExceeded,
            format!("requested character too large for encoding: {code}"),
        ),
    }
}

fn overlay(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let start = i64::from(int4(&args[2])?);
    if start <= 0 {
        return error(ValueErrorKind::SubstringLength, "negative substring length not allowed");
    }
    if let (Datum::Bytea(value), Datum::Bytea(new)) = (&args[0], &args[1]) {
        let length = args.get(3).map(int).transpose()?.unwrap_or(new.len() as i64);
        let (head, tail) = overlay_ends(start, length, value.len());
        return Ok(Datum::Bytea([&value[..head], &new[..], &value[tail..]].concat().into()));
    }
    let value = text(&args[0])?.chars().collect::<Vec<_>>();
    let new = text(&args[1])?;
    let length = args.get(3).map(int).transpose()?.unwrap_or(new.chars().count() as i64);
    let (head, tail) = overlay_ends(start, length, value.len());
    let mut out = value[..head].iter().collect::<String>();
    out.push_str(new);
    out.extend(&value[tail..]);
    Ok(make_text(out))
}

fn overlay_ends(start: i64, length: i64, n: usize) -> (usize, usize) {
    let head = (start - 1).clamp(0, n as i64) as usize;
    let tail = (start - 1 + length).clamp(0, n as i64) as usize;
    (head, tail)
}

/// The fields of `string_to_array` and `string_to_table`.
pub(super) fn split_fields(args: &[Datum]) -> Result<Vec<Datum>> {
    let value = text(&args[0])?;
    let null = match args.get(2) {
        None | Some(Datum::Null) => None,
        Some(null) => Some(text(null)?),
    };
    let field = |field: &str| {
        cortex_limits::poll();
        if Some(field) == null { Datum::Null } else { make_text(field) }
    };
    Ok(match &args[1] {
        _ if value.is_empty() => Vec::new(),
        Datum::Null => value.split_inclusive(|_| true).map(field).collect(),
        separator => match text(separator)? {
            "" => vec![field(value)],
            separator => value.split(separator).map(field).collect(),
        },
    })
}

fn string_to_array(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    if matches!(args[0], Datum::Null) {
        return Ok(Datum::Null);
    }
    Ok(make_array(SqlType::Text, split_fields(args)?))
}

/// `array_to_string`, which concatenates text forms.
pub(super) fn array_to_string(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    if matches!(args[0], Datum::Null) || matches!(args[1], Datum::Null) {
        return Ok(Datum::Null);
    }
    let value = array(&args[0])?;
    let separator = text(&args[1])?;
    let null = match args.get(2) {
        None | Some(Datum::Null) => None,
        Some(null) => Some(text(null)?),
    };
    let mut parts = Vec::new();
    for element in &value.elements {
        match element {
            Datum::Null => parts.extend(null.map(Cow::Borrowed)),
            element => parts.push(output(element, value.element, call)?.into()),
        }
    }
    join(&parts, separator)
}

fn join(parts: &[impl Borrow<str>], separator: &str) -> Result<Datum> {
    let bytes = parts.iter().map(|part| part.borrow().len() + separator.len()).sum();
    if bytes > STRING_BYTES_MAX {
        return invalid_limit();
    }
    cortex_limits::reserve(bytes);
    Ok(make_text(parts.join(separator)))
}
