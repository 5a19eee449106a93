//! Tests `ctid` and `xmin` across statements, sessions, moves and restarts.

use anyhow::{Result, ensure};
use cortex_sql_tests::{
    ClusterServer, client::Target, cluster::Node, patience::await_value, postgres::Postgres,
};

use crate::{locks::value, undrop::run};

const TABLE: &str =
    "CREATE TABLE t (id int PRIMARY KEY, n int, body text) WITH (shard_by = 'hash(id)')
    INSERT INTO t SELECT g, 0, repeat('x', g * 100) FROM generate_series(1, 30) g";

#[test]
fn ctid_names_its_row_only_in_its_session() -> Result<()> {
    let cluster = ClusterServer::start(3, 2)?;
    let (mut client, mut other) = (cluster.connect(1)?, cluster.connect(2)?);
    run(&mut client, TABLE)?;
    for id in 1..=3 {
        let ctid = value(&mut client, &format!("SELECT ctid FROM t WHERE id = {id}"))?;
        run(&mut other, &format!("DELETE FROM t WHERE ctid = '{ctid}' -> 55000"))?;
        run(
            &mut client,
            &format!(
                "SELECT cortex.move_slots('t', {id}, {id} % 3 + 1)
                UPDATE t SET n = 1 WHERE id = {id} AND ctid = '{ctid}' RETURNING ctid -> {ctid}
                DELETE FROM t WHERE ctid = '{ctid}' RETURNING id, n -> {id} 1
                SELECT count(*) FROM t WHERE ctid = '{ctid}' -> 0"
            ),
        )?;
    }
    Ok(())
}

#[test]
fn xmin_changes_with_writes_and_survives_moves_and_kills() -> Result<()> {
    let mut cluster = ClusterServer::start(2, 2)?;
    let (mut client, mut other) = (cluster.connect(1)?, cluster.connect(2)?);
    run(&mut client, TABLE)?;
    let first = value(&mut client, "SELECT xmin FROM t WHERE id = 20")?;
    let update =
        format!("UPDATE t SET n = n + 1 WHERE id = 20 AND xmin = '{first}' RETURNING xmin");
    let second = value(&mut other, &update)?;
    ensure!(second != first);
    run(&mut client, &format!("{update} -> "))?;

    client.simple("SELECT cortex.move_slots('t', 1, 2)")?;
    cluster.kill(Node::Shard(2))?;
    cluster.restart(Node::Shard(2))?;
    let sql = "SELECT count(*) || ' ' || xmin::text FROM t GROUP BY xmin::text ORDER BY count(*)";
    await_value(&mut client, "SELECT count(*) FROM t", "30")?;
    run(&mut client, &format!("{sql} -> 1 {second}, 29 {first}"))
}

#[test]
fn postgres_fdw_updates_and_deletes_rows_by_ctid() -> Result<()> {
    let Some(postgres) = Postgres::find()? else { return Ok(()) };
    let cluster = ClusterServer::start(2, 1)?;
    let mut client = cluster.connect(1)?;
    run(&mut client, TABLE)?;
    let Target { host, port, .. } = cluster.target(1)?;
    // A join with a local table keeps postgres_fdw from sending the statement as it is.
    run(
        &mut postgres.connect()?,
        &format!(
            "CREATE EXTENSION postgres_fdw
            CREATE SERVER s FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host '{host}', port '{port}', dbname 'postgres')
            CREATE USER MAPPING FOR CURRENT_USER SERVER s OPTIONS (user 'postgres')
            CREATE FOREIGN TABLE t (id int, n int) SERVER s OPTIONS (schema_name 'public')
            CREATE TABLE wanted AS SELECT generate_series(1, 10) AS id
            UPDATE t SET n = t.id FROM wanted w WHERE w.id = t.id
            DELETE FROM t USING wanted w WHERE w.id + 20 = t.id"
        ),
    )?;
    run(&mut client, "SELECT count(*), sum(n) FROM t -> 20 55")
}
