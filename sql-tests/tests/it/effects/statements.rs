//! Generates writes and queries whose outcome depends on neither the heap order nor the plan.
//!
//! An ordered statement reads one row by key, a list or a sorted subquery. Any other statement
//! meets each ID at most once in each of its parts. Join conditions have no calls.

use rand::seq::SliceRandom;

use super::{
    cases::Generator,
    expressions::Scope,
    session::CAUGHT,
    template::{list, optional},
};

/// IDs start at 1. About half of them exist in a table.
const IDS: usize = 9;

const TARGET: Scope = Scope::new("t.id", &["t.id", "t.n", "t.n", "t.m"]);
const SOURCE: Scope = Scope::new("s.id", &["s.id", "s.n"]);
const JOINED: Scope = Scope::new("t.id", &["t.n", "t.m", "s.n"]);
const CONFLICT: Scope = Scope::new("t.id", &["t.n", "t.m", "excluded.n", "excluded.m"]);

impl Generator {
    pub fn statement(&mut self) -> String {
        match self.below(20) {
            0..9 => self.write(false) + &self.returning(),
            9..11 => self.merge(),
            11..14 => self.with(),
            14..18 => format!("SELECT {}", self.query()),
            18 if self.is_ordered => self.write_to_log(),
            _ => self.block(),
        }
    }

    pub fn id(&mut self) -> usize {
        let n_ids = self.pick(&[3, 5, IDS]);
        1 + self.below(n_ids)
    }

    fn ids(&mut self) -> Vec<usize> {
        let mut ids: Vec<usize> = (1..=IDS).collect();
        ids.shuffle(&mut self.random);
        ids.truncate(2 + self.below(3));
        if self.is_ordered && self.one_in(4) {
            ids.push(ids[0]);
        }
        ids
    }

    /// Returns the keyword and a condition, or nothing.
    fn maybe(&mut self, keyword: &str, scope: Scope) -> String {
        match self.one_in(3) {
            true => optional(format!(" {keyword} {}", self.condition(scope))),
            false => String::new(),
        }
    }

    fn items(&mut self, scope: Scope) -> String {
        let values: Vec<String> = (0..=self.below(3)).map(|_| self.value(scope)).collect();
        list([scope.id.to_owned()].into_iter().chain(values))
    }

    fn returning(&mut self) -> String {
        match self.below(4) {
            0 => optional(" RETURNING t.*"),
            1 => optional(format!(" RETURNING {}", self.items(TARGET))),
            _ => String::new(),
        }
    }

    /// Returns a relation `s` with the columns `id` and `n`.
    fn source(&mut self) -> String {
        let (ids, table) = (self.ids(), self.target());
        match self.below(5) {
            0 => {
                // The planner would turn a single row into constants.
                let rows = list(ids[1..].iter().map(|id| format!("({id}, {})", id * 3)));
                format!("(VALUES ({}, 4), {rows}) s (id, n)", ids[0])
            }
            1 => format!("unnest(ARRAY[{}], ARRAY[{0}]) s (id, n)", joined(&ids)),
            2 => format!(
                "(SELECT i AS id, i * 2 AS n FROM generate_series(4, {}) i) s",
                5 + ids[0] / 2
            ),
            _ if self.is_ordered => {
                let order = self.pick(&["id", "id DESC", "n DESC, id"]);
                format!("(SELECT id, n FROM {table} ORDER BY {order} LIMIT 4) s")
            }
            _ => format!("{} s", self.pick(&[table, table, "side", "side", "head", "vacant"])),
        }
    }

    /// Returns the WHERE clause for `t`. Its first term is cheaper than any call, and runs first.
    fn filter(&mut self) -> String {
        let rows = match self.below(5) {
            _ if self.is_ordered => format!("t.id = {}", self.id()),
            0 => "true".into(),
            1 => format!("t.n > {}", self.below(50)),
            2 => format!("t.id {} {}", self.pick(&["<=", ">"]), self.id()),
            _ => format!("t.id IN ({})", list(self.ids())),
        };
        format!("WHERE {rows}{}", self.maybe("AND", TARGET))
    }

    /// Lists the columns in the table's order, in which PostgreSQL computes them.
    fn assignments(&mut self, scope: Scope) -> String {
        let key = match self.below(12) {
            0 => "id = t.id, ",
            1 => "k = t.k, ",
            2..5 => "k = 3 - t.k, ",
            _ => "",
        };
        let (n, m) = (self.required_value(scope), self.value(scope));
        optional(key)
            + &match self.below(8) {
                0..3 => format!("n = {n}"),
                3 | 4 => format!("m = {m}"),
                5 => format!("«n = {n}, ¦»m = DEFAULT"),
                6 => format!("(n, m) = (SELECT {n}, t.id + {m})"),
                _ => format!("«n = {n}, ¦»m = {m}"),
            }
    }

