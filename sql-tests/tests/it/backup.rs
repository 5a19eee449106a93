//! Tests of `cortexdb backup` and `cortexdb restore`: single process, cluster, under load, and
//! error cases.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    net::TcpListener,
    path::Path,
    process::{Command, Output, Stdio},
    sync::atomic::{AtomicBool, AtomicI64, Ordering},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow, ensure};
use cortex_sql_tests::{
    Client, CortexServer, SetAtEnd, client::Target, cluster::free_port, server,
};

use crate::limits::eventually;

pub(crate) const SHARDS: usize = 3;

/// A command that should be refused and keeps running is killed after this time.
const REFUSAL_MAX: Duration = Duration::from_secs(60);

/// How long writers run before and after a backup.
const WRITING: Duration = Duration::from_millis(300);

/// One object of each kind: home, sharded and reference tables, sequences, views, roles, documents
/// and vectors.
pub(crate) const SCHEMA: &str = "
    CREATE TABLE home (id serial PRIMARY KEY, name text NOT NULL UNIQUE);
    CREATE TABLE hashed (id int PRIMARY KEY, home int, v numeric) WITH (shard_by = 'hash(id)');
    CREATE TABLE ranged (at date PRIMARY KEY, v int) SHARD BY RANGE (at);
    CREATE TABLE refs (code text PRIMARY KEY, name text) WITH (shard_by = 'reference');
    CREATE TABLE items (id int PRIMARY KEY, e vector(3)) WITH (shard_by = 'hash(id)');
    CREATE INDEX ON items USING hnsw (e vector_l2_ops);
    CREATE INDEX ON hashed (v);
    CREATE VIEW sums AS SELECT h.name, sum(v) AS v FROM home h JOIN hashed ON home = h.id GROUP BY h.name;
    CREATE ROLE reader LOGIN PASSWORD 'read';
    GRANT SELECT (name) ON home TO reader;
    ALTER TABLE home ENABLE ROW LEVEL SECURITY;
    CREATE POLICY few ON home TO reader USING (id < 4);
    REVOKE TEMPORARY ON DATABASE postgres FROM PUBLIC;
    INSERT INTO home (name) SELECT 'name ' || g FROM generate_series(1, 40) g;
    INSERT INTO hashed SELECT g, g % 40 + 1, g / 7.0 FROM generate_series(1, 2000) g;
    INSERT INTO ranged SELECT date '2026-01-01' + g, g FROM generate_series(1, 300) g;
    INSERT INTO refs VALUES ('IT', 'Italy'), ('JP', 'Japan');
    INSERT INTO items SELECT g, ARRAY[g, g % 5, 1]::vector FROM generate_series(1, 500) g;
    PUT \"user:1\" {\"name\": \"Ann\"};";

pub(crate) const QUESTIONS: [&str; 11] = [
    "SELECT * FROM home ORDER BY id",
    "SELECT * FROM hashed ORDER BY id",
    "SELECT * FROM ranged ORDER BY at",
    "SELECT r.code, r.name, count(*) FROM refs r, hashed GROUP BY r.code, r.name ORDER BY r.code",
    "SELECT * FROM sums ORDER BY name",
    "SELECT id FROM items ORDER BY e <-> '[250,0,1]' LIMIT 5",
    "SELECT key, value FROM kv",
    "SELECT v FROM hashed WHERE id = 777",
    "SELECT rolname FROM pg_roles WHERE rolname = 'reader'",
    "SELECT policyname, roles, qual, row_security_active('home') FROM pg_policies",
    "SELECT has_column_privilege('reader', 'home', 'name', 'SELECT'), has_table_privilege('reader', 'home', 'SELECT'), \
     has_database_privilege('reader', 'postgres', 'TEMPORARY'), current_setting('cortex.create_superusers')",
];

pub(crate) fn answers(client: &mut Client) -> Result<Vec<Vec<Vec<Option<String>>>>> {
    let ask = |sql: &&str| Ok(client.simple(sql).with_context(|| (*sql).to_owned())?.text());
    QUESTIONS.iter().map(ask).collect()
}

