//! Tests `cortex.partial_commits`.

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{Client, patience::await_value};

use super::{
    Database,
    faulty::Fault::{LoseAnswer, Refuse},
};

const KEYS: &str = "SELECT count(keys) FROM cortex.partial_commits";
const METRIC: &str =
    "SELECT sum(value) FROM cortex.metrics WHERE name = 'cortexdb_partial_commits'";

fn expect_error(client: &mut Client, sql: &str, code: &str) -> Result<()> {
    let result = client.simple(sql);
    ensure!(result.as_ref().err().and_then(|it| it.code()) == Some(code), "{sql}: {result:?}");
    Ok(())
}

/// Creates a table with 100 rows on two shards.
fn start() -> Result<(Database, Client)> {
    let database = Database::start(2)?;
    let mut client = database.connect()?;
    client.simple(
        "CREATE TABLE t (id int, tag text, v int, PRIMARY KEY (id, tag)) \
         WITH (shard_by = 'hash(id)'); \
         INSERT INTO t SELECT g, 'a', 0 FROM generate_series(1, 100) g",
    )?;
    Ok((database, client))
}

#[test]
fn partial_commit_is_listed_with_the_keys_of_all_shards_until_it_is_cleared() -> Result<()> {
    let (database, mut client) = start()?;
    database.faults.plan([(1, LoseAnswer), (4, Refuse), (6, Refuse)]);
    expect_error(&mut client, "UPDATE t SET v = 0", "40003")?;
    expect_error(&mut client, "CREATE TABLE u WITH (shard_by = 'hash(id)') AS TABLE t", "58000")?;
    expect_error(&mut client, "UPDATE t SET v = 1 WHERE id <= 10", "CX001")?;
    // The background audit finds it.
    await_value(&mut client, METRIC, "1")?;
    let matching = "SELECT count(*) FROM t, cortex.partial_commits \
        WHERE format('(id, tag)=(%s, a)', id) = ANY (keys) AND is_committed = (v = 1) \
        AND has_all_keys AND table_name = 't' AND database_name = current_database()";
    await_value(&mut client, matching, "10")?;
    await_value(
        &mut client,
        "SELECT count(*) FROM cortex.problems WHERE kind = 'partial_commit'",
        "1",
    )?;
    client.simple("DROP TABLE t")?;
    let ids = client.simple("SELECT transaction_id FROM cortex.partial_commits LIMIT 1")?.text();
    let id: String = ids.into_iter().flatten().flatten().collect();
    let clear = format!("SELECT cortex.clear_partial_commit({id})");
    client.simple(&clear)?;
    expect_error(&mut client, &clear, "42704")?;
    await_value(&mut client, KEYS, "0")
}

#[test]
fn keys_of_a_partial_commit_are_limited_and_need_select() -> Result<()> {
    let (database, mut client) = start()?;
    database.faults.plan([(2, Refuse)]);
    expect_error(&mut client, "DELETE FROM t", "CX001")?;
    let sizes = "SELECT concat_ws(' ', sum(writes), sum(cardinality(keys)), bool_or(has_all_keys)) \
                 FROM cortex.partial_commits";
    await_value(&mut client, sizes, "100 32 f")?;
    client.simple("CREATE ROLE watcher; SET ROLE watcher")?;
    expect_error(&mut client, KEYS, "42501")?;
    for (change, n_shown) in [
        ("GRANT pg_monitor TO watcher", "0"),
        ("GRANT SELECT ON t TO watcher", "2"),
        ("ALTER TABLE t ENABLE ROW LEVEL SECURITY", "0"),
    ] {
        client.simple(&format!("RESET ROLE; {change}; SET ROLE watcher"))?;
        await_value(&mut client, KEYS, n_shown)?;
    }
    expect_error(&mut client, "SELECT cortex.clear_partial_commit(1)", "42501")
}

#[test]
fn failed_commit_with_schema_changes_is_partial_only_if_rows_stay() -> Result<()> {
    let (database, mut client) = start()?;
    database.faults.plan([(2, Refuse)]);
    let refill = "TRUNCATE t; INSERT INTO t SELECT g, 'b', 0 FROM generate_series(1, 30) g";
    expect_error(&mut client, refill, "58000")?;
    await_value(&mut client, "SELECT count(*) FROM t", "100")?;
    database.faults.plan([(2, Refuse)]);
    expect_error(&mut client, "COMMENT ON TABLE t IS 'new'; UPDATE t SET v = 1", "CX001")?;
    let listed = "SELECT count(*) FROM cortex.partial_commits WHERE has_schema_changes";
    await_value(&mut client, listed, "2")
}

