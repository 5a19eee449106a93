//! Tests that a session reuses the plans of repeated SQL strings, but never after their meaning has
//! changed.

use anyhow::{Result, ensure};
use cortex_sql_tests::client::{Client, Parameter};

use super::Database;

/// int4, int8, text
const INT4: u32 = 23;
const INT8: u32 = 20;
const TEXT: u32 = 25;

fn start() -> Result<(Database, Client)> {
    let database = Database::start(2)?;
    let mut client = database.connect()?;
    client.simple("CREATE TABLE t (id int PRIMARY KEY, v text, at timestamptz)")?;
    client.simple("INSERT INTO t VALUES (1, 'one', '2026-01-01 12:00Z'), (2, 'two', NULL)")?;
    Ok((database, client))
}

/// The first row, in PostgreSQL' way of printing rows.
fn first(client: &mut Client, sql: &str, oid: u32, value: &str) -> Result<String> {
    let parameter = Parameter { oid, ..Parameter::text(Some(value)) };
    let rows = client.extended_with(sql, &[parameter], false)?.text();
    let row = rows.into_iter().next().unwrap_or_default();
    Ok(row.into_iter().map(|it| it.unwrap_or("-".to_owned())).collect::<Vec<_>>().join("|"))
}

#[test]
fn repeated_query_is_not_planned_again() -> Result<()> {
    let (database, mut client) = start()?;
    client.simple("CREATE KEYSPACE kv; PUT 'a' 'b'")?;
    for (sql, value, answer) in [
        ("SELECT v FROM t WHERE id = $1", "2", "two"),
        (r#"SELECT "t"."v" FROM "t" WHERE "t"."id" = $1;"#, "1", "one"),
        ("UPDATE t SET v = upper(v) WHERE id = $1 RETURNING v", "1", "ONE"),
        (
            "INSERT INTO t (id) VALUES ($1) ON CONFLICT (id) DO UPDATE SET v = t.v RETURNING v",
            "1",
            "ONE",
        ),
        ("SELECT id FROM t WHERE id >= $1 ORDER BY id LIMIT 1", "2", "2"),
        ("GET $1", "a", "b"),
    ] {
        let before = database.counters.reused_plans();
        for _ in 0..3 {
            let found = first(&mut client, sql, 0, value)?;
            ensure!(found == answer, "{sql}: {found}");
        }
        let reused = database.counters.reused_plans() - before;
        ensure!(reused == 2, "{sql}: {reused} times");
    }
    Ok(())
}

#[test]
fn a_prepared_statement_is_planned_once_after_a_schema_change() -> Result<()> {
    let (database, mut client) = start()?;
    client.prepare("read", "SELECT v FROM t WHERE id = 1", &[])?;
    for (change, answer) in [
        ("CREATE TABLE other (id int)", "one"),
        ("ALTER TABLE t DROP v, ADD v text DEFAULT 'new'", "new"),
    ] {
        client.simple(change)?;
        let before = database.counters.reused_plans();
        for _ in 0..4 {
            let rows = client.prepared("read", &[], false)?.text();
            ensure!(rows == [[Some(answer.to_owned())]], "{change}: {rows:?}");
        }
        let reused = database.counters.reused_plans() - before;
        ensure!(reused == 3, "{change}: {reused} times");
    }
    Ok(())
}

#[test]
fn cached_plans_see_changes() -> Result<()> {
    let (_database, mut client) = start()?;
    let sql = "SELECT * FROM t WHERE id = $1";
    ensure!(first(&mut client, sql, 0, "1")? == "1|one|2026-01-01 12:00:00+00");
    client.simple("SET TimeZone = 'Asia/Tokyo'")?;
    ensure!(first(&mut client, sql, 0, "1")? == "1|one|2026-01-01 21:00:00+09");
    client.simple("ALTER TABLE t DROP COLUMN at")?;
    ensure!(first(&mut client, sql, 0, "1")? == "1|one");
    // Within a transaction that changes the schema, and after its rollback.
    client.simple("BEGIN; ALTER TABLE t ADD COLUMN n int DEFAULT 7")?;
    ensure!(first(&mut client, sql, 0, "1")? == "1|one|7");
    client.simple("ROLLBACK")?;
    ensure!(first(&mut client, sql, 0, "1")? == "1|one");
    client.simple(
        "CREATE SCHEMA s; CREATE TABLE s.t (id int PRIMARY KEY); INSERT INTO s.t VALUES (1)",
    )?;
    client.simple("SET search_path = s, public")?;
    ensure!(first(&mut client, sql, 0, "1")? == "1");
    client.simple("BEGIN; SET LOCAL search_path = public")?;
    ensure!(first(&mut client, sql, 0, "1")? == "1|one");
    client.simple("COMMIT")?;
    ensure!(first(&mut client, sql, 0, "1")? == "1");
    client.simple("DROP TABLE s.t")?;
    ensure!(first(&mut client, sql, 0, "1")? == "1|one");
    client.simple("DROP TABLE t")?;
    ensure!(first(&mut client, sql, 0, "1").is_err());
    Ok(())
}

#[test]
fn types_and_moments_are_part_of_a_statement() -> Result<()> {
    let (_database, mut client) = start()?;
    let sql = "SELECT pg_typeof($1) FROM t WHERE id = 1";
    for (oid, name) in [(INT4, "integer"), (INT8, "bigint"), (TEXT, "text"), (INT4, "integer")] {
        let found = first(&mut client, sql, oid, "5")?;
        ensure!(found == name, "{found} for {name}");
    }
    let now = "SELECT 'now'::timestamptz FROM t WHERE id = $1";
    let earlier = first(&mut client, now, 0, "1")?;
    ensure!(first(&mut client, now, 0, "1")? != earlier, "time stands still");
    // A setting decides whether the statement is SQL or CortexQL.
    client.simple("CREATE KEYSPACE kv; PUT 'a' 'b'")?;
    ensure!(first(&mut client, "GET $1", 0, "a")? == "b");
    client.simple("SET cortex.language = 'sql'")?;
    ensure!(first(&mut client, "GET $1", 0, "a").is_err());
    Ok(())
}

/// Tools ask the catalogs for one table after the other, with the names in the text.
#[test]
fn catalogs_are_read_with_the_constants_of_each_text() -> Result<()> {
    let (database, mut client) = start()?;
    client.simple("CREATE TABLE u (id int PRIMARY KEY, w int, x int)")?;
    let mut ask = |table: &str, least: i32, kind: &str| -> Result<String> {
        let sql = format!(
            "SELECT string_agg(attname, ',' ORDER BY attnum), 'of {table}', min(CASE relkind WHEN '{kind}' THEN 'table' END) \
             FROM pg_attribute JOIN pg_class c ON c.oid = attrelid WHERE relname = '{table}' AND attnum > {least}"
        );
        let row = client.simple(&sql)?.text().into_iter().next().unwrap_or_default();
        Ok(row.into_iter().map(|it| it.unwrap_or("-".to_owned())).collect::<Vec<_>>().join("|"))
    };
    for round in 0..2 {
        ensure!(ask("t", 0, "r")? == "id,v,at|of t|table");
        ensure!(ask("u", 0, "r")? == "id,w,x|of u|table");
        ensure!(ask("t", 0, "r")? == "id,v,at|of t|table");
        ensure!(ask("t", 1, "r")? == "v,at|of t|table");
        ensure!(ask("u", 2, "v")? == "x|of u|-");
        ensure!(ask("it''s", 2, "v")? == "-|of it's|-", "round {round}");
    }
    let before = database.counters.reused_plans();
    ensure!(ask("u", 1, "r")? == "w,x|of u|table");
    ensure!(database.counters.reused_plans() == before + 1, "it was planned again");

    // Object names and the current time are resolved separately for each SQL string.
    for (name, found) in [("t", "t"), ("u", "u"), ("t", "t")] {
        let sql = format!("SELECT relname FROM pg_class WHERE oid = '{name}'::regclass");
        ensure!(client.simple(&sql)?.text() == [[Some(found.to_owned())]]);
    }
    let missing = "SELECT relname FROM pg_class WHERE oid = 'missing'::regclass";
    ensure!(client.simple(missing).is_err());
    let now = "SELECT 'now'::timestamptz FROM pg_class WHERE relname = 't'";
    let earlier = client.simple(now)?.text();
    ensure!(client.simple(now)?.text() != earlier && client.simple(now)?.text() != earlier);
    let clock = "SELECT now() FROM pg_class WHERE relname = 't'";
    let earlier = client.simple(clock)?.text();
    ensure!(client.simple(clock)?.text() != earlier && client.simple(clock)?.text() != earlier);

    // A new table is visible immediately.
    client.simple("CREATE TABLE later (id int)")?;
    let sql = "SELECT count(*) FROM pg_class WHERE relname = 'later'";
    ensure!(client.simple(sql)?.text() == [[Some("1".to_owned())]]);
    ensure!(client.simple(sql)?.text() == [[Some("1".to_owned())]]);
    client.simple("DROP TABLE later")?;
    ensure!(client.simple(sql)?.text() == [[Some("0".to_owned())]]);
    Ok(())
}

#[test]
fn simple_queries_by_key_share_a_plan() -> Result<()> {
    let (database, mut client) = start()?;
    client.simple(
        "CREATE EXTENSION IF NOT EXISTS vector;
         CREATE TABLE w (id int8 PRIMARY KEY, n numeric(8, 2), s varchar(9), e vector(2));
         CREATE INDEX ON w USING hnsw (e vector_l2_ops)",
    )?;
    for form in [
        "SELECT v FROM t WHERE id = #",
        "INSERT INTO w VALUES (#, #.5, 's#', '[#,1]')",
        "UPDATE w SET n = n + -#, s = '#' WHERE id = #",
        "SELECT s FROM w WHERE id >= # ORDER BY id LIMIT 2",
        "SELECT id FROM w WHERE id > # AND e <-> '[#,0]' < 9 ORDER BY e <-> '[#,0]' LIMIT 2",
        "DELETE FROM w WHERE id = #",
    ] {
        let before = database.counters.reused_plans();
        for n in 1..=5 {
            client.simple(&form.replace('#', &n.to_string()))?;
        }
        let reused = database.counters.reused_plans() - before;
        ensure!(reused == 3, "{form}: {reused} times");
    }
    for (form, expected) in [
        ("SELECT v FROM t WHERE id = ANY ('{#, 7}')", 3),
        ("SELECT max(id) FROM t", 4),
        ("SELECT v FROM t ORDER BY id LIMIT 2", 4),
    ] {
        let before = database.counters.reused_plans();
        for n in 1..=5 {
            client.simple(&form.replace('#', &n.to_string()))?;
        }
        let reused = database.counters.reused_plans() - before;
        ensure!(reused == expected, "{form}: {reused} times");
    }
    Ok(())
}
