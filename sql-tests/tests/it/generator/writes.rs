//! Generates INSERT, UPDATE and DELETE statements, both simple and with generated subqueries.

use rand::RngExt;

use super::{Generator, KEYS, Statement, Type, VIEWS};

impl Generator {
    pub(super) fn insert(&mut self) -> Statement {
        if self.one_in(4) {
            let (to, from, condition) = (self.table(), self.table(), self.condition("", 1));
            let returning = if self.one_in(2) { " RETURNING id" } else { "" };
            return Statement::whole(format!(
                "INSERT INTO {to} SELECT * FROM {from} WHERE {condition} ON CONFLICT (id) DO NOTHING{returning}"
            ));
        }
        let rows: Vec<String> = (0..=self.below(3))
            .map(|_| {
                let key = self.random.random_range(0..KEYS);
                self.row(key)
            })
            .collect();
        let conflict = match self.below(4) {
            0 => " ON CONFLICT DO NOTHING",
            1 if rows.len() == 1 => {
                " ON CONFLICT (id) DO UPDATE SET a = EXCLUDED.a, c = EXCLUDED.c"
            }
            _ => "",
        };
        let returning = if self.one_in(3) { " RETURNING id, a, c" } else { "" };
        let table = self.table();
        Statement::whole(format!(
            "INSERT INTO {table} VALUES {}{conflict}{returning}",
            rows.join(", ")
        ))
    }

    pub(super) fn update(&mut self) -> Statement {
        let table = self.table();
        if self.one_in(5) {
            let value = self.correlated_value();
            let filter = self.condition("o.", 1);
            return Statement::whole(format!(
                "UPDATE {table} AS o SET a = {value} WHERE id % 5 = {} AND {filter} RETURNING id, a",
                self.below(5)
            ));
        }
        if self.one_in(5) {
            let (other, filter) = (self.table(), self.condition("y.", 1));
            return Statement::whole(format!(
                "UPDATE {table} AS x SET c = y.c, e = x.e FROM {other} AS y WHERE x.id = y.id AND {filter}"
            ));
        }
        let set = match self.below(5) {
            0 => format!("c = {}", self.expr("", Type::Text, 1)),
            1 => format!("e = ({})", self.condition("", 1)),
            2 => format!("f = {}", self.expr("", Type::Date, 1)),
            3 => format!("a = {}, c = {}", self.literal(Type::Int), self.literal(Type::Text)),
            _ => format!("a = (a + {}) % 100", self.below(9)),
        };
        let filter = if self.one_in(2) {
            format!("id = {}", self.below(KEYS as usize))
        } else {
            self.condition("", 2)
        };
        let returning = if self.one_in(3) { " RETURNING *" } else { "" };
        Statement::whole(format!("UPDATE {table} SET {set} WHERE {filter}{returning}"))
    }

    pub(super) fn delete(&mut self) -> Statement {
        let table = self.table();
        if self.one_in(2) {
            return self.delete_through_a_query(table);
        }
        let filter = format!("id % 7 = {} AND {}", self.below(7), self.condition("", 1));
        let returning = if self.one_in(3) { " RETURNING id" } else { "" };
        Statement::whole(format!("DELETE FROM {table} WHERE {filter}{returning}"))
    }

    /// Returns statements that remove rows and restore them, which must change no later result.
    pub fn undone_removal(&mut self) -> Vec<String> {
        let (table, key) = (self.table(), self.below(KEYS as usize));
        let removal = match self.below(3) {
            0 => format!("DROP TABLE {table} CASCADE"),
            1 => format!("TRUNCATE {table}"),
            _ => format!(
                "CREATE TEMP TABLE later ON COMMIT DROP AS SELECT * FROM {table} WHERE id < {key};
                 DELETE FROM {table} WHERE id < {key}; TRUNCATE {table};
                 INSERT INTO {table} TABLE later"
            ),
        };
        let views = VIEWS.map(|(view, query)| format!("CREATE OR REPLACE VIEW {view} AS {query}"));
        let retain = "SET cortex.undrop_retention = '1h'".to_owned();
        vec![retain, removal, format!("SELECT cortex.undrop('{table}')"), views.join(";")]
    }

    /// Returns a DELETE that selects its rows with another generated query.
    fn delete_through_a_query(&mut self, table: &str) -> Statement {
        let few = format!("id % 7 = {}", self.below(7));
        let (source, condition) = (self.source(), self.condition("", 1));
        let filter = match self.below(4) {
            0 => format!(
                "id IN (SELECT q.k FROM (SELECT a AS k, count(*) AS n FROM {source} GROUP BY ROLLUP (a)) AS q WHERE q.n > 0 AND q.k > 3)"
            ),
            1 => format!(
                "c IN (SELECT q.k FROM (SELECT 'ab' AS k, count(*) FROM {source} UNION ALL SELECT 'b', count(*) FROM {source}) AS q WHERE q.k = 'b')"
            ),
            2 => {
                let value = self.correlated_value();
                return Statement::whole(format!(
                    "DELETE FROM {table} AS o WHERE {few} AND {value} > 1"
                ));
            }
            _ => {
                format!("id NOT IN (SELECT id FROM {source} WHERE {condition} AND id IS NOT NULL)")
            }
        };
        Statement::whole(format!("DELETE FROM {table} WHERE {few} AND {filter}"))
    }
}
