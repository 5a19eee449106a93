//! Tests of offline sync between server processes.

mod api;
mod merging;
mod model;
mod privileges;
mod relay;
mod schema;
mod traffic;

use std::{
    os::unix::fs::PermissionsExt,
    path::Path,
    sync::{Arc, atomic::Ordering::SeqCst},
};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{Client, CortexServer, patience::await_value, server::binary};

use self::relay::Relay;
use crate::{
    clients::is_installed,
    docs::{blocks, page},
    dump::{dump, restore},
};

/// Returns the rows as `a|b;c|d`, in the order of their text.
fn rows(client: &mut Client, sql: &str) -> Result<String> {
    let row = |it: Vec<Option<String>>| {
        Vec::from_iter(it.into_iter().map(Option::unwrap_or_default)).join("|")
    };
    let reply = client.simple(sql).with_context(|| sql.to_owned())?;
    let mut rows = Vec::from_iter(reply.text().into_iter().map(row));
    rows.sort();
    Ok(rows.join(";"))
}

fn fails(client: &mut Client, sql: &str, code: &str) -> Result<()> {
    let result = client.simple(sql);
    ensure!(result.as_ref().err().and_then(|it| it.code()) == Some(code), "{sql}: {result:?}");
    Ok(())
}

/// Starts a server of one shard through a new script that sets these environment variables.
fn server_with(variables: &str, script: &Path) -> Result<CortexServer> {
    let text = format!("#!/bin/sh\n{variables} exec '{}' \"$@\"\n", binary()?.display());
    std::fs::write(script, text)?;
    std::fs::set_permissions(script, std::fs::Permissions::from_mode(0o755))?;
    CortexServer::start_binary(script, 1)
}

/// A server with three shards, whose HTTP port is behind a relay.
struct Cluster {
    server: CortexServer,
    sql: Client,
    relay: Arc<Relay>,
    address: String,
}

impl Cluster {
    fn start(setup: &str) -> Result<Cluster> {
        let server = CortexServer::start_with(3, &["--http", "127.0.0.1:0"])?;
        let (mut sql, (relay, address)) =
            (server.connect()?, Relay::start(server.http_address()?)?);
        setup.split(";\n").try_for_each(|it| rows(&mut sql, it).map(drop))?;
        Ok(Cluster { server, sql, relay, address })
    }

    /// Starts a device of publication `p`, which syncs only on request, and copies the rows.
    fn device(&self, role: &str) -> Result<Device> {
        let mut device = Device::start(CortexServer::start(2)?)?;
        device.run(&format!(
            "CREATE SUBSCRIPTION s CONNECTION 'http://{role}@{}' PUBLICATION p \
             WITH (sync = true, enabled = false)",
            self.address
        ))?;
        device.sync()?;
        Ok(device)
    }

    /// Loses the window of changes.
    fn restart(&mut self) -> Result<()> {
        self.server.kill()?;
        let old = self.server.log().matches("console: ").count();
        self.server.restart()?;
        self.sql = self.server.connect()?;
        while self.server.log().matches("console: ").count() == old {
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
        *self.relay.upstream.lock() = self.server.http_address()?;
        Ok(())
    }

    fn run(&mut self, sql: &str) -> Result<String> {
        rows(&mut self.sql, sql)
    }
}

struct Device {
    server: CortexServer,
    sql: Client,
}

impl Device {
    fn start(server: CortexServer) -> Result<Device> {
        Ok(Device { sql: server.connect()?, server })
    }

    fn run(&mut self, sql: &str) -> Result<String> {
        rows(&mut self.sql, sql)
    }

    /// Returns `pushed|pulled|conflicts`.
    fn sync(&mut self) -> Result<String> {
        self.run("SELECT * FROM cortex.sync('s')")
    }

    fn restart(&mut self) -> Result<()> {
        self.server.kill()?;
        self.server.restart()?;
        self.sql = self.server.connect()?;
        Ok(())
    }

    fn warning(&mut self) -> Result<String> {
        self.run("SELECT warning FROM cortex.sync_status")
    }

