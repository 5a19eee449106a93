//! Tests that schema changes and the introspection of one table do not depend on the other tables.

mod narrowing;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{Client, ClusterServer};

const TABLES_PER_SCHEMA: usize = 20;

/// A migration of one tenant, which leaves its schema as it was.
const CHANGES: &[&str] = &[
    "ALTER TABLE t7 ADD extra int",
    "CREATE INDEX extra ON t7 (extra)",
    "COMMENT ON COLUMN t7.extra IS 'extra'",
    "ALTER TABLE t7 RENAME extra TO more",
    "ALTER TABLE t7 DROP more",
    "CREATE TYPE mood AS ENUM ('ok')",
    "CREATE TABLE extra (id serial PRIMARY KEY, mood mood, parent int REFERENCES t7)",
    "CREATE VIEW seen AS TABLE extra",
    "GRANT SELECT ON extra TO PUBLIC",
    "BEGIN; ALTER TABLE extra ADD n int; INSERT INTO extra DEFAULT VALUES; COMMIT",
    "CREATE FUNCTION one() RETURNS int RETURN 1",
    "DROP FUNCTION one",
    "DROP TABLE extra CASCADE",
    "DROP TYPE mood",
    "CREATE SCHEMA extra",
    "DROP SCHEMA extra",
];

fn value(client: &mut Client, sql: &str) -> Result<String> {
    let rows = client.simple(sql).with_context(|| sql.to_owned())?.text();
    Ok(Vec::from_iter(rows.into_iter().flatten().map(Option::unwrap_or_default)).join(" "))
}

/// A cluster with one schema for each tenant, in a database of its own.
struct Tenants {
    _cluster: ClusterServer,
    /// One session on each gateway.
    clients: [Client; 2],
    n_schemas: usize,
}

impl Tenants {
    fn start() -> Result<Tenants> {
        let cluster = ClusterServer::start(3, 2)?;
        cluster.connect(1)?.simple("CREATE DATABASE app")?;
        let connect = |gateway| {
            let target = cortex_sql_tests::client::Target {
                database: "app".to_owned(),
                ..cluster.target(gateway)?
            };
            anyhow::Ok(Client::connect(&target)?)
        };
        let clients = [connect(1)?, connect(2)?];
        Ok(Tenants { _cluster: cluster, clients, n_schemas: 0 })
    }

    fn grow_to(&mut self, n_schemas: usize) -> Result<()> {
        for schema in std::mem::replace(&mut self.n_schemas, n_schemas)..n_schemas {
            let mut sql = format!("CREATE SCHEMA s{schema}; SET search_path = s{schema};");
            for table in 0..TABLES_PER_SCHEMA {
                sql += &format!(
                    "CREATE TABLE t{table} (id serial PRIMARY KEY, name text UNIQUE, parent int REFERENCES t{}); \
                     COMMENT ON COLUMN t{table}.name IS 'name';",
                    table / 2
                );
            }
            value(&mut self.clients[0], &sql)?;
        }
        self.clients.iter_mut().try_for_each(|it| value(it, "SET search_path = s1").map(drop))
    }

    fn queries(&mut self) -> Result<Vec<String>> {
        let oid = value(&mut self.clients[0], "SELECT 't7'::regclass::oid")?;
        let lines = include_str!("introspection.sql").lines().filter(|it| !it.starts_with("--"));
        Ok(lines.map(|it| it.replace("$s", "s1").replace("$t", "t7").replace("$o", &oid)).collect())
    }

    /// Returns how much a statement on the first gateway raises a metric of another.
    fn count(&mut self, sql: &str, (metric, gateway): (&str, usize)) -> Result<u64> {
        let metric = format!("SELECT value::bigint FROM cortex.metrics WHERE name = '{metric}'");
        let before: u64 = value(&mut self.clients[gateway], &metric)?.parse()?;
        value(&mut self.clients[0], sql)?;
        Ok(value(&mut self.clients[gateway], &metric)?.parse::<u64>()? - before)
    }

    fn rows_read(&mut self) -> Result<Vec<u64>> {
        self.queries()?
            .iter()
            .map(|it| self.count(it, ("cortexdb_catalog_rows_total", 0)))
            .collect()
    }
}

#[test]
fn other_schemas_add_no_work_to_changes_and_introspection() -> Result<()> {
    let mut tenants = Tenants::start()?;
    tenants.grow_to(5)?;
    let few = tenants.rows_read()?;
    tenants.grow_to(10)?;
    let mut failures = Vec::new();
    for ((sql, few), many) in tenants.queries()?.iter().zip(few).zip(tenants.rows_read()?) {
        // Each new schema is a row of pg_namespace.
        let n_scans = sql.matches("pg_namespace").count() as u64;
        if many > few + 5 * n_scans {
            failures.push(format!("{few} rows, and then {many}: {sql}"));
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    let catalog = "SELECT md5(string_agg(c::text, '' ORDER BY c::text)) FROM (SELECT oid, relname, relacl, relnatts FROM pg_class) c";
    for sql in CHANGES {
        ensure!(tenants.count(sql, ("cortexdb_catalog_loads_total", 1))? == 0, "{sql}");
        let [own, other] = tenants.clients.each_mut().map(|it| value(it, catalog));
        ensure!(own? == other?, "the gateways differ after {sql}");
    }
    Ok(())
}

#[test]
#[ignore = "benchmark"]
fn costs_with_ten_thousand_tables() -> Result<()> {
    let mut both = [Tenants::start()?, Tenants::start()?];
    both[0].grow_to(5)?;
    both[1].grow_to(500)?;
    let queries = [both[0].queries()?, both[1].queries()?];
    // Each round has the queries after a schema change, so they find no cached rows.
    let rounds =
        queries.map(|it| Vec::from_iter(CHANGES.iter().map(|it| (*it).to_owned()).chain(it)));
    let mut times = [0, 1].map(|_| vec![Vec::new(); rounds[0].len()]);
    for at in [0, 1].repeat(15) {
        for (sql, times) in rounds[at].iter().zip(&mut times[at]) {
            let begun = Instant::now();
            value(&mut both[at].clients[0], sql)?;
            times.push(begun.elapsed());
        }
    }
    let median = |mut times: Vec<Duration>| *times.select_nth_unstable(7).1;
    let [few, many] = times.map(|it| it.into_iter().map(median));
    for ((sql, few), many) in rounds[0].iter().zip(few).zip(many) {
        println!("{:5.2} {few:>9.2?} {many:>9.2?} {sql:.90}", many.div_duration_f64(few));
    }
    let [few, many] = both.each_mut().map(Tenants::rows_read);
    ensure!(few?.iter().zip(many?).all(|(few, many)| many <= few + 1000));
    Ok(())
}
