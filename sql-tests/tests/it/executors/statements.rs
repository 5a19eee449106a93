//! Generates indexed tables with skewed data, and statements that can use their indexes.

use rand::{Rng, SeedableRng, rngs::StdRng, seq::IndexedRandom};

/// More than one page of a scan, and more than a table that the executor reads whole.
const ROWS: i64 = 700;

/// Name, primary key and placement. `id` is unique in every table.
const TABLES: [(&str, &str, &str); 6] = [
    ("home", ", PRIMARY KEY (id)", ""),
    ("hashed", ", PRIMARY KEY (id)", "WITH (shard_by = 'hash(id)')"),
    ("grouped", ", PRIMARY KEY (k, id)", "WITH (shard_by = 'hash(k)')"),
    ("ranged", ", PRIMARY KEY (id)", "WITH (shard_by = 'range(id)', split_at = '100, 350, 351')"),
    ("copied", ", PRIMARY KEY (k, id)", "WITH (shard_by = 'reference')"),
    ("keyless", "", "WITH (shard_by = 'hash(k)')"),
];

const COLUMNS: &str = "id int NOT NULL, k bigint NOT NULL, a int, b smallint, \
                       s varchar(8) COLLATE \"C\", d numeric(5, 1), f bool, day date";

const INDEXES: [&str; 10] = [
    "(a)",
    "(a DESC NULLS LAST, s)",
    "(s, day)",
    "(k, b DESC)",
    "(b NULLS FIRST, a)",
    "(d)",
    "((a + b))",
    "(id) WHERE f",
    "(day, id)",
    "(a) WHERE s = 'ab'",
];

/// Expressions that conditions and ORDER BY use; `#` stands for the alias.
const KEYS: [&str; 9] = ["#.id", "#.id", "#.k", "#.a", "#.b", "#.s", "#.d", "#.day", "#.a + #.b"];

pub(super) struct Statement {
    pub sql: String,
    pub is_ordered: bool,
    pub writes: bool,
}

pub(super) struct Generator {
    random: StdRng,
    next_id: i64,
}

impl Generator {
    pub fn new(seed: u64) -> Generator {
        Generator { random: StdRng::seed_from_u64(seed), next_id: 0 }
    }

    /// Returns statements, each with the clause that only CortexDB gets.
    pub fn schema(&mut self) -> Vec<(String, &'static str)> {
        let fresh = ["DROP SCHEMA IF EXISTS x CASCADE", "CREATE SCHEMA x", "SET search_path = x"];
        let mut statements = fresh.map(|sql| (sql.to_owned(), "")).to_vec();
        for (table, key, placement) in TABLES {
            statements.push((format!("CREATE TABLE {table} ({COLUMNS}{key})"), placement));
            self.next_id = 0;
            let rows: Vec<String> = (0..ROWS).map(|_| self.row()).collect();
            statements.push((format!("INSERT INTO {table} VALUES {}", rows.join(", ")), ""));
            for index in INDEXES {
                if self.one_in(4) {
                    continue;
                }
                statements.push((format!("CREATE INDEX ON {table} {index}"), ""));
            }
        }
        let unique = "CREATE UNIQUE INDEX ON grouped (id, k)";
        let view = "CREATE VIEW joined AS SELECT x.id, y.k, x.a, y.b, x.s, y.d, x.f, y.day \
                    FROM hashed x LEFT JOIN grouped y ON y.id = x.id WHERE x.id % 7 <> 0";
        statements.extend([unique, view].map(|sql| (sql.to_owned(), "")));
        statements
    }

    fn one_in(&mut self, n: u32) -> bool {
        self.random.random_ratio(1, n)
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.choose(&mut self.random).expect("there are choices")
    }

    /// Returns a number below `end`; small numbers are much more frequent.
    fn skewed(&mut self, end: i64) -> i64 {
        let limit = self.random.random_range(1..=end);
        if self.one_in(3) { 0 } else { self.random.random_range(0..limit) }
    }

