//! Generated PL/pgSQL functions must give the same values and errors inlined, interpreted and on
//! PostgreSQL.

use anyhow::{Result, ensure};
use cortex_sql_tests::{Client, CortexServer, postgres::Postgres};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::outcome;

struct Generator {
    random: StdRng,
    /// Whether only IF and RETURN are generated, so that the planner can inline the function.
    is_simple: bool,
    n_loops: u32,
}

impl Generator {
    fn pick<'a>(&mut self, choices: &[&'a str]) -> &'a str {
        choices[self.random.random_range(0..choices.len())]
    }

    fn value(&mut self, depth: u32) -> String {
        let leaves = ["a", "b", "a", "b", "x", "y", "list[b]"];
        let leaf = self.pick(&leaves[..if self.is_simple { 4 } else { 7 }]);
        if depth == 0 {
            return leaf.to_owned();
        }
        let (left, right) = (self.value(depth - 1), self.value(depth - 1));
        match self.random.random_range(0..9) {
            0 => format!("({left} + {right})"),
            1 => format!("({left} - {})", self.random.random_range(0..5)),
            2 => format!("({left} * {right} % 97)"),
            3 => format!("({left} / {leaf})"),
            4 => format!("coalesce({left}, {leaf})"),
            5 => format!("greatest({left}, {right})"),
            6 => format!("(CASE WHEN {} THEN {left} ELSE {right} END)", self.condition()),
            7 if !self.is_simple => format!("(SELECT max(n) FROM numbers WHERE n < {leaf})"),
            _ => left,
        }
    }

    fn condition(&mut self) -> String {
        let operator = self.pick(&["<", "=", ">=", "<>", "IS DISTINCT FROM"]);
        format!("{} {operator} {}", self.value(1), self.value(0))
    }

    fn statements(&mut self, depth: u32) -> String {
        (0..self.random.random_range(1..4)).map(|_| self.statement(depth)).collect()
    }

    fn body(&mut self, head: &str, depth: u32) -> String {
        self.n_loops += 1;
        let body = self.statements(depth - 1);
        self.n_loops -= 1;
        format!("{head} LOOP {body} END LOOP; ")
    }

    fn statement(&mut self, depth: u32) -> String {
        let (variable, value, condition) =
            (self.pick(&["x", "y"]), self.value(2), self.condition());
        let kind = self.random.random_range(0..if depth == 0 { 7 } else { 13 });
        match kind {
            _ if self.is_simple => format!("IF {condition} THEN RETURN {value}; END IF; "),
            0 | 1 => format!("{variable} := {value} % 1000; "),
            2 => format!("list := list || {value} % 1000; "),
            3 => format!("EXECUTE 'SELECT $1 + 1' INTO {variable} USING {value} % 1000; "),
            4 if self.n_loops > 0 => {
                format!("{} WHEN {condition}; ", self.pick(&["EXIT", "CONTINUE"]))
            }
            4 => format!("IF {condition} THEN RAISE SQLSTATE '22012'; END IF; "),
            5 => format!("INSERT INTO written VALUES ({value}); "),
            6 => format!(
                "SELECT n INTO {variable} FROM numbers WHERE n = a + b; IF NOT FOUND THEN y := 7; END IF; "
            ),
            7 => format!(
                "IF {condition} THEN {} ELSIF {} THEN {} ELSE RETURN {value}; END IF; ",
                self.statements(depth - 1),
                self.condition(),
                self.statements(depth - 1)
            ),
            8 => {
                let range = self.pick(&["1..3", "REVERSE 5..1 BY 2", "a..b"]);
                self.body(&format!("FOR i IN {range}"), depth)
            }
            9 => self.body(
                &format!("FOR {variable} IN SELECT n FROM numbers WHERE n > a ORDER BY n"),
                depth,
            ),
            10 => self.body(&format!("FOREACH {variable} IN ARRAY list[1:2]"), depth),
            _ => format!(
                "BEGIN {} EXCEPTION WHEN division_by_zero THEN {} END; ",
                self.statements(depth - 1),
                self.statements(depth - 1)
            ),
        }
    }

    fn function(&mut self) -> String {
        let statements = self.statements(2);
        match self.is_simple {
            true => format!("BEGIN {statements} RETURN {}; END", self.value(2)),
            false => format!(
                "DECLARE x int := 1; y int; list int[] := '{{2,3}}'; BEGIN {statements}
                 RETURN coalesce(x, -1) + 3 * coalesce(y, -1) + 5 * cardinality(list)
                     + (SELECT count(*) FROM written); END"
            ),
        }
    }
}

/// Calls the function with each pair of arguments, which are read from a table.
fn outcomes(client: &mut Client, options: &str, body: &str) -> Result<Vec<String>> {
    client.simple(&format!(
        "DELETE FROM written;
         CREATE OR REPLACE FUNCTION pg_temp.f(a int, b int) RETURNS int LANGUAGE plpgsql {options} AS $f$ {body} $f$"
    ))?;
    let call =
        |id| outcome(client, &format!("SELECT pg_temp.f(a, b) FROM arguments WHERE id = {id}"));
    Ok((1..=4).map(call).collect())
}

#[test]
fn generated_programs_agree_with_postgresql() -> Result<()> {
    let Some(postgres) = Postgres::find()? else { return Ok(()) };
    let server = CortexServer::start(2)?;
    let (mut theirs, mut ours) = (postgres.connect()?, server.connect()?);
    for client in [&mut theirs, &mut ours] {
        client.simple(
            "CREATE TEMP TABLE numbers (n int PRIMARY KEY); INSERT INTO numbers VALUES (1), (2), (4);
             CREATE TEMP TABLE written (n int);
             CREATE TEMP TABLE arguments (id int PRIMARY KEY, a int, b int);
             INSERT INTO arguments VALUES (1, 1, 3), (2, 0, 2), (3, -3, 0), (4, 2, NULL)",
        )?;
    }
    let n_programs = std::env::var("CORTEX_PROGRAMS").map_or(Ok(80), |it| it.parse())?;
    for seed in 0..n_programs {
        let is_simple = seed % 2 == 0;
        let body =
            Generator { random: StdRng::seed_from_u64(seed), is_simple, n_loops: 0 }.function();
        let expected = outcomes(&mut theirs, "VOLATILE", &body)?;
        for options in &["VOLATILE", "IMMUTABLE"][..1 + usize::from(is_simple)] {
            let found = outcomes(&mut ours, options, &body)?;
            ensure!(
                found == expected,
                "seed {seed}, {options}: {found:?} instead of {expected:?}\n{body}"
            );
        }
    }
    Ok(())
}
