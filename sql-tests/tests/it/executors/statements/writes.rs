//! INSERT, UPDATE and DELETE. Every write keeps `id` and `code` unique within its table.

use rand::RngExt;

use super::{Generator, literals::mark};

impl Generator {
    pub(super) fn write(&mut self) -> String {
        let (table, few) = (self.table(), self.few("#"));
        self.written.insert(table);
        self.last_write = Some((table, few.clone()));
        let few = few.replace('#', "t");
        match self.random.random_range(0..4) {
            0 => self.insert(table, &few),
            1 => self.delete(table, &few),
            _ => self.update(table, &few),
        }
    }

    fn update(&mut self, table: &'static str, few: &str) -> String {
        let (other, link) = (self.table(), self.link());
        let set = match self.random.random_range(0..4) {
            0 => format!("b = {}, day = {}, d = NULL", self.value("b"), self.value("day")),
            1 => format!("a = t.b, d = {}", self.value("d")),
            _ => format!("a = {}, s = {}, f = NOT t.f", self.value("a"), self.value("s")),
        };
        let rest = match self.random.random_range(0..9) {
            0 => format!("{set} FROM {other} u WHERE {link} AND {few}"),
            1 => format!(
                "{set} WHERE id = (SELECT u.id FROM {table} u WHERE {} \
                 ORDER BY u.id LIMIT 1 FOR UPDATE SKIP LOCKED)",
                self.term("u")
            ),
            // The rows move forward within the index range that finds them.
            2 => {
                let first = self.random.random_range(5..30);
                format!(
                    "a = a + 1 WHERE a BETWEEN {} AND {}",
                    mark("a", first),
                    mark("a", first + 3)
                )
            }
            3 => format!("b = (SELECT max(u.b) FROM {other} u WHERE {link}) WHERE {few}"),
            // These two can change a primary key. CortexDB rejects changes of a shard key (0A000).
            4 if !["grouped", "keyless"].contains(&table) => {
                format!("k = {} WHERE {few}", self.value("k"))
            }
            5 if !["hashed", "ranged", "coded"].contains(&table) => {
                let (old, new) = (self.marked("id"), self.new_id(table));
                format!("id = {new}, code = 'c{new}' WHERE id = {old}")
            }
            _ => format!("{set} WHERE {few} AND {}", self.term("t")),
        };
        format!("UPDATE {table} t SET {rest}{}", self.returning())
    }

    fn delete(&mut self, table: &str, few: &str) -> String {
        let (other, link) = (self.table(), self.link());
        let rest = match self.random.random_range(0..5) {
            0 => format!("USING {other} u WHERE {link} AND {few} AND u.f"),
            1 => format!("WHERE {few} AND EXISTS (SELECT FROM {other} u WHERE {link} AND u.f)"),
            2 => {
                let (filter, order) = self.page_clauses("u");
                format!(
                    "WHERE id IN (SELECT u.id FROM {table} u WHERE {filter} ORDER BY {order} LIMIT 3)"
                )
            }
            3 => format!("WHERE {few} AND {}", self.term("t")),
            _ => format!("WHERE {few} AND t.id % 5 = 0"),
        };
        format!("DELETE FROM {table} t {rest}{}", self.returning())
    }

    fn insert(&mut self, table: &'static str, few: &str) -> String {
        let conflict_key = match table {
            "home" | "hashed" | "ranged" => Some("id"),
            "coded" => Some("code"),
            _ => None,
        };
        let rest = match (self.random.random_range(0..3), conflict_key) {
            (0, _) => {
                let (id, other) = (self.new_id(table), self.table());
                format!(
                    "SELECT {id}, 'c{id}', k, a, b, s, d, f, day FROM {other} t \
                     WHERE {few} ORDER BY t.id LIMIT 1"
                )
            }
            // Updates a row, or inserts a key again that was deleted.
            (1, Some(key)) => {
                let id = self.random.random_range(1..=self.n_rows);
                self.last_write = Some((table, format!("#.id = {}", mark("id", id))));
                let row = self.row(id);
                format!(
                    "VALUES {row} ON CONFLICT ({key}) DO UPDATE SET a = excluded.a, s = excluded.s"
                )
            }
            _ => {
                let ids = [self.new_id(table), self.new_id(table)];
                format!("VALUES {}, {}", self.row(ids[0]), self.row(ids[1]))
            }
        };
        format!("INSERT INTO {table} AS t {rest}{}", self.returning())
    }

    /// Returns an INSERT that fails at its second row.
    pub(super) fn failing_insert(&mut self) -> String {
        let table = self.table();
        let id = self.new_id(table);
        self.written.insert(table);
        format!("INSERT INTO {table} (id, code, k) VALUES ({id}, 'c{id}', 1), (NULL, 'c', 1)")
    }

    /// Allocates an ID, and directs the next queries to the newest rows of the table.
    fn new_id(&mut self, table: &'static str) -> i64 {
        self.last_id += 1;
        self.last_write = Some((table, format!("#.id > {}", mark("id", self.last_id - 12))));
        self.last_id
    }

    fn returning(&mut self) -> &'static str {
        self.pick(&["", " RETURNING t.id", " RETURNING t.*"])
    }
}
