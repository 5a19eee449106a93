//! Tests of multiple databases, and of the temporary tables that a killed gateway leaves behind.

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{Client, CortexServer, client::Target};

fn in_database(server: &CortexServer, name: &str) -> Result<Client> {
    let target = Target { database: name.to_owned(), ..server.target.clone() };
    Client::connect(&target).with_context(|| format!("database {name}"))
}

fn value(client: &mut Client, sql: &str) -> Result<String> {
    let reply = client.simple(sql)?;
    let first = reply.text().into_iter().flatten().next().flatten();
    first.with_context(|| format!("no value: {sql}"))
}

#[test]
fn databases_see_nothing_of_each_other() -> Result<()> {
    let server = CortexServer::start(3)?;
    let mut first = server.connect()?;
    first.simple("CREATE DATABASE other")?;
    let mut other = in_database(&server, "other")?;
    for (client, n_rows) in [(&mut first, 10), (&mut other, 300)] {
        client.simple("CREATE TABLE t (id int PRIMARY KEY) WITH (shard_by = 'hash(id)')")?;
        client.simple(&format!("INSERT INTO t SELECT generate_series(1, {n_rows})"))?;
        ensure!(value(client, "SELECT count(*) FROM t")? == n_rows.to_string());
        ensure!(value(client, "SELECT count(*) FROM pg_class WHERE relname = 't'")? == "1");
    }
    ensure!(value(&mut other, "SELECT current_database()")? == "other");
    let refused = first.simple("DROP DATABASE other").err().context("it is in use")?;
    ensure!(refused.code() == Some("55006"), "{refused}");
    let sessions = "SELECT string_agg(datname, ' ' ORDER BY datname) FROM pg_stat_activity";
    assert_eq!(value(&mut first, sessions)?, "other postgres");
    let sessions = "SELECT numbackends FROM pg_stat_database WHERE datname = 'other'";
    assert_eq!(value(&mut first, sessions)?, "1");
    // The gateway notices the disconnect with a short delay.
    drop(other);
    first.simple("ALTER DATABASE other RENAME TO last")?;
    let mut last = in_database(&server, "last")?;
    last.simple("BEGIN; DELETE FROM t")?;
    first.simple("DROP DATABASE last WITH (FORCE)")?;
    ensure!(last.simple("COMMIT").is_err(), "its session goes on");
    let missing = in_database(&server, "last").err().context("it is gone")?;
    ensure!(format!("{missing:#}").contains("3D000"), "{missing:#}");
    ensure!(value(&mut first, "SELECT count(*) FROM t")? == "10");
    Ok(())
}

#[test]
fn idle_database_sees_swapped_names_and_no_changes_of_another_database() -> Result<()> {
    let mut server = CortexServer::start(2)?;
    server.connect()?.simple("CREATE DATABASE other")?;
    let (mut first, mut other) = (server.connect()?, in_database(&server, "other")?);
    for client in [&mut first, &mut other] {
        client.simple(
            "CREATE TABLE a (id serial PRIMARY KEY) WITH (shard_by = 'hash(id)');
             CREATE VIEW b AS SELECT 7 AS id; INSERT INTO a DEFAULT VALUES",
        )?;
    }
    other.simple(
        "ALTER TABLE a RENAME TO c; ALTER VIEW b RENAME TO a; ALTER TABLE c RENAME TO b;
         COMMENT ON TABLE b IS 'swapped'",
    )?;
    let state = "SELECT concat_ws(' ', a.id, b.id, obj_description('b'::regclass)) FROM a, b";
    assert_eq!(value(&mut first, state)?, "1 7");
    first.simple("DROP TABLE a; CREATE TABLE a WITH (shard_by = 'hash(id)') AS SELECT 3 AS id")?;
    assert_eq!(value(&mut other, state)?, "7 1 swapped");
    drop((first, other));
    server.stop()?;
    server.restart()?;
    assert_eq!(value(&mut server.connect()?, state)?, "3 7");
    assert_eq!(value(&mut in_database(&server, "other")?, state)?, "7 1 swapped");
    Ok(())
}

#[test]
fn drop_database_keeps_the_extensions_and_comments_of_other_databases() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut first = server.connect()?;
    first.simple("CREATE EXTENSION pgcrypto; CREATE TABLE t (); COMMENT ON TABLE t IS 'kept'")?;
    first.simple("CREATE DATABASE other")?;
    let mut other = in_database(&server, "other")?;
    other.simple("CREATE TABLE t (); COMMENT ON TABLE t IS 'dropped'")?;
    first.simple("DROP DATABASE other WITH (FORCE)")?;
    let extensions = "SELECT count(*) FROM pg_extension WHERE extname = 'pgcrypto'";
    assert_eq!(value(&mut first, extensions)?, "1");
    let comments = "SELECT string_agg(description, ' ') FROM pg_description
                    WHERE description IN ('kept', 'dropped')";
    assert_eq!(value(&mut first, comments)?, "kept");
    Ok(())
}

#[test]
fn three_part_names_reach_only_the_current_database() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut first = server.connect()?;
    first.simple("CREATE DATABASE shop")?;
    let mut shop = in_database(&server, "shop")?;
    shop.simple(
        "CREATE TYPE shop.public.e AS ENUM ('a');
         CREATE SEQUENCE shop.public.s;
         CREATE TABLE shop.public.t (
             n shop.pg_catalog.int4 DEFAULT nextval('shop.public.s'),
             e shop.public.e CHECK (shop.pg_catalog.length(e::text) = 1));
         CREATE INDEX ON shop.public.t (n);
         COMMENT ON COLUMN shop.public.t.n IS 'number';
         INSERT INTO shop.public.t (e) VALUES ('a'::shop.public.e) RETURNING shop.public.t.*;
         CREATE VIEW shop.public.v AS
             SELECT shop.pg_catalog.abs(shop.public.t.n) AS n FROM shop.public.t",
    )?;
    for sql in ["DELETE FROM postgres.public.t", "DROP TABLE postgres.public.t"] {
        let refused = shop.simple(sql).err().context(sql)?;
        ensure!(refused.code() == Some("0A000"), "{refused}");
    }
    drop(shop);
    first.simple("ALTER DATABASE shop RENAME TO store")?;
    assert_eq!(value(&mut in_database(&server, "store")?, "SELECT n FROM store.public.v")?, "1");
    Ok(())
}

