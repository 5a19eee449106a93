//! Tests the checks that PostgreSQL cannot confirm: logins, the cluster, CortexQL and vectors.

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{
    Client, ClientError, CortexServer,
    client::{DbError, Target},
};

use super::{outcome, statements};

fn run(client: &mut Client, script: &str) -> Result<()> {
    statements(script)
        .try_for_each(|sql| client.simple(sql).map(drop).with_context(|| sql.to_owned()))
}

fn value(client: &mut Client, sql: &str) -> Result<String> {
    Ok(client
        .simple(sql)
        .with_context(|| sql.to_owned())?
        .text()
        .concat()
        .into_iter()
        .flatten()
        .collect::<Vec<_>>()
        .join("\n"))
}

fn failure<T>(result: Result<T, ClientError>) -> Result<DbError> {
    match result {
        Err(ClientError::Db(error)) => Ok(error),
        _ => anyhow::bail!("the request did not fail with a SQLSTATE"),
    }
}

fn log_in(server: &CortexServer, user: &str) -> Result<Client, ClientError> {
    Client::connect(&Target { user: user.to_owned(), ..server.target.clone() })
}

#[test]
fn login_obeys_nologin_connect_and_the_connection_limit() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut admin = server.connect()?;
    run(&mut admin, "CREATE ROLE team\nCREATE USER app CONNECTION LIMIT 1")?;
    assert_eq!(failure(log_in(&server, "team"))?.code, "28000");
    let _first = log_in(&server, "app")?;
    assert_eq!(failure(log_in(&server, "app"))?.code, "53300");
    run(&mut admin, "CREATE USER guest\nREVOKE CONNECT ON DATABASE postgres FROM PUBLIC")?;
    assert_eq!(failure(log_in(&server, "guest"))?.code, "42501");
    Ok(())
}

#[test]
fn ordinary_role_cannot_reach_the_cluster_or_other_sessions() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut admin = server.connect()?;
    run(
        &mut admin,
        "CREATE USER app\nPUT \"k\" '1'\nCREATE TABLE t (id int PRIMARY KEY, e vector(2))",
    )?;
    let pid = value(&mut admin, "SELECT pg_backend_pid()")?;
    let mut app = log_in(&server, "app")?;
    let script = format!(
        "
        SELECT pg_terminate_backend({pid})
        SELECT pg_cancel_backend({pid})
        SET SESSION AUTHORIZATION postgres
        SET cortex.create_superusers = on
        SELECT * FROM cortex.backup_begin()
        SELECT cortex.rebalance_start()
        SELECT * FROM cortex.nodes
        SELECT * FROM measure_recall('t', 'e')
        SELECT create_distributed_table('t', 'id')
        SELECT * FROM cortex.position() WHERE EXISTS (SELECT FROM t)
        GET \"k\"
        PUT \"k\" '2'
        SELECT * FROM cortexql('GET \"k\"')
        COPY t FROM STDIN"
    );
    for sql in statements(&script) {
        assert_eq!(outcome(app.simple(sql))?, "error 42501", "{sql}");
    }
    assert_eq!(
        value(&mut app, &format!("SELECT query FROM pg_stat_activity WHERE pid = {pid}"))?,
        "<insufficient privilege>"
    );
    assert_eq!(value(&mut app, "SELECT count(*) FROM cortex.tables")?, "0");
    run(&mut admin, "GRANT pg_monitor TO app")?;
    run(&mut app, "SELECT * FROM cortex.nodes")
}

#[test]
fn revoke_stops_prepared_statements_and_snapshot_transactions() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut admin = server.connect()?;
    run(
        &mut admin,
        "CREATE USER app\nCREATE TABLE t (id int PRIMARY KEY)\nGRANT SELECT ON t TO app",
    )?;
    let (mut prepared, mut in_snapshot) = (log_in(&server, "app")?, log_in(&server, "app")?);
    run(&mut prepared, "PREPARE p AS SELECT * FROM t WHERE id = 1\nEXECUTE p")?;
    run(&mut in_snapshot, "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY\nSELECT * FROM t")?;
    run(&mut admin, "REVOKE SELECT ON t FROM app")?;
    assert_eq!(failure(prepared.simple("EXECUTE p"))?.code, "42501");
    assert_eq!(failure(in_snapshot.simple("SELECT * FROM t"))?.code, "42501");
    Ok(())
}

#[test]
fn constraint_errors_omit_values_that_the_role_cannot_read() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    run(
        &mut client,
        "
        CREATE ROLE app
        CREATE TABLE t (id int PRIMARY KEY, n int CHECK (n > 0), secret text)
        INSERT INTO t VALUES (1, 1, 'hidden')
        GRANT UPDATE (n) ON t TO app
        SET ROLE app",
    )?;
    let error = failure(client.simple("UPDATE t SET n = 0"))?;
    assert_eq!((&*error.code, error.detail), ("23514", None));
    run(&mut client, "RESET ROLE\nGRANT SELECT ON t TO app\nSET ROLE app")?;
    assert!(
        failure(client.simple("UPDATE t SET n = 0"))?
            .detail
            .is_some_and(|it| it.contains("hidden"))
    );
    Ok(())
}

