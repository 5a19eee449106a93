//! Tests lock waits, problems, metrics, traces and the demo in clusters of processes.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{BufRead, BufReader, Read, Write},
    net::TcpListener,
    process::{Child, Stdio},
    sync::mpsc,
    thread,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{
    cluster::{ClusterOptions, ClusterServer, Host, Node, free_port, terminate},
    patience::await_value,
};
use serde_json::Value;

use crate::{
    backup::program,
    http::{JSON, curl},
    limits::eventually,
    monitoring::table,
};

#[test]
fn row_lock_wait_names_its_blocker_on_another_gateway() -> Result<()> {
    let _alone = super::alone();
    let cluster = ClusterServer::start(2, 2)?;
    let (mut holder, mut waiter, mut watcher) =
        (cluster.connect(1)?, cluster.connect(2)?, cluster.connect(2)?);
    holder.simple("CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 0)")?;
    let (holding, waiting) = (
        table(&mut holder, "SELECT pg_backend_pid()")?,
        table(&mut waiter, "SELECT pg_backend_pid()")?,
    );
    holder.simple("BEGIN; UPDATE t SET v = 1 WHERE id = 1")?;
    waiter.simple("SET statement_timeout = '120s'")?;
    let update =
        thread::spawn(move || waiter.simple("UPDATE t SET v = v + 10 WHERE id = 1").map(drop));
    await_value(
        &mut watcher,
        &format!("SELECT pg_blocking_pids({waiting})"),
        &format!("{{{holding}}}"),
    )?;
    let event =
        format!("SELECT wait_event_type, wait_event FROM pg_stat_activity WHERE pid = {waiting}");
    assert_eq!(table(&mut watcher, &event)?, "Lock|transactionid");
    assert_eq!(table(&mut watcher, "SELECT pid FROM pg_locks WHERE NOT granted")?, waiting);
    let mut other = cluster.connect(1)?;
    let waits = "SELECT pid, blocking_pid, lock_type, shard_id, table_name, blocking_state, blocking_query FROM cortex.lock_waits";
    assert_eq!(
        table(&mut other, waits)?,
        format!("{waiting}|{holding}|row|1|t|idle in transaction|UPDATE t SET v = 1 WHERE id = 1")
    );
    assert_eq!(
        table(
            &mut other,
            "SELECT count(DISTINCT gateway_id), count(*), max(blocked_by[1]) FROM cortex.activity"
        )?,
        format!("2|4|{holding}")
    );
    let fix = "SELECT max(fix) FROM cortex.problems WHERE kind = 'blocking_session'";
    await_value(&mut watcher, fix, &format!("SELECT pg_terminate_backend({holding})"))?;
    let fix = table(&mut watcher, fix)?;
    watcher.simple(&fix)?;
    update.join().expect("the waiter")?;
    assert_eq!(table(&mut watcher, "SELECT v FROM t")?, "10");
    Ok(())
}

/// Returns the names of metrics in a text.
fn metric_names(text: &str) -> BTreeSet<&str> {
    let words = text.split(|it: char| !it.is_ascii_alphanumeric() && it != '_');
    words.filter(|it| it.starts_with("cortexdb_") || it.starts_with("process_")).collect()
}

