//! Generates indexed tables with skewed data, and statements that can use their indexes.

mod literals;
mod operators;
mod pages;
mod transactions;
mod writes;

use std::{
    collections::{BTreeSet, VecDeque},
    fmt,
};

use cortex_sql_tests::client::Parameter;
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};

use self::literals::mark;

/// Rows of each table under an even and an odd seed, because plans depend on the size. Both are more
/// than one page of a scan, and more than a table that the executor reads whole.
const ROWS: [i64; 2] = [700, 1_100];

/// Name, primary key and placement. `id` and `code` are unique in every table.
const TABLES: [(&str, &str, &str); 7] = [
    ("home", ", PRIMARY KEY (id)", ""),
    ("hashed", ", PRIMARY KEY (id)", "WITH (shard_by = 'hash(id)')"),
    ("grouped", ", PRIMARY KEY (k, id)", "WITH (shard_by = 'hash(k)')"),
    ("ranged", ", PRIMARY KEY (id)", "WITH (shard_by = 'range(id)', split_at = '100, 350, 351')"),
    ("copied", ", PRIMARY KEY (k, id)", "WITH (shard_by = 'reference')"),
    ("coded", ", PRIMARY KEY (code)", "WITH (shard_by = 'hash(code)')"),
    ("keyless", "", "WITH (shard_by = 'hash(k)')"),
];

const COLUMNS: &str = "id int NOT NULL, code varchar(8) COLLATE \"C\" NOT NULL, k bigint NOT NULL, \
                       a int, b smallint, s varchar(8) COLLATE \"C\", d numeric(5, 1), f bool, day date";

const INDEXES: [&str; 17] = [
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
    "(b) INCLUDE (s, d)",
    "(a, id) INCLUDE (day) WHERE a IS NOT NULL",
    "(lower(s), id)",
    "(k, a, id)",
    "(d DESC, id DESC) WHERE b > 5",
    "(s varchar_pattern_ops)",
    "(code DESC)",
];

/// Expressions that conditions and ORDER BY use; `#` stands for the alias.
const KEYS: [&str; 11] = [
    "#.id",
    "#.id",
    "#.k",
    "#.a",
    "#.b",
    "#.s",
    "#.d",
    "#.day",
    "#.a + #.b",
    "#.code",
    "lower(#.s)",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Query,
    /// A query whose row order is part of the result.
    OrderedQuery,
    Write,
    /// BEGIN, COMMIT, ROLLBACK or a savepoint command.
    Control,
    /// A write that must fail.
    Failing,
    /// A read of a whole table after writes.
    Audit,
}

#[derive(Clone)]
pub(super) struct Statement {
    pub kind: Kind,
    /// SQL with marked literals.
    template: String,
    /// `None` sends the literals in the SQL string. A number chooses the types of the parameters.
    parameter_variant: Option<usize>,
    pub uses_plan_cache: bool,
}

impl Statement {
    fn new(kind: Kind, template: String) -> Statement {
        Statement { kind, template, parameter_variant: None, uses_plan_cache: false }
    }

    /// Returns the statement with its literals.
    pub fn sql(&self) -> String {
        literals::inline(&self.template)
    }

    /// Returns the SQL string and the parameters, if the statement is to be prepared.
    pub fn prepared(&self) -> Option<(String, Vec<Parameter>)> {
        Some(literals::parameterize(&self.template, self.parameter_variant?))
    }
}

impl fmt::Display for Statement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.sql())?;
        let Some((sql, parameters)) = self.prepared() else { return Ok(()) };
        let oids: Vec<u32> = parameters.iter().map(|it| it.oid).collect();
        write!(f, "\nprepared with the type OIDs {oids:?} as: {sql}")
    }
}

