//! Tests that the packages run in a clean environment: the archive, the wheel, the image, and the
//! result of `cargo install`.
//!
//! `CORTEX_PACKAGES` names the output directory of `cargo xtask package`. `CORTEX_PACKAGES_PROFILE`
//! sets the build profile of the other packages (default `release`).

use std::{
    fs::File,
    io::{BufRead, BufReader, Write},
    net::TcpListener,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use cortex_sql_tests::{
    Client, CortexServer, KillAtEnd, client::Target, cluster::free_port, note_skip, skip,
};
use flate2::read::GzDecoder;

use crate::{
    clients::{client, is_installed, psql_program},
    docs::{
        blocks, page,
        python::{check_client, output_of},
        section,
    },
};

const N_SHARDS: usize = 3;

const SHARDED: &str = "CREATE TABLE t (id int PRIMARY KEY, v int) WITH (shard_by = 'hash(id)');
    INSERT INTO t SELECT g, g % 3 FROM generate_series(1, 300) g";
const QUESTION: &str = "SELECT v, count(*) FROM t GROUP BY v ORDER BY v";

/// Prints where a server is, and ends it at a line of input.
const SCRIPT: &str = "
import sys, cortexdb
with cortexdb.start(shards=3) as db:
    print(db.url, flush=True)
    sys.stdin.readline()
";

/// A container on a busy machine takes a while to start.
const START_TIMEOUT: Duration = Duration::from_secs(60);

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn profile() -> String {
    std::env::var("CORTEX_PACKAGES_PROFILE").unwrap_or("release".into())
}

fn package(ending: &str) -> Result<PathBuf> {
    let folder = std::env::var_os("CORTEX_PACKAGES");
    let folder = folder.context("CORTEX_PACKAGES is not set: cargo xtask package makes some")?;
    for entry in std::fs::read_dir(&folder)? {
        let path = entry?.path();
        if path.to_string_lossy().ends_with(ending) {
            // Commands run elsewhere.
            return Ok(path.canonicalize()?);
        }
    }
    bail!("{} has no {ending}", folder.display())
}

fn answers(client: &mut Client) -> Result<()> {
    client.simple(SHARDED)?;
    let rows = client.simple(QUESTION)?.text();
    let row = |v: &str| vec![Some(v.to_owned()), Some("100".to_owned())];
    ensure!(rows == [row("0"), row("1"), row("2")], "{rows:?}");
    let plan = format!("{:?}", client.simple(&format!("EXPLAIN {QUESTION}"))?.text());
    ensure!(plan.contains(&format!("route=All({N_SHARDS})")), "{plan}");
    Ok(())
}

fn done(command: &mut Command) -> Result<String> {
    let out = command.output().with_context(|| format!("{command:?}"))?;
    let said = String::from_utf8_lossy(&out.stderr);
    ensure!(out.status.success(), "{command:?}: {said}");
    Ok(String::from_utf8(out.stdout)?)
}

/// Returns true if a command works here, and reports a skip otherwise.
fn is_there(command: &mut Command, what: &str) -> bool {
    let is_there = command.output().is_ok_and(|out| out.status.success());
    if !is_there {
        note_skip(what);
    }
    is_there
}

/// Checks that the program prints its commit, starts, answers a query and stops.
fn runs(program: &Path) -> Result<()> {
    let version = done(Command::new(program).arg("--version"))?;
    if let Ok(commit) = done(Command::new("git").args(["rev-parse", "--short=9", "HEAD"])) {
        ensure!(version.ends_with(&format!(" ({})\n", commit.trim())), "{version}");
    }
    let mut server = CortexServer::start_binary(program, N_SHARDS)?;
    answers(&mut server.connect()?)?;
    server.stop()
}

#[test]
#[ignore = "needs the packages that .ci/nightly builds"]
fn the_archive_runs() -> Result<()> {
    let empty = tempfile::tempdir()?;
    let archive = package(".tar.gz")?;
    tar::Archive::new(GzDecoder::new(File::open(&archive)?)).unpack(empty.path())?;
    let name = archive.file_name().context("a name")?.to_string_lossy().into_owned();
    let folder = empty.path().join(name.trim_end_matches(".tar.gz"));
    let program = folder.join("cortexdb");
    runs(&program)?;

    // The systemd unit, with the program's local path.
    let path = folder.join("cortexdb.service");
    let unit = std::fs::read_to_string(&path)?;
    let here = unit.replace("=/usr/local/bin/cortexdb ", &format!("={} ", program.display()));
    ensure!(here != unit, "{unit}");
    std::fs::write(&path, here)?;
    if is_there(Command::new("systemd-analyze").arg("--version"), "no systemd") {
        let out = Command::new("systemd-analyze").arg("verify").arg(&path).output()?;
        let said = String::from_utf8_lossy(&out.stderr);
        ensure!(out.status.success() && said.is_empty(), "{said}");
    }
    Ok(())
}

#[test]
#[ignore = "needs the packages that .ci/nightly builds"]
fn the_wheel_gives_a_command_servers_and_a_client() -> Result<()> {
    let mut python = Command::new("python3");
    if !is_there(python.args(["-c", "import ensurepip, venv"]), "no Python with venv and pip") {
        return Ok(());
    }
    let empty = tempfile::tempdir()?;
    let place = empty.path().join("venv");
    done(Command::new("python3").args(["-m", "venv"]).arg(&place))?;
    let program = |name: &str| place.join("bin").join(name);
    let mut install = Command::new(program("python"));
    install.args(["-m", "pip", "install", "--no-index", "--quiet"]).arg(package(".whl")?);
    done(&mut install)?;
    runs(&program("cortexdb"))?;

    let mut python = Command::new(program("python"));
    python.args(["-c", SCRIPT]).current_dir(empty.path());
    let python = python.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let mut python = KillAtEnd(python);
    let mut url = String::new();
    BufReader::new(python.0.stdout.take().context("output")?).read_line(&mut url)?;
    let target = Target::parse(url.trim()).with_context(|| format!("no address: {url:?}"))?;
    answers(&mut Client::connect(&target)?)?;
    writeln!(python.0.stdin.take().context("input")?)?;
    ensure!(python.0.wait()?.success(), "Python failed");
    ensure!(Client::connect(&target).is_err(), "the server goes on");

    // The steps above need neither psycopg nor NumPy.
    let python = program("python");
    let with_client = format!("{}[client]", package(".whl")?.display());
    let install = ["-m", "pip", "install", "--quiet", with_client.as_str(), "numpy"];
    output_of(Command::new(&python).args(install))?;
    let text = page("docs/operations.md")?;
    let examples = blocks(section(&text, "Installing")?, "python");
    for code in examples.into_iter().chain(["import cortexdb.ingestion"]) {
        output_of(Command::new(&python).args(["-c", code]).current_dir(empty.path()))?;
    }
    check_client(&python, empty.path(), "")
}

/// Installs from a path and from a repository URL, which cargo clones.
#[test]
#[ignore = "as slow as a release build: part of .ci/nightly"]
fn cargo_installs_the_program() -> Result<()> {
    let root = root().canonicalize()?;
    let url = format!("file://{}", root.display());
    let folder = root.join("gateway").display().to_string();
    // Reuse the artifacts already compiled in this directory.
    let target = std::env::var_os("CARGO_TARGET_DIR").map_or(root.join("target"), PathBuf::from);
    let install = |place: &Path, target: &Path| {
        let mut cargo = cortex_sql_tests::server::cargo();
        cargo.current_dir(place).args(["install", "--locked", "--profile", &profile()]);
        cargo.env("CARGO_TARGET_DIR", target).arg("--root").arg(place);
        cargo
    };
    let empty = tempfile::tempdir()?;
    done(install(empty.path(), &target).args(["--path", &folder]))?;
    runs(&empty.path().join("bin/cortexdb"))?;

    // Cargo would take the checkout's crates for those of its clone, and miss an uncommitted file.
    // A wrapper's path is part of each workspace crate's key, so only dependencies are reused.
    // The build runs in a linked copy of the artifacts, so that it leaves nothing behind.
    let empty = tempfile::tempdir()?;
    let copy = tempfile::tempdir_in(&target)?;
    let artifacts = target.join(if profile() == "dev" { "debug".into() } else { profile() });
    done(Command::new("cp").arg("-al").arg(artifacts).arg(copy.path()))?;
    let mut cargo = install(empty.path(), copy.path());
    cargo.env("RUSTC_WORKSPACE_WRAPPER", "/usr/bin/env").args(["--git", &url, "cortex-gateway"]);
    let out = cargo.output()?;
    let said = String::from_utf8_lossy(&out.stderr);
    ensure!(out.status.success() && said.contains(" cortex-types v"), "{said}");
    runs(&empty.path().join("bin/cortexdb"))
}

/// A container that is stopped and removed on drop.
struct Container(String);

impl Drop for Container {
    fn drop(&mut self) {
        let _ = Command::new("docker").args(["rm", "--force", &self.0]).output();
    }
}

#[test]
#[ignore = "as slow as a release build: part of .ci/nightly"]
fn the_image_runs() -> Result<()> {
    let is_running = is_there(Command::new("docker").arg("version"), "no Docker engine answers");
    if !is_running || !is_installed("psql") {
        return Ok(());
    }
    let mut build = Command::new("docker");
    build.current_dir(root()).args(["build", "--quiet", "--file", "docker/Dockerfile"]);
    let image = done(build.arg("--build-arg").arg(format!("PROFILE={}", profile())).arg("."))?;
    let port = free_port()?;
    let mut run = Command::new("docker");
    run.args(["run", "--detach", "--env", "POSTGRES_PASSWORD=secret"]);
    run.args(["--publish", &format!("127.0.0.1:{port}:5432"), image.trim()]);
    let container = done(run.args(["start", "--shards", &N_SHARDS.to_string()]))?;
    let _container = Container(container.trim().to_owned());
    await_answer(port, "SELECT 1")?;
    ask(port, SHARDED)?;
    let rows = ask(port, QUESTION)?;
    ensure!(rows == "0|100\n1|100\n2|100\n", "{rows}");
    Ok(())
}

/// Queries a container through a local port.
fn ask(port: u16, sql: &str) -> Result<String> {
    let mut psql = client(psql_program(), &Target::local(port));
    done(psql.env("PGPASSWORD", "secret").args(["-X", "-A", "-t", "-c", sql]))
}

/// Like `ask`, but retries until the container responds.
fn await_answer(port: u16, sql: &str) -> Result<String> {
    let since = Instant::now();
    loop {
        match ask(port, sql) {
            Ok(answer) => return Ok(answer),
            Err(error) => ensure!(since.elapsed() < START_TIMEOUT, "{error:#}"),
        }
        thread::sleep(Duration::from_millis(200));
    }
}

/// Containers and volumes with a unique project name, removed on drop.
struct Composed(String);

impl Composed {
    fn command(&self) -> Command {
        let mut command = Command::new("docker");
        command.current_dir(root()).env("POSTGRES_PASSWORD", "secret").env("PROFILE", profile());
        command.args(["compose", "--project-name", &self.0, "--file", "docker/compose.yaml"]);
        command
    }
}

impl Drop for Composed {
    fn drop(&mut self) {
        let _ = self.command().args(["down", "--volumes"]).output();
    }
}

/// Follows docker/README.md.
#[test]
#[ignore = "as slow as a release build: part of .ci/nightly"]
fn containers_are_a_cluster() -> Result<()> {
    const GATEWAYS: [u16; 2] = [5432, 5433];
    let docker = |arguments: &[&str]| {
        is_there(Command::new("docker").args(arguments), "no Docker engine with compose answers")
    };
    if !docker(&["version"]) || !docker(&["compose", "version"]) || !is_installed("psql") {
        return Ok(());
    }
    if GATEWAYS.iter().any(|port| TcpListener::bind(("127.0.0.1", *port)).is_err()) {
        return skip("the ports of the compose file are taken");
    }
    let composed = Composed(format!("cortexdb-test-{}", std::process::id()));
    done(composed.command().args(["up", "--build", "--detach"]))?;
    let [first, second] = GATEWAYS;
    await_answer(first, "SELECT 1")?;
    ask(first, SHARDED)?;
    // The other gateway sees the catalog change with a short delay.
    let rows = await_answer(second, QUESTION)?;
    ensure!(rows == "0|100\n1|100\n2|100\n", "{rows}");
    Ok(())
}
