//! Statements that a client sends again and again.
//!
//! Most drivers send a query with parameters as an unnamed statement: its text comes with every execution. What was made of the
//! last few texts is kept, so that the second one costs no more than one that the client has prepared.
//!
//! Kept is only what means the same whenever it is said. A constant in quotes may not: `'now'`, `'today'`.

use std::{collections::VecDeque, sync::Arc};

use super::plan::PreparedPlan;
use crate::{
    parse::{self, Ast, Parsed},
    statement::{ParsedStatement, Prepared},
};

const STATEMENTS_MAX: usize = 16;
/// Bytes; longer texts are not kept.
const TEXT_MAX: usize = 2_048;

/// What the statements of a session were read and bound against.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ground {
    pub settings_version: u64,
    pub catalog_version: u64,
}

/// The statements with parameters or without constants that a session sent last, oldest first.
#[derive(Debug, Default)]
pub(crate) struct RecentStatements {
    /// All of them are of one, so that no old catalog is held for long.
    ground: Ground,
    statements: VecDeque<RecentStatement>,
}

#[derive(Debug)]
struct RecentStatement {
    text: Box<str>,
    parsed: ParsedStatement,
    /// With the types that the client gave to the parameters.
    bound: Option<(Box<[u32]>, Arc<Prepared>)>,
}

impl RecentStatements {
    /// A text that was parsed before.
    pub fn parsed(&mut self, text: &str, ground: Ground) -> Option<ParsedStatement> {
        if self.ground != ground {
            self.statements.clear();
            self.ground = ground;
        }
        let known = self.statements.iter().find(|known| *known.text == *text);
        known.map(|known| known.parsed.clone())
    }

    /// Keeps a text and what was read in it.
    pub fn keep(&mut self, text: &str, parsed: &ParsedStatement) {
        if !means_always_the_same(text, parsed) {
            return;
        }
        if self.statements.len() == STATEMENTS_MAX {
            self.statements.pop_front();
        }
        let (text, parsed) = (text.into(), parsed.clone());
        self.statements.push_back(RecentStatement { text, parsed, bound: None });
    }

    /// What was bound before of a statement that `parsed` gave.
    pub fn bound(&self, parsed: &ParsedStatement, types: &[u32]) -> Option<&Arc<Prepared>> {
        let known = self.statements.iter().find(|known| known.is(parsed))?;
        known.bound.as_ref().filter(|(of, _)| **of == *types).map(|(_, prepared)| prepared)
    }

    /// Keeps what was bound, if that is small: plans of the analytic planner are not.
    pub fn keep_bound(
        &mut self,
        parsed: &ParsedStatement,
        types: &[u32],
        prepared: &Arc<Prepared>,
    ) {
        let Some(known) = self.statements.iter_mut().find(|known| known.is(parsed)) else { return };
        if PreparedPlan::of(prepared).is_ok_and(|plan| plan.plan.is_fast()) {
            known.bound = Some((types.into(), prepared.clone()));
        }
    }
}

impl RecentStatement {
    fn is(&self, parsed: &ParsedStatement) -> bool {
        Arc::ptr_eq(&self.parsed.ast, &parsed.ast)
    }
}

/// Returns true if the text has no constant in quotes, and `repeated` does not cache its plan.
/// Double quotes are names in SQL and constants in CortexQL.
fn means_always_the_same(text: &str, parsed: &ParsedStatement) -> bool {
    let bytes = text.as_bytes();
    // `$$` and `$tag$` are quotes, too.
    let is_parameter = |at| bytes.get(at + 1).is_some_and(u8::is_ascii_digit);
    let mut dollars = memchr::memchr_iter(b'$', bytes).peekable();
    let is_sql = || {
        let parsed = parsed.ast.downcast_ref::<Parsed>();
        parsed.is_some_and(|parsed| matches!(*parsed.ast, Ast::Sql(_)))
    };
    text.len() <= TEXT_MAX
        && (dollars.peek().is_some() || is_sql() && parse::template(text).is_none())
        && dollars.all(is_parameter)
        && memchr::memchr(b'\'', bytes).is_none()
        && (memchr::memchr(b'"', bytes).is_none() || is_sql())
}