pub(super) struct Generator {
    random: StdRng,
    n_rows: i64,
    last_id: i64,
    /// Statements that come before the next random one.
    queued: VecDeque<Statement>,
    last_query: Option<Statement>,
    /// Number of open savepoints, or `None` outside of a transaction block.
    savepoint_depth: Option<u32>,
    /// Tables that were written since their last audit.
    written: BTreeSet<&'static str>,
    /// The table of the last write and a condition for its rows. Queries often read these rows.
    last_write: Option<(&'static str, String)>,
}

impl Generator {
    pub fn new(seed: u64) -> Generator {
        let n_rows = ROWS[(seed % 2) as usize];
        Generator {
            random: StdRng::seed_from_u64(seed),
            n_rows,
            last_id: n_rows,
            queued: VecDeque::new(),
            last_query: None,
            savepoint_depth: None,
            written: BTreeSet::new(),
            last_write: None,
        }
    }

    /// Returns statements, each with the clause that only CortexDB gets.
    pub fn schema(&mut self) -> Vec<(String, &'static str)> {
        let fresh = ["DROP SCHEMA IF EXISTS x CASCADE", "CREATE SCHEMA x", "SET search_path = x"];
        let mut statements = fresh.map(|sql| (sql.to_owned(), "")).to_vec();
        for (table, key, placement) in TABLES {
            statements.push((format!("CREATE TABLE {table} ({COLUMNS}{key})"), placement));
            let rows: Vec<String> = (1..=self.n_rows).map(|id| self.row(id)).collect();
            statements.push((format!("INSERT INTO {table} VALUES {}", rows.join(", ")), ""));
            for index in INDEXES {
                if self.one_in(3) {
                    continue;
                }
                statements.push((format!("CREATE INDEX ON {table} {index}"), ""));
            }
            // Plans must be correct with and without statistics.
            if self.one_in(2) {
                statements.push((format!("ANALYZE {table}"), ""));
            }
        }
        let unique = "CREATE UNIQUE INDEX ON grouped (id, k) INCLUDE (a)";
        let view = "CREATE VIEW joined AS SELECT x.id, x.code, y.k, x.a, y.b, x.s, y.d, x.f, y.day \
                    FROM hashed x LEFT JOIN grouped y ON y.id = x.id WHERE x.id % 7 <> 0";
        // Most joins are by `id`. Without these indexes they would take most of the test's time.
        let by_id = "CREATE INDEX ON coded (id); CREATE INDEX ON keyless (id)";
        statements.extend([unique, by_id, view].map(|sql| (sql.to_owned(), "")));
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

    fn row(&mut self, id: i64) -> String {
        let mut values = vec![id.to_string(), format!("'c{id}'"), self.value("k")];
        for column in ["a", "b", "s", "d", "f", "day"] {
            values.push(if self.one_in(8) { "NULL".to_owned() } else { self.value(column) });
        }
        format!("({})", values.join(", "))
    }

    /// Returns a literal for the last column of an expression.
    fn value(&mut self, expr: &str) -> String {
        match last_column(expr) {
            "id" => self.random.random_range(-5..self.last_id + 20).to_string(),
            "code" => format!("'c{}'", self.value("id")),
            "rare_k" => self.random.random_range(1..90).to_string(),
            "limit" => self.pick(&[0, 1, 1, 5, 20, 20, 300]).to_string(),
            "pattern" => format!(
                "'{}'",
                self.pick(&["a%", "ab%", "ab_", "a\\%", "a\\%%", "%b", "b", "é%", "%"])
            ),
            "prefix" => format!("'c{}{}'", self.skewed(75), self.pick(&["%", "%", "_", "%1"])),
            "array" => format!("'{{{}, NULL, {}}}'", self.value("k"), self.value("k")),
            "k" => self.skewed(90).to_string(),
            "s" => format!(
                "'{}'",
                self.pick(&["", "a", "ab", "ab", "ab", "abc", "Ab", "a%", "b", "ba", "é"])
            ),
            "d" => format!("{}.{}", self.skewed(30) - 3, self.pick(&["0", "5", "50"])),
            "f" => self.one_in(5).to_string(),
            "day" => format!("'2026-01-{:02}'", 1 + self.skewed(28)),
            _ => (self.skewed(40) - 2).to_string(),
        }
    }

    /// Like `value`, but the literal may become a parameter.
    fn marked(&mut self, expr: &str) -> String {
        mark(last_column(expr), self.value(expr))
    }

    /// Like `marked`, but sometimes NULL or outside of the column's type.
    fn operand(&mut self, expr: &str) -> String {
        let is_integer = [".id", ".k", ".a", ".b"].iter().any(|end| expr.ends_with(end));
        match self.random.random_range(0..30) {
            0 => mark(last_column(expr), "NULL"),
            1 if is_integer => {
                self.pick(&["40000", "-40000", "5000000000", "-5000000000"]).to_owned()
            }
            2 if is_integer => format!("({})::bigint", self.value(expr)),
            _ => self.marked(expr),
        }
    }

    fn key(&mut self, alias: &str) -> String {
        self.pick(&KEYS).replace('#', alias)
    }

    fn term(&mut self, t: &str) -> String {
        let key = self.key(t);
        let (x, y, z) = (self.operand(&key), self.operand(&key), self.marked(&key));
        let order = self.pick(&["<", "<=", ">", ">="]);
        match self.random.random_range(0..19) {
            0..4 => format!("{key} = {x}"),
            4 => format!("{key} {order} {x}"),
            5 => format!("{x} {order} {key}"),
            6 => format!("{key} BETWEEN {x} AND {y}"),
            7 => format!("{key} IN ({x}, {y}, {z})"),
            8 if self.one_in(2) => format!("{t}.k = ANY ({})", self.marked("array")),
            8 => format!("{t}.a = ANY (ARRAY[{}, NULL, {}])", self.value("a"), self.value("a")),
            9 => format!("{key} IS {}", self.pick(&["NULL", "NOT NULL"])),
            10 => format!("{t}.s LIKE {}", self.marked("pattern")),
            11 => self.row_comparison(t),
            12 => format!("{}{t}.f", self.pick(&["", "", "NOT "])),
            13 => format!("{key} <> {x}"),
            14 => format!("{t}.code LIKE {}", self.marked("prefix")),
            // Conditions that imply the predicate of a partial index, and some that nearly do.
            15 => format!(
                "{t}.b {} {}",
                self.pick(&[">", ">=", "="]),
                mark("b", self.pick(&[4, 5, 6]))
            ),
            16 => format!("{key} NOT IN ({x}, {z})"),
            _ => format!("({} OR {})", self.term(t), self.filter(t, 1)),
        }
    }

    fn filter(&mut self, t: &str, n_more: usize) -> String {
        let n_terms = 1 + self.random.random_range(0..=n_more);
        (0..n_terms).map(|_| self.term(t)).collect::<Vec<_>>().join(" AND ")
    }

    /// Returns a condition that few rows fulfill.
    fn few(&mut self, t: &str) -> String {
        if self.one_in(4)
            && let Some((_, condition)) = &self.last_write
        {
            return condition.replace('#', t);
        }
        let first = self.random.random_range(0..self.n_rows);
        let (first, last) = (mark("id", first), mark("id", first + 12));
        match self.random.random_range(0..7) {
            0..2 => format!("{t}.id BETWEEN {first} AND {last}"),
            2..4 => format!("{t}.id IN ({first}, {}, {})", self.marked("id"), self.marked("id")),
            4 => format!("({t}.code = {} OR {t}.id = {first})", self.marked("code")),
            _ => format!("{t}.k = {}", self.marked("rare_k")),
        }
    }

    fn table(&mut self) -> &'static str {
        match self.last_write.as_ref().map(|(table, _)| *table) {
            Some(table) if self.one_in(3) => table,
            _ => self.pick(&TABLES).0,
        }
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
        format!("LIMIT {}{offset}", self.marked("limit"))
    }

