//! Statements whose rows go to the shards in several requests.

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{ClusterServer, client::Client};

fn one(client: &mut Client, sql: &str) -> Result<String> {
    let answer = client.simple(sql).with_context(|| sql.to_owned())?.text();
    answer.into_iter().flatten().flatten().next().context("no value")
}

/// 300 MB exceed the message size limit between processes, in both directions.
#[test]
fn rows_of_any_size_are_written_and_come_back_or_stay() -> Result<()> {
    let _alone = super::alone();
    let cluster = ClusterServer::start(2, 1)?;
    let mut client = cluster.connect(1)?;
    client.simple("CREATE TABLE t (id int PRIMARY KEY, v text)")?;
    client.simple("INSERT INTO t SELECT g, repeat('x', 30000000) FROM generate_series(1, 10) g")?;
    client.simple("UPDATE t SET v = v || id")?;
    let lengths = "SELECT count(*) || ' ' || sum(length(v)) FROM t";
    ensure!(one(&mut client, lengths)? == "10 300000011");

    // The shard responds after committing, so it must not delete rows that it cannot return.
    let refused = client.simple("DELETE FROM t RETURNING length(v)");
    let refused = refused.err().context("300 MB came back in one message")?;
    ensure!(refused.code() == Some("53200"), "{refused}");
    ensure!(one(&mut client, lengths)? == "10 300000011");

    let half = client.simple("DELETE FROM t WHERE id <= 5 RETURNING length(v)")?;
    ensure!(half.n_rows() == 5 && half.rows.len() == 5);
    ensure!(client.simple("DELETE FROM t")?.n_rows() == 5);
    Ok(())
}

#[test]
fn a_row_that_one_shard_refuses_undoes_what_others_took() -> Result<()> {
    let _alone = super::alone();
    let cluster = ClusterServer::start(3, 1)?;
    let mut client = cluster.connect(1)?;
    client.simple("CREATE TABLE t (id int PRIMARY KEY, v int) WITH (shard_by = 'hash(id)')")?;
    client.simple("INSERT INTO t VALUES (30000, 0)")?;
    let insert = "INSERT INTO t SELECT g, g FROM generate_series(1, 50000) g";
    for transaction in [false, true] {
        if transaction {
            client.simple("BEGIN")?;
            client.simple("INSERT INTO t VALUES (0, 0)")?;
        }
        let refused = client.simple(insert).err().context("a key is there twice")?;
        ensure!(refused.code() == Some("23505"), "{refused}");
        if transaction {
            client.simple("ROLLBACK")?;
        }
        ensure!(one(&mut client, "SELECT count(*) FROM t")? == "1");
    }
    let skipped = client.simple(&format!("{insert} ON CONFLICT DO NOTHING"))?;
    ensure!(skipped.n_rows() == 49_999, "{}", skipped.tag);
    ensure!(one(&mut client, "SELECT sum(v) FROM t")? == "1249995000");
    Ok(())
}