#[test]
fn temporary_tables_end_with_their_gateway() -> Result<()> {
    let mut server = CortexServer::start(2)?;
    let mut client = server.connect()?;
    client.simple("CREATE TEMPORARY TABLE kept (id int)")?;
    client.simple("INSERT INTO kept SELECT generate_series(1, 1000)")?;
    server.kill()?;
    server.restart()?;
    let mut client = server.connect()?;
    let missing = client.simple("SELECT * FROM kept").err().context("it is gone")?;
    ensure!(missing.code() == Some("42P01"), "{missing}");
    ensure!(value(&mut client, "SELECT count(*) FROM pg_class WHERE relname = 'kept'")? == "0");
    client.simple("CREATE TEMPORARY TABLE kept (id int)")?;
    ensure!(value(&mut client, "SELECT count(*) FROM kept")? == "0");
    Ok(())
}

#[test]
fn database_locale_is_reported_after_a_restart() -> Result<()> {
    let mut server = CortexServer::start(1)?;
    let cases = [
        ("plain", "", "C C.UTF-8"),
        ("ascii", "TEMPLATE template0 LC_COLLATE 'C' LC_CTYPE 'C'", "C C"),
        ("both_set", "TEMPLATE template0 LC_CTYPE = 'C.UTF-8' LOCALE = 'POSIX'", "POSIX C.UTF-8"),
        // Text is ordered by code point whatever the client asks for, and the catalog says so.
        ("english", "TEMPLATE template0 LOCALE 'en_US.UTF-8'", "C en_US.UTF-8"),
    ];
    for (name, options, _) in cases {
        server.connect()?.simple(&format!("CREATE DATABASE {name} {options}"))?;
    }
    let refused = server.connect()?.simple("CREATE DATABASE bad LC_CTYPE 'no such locale'");
    ensure!(refused.err().is_some_and(|error| error.code() == Some("42809")));
    server.stop()?;
    server.restart()?;
    for (name, _, expected) in cases {
        let mut client = in_database(&server, name)?;
        let listed = "SELECT datcollate || ' ' || datctype FROM pg_database
            WHERE datname = current_database()";
        assert_eq!(value(&mut client, listed)?, expected);
        let shown = "SELECT current_setting('lc_collate') || ' ' || current_setting('lc_ctype')";
        assert_eq!(value(&mut client, shown)?, expected);
    }
    Ok(())
}

#[test]
fn comments_are_visible_only_in_their_database() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut first = server.connect()?;
    first.simple("CREATE DATABASE other")?;
    first.simple(
        "CREATE TABLE t (id int PRIMARY KEY); CREATE POLICY p ON t; CREATE DOMAIN d AS int;
         COMMENT ON TABLE t IS 'mine'; COMMENT ON COLUMN t.id IS 'mine';
         COMMENT ON INDEX t_pkey IS 'mine'; COMMENT ON CONSTRAINT t_pkey ON t IS 'mine';
         COMMENT ON POLICY p ON t IS 'mine'; COMMENT ON DOMAIN d IS 'mine';
         COMMENT ON SCHEMA public IS 'mine'",
    )?;
    let table = value(&mut first, "SELECT 't'::regclass::oid")?;
    let count = format!(
        "SELECT count(*) + num_nonnulls(obj_description({table}), col_description({table}, 1))
         FROM pg_description WHERE description = 'mine'"
    );
    assert_eq!(value(&mut first, &count)?, "9");
    assert_eq!(value(&mut in_database(&server, "other")?, &count)?, "0");
    Ok(())
}

#[test]
fn the_owner_of_the_current_database_changes_with_its_transaction() -> Result<()> {
    const OWNERS: &str =
        "SELECT datdba::regrole || ' ' || has_schema_privilege('keeper', 'public', 'CREATE')
        FROM pg_database WHERE datname = 'shop'";
    let server = CortexServer::start(1)?;
    server.connect()?.simple("CREATE DATABASE shop")?;
    let (mut client, mut other) = (in_database(&server, "shop")?, in_database(&server, "shop")?);
    client.simple("CREATE ROLE keeper CREATEDB")?;
    client.simple("BEGIN; SET LOCAL ROLE keeper")?;
    crate::limits::fails(&mut client, "ALTER DATABASE shop OWNER TO keeper", "42501")?;
    client.simple("ROLLBACK")?;
    for (end, expected) in [("ROLLBACK", "postgres false"), ("COMMIT", "keeper true")] {
        client.simple("BEGIN; ALTER DATABASE shop OWNER TO keeper")?;
        assert_eq!(value(&mut client, OWNERS)?, "keeper true");
        assert_eq!(value(&mut other, OWNERS)?, "postgres false");
        client.simple(end)?;
        assert_eq!(value(&mut other, OWNERS)?, expected);
    }
    for keyword in ["CURRENT_USER", "CURRENT_ROLE", "SESSION_USER"] {
        client.simple("ALTER DATABASE shop OWNER TO keeper")?;
        server.connect()?.simple(&format!("ALTER DATABASE shop OWNER TO {keyword}"))?;
        assert_eq!(value(&mut other, OWNERS)?, "postgres false");
    }
    Ok(())
}
