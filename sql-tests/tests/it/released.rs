//! Tests that data directories written by released versions open without loss.
//! `sql-tests/released/` has one directory per format version.
//!
//! `fill.sql` created the data, and the processes were then killed. `answers.slt` holds the
//! release's own results on the same files. `embedded.tar.gz` is the directory of `cortexdb start
//! --shards 3`. `cluster.tar.gz` has the directories of a meta process and three shards, restarted
//! once so that they hold a checkpoint and a later log. `backup.tar.gz` is a `cortexdb backup` of
//! the same data. Each format has at least one of the three archives.

use std::{
    fs::File,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::Arc,
    thread,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{
    Client, ClusterServer, CortexServer,
    client::Target,
    cluster::{ClusterOptions, Node, free_port},
    nodes::Nodes,
    server,
    slt::{self, Case, Protocol},
};
use flate2::read::GzDecoder;
use tempfile::TempDir;

use crate::{
    backup::{done, program},
    limits::value,
    passwords::ask_with_password,
};

const SHARDS: usize = 3;
/// The folder whose data has a second database and a second role.
const WITH_ROLES: &str = "format2-8fe4873";
/// The folder in which that role has only the privileges that it was granted.
const WITH_PRIVILEGES: &str = "format3-7a5e2ad";
/// A debug build opens the directory in about a second.
const KILLED_AFTER: [Duration; 5] = [
    Duration::from_millis(60),
    Duration::from_millis(120),
    Duration::from_millis(200),
    Duration::from_millis(400),
    Duration::from_millis(800),
];
/// Row counts of every table, checked after the next start.
const COUNTS: &str = "SELECT (SELECT count(*) FROM home_t), (SELECT count(*) FROM hashed), (SELECT count(*) FROM ranged),
    (SELECT count(*) FROM refs), (SELECT count(*) FROM items), (SELECT count(*) FROM child), (SELECT count(*) FROM kv)";

/// Returns the folders that contain the archive.
pub(crate) fn formats(archive: &str) -> Result<Vec<PathBuf>> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("released");
    let mut formats = Vec::new();
    for entry in std::fs::read_dir(&root).with_context(|| root.display().to_string())? {
        formats.push(entry?.path());
    }
    formats.retain(|format| format.join(archive).exists());
    formats.sort();
    ensure!(!formats.is_empty(), "no folder of {} has {archive}", root.display());
    Ok(formats)
}

pub(crate) fn unpack(archive: &Path, to: &Path) -> Result<()> {
    let file = File::open(archive).with_context(|| archive.display().to_string())?;
    tar::Archive::new(GzDecoder::new(file))
        .unpack(to)
        .with_context(|| archive.display().to_string())
}

