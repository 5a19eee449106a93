//! SQL functions and operators over regular expressions, SIMILAR TO and LIKE.
//!
//! `syntax` parses a pattern, `pieces` divides it, and `matcher` runs it with the help of
//! `automaton` and `accelerator`. Functions of citext ignore case unless the flag `c` is given.

use std::{cell::RefCell, collections::VecDeque, ops::Range, rc::Rc};

use cortex_shard_api::{Datum, SqlType, ValueError, ValueErrorKind};

use self::{
    matcher::{Captures, Pattern},
    syntax::Options,
};
use super::{
    call::{Call, Result, STRING_BYTES_MAX, error, invalid_parameter},
    sets::column,
    table::{Entry, scalar, set},
    values::{int4, make_array, make_text, text},
};

mod accelerator;
mod automaton;
mod classes;
mod first_revision;
pub(super) mod like;
mod matcher;
mod pieces;
mod similar;
mod syntax;

/// Compiled patterns cached per thread.
const CACHE_MAX: usize = 32;

/// The semantics that a call uses (`cortex_shard_api::revision`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Revision {
    First,
    Current,
    /// The current revision in the ctype C.
    Ascii,
}

pub(super) const FUNCTIONS: &[Entry] = &functions::<{ Revision::Current as usize }>();

/// Returns the kernel that stored expressions of earlier releases call.
pub(super) const FIRST_REVISIONS: &[Entry] = &functions::<{ Revision::First as usize }>();

pub(super) const ASCII_VARIANTS: &[Entry] = &functions::<{ Revision::Ascii as usize }>();

pub(super) const ASCII_SET_VARIANTS: &[Entry] = &[
    set(&["regexp_matches"], |call, args| {
        match_rows(&Arguments { call, args, revision: Revision::Ascii }).map(column)
    }),
    set(&["regexp_split_to_table"], |call, args| {
        split(&Arguments { call, args, revision: Revision::Ascii }, "regexp_split_to_table")
            .map(column)
    }),
];

const fn functions<const REVISION: usize>() -> [Entry; 15] {
    // A kernel is a function pointer, so its revision has to be a constant.
    macro_rules! kernel {
        ($function:ident $(, $more:expr)*) => {
            |call, args| {
                let revision = [Revision::First, Revision::Current, Revision::Ascii][REVISION];
                $function(&Arguments { call, args, revision } $(, $more)*)
            }
        };
    }
    [
        scalar(&["textregexeq", "nameregexeq", "bpcharregexeq"], kernel!(operator, "c", true))
            .total_in(0),
        scalar(&["textregexne", "nameregexne", "bpcharregexne"], kernel!(operator, "c", false))
            .total_in(0),
        scalar(&["texticregexeq", "bpcharicregexeq"], kernel!(operator, "i", true)).total_in(0),
        scalar(&["nameicregexeq"], kernel!(operator, "i", true)),
        scalar(&["texticregexne", "bpcharicregexne"], kernel!(operator, "i", false)).total_in(0),
        scalar(&["nameicregexne"], kernel!(operator, "i", false)),
        scalar(&["similar_to_escape", "similar_escape"], kernel!(similar_to_escape)),
        scalar(&["regexp_count"], kernel!(regexp_count)).total_in(0),
        scalar(&["regexp_instr"], kernel!(regexp_instr)),
        scalar(&["regexp_like"], kernel!(regexp_like)).total_in(0),
        scalar(&["regexp_match"], kernel!(regexp_match)),
        scalar(&["regexp_replace"], kernel!(regexp_replace)).total_in(0),
        scalar(&["regexp_split_to_array"], kernel!(regexp_split_to_array)),
        scalar(&["regexp_substr"], kernel!(regexp_substr)).total_in(0),
        // `strings` has the form with positions.
        scalar(&["substring"], kernel!(substring)).total_in(0),
    ]
}

enum Compiled {
    First(regex::Regex),
    Current(Box<Pattern>),
}

impl Compiled {
    fn is_match(&self, text: &str) -> Result<bool> {
        match self {
            Compiled::First(regex) => Ok(regex.is_match(text)),
            Compiled::Current(pattern) => pattern.is_match(text),
        }
    }

    fn for_each_match(
        &self,
        text: &str,
        from: usize,
        needs_groups: bool,
        mut visit: impl FnMut(Range<usize>, &Captures) -> Result<bool>,
    ) -> Result<()> {
        match self {
            Compiled::First(regex) => first_revision::for_each_match(regex, text, from, &mut visit),
            Compiled::Current(it) => it.for_each_match(text, from, needs_groups, &mut visit),
        }
    }

