//! Sessions of a cluster cannot starve each other, and operators reach them from any gateway.

use std::{thread, time::Instant};

use anyhow::{Result, ensure};
use cortex_sql_tests::{
    Client, ClusterServer,
    cluster::{Node, free_port},
};

use super::alone;
use crate::limits::{
    LONG_LIKE, PROMPTLY, await_idle, eventually, fails, http_status, spilling, value,
};

fn create_tables(client: &mut Client) -> Result<()> {
    client.simple(
        "CREATE TABLE large (id int PRIMARY KEY, pad text);
         INSERT INTO large SELECT g, repeat('x', 2000) FROM generate_series(1, 6000) g;
         CREATE TABLE small (id int PRIMARY KEY, v int);
         INSERT INTO small SELECT g, 1 FROM generate_series(1, 100) g",
    )?;
    client.simple("SET cortex.row_executor = off")?;
    Ok(())
}

#[test]
fn unread_cursors_and_a_storm_of_timeouts_affect_no_other_session() -> Result<()> {
    let _alone = alone();
    let cluster = ClusterServer::start(1, 1)?;
    let (mut reader, mut other) = (cluster.connect(1)?, cluster.connect(1)?);
    create_tables(&mut other)?;
    reader.simple("SET cortex.batch_rows = 100; SET cortex.row_executor = off; BEGIN")?;
    for n in 0..50 {
        reader
            .simple(&format!("DECLARE c{n} CURSOR FOR SELECT * FROM large; FETCH 1 FROM c{n}"))?;
    }
    assert_eq!(value(&mut other, "SELECT sum(v) FROM small")?, "100");

    let mut stormy = (0..60).map(|_| cluster.connect(1)).collect::<Result<Vec<_>>>()?;
    for client in &mut stormy {
        client.simple("SET statement_timeout = 500; SET cortex.row_executor = off")?;
    }
    cluster.signal(Node::Shard(1), "STOP")?;
    let sent = stormy.iter_mut().try_for_each(|it| it.send_query("SELECT sum(v) FROM small"));
    let answers: Vec<_> = stormy.iter_mut().map(Client::answer).collect();
    cluster.signal(Node::Shard(1), "CONT")?;
    sent?;
    ensure!(answers.iter().all(|it| it.as_ref().is_err_and(|it| it.code() == Some("57014"))));
    assert_eq!(reader.simple("FETCH ALL FROM c49")?.n_rows(), 5999);
    Ok(())
}

#[test]
fn timeout_before_a_commit_on_two_shards_gives_57014_and_commits_nothing() -> Result<()> {
    let _alone = alone();
    let cluster = ClusterServer::start(2, 1)?;
    let mut client = cluster.connect(1)?;
    client.simple("CREATE TABLE t (id int PRIMARY KEY) WITH (shard_by = 'hash(id)')")?;
    client.simple("BEGIN; INSERT INTO t SELECT generate_series(1, 100)")?;
    client.simple("SET LOCAL statement_timeout = 500")?;
    cluster.signal(Node::Shard(2), "STOP")?;
    let refused = fails(&mut client, "COMMIT", "57014");
    cluster.signal(Node::Shard(2), "CONT")?;
    refused?;
    assert_eq!(value(&mut client, "SELECT count(*) FROM t")?, "0");
    Ok(())
}

#[test]
fn long_expressions_on_a_shard_stop_and_delay_no_other_request() -> Result<()> {
    let _alone = alone();
    let cluster = ClusterServer::start(1, 1)?;
    let (mut client, mut other) = (cluster.connect(1)?, cluster.connect(1)?);
    create_tables(&mut other)?;
    let of_row = LONG_LIKE.replace("400000", "400000 + id");
    for sql in [
        format!("UPDATE small SET v = ({of_row})::int WHERE id = 1"),
        format!("SELECT id FROM small WHERE id BETWEEN 1 AND 3 AND {of_row}"),
        format!("SELECT count(*) FROM large WHERE {of_row}"),
    ] {
        client.send_query(&sql)?;
        thread::sleep(std::time::Duration::from_millis(500));
        let since = Instant::now();
        assert_eq!(value(&mut other, "SELECT v FROM small WHERE id = 2")?, "1");
        client.cancel_key.cancel()?;
        assert_eq!(client.answer().expect_err("cancelled").code(), Some("57014"), "{sql}");
        ensure!(since.elapsed() < PROMPTLY, "{sql}: took {:?}", since.elapsed());
    }
    cluster.process_id(Node::Shard(1))?.into_iter().try_for_each(await_idle)?;
    assert_eq!(value(&mut client, "SELECT sum(v) FROM small")?, "100");
    client.simple("SET cortex.query_memory = '1MB'")?;
    fails(&mut client, "SELECT length(string_agg(pad, '')) FROM large", "53200")
}

#[test]
fn fragments_spill_on_shard_processes() -> Result<()> {
    let _alone = alone();
    spilling::compare(&mut ClusterServer::start(2, 1)?.connect(1)?)
}

#[test]
fn process_ids_are_unique_and_signals_reach_any_gateway() -> Result<()> {
    let _alone = alone();
    let cluster = ClusterServer::start(1, 2)?;
    let (mut here, mut there) = (cluster.connect(1)?, cluster.connect(2)?);
    let pid = value(&mut there, "SELECT pg_backend_pid()")?;
    let known =
        value(&mut here, &format!("SELECT count(*) FROM pg_stat_activity WHERE pid = {pid}"))?;
    assert_eq!(known, "0");
    let mut watcher = cluster.connect(2)?;
    for is_by_key in [false, true] {
        there.send_query("SELECT pg_sleep(100)")?;
        watcher.await_statement("SELECT pg_sleep%")?;
        match is_by_key {
            true => there.cancel_key.cancel_at(&cluster.address(Node::Gateway(1))?)?,
            false => {
                assert_eq!(value(&mut here, &format!("SELECT pg_cancel_backend({pid})"))?, "t")
            }
        }
        assert_eq!(there.answer().expect_err("cancelled").code(), Some("57014"));
    }
    let terminate = format!("SELECT pg_terminate_backend({pid}, 20000)");
    assert_eq!(value(&mut here, &terminate)?, "t");
    ensure!(there.simple("SELECT 1").is_err());
    assert_eq!(value(&mut here, &terminate)?, "f");
    Ok(())
}

#[test]
fn every_process_type_has_health_checks_and_survives_sighup() -> Result<()> {
    let _alone = alone();
    let mut cluster = ClusterServer::start(2, 1)?;
    let mut addresses = Vec::new();
    for node in [Node::Meta, Node::Shard(2), Node::Gateway(1)] {
        let address = format!("127.0.0.1:{}", free_port()?);
        cluster.stop(node)?;
        cluster.add_flags(node, &["--health", &address, "--drain-delay", "0"])?;
        cluster.restart(node)?;
        cluster.signal(node, "HUP")?;
        eventually("it has reloaded", || Ok(cluster.log(node).contains("reloaded")))?;
        eventually("it leads", || Ok(http_status(&address, "/primary")? == "200"))?;
        assert_eq!(http_status(&address, "/readiness")?, "200");
        assert_eq!(http_status(&address, "/replica")?, "503");
        addresses.push(address);
    }
    let status = |path| http_status(&addresses[2], path);
    cluster.kill(Node::Shard(2))?;
    assert_eq!(
        [status("/")?, status("/primary?partial")?, status("/health")?],
        ["503", "200", "200"]
    );
    cluster.kill(Node::Shard(1))?;
    assert_eq!([status("/health")?, status("/liveness")?], ["503", "200"]);
    Ok(())
}