    /// Returns an INSERT, UPDATE or DELETE without RETURNING. If `is_piped`, another part reads its
    /// rows. PostgreSQL does not define how the parts alternate, so an ordered write has one row.
    fn write(&mut self, is_piped: bool) -> String {
        let table = self.target();
        let is_join = !self.is_ordered && self.one_in(3);
        match self.below(10) {
            0..4 => self.insert(is_piped && self.is_ordered),
            4..8 if is_join => format!(
                "UPDATE {table} t SET {} FROM {} WHERE s.id = t.id",
                self.assignments(JOINED),
                self.source()
            ),
            4..8 => format!("UPDATE {table} t SET {} {}", self.assignments(TARGET), self.filter()),
            _ if is_join => {
                format!("DELETE FROM {table} t USING {} WHERE s.id = t.id", self.source())
            }
            _ => format!("DELETE FROM {table} t {}", self.filter()),
        }
    }

    fn row(&mut self, scope: Scope, has_m: bool) -> String {
        let (k, n) = (self.pick(&["1", "1", "NULL::int"]), self.required_value(scope));
        let m = if has_m { format!(", {}", self.value(scope)) } else { String::new() };
        format!("{}, {k}, {n}{m}", scope.id)
    }

    fn insert(&mut self, is_single: bool) -> String {
        if !is_single && self.one_in(2) {
            let source = self.source();
            return self.insert_from(&source);
        }
        let ids = if is_single || self.one_in(2) { vec![self.id()] } else { self.ids() };
        let (conflict, has_m) = (self.on_conflict(), self.one_in(2));
        let offset = if conflict.is_empty() { self.pick(&[0, 5, 6, 6, IDS]) } else { 0 };
        let row = |id| format!("({})", self.row(Scope::new(&format!("{id}"), &[]), has_m));
        let rows = list(ids.into_iter().map(|id| id + offset).map(row));
        format!("INSERT INTO {} AS t VALUES {rows}{conflict}", self.target())
    }

    fn insert_from(&mut self, source: &str) -> String {
        let (conflict, has_m) = (self.on_conflict(), self.one_in(2));
        // The rows of an unordered statement keep their IDs, so that no two rows share an ID.
        let is_shifted = conflict.is_empty() && self.is_ordered;
        let scope = if is_shifted { Scope { id: "(s.id + 6)", ..SOURCE } } else { SOURCE };
        let (row, filter) = (self.row(scope, has_m), self.maybe("WHERE", SOURCE));
        format!("INSERT INTO {} AS t SELECT {row} FROM {source}{filter}{conflict}", self.target())
    }

    fn on_conflict(&mut self) -> String {
        optional(match self.below(8) {
            0 | 1 => return String::new(),
            2 | 3 => format!(" ON CONFLICT{} DO NOTHING", self.pick(&["", " (id)"])),
            _ => format!(
                " ON CONFLICT (id) DO UPDATE SET {}{}",
                self.assignments(CONFLICT).replace("«id = t.id", "«id = excluded.id"),
                // Unlike in PostgreSQL, this clause never sees a hidden row (docs/privileges.md).
                if self.has_policy() { String::new() } else { self.maybe("WHERE", CONFLICT) }
            ),
        })
    }

    fn merge(&mut self) -> String {
        let (table, has_m) = (self.target(), self.one_in(2));
        if self.is_ordered && self.one_in(3) {
            return format!(
                "MERGE INTO {table} t USING {} ON false WHEN NOT MATCHED THEN INSERT VALUES ({})",
                self.source(),
                self.row(Scope { id: "(s.id + 6)", ..SOURCE }, has_m)
            );
        }
        let source = match self.is_ordered {
            true => format!("unnest(ARRAY[{}], ARRAY[5]) s (id, n)", self.id()),
            false => self.source(),
        };
        let mut sql = format!("MERGE INTO {table} t USING {source} ON t.id = s.id");
        if self.one_in(2) {
            let action = self.pick(&["DELETE", "DELETE", "DO NOTHING"]);
            sql += &optional(format!(" WHEN MATCHED AND {} THEN {action}", self.condition(JOINED)));
        }
        let (condition, assignments) = (self.maybe("AND", JOINED), self.assignments(JOINED));
        sql += &optional(format!(" WHEN MATCHED{condition} THEN UPDATE SET {assignments}"));
        if !self.one_in(4) {
            let (condition, row) = (self.maybe("AND", SOURCE), self.row(SOURCE, has_m));
            sql += &optional(format!(" WHEN NOT MATCHED{condition} THEN INSERT VALUES ({row})"));
        }
        sql
    }

