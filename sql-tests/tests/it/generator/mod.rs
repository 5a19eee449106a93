//! Generates random statements over three small tables and their views. Statements are well-typed
//! by construction, so nearly all are valid.
//!
//! A statement is stored in parts, so that a failing case can be shrunk by omitting parts. Values
//! are small to avoid overflow. Divisions by zero and invalid casts to numbers are guarded by
//! conditions (`guards`).
//!
//! This module generates values, expressions, conditions and simple queries. Each submodule adds a
//! family of statements.

use rand::{RngExt, SeedableRng, rngs::StdRng};

mod absent;

mod aggregates;

mod guards;

pub mod literals;

mod mixtures;

mod nesting;

pub mod schemas;

mod writes;

/// Every table has these columns; `id` is the primary key.
pub const COLUMNS: &str = "id int PRIMARY KEY, a int, b int8, s int2, c text, d numeric(10, 2), e bool, f date, g timestamp NOT NULL, h int NOT NULL";
pub const TABLES: [&str; 3] = ["t0", "t1", "t2"];
/// Views with the columns of the tables, some over others; their keys are not unique.
pub const VIEWS: [(&str, &str); 4] = [
    ("v0", "SELECT * FROM t0 WHERE a > 0 OR a IS NULL"),
    ("v1", "SELECT * FROM v0 UNION ALL SELECT * FROM t1"),
    (
        "v2",
        "SELECT max(id) AS id, a, max(b) AS b, max(s) AS s, min(c) AS c, sum(d)::numeric(10, 2) AS d, bool_or(e) AS e,
             max(f) AS f, max(g) AS g, min(h) AS h FROM t2 GROUP BY ROLLUP (a)",
    ),
    ("v3", "SELECT x.* FROM v1 x LEFT JOIN v2 y ON x.a = y.a WHERE y.id IS NULL OR y.id > 3"),
];
/// A sequence for functions that must be called as often as PostgreSQL calls them.
pub const SEQUENCE: &str = "numbers";
/// An aggregate that the session folds, beside those that the executors compute.
pub const AGGREGATE: &str = "CREATE AGGREGATE total(int8) (sfunc = int8pl, stype = int8)";
/// Keys are drawn from here, so that INSERTs collide and joins meet.
const KEYS: i32 = 60;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Type {
    Int,
    Text,
    Numeric,
    Bool,
    Date,
}

const TYPES: [Type; 5] = [Type::Int, Type::Text, Type::Numeric, Type::Bool, Type::Date];

/// A statement in the parts that shrinking may drop.
#[derive(Clone, Debug)]
pub struct Statement {
    /// `SELECT` or `SELECT DISTINCT`, or a whole statement that does not shrink.
    pub head: String,
    pub items: Vec<String>,
    pub from: String,
    pub filters: Vec<String>,
    /// GROUP BY and HAVING.
    pub tail: String,
    pub ordered: bool,
    pub limit: Option<u32>,
    /// If true, numbers are compared by value, so 1.0 equals 1.00.
    pub by_value: bool,
}

impl Statement {
    fn whole(head: String) -> Self {
        Self {
            head,
            items: Vec::new(),
            from: String::new(),
            filters: Vec::new(),
            tail: String::new(),
            ordered: false,
            limit: None,
            by_value: false,
        }
    }

    pub fn sql(&self) -> String {
        let mut sql = self.head.clone();
        if self.items.is_empty() {
            return sql;
        }
        sql += &format!(" {} FROM {}", self.items.join(", "), self.from);
        if !self.filters.is_empty() {
            sql += &format!(" WHERE {}", self.filters.join(" AND "));
        }
        sql += &self.tail;
        if self.ordered {
            // By every output column, so that a limit leaves no choice.
            let all: Vec<String> = (1..=self.items.len()).map(|n| n.to_string()).collect();
            sql += &format!(" ORDER BY {}", all.join(", "));
        }
        if let Some(limit) = self.limit {
            sql += &format!(" LIMIT {limit}");
        }
        sql
    }

