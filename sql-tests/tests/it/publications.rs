//! Tests publications beside other sessions, databases, restarts, dumps and `cortex.undrop`.
//!
//! A table without a replica identity rejects DELETE with 55000 exactly if its descriptor is published.

use anyhow::{Result, ensure};
use cortex_sql_tests::{
    CortexServer,
    client::{Client, Target},
    postgres::Postgres,
};

use crate::{
    clients::is_installed,
    dump::{dump, restore},
    undrop::run,
};

#[test]
fn table_created_beside_its_publication_is_published_in_either_commit_order() -> Result<()> {
    let server = CortexServer::start(2)?;
    let (mut early, mut late) = (server.connect()?, server.connect()?);
    for scope in ["ALL TABLES", "TABLES IN SCHEMA public"] {
        let publication = format!("CREATE PUBLICATION p FOR {scope}");
        let table = "CREATE TABLE t AS SELECT 1 AS a";
        for [first, second] in [[&*publication, table], [table, &*publication]] {
            run(&mut late, &format!("BEGIN\n{second}"))?;
            run(&mut early, first)?;
            run(&mut late, "COMMIT")?;
            run(
                &mut early,
                "DELETE FROM t -> 55000\nDROP PUBLICATION p\nDELETE FROM t\nDROP TABLE t",
            )?;
        }
    }
    Ok(())
}

#[test]
fn write_that_began_before_the_publication_cannot_commit_after_it() -> Result<()> {
    let server = CortexServer::start(2)?;
    let (mut publisher, mut writer) = (server.connect()?, server.connect()?);
    // The publication waits for the writers of the tables that it knows.
    run(&mut writer, "CREATE TABLE t (a int)\nBEGIN\nINSERT INTO t VALUES (1)")?;
    run(&mut publisher, "SET lock_timeout = '50ms'\nCREATE PUBLICATION p FOR ALL TABLES -> 55P03")?;
    run(&mut writer, "COMMIT")?;
    // A table that appears later has only the fence.
    run(&mut publisher, "RESET lock_timeout\nBEGIN\nCREATE PUBLICATION p FOR ALL TABLES")?;
    run(&mut writer, "CREATE TABLE later (a int)\nBEGIN\nINSERT INTO later VALUES (1)")?;
    run(&mut publisher, "COMMIT")?;
    run(&mut writer, "COMMIT -> 40001\nSELECT count(*) FROM later -> 0")
}

#[test]
fn publications_belong_to_their_database_and_survive_a_restart() -> Result<()> {
    let mut server = CortexServer::start(1)?;
    let in_other = |server: &CortexServer| {
        Client::connect(&Target { database: "other".to_owned(), ..server.target.clone() })
    };
    run(&mut server.connect()?, "CREATE DATABASE other\nCREATE ROLE r\nCREATE TABLE t (a int)")?;
    run(
        &mut in_other(&server)?,
        "CREATE TABLE t (a int)
         CREATE PUBLICATION p FOR ALL TABLES
         ALTER PUBLICATION p OWNER TO r",
    )?;
    run(&mut server.connect()?, "CREATE PUBLICATION p FOR TABLE t WITH (publish = insert)")?;
    server.stop()?;
    server.restart()?;
    run(&mut in_other(&server)?, "DELETE FROM t -> 55000")?;
    run(
        &mut server.connect()?,
        "DELETE FROM t
         SELECT pubname, puballtables FROM pg_publication -> p f
         DROP ROLE r -> 2BP01
         DROP DATABASE other WITH (FORCE)
         DROP ROLE r
         SELECT tablename FROM pg_publication_tables -> t",
    )
}

#[test]
fn restored_table_returns_to_the_publications_that_still_exist() -> Result<()> {
    let server = CortexServer::start(2)?;
    run(
        &mut server.connect()?,
        "SET cortex.undrop_retention = '1d'
         CREATE TABLE t (a int)
         CREATE PUBLICATION kept FOR TABLE t WHERE (a > 0) WITH (publish = insert)
         CREATE PUBLICATION gone FOR TABLE t
         DROP TABLE t
         DROP PUBLICATION gone
         CREATE PUBLICATION later FOR ALL TABLES WITH (publish = update)
         SELECT cortex.undrop('t')
         SELECT pubname, rowfilter FROM pg_publication_tables ORDER BY 1 -> kept (a > 0), later NULL
         DELETE FROM t
         UPDATE t SET a = 1 -> 55000",
    )
}

#[test]
fn publication_follows_a_change_of_the_shard_key() -> Result<()> {
    let server = CortexServer::start(2)?;
    run(
        &mut server.connect()?,
        "CREATE TABLE t (id int PRIMARY KEY, tenant int, a int)
         INSERT INTO t SELECT i, i, i FROM generate_series(1, 20) i
         CREATE PUBLICATION p FOR TABLE t (id, a)
         ALTER TABLE t SET (shard_by = 'hash(tenant)')
         UPDATE t SET tenant = tenant + 1 WHERE id = 1
         ALTER PUBLICATION p SET TABLE t WHERE (tenant > 0)
         UPDATE t SET a = 0 -> 42P10",
    )
}

