//! Tests which statements are traced, by the spans in the log, and the export over HTTPS.

use std::{
    fs,
    io::{BufRead, BufReader},
    net::TcpListener,
    sync::{Arc, mpsc},
    thread,
    time::Duration,
};

use anyhow::Result;
use cortex_sql_tests::{Client, KillAtEnd, client::Target, cluster::free_port};
use tokio_rustls::rustls::{
    ServerConfig, ServerConnection, StreamOwned, pki_types::PrivatePkcs8KeyDer,
};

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

/// Accepts a TLS connection, and returns the head of its first request.
fn request_head(collector: &TcpListener, config: &Arc<ServerConfig>) -> Result<Vec<String>> {
    let stream = StreamOwned::new(ServerConnection::new(config.clone())?, collector.accept()?.0);
    let lines = BufReader::new(stream).lines();
    Ok(lines.take_while(|it| !it.as_ref().is_ok_and(String::is_empty)).collect::<Result<_, _>>()?)
}

#[test]
fn exporter_sends_its_headers_over_https_only_to_a_trusted_collector() -> Result<()> {
    let generate = || rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]);
    let (own, other) = (generate()?, generate()?);
    let key = PrivatePkcs8KeyDer::from(own.signing_key.serialize_der());
    let config = ServerConfig::builder_with_provider(cortex_tls::provider())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth();
    let config = Arc::new(config.with_single_cert(vec![own.cert.der().clone()], key.into())?);
    for (trusted, is_own) in [(&own, true), (&other, false)] {
        let file = tempfile::NamedTempFile::new()?;
        fs::write(&file, trusted.cert.pem())?;
        let collector = TcpListener::bind("127.0.0.1:0")?;
        let address = collector.local_addr()?;
        let (url, path) = (format!("https://{address}"), file.path().display().to_string());
        let variables = [
            ("OTEL_EXPORTER_OTLP_ENDPOINT", url.as_str()),
            ("OTEL_EXPORTER_OTLP_CERTIFICATE", path.as_str()),
            ("OTEL_EXPORTER_OTLP_HEADERS", "Authorization=Basic%20secret==, team = a%2Cb,secret,"),
        ];
        let (config, (sender, heads)) = (config.clone(), mpsc::channel());
        thread::spawn(move || drop(sender.send(request_head(&collector, &config))));
        let log = log_of(&variables, |client, _| {
            client.simple("SELECT 1")?;
            let head = heads.recv_timeout(Duration::from_secs(60))?;
            assert_eq!(head.is_ok(), is_own, "{head:?}");
            let Ok(head) = head else { return Ok(()) };
            assert_eq!(head[0], "POST /v1/traces HTTP/1.1");
            let host = format!("host: {address}");
            for line in [host.as_str(), "authorization: Basic secret==", "team: a,b"] {
                assert!(head.iter().any(|it| it == line), "{head:?}");
            }
            Ok(())
        })?;
        assert!(log.contains("ignoring entry 3 of") && !log.contains("secret"), "{log}");
    }
    Ok(())
}