/// Runs all of the release's recorded queries in one session.
fn ask(format: &Path, target: &Target, labels: &[&'static str]) -> Result<()> {
    let answers = format.join("answers.slt");
    let case = Case {
        target: target.clone(),
        protocol: Protocol::Simple,
        engine: "cortexdb",
        labels: labels.to_vec(),
        setup: vec!["SET timezone = 'UTC'".into()],
        tables: Arc::default(),
    };
    if std::env::var("CORTEX_SLT").is_ok_and(|mode| mode == "record") {
        return slt::rewrite(&answers, &case);
    }
    let outcome = slt::run_file(&answers, &case)?;
    ensure!(outcome.n_records > 0, "{} asks nothing", answers.display());
    let failures: Vec<String> =
        outcome.failures.iter().map(|(line, error)| format!("line {line}: {error}")).collect();
    ensure!(failures.is_empty(), "{}\n{}", answers.display(), failures.join("\n"));
    if format.ends_with(WITH_ROLES) {
        ask_second_database(target)?;
        ask_as_superuser_role(target)?;
    } else if format.ends_with(WITH_PRIVILEGES) {
        ask_second_database(target)?;
        ask_as_restricted_role(target)?;
    }
    Ok(())
}

fn ask_second_database(target: &Target) -> Result<()> {
    let second = Target { database: "second".into(), ..target.clone() };
    let people = Client::connect(&second)?.simple("select count(*), max(note) from people")?;
    ensure!(people.text() == [[Some("300".to_owned()), Some("second 99".to_owned())]]);
    Ok(())
}

/// Checks that a role keeps its password, settings, privileges and policy, and gains no access.
fn ask_as_restricted_role(target: &Target) -> Result<()> {
    let worker = Target { user: "worker".into(), ..target.clone() };
    let visible =
        "select concat_ws('|', count(id), min(tenant), max(tenant), all_notes()) from notes3";
    for (sql, expected) in [
        ("show statement_timeout", "77s"),
        ("show is_superuser", "off"),
        (visible, "150|3|3|2970"),
        ("select count(*) from kid", "permission denied for table kid"),
        ("update app.t set v = 'w' where id = 1", "permission denied for schema app"),
        ("select doc from notes3", "permission denied for table notes3"),
    ] {
        match ask_with_password(&worker, "w0rker", sql) {
            Ok(found) => ensure!(found.as_deref() == Some(expected), "{sql}: {found:?}"),
            Err(error) => ensure!(format!("{error:#}").ends_with(expected), "{sql}: {error:#}"),
        }
    }
    ensure!(ask_with_password(&worker, "other", "select 1")?.is_none());
    Ok(())
}

/// Checks that a role from before privileges keeps its password, settings and access.
fn ask_as_superuser_role(target: &Target) -> Result<()> {
    let worker = Target { user: "worker".into(), ..target.clone() };
    for (sql, expected) in [
        ("show statement_timeout", "77s"),
        ("select count(*) from kid", "101"),
        ("update app.t set v = 'w' where id = 1 returning v", "w"),
        ("select * from made_by_worker", "1"),
        ("show is_superuser", "on"),
        ("show cortex.create_superusers", "on"),
    ] {
        let found = ask_with_password(&worker, "w0rker", sql)?;
        ensure!(found.as_deref() == Some(expected), "{sql}: {found:?}");
    }
    ensure!(ask_with_password(&worker, "other", "select 1")?.is_none());
    Ok(())
}

fn counts(client: &mut Client) -> Result<Vec<Vec<Option<String>>>> {
    Ok(client.simple(COUNTS)?.text())
}

/// Starts a database and kills it at an arbitrary point of its migration.
fn open_and_kill(data: &Path, after: Duration) -> Result<()> {
    let mut command = Command::new(server::binary()?);
    command.args(["start", "--listen", &format!("127.0.0.1:{}", free_port()?)]);
    command.arg("--data-dir").arg(data).stderr(Stdio::null());
    let mut process = command.spawn().context("starting cortexdb")?;
    thread::sleep(after);
    process.kill()?;
    process.wait()?;
    Ok(())
}

#[test]
fn a_released_data_directory_opens_whole() -> Result<()> {
    for format in formats("embedded.tar.gz")? {
        let directory = TempDir::new()?;
        let data = directory.path().join("data");
        unpack(&format.join("embedded.tar.gz"), &data)?;
        for after in KILLED_AFTER {
            open_and_kill(&data, after)?;
        }
        let mut server = CortexServer::open(directory, SHARDS)?;
        ask(&format, &server.target, &["embedded", "killed"]).with_context(|| server.log())?;
        let unready = "SELECT count(*) FROM cortex.indexes WHERE state <> 'ready'";
        cortex_sql_tests::patience::await_value(&mut server.connect()?, unready, "0")?;
        ensure!(
            !server.log().contains("could not load a vector index"),
            "{}: {}",
            format.display(),
            server.log()
        );
        let before = counts(&mut server.connect()?)?;
        server.stop()?;
        server.restart()?;
        ensure!(counts(&mut server.connect()?)? == before, "rows changed over a clean stop");
    }
    Ok(())
}

#[test]
fn node_adopts_the_directory_of_the_previous_release() -> Result<()> {
    let format = formats("embedded.tar.gz")?.into_iter().find(|it| it.ends_with(WITH_PRIVILEGES));
    adopt(&format.context(WITH_PRIVILEGES)?, ask_as_restricted_role)
}

#[test]
#[ignore = "slow: .ci/nightly adoptions"]
fn node_adopts_every_released_directory() -> Result<()> {
    for format in formats("embedded.tar.gz")? {
        adopt(&format, |target| ask(&format, target, &["embedded", "killed"]))?;
    }
    Ok(())
}

/// The archive holds a killed node with commit receipts and an expired retained table.
#[test]
fn released_node_opens_with_its_retained_tables() -> Result<()> {
    for format in formats("node.tar.gz")? {
        Nodes::test(|nodes| {
            unpack(&format.join("node.tar.gz"), &nodes.data_dir("a"))?;
            nodes.start("a")?;
            let mut client = nodes.await_ready("a")?;
            client.simple("SELECT pg_sleep(1)")?;
            client.simple("SELECT cortex.undrop('dropped')")?;
            let sql = "SELECT concat_ws(' ', count(*), sum(id),
                (SELECT count(*) FROM cortex.partial_commits)) FROM kept JOIN dropped USING (id)";
            assert_eq!(value(&mut client, sql)?, "100 5050 0");
            Ok(())
        })?;
    }
    Ok(())
}

