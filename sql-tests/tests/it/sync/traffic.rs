//! The bytes of a round, and the cost of many devices.

use std::{
    io::{Read, Write},
    net::TcpStream,
    sync::atomic::Ordering::SeqCst,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::Cluster;

const BYTES_MAX: usize = 10_000;

fn cluster_with(n_rows: usize) -> Result<Cluster> {
    let mut cluster = Cluster::start(
        "CREATE TABLE t (id int PRIMARY KEY, body text, n int) WITH (shard_by = 'hash(id)');
        ALTER TABLE t ALTER n SET (merge = 'sum');
        CREATE PUBLICATION p FOR TABLE t WITH (sync = true)",
    )?;
    cluster.sql.set_read_timeout(Duration::from_secs(1200))?;
    cluster.run(&format!(
        "INSERT INTO t SELECT id, md5(id::text), 0 FROM generate_series(1, {n_rows}) id"
    ))?;
    Ok(cluster)
}

fn check_ten_changed_rows(n_rows: usize) -> Result<()> {
    let mut cluster = cluster_with(n_rows)?;
    let mut device = cluster.device("postgres")?;
    let change = format!("UPDATE t SET body = md5(body) WHERE id % {} = 0", n_rows / 10);
    for (way, expected) in [("pull", "0|10|0"), ("push", "10|10|0"), ("comparison", "0|10|0")] {
        if way == "push" { device.run(&change) } else { cluster.run(&change) }?;
        if way == "comparison" {
            cluster.restart()?;
        }
        cluster.relay.n_bytes.store(0, SeqCst);
        let started = Instant::now();
        assert_eq!(device.sync()?, expected, "{way}");
        let n_bytes = cluster.relay.n_bytes.load(SeqCst);
        println!("{way} of 10 rows of {n_rows}: {n_bytes} bytes, {:.2?}", started.elapsed());
        ensure!(n_bytes < BYTES_MAX, "{way}: {n_bytes} bytes");
    }
    // More differences than the first sketch holds, and then more than are worth finding.
    for modulus in [n_rows / 200, 2] {
        cluster.run(&format!("DELETE FROM t WHERE id % {modulus} = 1"))?;
        cluster.restart()?;
        device.sync()?;
        let sum = "SELECT count(*), sum(hashtext(id || body)) FROM t";
        assert_eq!(device.run(sum)?, cluster.run(sum)?);
    }
    Ok(())
}

#[test]
fn ten_changed_rows_transfer_under_10_kb() -> Result<()> {
    check_ten_changed_rows(6000)
}

#[test]
#[ignore = "slow; the nightly step sync_at_scale runs it"]
fn ten_changed_rows_of_a_million_transfer_under_10_kb() -> Result<()> {
    check_ten_changed_rows(1_000_000)
}

/// Sends one request on a new connection, as a device does after its pause.
fn post(address: &str, route: &str, device: usize, mut body: Value) -> Result<Value> {
    body["device"] = json!({"secret": format!("{device:016}"), "name": device.to_string()});
    body["publications"] = json!(["p"]);
    let (body, mut stream, mut response) =
        (body.to_string(), TcpStream::connect(address)?, String::new());
    let head = format!("Host: {address}\r\nConnection: close\r\nContent-Type: application/json");
    let request = format!(
        "POST /v1/sync/{route} HTTP/1.1\r\n{head}\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes())?;
    stream.read_to_string(&mut response)?;
    ensure!(response.starts_with("HTTP/1.1 200"), "{response}");
    Ok(serde_json::from_str(response.split_once("\r\n\r\n").context("no body")?.1)?)
}

/// Returns the CPU time of a process in milliseconds, and its anonymous memory in kB.
fn usage(process: u32) -> Result<[f64; 2]> {
    let read = |file: &str| std::fs::read_to_string(format!("/proc/{process}/{file}"));
    let (stat, status) = (read("stat")?, read("status")?);
    let ticks: f64 = stat.split(' ').skip(13).take(2).filter_map(|it| it.parse::<f64>().ok()).sum();
    let memory = status.lines().find_map(|it| it.strip_prefix("RssAnon:")).context("RssAnon")?;
    Ok([ticks * 10.0, memory.trim_end_matches("kB").trim().parse()?])
}

/// docs/benchmarks.md has the figures.
#[test]
#[ignore = "a benchmark; the nightly step sync_at_scale runs it"]
fn thousand_devices_report_their_cost() -> Result<()> {
    const N_DEVICES: usize = 1000;
    const N_ROUNDS: usize = 5;
    let mut cluster = cluster_with(1000)?;
    let (address, process) = (cluster.server.http_address()?, cluster.server.process_id());
    let schema =
        post(&address, "pull", 0, json!({"reports": true, "wants": {"changes": {}}}))?["schema"]
            .take();
    let (table, mut cursors) = (&schema["tables"][0], vec![Value::Null; N_DEVICES]);
    let layout = json!({"cluster": schema["cluster"], "table": table["id"], "schema": "public", "name": "t",
        "columns": table["columns"], "key": table["key"]});
    let mut pull = |device: usize, waits: bool| {
        let cursor = &mut cursors[device];
        let wants = json!({"changes": {"cursor": cursor, "waits": waits}});
        let body =
            json!({"schema": schema["version"], "reports": cursor.is_null(), "wants": wants});
        let mut changes = post(&address, "pull", device, body)?["changes"].take();
        *cursor = changes["cursor"].take();
        anyhow::Ok(changes["tables"][0]["rows"].as_array().map_or(0, Vec::len))
    };
    pull(0, true)?;
    let first = usage(process)?;
    for work in ["first contact", "pull without changes", "pull of 10 rows", "push of 1 edit"] {
        let (before, n_rounds) =
            (usage(process)?, if work == "first contact" { 1 } else { N_ROUNDS });
        for round in 1..=n_rounds {
            let n_changed = if work == "pull of 10 rows" { 10 } else { 0 };
            cluster.run(&format!(
                "UPDATE t SET body = md5(body) WHERE id BETWEEN 1 AND {n_changed}"
            ))?;
            for device in 0..N_DEVICES {
                if work != "push of 1 edit" {
                    assert_eq!(pull(device, device == 0)?, n_changed);
                    continue;
                }
                let edit = json!({"id": round, "transaction": round, "edited_micros": 0, "layout": 0,
                    "key": [(device % 100 + 1).to_string()], "old": {"3": "0"}, "new": {"3": "1"}});
                let body =
                    json!({"sent_micros": 0, "stream": 1, "layouts": [layout], "edits": [edit]});
                post(&address, "push", device, body)?;
            }
        }
        let after = usage(process)?;
        let cpu = (after[0] - before[0]) / (n_rounds * N_DEVICES) as f64;
        println!(
            "{work}: {cpu:.2} ms of CPU, {:.1} kB more memory per device",
            (after[1] - first[1]) / N_DEVICES as f64
        );
    }
    assert_eq!(cluster.run("SELECT sum(n) FROM t")?, (N_DEVICES * N_ROUNDS).to_string());
    assert_eq!(cluster.run("SELECT count(*) FROM cortex.devices")?, N_DEVICES.to_string());
    Ok(())
}
