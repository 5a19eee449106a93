//! Tests which statements are traced, by the spans in the log.

use std::{fs, net::TcpListener};

use anyhow::Result;
use cortex_sql_tests::{Client, KillAtEnd, client::Target, cluster::free_port};

use super::{JSON, curl};
use crate::backup::program;

/// Runs `work` with a client and the URL of the API on a new server. Returns the server's log.
fn log_of(
    variables: &[(&str, &str)],
    work: impl FnOnce(&mut Client, &str) -> Result<()>,
) -> Result<String> {
    let (directory, port) = (tempfile::tempdir()?, free_port()?);
    let (log, http) = (directory.path().join("log"), format!("127.0.0.1:{}", free_port()?));
    let mut command = program("start")?;
    command.args(["--shards", "1", "--listen", &format!("127.0.0.1:{port}"), "--http", &http]);
    command.current_dir(&directory).env("RUST_LOG", "warn,traces=info").envs(variables.to_vec());
    let _server = KillAtEnd(command.stderr(fs::File::create(&log)?).spawn()?);
    let retries = ["--retry", "60", "--retry-delay", "1", "--retry-connrefused"];
    curl(&format!("http://{http}/primary"), &retries, None)?;
    work(&mut Client::connect(&Target::local(port))?, &format!("http://{http}/v1/sql"))?;
    Ok(fs::read_to_string(log)?)
}

#[test]
fn switches_turn_traces_off_and_invalid_values_only_warn() -> Result<()> {
    let select = |client: &mut Client, _: &str| Ok(client.simple("SELECT 1").map(drop)?);
    assert!(!log_of(&[("OTEL_TRACES_SAMPLER", "always_off")], select)?.contains("trace_id"));
    let invalid = ("OTEL_TRACES_SAMPLER_ARG", "half");
    let log = log_of(&[invalid], select)?;
    assert!(log.contains("trace_id") && log.contains(invalid.0), "{log}");
    let collector = TcpListener::bind("127.0.0.1:0")?;
    let url = format!("http://{}", collector.local_addr()?);
    for switch in [("OTEL_SDK_DISABLED", "TRUE"), ("OTEL_TRACES_EXPORTER", "none")] {
        // The sampler is read only if a layer takes spans.
        let log = log_of(
            &[switch, invalid, ("RUST_LOG", "warn"), ("OTEL_EXPORTER_OTLP_ENDPOINT", &url)],
            select,
        )?;
        assert!(!log.contains(invalid.0), "{log}");
    }
    collector.set_nonblocking(true)?;
    assert!(collector.accept().is_err(), "a span was exported");
    Ok(())
}

#[test]
fn statement_continues_the_trace_of_its_comment_or_header() -> Result<()> {
    let parent = |trace: u32| format!("00-{trace:032x}-00000000000000ab-01");
    let comment = |trace: u32| format!("/*action='a',traceparent='{}'*/", parent(trace));
    let log = log_of(&[], |client, url| {
        client.simple("CREATE TABLE t (id int PRIMARY KEY)")?;
        // Later rounds use cached plans.
        for id in 0..4 {
            let sql = format!("SELECT * FROM t WHERE id = {id}");
            client.simple(&format!("{sql} {}", comment(1)))?;
            client.simple(&format!("{} {sql}", comment(2)))?;
            client.simple(&sql)?;
            client.extended(&format!("{sql}; {}", comment(3)), &[], false)?;
            client.extended(&format!("{} {sql}", comment(4)), &[], false)?;
            client.extended(&sql, &[], false)?;
            let header = format!("traceparent: {}", parent(5));
            curl(url, &[JSON[0], JSON[1], "--header", &header], Some(br#"{"query": "SELECT 1"}"#))?;
        }
        client.simple(&format!("SELECT $${}$$", comment(6)))?;
        client.simple(&format!("SELECT 1 {}", comment(7).replace("-01", "-00")))?;
        client.simple(&format!("SELECT 1 {}", comment(0)))?;
        Ok(())
    })?;
    let spans = || log.lines().filter(|it| it.contains("parent_id=00000000000000ab"));
    let count =
        |trace: u32| spans().filter(|it| it.contains(&format!("trace_id={trace:032x}"))).count();
    assert_eq!([0, 1, 2, 3, 4, 5, 6, 7].map(count), [0, 4, 4, 4, 4, 4, 0, 0], "{log}");
    Ok(())
}