pub(crate) fn program(command: &str) -> Result<Command> {
    let mut program = Command::new(server::binary()?);
    for name in ["CORTEX_LISTEN", "PGHOST", "PGPORT", "PGUSER", "PGPASSWORD"] {
        program.env_remove(name);
    }
    // Without an endpoint and keys, an S3 URL would send requests to other machines.
    for (name, _) in std::env::vars_os().filter(|it| it.0.to_string_lossy().starts_with("AWS_")) {
        program.env_remove(name);
    }
    program.env("AWS_ENDPOINT_URL", "none").env("NO_PROXY", "127.0.0.1");
    program.env("AWS_ACCESS_KEY_ID", "test").env("AWS_SECRET_ACCESS_KEY", "test");
    program.arg(command);
    Ok(program)
}

pub(crate) fn done(command: &mut Command) -> Result<()> {
    let out = command.output()?;
    ensure!(out.status.success(), "{command:?}: {}", said(&out));
    Ok(())
}

fn said(out: &Output) -> String {
    String::from_utf8_lossy(&out.stderr).into_owned()
}

/// Checks that the command exits with an error and prints one line that contains all of `what`.
pub(crate) fn refused(command: &mut Command, what: &[&str]) -> Result<()> {
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
    let since = Instant::now();
    while child.try_wait()?.is_none() {
        if since.elapsed() > REFUSAL_MAX {
            child.kill()?;
        }
        thread::sleep(Duration::from_millis(20));
    }
    let out = child.wait_with_output()?;
    let said = said(&out);
    let is_right = said.lines().count() == 1 && what.iter().all(|what| said.contains(what));
    ensure!(!out.status.success() && is_right, "{command:?} said {said:?}, not {what:?}");
    Ok(())
}

fn address(target: &Target) -> String {
    format!("{}:{}", target.host, target.port)
}

pub(crate) fn back_up(target: &Target, folder: &Path) -> Result<()> {
    done(program("backup")?.arg(folder).args(["--connect", &address(target)]))
}

/// Writes two rows at a time on one shard, and repeatedly replaces the storage of a table.
fn write(target: &Target, stop: &AtomicBool, n_written: &AtomicI64) -> Result<()> {
    let mut client = Client::connect(target)?;
    for n in 1.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        client.simple(&format!("INSERT INTO pairs VALUES ({n}, 1), ({n}, 2)"))?;
        n_written.store(n, Ordering::Relaxed);
    }
    Ok(())
}

fn rebuild(target: &Target, stop: &AtomicBool) -> Result<()> {
    let mut client = Client::connect(target)?;
    for n in 1.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let ty = if n % 2 == 0 { "int" } else { "text" };
        client.simple(&format!("ALTER TABLE changing ALTER v TYPE {ty} USING v::{ty}"))?;
        client
            .simple(&format!("CREATE TABLE new_{n} AS SELECT g FROM generate_series(1, 50) g"))?;
    }
    Ok(())
}

#[test]
fn a_backup_under_load_fits_together() -> Result<()> {
    let server = CortexServer::start(SHARDS)?;
    let mut client = server.connect()?;
    client.simple(SCHEMA)?;
    client.simple(
        "CREATE TABLE pairs (n int, half int, PRIMARY KEY (n, half));
         CREATE TABLE changing (id int PRIMARY KEY, v int) WITH (shard_by = 'hash(id)');
         INSERT INTO changing SELECT g, g FROM generate_series(1, 200) g",
    )?;
    let expected = answers(&mut client)?;
    let directory = tempfile::tempdir()?;
    let folder = directory.path().join("backup");
    let (stop, n_written) = (AtomicBool::new(false), AtomicI64::new(0));
    let (before, behind) = thread::scope(|scope| {
        let _end = SetAtEnd(&stop);
        let writer = scope.spawn(|| write(&server.target, &stop, &n_written));
        let rebuilder = scope.spawn(|| rebuild(&server.target, &stop));
        thread::sleep(WRITING);
        eventually("a row is written", || {
            Ok(n_written.load(Ordering::Relaxed) > 0 || writer.is_finished())
        })?;
        let before = n_written.load(Ordering::Relaxed);
        back_up(&server.target, &folder)?;
        let behind = n_written.load(Ordering::Relaxed) + 1;
        thread::sleep(WRITING);
        stop.store(true, Ordering::Relaxed);
        for thread in [writer, rebuilder] {
            thread.join().map_err(|_| anyhow!("a writer panicked"))??;
        }
        anyhow::Ok((before, behind))
    })?;
    ensure!(before > 0, "nothing was written");

    let restored = tempfile::tempdir()?;
    done(program("restore")?.arg(&folder).arg(restored.path().join("data")))?;
    // The restored database runs alongside the original.
    let mut copy = CortexServer::open(restored, SHARDS)?;
    let mut other = copy.connect()?;
    ensure!(answers(&mut other)? == expected, "{}", copy.log());
    let number = |client: &mut Client, sql: &str| -> Result<i64> {
        let reply = client.simple(sql)?.text();
        Ok(reply.into_iter().flatten().flatten().next().context("a number")?.parse()?)
    };
    let n_pairs = number(&mut other, "SELECT count(DISTINCT n) FROM pairs")?;
    ensure!((before..=behind).contains(&n_pairs), "{n_pairs} not in {before}..={behind}");
    ensure!(number(&mut other, "SELECT count(*) FROM pairs")? == 2 * n_pairs, "half a pair");
    ensure!(number(&mut other, "SELECT sum(v::int) FROM changing")? == 20_100, "lost rows");
    let tables = "SELECT relname FROM pg_class WHERE relname LIKE 'new_%' AND relkind = 'r'";
    for table in other.simple(tables)?.text().into_iter().flatten().flatten() {
        let n = number(&mut other, &format!("SELECT count(*) FROM {table}"))?;
        ensure!(n == 50, "{table} has {n} rows");
    }
    // The two databases continue independently.
    let add = "INSERT INTO home (name) VALUES ('new') RETURNING id";
    ensure!(number(&mut client, add)? == 41 && number(&mut other, add)? > 40);
    other.simple("INSERT INTO refs VALUES ('FR', 'France'); CREATE TABLE more (id int)")?;
    ensure!(number(&mut other, "SELECT count(*) FROM refs, hashed WHERE id = 5")? == 3);
    ensure!(number(&mut client, "SELECT count(*) FROM refs, hashed WHERE id = 5")? == 2);
    copy.stop()?;
    copy.restart()?;
    ensure!(number(&mut copy.connect()?, "SELECT count(*) FROM hashed")? == 2000);
    Ok(())
}

