//! Collations, text search objects and aggregates of users beside built-in names, roles and undrop.

use anyhow::{Result, ensure};
use cortex_sql_tests::CortexServer;

use crate::{large_objects::code, locks::value};

#[test]
fn name_with_its_schema_means_the_users_object() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut client = server.connect()?;
    client.simple(
        r#"CREATE AGGREGATE public.max(int) (sfunc = int4pl, stype = int);
           CREATE VIEW v AS SELECT public.max(n) AS own, max(n) FROM generate_series(1, 3) n;
           CREATE FUNCTION public.strpos(text, text) RETURNS int LANGUAGE sql AS 'SELECT 7';
           CREATE TEXT SEARCH CONFIGURATION english (COPY = simple);
           CREATE COLLATION "sv-x-icu" FROM "C""#,
    )?;
    let long = format!("CREATE COLLATION c (provider = icu, locale = 'de{}')", "-x".repeat(200));
    ensure!(client.simple(&long).is_err_and(|it| it.to_string().contains("at most 256 bytes")));
    ensure!(value(&mut client, "SELECT own || ' ' || max FROM v")? == "6 3");
    ensure!(value(&mut client, "SELECT public.strpos('a', 'a')")? == "7");
    ensure!(value(&mut client, "SELECT public.strpos('A'::citext, 'a'::citext)")? == "1");
    client.simple("SET search_path = public, pg_catalog")?;
    ensure!(value(&mut client, "SELECT to_tsvector('public.english', 'cats')")? == "'cats':1");
    for sql in ["SELECT to_tsvector('english', 'cats')", r#"SELECT 'a' COLLATE "sv-x-icu""#] {
        ensure!(code(&mut client, sql) == "0A000", "{sql}");
    }
    Ok(())
}

#[test]
fn only_the_owner_changes_an_object() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    client.simple(
        r#"CREATE ROLE ann NOSUPERUSER; CREATE SCHEMA closed; CREATE COLLATION closed.c FROM "C";
           CREATE COLLATION c FROM "C"; CREATE TEXT SEARCH CONFIGURATION words (COPY = simple);
           CREATE TEXT SEARCH CONFIGURATION closed.words (COPY = simple);
           CREATE AGGREGATE total(int) (sfunc = int4pl, stype = int);
           REVOKE EXECUTE ON FUNCTION total FROM PUBLIC; SET ROLE ann"#,
    )?;
    for sql in [
        "DROP COLLATION c",
        "ALTER COLLATION c OWNER TO ann",
        "COMMENT ON COLLATION c IS 'mine'",
        "CREATE COLLATION closed.d FROM c",
        "SELECT 'a' COLLATE closed.c",
        "SELECT to_tsvector('closed.words', 'a')",
        "ALTER TEXT SEARCH CONFIGURATION words DROP MAPPING FOR word",
        "DROP AGGREGATE total(int)",
        "SELECT total(1)",
    ] {
        ensure!(code(&mut client, sql) == "42501", "{sql}");
    }
    client.simple("RESET ROLE; ALTER COLLATION c OWNER TO ann")?;
    ensure!(code(&mut client, "DROP ROLE ann") == "2BP01");
    client.simple("DROP OWNED BY ann; DROP ROLE ann")?;
    ensure!(code(&mut client, "SELECT 'a' COLLATE c") == "42704");
    Ok(())
}

#[test]
fn operator_does_not_conflict_with_other_schema_changes() -> Result<()> {
    let server = CortexServer::start(1)?;
    let (mut client, mut other) = (server.connect()?, server.connect()?);
    client.simple("CREATE FUNCTION f(int, int) RETURNS int LANGUAGE sql RETURN $1 + $2")?;
    other.simple("BEGIN; CREATE TABLE t (a int)")?;
    client.simple("CREATE OPERATOR === (LEFTARG = int, RIGHTARG = int, FUNCTION = f)")?;
    other.simple("COMMIT")?;
    ensure!(value(&mut other, "SELECT 1 === 2")? == "3");
    Ok(())
}

#[test]
fn operator_on_a_type_without_usage_fails_with_42501() -> Result<()> {
    const CREATE: &str = "CREATE OPERATOR own.=== (LEFTARG = e, RIGHTARG = e, FUNCTION = same)";
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    client.simple(
        "CREATE TYPE e AS ENUM ('a'); REVOKE USAGE ON TYPE e FROM PUBLIC;
         CREATE FUNCTION same(e, e) RETURNS bool LANGUAGE sql RETURN $1 = $2;
         CREATE ROLE app; CREATE SCHEMA own AUTHORIZATION app; SET ROLE app",
    )?;
    assert_eq!(client.simple(CREATE).expect_err("no USAGE").code(), Some("42501"));
    client.simple("RESET ROLE; GRANT USAGE ON TYPE e TO app; SET ROLE app")?;
    client.simple(CREATE)?;
    Ok(())
}

#[test]
fn undrop_restores_the_collation_of_a_column() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut client = server.connect()?;
    for sql in [
        "CREATE COLLATION numbers (provider = icu, locale = 'und-u-kn')",
        "CREATE TABLE t (a text COLLATE numbers CHECK (a < 'a100')); INSERT INTO t VALUES ('a9')",
        "SET cortex.undrop_retention = '1h'",
        "DROP TABLE t",
        r#"DROP COLLATION numbers; CREATE COLLATION numbers FROM "C""#,
        "SELECT cortex.undrop('t')",
    ] {
        client.simple(sql)?;
    }
    let found = value(&mut client, "SELECT COLLATION FOR (a) FROM t WHERE a < 'a100'")?;
    ensure!(found == "numbers_restored", "{found}");
    Ok(())
}
