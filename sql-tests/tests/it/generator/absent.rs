//! Generates NULLs that come from NOT NULL columns: empty subqueries, outer joins and empty groups.
//! An optimizer that trusts the column's constraint there returns wrong rows.

use super::{Generator, Statement};

impl Generator {
    /// Returns FROM and WHERE for at most one row `i`, and often none.
    fn few_rows(&mut self) -> String {
        let condition = self.pick(&[
            "false",
            "i.id < 0",
            "i.id = 7",
            "i.id = 1000",
            "i.c = 'absent'",
            "i.h IS NULL",
            "i.id = o.a",
            "i.id = o.id + 30",
        ]);
        format!("FROM {} i WHERE {condition}", self.table())
    }

    fn absent_value(&mut self) -> String {
        let (value, rows) = (self.pick(&["i.id", "i.h", "i.h + 1", "1"]), self.few_rows());
        match self.below(7) {
            0 => format!("(SELECT {value} {rows} LIMIT 1)"),
            1 => format!("(SELECT {value} FROM {} i LIMIT 0)", self.table()),
            2 => format!("(SELECT max({value}) {rows})"),
            3 => format!("(SELECT count(*) {rows} GROUP BY i.h)"),
            4 => format!("(SELECT count(*) {rows} HAVING count(*) > 0)"),
            _ => format!("(SELECT {value} {rows})"),
        }
    }

    /// Returns a condition that an optimizer could simplify if `value` were never NULL.
    fn null_test(&mut self, value: &str) -> String {
        let tests = [
            "# IS NULL",
            "# IS NOT NULL",
            "# = #",
            "# * 0 = 0",
            "coalesce(#, -99) = -99",
            "# IS DISTINCT FROM o.h",
            "(# > 3 OR NOT # > 3)",
            "(# > 3) IS UNKNOWN",
            "o.h NOT IN (#, 1)",
        ];
        self.pick(&tests).replace('#', value)
    }

    pub(super) fn absent(&mut self) -> Statement {
        let (table, mut value) = (self.table(), self.absent_value());
        let mut from = format!("{table} AS o");
        match self.below(8) {
            0 => {
                let write =
                    self.pick(&["DELETE FROM #", "UPDATE # SET h = o.id"]).replace('#', &from);
                let (n, test) = (self.below(20), self.null_test(&value));
                return Statement::whole(format!("{write} WHERE o.id % 20 = {n} AND {test}"));
            }
            1 => {
                from += &format!(
                    " LEFT JOIN LATERAL (SELECT i.h, 1 AS one {}) l ON true",
                    self.few_rows()
                );
                value = self.pick(&["l.h", "l.one"]).into();
            }
            2 => {
                let test = self.pick(&["IN", "NOT IN", "> ALL", "< ANY"]);
                let operand = self.pick(&["o.h", "o.a"]);
                value = format!("({operand} {test} (SELECT i.h {}))::int", self.few_rows());
            }
            3 => {
                let items = vec![format!("count({value})")];
                return self.select(items, from, Vec::new());
            }
            _ => {}
        }
        let items = vec!["o.id".into(), self.null_test(&value), format!("{value} AS v")];
        let filters = (0..self.below(2)).map(|_| self.null_test(&value)).collect();
        self.select(items, from, filters)
    }
}