fn adopt(format: &Path, check: impl FnOnce(&Target) -> Result<()>) -> Result<()> {
    Nodes::test(|nodes| {
        unpack(&format.join("embedded.tar.gz"), &nodes.data_dir("a"))?;
        for after in &KILLED_AFTER[..3] {
            nodes.start("a")?;
            thread::sleep(*after);
            nodes.kill("a");
        }
        nodes.start("a")?;
        nodes.await_ready("a")?;
        check(&nodes.target("a"))
    })
}

/// Returns true if a query of `hashed` reads this index.
fn reads_index(client: &mut Client, clauses: &str, index: &str) -> Result<bool> {
    let plan = client.simple(&format!("EXPLAIN SELECT * FROM hashed {clauses}"))?.text();
    let lines: Vec<String> = plan.into_iter().flatten().flatten().collect();
    Ok(lines[0].starts_with("RowExecutor") && lines.iter().any(|line| line.contains(index)))
}

#[test]
fn reindex_converts_the_indexes_of_a_hash_table_while_it_is_written() -> Result<()> {
    let directory = TempDir::new()?;
    let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("released").join(WITH_ROLES);
    unpack(&released.join("embedded.tar.gz"), &directory.path().join("data"))?;
    let server = CortexServer::open(directory, SHARDS)?;
    let (mut client, mut converter) = (server.connect()?, server.connect()?);
    let paged = [
        ("ORDER BY note LIMIT 5", "hashed_note"),
        ("ORDER BY tenant, id LIMIT 5", "primary key order"),
    ];
    client.simple("SET statement_timeout = '60s'; DROP INDEX hashed_partial")?;
    // An interrupted conversion leaves indexes that no query may use, and that moves tolerate.
    converter.simple("SET statement_timeout = '50ms'")?;
    ensure!(
        converter.simple("REINDEX TABLE hashed").is_err(),
        "the conversion was not interrupted"
    );
    for (clauses, index) in paged {
        ensure!(!reads_index(&mut client, clauses, index)?, "{index} is used too early");
    }
    client.simple("SELECT cortex.move_slots('hashed', 1, 2, '0-40')")?;
    // The short timeout would also apply to another SET.
    converter = server.connect()?;
    converter.simple("SET statement_timeout = '120s'")?;
    let conversion = thread::spawn(move || converter.simple("REINDEX TABLE hashed").map(drop));
    let mut rival = server.connect()?;
    let second = thread::spawn(move || rival.simple("REINDEX TABLE hashed").map(drop));
    let mut n_writes = 0;
    while !conversion.is_finished() {
        n_writes += 1;
        let (id, tenant) = (n_writes * 7 % 20_000, n_writes * 7 % 20_000 % 97);
        client.simple(&match n_writes % 4 {
            0 => format!("INSERT INTO hashed VALUES ({tenant}, {}, 0, 'new')", 30_000 + n_writes),
            1 => {
                format!("UPDATE hashed SET note = 'changed' WHERE tenant = {tenant} AND id = {id}")
            }
            2 => format!("UPDATE hashed SET id = -id WHERE tenant = {tenant} AND id = {id}"),
            _ => format!("DELETE FROM hashed WHERE tenant = {tenant} AND id = {id}"),
        })?;
    }
    for conversion in [conversion, second] {
        conversion.join().map_err(|_| anyhow::anyhow!("a conversion panicked"))??;
    }
    // A conversion that blocked writers would let one or two of them through.
    ensure!(n_writes > 5, "only {n_writes} writes ran during the conversion");
    for (clauses, index) in paged {
        ensure!(reads_index(&mut client, clauses, index)?, "{index} is not used");
    }
    let names = client.simple("SELECT count(*) FROM pg_indexes WHERE tablename = 'hashed'")?;
    ensure!(names.text() == [[Some("2".to_owned())]], "{:?}", names.text());
    // A move compares the entries of all indexes with the rows.
    client.simple("SELECT cortex.move_slots('hashed', 1, 3, '41-300')")?;
    client.simple("SET cortex.row_executor = always")?;
    let all = client.simple("SELECT count(*) FROM hashed")?.text();
    for condition in ["note >= ''", "tenant >= 0"] {
        let indexed = client.simple(&format!("SELECT count(*) FROM hashed WHERE {condition}"))?;
        ensure!(indexed.text() == all, "{condition}: {:?} of {all:?}", indexed.text());
    }
    Ok(())
}