    /// Returns the conflicts since the last call.
    fn take_conflicts(&mut self) -> Result<String> {
        self.run("DELETE FROM cortex.sync_conflicts RETURNING kind, key, lost, sqlstate")
    }
}

const NOTES: &str =
    "CREATE TABLE notes (id int PRIMARY KEY, body text, n int) WITH (shard_by = 'hash(id)');
    ALTER TABLE notes ALTER n SET (merge = 'sum');
    INSERT INTO notes SELECT id, 'old', 0 FROM generate_series(1, 6) id;
    CREATE PUBLICATION p FOR TABLE notes WITH (sync = true)";

#[test]
fn background_sync_waits_while_offline_and_then_converges() -> Result<()> {
    let mut cluster = Cluster::start(NOTES)?;
    let mut device = cluster.device("postgres")?;
    cluster.relay.is_cut.store(true, SeqCst);
    device.run("ALTER SUBSCRIPTION s SET (sync_interval = '50ms', device_name = 'van')")?;
    device.run("ALTER SUBSCRIPTION s ENABLE")?;
    device.run("UPDATE notes SET n = n + 1")?;
    cluster.run("DELETE FROM notes WHERE id > 4")?;
    await_value(
        &mut device.sql,
        "SELECT sqlstate || queued_edits FROM cortex.sync_status",
        "080066",
    )?;
    device.restart()?;
    cluster.relay.is_cut.store(false, SeqCst);
    for sql in [&mut device.sql, &mut cluster.sql] {
        await_value(sql, "SELECT count(*) || ' ' || sum(n) FROM notes", "4 4")?;
        await_value(sql, "SELECT count(*) FROM cortex.sync_conflicts WHERE kind = 'deleted'", "2")?;
    }
    await_value(
        &mut device.sql,
        "SELECT error IS NULL AND queued_edits = 0 FROM cortex.sync_status",
        "t",
    )?;
    assert_eq!(
        cluster.run("SELECT name, role, pushed_edits, conflicts FROM cortex.devices")?,
        "van|postgres|6|2"
    );
    cluster.run("DROP PUBLICATION p")?;
    await_value(&mut device.sql, "SELECT sqlstate FROM cortex.sync_status", "42704")?;
    await_value(&mut cluster.sql, "SELECT count(*) FROM pg_replication_slots", "0")
}

#[test]
fn lost_response_and_copied_directory_add_no_sum_twice() -> Result<()> {
    let mut cluster = Cluster::start(NOTES)?;
    let mut device = cluster.device("postgres")?;
    device.run("UPDATE notes SET n = n + 1, body = 'device'")?;
    cluster.run("UPDATE notes SET body = 'cluster' WHERE id = 1")?;
    device.server.kill()?;
    let directory = tempfile::tempdir()?;
    let copy = std::process::Command::new("cp")
        .arg("-r")
        .arg(device.server.data_dir())
        .arg(directory.path())
        .status()?;
    ensure!(copy.success(), "cp has failed");
    let mut copy = Device::start(CortexServer::open(directory, 2)?)?;
    device.restart()?;
    cluster.relay.n_to_lose.store(1, SeqCst);
    fails(&mut device.sql, "SELECT * FROM cortex.sync('s')", "08006")?;
    assert_eq!(cluster.run("SELECT sum(n) FROM notes")?, "6");
    // The repeated request returns the conflict of the first one.
    assert_eq!(device.sync()?, "6|6|1");
    device.run("UPDATE notes SET n = n + 10")?;
    copy.run("UPDATE notes SET n = n + 100")?;
    device.sync()?;
    copy.sync()?;
    assert_eq!(cluster.run("SELECT sum(n) FROM notes")?, "666");
    assert_eq!(copy.run("TABLE notes")?, cluster.run("TABLE notes")?);
    Ok(())
}

#[test]
fn dropped_subscription_keeps_its_rows_and_lists_its_queue() -> Result<()> {
    let mut cluster = Cluster::start(NOTES)?;
    let mut device = cluster.device("postgres")?;
    fails(&mut device.sql, "TRUNCATE notes", "0A000")?;
    device.run("BEGIN; DELETE FROM notes; ROLLBACK")?;
    device.run("UPDATE notes SET body = 'new' WHERE id = 1")?;
    device.run("DROP SUBSCRIPTION s")?;
    assert_eq!(device.take_conflicts()?, r#"unsent|{"id": "1"}|{"body": "new"}|"#);
    assert_eq!(device.run("SELECT count(*), min(body) FROM notes")?, "6|new");
    device.run("TRUNCATE notes")?;
    let subscribe = |url: &str, options: &str| {
        format!(
            "CREATE SUBSCRIPTION s CONNECTION '{url}' PUBLICATION p WITH (sync = true{options})"
        )
    };
    let url = format!("http://postgres@{}", cluster.address);
    for (sql, code) in [
        (subscribe(&url, ""), "42P07"),
        (subscribe(&url, "").replace(" p ", " other "), "42704"),
        (subscribe(&format!("{url}/other"), ""), "3D000"),
        (subscribe("host=127.0.0.1", ""), "42601"),
        (subscribe(&url, ", sync_interval = 'often'"), "22023"),
        (subscribe(&url, ", slot_name = 'a'"), "42601"),
    ] {
        fails(&mut device.sql, &sql, code)?;
    }
    assert_eq!(device.run("SELECT count(*) FROM pg_subscription")?, "0");
    assert_eq!(device.run("TABLE cortex.sync_status")?, "");
    assert_eq!(cluster.run("SELECT count(*) FROM cortex.devices")?, "1");
    Ok(())
}

#[test]
fn device_that_is_restored_from_pg_dump_resumes_its_queue() -> Result<()> {
    if !is_installed("pg_dump") {
        return Ok(());
    }
    let mut cluster = Cluster::start(NOTES)?;
    let mut device = cluster.device("postgres")?;
    device.run("UPDATE notes SET n = n + 1")?;
    device.run("ALTER SUBSCRIPTION s RENAME TO renamed")?;
    let restored = |options| {
        let copy = Device::start(CortexServer::start(3)?)?;
        restore(&copy.server.target, &dump(&device.server.target, options)?).map(|()| copy)
    };
    let (mut copy, mut empty) = (restored(&[])?, restored(&["--schema-only"])?);
    device.run("SELECT * FROM cortex.sync('renamed')")?;
    copy.run("UPDATE notes SET n = n + 10")?;
    assert_eq!(
        copy.run("SELECT subscription, queued_edits FROM cortex.sync_status")?,
        "renamed|12"
    );
    copy.run("SELECT * FROM cortex.sync('renamed')")?;
    for client in [&mut cluster.sql, &mut copy.sql] {
        assert_eq!(rows(client, "SELECT sum(n) FROM notes")?, "66");
    }
    let slot = copy.run("SELECT subslotname FROM pg_subscription")?;
    let second = format!(
        "CREATE SUBSCRIPTION s CONNECTION 'http://postgres@{}' PUBLICATION p WITH (slot_name = '{slot}')",
        cluster.address
    );
    fails(&mut copy.sql, &second, "42710")?;
    for device in [&mut copy, &mut empty] {
        device.run("DROP SUBSCRIPTION renamed")?;
        device.run("TRUNCATE notes")?;
    }
    Ok(())
}

/// The page's blocks begin with a comment that names their side.
#[test]
fn only_a_url_with_tls_needs_root_certificates() -> Result<()> {
    let (cluster, empty) = (Cluster::start(NOTES)?, tempfile::tempdir()?);
    let variables = format!("SSL_CERT_FILE=/dev/null SSL_CERT_DIR='{}'", empty.path().display());
    let mut device = Device::start(server_with(&variables, &empty.path().join("cortexdb"))?)?;
    let mut syncs = |name: &str, scheme: &str| {
        device.run(&format!(
            "CREATE SUBSCRIPTION {name} CONNECTION '{scheme}://postgres@{}' PUBLICATION p \
             WITH (sync = true, enabled = false)",
            cluster.address
        ))?;
        device.run(&format!("SELECT * FROM cortex.sync('{name}')"))
    };
    let error = format!("{:#}", syncs("secure", "https").err().context("HTTPS without roots")?);
    ensure!(error.contains("HTTPS needs root certificates"), "{error}");
    assert_eq!(syncs("plain", "http")?, "0|6|0");
    Ok(())
}

#[test]
fn examples_of_the_manual_run() -> Result<()> {
    let (mut cluster, text) = (Cluster::start("SELECT")?, page("docs/sync.md")?);
    let mut device = Device::start(CortexServer::start(1)?)?;
    for block in blocks(&text, "sql") {
        let client = if block.trim_start().starts_with("-- cluster") {
            &mut cluster.sql
        } else {
            &mut device.sql
        };
        let url = format!("http://van:secret@{}", cluster.address);
        for sql in block.replace("https://van:secret@db.example.com:8432", &url).split(";\n") {
            rows(client, sql)?;
        }
    }
    for client in [&mut cluster.sql, &mut device.sql] {
        assert_eq!(rows(client, "SELECT item, quantity, note FROM stock")?, "bolt|112|in the van");
    }
    Ok(())
}

#[test]
fn deadlock_with_the_lock_of_writers_is_detected() -> Result<()> {
    let cluster = Cluster::start(NOTES)?;
    let mut device = cluster.device("postgres")?;
    let (mut other, update) = (device.server.connect()?, "UPDATE notes SET n = n + 1 WHERE id = 1");
    device.run("BEGIN; SELECT * FROM notes WHERE id = 1 FOR UPDATE")?;
    other.send_query(update)?;
    await_value(&mut device.server.connect()?, "SELECT count(*) FROM cortex.lock_waits", "1")?;
    let own = device.sql.simple(update).err();
    device.run("COMMIT")?;
    let errors = [own, other.answer().err()];
    assert_eq!(Vec::from_iter(errors.iter().flatten().map(|it| it.code())), [Some("40P01")]);
    Ok(())
}

#[test]
fn row_above_the_limit_of_an_edit_is_pulled_and_deleted() -> Result<()> {
    let mut cluster = Cluster::start(NOTES)?;
    cluster.run("UPDATE notes SET body = repeat('x', 12 << 20) WHERE id = 1")?;
    let mut device = cluster.device("postgres")?;
    device.run("DELETE FROM notes WHERE id = 1 AND length(body) = 12 << 20")?;
    assert_eq!(device.sync()?, "1|0|0");
    assert_eq!(cluster.run("SELECT count(*) FROM notes")?, "5");
    Ok(())
}
