//! Generates integer expressions and conditions with calls.
//!
//! PostgreSQL's planner must not be able to drop or move a call. Therefore no constant is NULL, a
//! condition is a single term that uses the row, and STABLE functions log nothing.

use super::{cases::Generator, template::integer};

/// The row for which an expression is computed.
#[derive(Clone, Copy)]
pub struct Scope<'a> {
    pub id: &'a str,
    pub columns: &'a [&'a str],
    /// False under ORDER BY: the plan decides whether a subquery runs before or after the sort.
    pub allows_subqueries: bool,
}

impl<'a> Scope<'a> {
    pub const fn new(id: &'a str, columns: &'a [&'a str]) -> Scope<'a> {
        Scope { id, columns, allows_subqueries: true }
    }
}

impl Generator {
    pub fn value(&mut self, scope: Scope) -> String {
        let depth = self.pick(&[0, 1, 1, 1, 2]);
        self.expression(scope, depth)
    }

    /// Returns a value for a NOT NULL column. It is rarely NULL, and too small to overflow a sum.
    pub fn required_value(&mut self, scope: Scope) -> String {
        let value = self.value(scope);
        integer(match self.one_in(6) {
            true => format!("{value} % 100"),
            false => format!("coalesce({value} % 100, 8)"),
        })
    }

    pub fn condition(&mut self, scope: Scope) -> String {
        let (id, value) = (scope.id, self.value(scope));
        match self.below(6) {
            // With fewer operators, PostgreSQL would test this before an IN list.
            0 => format!("({id} + {value}) % 4 + 1 IS {}NULL", self.pick(&["", "NOT ", "NOT "])),
            1 => format!("(({id} + {value}) % 2 = 0 OR {} > 2)", self.note(id, id)),
            _ => format!("({id} + {value}) % 4 <> 0"),
        }
    }

    fn expression(&mut self, scope: Scope, depth: usize) -> String {
        let Some(depth) = depth.checked_sub(1) else {
            return match scope.columns.is_empty() || self.one_in(3) {
                true => self.below(10).to_string(),
                false => self.pick(scope.columns).to_owned(),
            };
        };
        let (id, operand) = (scope.id, self.expression(scope, depth));
        integer(match self.below(14) {
            0..3 => self.note(id, &operand),
            3 => format!("{}({id}, {operand})", self.pick(&["put", "put", "try_put"])),
            4 => format!("({operand} + {})", self.call(id)),
            5 => format!("coalesce({operand}, {})", self.call(id)),
            6 => {
                format!(
                    "CASE WHEN {operand} % 2 = 0 THEN {} ELSE {} END",
                    self.call(id),
                    self.call(id)
                )
            }
            7..10 if scope.allows_subqueries => self.subquery(id),
            _ => return self.call(id),
        })
    }

    fn note(&mut self, id: &str, value: &str) -> String {
        self.n_notes += 1;
        format!("note({id}, 'f{}', {value})", self.n_notes)
    }

    fn call(&mut self, id: &str) -> String {
        let table = if self.one_in(3) { "side" } else { self.target() };
        // A write to the statement's own row often fails with 27000.
        let written = if self.one_in(2) { "side" } else { table };
        integer(match self.below(if self.is_ordered { 17 } else { 11 }) {
            0 => self.note(id, id),
            1 => format!("put({id}, {})", self.below(10)),
            2 => format!("logged({id})"),
            3 | 4 => format!("bump_{written}({id})"),
            5 => format!("{}_{written}({id})", self.pick(&["erase", "save"])),
            6 | 7 => format!("peek_{table}({id})"),
            8 => format!("stable_peek_{table}({id})"),
            9 => format!("stable_total_{table}()"),
            10 => "stable_log_size()".into(),
            11 | 12 => "nextval('q')::int".into(),
            13 => "set_config('my.c', (current_setting('my.c')::int + 1)::text, false)::int".into(),
            14 => "log_size()".into(),
            15 => format!("total_{table}()"),
            _ => format!("bump_{written}({})", self.id()),
        })
    }

    fn subquery(&mut self, id: &str) -> String {
        let table = if self.one_in(2) { "side" } else { self.target() };
        let row = format!("FROM {table} x WHERE x.id = {id}");
        match self.below(10) {
            0 => format!("(SELECT x.n {row})"),
            1 => format!("(SELECT sum(x.n)::int FROM {table} x)"),
            2 => format!("(SELECT x.{} FROM vacant x LIMIT 1)", self.pick(&["id", "n"])),
            3 => format!("((SELECT x.n FROM {table} x WHERE x.id = {}) IS NULL)::int", self.id()),
            // An uncorrelated subquery runs once, for the first row that needs it.
            4 if self.is_ordered => format!("(SELECT {})", self.call("1")),
            4 => format!("(SELECT {})", self.note("0", "4")),
            5 => format!("(SELECT {id} + {})", self.call(id)),
            6 => format!("(EXISTS (SELECT {row} AND (x.k + {}) % 3 > 0))::int", self.call(id)),
            7 => format!("({id} IN (SELECT {} {row}))::int", self.call(id)),
            _ => format!("(SELECT {} {row})", self.call(id)),
        }
    }
}