#[test]
fn a_released_cluster_opens_whole() -> Result<()> {
    for format in formats("cluster.tar.gz")? {
        let directory = TempDir::new()?;
        unpack(&format.join("cluster.tar.gz"), directory.path())?;
        let options = ClusterOptions {
            directory: Some(directory.path().to_owned()),
            ..ClusterOptions::new(SHARDS, 1)?
        };
        let mut cluster = ClusterServer::start_with(options)?;
        ask(&format, &cluster.target(1)?, &["cluster", "killed"])
            .with_context(|| cluster.logs())?;
        let before = counts(&mut cluster.connect(1)?)?;
        cluster.kill(Node::Shard(2))?;
        cluster.restart(Node::Shard(2))?;
        ensure!(counts(&mut cluster.connect(1)?)? == before, "rows changed over a restart");
        cluster.stop_all()?;
    }
    Ok(())
}

#[test]
fn released_backup_restores_whole() -> Result<()> {
    for format in formats("backup.tar.gz")? {
        let directory = TempDir::new()?;
        unpack(&format.join("backup.tar.gz"), directory.path())?;
        let (backup, data) = (directory.path().join("backup"), directory.path().join("data"));
        done(program("restore")?.arg(backup).arg(data))?;
        let server = CortexServer::open(directory, SHARDS)?;
        ask(&format, &server.target, &["embedded", "backup"]).with_context(|| server.log())?;
    }
    Ok(())
}

#[test]
fn released_backup_restores_whole_as_a_cluster() -> Result<()> {
    for format in formats("backup.tar.gz")? {
        let directory = TempDir::new()?;
        unpack(&format.join("backup.tar.gz"), directory.path())?;
        let (backup, nodes) = (directory.path().join("backup"), directory.path().join("nodes"));
        done(program("restore")?.arg(backup).arg(&nodes).arg("--cluster"))?;
        let options = ClusterOptions { directory: Some(nodes), ..ClusterOptions::new(SHARDS, 1)? };
        let mut cluster = ClusterServer::start_with(options)?;
        ask(&format, &cluster.target(1)?, &["cluster", "backup"])
            .with_context(|| cluster.logs())?;
        cluster.stop_all()?;
    }
    Ok(())
}

/// These views have no recorded dependencies until a command needs them.
#[test]
fn released_views_follow_renames_and_prevent_drops() -> Result<()> {
    let format = Path::new(env!("CARGO_MANIFEST_DIR")).join("released").join(WITH_ROLES);
    let directory = TempDir::new()?;
    unpack(&format.join("embedded.tar.gz"), &directory.path().join("data"))?;
    let mut server = CortexServer::open(directory, SHARDS)?;
    let mut client = server.connect()?;
    let rows = "SELECT * FROM on_view ORDER BY u";
    let uses = "SELECT refobjid, refobjsubid FROM pg_depend
        WHERE objid = 'on_view'::regclass AND refobjsubid > 0 ORDER BY 1, 2";
    let before = (client.simple(rows)?.text(), client.simple(uses)?.text());
    ensure!(!before.0.is_empty() && before.1.len() == 5, "{:?}", before.1);
    ensure!(client.simple("ALTER TABLE people DROP COLUMN name").is_err());
    for change in [
        "ALTER TABLE kid RENAME u TO renamed",
        "ALTER VIEW star RENAME p TO parent",
        "ALTER TYPE mood RENAME VALUE 'meh' TO 'so so'",
        "ALTER TABLE people RENAME m TO feeling",
        "REFRESH MATERIALIZED VIEW per_mood",
    ] {
        client.simple(change).context(change)?;
    }
    drop(client);
    server.stop()?;
    server.restart()?;
    let mut client = server.connect()?;
    ensure!((client.simple(rows)?.text(), client.simple(uses)?.text()) == before);
    Ok(())
}

/// Returns the first row of a query with `|` between its values.
fn first_row(client: &mut Client, sql: &str) -> Result<String> {
    let rows = client.simple(sql).context(sql.to_owned())?.text();
    let row = rows.into_iter().next().context("the query returned no row")?;
    Ok(row.into_iter().map(Option::unwrap_or_default).collect::<Vec<_>>().join("|"))
}

