//! Generates subqueries inside subqueries, which refer to the rows of any enclosing level.

use super::{Generator, Statement};

const DEPTH_MAX: usize = 5;

impl Generator {
    /// Returns an integer column of one of the levels before `level`.
    fn enclosing_column(&mut self, level: usize) -> String {
        format!("n{}.{}", self.below(level), self.pick(&["id", "a", "b", "h"]))
    }

    /// Returns FROM and WHERE of a level. Few rows match, so the work grows slowly with the depth.
    fn level_rows(&mut self, level: usize, depth: usize) -> String {
        let (table, outer) = (self.table(), self.enclosing_column(level));
        let link = match self.below(4) {
            0 => format!("n{level}.id = {outer}"),
            1 => format!("n{level}.id BETWEEN {outer} AND {outer} + 3"),
            _ => format!("n{level}.id / 4 = {outer} / 4"),
        };
        let rest = match level < depth {
            true => self.level_condition(level + 1, depth),
            false => format!("n{level}.h <> {}", self.enclosing_column(level)),
        };
        format!("FROM {table} n{level} WHERE {link} AND {rest}")
    }

    /// Returns a subquery with one integer value.
    fn level_value(&mut self, level: usize, depth: usize) -> String {
        if level < depth && self.one_in(3) {
            let (rows, inner) = (self.level_rows(level, level), self.level_value(level + 1, depth));
            return format!("(SELECT {inner} {rows} ORDER BY n{level}.id LIMIT 1)");
        }
        let rows = self.level_rows(level, depth);
        match self.below(4) {
            0 => format!("(SELECT count(*) {rows})"),
            1 => format!("(SELECT max(n{level}.a) {rows})"),
            2 => format!("coalesce((SELECT min(n{level}.b) {rows}), 0)"),
            _ => format!("(SELECT n{level}.a {rows} ORDER BY n{level}.id DESC LIMIT 1)"),
        }
    }

    /// Returns a condition on the level before `level`.
    fn level_condition(&mut self, level: usize, depth: usize) -> String {
        let (left, not) = (self.enclosing_column(level), self.pick(&["", "NOT "]));
        match self.below(6) {
            0 | 1 => format!("{not}EXISTS (SELECT 1 {})", self.level_rows(level, depth)),
            2 => format!(
                "{left} % 3 {not}IN (SELECT n{level}.a % 3 {})",
                self.level_rows(level, depth)
            ),
            3 => format!("{left} >= ALL (SELECT n{level}.b {})", self.level_rows(level, depth)),
            4 => format!("({left} > 40 OR {} IS {not}NULL)", self.level_value(level, depth)),
            _ => format!("{left} >= {}", self.level_value(level, depth)),
        }
    }

    pub(super) fn deeply_nested(&mut self) -> Statement {
        let depth = 2 + self.below(DEPTH_MAX - 1);
        let (mut items, mut filters) = (vec!["n0.id".to_owned()], Vec::new());
        let mut from = format!("{} AS n0", self.source());
        match self.below(3) {
            0 => items.push(self.level_value(1, depth)),
            1 => filters.push(self.level_condition(1, depth)),
            _ => {
                let (kind, rows) = (self.pick(&["JOIN", "LEFT JOIN"]), self.level_rows(1, depth));
                from += &format!(" {kind} LATERAL (SELECT n1.id {rows}) AS l ON true");
                items.push("l.id".into());
            }
        }
        self.select(items, from, filters)
    }
}
