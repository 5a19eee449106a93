//! Translation of a pattern for the `regex` crate, which searches much faster than `automaton`.
//!
//! The crate prefers the first alternative where PostgreSQL prefers the longest. Both agree on
//! whether there is a match and where the first one starts, so the crate is asked only for that.

use std::fmt::Write;

use regex::{Regex, RegexBuilder};

use super::syntax::{Constraint, Count, Node, Syntax};

/// Maximum size of the crate's compiled pattern. Larger patterns run without the crate.
const COMPILED_BYTES_MAX: usize = 1 << 20;

/// Sets with more ranges, such as `\w`, compile slowly and are reduced to ASCII.
const RANGES_MAX: usize = 32;

/// The largest product of the lengths of pattern and text. The crate cannot be interrupted.
const WORK_MAX: usize = 1 << 22;
const SOURCE_BYTES_MAX: usize = 8 << 10;

#[derive(Debug)]
pub(super) struct Accelerator {
    regex: Regex,
    /// True if the translation is exact only for ASCII texts.
    needs_ascii: bool,
    text_bytes_max: usize,
}

impl Accelerator {
    /// Returns `None` if the crate cannot express the pattern.
    pub fn new(syntax: &Syntax) -> Option<Accelerator> {
        let mut translation = Translation { syntax, source: String::new(), needs_ascii: false };
        translation.node(&syntax.root)?;
        if translation.source.len() > SOURCE_BYTES_MAX {
            return None;
        }
        let regex = RegexBuilder::new(&translation.source).size_limit(COMPILED_BYTES_MAX).build();
        Some(Accelerator {
            regex: regex.ok()?,
            needs_ascii: translation.needs_ascii,
            text_bytes_max: WORK_MAX / translation.source.len().max(1),
        })
    }

    /// Returns the translated pattern if it is exact for this text.
    pub fn for_text(&self, text: &str) -> Option<&Regex> {
        (text.len() <= self.text_bytes_max && (!self.needs_ascii || text.is_ascii()))
            .then_some(&self.regex)
    }
}

struct Translation<'a> {
    syntax: &'a Syntax,
    source: String,
    needs_ascii: bool,
}

impl Translation<'_> {
    fn node(&mut self, node: &Node) -> Option<()> {
        match node {
            Node::Set(set) => self.set(set.ranges())?,
            Node::Constraint(index) => self.constraint(*index)?,
            Node::Group(_, inner) => self.node(inner)?,
            Node::Backreference(_) => return None,
            Node::Sequence(items) => items.iter().try_for_each(|item| self.node(item))?,
            Node::Choice(branches) => {
                for (index, branch) in branches.iter().enumerate() {
                    self.source.push_str(if index == 0 { "(?:" } else { "|" });
                    self.node(branch)?;
                }
                self.source.push(')');
            }
            Node::Repeat(inner, Count { min, max }, _) => {
                self.source.push_str("(?:");
                self.node(inner)?;
                // The end of the match is not used. With lazy quantifiers the crate stops early.
                let max = max.map(|max| max.to_string()).unwrap_or_default();
                write!(self.source, "){{{min},{max}}}?").ok()?;
            }
        }
        Some(())
    }

    fn set(&mut self, mut ranges: &[(u32, u32)]) -> Option<()> {
        if ranges.len() > RANGES_MAX {
            self.needs_ascii = true;
            ranges = &ranges[..ranges.partition_point(|(first, _)| *first < 0x80)];
        }
        if ranges.is_empty() {
            return None;
        }
        self.source.push('[');
        for (first, last) in ranges {
            write!(self.source, "\\x{{{first:x}}}-\\x{{{last:x}}}").ok()?;
        }
        self.source.push(']');
        Some(())
    }

    fn constraint(&mut self, index: usize) -> Option<()> {
        let (source, is_of_words) = match self.syntax.constraints[index] {
            Constraint::TextStart => (r"\A", false),
            Constraint::TextEnd => (r"\z", false),
            Constraint::LineStart => ("(?m:^)", false),
            Constraint::LineEnd => ("(?m:$)", false),
            Constraint::WordStart => (r"(?-u:\b{start})", true),
            Constraint::WordEnd => (r"(?-u:\b{end})", true),
            Constraint::WordBoundary => (r"(?-u:\b)", true),
            Constraint::NoWordBoundary => (r"(?-u:\B)", true),
            Constraint::Lookaround { .. } => return None,
        };
        self.source.push_str(source);
        self.needs_ascii |= is_of_words;
        Some(())
    }
}