#[test]
fn released_domain_named_money_keeps_its_meaning() -> Result<()> {
    let format = Path::new(env!("CARGO_MANIFEST_DIR")).join("released").join(WITH_ROLES);
    let directory = TempDir::new()?;
    unpack(&format.join("late_names.tar.gz"), &directory.path().join("data"))?;
    let server = CortexServer::open(directory, 1)?;
    let mut client = server.connect()?;
    let check = "SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conname = 't_id_check'";
    client.simple("CREATE VIEW built_in AS SELECT 1.555::money")?;
    for (sql, expected) in [
        ("SELECT * FROM v1", "1.56|1.56"),
        ("SELECT * FROM built_in", "$1.56"),
        ("SELECT 5::price", "5"),
        (check, "CHECK (((id)::public.money > (0)::numeric))"),
    ] {
        assert_eq!(first_row(&mut client, sql)?, expected);
    }
    let error = client.simple("SELECT (-1)::price").err().context("the domain accepted -1")?;
    ensure!(error.to_string().contains("money_check"), "{error}");
    Ok(())
}

#[test]
fn released_definitions_keep_their_types() -> Result<()> {
    let format = Path::new(env!("CARGO_MANIFEST_DIR")).join("released").join(WITH_PRIVILEGES);
    let directory = TempDir::new()?;
    unpack(&format.join("changed_types.tar.gz"), &directory.path().join("data"))?;
    let server = CortexServer::open(directory, 1)?;
    let mut client = server.connect()?;
    client.simple("REFRESH MATERIALIZED VIEW kept")?;
    for (sql, expected) in [
        ("SELECT *, pg_typeof(a) FROM casts, lengths", "1|{1,2}|5|text"),
        ("SELECT a, lsn ~ '^[0-9A-F]+/[0-9A-F]+$' FROM kept", "{1,2}|t"),
        ("SELECT 'good'::word", "good"),
    ] {
        assert_eq!(first_row(&mut client, sql)?, expected);
    }
    client.simple("SET ROLE app")?;
    assert_eq!(first_row(&mut client, "SELECT count(*) FROM t")?, "1");
    Ok(())
}

#[test]
fn released_dump_restores_views_as_they_were_written() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    let dump = include_str!("../../released/format2-8fe4873/late_names.dump.sql");
    for statement in dump.split_inclusive(";\n") {
        client.simple(statement).context(statement)?;
    }
    let mut client = server.connect()?;
    client.simple("INSERT INTO t VALUES (1); INSERT INTO u VALUES (2), (3)")?;
    client.simple("ALTER TABLE t RENAME TO renamed; REFRESH MATERIALIZED VIEW m1")?;
    let all = "SELECT m1.r, v2.r, (SELECT count(*) FROM v3), (SELECT count(*) FROM v4), v5.*
        FROM m1, v2, v5";
    assert_eq!(first_row(&mut client, all)?, "renamed|renamed|2|2|1");
    // Other sessions keep PostgreSQL's rules.
    ensure!(client.simple("CREATE VIEW bad AS SELECT 'missing'::regclass").is_err());
    ensure!(client.simple("CREATE VIEW bad AS SELECT 1 FROM u JOIN renamed").is_err());
    Ok(())
}

#[test]
fn released_definitions_keep_their_functions_in_every_search_path() -> Result<()> {
    let format = Path::new(env!("CARGO_MANIFEST_DIR")).join("released/format3-7a5e2ad");
    let directory = TempDir::new()?;
    unpack(&format.join("late_names.tar.gz"), &directory.path().join("data"))?;
    let server = CortexServer::open(directory, 1)?;
    let (mut owner, mut app) = (server.connect()?, server.connect()?);
    let fails = |client: &mut Client, sql: &str, cause: &str| {
        let error = client.simple(sql).err().context(sql.to_owned())?;
        ensure!(error.to_string().contains(cause), "{error}");
        Ok(())
    };
    app.simple("SET ROLE app; SET search_path = app, public")?;
    let all = "SELECT checksum(), through(), count(*) FROM docs";
    assert_eq!(first_row(&mut app, all)?, "6own1|7|0");
    fails(&mut app, "SELECT unchecked()", "permission denied for schema")?;
    owner.simple("ALTER TABLE docs RENAME body TO content; ALTER TABLE docs ADD body text")?;
    assert_eq!(first_row(&mut app, all)?, "6own2|7|0");
    assert_eq!(first_row(&mut owner, "SELECT * FROM v")?, "f");

    fails(&mut owner, "DROP FUNCTION allowed", "depend on it")?;
    owner
        .simple("CREATE OR REPLACE FUNCTION allowed(x int) RETURNS bool IMMUTABLE RETURN x < 10")?;
    fails(&mut owner, "INSERT INTO limited VALUES (50, 1)", "limited_x_check")?;
    fails(&mut owner, "INSERT INTO limited VALUES (1, 50)", "small_check")?;
    assert_eq!(first_row(&mut owner, "INSERT INTO limited VALUES (1, 1, 50) RETURNING g")?, "f");
    Ok(())
}