#[test]
fn a_backup_that_is_not_whole_is_refused() -> Result<()> {
    let server = CortexServer::start(2)?;
    server.connect()?.simple("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)")?;
    let directory = tempfile::tempdir()?;
    let (folder, target) = (directory.path().join("backup"), directory.path().join("data"));
    back_up(&server.target, &folder)?;
    let address = address(&server.target);
    refused(program("backup")?.arg(&folder).args(["--connect", &address]), &["is not empty"])?;
    let restore = |what: &[&str]| -> Result<()> {
        refused(program("restore")?.arg(&folder).arg(&target), what)?;
        ensure!(!target.exists(), "a refused backup made a data directory");
        Ok(())
    };
    let file = folder.join("shard-2.pages");
    let good = fs::read(&file)?;
    let mut damaged = good.clone();
    let middle = damaged.len() / 2;
    damaged[middle] ^= 1;
    fs::write(&file, &damaged)?;
    restore(&["shard-2.pages", "checksum mismatch"])?;
    fs::write(&file, &good[..middle])?;
    restore(&["shard-2.pages", "is damaged", "was written with"])?;
    fs::remove_file(&file)?;
    restore(&["shard-2.pages", "is missing"])?;
    fs::write(&file, &good)?;
    let manifest = folder.join("cortexdb.backup");
    let text = fs::read_to_string(&manifest)?;
    fs::write(&manifest, text.replace("shard = 2", "shard = 3"))?;
    restore(&["cortexdb.backup", "checksum mismatch"])?;
    // Simulate an interrupted backup.
    fs::remove_file(&manifest)?;
    restore(&["holds no complete backup", "Was the backup interrupted?"])?;
    fs::write(&manifest, text)?;

    fs::create_dir(&target)?;
    fs::write(target.join("thesis.tex"), "x")?;
    refused(program("restore")?.arg(&folder).arg(&target), &["is not empty", "thesis.tex"])?;
    fs::remove_file(target.join("thesis.tex"))?;
    done(program("restore")?.arg(&folder).arg(&target))?;
    // Simulate an interrupted restore.
    fs::write(target.join("cortexdb.restoring"), "")?;
    let listen = format!("127.0.0.1:{}", free_port()?);
    let mut start = program("start")?;
    start.args(["--listen", &listen, "--data-dir"]).arg(&target);
    refused(&mut start, &["holds an incomplete restore", "restore again"])?;
    Ok(())
}