#[test]
fn dashboard_alerts_and_manual_name_metrics_that_the_processes_serve() -> Result<()> {
    let _alone = super::alone();
    let mut cluster = ClusterServer::start(2, 1)?;
    let mut urls = Vec::new();
    for node in [Node::Meta, Node::Shard(1), Node::Gateway(1)] {
        let address = format!("127.0.0.1:{}", free_port()?);
        cluster.stop(node)?;
        cluster.add_flags(node, &["--http", &address, "--drain-delay", "0"])?;
        cluster.restart(node)?;
        eventually("it leads", || {
            Ok(curl(&format!("http://{address}/primary"), &[], None)?.status == 200)
        })?;
        urls.push(format!("http://{address}/metrics"));
    }
    let mut client = cluster.connect(1)?;
    let fix = table(
        &mut client,
        "SELECT fix FROM cortex.problems WHERE kind = 'no_follower' AND subject = 'shard 1'",
    )?;
    client.simple(&fix)?;
    client.simple("CREATE TABLE t AS SELECT generate_series(1, 25) id")?;
    let pages =
        urls.iter().map(|url| Ok(curl(url, &[], None)?.text())).collect::<Result<Vec<_>>>()?;
    ensure!(pages[0].contains("\ncortexdb_shard_leader{shard=\"0\"} 1\n"), "{}", pages[0]);
    ensure!(
        pages[1].contains("\ncortexdb_shard_rows_written_total{shard=\"1\"} 25\n"),
        "{}",
        pages[1]
    );
    ensure!(!pages[2].contains("cortexdb_shard_rows_written_total"), "{}", pages[2]);
    let (served, root) = (pages.concat(), concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
    for file in
        ["docker/monitoring/alerts.yaml", "docker/monitoring/dashboard.json", "docs/monitoring.md"]
    {
        let text = fs::read_to_string(format!("{root}/{file}"))?;
        let (used, known) = (metric_names(&text), metric_names(&served));
        ensure!(used.len() > 5 && used.is_subset(&known), "{file}: {:?}", used.difference(&known));
        let mut families =
            served.lines().filter_map(|it| it.strip_prefix("# TYPE ")?.split(' ').next());
        assert_eq!(
            families.find(|it| file.ends_with(".md") && !used.contains(it)),
            None,
            "not in the manual"
        );
    }
    cluster.kill(Node::Shard(1))?;
    await_value(
        &mut client,
        "SELECT max(fix) FROM cortex.problems WHERE kind = 'shard_down'",
        "SELECT cortex.promote(1)",
    )?;
    assert_eq!(table(&mut client, "SELECT n_tup_ins IS NULL FROM pg_stat_user_tables")?, "t");
    let page = curl(&urls[2], &[], None)?.text();
    ensure!(
        page.contains("cortexdb_shard_up{shard=\"1\"} 0")
            && page.contains("cortexdb_problems{severity=\"critical\"} 1"),
        "{page}"
    );
    Ok(())
}

/// Accepts OTLP requests, and passes each span on with the ID of its process.
fn collect(listener: &TcpListener, spans: &mpsc::Sender<(Value, Value)>) -> Result<()> {
    loop {
        let mut stream = BufReader::new(listener.accept()?.0);
        let head: Vec<String> =
            stream.by_ref().lines().map_while(Result::ok).take_while(|it| !it.is_empty()).collect();
        ensure!(head[0].starts_with("POST /v1/traces "), "{head:?}");
        let length =
            head.iter().find_map(|it| it.strip_prefix("content-length: ")).context("no length")?;
        let body: Value = serde_json::from_reader(stream.by_ref().take(length.parse()?))?;
        stream
            .get_mut()
            .write_all(b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 0\r\n\r\n")?;
        let batch = &body["resourceSpans"][0];
        for span in batch["scopeSpans"][0]["spans"].as_array().context("no spans")? {
            spans.send((
                batch["resource"]["attributes"][2]["value"]["intValue"].clone(),
                span.clone(),
            ))?;
        }
    }
}

#[test]
fn trace_follows_a_statement_to_each_shard_and_logs_are_json() -> Result<()> {
    let _alone = super::alone();
    let (listener, (sender, received)) = (TcpListener::bind("127.0.0.1:0")?, mpsc::channel());
    let endpoint = format!("OTEL_EXPORTER_OTLP_ENDPOINT=http://{}", listener.local_addr()?);
    thread::spawn(move || collect(&listener, &sender));
    let prefix = ["env", "CORTEX_LOG_FORMAT=json", &endpoint].map(str::to_owned).to_vec();
    let host = Box::new(move |_| Host { prefix: prefix.clone(), ..Host::loopback() });
    let cluster = ClusterServer::start_with(ClusterOptions { host, ..ClusterOptions::new(2, 1)? })?;
    let mut client = cluster.connect(1)?;
    client.simple("CREATE TABLE t (id int PRIMARY KEY, v text) WITH (shard_by = 'hash(id)')")?;
    client.simple("SELECT count(*) FROM t WHERE v <> 'private'")?;
    let mut spans: Vec<(Value, Value)> = Vec::new();
    let statement = loop {
        spans.push(
            received.recv_timeout(Duration::from_secs(30)).with_context(|| format!("{spans:?}"))?,
        );
        let Some((_, root)) =
            spans.iter().find(|it| it.1.to_string().contains("FROM t WHERE v <> $1"))
        else {
            continue;
        };
        let children = spans.iter().filter(|(_, it)| {
            it["traceId"] == root["traceId"] && it["parentSpanId"] == root["spanId"]
        });
        if children.map(|it| it.0.to_string()).collect::<BTreeSet<_>>().len() == 3 {
            break root;
        }
    };
    assert_eq!(statement["name"], "select");
    client.simple("SELECT 'two\nlines'::int").expect_err("invalid input");
    let log = cluster.log(Node::Gateway(1));
    let lines = log
        .lines()
        .map(|it| serde_json::from_str(it).context(it.to_owned()))
        .collect::<Result<Vec<Value>>>()?;
    ensure!(
        lines.iter().any(|it| it["code"] == "22P02")
            && lines.iter().any(|it| it["target"] == "progress"),
        "{log}"
    );
    Ok(())
}

/// Kills a process at the end of a test that has failed.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[test]
fn demo_loses_no_write_when_its_leader_is_killed_and_leaves_no_files() -> Result<()> {
    let _alone = super::alone();
    let (directory, files) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let (log, http) = (directory.path().join("log"), format!("127.0.0.1:{}", free_port()?));
    let mut command = program("demo")?;
    command
        .args(["--listen", &format!("127.0.0.1:{}", free_port()?), "--http", &http])
        .env("TMPDIR", files.path());
    let mut demo = Running(command.stdin(Stdio::null()).stderr(File::create(&log)?).spawn()?);
    while !fs::read_to_string(&log)?.contains(&format!("the demo is ready: open http://{http}/")) {
        // The demo exits if its setup takes too long.
        ensure!(demo.0.try_wait()?.is_none(), "{}", fs::read_to_string(&log)?);
        thread::sleep(Duration::from_millis(100));
    }
    let status = || curl(&format!("http://{http}/v1/demo"), &[], None)?.json();
    let kill = |options: &[&str]| {
        curl(&format!("http://{http}/v1/demo/kill-leader"), &[&JSON, options].concat(), Some(b"{}"))
    };
    for example in status()?["examples"].as_array().expect("a list of examples") {
        let request = serde_json::json!({ "query": example["sql"] }).to_string();
        let reply = curl(&format!("http://{http}/v1/sql"), &JSON, Some(request.as_bytes()))?;
        assert_eq!(reply.status, 200, "{}", reply.text());
    }
    eventually("it has written", || Ok(status()?["verified"].as_u64() > Some(5)))?;
    assert_eq!(kill(&["--header", "Origin: http://other.example"])?.status, 403);
    let killed = kill(&[])?;
    assert_eq!((killed.status, kill(&[])?.status), (200, 409), "{}", killed.text());
    eventually("a new leader serves", || Ok(status()?["killed"]["failover_seconds"].is_number()))?;
    let before = status()?["acknowledged"].as_u64();
    eventually("it has verified later writes", || Ok(status()?["verified"].as_u64() > before))?;
    assert_eq!(status()?["lost"], 0);
    terminate(demo.0.id())?;
    eventually("it has exited", || Ok(demo.0.try_wait()?.is_some()))?;
    assert_eq!(fs::read_dir(files.path())?.count(), 0);
    Ok(())
}
