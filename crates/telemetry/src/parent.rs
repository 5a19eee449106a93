//! Finds the span of a client that a statement continues, as W3C Trace Context defines it.

use std::{
    collections::VecDeque,
    sync::{Arc, Weak},
};

use cortex_shard_api::trace::TraceIds;
use cortex_sql_parser::fingerprint::comments;

/// The name of the HTTP header, and of the key in a comment.
pub const TRACEPARENT: &str = "traceparent";

/// The setting that holds the parent of statements without such a comment.
pub const PARENT_SETTING: &str = "cortex.traceparent";

/// Parsed statements whose parent a session stores. A statement with a trace in its text usually
/// runs once, right after it is parsed.
const STATEMENTS_MAX: usize = 1024;

#[derive(Clone, Copy, Debug)]
pub struct Parent {
    pub ids: TraceIds,
    pub is_sampled: bool,
}

impl Parent {
    /// Parses `version-trace-span-flags`. By the standard, an invalid value starts a new trace.
    pub fn parse(text: &str) -> Option<Parent> {
        let mut parts = text.split('-');
        let mut hex = |n_digits: usize| {
            let is_digit = |it: u8| matches!(it, b'0'..=b'9' | b'a'..=b'f');
            let part =
                parts.next().filter(|it| it.len() == n_digits && it.bytes().all(is_digit))?;
            u128::from_str_radix(part, 16).ok()
        };
        let (version, trace, span, flags) = (hex(2)?, hex(32)?, hex(16)?, hex(2)?);
        // Later versions may append fields.
        let is_known = version != 0xff && (version > 0 || parts.next().is_none());
        let parent = Parent { ids: (trace, span.try_into().ok()?), is_sampled: flags & 1 == 1 };
        (is_known && trace != 0 && span != 0).then_some(parent)
    }

    /// Reads a comment in the form of sqlcommenter: `/*traceparent='00-...-01'*/`.
    fn in_comments(sql: &str) -> Option<Parent> {
        if !super::is_tracing() || !sql.contains(TRACEPARENT) {
            return None;
        }
        comments(sql).flat_map(|it| it.split(TRACEPARENT).skip(1)).find_map(|rest| {
            let value = rest.trim_start_matches(['=', ':', ' ', '\'', '"']);
            Parent::parse(value.split(|it: char| !it.is_ascii_alphanumeric() && it != '-').next()?)
        })
    }
}

/// The parents in the comments of a session's statements. The text of a plan cannot give them: it
/// lacks the surrounding comments, and a cached plan has the text of an earlier statement.
#[derive(Debug, Default)]
pub struct CommentParents {
    parsed: VecDeque<(Weak<str>, Parent)>,
    /// Set if the next execution is that of a query that skipped the parser.
    unparsed: Option<Option<Parent>>,
}

impl CommentParents {
    /// Records the statements of a query text. Its first parent is the default for all of them.
    pub fn add_parsed<'a>(&mut self, text: &str, statements: impl Iterator<Item = &'a Arc<str>>) {
        self.unparsed = None;
        let Some(shared) = Parent::in_comments(text) else { return };
        self.parsed.retain(|(sql, _)| sql.strong_count() > 0);
        for sql in statements {
            self.parsed
                .push_front((Arc::downgrade(sql), Parent::in_comments(sql).unwrap_or(shared)));
        }
        self.parsed.truncate(STATEMENTS_MAX);
    }

    pub fn add_unparsed(&mut self, text: &str) {
        self.unparsed = Some(Parent::in_comments(text));
    }

    /// Returns the parent of the statement that begins to run.
    pub fn of_execution(&mut self, sql: &Arc<str>) -> Option<Parent> {
        self.unparsed.take().unwrap_or_else(|| {
            let found =
                self.parsed.iter().find(|it| std::ptr::addr_eq(it.0.as_ptr(), Arc::as_ptr(sql)));
            found.map(|it| it.1)
        })
    }
}
