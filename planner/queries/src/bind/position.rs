//! Computes the error position within a statement.
//!
//! The parser reports lines and columns. PostgreSQL's protocol requires a 1-based character offset.

use sqlparser::{
    ast::{Expr, Query, Spanned},
    tokenizer::{Location, Span},
};

use super::Binder;

/// Characters between two entries of `TextIndex::offsets`.
const STRIDE: usize = 256;

/// Finds positions in constant time, so that binding a long statement takes linear time.
#[derive(Clone, Debug)]
pub(super) struct TextIndex {
    /// Number of characters before each line.
    lines: Vec<usize>,
    /// Byte offset of every `STRIDE`th character.
    offsets: Vec<usize>,
}

impl TextIndex {
    fn new(sql: &str) -> TextIndex {
        let mut index = TextIndex { lines: vec![0], offsets: Vec::new() };
        for (count, (offset, character)) in sql.char_indices().enumerate() {
            if count.is_multiple_of(STRIDE) {
                index.offsets.push(offset);
            }
            if character == '\n' {
                index.lines.push(count + 1);
            }
        }
        index
    }
}

impl Binder<'_> {
    fn text_index(&self) -> &TextIndex {
        self.text_index.get_or_init(|| TextIndex::new(&self.sql))
    }

    /// Splits the statement before the character at a position (from 1).
    fn split_text(&self, position: usize) -> (&str, &str) {
        let before = position.saturating_sub(1);
        let offset = self.text_index().offsets.get(before / STRIDE).and_then(|near| {
            let (rest, _) = self.sql.get(*near..)?.char_indices().nth(before % STRIDE)?;
            Some(near + rest)
        });
        offset.and_then(|offset| self.sql.split_at_checked(offset)).unwrap_or((&self.sql, ""))
    }

    /// The character position (from 1) where a span begins.
    pub(crate) fn position(&self, span: Span) -> Option<usize> {
        self.location(span.start)
    }

    fn location(&self, location: Location) -> Option<usize> {
        // Spans in a view's text mean nothing in the statement.
        if location.line == 0 || self.view_depth > 0 {
            return None;
        }
        let line = usize::try_from(location.line).ok()?;
        let column = usize::try_from(location.column).ok()?;
        // Most statements have one line and need no index.
        let before = if line == 1 { 0 } else { *self.text_index().lines.get(line - 1)? };
        Some(before + column)
    }

    /// Returns the position of the parenthesis before a subquery.
    pub(crate) fn open_paren(&self, query: &Query) -> Option<usize> {
        let start = self.location(query.span().start)?;
        let blanks =
            self.split_text(start).0.chars().rev().take_while(|c| c.is_whitespace()).count();
        start.checked_sub(blanks + 1)
    }

    /// Returns the position of the operator after `left`. PostgreSQL reports it, but the parser
    /// drops it.
    pub(crate) fn operator_position(&self, left: &Expr) -> Option<usize> {
        let end = self.location(left.span().end)?;
        let skipped = self
            .split_text(end)
            .1
            .chars()
            .take_while(|c| c.is_whitespace() || matches!(c, ')' | '\''))
            .count();
        Some(end + skipped)
    }
}
