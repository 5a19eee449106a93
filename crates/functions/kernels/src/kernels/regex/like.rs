//! LIKE and ILIKE.

use cortex_shard_api::{Datum, ValueError, ValueErrorKind};

use crate::kernels::{
    call::{Call, Result, error},
    strings::letters,
    table::{Entry, scalar},
    values::{boolean, make_text, text},
};

pub(in crate::kernels) const FUNCTIONS: &[Entry] = &[
    scalar(&["textlike", "namelike"], |_, args| like_result(args, false)).total_in(0),
    scalar(&["bpcharlike"], |_, args| like_result(args, false)).total(),
    scalar(&["like", "bytealike"], |_, args| like_result(args, false)),
    scalar(&["textnlike", "namenlike"], |_, args| like_result(args, true)).total_in(0),
    scalar(&["bpcharnlike"], |_, args| like_result(args, true)).total(),
    scalar(&["notlike", "byteanlike"], |_, args| like_result(args, true)),
    scalar(&["texticlike", "nameiclike"], |_, args| ilike(args, letters::lower)).total_in(0),
    scalar(&["bpchariclike"], |_, args| ilike(args, letters::lower)),
    scalar(&["texticnlike", "nameicnlike"], |_, args| negated(ilike(args, letters::lower)?))
        .total_in(0),
    scalar(&["bpcharicnlike"], |_, args| negated(ilike(args, letters::lower)?)),
    scalar(&["like_escape"], like_escape),
];

fn like_result(args: &[Datum], negated: bool) -> Result<Datum> {
    if let (Datum::Bytea(value), Datum::Bytea(pattern)) = (&args[0], &args[1]) {
        return Ok(Datum::Bool(like(value, pattern)? != negated));
    }
    Ok(Datum::Bool(like_text(text(&args[0])?, text(&args[1])?)? != negated))
}

/// ILIKE: both sides in lower case, by the rule that is given.
fn ilike(args: &[Datum], lower: fn(&str) -> String) -> Result<Datum> {
    like_text(&lower(text(&args[0])?), &lower(text(&args[1])?)).map(Datum::Bool)
}

fn like_text(value: &str, pattern: &str) -> Result<bool> {
    if value.is_ascii() && pattern.is_ascii() {
        return like(value.as_bytes(), pattern.as_bytes());
    }
    cortex_limits::reserve((value.len() + pattern.len()) * size_of::<char>());
    like(&value.chars().collect::<Vec<_>>(), &pattern.chars().collect::<Vec<_>>())
}

fn negated(answer: Datum) -> Result<Datum> {
    Ok(Datum::Bool(!boolean(&answer)?))
}

/// Returns the first revision of ILIKE, which folded only ASCII letters.
pub(in crate::kernels) const FIRST_REVISIONS: &[Entry] = &[
    scalar(&["texticlike", "nameiclike", "bpchariclike"], |_, args| {
        ilike(args, str::to_ascii_lowercase)
    }),
    scalar(&["texticnlike", "nameicnlike", "bpcharicnlike"], |_, args| {
        negated(ilike(args, str::to_ascii_lowercase)?)
    }),
];

/// LIKE with backslash as the escape. A trailing escape is an error once matching gets there, as in
/// PostgreSQL.
fn like<C: Copy + Into<char>>(value: &[C], pattern: &[C]) -> Result<bool> {
    let (mut v, mut p) = (0, 0);
    // Where to go on after the last %, with one more character swallowed.
    let mut retry: Option<(usize, usize)> = None;
    let (at, mut step) = (|p: usize| pattern.get(p).map(|c| (*c).into()), 0);
    loop {
        step += 1;
        cortex_limits::poll_at(step);
        let matched = if v < value.len() {
            match at(p) {
                Some('%') => {
                    retry = Some((v, p + 1));
                    p += 1;
                    continue;
                }
                Some('_') => {
                    p += 1;
                    true
                }
                Some('\\') => match at(p + 1) {
                    None => {
                        return error(
                            ValueErrorKind::InvalidEscape,
                            "LIKE pattern must not end with escape character",
                        );
                    }
                    Some(c) => {
                        p += 2;
                        c == value[v].into()
                    }
                },
                Some(c) => {
                    p += 1;
                    c == value[v].into()
                }
                None => false,
            }
        } else {
            return Ok(pattern[p..].iter().all(|c| (*c).into() == '%'));
        };
        if matched {
            v += 1;
        } else {
            let Some((from, after)) = retry else { return Ok(false) };
            v = from + 1;
            p = after;
            retry = Some((v, after));
            if v > value.len() {
                return Ok(false);
            }
        }
    }
}

/// `like_escape(pattern, escape)`: the pattern with backslash as its escape.
fn like_escape(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    if let (Datum::Bytea(pattern), Datum::Bytea(escape)) = (&args[0], &args[1]) {
        let as_chars = |bytes: &[u8]| bytes.iter().copied().map(char::from).collect::<String>();
        let escaped = with_backslashes(&as_chars(pattern), &as_chars(escape))?;
        return Ok(Datum::Bytea(escaped.chars().map(|c| c as u8).collect()));
    }
    with_backslashes(text(&args[0])?, text(&args[1])?).map(make_text)
}

/// Returns the character of an ESCAPE clause, or `None` for an empty string.
pub(super) fn escape_character(escape: &str) -> Result<Option<char>> {
    let mut characters = escape.chars();
    let escape = characters.next();
    if characters.next().is_some() {
        return Err(ValueError::new(ValueErrorKind::InvalidEscape, "invalid escape string")
            .with_hint("Escape string must be empty or one character."));
    }
    Ok(escape)
}

fn with_backslashes(pattern: &str, escape: &str) -> Result<String> {
    let escape = escape_character(escape)?;
    if escape == Some('\\') {
        return Ok(pattern.to_owned());
    }
    let mut out = String::with_capacity(pattern.len() + 4);
    let mut after_escape = false;
    for c in pattern.chars() {
        if Some(c) == escape && !after_escape {
            out.push('\\');
            after_escape = true;
            continue;
        }
        if c == '\\' && !after_escape {
            out.push('\\');
        }
        out.push(c);
        after_escape = false;
    }
    Ok(out)
}
