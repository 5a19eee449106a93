//! Generates grouping sets, correlated aggregates, and filters over aggregates that always return a
//! row.

use super::{Generator, Statement};

/// Columns to group by, each with a literal that some rows have.
const GROUPS: [(&str, &str); 5] =
    [("a", "7"), ("c", "'ab'"), ("e", "true"), ("s", "3"), ("f", "date '2024-03-01'")];
/// Pairs of columns that correlate a subquery with the row around it.
const PAIRS: [(&str, &str); 5] = [("a", "a"), ("id", "a"), ("a", "id"), ("s", "a"), ("c", "c")];

impl Generator {
    /// ROLLUP, CUBE and GROUPING SETS with conditions in HAVING or around the whole.
    pub(super) fn grouping_sets(&mut self) -> Statement {
        let first = self.below(GROUPS.len());
        let second = (first + 1 + self.below(GROUPS.len() - 1)) % GROUPS.len();
        let ((x, x_value), (y, _)) = (GROUPS[first], GROUPS[second]);
        // PostgreSQL 15 evaluates such a key again in HAVING, so every set must contain it.
        let is_subquery = self.one_in(6);
        let (x, x_value) = if is_subquery { ("(SELECT id % 4)", "3") } else { (x, x_value) };
        let sets = match if is_subquery { 4 } else { self.below(5) } {
            0 => format!("ROLLUP ({x}, {y})"),
            1 => format!("CUBE ({x}, {y})"),
            2 => format!("GROUPING SETS (({x}), ({y}), ())"),
            3 => format!("GROUPING SETS (({x}, {y}), ())"),
            _ => format!("{x}, ROLLUP ({y})"),
        };
        let (source, call) = (self.source(), self.aggregate(""));
        let filters = self.filters("");
        let inner = format!("GROUP BY {sets}");
        if self.one_in(2) {
            let items =
                [x.into(), y.into(), "count(*)".into(), format!("grouping({x}, {y})"), call];
            let having = match self.below(5) {
                0 => format!(" HAVING {x} = {x_value}"),
                1 => format!(" HAVING {x} IS NULL"),
                2 => format!(" HAVING {x} = {x_value} OR count(*) > 2"),
                3 => format!(" HAVING {y} IS NOT NULL AND count(*) > 0"),
                _ => String::new(),
            };
            let mut select = self.select(items.into(), source.into(), filters);
            select.tail = format!(" {inner}{having}");
            return select;
        }
        let filter = match filters.is_empty() {
            true => String::new(),
            false => format!("WHERE {} ", filters.join(" AND ")),
        };
        let from = format!(
            "(SELECT {x} AS k, {y} AS l, count(*) AS n, {call} AS m FROM {source} {filter}{inner}) AS q"
        );
        let above = match self.below(5) {
            0 => format!("q.k = {x_value}"),
            1 => "q.k IS NULL".into(),
            2 => "q.l IS NOT NULL".into(),
            3 => format!("(q.k = {x_value} OR q.n > 1)"),
            _ => "q.n >= 1".into(),
        };
        self.select(vec!["q.k".into(), "q.l".into(), "q.n".into(), "q.m".into()], from, vec![above])
    }

    /// Reports of one row each, told apart by a constant, with a condition on that constant.
    pub(super) fn constant_arms(&mut self) -> Statement {
        let arms: Vec<String> = ["x", "y", "z"]
            .iter()
            .take(self.below(3) + 1)
            .map(|name| {
                let (source, condition) = (self.source(), self.condition("", 1));
                let call = self.pick(&["max(a)", "min(b)", "sum(a)", "count(a)"]);
                format!("SELECT '{name}' AS k, count(*) AS n, {call} AS m FROM {source} WHERE {condition}")
            })
            .collect();
        let from = format!("({}) AS q", arms.join(" UNION ALL "));
        let above =
            self.pick(&["q.k = 'x'", "q.k <> 'x'", "q.k IN ('y', 'z')", "q.m IS NULL", "q.n = 0"]);
        self.select(vec!["q.k".into(), "q.n".into(), "q.m".into()], from, vec![above.into()])
    }

    /// A value over the rows that belong to the row `o`.
    pub(super) fn correlated_value(&mut self) -> String {
        let call = self.pick(&[
            "count(*)",
            "count(i.a)",
            "count(DISTINCT i.a)",
            "count(*) + 1",
            "count(*) FILTER (WHERE i.e)",
            "coalesce(sum(i.a), 0)",
            "sum(i.a)",
            "max(i.b)",
            "min(i.id)",
            "regr_count(i.a, i.id)",
        ]);
        let tail = self.pick(&["", "", " LIMIT 1", " HAVING count(*) > 1"]);
        format!("(SELECT {call} {}{tail})", self.correlated_rows())
    }

    fn correlated_rows(&mut self) -> String {
        let (inner, outer) = PAIRS[self.below(PAIRS.len())];
        let source = self.source();
        let more = match self.one_in(2) {
            true => format!(" AND {}", self.condition("i.", 1)),
            false => String::new(),
        };
        format!("FROM {source} i WHERE i.{inner} = o.{outer}{more}")
    }

    pub(super) fn correlated(&mut self) -> Statement {
        let mut items = vec!["o.id".into(), "o.a".into()];
        let mut filters = self.filters("o.");
        match self.below(6) {
            0 => items.push(self.correlated_value()),
            1 => items.push(format!("coalesce({}, -1)", self.correlated_value())),
            2 => filters.push(format!("{} > {}", self.correlated_value(), self.below(3))),
            3 => filters.push(format!("{} IS NULL", self.correlated_value())),
            4 => {
                let not = self.pick(&["", "NOT "]);
                let call = self.pick(&["max(i.a)", "count(*)", "sum(i.b)"]);
                filters.push(format!("{not}EXISTS (SELECT {call} {})", self.correlated_rows()));
            }
            _ => {
                let op = self.pick(&["IN", "NOT IN", ">= ALL", "= ANY"]);
                filters.push(format!("o.a {op} (SELECT max(i.a) {})", self.correlated_rows()));
            }
        }
        let from = format!("{} AS o", self.source());
        self.select(items, from, filters)
    }
}
