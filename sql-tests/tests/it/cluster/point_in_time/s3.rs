//! SeaweedFS on loopback, behind a proxy that throttles, interrupts uploads and shortens listings.

use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    path::Path,
    process::{Command, Stdio},
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    thread,
};

use anyhow::{Result, ensure};
use cortex_sql_tests::cluster::free_port;
use tempfile::TempDir;

use super::Background;
use crate::{http::curl, limits::eventually};

/// The proxy changes requests, so they pass it without a signature.
const IDENTITIES: &str = r#"{"identities": [
    {"name": "anonymous", "actions": ["Admin"]},
    {"name": "test", "actions": ["Admin"], "credentials": [{"accessKey": "test", "secretKey": "test"}]}]}"#;

static N_PUTS: AtomicUsize = AtomicUsize::new(0);
static N_OTHERS: AtomicUsize = AtomicUsize::new(0);
static N_LATER_PAGES: AtomicUsize = AtomicUsize::new(0);

/// Each fault hits one of this many requests.
const PERIOD: usize = 11;

/// A server with the bucket `backups`.
pub struct S3 {
    pub direct: String,
    pub faulty: String,
    _server: Background,
    _directory: TempDir,
}

impl S3 {
    pub fn start(weed: &Path) -> Result<S3> {
        let (directory, port, mut command) =
            (tempfile::tempdir()?, free_port()?, Command::new(weed));
        fs::write(directory.path().join("s3.json"), IDENTITIES)?;
        command.args(["-logdir=.", "server", "-dir=.", "-ip=127.0.0.1", "-master.telemetry=false"]);
        command.args(["-volume.max=100", "-s3", "-s3.config=s3.json", "-s3.port.iceberg=0"]);
        for part in ["master", "volume", "filer", "s3"] {
            command.arg(format!("-{part}.port={}", if part == "s3" { port } else { free_port()? }));
            command.arg(format!("-{part}.port.grpc={}", free_port()?));
        }
        let server = Background(command.current_dir(&directory).stderr(Stdio::null()).spawn()?);
        let direct = format!("http://127.0.0.1:{port}");
        for name in ["backups", "backups/probe"] {
            let put = || curl(&format!("{direct}/{name}"), &["-X", "PUT"], None);
            eventually("S3 accepts writes", || Ok(put().is_ok_and(|it| it.status == 200)))?;
        }
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let faulty = format!("http://{}", listener.local_addr()?);
        thread::spawn(move || {
            listener
                .incoming()
                .flatten()
                .for_each(|it| drop(thread::spawn(move || relay(it, port))));
        });
        Ok(S3 { direct, faulty, _server: server, _directory: directory })
    }

    pub fn check_faults_happened(&self) -> Result<()> {
        let counts = [&N_PUTS, &N_OTHERS, &N_LATER_PAGES].map(|it| it.load(Relaxed));
        ensure!(counts.iter().all(|it| *it > PERIOD), "too few requests: {counts:?}");
        Ok(())
    }
}

/// Serves one request, and closes the connection.
fn relay(mut client: TcpStream, port: u16) -> Result<()> {
    let (mut reader, mut head) = (BufReader::new(&client), String::new());
    while reader.read_line(&mut head)? > 2 {}
    let length = head.lines().find_map(|it| it.strip_prefix("content-length: "));
    let mut body = vec![0; length.unwrap_or("0").parse()?];
    reader.read_exact(&mut body)?;
    let is_put = head.starts_with("PUT");
    let fault = if is_put { &N_PUTS } else { &N_OTHERS }.fetch_add(1, Relaxed) % PERIOD;
    N_LATER_PAGES.fetch_add(head.contains("continuation-token").into(), Relaxed);
    if fault == 0 {
        let response = "HTTP/1.1 503 Slow Down\r\nconnection: close\r\n\r\n<Error><Code>SlowDown</Code></Error>";
        return Ok(client.write_all(response.as_bytes())?);
    }
    let head = head
        .replacen("\r\n", "\r\nconnection: close\r\n", 1)
        .replace("list-type=2", "list-type=2&max-keys=3");
    let mut server = TcpStream::connect(("127.0.0.1", port))?;
    server.write_all(head.as_bytes())?;
    if is_put && fault == 4 {
        return Ok(server.write_all(&body[..body.len() / 2])?);
    }
    server.write_all(&body)?;
    let mut response = Vec::new();
    server.read_to_end(&mut response)?;
    if fault != 8 {
        client.write_all(&response)?;
    }
    Ok(())
}