    fn row(&mut self) -> String {
        self.next_id += 1;
        let mut values = vec![self.next_id.to_string(), self.value("k")];
        for column in ["a", "b", "s", "d", "f", "day"] {
            values.push(if self.one_in(8) { "NULL".to_owned() } else { self.value(column) });
        }
        format!("({})", values.join(", "))
    }

    /// Returns a literal for the last column of an expression.
    fn value(&mut self, expr: &str) -> String {
        match expr.rsplit('.').next().unwrap_or_default() {
            "id" => self.random.random_range(-5..ROWS + 20).to_string(),
            "k" => self.skewed(90).to_string(),
            "s" => format!(
                "'{}'",
                self.pick(&["", "a", "ab", "ab", "ab", "abc", "a%", "b", "ba", "é"])
            ),
            "d" => format!("{}.{}", self.skewed(30) - 3, self.pick(&["0", "5", "50"])),
            "f" => self.one_in(5).to_string(),
            "day" => format!("'2026-01-{:02}'", 1 + self.skewed(28)),
            _ => (self.skewed(40) - 2).to_string(),
        }
    }

    /// Like `value`, but sometimes NULL or outside of the column's type.
    fn operand(&mut self, expr: &str) -> String {
        let is_integer = [".id", ".k", ".a", ".b"].iter().any(|end| expr.ends_with(end));
        match self.random.random_range(0..30) {
            0 => "NULL".to_owned(),
            1 if is_integer => {
                self.pick(&["40000", "-40000", "5000000000", "-5000000000"]).to_owned()
            }
            2 if is_integer => format!("({})::bigint", self.value(expr)),
            _ => self.value(expr),
        }
    }

    fn key(&mut self, alias: &str) -> String {
        self.pick(&KEYS).replace('#', alias)
    }

    fn term(&mut self, t: &str) -> String {
        let key = self.key(t);
        let (x, y, z) = (self.operand(&key), self.operand(&key), self.value(&key));
        let order = self.pick(&["<", "<=", ">", ">="]);
        match self.random.random_range(0..16) {
            0..4 => format!("{key} = {x}"),
            4 => format!("{key} {order} {x}"),
            5 => format!("{x} {order} {key}"),
            6 => format!("{key} BETWEEN {x} AND {y}"),
            7 => format!("{key} IN ({x}, {y}, {z})"),
            8 if self.one_in(2) => {
                format!("{t}.k = ANY ('{{{}, NULL, {}}}')", self.value("k"), self.value("k"))
            }
            8 => format!("{t}.a = ANY (ARRAY[{}, NULL, {}])", self.value("a"), self.value("a")),
            9 => format!("{key} IS {}", self.pick(&["NULL", "NOT NULL"])),
            10 => format!("{t}.s LIKE '{}'", self.pick(&["a%", "ab_", "a\\%", "%b", "b", "é%"])),
            11 => {
                format!("({t}.day, {t}.id) {order} ({}, {})", self.value("day"), self.value("id"))
            }
            12 => format!("{}{t}.f", self.pick(&["", "", "NOT "])),
            13 => format!("{key} <> {x}"),
            _ => format!("({} OR {})", self.term(t), self.filter(t, 1)),
        }
    }

    fn filter(&mut self, t: &str, n_more: usize) -> String {
        let n_terms = 1 + self.random.random_range(0..=n_more);
        (0..n_terms).map(|_| self.term(t)).collect::<Vec<_>>().join(" AND ")
    }

    /// Returns a condition that few rows fulfill.
    fn few(&mut self, t: &str) -> String {
        let first = self.random.random_range(0..ROWS);
        match self.random.random_range(0..3) {
            0 => format!("{t}.id BETWEEN {first} AND {}", first + 12),
            1 => format!("{t}.id IN ({first}, {}, {})", self.value("id"), self.value("id")),
            _ => format!("{t}.k = {}", self.random.random_range(1..90)),
        }
    }