    /// Returns the `nth` match, counted from 1.
    fn nth_match(&self, text: &str, from: usize, nth: i32) -> Result<Option<Captures>> {
        let (mut found, mut seen) = (None, 0);
        self.for_each_match(text, from, true, |_, captures| {
            seen += 1;
            found = (seen == nth).then(|| captures.clone());
            Ok(seen < nth)
        })?;
        Ok(found)
    }
}

struct CacheEntry {
    source: String,
    flags: String,
    revision: Revision,
    compiled: Rc<Compiled>,
}

thread_local! {
    /// The most recently used pattern comes first.
    static CACHE: RefCell<VecDeque<CacheEntry>> = const { RefCell::new(VecDeque::new()) };
}

fn compile(source: &str, flags: &str, revision: Revision) -> Result<Rc<Compiled>> {
    CACHE.with_borrow_mut(|cache| {
        let is_wanted =
            |it: &CacheEntry| it.source == source && it.flags == flags && it.revision == revision;
        let entry = match cache.iter().position(is_wanted).and_then(|index| cache.remove(index)) {
            Some(entry) => entry,
            None => {
                let compiled = Rc::new(match revision {
                    Revision::First => Compiled::First(first_revision::translate(source, flags)?),
                    Revision::Current | Revision::Ascii => {
                        let mut options = Options::of_flags(flags)?;
                        options.is_ascii = revision == Revision::Ascii;
                        let pattern = Pattern::new(source, options)?;
                        Compiled::Current(Box::new(pattern))
                    }
                });
                CacheEntry { source: source.into(), flags: flags.into(), revision, compiled }
            }
        };
        let compiled = entry.compiled.clone();
        cache.truncate(CACHE_MAX - 1);
        cache.push_front(entry);
        Ok(compiled)
    })
}

/// The arguments of a call. The text comes first and the pattern second.
struct Arguments<'a> {
    call: &'a Call<'a>,
    args: &'a [Datum],
    revision: Revision,
}

impl Arguments<'_> {
    fn text(&self) -> Result<&str> {
        text(&self.args[0])
    }

    fn pattern(&self, flags: &str) -> Result<Rc<Compiled>> {
        let source = text(&self.args[1])?;
        match self.call.args[0] {
            SqlType::Citext if !flags.contains(['c', 'i']) => {
                compile(source, &format!("{flags}i"), self.revision)
            }
            _ => compile(source, flags, self.revision),
        }
    }

    fn flags(&self, index: usize) -> Result<&str> {
        self.args.get(index).map_or(Ok(""), text)
    }

    /// Compiles the pattern of a function that rejects the flag `g`.
    fn pattern_without_global(&self, index: usize, function: &str) -> Result<Rc<Compiled>> {
        let flags = self.flags(index)?;
        if flags.contains('g') && self.revision != Revision::First {
            let message = format!("{function}() does not support the \"global\" option");
            let error = ValueError::new(ValueErrorKind::InvalidParameter, message);
            return Err(match function {
                "regexp_match" => error.with_hint("Use the regexp_matches function instead."),
                _ => error,
            });
        }
        self.pattern(flags)
    }

    /// Returns an optional integer argument, which defaults to its minimum.
    fn integer(&self, index: usize, name: &str, min: i32) -> Result<i32> {
        match self.args.get(index).map_or(Ok(min), int4)? {
            value if value < min => invalid_value(name, value),
            value => Ok(value),
        }
    }

    /// Returns the byte offset of the argument `start`, or `usize::MAX` beyond the end of the text.
    fn start(&self, index: usize) -> Result<usize> {
        let (text, start) = (self.text()?, self.integer(index, "start", 1)?);
        let mut offsets = text.char_indices().map(|(at, _)| at).chain([text.len()]);
        Ok(offsets.nth(start as usize - 1).unwrap_or(usize::MAX))
    }
}

fn invalid_value<T>(name: &str, value: i32) -> Result<T> {
    invalid_parameter(format!("invalid value for parameter \"{name}\": {value}"))
}

fn operator(args: &Arguments<'_>, flags: &str, wanted: bool) -> Result<Datum> {
    Ok(Datum::Bool(args.pattern(flags)?.is_match(args.text()?)? == wanted))
}

