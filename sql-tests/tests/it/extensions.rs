//! Tests of CREATE, ALTER and DROP EXTENSION, whose extensions are built into the server.

use anyhow::Result;
use cortex_sql_tests::{
    CortexServer,
    client::{Client, ClientError, Target},
};

use crate::{
    clients::is_installed,
    dump::{dump, restore},
    large_objects::code,
    locks::value,
};

/// Runs each statement, which must fail with its SQLSTATE or succeed if that is empty.
fn expect_codes(client: &mut Client, cases: &[(&str, &str)]) {
    for (sql, expected) in cases {
        match *expected {
            "" => drop(client.simple(sql).expect(sql)),
            _ => assert_eq!(code(client, sql), *expected, "{sql}"),
        }
    }
}

#[test]
fn a_schema_or_version_without_effect_is_reported() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    client.simple("CREATE SCHEMA extensions")?;
    let cases: [(&str, &[&str]); 6] = [
        ("hstore WITH SCHEMA public VERSION '1.8' CASCADE", &[]),
        ("citext SCHEMA extensions", &[r#""citext" is in schema "public", not "extensions""#]),
        ("ltree VERSION '1.1'", &[r#""ltree" has version "1.2", not "1.1""#]),
        (
            r#"cube VERSION "9" SCHEMA "Absent""#,
            &[
                r#""cube" is in schema "public", not "Absent""#,
                r#""cube" has version "1.5", not "9""#,
            ],
        ),
        (
            "IF NOT EXISTS vector WITH SCHEMA extensions",
            &[
                r#""vector" already exists, skipping"#,
                r#""vector" is in schema "public", not "extensions""#,
            ],
        ),
        (
            "IF NOT EXISTS plpgsql WITH SCHEMA pg_catalog",
            &[r#""plpgsql" already exists, skipping"#],
        ),
    ];
    for (rest, notices) in cases {
        client.notices.clear();
        assert_eq!(client.simple(&format!("CREATE EXTENSION {rest}"))?.tag, "CREATE EXTENSION");
        let notices: Vec<_> = notices.iter().map(|it| format!("extension {it}")).collect();
        assert_eq!(client.notices, notices, "{rest}");
    }
    Ok(())
}

#[test]
fn options_do_not_replace_the_privilege_to_create() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    client.simple("CREATE ROLE app; SET ROLE app")?;
    let error = client.simple("CREATE EXTENSION hstore SCHEMA public").err();
    assert_eq!(error.as_ref().and_then(ClientError::code), Some("42501"));
    client.simple("CREATE EXTENSION IF NOT EXISTS hstore SCHEMA public")?;
    Ok(())
}

#[test]
fn an_extension_keeps_its_schema_and_members() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    for change in ["SET SCHEMA public", "ADD TABLE t", "DROP FUNCTION f(int)"] {
        let error = client.simple(&format!("ALTER EXTENSION vector {change}")).err();
        assert_eq!(error.as_ref().and_then(ClientError::code), Some("0A000"), "{change}");
    }
    Ok(())
}

#[test]
fn the_catalogs_agree_on_which_extensions_are_installed() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    let mut names = |sql: &str| -> Result<Vec<String>> {
        Ok(client.simple(sql)?.text().into_iter().flatten().flatten().collect())
    };
    let listed = "SELECT extname FROM pg_extension ORDER BY 1";
    let installed =
        "SELECT name FROM pg_available_extensions WHERE installed_version IS NOT NULL ORDER BY 1";
    assert_eq!(names(listed)?, ["cortex", "plpgsql", "vector"]);
    assert_eq!(names(installed)?, ["cortex", "plpgsql", "vector"]);
    let available = names("SELECT name FROM pg_available_extensions ORDER BY 1")?;
    for name in &available {
        names(&format!(r#"CREATE EXTENSION IF NOT EXISTS "{name}""#))?;
    }
    assert_eq!(names(listed)?, available);
    assert_eq!(names(installed)?, available);
    Ok(())
}

#[test]
fn each_extension_is_listed_in_its_schema() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    client.simple("CREATE EXTENSION hstore")?;
    let listed = "SELECT concat_ws(' ', extname, extnamespace::regnamespace, extrelocatable)
        FROM pg_extension ORDER BY extname";
    let rows: Vec<_> = client.simple(listed)?.text().into_iter().flatten().flatten().collect();
    let expected =
        ["cortex cortex f", "hstore public t", "plpgsql pg_catalog f", "vector public t"];
    assert_eq!(rows, expected);
    Ok(())
}

#[test]
fn an_extension_is_dropped_only_after_its_dependents() -> Result<()> {
    let server = CortexServer::start(1)?;
    let cases = [
        ("CREATE EXTENSION bloom; CREATE EXTENSION ltree", ""),
        ("CREATE EXTENSION earthdistance CASCADE", ""),
        ("CREATE TABLE t (id int, v halfvec(2), q lquery); CREATE INDEX ON t USING bloom (id)", ""),
        ("DROP EXTENSION vector", "2BP01"),
        ("DROP EXTENSION ltree", "2BP01"),
        ("DROP EXTENSION bloom", "2BP01"),
        ("DROP EXTENSION cube", "2BP01"),
        ("DROP TABLE t", ""),
        ("DROP EXTENSION vector, ltree, bloom, cube, earthdistance", ""),
        ("DROP EXTENSION cube", "42704"),
        ("DROP EXTENSION plpgsql", "0A000"),
        ("DROP EXTENSION cortex", "0A000"),
        ("SELECT '[1]'::vector", ""),
    ];
    expect_codes(&mut server.connect()?, &cases);
    Ok(())
}

#[test]
fn a_comment_needs_the_privilege_to_create_and_a_drop_needs_the_owner() -> Result<()> {
    let server = CortexServer::start(1)?;
    server.connect()?.simple("CREATE ROLE owner; CREATE ROLE maker; CREATE ROLE reader")?;
    server.connect()?.simple("CREATE DATABASE b OWNER owner")?;
    let cases = [
        ("CREATE EXTENSION hstore; GRANT CREATE ON DATABASE b TO maker", ""),
        ("SET ROLE reader", ""),
        ("COMMENT ON EXTENSION hstore IS 'pairs'", "42501"),
        ("DROP EXTENSION IF EXISTS absent, citext", ""),
        ("DROP EXTENSION IF EXISTS absent, hstore", "42501"),
        ("DROP EXTENSION vector", "42501"),
        ("SET ROLE maker", ""),
        ("COMMENT ON EXTENSION hstore IS 'pairs'", ""),
        ("DROP EXTENSION hstore", "42501"),
        ("SET ROLE owner", ""),
        ("DROP EXTENSION hstore", ""),
    ];
    let target = Target { database: "b".into(), ..server.target.clone() };
    expect_codes(&mut Client::connect(&target)?, &cases);
    Ok(())
}

#[test]
fn the_owner_of_a_database_restores_a_dump_over_its_contents() -> Result<()> {
    if !is_installed("pg_dump") {
        return Ok(());
    }
    let server = CortexServer::start(1)?;
    server.connect()?.simple("CREATE USER app")?;
    server.connect()?.simple("CREATE DATABASE b OWNER app")?;
    let target = Target { user: "app".into(), database: "b".into(), ..server.target.clone() };
    let mut client = Client::connect(&target)?;
    client.simple(
        "CREATE EXTENSION vector; CREATE EXTENSION citext; CREATE EXTENSION earthdistance CASCADE;
         CREATE TABLE t (name citext PRIMARY KEY, body text, v vector(2));
         CREATE INDEX ON t USING bm25 (body) WITH (text_config = 'simple');
         INSERT INTO t VALUES ('Ann', 'text', '[1,2]')",
    )?;
    for options in [&["--clean"][..], &["--clean", "--if-exists"]] {
        let saved = dump(&target, options)?;
        client.simple("DELETE FROM t")?;
        restore(&target, &saved)?;
        assert_eq!(value(&mut client, "SELECT v FROM t WHERE name = 'ann'")?, "[1,2]");
    }
    Ok(())
}

#[test]
fn a_database_without_the_schema_public_is_dumped() -> Result<()> {
    if !is_installed("pg_dump") {
        return Ok(());
    }
    let changes = [
        "DROP SCHEMA public; CREATE SCHEMA app",
        "ALTER SCHEMA public RENAME TO app",
        "ALTER SCHEMA public RENAME TO app; CREATE SCHEMA public",
    ];
    for (change, is_first) in changes.into_iter().flat_map(|it| [(it, true), (it, false)]) {
        let (server, copy) = (CortexServer::start(1)?, CortexServer::start(1)?);
        let mut target = server.target.clone();
        if !is_first {
            server.connect()?.simple("CREATE DATABASE b")?;
            target.database = "b".into();
        }
        Client::connect(&target)?.simple(&format!(
            "{change}; CREATE EXTENSION citext;
             CREATE TABLE app.t (name citext PRIMARY KEY, v vector(2));
             CREATE INDEX ON app.t USING hnsw (v vector_cosine_ops);
             INSERT INTO app.t VALUES ('Ann', '[1,2]')"
        ))?;
        restore(&copy.target, &dump(&target, &[])?)?;
        let found = value(&mut copy.connect()?, "SELECT v FROM app.t WHERE name = 'ann'")?;
        assert_eq!(found, "[1,2]", "{change}");
    }
    Ok(())
}