    /// Returns a condition that relates `u` to `t`.
    fn link(&mut self) -> String {
        let links = [
            "u.id = t.id",
            "u.id = t.a",
            "u.k = t.k AND u.b = t.b",
            "u.k = t.id",
            "u.a = t.id",
            "u.code = t.code",
            "u.id IN (t.a, t.b)",
        ];
        let link = self.pick(&links);
        if self.one_in(3) { format!("{link} AND {}", self.term("u")) } else { link.to_owned() }
    }

    pub fn statement(&mut self) -> Statement {
        if self.queued.is_empty() {
            self.queue_transaction_control();
            let statement = self.random_statement();
            self.queued.push_back(statement);
        }
        self.queued.pop_front().expect("a statement was queued")
    }

    fn random_statement(&mut self) -> Statement {
        if self.one_in(6)
            && let Some(last) = self.last_query.clone()
        {
            return Statement { template: self.redraw(&last.template), ..last };
        }
        let (kind, template) = match self.random.random_range(0..34) {
            0..5 => (Kind::Write, self.write()),
            5..9 => (Kind::OrderedQuery, self.ordered()),
            9..15 => (Kind::OrderedQuery, self.page()),
            15..19 => (Kind::Query, self.of_one_table()),
            19..23 => (Kind::Query, self.join()),
            23 => (Kind::Query, self.lateral_page()),
            24..28 => (Kind::Query, self.with_subquery()),
            _ => (Kind::Query, self.with_operator()),
        };
        let parameter_variant = self.one_in(3).then(|| self.random.random_range(0..12));
        let statement =
            Statement { kind, template, parameter_variant, uses_plan_cache: self.one_in(2) };
        if kind != Kind::Write {
            self.last_query = Some(statement.clone());
        }
        statement
    }