#[test]
fn altered_table_fits_the_rows_of_a_partial_commit() -> Result<()> {
    const ADD: &str = "ALTER TABLE t ADD c text NOT NULL DEFAULT ''; UPDATE t SET v = 1, c = 'new'";
    const SOME: &str = "SELECT count(*) BETWEEN 1 AND 99 FROM t WHERE";
    const INVALID: &str = "SELECT NOT convalidated FROM pg_constraint WHERE conname = 'k'";
    const CHILD: &str = "CREATE TABLE u (id int, tag text, CONSTRAINT k FOREIGN KEY (id, tag) \
        REFERENCES t ON DELETE SET NULL (tag)) WITH (shard_by = 'hash(id)'); \
        INSERT INTO u SELECT id, tag FROM t";
    let has_new = &*format!("{SOME} t::text LIKE '%1,new%'");
    let cases: &[(&str, &str, &str)] = &[
        ("", ADD, has_new),
        ("", &format!("{ADD}; ALTER TABLE t ALTER v TYPE bigint"), has_new),
        ("", &format!("{ADD}; DROP TABLE t"), has_new),
        (
            "",
            "CREATE TYPE e AS ENUM ('new'); ALTER TABLE t ADD c e; UPDATE t SET v = 1, c = 'new'",
            has_new,
        ),
        (
            "",
            &format!("BEGIN; SAVEPOINT s; {ADD}; ROLLBACK TO s; UPDATE t SET v = 1; COMMIT"),
            &format!("{SOME} t::text LIKE '%,1)'"),
        ),
        ("CREATE INDEX i ON t (v)", "DROP INDEX i; UPDATE t SET v = 1", &format!("{SOME} v = 1")),
        (
            "CREATE INDEX i ON t (v) WHERE v = 1",
            "REINDEX TABLE t; UPDATE t SET v = 1",
            &format!("{SOME} v = 1"),
        ),
        (
            "CREATE INDEX i ON t (v)",
            "UPDATE t SET v = 1; DROP INDEX i",
            "SELECT to_regclass('i') IS NOT NULL",
        ),
        (
            "ALTER TABLE t ALTER v SET NOT NULL",
            "ALTER TABLE t ALTER v DROP NOT NULL; UPDATE t SET v = NULL",
            &format!("{SOME} v IS NULL"),
        ),
        (
            "ALTER TABLE t ADD n numeric(2)",
            "ALTER TABLE t ALTER n TYPE numeric; UPDATE t SET n = 1000.5",
            "SELECT max(n) = 1000.5 FROM t",
        ),
        (
            "ALTER TABLE t ADD CONSTRAINT k CHECK (v = 0)",
            "ALTER TABLE t DROP CONSTRAINT k; UPDATE t SET v = 1",
            INVALID,
        ),
        (
            "ALTER TABLE t ADD CONSTRAINT q UNIQUE (id); \
             CREATE TABLE u (id int CONSTRAINT k REFERENCES t (id)) WITH (shard_by = 'hash(id)')",
            "ALTER TABLE t DROP CONSTRAINT q CASCADE; UPDATE t SET v = 1",
            "SELECT count(*) = 0 FROM pg_constraint WHERE conname IN ('k', 'q')",
        ),
        (
            &format!("{CHILD}; ALTER TABLE u ADD o text, ADD FOREIGN KEY (id, o) REFERENCES t"),
            "ALTER TABLE u DROP CONSTRAINT k; DELETE FROM t",
            INVALID,
        ),
        (
            &format!("{CHILD}; CREATE INDEX i ON u (tag)"),
            "REINDEX TABLE u; INSERT INTO t SELECT id, 'b', 0 FROM t",
            "SELECT to_regclass('i') IS NOT NULL",
        ),
        (
            "ALTER TABLE t ADD g int GENERATED ALWAYS AS (v) STORED",
            "ALTER TABLE t ALTER g DROP EXPRESSION; UPDATE t SET g = 7",
            "SELECT attgenerated = '' AND NOT atthasdef FROM pg_attribute WHERE attname = 'g'",
        ),
        (
            "CREATE DOMAIN d int CONSTRAINT k CHECK (VALUE = 0) CHECK (VALUE < 9); \
             ALTER TABLE t ADD g d",
            "ALTER DOMAIN d DROP CONSTRAINT k; UPDATE t SET g = 7",
            "SELECT atttypid = 'int'::regtype FROM pg_attribute WHERE attname = 'g'",
        ),
        (
            "CREATE TYPE e AS ENUM ('old')",
            "ALTER TYPE e RENAME VALUE 'old' TO 'new'; ALTER TABLE t ADD c e; \
             UPDATE t SET v = 1, c = 'new'",
            &format!(
                "{has_new} AND 'new' IN (SELECT enumlabel FROM pg_enum, pg_attribute \
                 WHERE atttypid = enumtypid)"
            ),
        ),
        (
            "CREATE DOMAIN d varchar(2); ALTER TABLE t ADD g d",
            "ALTER TABLE t ALTER g TYPE text; UPDATE t SET g = 'long'",
            "SELECT atttypid <> 'd'::regtype FROM pg_attribute WHERE attname = 'g'",
        ),
        (
            "CREATE DOMAIN d int CONSTRAINT k CHECK (VALUE = 0); ALTER TABLE t ADD g d",
            "ALTER DOMAIN d DROP CONSTRAINT k; UPDATE t SET g = 7; \
             ALTER DOMAIN d ADD CHECK (VALUE = 0) NOT VALID; DELETE FROM t WHERE id = 1",
            "SELECT atttypid <> 'd'::regtype FROM pg_attribute WHERE attname = 'g'",
        ),
        (
            "CREATE TYPE r AS (a int)",
            "ALTER TYPE r ADD ATTRIBUTE b text; ALTER TABLE t ADD c r; UPDATE t SET c = '(1,new)'",
            &format!("{has_new} AND 'r'::regtype NOT IN (SELECT atttypid FROM pg_attribute)"),
        ),
        (CHILD, "ALTER TABLE u DROP CONSTRAINT k; DELETE FROM t", INVALID),
        (
            CHILD,
            "ALTER TABLE u ADD c bigint; DELETE FROM t",
            "SELECT count(tag) BETWEEN 1 AND 99 FROM u",
        ),
    ];
    for (before, migration, query) in cases {
        let (database, mut client) = start()?;
        client.simple(&format!("{before}; SELECT 1"))?;
        database.faults.plan([(2, Refuse)]);
        expect_error(&mut client, migration, "CX001")?;
        await_value(&mut client, query, "t").context(migration.to_string())?;
        let retry = "ALTER TABLE t ADD c int; UPDATE t SET c = 2, v = 0";
        client.simple(retry).context(migration.to_string())?;
        await_value(&mut client, "SELECT bool_and(c = 2) FROM t", "t")?;
    }
    Ok(())
}

