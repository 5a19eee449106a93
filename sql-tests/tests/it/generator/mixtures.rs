//! Generates set operations over related types, queries with several windows, and calls of volatile
//! functions.

use super::{Generator, SEQUENCE, Statement};

/// Expressions whose types have a common one.
const FAMILIES: [&[&str]; 3] = [
    &["a", "b", "s", "d", "a::numeric", "d::numeric(12, 4)", "s::int8", "NULL"],
    &["c", "c::varchar", "c::varchar(2)", "upper(c)", "'ab'", "NULL"],
    &["f", "g", "f::timestamp", "g::date", "NULL"],
];
const FRAMES: [&str; 5] = [
    "",
    " ROWS BETWEEN 1 PRECEDING AND CURRENT ROW",
    " ROWS BETWEEN CURRENT ROW AND 2 FOLLOWING",
    " RANGE BETWEEN 3 PRECEDING AND 1 FOLLOWING",
    " ROWS BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING",
];

impl Generator {
    pub(super) fn mixed_types(&mut self) -> Statement {
        let family = FAMILIES[self.below(FAMILIES.len())];
        let arms: Vec<String> = (0..=self.below(2) + 1)
            .map(|_| {
                let (expr, source) = (self.pick(family), self.source());
                format!("SELECT {expr} AS k FROM {source} WHERE {}", self.condition("", 1))
            })
            .collect();
        let op = self.pick(&["UNION", "UNION ALL", "INTERSECT", "EXCEPT"]);
        let from = format!("({}) AS q", arms.join(&format!(" {op} ")));
        let above = self.pick(&["q.k IS NOT NULL", "q.k IS NULL", "true"]);
        let mut select = self.select(vec!["q.k".into()], from, vec![above.into()]);
        // Equal numbers may differ in trailing zeros, and either may be the one that is kept.
        select.by_value = true;
        select
    }

    pub(super) fn several_windows(&mut self) -> Statement {
        let mut items = vec!["id".into()];
        for _ in 0..self.below(3) + 2 {
            let partition = self.pick(&["", "PARTITION BY e ", "PARTITION BY c "]);
            if self.one_in(3) {
                let call =
                    self.pick(&["count(a)", "avg(a)", "sum(a)", "max(c)", "count(*)", "min(d)"]);
                items.push(format!("{call} OVER ({})", partition.trim_end()));
                continue;
            }
            let frame = self.pick(&FRAMES);
            let call = match frame {
                "" => {
                    self.pick(&["rank()", "lag(a)", "row_number()", "sum(b)", "avg(a)", "count(a)"])
                }
                _ => self.pick(&[
                    "sum(a)",
                    "avg(a)",
                    "count(c)",
                    "first_value(a)",
                    "last_value(b)",
                    "max(s)",
                ]),
            };
            items.push(format!("{call} OVER ({partition}ORDER BY id{frame})"));
        }
        let (table, filters) = (self.table(), self.filters(""));
        if self.one_in(3) {
            let named: Vec<String> =
                items.iter().enumerate().map(|(n, item)| format!("{item} AS w{n}")).collect();
            let from = format!("(SELECT {} FROM {table}) AS q", named.join(", "));
            let above = self.pick(&["q.w0 < 20", "q.w1 IS NOT NULL", "q.w0 % 2 = 0"]);
            return self.select(vec!["q.*".into()], from, vec![above.into()]);
        }
        self.select(items, table.into(), filters)
    }

    /// Returns a statement whose result reveals how often a volatile function was called.
    pub(super) fn volatile(&mut self) -> Statement {
        let (table, condition) = (self.source(), self.condition("", 1));
        let next = format!("nextval('{SEQUENCE}')");
        let rows = format!("FROM {table} WHERE {condition}");
        Statement::whole(match self.below(4) {
            0 => format!("SELECT count(x), max(x) - min(x) FROM (SELECT {next} AS x {rows}) AS q"),
            1 => format!(
                "SELECT count(*), count(DISTINCT x), sum(y - x) FROM (SELECT x, x AS y FROM (SELECT {next} AS x {rows}) AS p) AS q"
            ),
            2 => format!(
                "SELECT max(x) - min(x), avg(x) - min(x) FROM (SELECT {next} AS x {rows} OFFSET 0) AS q WHERE x > 0"
            ),
            _ => format!(
                "SELECT avg({next}) - currval('{SEQUENCE}') FROM (SELECT 1 FROM t0 LIMIT 3) AS q"
            ),
        })
    }
}