fn regexp_like(args: &Arguments<'_>) -> Result<Datum> {
    args.pattern_without_global(2, "regexp_like")?.is_match(args.text()?).map(Datum::Bool)
}

fn similar_to_escape(args: &Arguments<'_>) -> Result<Datum> {
    let escape = match args.args {
        [Datum::Null, ..] => return Ok(Datum::Null),
        [_, escape] if !escape.is_null() => text(escape)?,
        _ => "\\",
    };
    similar::to_regex(args.text()?, escape, args.revision).map(make_text)
}

/// Calls `regexp_replace`.
pub(super) fn replace(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    regexp_replace(&Arguments { call, args, revision: Revision::Current })
}

fn regexp_replace(args: &Arguments<'_>) -> Result<Datum> {
    let (value, replacement) = (args.text()?, text(&args.args[2])?);
    let (from, flags) = match args.args.get(3) {
        Some(Datum::Text(flags)) => (0, replace_flags(flags)?),
        _ => (args.start(3)?, args.flags(5)?),
    };
    // 0 replaces all matches.
    let nth = match args.args.get(4) {
        Some(_) => args.integer(4, "n", 0)?,
        None => i32::from(!flags.contains('g')),
    };
    let mut out = String::with_capacity(value.len());
    let (mut copied, mut seen) = (0, 0);
    let needs_groups = replacement.contains('\\');
    args.pattern(flags)?.for_each_match(value, from, needs_groups, |whole, captures| {
        seen += 1;
        if seen >= nth {
            out.push_str(&value[copied..whole.start]);
            expand(replacement, value, captures, &mut out)?;
            copied = whole.end;
        }
        Ok(seen != nth)
    })?;
    out.push_str(&value[copied..]);
    Ok(make_text(out))
}

/// Rejects a start position that was taken for flags because it was written as a string.
fn replace_flags(flags: &str) -> Result<&str> {
    let Some(digit) = flags.chars().next().filter(char::is_ascii_digit) else { return Ok(flags) };
    let message = format!("invalid regular expression option: \"{digit}\"");
    Err(ValueError::new(ValueErrorKind::InvalidParameter, message).with_hint(
        "If you meant to use regexp_replace() with a start parameter, cast the fourth argument \
         to integer explicitly.",
    ))
}

/// Appends a replacement: `\1` is a group, `\&` the whole match, and `\\` a backslash.
fn expand(replacement: &str, value: &str, captures: &Captures, out: &mut String) -> Result<()> {
    let group = |number: usize| captures.get(number).cloned().flatten().map_or("", |it| &value[it]);
    let mut chars = replacement.chars();
    while let Some(c) = chars.next() {
        match (c == '\\').then(|| chars.next()) {
            None => out.push(c),
            Some(Some('&')) => out.push_str(group(0)),
            Some(Some(digit @ '1'..='9')) => out.push_str(group(digit as usize - '0' as usize)),
            Some(Some('\\') | None) => out.push('\\'),
            Some(Some(other)) => out.extend(['\\', other]),
        }
        if c == '\\' {
            cortex_limits::poll();
        }
        if out.len() > STRING_BYTES_MAX {
            return error(ValueErrorKind::LimitExceeded, "requested length too large");
        }
    }
    Ok(())
}

/// Returns the groups of a match, or the whole match if the pattern has no groups.
fn groups(captures: &Captures) -> &[Option<Range<usize>>] {
    &captures[usize::from(captures.len() > 1)..]
}

fn text_at(value: &str, extent: Option<Range<usize>>) -> Datum {
    extent.map_or(Datum::Null, |extent| make_text(&value[extent]))
}

fn group_array(value: &str, captures: &Captures) -> Datum {
    let elements = groups(captures).iter().map(|group| text_at(value, group.clone()));
    make_array(SqlType::Text, elements.collect())
}

fn regexp_match(args: &Arguments<'_>) -> Result<Datum> {
    let value = args.text()?;
    let found = args.pattern_without_global(2, "regexp_match")?.nth_match(value, 0, 1)?;
    Ok(found.map_or(Datum::Null, |captures| group_array(value, &captures)))
}

/// Returns the rows of `regexp_matches`.
pub(super) fn all_matches(call: &Call<'_>, args: &[Datum]) -> Result<Vec<Datum>> {
    match_rows(&Arguments { call, args, revision: Revision::Current })
}