#[test]
fn backup_requires_a_password() -> Result<()> {
    let server = CortexServer::start(1)?;
    server.connect()?.simple("ALTER ROLE postgres PASSWORD 'it''s secret'")?;
    let directory = tempfile::tempdir()?;
    let folder = directory.path().join("backup");
    let backup = || -> Result<Command> {
        let mut command = program("backup")?;
        command.arg(&folder).args(["--connect", &address(&server.target)]);
        Ok(command)
    };
    refused(&mut backup()?, &["requires a password", "PGPASSWORD"])?;
    refused(backup()?.env("PGPASSWORD", "wrong"), &["password authentication failed"])?;
    ensure!(!folder.exists(), "a refused backup made a folder");
    done(backup()?.env("PGPASSWORD", "it's secret"))
}

#[test]
fn backup_without_an_address_uses_pghost() -> Result<()> {
    let (server, directory) = (CortexServer::start(1)?, tempfile::tempdir()?);
    let mut backup = program("backup")?;
    backup.arg(directory.path().join("backup")).env("PGPORT", server.target.port.to_string());
    let no_socket = directory.path().display().to_string();
    refused(backup.env("PGHOST", &no_socket), &["could not connect", &no_socket])?;
    done(backup.env("PGHOST", &server.target.host))
}

#[test]
fn backup_over_tls_requires_a_trusted_certificate() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let path = |name: &str| folder.path().join(name).display().to_string();
    for name in ["own", "other"] {
        let pair = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
        fs::write(path(&format!("{name}.crt")), pair.cert.pem())?;
        fs::write(path(&format!("{name}.key")), pair.signing_key.serialize_pem())?;
    }
    let backup = |server: &CortexServer, trusted: &str| {
        let mut command = program("backup")?;
        command.args([&path("copy"), "--connect", &address(&server.target)]);
        command.args(["--tls-ca", &path(trusted)]);
        anyhow::Ok(command)
    };
    refused(&mut backup(&CortexServer::start(1)?, "own.crt")?, &["does not offer TLS"])?;
    let flags = ["--tls-cert", &path("own.crt"), "--tls-key", &path("own.key")];
    let server = CortexServer::start_with(1, &flags)?;
    refused(&mut backup(&server, "other.crt")?, &["certificate was rejected"])?;
    done(&mut backup(&server, "own.crt")?)
}

#[test]
fn url_in_place_of_a_path_is_rejected_and_nothing_is_written() -> Result<()> {
    let (server, directory) = (CortexServer::start(1)?, tempfile::tempdir()?);
    let command = |line: &str| -> Result<Command> {
        let mut words = line.split(' ');
        let mut command = program(words.next().context("no command")?)?;
        command.args(words).current_dir(&directory);
        command.env("CORTEX_LISTEN", format!("127.0.0.1:{}", server.target.port));
        Ok(command)
    };
    done(&mut command("backup saved")?)?;
    fs::write(directory.path().join("url.toml"), "data_dir = 's3://bucket/data'")?;
    let reason = ["URLs are not supported"];
    for line in [
        "backup S3:/bucket/monday",
        "backup file:///monday",
        "restore gs://bucket/monday data",
        "restore saved s3://bucket/data",
        "start --data-dir s3://bucket/data",
        "start --temp-dir s3://bucket/spill",
        "start --config url.toml",
        "meta --data-dir az://bucket/data",
        "recover s3://bucket/data",
    ] {
        refused(&mut command(line)?, &reason)?;
    }
    refused(command("start")?.env("CORTEX_DATA_DIR", "s3://bucket/data"), &reason)?;
    assert_eq!(fs::read_dir(&directory)?.count(), 2);
    // Version 0.3 wrote this directory for the URL.
    done(&mut command("backup ./s3:/bucket/monday")?)?;
    done(&mut command("restore s3://bucket/monday data")?)
}

#[test]
fn only_an_endpoint_with_tls_needs_root_certificates() -> Result<()> {
    let (empty, listener) = (tempfile::tempdir()?, TcpListener::bind("127.0.0.1:0")?);
    let endpoint = format!("http://{}", listener.local_addr()?);
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
            let _ = stream.write_all(b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n");
        }
    });
    let mut verify = program("backup")?;
    verify.args(["s3://bucket/prefix", "--verify"]).env("AWS_ENDPOINT_URL", &endpoint);
    verify.env("SSL_CERT_FILE", "/dev/null").env("SSL_CERT_DIR", empty.path());
    refused(&mut verify, &["403 Forbidden"])?;
    refused(verify.env("AWS_ENDPOINT_URL", endpoint.replace("http", "https")), &["SSL_CERT_FILE"])
}