#[test]
fn tenant_policy_prunes_shards_and_keeps_the_vector_index() -> Result<()> {
    let server = CortexServer::start(4)?;
    let mut client = server.connect()?;
    run(&mut client, "
        CREATE ROLE app
        CREATE TABLE items (tenant int, id int, label text, e vector(2), PRIMARY KEY (tenant, id)) WITH (shard_by = 'hash(tenant)')
        INSERT INTO items SELECT i % 20, i, CASE i % 20 WHEN 7 THEN i::text ELSE 'secret' END, ARRAY[i, 0]::vector FROM generate_series(1, 1000) i
        CREATE INDEX items_e ON items USING hnsw (e vector_l2_ops)
        ALTER TABLE items ENABLE ROW LEVEL SECURITY
        CREATE POLICY own ON items USING (tenant = current_setting('app.tenant')::int)
        GRANT SELECT ON items TO app
        SET ROLE app
        SET app.tenant = 7
        SET cortex.row_executor = off")?;
    for filter in ["", "WHERE label::int > 0"] {
        let plan = value(&mut client, &format!("EXPLAIN SELECT count(*) FROM items {filter}"))?;
        ensure!(plan.contains("pruned 3"), "the scan is not pruned:\n{plan}");
        let search = format!("SELECT id FROM items {filter} ORDER BY e <-> '[0,0]' LIMIT 3");
        assert_eq!(value(&mut client, &search)?, "7\n27\n47");
        let plan = value(&mut client, &format!("EXPLAIN {search}"))?;
        ensure!(plan.contains("items_e"), "the index is not used:\n{plan}");
    }
    run(&mut client, "
        RESET ROLE
        CREATE TABLE members (name text, tenant int)
        INSERT INTO members VALUES ('app', 7), ('other', 8)
        GRANT SELECT ON members TO app
        ALTER POLICY own ON items USING (tenant IN (SELECT tenant FROM members WHERE name = current_user))
        SET ROLE app")?;
    let search = "SELECT id FROM items ORDER BY e <-> '[0,0]' LIMIT 3";
    assert_eq!(value(&mut client, search)?, "7\n27\n47");
    let plan = value(&mut client, &format!("EXPLAIN {search}"))?;
    ensure!(plan.contains("items_e"), "the index is not used under a subquery:\n{plan}");
    Ok(())
}

#[test]
fn create_superusers_setting_restores_the_earlier_behavior() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    run(
        &mut client,
        "CREATE ROLE a\nSET cortex.create_superusers = on\nCREATE ROLE b\nCREATE ROLE c NOSUPERUSER",
    )?;
    assert_eq!(
        value(&mut client, "SELECT rolname FROM pg_roles WHERE rolsuper ORDER BY 1")?,
        "b\npostgres"
    );
    run(&mut client, "ALTER ROLE b NOSUPERUSER")?;
    assert_eq!(
        value(
            &mut client,
            "SELECT rolcreaterole OR rolbypassrls FROM pg_roles WHERE rolname = 'b'"
        )?,
        "f"
    );
    Ok(())
}

#[test]
fn snapshot_transaction_does_not_outlive_a_change_of_its_policies() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut admin = server.connect()?;
    run(
        &mut admin,
        "CREATE USER app BYPASSRLS\nCREATE TABLE t (id int)\nGRANT SELECT ON t TO app\nALTER TABLE t ENABLE ROW LEVEL SECURITY",
    )?;
    let mut app = log_in(&server, "app")?;
    run(&mut app, "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY\nSELECT * FROM t")?;
    run(&mut admin, "ALTER ROLE app NOBYPASSRLS")?;
    assert_eq!(failure(app.simple("SELECT * FROM t"))?.code, "40001");
    Ok(())
}

#[test]
fn snapshot_transaction_commits_after_the_revocation_of_another_role() -> Result<()> {
    let server = CortexServer::start(1)?;
    let (mut admin, mut writer) = (server.connect()?, server.connect()?);
    run(&mut admin, "CREATE ROLE other\nCREATE TABLE t (id int)\nCREATE TABLE u (id int)")?;
    for level in ["REPEATABLE READ", "SERIALIZABLE"] {
        for written in ["t", "u"] {
            run(&mut admin, "GRANT ALL ON t TO other")?;
            run(&mut writer, &format!("BEGIN ISOLATION LEVEL {level}\nTABLE t"))?;
            run(&mut admin, "REVOKE ALL ON t FROM other")?;
            run(&mut writer, &format!("INSERT INTO {written} VALUES (1)\nTABLE t\nCOMMIT"))?;
        }
    }
    // A conflict is still found across the two versions of the table.
    run(&mut admin, "GRANT ALL ON t TO other")?;
    run(&mut writer, "BEGIN ISOLATION LEVEL SERIALIZABLE\nTABLE t")?;
    run(&mut admin, "REVOKE ALL ON t FROM other\nINSERT INTO t VALUES (2)")?;
    assert_eq!(value(&mut writer, "SELECT count(*) FROM t")?, "2");
    assert_eq!(failure(writer.simple("INSERT INTO u VALUES (1); COMMIT"))?.code, "40001");
    Ok(())
}