    /// Selects only what it sorts by, so that ties cannot change the result.
    fn ordered(&mut self) -> String {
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
        format!("{select} WHERE {filter} ORDER BY {order} {limit}")
    }

    fn of_one_table(&mut self) -> String {
        let (table, filter, key) = (self.relation(), self.filter("t", 2), self.key("t"));
        let from = format!("FROM {table} t WHERE {filter}");
        match self.random.random_range(0..9) {
            0 => format!("SELECT * {from}"),
            1 => format!("SELECT t.id, {key} {from}"),
            2 => format!("SELECT count(*) {from}"),
            3 => format!("SELECT min({key}), max({key}) {from}"),
            4 => format!("SELECT {}({key}) FROM {table} t", self.pick(&["min", "max"])),
            5 => format!(
                "SELECT sum(a), avg(d), avg(k), count(DISTINCT s), bool_or(f), sum(k) {from}"
            ),
            // The indexes with INCLUDE contain all columns of these queries.
            6 => format!("SELECT b, s, d FROM {table} WHERE b = {}", self.operand("t.b")),
            7 => format!("SELECT a, id, day FROM {table} WHERE a >= {}", self.operand("t.a")),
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
        // These columns are NOT NULL, but a subquery without rows returns NULL.
        let column = self.pick(&["u.id", "u.k", "u.code"]);
        let condition = self.pick(&["u.id < 0", "u.id = 5", "u.id = -t.id", "u.id = t.a"]);
        let absent =
            format!("(SELECT {column} FROM {inner} u WHERE {condition} ORDER BY 1 LIMIT 1)");
        match self.random.random_range(0..11) {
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
            7 => format!("SELECT t.id {from} AND {absent} IS {not}NULL"),
            8 => format!("SELECT t.id, {absent} IS {not}NULL, coalesce({absent}, '0') {from}"),
            9 => {
                let (left, right) = (self.pick(&["t.id", "t.a"]), self.pick(&["u.id", "u.a"]));
                let pairs = format!("SELECT {right}, u.b FROM {inner} u WHERE {inner_few}");
                format!("SELECT t.id FROM {outer} t WHERE ({left}, t.b) IN ({pairs})")
            }
            _ => format!(
                "SELECT n, count(*) FROM (SELECT t.a, count(*) AS n {from} GROUP BY t.a) g \
                 WHERE a IS NOT NULL GROUP BY n"
            ),
        }
    }
}

/// Returns the last column name of an expression, which decides the type of its literals.
fn last_column(expr: &str) -> &str {
    expr.rsplit('.').next().unwrap_or_default().trim_end_matches(')')
}