/// Each line has a statement and the row messages that it sends.
const COPIES: &str = "
INSERT INTO t SELECT i, i, i, 'a' FROM generate_series(1, 3) i -> III
ALTER TABLE t ALTER a TYPE bigint, ADD r float8 DEFAULT random() ->
ALTER TABLE t ADD k int DEFAULT same(1) ->
ALTER TABLE t ALTER k TYPE text USING same(k)::text ->
ALTER TABLE t SET (shard_by = 'hash(id)') ->
BEGIN; ALTER TABLE t SET (shard_by = 'hash(tenant)'); COMMIT ->
CREATE UNIQUE INDEX ON t (a) ->
ALTER TYPE mood RENAME VALUE 'a' TO 'b' ->
ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (id) ->
UPDATE t SET tenant = tenant + 100 WHERE id = 1 -> DI
TRUNCATE t -> T
SELECT cortex.undrop('t') -> III
DROP TABLE t ->
SELECT cortex.undrop('t') ->
DELETE FROM t WHERE id = 2 -> D
BEGIN; ALTER PUBLICATION p SET (publish = ''); ALTER PUBLICATION p SET (publish = insert); COMMIT ->
ALTER TABLE t SET (shard_by = 'reference') ->
CREATE TABLE filled AS SELECT 1 AS a -> I
BEGIN; CREATE TABLE written (a int); INSERT INTO written VALUES (1); COMMIT -> I";

#[test]
fn rewrites_send_no_rows_and_new_tables_send_all() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut client = server.connect()?;
    run(
        &mut client,
        "SET cortex.undrop_retention = '1d'
         CREATE FUNCTION same(n int) RETURNS int LANGUAGE plpgsql AS 'BEGIN PERFORM 1; RETURN n; END'
         CREATE TYPE mood AS ENUM ('a')
         CREATE TABLE t (id int PRIMARY KEY, tenant int, a int, m mood)
         CREATE PUBLICATION p FOR ALL TABLES
         SELECT pg_create_logical_replication_slot('s', 'pgoutput')",
    )?;
    let changes = "SELECT chr(get_byte(data, 0)) FROM pg_logical_slot_get_binary_changes(
        's', NULL, NULL, 'proto_version', '1', 'publication_names', 'p')";
    for (sql, expected) in COPIES.lines().filter_map(|it| it.split_once(" ->")) {
        run(&mut client, sql)?;
        let kinds = client.simple(changes)?.text().into_iter().flatten().flatten();
        assert_eq!(
            String::from_iter(kinds.filter(|it| "IUDT".contains(it))),
            expected.trim(),
            "{sql}"
        );
    }
    Ok(())
}

const DUMPED: &str = "
    CREATE SCHEMA s;
    CREATE TABLE s.everything (a int);
    ALTER TABLE s.everything REPLICA IDENTITY FULL;
    CREATE TABLE t (id int PRIMARY KEY, code text NOT NULL UNIQUE, a int NOT NULL);
    ALTER TABLE t REPLICA IDENTITY USING INDEX t_code_key;
    CREATE TABLE u (a int NOT NULL);
    CREATE UNIQUE INDEX u_a ON u (a);
    ALTER TABLE u REPLICA IDENTITY USING INDEX u_a;
    CREATE PUBLICATION everything FOR ALL TABLES WITH (publish = '', publish_via_partition_root);
    CREATE PUBLICATION \"Some\" FOR TABLE t (code, a) WHERE (code LIKE 'a%' AND a IN (1, 2)), u;
    CREATE PUBLICATION schemas FOR TABLES IN SCHEMA s, TABLE u WITH (publish = 'update, truncate');
    COMMENT ON PUBLICATION schemas IS 'for the warehouse'";

#[test]
fn dump_has_the_publications_and_identities_of_postgresql() -> Result<()> {
    let Some(postgres) = Postgres::find()?.filter(|_| is_installed("pg_dump")) else {
        return Ok(());
    };
    let statements = |dump: &[u8]| {
        let is_wanted = |line: &&str| line.contains("PUBLICATION") || line.contains("REPLICA ID");
        Vec::from_iter(String::from_utf8_lossy(dump).lines().filter(is_wanted).map(str::to_owned))
    };
    postgres.connect()?.simple(DUMPED)?;
    let theirs = dump(&postgres.target, &[])?;
    ensure!(statements(&theirs).iter().any(|it| it.contains("ADD TABLES IN SCHEMA s")));
    let server = CortexServer::start(2)?;
    restore(&server.target, &theirs)?;
    assert_eq!(statements(&dump(&server.target, &[])?), statements(&theirs));
    Ok(())
}
