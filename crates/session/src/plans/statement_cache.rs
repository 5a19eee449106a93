//! Caches the parsed and bound form of statements that a client sends repeatedly.
//!
//! Most drivers send a query with parameters as an unnamed statement, so every execution includes
//! the SQL string. With this cache, a repeated statement costs no more than a prepared one.
//!
//! Only statements whose meaning is independent of time are cached. A quoted constant may depend on
//! it: `'now'`, `'today'`.

use std::{collections::VecDeque, sync::Arc};

use cortex_session_api::{
    parse,
    parse::{Ast, Parsed},
    statement::{ParsedStatement, Prepared},
};

use super::plan::PreparedPlan;

const STATEMENTS_MAX: usize = 16;
/// Maximum length of a cached SQL string in bytes.
const TEXT_MAX: usize = 2_048;

/// The settings and catalog versions that a session's statements were parsed and bound with.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PlanCacheKey {
    pub settings_version: u64,
    pub catalog_version: u64,
}

/// Cache of the session's latest statements that have parameters or no constants, oldest first.
#[derive(Debug, Default)]
pub(crate) struct RecentStatements {
    /// All entries share these versions, so that no old catalog is retained for long.
    plan_cache_key: PlanCacheKey,
    statements: VecDeque<RecentStatement>,
}

#[derive(Debug)]
struct RecentStatement {
    text: Box<str>,
    parsed: ParsedStatement,
    /// The bound statement, with the parameter types that the client specified.
    bound: Option<(Box<[u32]>, Arc<Prepared>)>,
}

impl RecentStatements {
    /// Returns the cached parse result of a SQL string.
    pub fn parsed(&mut self, text: &str, plan_cache_key: PlanCacheKey) -> Option<ParsedStatement> {
        if self.plan_cache_key != plan_cache_key {
            self.statements.clear();
            self.plan_cache_key = plan_cache_key;
        }
        let known = self.statements.iter().find(|known| *known.text == *text);
        known.map(|known| known.parsed.clone())
    }

    /// Caches a SQL string with its parse result.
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

    /// Returns the cached bound form of a statement that `parsed` returned.
    pub fn bound(&self, parsed: &ParsedStatement, types: &[u32]) -> Option<&Arc<Prepared>> {
        let known = self.statements.iter().find(|known| known.is(parsed))?;
        known.bound.as_ref().filter(|(of, _)| **of == *types).map(|(_, prepared)| prepared)
    }

    /// Caches a bound statement if it is small. Plans of the analytic planner are too large.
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

/// Returns true if the SQL string has no quoted constant, and `query_cache` does not cache its
/// plan. Double quotes are names in SQL and constants in CortexQL.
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
