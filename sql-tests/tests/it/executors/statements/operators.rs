//! Generates lists, windows, set operations, DISTINCT ON and recursion over few rows.

use rand::RngExt;

use super::Generator;

impl Generator {
    pub(super) fn with_operator(&mut self) -> String {
        let from = format!("FROM {} t WHERE {}", self.relation(), self.few("t"));
        let (key, order) = (self.key("t"), self.order("t").1);
        match self.random.random_range(0..10) {
            0 | 1 => format!("SELECT {key}, {} {from} GROUP BY 1", self.list(&order)),
            2 => {
                let (inner, link) = (self.table(), self.link());
                let rows =
                    format!("SELECT u.id, u.s FROM {inner} u WHERE {link} ORDER BY u.id DESC");
                format!(
                    "SELECT t.id, (SELECT jsonb_agg(r) FROM ({rows}) r), \
                     ARRAY(SELECT u.d FROM {inner} u WHERE {link} ORDER BY u.id) {from}"
                )
            }
            3 | 4 => format!("SELECT t.id, {}, {} {from}", self.window(), self.window()),
            5 => format!(
                "SELECT {key}, sum(count(*)) OVER (ORDER BY {key}) + 1 {from} GROUP BY 1 \
                 ORDER BY rank() OVER (ORDER BY {key} DESC) {}",
                self.limit()
            ),
            6 => format!(
                "SELECT DISTINCT ON ({key}) t.id, 'x' {from} ORDER BY {key}, t.id DESC {}",
                self.limit()
            ),
            7 | 8 => {
                let operators =
                    ["UNION", "UNION ALL", "INTERSECT", "INTERSECT ALL", "EXCEPT", "EXCEPT ALL"];
                let other = format!("FROM {} u WHERE {}", self.table(), self.few("u"));
                format!(
                    "SELECT t.b % 3, t.f {from} {} (SELECT u.k % 3, u.f {other} ORDER BY u.id LIMIT 9) \
                     {} SELECT 0, NULL ORDER BY 1 DESC, 2 {}",
                    self.pick(&operators),
                    self.pick(&operators),
                    self.limit()
                )
            }
            _ => {
                let (all, depth) = self.pick(&[("ALL", "r.n + 1"), ("", "r.n + 1"), ("", "r.n")]);
                format!(
                    "WITH RECURSIVE r (id, n) AS (SELECT t.id, 0 {from} UNION {all} \
                     SELECT u.a, {depth} FROM r JOIN {} u ON u.id = r.id WHERE r.n < 4) SELECT * FROM r",
                    self.table()
                )
            }
        }
    }

    fn list(&mut self, order: &str) -> String {
        let order = format!("ORDER BY {order}, t.id");
        match self.random.random_range(0..9) {
            6 => "stddev(t.a), var_pop(DISTINCT t.d), regr_count(t.a, t.b), bit_xor(t.b)".to_owned(),
            7 => "percentile_cont(0.5) WITHIN GROUP (ORDER BY t.b), mode() WITHIN GROUP (ORDER BY t.s), \
                  percentile_disc(ARRAY[0.1, 0.9]) WITHIN GROUP (ORDER BY t.day DESC)".to_owned(),
            8 => "sum((t.b % 9)::real), avg(t.id * interval '1 day'), max(ARRAY[t.b])".to_owned(),
            0 => format!("array_agg(t.d {order})"),
            1 => format!("string_agg(t.s, t.code {order}) FILTER (WHERE t.id % 3 > 0)"),
            2 => "array_agg(DISTINCT t.b), string_agg(DISTINCT t.s, ',' ORDER BY t.s DESC)"
                .to_owned(),
            3 => format!("json_agg(t {order})::text"),
            4 => format!("jsonb_agg(t.day {order})"),
            _ => format!("json_object_agg(t.id, t.s {order})::text"),
        }
    }

    /// Orders by `id` wherever ties would change the result.
    fn window(&mut self) -> String {
        let partition = self.pick(&["", "PARTITION BY t.f", "PARTITION BY t.b % 2, t.f"]);
        let order = format!("{partition} ORDER BY {}", self.order("t").1);
        let aggregate = self.pick(&[
            "count(*)",
            "count(t.a)",
            "sum(t.a)",
            "avg(t.d)",
            "min(t.s)",
            "sum(t.a) FILTER (WHERE t.f)",
            "avg(t.b::float8)",
            "var_samp(t.a)",
        ]);
        let frames = [
            "2 PRECEDING AND 1 FOLLOWING",
            "UNBOUNDED PRECEDING AND 1 PRECEDING",
            "CURRENT ROW AND UNBOUNDED FOLLOWING",
            "2 FOLLOWING AND 3 FOLLOWING",
        ];
        let exclusion =
            self.pick(&["", "", "EXCLUDE CURRENT ROW", "EXCLUDE GROUP", "EXCLUDE TIES"]);
        let between = format!("BETWEEN {} {exclusion}", self.pick(&frames));
        let frame = format!("{order}, t.id ROWS {between}");
        let by_row = [
            "row_number()",
            "lag(t.s)",
            "lead(t.a, 2, -1)",
            "lag(t.day, t.b % 3)",
            "ntile(3)",
            "nth_value(t.s, 2)",
        ];
        match self.random.random_range(0..9) {
            5 => format!("{aggregate} OVER ({order} GROUPS {between})"),
            6 => {
                let key =
                    self.pick(&["t.a", "t.b DESC", "t.d NULLS FIRST", "t.b::real DESC NULLS LAST"]);
                format!("{aggregate} OVER ({partition} ORDER BY {key} RANGE {between})")
            }
            7 => format!("{aggregate} OVER (ORDER BY t.day RANGE '3 days' PRECEDING {exclusion})"),
            8 => format!("{} OVER ({frame})", self.pick(&["array_agg(t.b)", "jsonb_agg(t.s)"])),
            0 => format!(
                "{} OVER ({order})",
                self.pick(&["rank()", "dense_rank()", "percent_rank()", "cume_dist()", aggregate])
            ),
            1 => format!("{} OVER ({order}, t.id)", self.pick(&by_row)),
            2 => format!("{aggregate} OVER ({partition})"),
            3 => format!("{aggregate} OVER ({frame})"),
            _ => format!("{}(t.code) OVER ({frame})", self.pick(&["first_value", "last_value"])),
        }
    }
}