    fn with(&mut self) -> String {
        if self.one_in(2) {
            // A part that nothing reads runs after the main statement.
            let part = if self.one_in(5) { "DELETE FROM log".into() } else { self.write(false) };
            let main = match self.one_in(3) {
                true => format!("SELECT {}", self.query()),
                false => self.write(false) + &self.returning(),
            };
            return optional(format!("WITH w AS ({part}) ")) + &main;
        }
        let part = format!("{} RETURNING t.id, {} AS n", self.write(true), self.value(TARGET));
        let main = match self.below(4) {
            0 => format!("SELECT {} FROM s", self.items(SOURCE)),
            1 => format!("INSERT INTO log SELECT s.id, {} FROM s", self.value(SOURCE)),
            _ => self.insert_from("s") + &self.returning(),
        };
        format!("WITH s AS ({part}) {main}")
    }

    pub fn cursor_query(&mut self) -> String {
        let (items, source) = (self.items(SOURCE), self.source());
        format!("SELECT {items} FROM {source}{}", self.maybe("WHERE", SOURCE))
    }

    /// Returns a query without its first keyword.
    fn query(&mut self) -> String {
        let (table, source) = (self.target(), self.source());
        let limit = match self.is_ordered && self.one_in(2) {
            true => optional(self.pick(&[" LIMIT 1", " LIMIT 2", " LIMIT 1 OFFSET 1"])),
            false => String::new(),
        };
        match self.below(12) {
            0..3 => {
                let lock = optional(self.pick(&["", " FOR UPDATE", " FOR UPDATE", " FOR SHARE"]));
                format!("{} FROM {table} t {}{lock}", self.items(TARGET), self.filter())
            }
            3 if self.is_ordered => {
                let items = self.items(Scope { allows_subqueries: false, ..TARGET });
                format!("{items} FROM {table} t ORDER BY t.id{}{limit}", self.pick(&["", " DESC"]))
            }
            3 | 4 if !self.is_ordered => {
                format!("{} FROM {table} t JOIN {source} ON s.id = t.id", self.items(JOINED))
            }
            4 => format!("ARRAY(SELECT {} FROM {source}{limit})", self.value(SOURCE)),
            5 => {
                format!("sum({}) FROM {source}{}", self.value(SOURCE), self.maybe("WHERE", SOURCE))
            }
            6 if self.is_ordered => {
                format!("EXISTS (SELECT FROM {source} WHERE {})", self.condition(SOURCE))
            }
            7 => {
                let id = self.id().to_string();
                let from = self.pick(&["", "", " FROM deny(false)", " FROM deny(true)"]);
                self.items(Scope::new(&id, &[])) + &optional(from)
            }
            _ => format!(
                "{} FROM {source}{}{limit}",
                self.items(SOURCE),
                self.maybe("WHERE", SOURCE)
            ),
        }
    }

    /// Returns a write to the table without a key, which the statement's functions also use.
    fn write_to_log(&mut self) -> String {
        let (source, value) = (self.source(), self.value(SOURCE));
        match self.below(6) {
            0 => format!("INSERT INTO log SELECT s.id, wipe() FROM {source}"),
            1 => format!(
                "INSERT INTO log SELECT i, 0 FROM generate_series(1, 2) i, deny({})",
                self.one_in(2)
            ),
            2 | 3 => format!("INSERT INTO log SELECT s.id, «log_size() + ¦»{value} FROM {source}"),
            _ => format!(
                "MERGE INTO log USING {source} ON false \
                 WHEN NOT MATCHED THEN INSERT VALUES (s.id, «log_size() + ¦»{value})"
            ),
        }
    }

    fn block(&mut self) -> String {
        let mut body = String::new();
        for _ in 0..=self.below(2) {
            let statement = match self.below(5) {
                0 | 1 => format!("PERFORM {}", self.query()),
                2 => self.merge(),
                _ => self.write(false),
            };
            body += &optional(format!("{statement}; «RAISE NOTICE '0|found %', found; ¦»"));
        }
        if self.one_in(2) {
            body += &optional(format!(
                "EXCEPTION WHEN OTHERS THEN RAISE NOTICE '{CAUGHT}%: %', sqlstate, sqlerrm; "
            ));
        }
        format!("DO $$ BEGIN {body}END $$")
    }
}

fn joined(ids: &[usize]) -> String {
    ids.iter().map(usize::to_string).collect::<Vec<_>>().join(", ")
}