fn match_rows(args: &Arguments<'_>) -> Result<Vec<Datum>> {
    let (value, flags) = (args.text()?, args.flags(2)?);
    let mut rows = Vec::new();
    args.pattern(flags)?.for_each_match(value, 0, true, |_, captures| {
        rows.push(group_array(value, captures));
        Ok(flags.contains('g'))
    })?;
    Ok(rows)
}

/// Returns the rows of `regexp_split_to_table`.
pub(super) fn split_to_rows(call: &Call<'_>, args: &[Datum]) -> Result<Vec<Datum>> {
    split(&Arguments { call, args, revision: Revision::Current }, "regexp_split_to_table")
}

fn regexp_split_to_array(args: &Arguments<'_>) -> Result<Datum> {
    Ok(make_array(SqlType::Text, split(args, "regexp_split_to_array")?))
}

/// Returns the text between matches. Empty matches at either end or after a match do not split.
fn split(args: &Arguments<'_>, function: &str) -> Result<Vec<Datum>> {
    let value = args.text()?;
    let (mut parts, mut start) = (Vec::new(), 0);
    args.pattern_without_global(2, function)?.for_each_match(value, 0, false, |whole, _| {
        if whole.start < value.len() && whole.end > start {
            parts.push(make_text(&value[start..whole.start]));
            start = whole.end;
        }
        Ok(true)
    })?;
    parts.push(make_text(&value[start..]));
    Ok(parts)
}

fn regexp_count(args: &Arguments<'_>) -> Result<Datum> {
    let (from, mut count) = (args.start(2)?, 0);
    let pattern = args.pattern_without_global(3, "regexp_count")?;
    pattern.for_each_match(args.text()?, from, false, |_, _| {
        count += 1;
        Ok(true)
    })?;
    Ok(Datum::Int4(count))
}

/// Locates the match or group that the arguments `start`, `n` and `subexpr` select. `subexpr`
/// follows the flags.
fn selected(args: &Arguments<'_>, flags: usize, function: &str) -> Result<Option<Range<usize>>> {
    let (from, nth) = (args.start(2)?, args.integer(3, "n", 1)?);
    let group = args.integer(flags + 1, "subexpr", 0)? as usize;
    let found = args.pattern_without_global(flags, function)?.nth_match(args.text()?, from, nth)?;
    Ok(found.and_then(|captures| match (group, args.revision) {
        (0, _) | (_, Revision::First) => captures.get(group).cloned().flatten(),
        (_, Revision::Current | Revision::Ascii) => {
            groups(&captures).get(group - 1).cloned().flatten()
        }
    }))
}

fn regexp_substr(args: &Arguments<'_>) -> Result<Datum> {
    Ok(text_at(args.text()?, selected(args, 4, "regexp_substr")?))
}

fn regexp_instr(args: &Arguments<'_>) -> Result<Datum> {
    let wants_end = match args.integer(4, "endoption", 0)? {
        option @ 2.. => return invalid_value("endoption", option),
        option => option == 1,
    };
    let value = args.text()?;
    Ok(Datum::Int4(selected(args, 5, "regexp_instr")?.map_or(0, |found| {
        let at = if wants_end { found.end } else { found.start };
        value[..at].chars().count() as i32 + 1
    })))
}

/// `substring(text, pattern [, escape])`: returns the first group, or else the whole match.
fn substring(args: &Arguments<'_>) -> Result<Datum> {
    let pattern = match args.args.get(2) {
        Some(escape) => {
            let source = similar::to_regex(text(&args.args[1])?, text(escape)?, args.revision)?;
            compile(&source, "", args.revision)?
        }
        None => args.pattern("")?,
    };
    let value = args.text()?;
    let found = pattern.nth_match(value, 0, 1)?;
    Ok(text_at(value, found.and_then(|captures| groups(&captures)[0].clone())))
}

/// Matches a pattern with the flags of XQuery, which `like_regex` of `jsonpath` takes.
pub(super) fn matches_xquery(text: &str, pattern: &str, flags: &str) -> Result<bool> {
    let lines = match (flags.contains('s'), flags.contains('m')) {
        _ if flags.contains('q') => 'q',
        (false, false) => 'p',
        (false, true) => 'n',
        (true, false) => 's',
        (true, true) => 'w',
    };
    let flags = format!("{lines}{}", if flags.contains('i') { "i" } else { "" });
    compile(pattern, &flags, Revision::Current)?.is_match(text)
}