    fn table(&mut self) -> &'static str {
        self.pick(&TABLES).0
    }

    fn relation(&mut self) -> &'static str {
        if self.one_in(10) { "joined" } else { self.table() }
    }

    /// Returns sort keys and their ORDER BY list.
    fn order(&mut self, t: &str) -> (String, String) {
        let pairs =
            ["#.day,#.id", "#.a,#.s", "#.s,#.day", "#.k,#.b", "#.b,#.a", "#.k,#.id", "#.a,#.id"];
        let keys = if self.one_in(2) { self.key(t) } else { self.pick(&pairs).replace('#', t) };
        let directions = ["", "", " DESC", " DESC", " NULLS FIRST", " DESC NULLS LAST"];
        let mut direction = self.pick(&directions);
        let mut list = Vec::new();
        for key in keys.split(',') {
            list.push(format!("{key}{direction}"));
            direction = if self.one_in(4) { self.pick(&directions) } else { direction };
        }
        (keys, list.join(", "))
    }

    fn limit(&mut self) -> String {
        let offset = self.pick(&["", "", "", " OFFSET 3", " OFFSET 280"]);
        format!("LIMIT {}{offset}", self.pick(&[0, 1, 1, 5, 20, 20, 300]))
    }

    /// Returns a condition that relates `u` to `t`.
    fn link(&mut self) -> String {
        let links =
            ["u.id = t.id", "u.id = t.a", "u.k = t.k AND u.b = t.b", "u.k = t.id", "u.a = t.id"];
        let link = self.pick(&links);
        if self.one_in(3) { format!("{link} AND {}", self.term("u")) } else { link.to_owned() }
    }

    pub fn statement(&mut self) -> Statement {
        let kind = self.random.random_range(0..20);
        let (sql, is_ordered) = match kind {
            0..2 => (self.write(), false),
            2..8 => self.ordered(),
            8..11 => (self.of_one_table(), false),
            11..15 => (self.join(), false),
            _ => (self.with_subquery(), false),
        };
        Statement { sql, is_ordered, writes: kind < 2 }
    }

    /// Selects only what it sorts by, so that ties cannot change the result.
    fn ordered(&mut self) -> (String, bool) {
        let (mut from, (keys, order)) = (format!("{} t", self.relation()), self.order("t"));
        if self.one_in(6) {
            from += &format!(
                " {} {} u ON u.id = t.id",
                self.pick(&["JOIN", "LEFT JOIN"]),
                self.table()
            );
        }
        let filter = if self.one_in(3) { "true".to_owned() } else { self.filter("t", 1) };
        let (distinct, limit) = (self.pick(&["", "", "", "DISTINCT"]), self.limit());
        // Only a whole row makes the executor read rows instead of index entries.
        let row = self.pick(&["", ", t.d IS NULL AND false"]);
        let select = format!("SELECT {distinct} {keys}{row} FROM {from}");
        (format!("{select} WHERE {filter} ORDER BY {order} {limit}"), true)
    }

    fn of_one_table(&mut self) -> String {
        let (table, filter, key) = (self.relation(), self.filter("t", 2), self.key("t"));
        let from = format!("FROM {table} t WHERE {filter}");
        match self.random.random_range(0..7) {
            0 => format!("SELECT * {from}"),
            1 => format!("SELECT t.id, {key} {from}"),
            2 => format!("SELECT count(*) {from}"),
            3 => format!("SELECT min({key}), max({key}) {from}"),
            4 => format!("SELECT max({key}) FROM {table} t"),
            5 => format!(
                "SELECT sum(a), avg(d), avg(k), count(DISTINCT s), bool_or(f), sum(k) {from}"
            ),
            _ => format!(
                "SELECT {key}, count(b) FILTER (WHERE f), min(s) {from} GROUP BY 1 HAVING count(*) > 1"
            ),
        }
    }

    fn join(&mut self) -> String {
        let (left, right, few, link) = (self.table(), self.relation(), self.few("t"), self.link());
        let (join, third) = (self.pick(&["JOIN", "LEFT JOIN"]), self.table());
        let rest = if self.one_in(3) { format!(" AND {}", self.term("u")) } else { String::new() };
        match self.random.random_range(0..6) {
            0 => format!("SELECT t.id, u.id, u.s FROM {right} u, {left} t WHERE {link} AND {few}"),
            1 => format!(
                "SELECT t.id, u.id, v.d FROM {left} t {join} {right} u ON {link} \
                 {} {third} v ON v.id = u.a WHERE {few}{rest}",
                self.pick(&["JOIN", "LEFT JOIN"])
            ),
            2 => format!(
                "SELECT t.id, count(u.id), sum(u.d) FROM {left} t {join} {right} u ON {link} \
                 WHERE {few}{rest} GROUP BY t.id"
            ),
            3 => {
                let (keys, order) = self.order("u");
                format!(
                    "SELECT t.id, l.* FROM {left} t {join} LATERAL (SELECT {keys} FROM {right} u \
                     WHERE {link} ORDER BY {order} LIMIT 2) l ON t.id % 3 > 0 WHERE {few}"
                )
            }
            4 => format!(
                "WITH w AS (SELECT * FROM {left} t WHERE {few}) \
                 SELECT id, u.a, t.s FROM w t {join} w u USING (id) WHERE true{rest}"
            ),
            _ => format!(
                "SELECT t.*, u.* FROM {left} t {join} {right} u ON {link} WHERE {few}{rest}"
            ),
        }
    }

    fn with_subquery(&mut self) -> String {
        let (outer, inner, few, link) = (self.table(), self.relation(), self.few("t"), self.link());
        let (from, not) = (format!("FROM {outer} t WHERE {few}"), self.pick(&["", "NOT "]));
        let (key, inner_few) = (self.key("u"), self.few("u"));
        let rows = format!("FROM {inner} u WHERE {link}");
        match self.random.random_range(0..8) {
            0 => format!("SELECT t.id {from} AND {not}EXISTS (SELECT 1 {rows})"),
            1 => {
                format!("SELECT t.id, (SELECT count(*) {rows}), (SELECT max({key}) {rows}) {from}")
            }
            2 => format!("SELECT t.id, (SELECT {key} {rows} ORDER BY 1 DESC LIMIT 1) {from}"),
            3 => format!("SELECT t.id, t.a {not}IN (SELECT u.b {rows}) {from}"),
            4 => format!("SELECT t.id {from} AND t.b > ALL (SELECT u.a {rows})"),
            5 => format!(
                "SELECT t.* FROM {outer} t WHERE t.id IN (SELECT u.a FROM {inner} u WHERE {inner_few})"
            ),
            6 => format!(
                "SELECT t.* FROM {outer} t WHERE t.id = (SELECT min(u.id) FROM {inner} u WHERE {inner_few})"
            ),
            _ => format!(
                "SELECT n, count(*) FROM (SELECT t.a, count(*) AS n {from} GROUP BY t.a) g \
                 WHERE a IS NOT NULL GROUP BY n"
            ),
        }
    }

    fn write(&mut self) -> String {
        let (table, other, few) = (self.table(), self.table(), self.few("t"));
        let set = format!("a = {}, s = {}, f = NOT t.f", self.value("a"), self.value("s"));
        match self.random.random_range(0..6) {
            0 => format!(
                "UPDATE {table} t SET {set} WHERE {few} AND {} RETURNING t.*",
                self.term("t")
            ),
            1 => {
                format!("UPDATE {table} t SET {set} FROM {other} u WHERE {} AND {few}", self.link())
            }
            2 => format!("DELETE FROM {table} t WHERE {few} AND t.id % 5 = 0 RETURNING id"),
            3 => format!(
                "UPDATE {table} t SET {set} WHERE id = (SELECT u.id FROM {table} u WHERE {} \
                 ORDER BY u.id LIMIT 1 FOR UPDATE SKIP LOCKED) RETURNING id",
                self.term("u")
            ),
            4 => {
                self.next_id += 1;
                format!(
                    "INSERT INTO {table} SELECT {}, k, a, b, s, d, f, day FROM {other} t \
                     WHERE {few} ORDER BY t.id LIMIT 1",
                    self.next_id
                )
            }
            _ => format!("INSERT INTO {table} VALUES {}, {}", self.row(), self.row()),
        }
    }
}