#[test]
fn estimates_do_not_depend_on_hidden_values() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    run(&mut client, "
        CREATE ROLE app
        CREATE TABLE t (id int PRIMARY KEY, s text)
        INSERT INTO t SELECT i, CASE WHEN i < 900 THEN 'secret' ELSE i::text END FROM generate_series(1, 1000) i
        ALTER TABLE t ENABLE ROW LEVEL SECURITY
        CREATE POLICY p ON t USING (id > 950)
        GRANT SELECT ON t TO app
        ANALYZE t
        SET ROLE app")?;
    for condition in ["s LIKE 'secret%'", "s = 'secret'"] {
        let query = format!("EXPLAIN SELECT * FROM t WHERE {condition}");
        let other = value(&mut client, &query.replace("secret", "sacred"))?;
        assert_eq!(value(&mut client, &query)?.replace("secret", "sacred"), other);
    }
    Ok(())
}

#[test]
fn tables_of_other_owners_keep_their_placement() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut client = server.connect()?;
    run(
        &mut client,
        "
        CREATE ROLE app
        CREATE SCHEMA app AUTHORIZATION app
        CREATE TABLE r (id int PRIMARY KEY) WITH (shard_by = 'reference')
        SET cortex.default_shard_by = 'primary_key'
        CREATE TABLE big (id int PRIMARY KEY)
        GRANT REFERENCES ON r, big TO app
        SET ROLE app
        CREATE TABLE app.c (id int PRIMARY KEY REFERENCES r) WITH (shard_by = 'hash(id)')",
    )?;
    assert_eq!(failure(client.simple("SELECT undistribute_table('app.c', true)"))?.code, "42501");
    client.simple("CREATE TABLE app.d (big int REFERENCES big)")?;
    assert_eq!(
        value(&mut client, "SELECT placement FROM cortex.tables WHERE table_name = 'big'")?,
        "hash"
    );
    Ok(())
}

#[test]
fn snapshot_transaction_does_not_use_a_replaced_view_or_dropped_function() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut admin = server.connect()?;
    run(
        &mut admin,
        "
        CREATE USER app
        CREATE VIEW v AS SELECT 1 AS n
        CREATE FUNCTION f() RETURNS int SECURITY DEFINER RETURN 1
        GRANT SELECT ON v TO app",
    )?;
    let mut app = log_in(&server, "app")?;
    for (change, query) in [
        ("CREATE OR REPLACE VIEW v AS SELECT 0 AS n", "TABLE v"),
        ("DROP FUNCTION f", "SELECT f()"),
    ] {
        run(&mut app, "ROLLBACK\nBEGIN ISOLATION LEVEL REPEATABLE READ\nSELECT 1")?;
        run(&mut admin, change)?;
        assert_eq!(failure(app.simple(query))?.code, "40001");
    }
    Ok(())
}

#[test]
fn copy_condition_needs_execute_and_sees_defaults() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut client = server.connect()?;
    run(
        &mut client,
        "
        CREATE ROLE app
        CREATE TABLE t (id int PRIMARY KEY, n int DEFAULT 5) WITH (shard_by = 'hash(id)')
        CREATE FUNCTION odd(n int) RETURNS bool SECURITY DEFINER RETURN n % 2 = 1
        CREATE FUNCTION closed(n int) RETURNS bool RETURN n > 0
        CREATE FUNCTION discard() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'
        CREATE VIEW v AS SELECT id FROM t
        CREATE TRIGGER i INSTEAD OF INSERT ON v FOR EACH ROW EXECUTE FUNCTION discard()
        REVOKE ALL ON FUNCTION closed FROM PUBLIC
        GRANT INSERT ON t, v TO app
        SET ROLE app",
    )?;
    let mut copy = |sql: &str| outcome(client.copy_in(sql, &b"1\n2\n3\n"[..]));
    assert_eq!(copy("COPY t (id) FROM STDIN WHERE odd(id) AND n = 5")?, "COPY 2 []");
    assert_eq!(copy("COPY v FROM STDIN WHERE odd(id)")?, "COPY 2 []");
    assert_eq!(copy("COPY t (id) FROM STDIN WHERE closed(id)")?, "error 42501");
    Ok(())
}
