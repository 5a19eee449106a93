//! Generates expressions that fail on some rows, guarded by conditions that exclude those rows.

use super::{Generator, Statement};

/// Texts that are numbers.
const IS_NUMBER: &str = "~ '^[0-9]+$'";

impl Generator {
    fn guard(&mut self, q: &str) -> String {
        let n = self.below(6);
        match self.below(6) {
            0 => format!("({q}a <> 0 AND 100 / {q}a > {n})"),
            1 => format!("CASE WHEN {q}a = 0 THEN false ELSE 100 / {q}a > {n} END"),
            2 => format!("({q}a = 0 OR 100 / {q}a < {n})"),
            3 => format!("({q}c {IS_NUMBER} AND {q}c::int > {n})"),
            4 => format!("({q}a <> 0 AND {q}b % {q}a = 0)"),
            _ => format!("coalesce(100 / nullif({q}a, 0), 0) > {n}"),
        }
    }

    pub(super) fn guarded(&mut self) -> Statement {
        let table = self.source();
        let n = self.below(10);
        match self.below(8) {
            0 => {
                let filters = vec!["a <> 0".into(), format!("100 / a > {n}")];
                self.select(vec!["id".into(), "100 / a".into()], table.into(), filters)
            }
            1 => {
                let filters = vec![format!("c {IS_NUMBER}"), format!("c::int > {n}")];
                self.select(vec!["id".into(), "c::int + 1".into()], table.into(), filters)
            }
            2 => {
                let items = vec!["id".into(), "CASE WHEN a <> 0 THEN 100 / a END".into()];
                let filters = self.filters("");
                self.select(items, table.into(), filters)
            }
            3 => {
                let from =
                    format!("(SELECT id, c::int AS n FROM {table} WHERE c {IS_NUMBER}) AS q");
                self.select(vec!["q.id".into(), "q.n".into()], from, vec![format!("q.n > {n}")])
            }
            4 => {
                let filters = vec![format!("n > {n}")];
                let mut select = self.select(vec!["id".into(), "n".into()], "ok".into(), filters);
                select.head = format!(
                    "WITH ok AS MATERIALIZED (SELECT id, c::int AS n FROM {table} WHERE c {IS_NUMBER}) SELECT"
                );
                select
            }
            5 => {
                let items = vec![
                    "count(*)".into(),
                    format!("sum(c::int) FILTER (WHERE c {IS_NUMBER})"),
                    "max(100 / a) FILTER (WHERE a <> 0)".into(),
                ];
                let filters = self.filters("");
                Statement {
                    ordered: false,
                    limit: None,
                    ..self.select(items, table.into(), filters)
                }
            }
            6 => {
                let kind = self.pick(&["JOIN", "LEFT JOIN"]);
                let from = format!(
                    "{table} AS x {kind} {} AS y ON x.id = y.id AND x.a <> 0 AND y.b % x.a = 0",
                    self.source()
                );
                self.select(vec!["x.id".into(), "y.b".into()], from, Vec::new())
            }
            _ => {
                let (items, guard) = (self.items(""), self.guard(""));
                let mut filters = self.filters("");
                filters.push(guard);
                self.select(items, table.into(), filters)
            }
        }
    }
}