#[test]
fn partial_commit_keeps_the_types_with_which_its_rows_were_written() -> Result<()> {
    const ENUM: &str = "CREATE TYPE e AS ENUM ('old')";
    const RENAME: &str = "ALTER TYPE e RENAME VALUE 'old' TO 'new'";
    const REWRITE: &str = "ALTER TABLE t ALTER v TYPE bigint";
    let nested = &*format!("{ENUM}; CREATE TYPE r AS (a e)");
    for (before, change, ty, value, after) in [
        (ENUM, RENAME, "e", "new", REWRITE),
        (ENUM, RENAME, "e[]", "{new}", "ALTER TYPE e RENAME VALUE 'new' TO 'newer'"),
        ("", ENUM, "e", "old", RENAME),
        ("", "CREATE SCHEMA s; CREATE TYPE s.e AS ENUM ('a')", "s.e", "a", "DROP SCHEMA s CASCADE"),
        (nested, RENAME, "r", "(new)", "DROP TABLE t"),
        ("", nested, "r", "(old)", REWRITE),
        ("CREATE TYPE r AS (a int)", "ALTER TYPE r ADD ATTRIBUTE b text", "r", "(1,x)", REWRITE),
        ("CREATE TABLE r (a int)", "ALTER TABLE r ADD b text", "r", "(1,x)", ""),
        ("", "CREATE TABLE r (a int)", "r", "(1)", ""),
    ] {
        let (database, mut client) = start()?;
        client.simple(&format!("{before}; SELECT 1"))?;
        database.faults.plan([(2, Refuse)]);
        let sql =
            format!("{change}; ALTER TABLE t ADD c {ty}; UPDATE t SET c = '{value}'; {after}");
        expect_error(&mut client, &sql, "CX001")?;
        let added = "FROM pg_attribute WHERE attrelid = 't'::regclass AND attnum = 4";
        await_value(&mut client, &format!("SELECT count(*) {added}"), "1")?;
        let equal = format!(
            "SELECT format('SELECT count(*) BETWEEN 1 AND 99 FROM t WHERE %I = %L::%s', \
             attname, '{value}', atttypid::regtype) {added}"
        );
        let equal = crate::locks::value(&mut client, &equal)?;
        await_value(&mut client, &equal, "t").context(sql)?;
        await_value(&mut client, "SELECT count(*) = count(DISTINCT oid) FROM pg_class", "t")?;
    }
    Ok(())
}
