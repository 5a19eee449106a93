//! Tests which statements are traced, by the spans in the log.

use std::{fs, net::TcpListener};

use anyhow::Result;
use cortex_sql_tests::{Client, KillAtEnd, client::Target, cluster::free_port};

use super::curl;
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
