//! Pages of whole rows: a total order, a keyset condition, LIMIT and OFFSET.

use rand::RngExt;

use super::Generator;

/// Keys of the primary keys and indexes. Each list ends in a unique column, so its order is total.
const ORDERS: [&[&str]; 13] = [
    &["#.id"],
    &["#.id"],
    &["#.code"],
    &["#.k", "#.id"],
    &["#.k", "#.id"],
    &["#.day", "#.id"],
    &["#.a", "#.id"],
    &["#.b", "#.id"],
    &["#.d", "#.id"],
    &["#.k", "#.a", "#.id"],
    &["#.s", "#.day", "#.id"],
    &["lower(#.s)", "#.id"],
    &["#.a + #.b", "#.id"],
];

/// Whole rows, key columns alone, and the columns of the indexes with INCLUDE.
const SELECT_LISTS: [&str; 5] = ["t.*", "t.*", "t.id", "t.b, t.s, t.d", "t.a, t.id, t.day"];

impl Generator {
    fn total_order(&mut self, alias: &str) -> Vec<String> {
        self.pick(&ORDERS).iter().map(|key| key.replace('#', alias)).collect()
    }

    /// Compares a row of two or three index columns with a row of values.
    pub(super) fn row_comparison(&mut self, alias: &str) -> String {
        let mut keys = self.total_order(alias);
        if keys.len() == 1 {
            keys.push(self.key(alias));
        }
        let operator = self.pick(&["<", "<=", ">", ">=", "<", ">", "=", "<>"]);
        let values: Vec<String> = keys.iter().map(|key| self.operand(key)).collect();
        let (keys, values) = (keys.join(", "), values.join(", "));
        if self.one_in(5) {
            return format!("({values}) {operator} ({keys})");
        }
        format!("({keys}) {operator} ({values})")
    }

    /// Returns the condition for the rows after a position, in one of the usual spellings.
    fn keyset(&mut self, keys: &[String], is_descending: bool) -> String {
        let values: Vec<String> = keys.iter().map(|key| self.operand(key)).collect();
        // Sometimes the condition limits the end of the page instead of its start.
        let operator = if is_descending != self.one_in(6) { "<" } else { ">" };
        let or_equal = self.pick(&["", "", "="]);
        let compare = |from: usize| {
            let (keys, values) = (keys[from..].join(", "), values[from..].join(", "));
            format!("({keys}) {operator}{or_equal} ({values})")
        };
        let (key, value) = (&keys[0], &values[0]);
        match self.random.random_range(0..5) {
            0 if keys.len() > 1 => format!("{key} = {value} AND {}", compare(1)),
            1 if keys.len() > 1 => {
                format!("({key} {operator} {value} OR ({key} = {value} AND {}))", compare(1))
            }
            _ => compare(0),
        }
    }

    /// Returns a condition and the ORDER BY list of a page.
    pub(super) fn page_clauses(&mut self, alias: &str) -> (String, String) {
        let (keys, is_descending) = (self.total_order(alias), self.one_in(2));
        let mut terms = match self.random.random_range(0..6) {
            0 => vec!["true".to_owned()],
            1 => vec![format!("{} = {}", keys[0], self.operand(&keys[0]))],
            2 => vec![format!(
                "{} IN ({}, {})",
                keys[0],
                self.operand(&keys[0]),
                self.operand(&keys[0])
            )],
            _ => vec![self.keyset(&keys, is_descending)],
        };
        if self.one_in(3) {
            terms.push(self.term(alias));
        }
        let mut order = Vec::new();
        for key in keys {
            let direction = if is_descending != self.one_in(8) { " DESC" } else { "" };
            let nulls =
                if self.one_in(8) { self.pick(&[" NULLS FIRST", " NULLS LAST"]) } else { "" };
            order.push(format!("{key}{direction}{nulls}"));
        }
        (terms.join(" AND "), order.join(", "))
    }

    pub(super) fn page(&mut self) -> String {
        let (table, other, list) = (self.table(), self.relation(), self.pick(&SELECT_LISTS));
        let ((filter, order), limit) = (self.page_clauses("t"), self.limit());
        let (rest, join) = (format!("ORDER BY {order} {limit}"), self.pick(&["JOIN", "LEFT JOIN"]));
        // At most one row of `u` matches, so the order stays total.
        let link = self.pick(&["u.id = t.id", "u.id = t.a", "u.code = t.code"]);
        match self.random.random_range(0..10) {
            0 => format!(
                "SELECT {list}, u.s FROM {table} t {join} {other} u ON {link} WHERE {filter} {rest}"
            ),
            1 => format!(
                "SELECT {list}, u.s FROM (SELECT * FROM {table} t WHERE {filter} {rest}) t \
                 {join} {other} u ON {link} ORDER BY {order}"
            ),
            2 => format!(
                "SELECT {list} FROM {table} t WHERE {filter} \
                 AND {}EXISTS (SELECT FROM {other} u WHERE {link} AND u.f) {rest}",
                self.pick(&["", "NOT "])
            ),
            3 => format!("SELECT {list} FROM {table} t WHERE {filter} {rest} FOR UPDATE"),
            _ => format!("SELECT {list} FROM {other} t WHERE {filter} {rest}"),
        }
    }

    /// Returns a page of `u` for each of a few rows of `t`.
    pub(super) fn lateral_page(&mut self) -> String {
        let (outer, inner, few) = (self.table(), self.relation(), self.few("t"));
        let ((_, order), limit) = (self.page_clauses("u"), self.pick(&["1", "3", "2 OFFSET 1"]));
        let link = match self.random.random_range(0..4) {
            0 => "(u.day, u.id) > (t.day, t.id)".to_owned(),
            1 => "u.k = t.k AND u.id < t.id".to_owned(),
            _ => self.link(),
        };
        format!(
            "SELECT t.id, l.* FROM {outer} t {} LATERAL (SELECT u.* FROM {inner} u WHERE {link} \
             ORDER BY {order} LIMIT {limit}) l ON true WHERE {few}",
            self.pick(&["JOIN", "LEFT JOIN"])
        )
    }
}