    /// Returns every variant of the statement with one part removed.
    pub fn smaller(&self) -> Vec<Self> {
        let mut all = Vec::new();
        for i in 0..self.filters.len() {
            let mut less = self.clone();
            less.filters.remove(i);
            all.push(less);
        }
        if self.items.len() > 1 && self.tail.is_empty() {
            for i in 0..self.items.len() {
                let mut less = self.clone();
                less.items.remove(i);
                all.push(less);
            }
        }
        if self.limit.is_some() {
            all.push(Self { limit: None, ..self.clone() });
        } else if self.ordered {
            all.push(Self { ordered: false, ..self.clone() });
        }
        all
    }
}

/// A row source with a condition that partitions it.
pub struct Divided {
    pub items: Vec<String>,
    pub from: String,
    pub condition: String,
}

pub struct Generator {
    random: StdRng,
}

impl Generator {
    pub fn new(seed: u64) -> Self {
        Self { random: StdRng::seed_from_u64(seed) }
    }

    fn below(&mut self, n: usize) -> usize {
        self.random.random_range(0..n)
    }

    fn one_in(&mut self, n: usize) -> bool {
        self.below(n) == 0
    }

    fn pick<'a>(&mut self, all: &[&'a str]) -> &'a str {
        all[self.below(all.len())]
    }

    fn table(&mut self) -> &'static str {
        self.pick(&TABLES)
    }

    /// A table or a view, for what needs no unique key.
    fn source(&mut self) -> &'static str {
        if self.one_in(4) { VIEWS[self.below(VIEWS.len())].0 } else { self.table() }
    }

    pub fn literal(&mut self, ty: Type) -> String {
        match ty {
            Type::Int => self.random.random_range(-20..60).to_string(),
            Type::Text => {
                format!(
                    "'{}'",
                    self.pick(&["", "a", "b", "ab", "B", "abc", "x y", "é", "zz", "7", "12", "0"])
                )
            }
            Type::Numeric => {
                let cents = self.random.random_range(-2_000..9_000_i32);
                let sign = if cents < 0 { "-" } else { "" };
                format!("{sign}{}.{:02}", cents.abs() / 100, cents.abs() % 100)
            }
            Type::Bool => self.pick(&["true", "false"]).into(),
            Type::Date => {
                format!("date '2024-{:02}-{:02}'", self.below(12) + 1, self.below(28) + 1)
            }
        }
    }

    pub fn row(&mut self, id: i32) -> String {
        let mut values = vec![id.to_string()];
        for ty in
            [Type::Int, Type::Int, Type::Int, Type::Text, Type::Numeric, Type::Bool, Type::Date]
        {
            let value = if self.one_in(6) { "NULL".into() } else { self.literal(ty) };
            values.push(value);
        }
        values.push(format!(
            "timestamp '2024-01-{:02} {:02}:30:00'",
            self.below(28) + 1,
            self.below(24)
        ));
        values.push(self.literal(Type::Int));
        format!("({})", values.join(", "))
    }

    /// A negative literal after an operator would parse as a comment or as another operator.
    fn operand(&mut self, ty: Type) -> String {
        let text = self.literal(ty);
        if text.starts_with('-') { format!("({text})") } else { text }
    }

    fn expr(&mut self, q: &str, ty: Type, depth: usize) -> String {
        if depth == 0 || self.one_in(3) {
            return match ty {
                _ if self.one_in(5) => self.operand(ty),
                Type::Int => format!("{q}{}", self.pick(&["id", "a", "b", "s", "h"])),
                Type::Text => format!("{q}c"),
                Type::Numeric => format!("{q}d"),
                Type::Bool => format!("{q}e"),
                Type::Date => format!("{q}f"),
            };
        }
        let d = depth - 1;
        match (ty, self.below(6)) {
            (Type::Bool, _) => format!("({})", self.condition(q, d)),
            (_, 0) => {
                let (when, a, b) = (self.condition(q, d), self.expr(q, ty, d), self.expr(q, ty, d));
                format!("CASE WHEN {when} THEN {a} ELSE {b} END")
            }
            (_, 1) => {
                let (a, b) = (self.expr(q, ty, d), self.operand(ty));
                format!("coalesce({a}, {b})")
            }
            (Type::Int, 2) => format!("({} / {})", self.expr(q, ty, d), self.below(9) + 1),
            (Type::Int, 3) => format!("({} % {})", self.expr(q, ty, d), self.below(9) + 1),
            (Type::Int, 4) => format!("length({})", self.expr(q, Type::Text, d)),
            (Type::Int, _) => {
                let op = self.pick(&["+", "-", "*"]);
                format!("({} {op} {})", self.expr(q, ty, 0), self.expr(q, ty, 0))
            }
            (Type::Text, 2) => format!("upper({})", self.expr(q, ty, d)),
            (Type::Text, 3) => {
                format!(
                    "substring({}, {}, {})",
                    self.expr(q, ty, d),
                    self.below(3) + 1,
                    self.below(3)
                )
            }
            (Type::Text, 4) => format!("({})::text", self.expr(q, Type::Int, d)),
            (Type::Text, _) => format!("({} || {})", self.expr(q, ty, d), self.expr(q, ty, d)),
            (Type::Numeric, 2) => format!("round({} * 2, 2)", self.expr(q, ty, d)),
            (Type::Numeric, 3) => format!("abs({})", self.expr(q, ty, d)),
            (Type::Numeric, _) => {
                let op = self.pick(&["+", "-"]);
                format!("({} {op} {})", self.expr(q, ty, d), self.expr(q, ty, d))
            }
            (Type::Date, _) => format!("({q}f + {})", self.below(40)),
        }
    }

    fn condition(&mut self, q: &str, depth: usize) -> String {
        let d = depth.saturating_sub(1);
        let ty = TYPES[self.below(TYPES.len())];
        match self.below(if depth == 0 { 6 } else { 9 }) {
            0 => format!("{} IS {}NULL", self.expr(q, ty, d), self.pick(&["", "NOT "])),
            1 => {
                let list: Vec<String> = (0..=self.below(3)).map(|_| self.literal(ty)).collect();
                let not = self.pick(&["", "NOT "]);
                format!("{} {not}IN ({})", self.expr(q, ty, d), list.join(", "))
            }
            2 if ty != Type::Bool => {
                let (a, b) = (self.operand(ty), self.operand(ty));
                format!("{} BETWEEN {a} AND {b}", self.expr(q, ty, d))
            }
            3 => {
                let pattern = self.pick(&["a%", "%b%", "_", "%", "A_", "x%y"]);
                format!(
                    "{} {} '{pattern}'",
                    self.expr(q, Type::Text, d),
                    self.pick(&["LIKE", "NOT LIKE", "ILIKE"])
                )
            }
            4 => {
                let (a, b) = (self.expr(q, ty, d), self.expr(q, ty, d));
                format!("({a} IS {}DISTINCT FROM {b})", self.pick(&["", "NOT "]))
            }
            6 => format!("({} AND {})", self.condition(q, d), self.condition(q, d)),
            7 => format!("({} OR {})", self.condition(q, d), self.condition(q, d)),
            8 => format!("NOT ({})", self.condition(q, d)),
            _ => {
                let op = self.pick(&["=", "<>", "<", "<=", ">", ">="]);
                format!("{} {op} {}", self.expr(q, ty, d), self.expr(q, ty, d))
            }
        }
    }

    fn aggregate(&mut self, q: &str) -> String {
        let call = match self.below(7) {
            0 => "count(*)".into(),
            1 => {
                let ty = TYPES[self.below(TYPES.len())];
                format!("count({}{})", self.pick(&["", "DISTINCT "]), self.expr(q, ty, 1))
            }
            2 => {
                let name = self.pick(&["sum", "sum", "total"]);
                format!("{name}({})", self.expr(q, Type::Int, 1))
            }
            3 => format!("sum({})", self.expr(q, Type::Numeric, 1)),
            4 => format!("avg({})", self.expr(q, Type::Int, 1)),
            5 => format!("string_agg({q}c, ',' ORDER BY {q}id, {q}c)"),
            _ => {
                let ty = [Type::Int, Type::Text, Type::Numeric, Type::Date][self.below(4)];
                format!("{}({})", self.pick(&["min", "max"]), self.expr(q, ty, 1))
            }
        };
        if self.one_in(5) {
            format!("{call} FILTER (WHERE {})", self.condition(q, 1))
        } else {
            call
        }
    }

    fn items(&mut self, q: &str) -> Vec<String> {
        (0..=self.below(4))
            .map(|i| {
                let ty = TYPES[self.below(TYPES.len())];
                let expr = self.expr(q, ty, 2);
                if self.one_in(3) { format!("{expr} AS x{i}") } else { expr }
            })
            .collect()
    }

    fn filters(&mut self, q: &str) -> Vec<String> {
        (0..self.below(3)).map(|_| self.condition(q, 2)).map(|c| format!("({c})")).collect()
    }

    pub fn statement(&mut self) -> Statement {
        match self.below(30) {
            0..=2 => self.plain(),
            3 | 4 => self.grouped(),
            5 | 6 => self.joined(),
            7 => self.nested(),
            8 => self.windowed(),
            9 => self.combined(),
            10 => self.point(),
            11 | 12 => self.grouping_sets(),
            13 => self.constant_arms(),
            14 | 15 => self.correlated(),
            16 | 17 => self.guarded(),
            18 => self.mixed_types(),
            19 => self.several_windows(),
            20 => self.volatile(),
            21 | 22 => self.insert(),
            23 | 24 => self.update(),
            25..=27 => self.absent(),
            28 => self.deeply_nested(),
            _ => self.delete(),
        }
    }

    /// Returns a random row source, a select list, and a condition that is true, false or NULL for
    /// each row.
    pub fn divided(&mut self) -> Divided {
        let depth = 1 + self.below(2);
        if self.one_in(3) {
            let (source, sets) = (self.source(), self.pick(&["ROLLUP (a)", "CUBE (a, e)", "a"]));
            return Divided {
                items: vec!["g.k".into(), "g.n".into()],
                from: format!("(SELECT a AS k, count(*) AS n FROM {source} GROUP BY {sets}) AS g"),
                condition: self.pick(&["g.k = 7", "g.k > 10", "g.n > 1", "g.k + g.n > 20"]).into(),
            };
        }
        if self.one_in(2) {
            let condition =
                format!("({} OR {})", self.condition("x.", depth), self.condition("y.", 1));
            let joined = self.joined_rows();
            return Divided {
                items: vec!["x.id".into(), "y.id".into(), "y.c".into()],
                from: joined,
                condition,
            };
        }
        let condition = match self.one_in(3) {
            true => format!("o.a > {}", self.correlated_value()),
            false => self.condition("o.", depth),
        };
        Divided { items: self.items("o."), from: format!("{} AS o", self.source()), condition }
    }

    fn select(&mut self, items: Vec<String>, from: String, filters: Vec<String>) -> Statement {
        let ordered = self.one_in(2);
        let limit = (ordered && self.one_in(2)).then(|| self.below(12) as u32);
        Statement {
            head: "SELECT".into(),
            items,
            from,
            filters,
            tail: String::new(),
            ordered,
            limit,
            by_value: false,
        }
    }

    fn plain(&mut self) -> Statement {
        let (items, table, filters) = (self.items(""), self.source(), self.filters(""));
        let mut select = self.select(items, table.into(), filters);
        if self.one_in(4) {
            select.head = "SELECT DISTINCT".into();
        }
        select
    }

    fn point(&mut self) -> Statement {
        let key = self.random.random_range(0..KEYS);
        let table = self.table();
        let items = if self.one_in(2) { vec!["*".into()] } else { self.items("") };
        Statement {
            ordered: false,
            limit: None,
            ..self.select(items, table.into(), vec![format!("id = {key}")])
        }
    }

    fn grouped(&mut self) -> Statement {
        let group: Vec<String> = (0..self.below(3))
            .map(|_| {
                let ty = TYPES[self.below(TYPES.len())];
                self.expr("", ty, 0)
            })
            // A constant in GROUP BY is a position.
            .filter(|e| ["id", "a", "b", "s", "c", "d", "e", "f", "h"].contains(&e.as_str()))
            .collect();
        let mut items = group.clone();
        items.extend((0..=self.below(3)).map(|_| self.aggregate("")));
        let (table, filters) = (self.source(), self.filters(""));
        let mut select = self.select(items, table.into(), filters);
        if !group.is_empty() {
            select.tail = format!(" GROUP BY {}", group.join(", "));
            if self.one_in(4) {
                select.tail += " HAVING count(*) > 1";
            }
        }
        select
    }

    fn joined_rows(&mut self) -> String {
        let kind = self.pick(&["JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN", "JOIN"]);
        let on = self.pick(&[
            "x.id = y.id",
            "x.a = y.a",
            "x.a = y.id",
            "x.c = y.c",
            "x.id = y.b AND x.e = y.e",
        ]);
        format!("{} AS x {kind} {} AS y ON {on}", self.source(), self.source())
    }

    fn joined(&mut self) -> Statement {
        let from = self.joined_rows();
        if self.one_in(3) {
            let items = vec!["count(*)".into(), self.aggregate("x."), self.aggregate("y.")];
            let filters = self.filters("x.");
            return Statement { ordered: false, limit: None, ..self.select(items, from, filters) };
        }
        let mut items = self.items("x.");
        items.extend(self.items("y."));
        let mut filters = self.filters("x.");
        filters.extend(self.filters("y."));
        self.select(items, from, filters)
    }

    fn nested(&mut self) -> Statement {
        let (items, inner) = (self.items("o."), self.source());
        let mut filters = self.filters("o.");
        let condition = self.condition("i.", 1);
        let rows = format!("FROM {inner} i WHERE i.a <= o.a AND {condition}");
        filters.push(match self.below(8) {
            0 => format!("o.a IN (SELECT i.a FROM {inner} i WHERE {condition})"),
            1 => format!("EXISTS (SELECT 1 FROM {inner} i WHERE i.a = o.a AND {condition})"),
            2 => format!("NOT EXISTS (SELECT 1 FROM {inner} i WHERE i.id = o.a AND {condition})"),
            3 => format!("(SELECT count(*) FROM (SELECT DISTINCT i.e {rows}) d) = 2"),
            4 => format!("(o.b IN (SELECT i.b {rows} ORDER BY 1 DESC LIMIT 3)) IS NOT FALSE"),
            5 => format!("(o.b >= ALL (SELECT i.b {rows} ORDER BY 1 LIMIT abs(o.id % 4))) IS TRUE"),
            6 => format!("(WITH w AS (SELECT i.id {rows} LIMIT 1) SELECT count(*) FROM w JOIN w x USING (id)) = 1"),
            _ => format!("o.a >= (SELECT min(i.a) FROM {inner} i WHERE {condition})"),
        });
        let from = format!("{} AS o", self.source());
        self.select(items, from, filters)
    }

    fn windowed(&mut self) -> Statement {
        let call = self.pick(&[
            "row_number()",
            "sum(a)",
            "count(*)",
            "lag(a)",
            "lead(c, 1)",
            "max(d)",
            "rank()",
            "first_value(a)",
        ]);
        let partition = self.pick(&["", "PARTITION BY e ", "PARTITION BY c "]);
        let items = vec!["id".into(), format!("{call} OVER ({partition}ORDER BY id)")];
        let (table, filters) = (self.table(), self.filters(""));
        self.select(items, table.into(), filters)
    }

    fn combined(&mut self) -> Statement {
        let op = self.pick(&["UNION", "UNION ALL", "INTERSECT", "EXCEPT", "EXCEPT ALL"]);
        let column = self.pick(&["a", "c", "id", "b", "e", "f"]);
        let (x, y) = (self.table(), self.table());
        let (p, q) = (self.condition("", 1), self.condition("", 1));
        Statement::whole(format!(
            "SELECT {column} FROM {x} WHERE {p} {op} SELECT {column} FROM {y} WHERE {q}"
        ))
    }
}
