//! Tests of subscriptions, with PostgreSQL as the publisher.

mod faults;

use std::{
    path::PathBuf,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{
    Client, CortexServer,
    client::Target,
    note_skip,
    patience::await_value,
    pgbench,
    postgres::{Postgres, bin_dir},
};

use crate::backup::{back_up, done, program};

const TABLES: &str = include_str!("tables.sql");

const CATCH_UP_MAX: Duration = Duration::from_secs(90);

const PROBLEM: &str = "FROM cortex.problems WHERE kind = 'subscription_failed'";

/// Starts the PostgreSQL of `CORTEX_TEST_PUBLISHER`, a directory of programs, or the usual one.
pub(crate) fn publisher() -> Result<Option<(Postgres, Client)>> {
    let Some(bin) = std::env::var_os("CORTEX_TEST_PUBLISHER").map(PathBuf::from).or_else(bin_dir)
    else {
        note_skip("no PostgreSQL is installed");
        return Ok(None);
    };
    let postgres = Postgres::start_with(&bin, &["-c", "fsync=off", "-c", "wal_level=logical"])?;
    let client = postgres.connect()?;
    Ok(Some((postgres, client)))
}

pub(crate) fn subscribe(publisher: &Target, options: &str) -> String {
    let login = format!("host=127.0.0.1 port={} user=postgres password=secret", publisher.port);
    format!("CREATE SUBSCRIPTION s CONNECTION '{login}' PUBLICATION p {options}")
}

/// Creates the tables of `churn` on both sides, and fills the publisher's.
pub(crate) fn create_tables(source: &mut Client, client: &mut Client) -> Result<()> {
    source.simple(TABLES)?;
    source.simple(include_str!("publisher.sql"))?;
    for (table, placement) in TABLES.lines().filter_map(|it| it.split_once("; -- ")) {
        client.simple(&format!("{table} WITH (shard_by = '{placement}')"))?;
    }
    Ok(())
}

fn rows(client: &mut Client, sql: &str) -> Result<Vec<Vec<Option<String>>>> {
    let mut rows = client.simple(sql)?.text();
    rows.sort();
    Ok(rows)
}

fn value(client: &mut Client, sql: &str) -> Result<String> {
    rows(client, sql)?.concat().pop().flatten().with_context(|| format!("no value: {sql}"))
}

/// Waits until the subscriber has confirmed all commits, and then compares the tables once.
pub(crate) fn check_equal(source: &mut Client, client: &mut Client) -> Result<()> {
    let end = value(source, "SELECT pg_logical_emit_message(true, 'test', 'end'::text)")?;
    let is_reached = format!(
        "SELECT confirmed_flush_lsn >= '{end}' FROM pg_replication_slots WHERE slot_name = 's'"
    );
    let since = Instant::now();
    while value(source, &is_reached)? != "t" {
        ensure!(since.elapsed() < CATCH_UP_MAX, "{:?}", rows(client, "TABLE cortex.problems")?);
        thread::sleep(Duration::from_millis(50));
    }
    for table in TABLES.lines().filter_map(|it| it.strip_prefix("CREATE TABLE ")?.split(' ').next())
    {
        let read = |client: &mut Client| {
            client.simple("SET TimeZone = 'UTC'")?;
            rows(client, &format!("TABLE {table}"))
        };
        let (theirs, ours) = (read(source)?, read(client)?);
        ensure!(theirs == ours, "{table} has {} other rows than the {}", ours.len(), theirs.len());
    }
    Ok(())
}

/// Returns the statement that moves about half of a shard's longest run of slots.
pub(crate) fn move_slots(
    client: &mut Client,
    from: usize,
    to: usize,
    waits: bool,
) -> Result<String> {
    let half = format!(
        "SELECT first_slot || '-' || (first_slot + last_slot) / 2 FROM cortex.slots \
         WHERE shard_id = {from} ORDER BY last_slot - first_slot DESC LIMIT 1"
    );
    Ok(format!(
        "SELECT cortex.move_slots('users', {from}, {to}, '{}', {waits})",
        value(client, &half)?
    ))
}

fn fails(client: &mut Client, sql: &str, code: &str) -> Result<()> {
    let result = client.simple(sql);
    ensure!(result.as_ref().err().and_then(|it| it.code()) == Some(code), "{sql}: {result:?}");
    Ok(())
}

#[test]
fn copy_and_stream_survive_kills_with_every_placement() -> Result<()> {
    let Some((postgres, mut source)) = publisher()? else { return Ok(()) };
    let mut server = CortexServer::start(3)?;
    let mut client = server.connect()?;
    create_tables(&mut source, &mut client)?;
    client.simple(&subscribe(&postgres.target, ""))?;
    for _ in 0..3 {
        source.simple("CALL churn(150)")?;
        server.kill()?;
        server.restart()?;
    }
    let mut client = server.connect()?;
    check_equal(&mut source, &mut client)?;
    await_value(
        &mut client,
        "SELECT count(*) FROM pg_subscription_rel WHERE srsubstate = 'r'",
        "6",
    )?;
    await_value(&mut client, "SELECT count(pid) FROM pg_stat_subscription", "1")?;
    client.simple("DROP SUBSCRIPTION s")?;
    await_value(&mut source, "SELECT count(*) FROM pg_replication_slots", "0")
}

#[test]
fn conflict_and_new_column_stop_the_worker_until_their_repair() -> Result<()> {
    let Some((postgres, mut source)) = publisher()? else { return Ok(()) };
    let server = CortexServer::start(2)?;
    let mut client = server.connect()?;
    source.simple("CREATE TABLE t (id int PRIMARY KEY); CREATE PUBLICATION p FOR TABLE t")?;
    client.simple(
        "CREATE TABLE t (n serial, id int PRIMARY KEY) WITH (shard_by = 'hash(id)'); \
         INSERT INTO t (id) VALUES (3)",
    )?;
    client.simple(&subscribe(&postgres.target, "WITH (copy_data = false, enabled = false)"))?;
    for values in ["(1)", "(2), (3)", "(4)"] {
        source.simple(&format!("INSERT INTO t VALUES {values}"))?;
    }
    client.simple("ALTER SUBSCRIPTION s ENABLE")?;
    let names_key = format!("SELECT message ~ 'public.t .* LSN .*Key \\(id\\)=\\(3\\)' {PROBLEM}");
    await_value(&mut client, &names_key, "t")?;
    let ids = "SELECT string_agg(id::text, '' ORDER BY id) FROM t WHERE n > 0";
    assert_eq!(value(&mut client, ids)?, "13");
    let skip = value(&mut client, &format!("SELECT fix {PROBLEM}"))?;
    client.simple(&skip)?;
    await_value(&mut client, ids, "134")?;
    await_value(&mut client, "SELECT subskiplsn FROM pg_subscription", "0/0")?;

    client.simple("ALTER SUBSCRIPTION s SET (disable_on_error)")?;
    source.simple("ALTER TABLE t ADD extra text; INSERT INTO t VALUES (5, 'x')")?;
    await_value(&mut client, &format!("SELECT message ~ 'column: \"extra\"' {PROBLEM}"), "t")?;
    assert_eq!(value(&mut client, "SELECT subenabled FROM pg_subscription")?, "f");
    client.simple("ALTER TABLE t ADD extra text")?;
    client.simple("ALTER SUBSCRIPTION s ENABLE")?;
    await_value(&mut client, ids, "1345")?;
    await_value(&mut client, &format!("SELECT count(*) {PROBLEM}"), "0")?;

    source.simple(
        "CREATE TABLE u (a int, b int, c int); INSERT INTO u VALUES (1, 1, 1), (2, 2, 2); \
         CREATE PUBLICATION q FOR TABLE u (a, b) WHERE (a > 1)",
    )?;
    fails(&mut client, "ALTER SUBSCRIPTION s ADD PUBLICATION q", "42P01")?;
    client.simple("CREATE TABLE u (b int, a int)")?;
    client.simple("ALTER SUBSCRIPTION s ADD PUBLICATION q")?;
    source.simple("INSERT INTO u VALUES (0, 3, 3), (4, 4, 4)")?;
    await_value(&mut client, "SELECT string_agg(b::text, '' ORDER BY a) FROM u", "24")
}

#[test]
fn code_of_a_table_owner_gets_no_other_privileges() -> Result<()> {
    let Some((postgres, mut source)) = publisher()? else { return Ok(()) };
    let server = CortexServer::start(2)?;
    let mut client = server.connect()?;
    source.simple(
        "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1); \
         CREATE PUBLICATION p FOR TABLE t",
    )?;
    client.simple(
        "CREATE FUNCTION who() RETURNS text LANGUAGE plpgsql AS $$ BEGIN \
           RESET ROLE; RESET SESSION AUTHORIZATION; RETURN current_user; END $$; \
         CREATE FUNCTION fire() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'; \
         CREATE TABLE t (id int PRIMARY KEY, called text DEFAULT who(), \
           named text DEFAULT current_user) WITH (shard_by = 'hash(id)'); \
         CREATE ROLE ann; ALTER TABLE t OWNER TO ann",
    )?;
    client.simple(&subscribe(&postgres.target, ""))?;
    let writers = "SELECT string_agg(called || named, ' ' ORDER BY id) FROM t";
    await_value(&mut client, writers, "annann")?;
    source.simple("INSERT INTO t VALUES (2)")?;
    await_value(&mut client, writers, "annann annann")?;
    client.simple(
        "CREATE TRIGGER fires AFTER TRUNCATE ON t EXECUTE FUNCTION fire(); \
         ALTER TABLE t ENABLE ALWAYS TRIGGER fires",
    )?;
    source.simple("TRUNCATE t")?;
    await_value(&mut client, &format!("SELECT message ~ 'trigger \"fires\"' {PROBLEM}"), "t")?;
    assert_eq!(value(&mut client, writers)?, "annann annann");
    Ok(())
}

#[test]
fn table_with_a_ttl_is_refused() -> Result<()> {
    let Some((postgres, mut source)) = publisher()? else { return Ok(()) };
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    let table = "CREATE TABLE t (id int PRIMARY KEY, expires timestamptz)";
    source.simple(&format!("{table}; CREATE PUBLICATION p FOR TABLE t"))?;
    client.simple(&format!("{table} WITH (ttl = 'expires')"))?;
    fails(&mut client, &subscribe(&postgres.target, ""), "0A000")?;
    client.simple("ALTER TABLE t RESET (ttl)")?;
    client.simple(&subscribe(&postgres.target, "WITH (copy_data = false)"))?;
    client.simple("ALTER TABLE t SET (ttl = 'expires')")?;
    source.simple("INSERT INTO t VALUES (1)")?;
    await_value(&mut client, &format!("SELECT message ~ 'has a TTL' {PROBLEM}"), "t")
}

#[test]
fn statements_check_their_input_and_hide_the_password() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    let create = |options: &str| {
        format!(
            "CREATE SUBSCRIPTION s CONNECTION 'postgres://u:secret@h/d' PUBLICATION p WITH ({options})"
        )
    };
    client.simple(
        "SET log_min_duration_statement = 0; CREATE ROLE app LOGIN; CREATE ROLE boss SUPERUSER",
    )?;
    for (options, code) in [
        ("connect = false, enabled", "42601"),
        ("slot_name = NONE", "42601"),
        ("connect = false, nothing = 1", "42601"),
        ("connect = false, connect = false", "42601"),
        ("connect = false, slot_name = 'A'", "42602"),
        (&format!("connect = false, slot_name = '{}'", "a".repeat(64)), "42622"),
        ("connect = false, synchronous_commit = 'x'", "22023"),
        ("connect = false, two_phase", "0A000"),
        ("connect = false, binary", "0A000"),
    ] {
        fails(&mut client, &create(options), code)?;
    }
    client.simple(&create("connect = false, slot_name = NONE"))?;
    let shown = "SELECT query ~ 'secret' FROM pg_stat_activity WHERE query ~ '^CREATE SUB'";
    assert_eq!(value(&mut server.connect()?, shown)?, "f");
    client.simple("ALTER SUBSCRIPTION s OWNER TO boss")?;
    for (sql, code) in [
        (&*create("connect = false"), "42710"),
        ("ALTER SUBSCRIPTION s ENABLE", "55000"),
        ("ALTER SUBSCRIPTION s REFRESH PUBLICATION", "55000"),
        ("ALTER SUBSCRIPTION s DROP PUBLICATION p WITH (refresh = false)", "42P17"),
        ("ALTER SUBSCRIPTION s CONNECTION 'secret'", "42601"),
        ("ALTER SUBSCRIPTION s SKIP (lsn = '0/0')", "22023"),
        ("ALTER SUBSCRIPTION s OWNER TO app", "42501"),
        ("SELECT 1; DROP SUBSCRIPTION s", "25001"),
        ("DROP SUBSCRIPTION other", "42704"),
        ("DROP ROLE boss", "2BP01"),
    ] {
        fails(&mut client, sql, code)?;
    }
    let secrets = "SELECT count(*) FROM pg_subscription WHERE subconninfo ~ 'secret'";
    assert_eq!(value(&mut client, secrets)?, "1");
    let mut app = Client::connect(&Target { user: "app".into(), ..server.target.clone() })?;
    assert_eq!(value(&mut app, secrets)?, "0");
    fails(&mut app, &create("connect = false"), "42501")?;
    fails(&mut app, "DROP SUBSCRIPTION s", "42501")?;
    client.simple("CREATE EXTENSION IF NOT EXISTS pg_stat_statements")?;
    let counted = "SELECT count(*) FROM pg_stat_statements WHERE query ~ 'secret'";
    assert_eq!(value(&mut client, counted)?, "0");
    assert!(!server.log().contains("u:secret"));
    client.simple("ALTER SUBSCRIPTION s RENAME TO r")?;
    client.simple("DROP SUBSCRIPTION r")?;
    await_value(&mut client, "SELECT count(*) FROM pg_subscription", "0")
}

#[test]
fn another_cortexdb_publishes_with_other_placements() -> Result<()> {
    let (origin, server) = (CortexServer::start(2)?, CortexServer::start(3)?);
    let (mut source, mut client) = (origin.connect()?, server.connect()?);
    let table = "CREATE TABLE t (id int PRIMARY KEY, tenant int, body text)";
    source.simple(&format!("{table} WITH (shard_by = 'hash(id)')"))?;
    client.simple(&format!("{table} WITH (shard_by = 'hash(tenant)')"))?;
    let fill = "INSERT INTO t SELECT g, g, repeat(md5(g::text), 3000) FROM generate_series";
    source.simple(&format!("{fill}(1, 20) g"))?;
    source.simple("CREATE PUBLICATION p FOR TABLE t")?;
    client.simple(&subscribe(&origin.target, ""))?;
    let digest = "SELECT md5(string_agg(t::text, '' ORDER BY id)) FROM t";
    await_value(&mut client, digest, &value(&mut source, digest)?)?;
    for sql in [
        "UPDATE t SET tenant = tenant + 1; DELETE FROM t WHERE id < 4",
        &format!("TRUNCATE t; {fill}(15, 30) g"),
        "UPDATE t SET id = 99 WHERE id = 16",
    ] {
        source.simple(sql)?;
        await_value(&mut client, digest, &value(&mut source, digest)?)?;
    }
    client.simple("DROP SUBSCRIPTION s")?;
    await_value(&mut source, "SELECT count(*) FROM pg_replication_slots", "0")
}

#[test]
fn restored_backup_leaves_the_slot_to_the_original() -> Result<()> {
    let Some((postgres, mut source)) = publisher()? else { return Ok(()) };
    let (server, backup, data) =
        (CortexServer::start(2)?, tempfile::tempdir()?, tempfile::tempdir()?);
    let mut client = server.connect()?;
    create_tables(&mut source, &mut client)?;
    client.simple(&subscribe(&postgres.target, ""))?;
    check_equal(&mut source, &mut client)?;
    back_up(&server.target, backup.path())?;
    source.simple("CALL churn(10)")?;
    check_equal(&mut source, &mut client)?;
    done(program("restore")?.arg(backup.path()).arg(data.path().join("data")))?;
    let restored = CortexServer::open(data, 2)?;
    let mut copy = restored.connect()?;
    await_value(
        &mut copy,
        "SELECT subenabled OR subslotname IS NOT NULL FROM pg_subscription",
        "f",
    )?;
    await_value(
        &mut copy,
        "SELECT count(*) FROM cortex.problems WHERE kind = 'subscription_restored'",
        "1",
    )?;
    copy.simple("ALTER SUBSCRIPTION s SET (slot_name = s)")?;
    copy.simple("ALTER SUBSCRIPTION s ENABLE")?;
    await_value(&mut copy, &format!("SELECT message ~ 'restored backup ends' {PROBLEM}"), "t")
}

#[test]
fn import_follows_pgbench_into_hash_tables_until_the_cutover() -> Result<()> {
    let (Some((postgres, mut source)), Some(bench)) = (publisher()?, pgbench::program()) else {
        return Ok(());
    };
    let server = CortexServer::start(2)?;
    // The tables of `pgbench -i`, with fewer accounts.
    source.simple(
        "CREATE TABLE pgbench_branches (bid int PRIMARY KEY, bbalance int, filler char(88)); \
         CREATE TABLE pgbench_tellers (tid int PRIMARY KEY, bid int, tbalance int); \
         CREATE TABLE pgbench_accounts (aid int PRIMARY KEY, bid int, abalance int); \
         CREATE TABLE pgbench_history (n serial, tid int, bid int, aid int, delta int, mtime timestamp); \
         INSERT INTO pgbench_branches VALUES (1, 0, ''); \
         INSERT INTO pgbench_tellers SELECT generate_series(1, 10), 1, 0; \
         INSERT INTO pgbench_accounts SELECT generate_series(1, 100000, 20), 1, 0",
    )?;
    let import = |flags: &[&str], is_ok: bool, part: &str| {
        let mut command = program("import")?;
        command.arg(format!("postgres://127.0.0.1:{}/postgres", postgres.target.port)).args(flags);
        let out =
            command.args(["--connect", &format!("127.0.0.1:{}", server.target.port)]).output()?;
        let text = String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned();
        ensure!(out.status.success() == is_ok && text.contains(part), "{flags:?}: {text}");
        Ok(())
    };
    import(&["--check"], true, "table public.pgbench_history has no replica identity")?;
    import(&["--follow"], false, "nothing was changed")?;
    source.simple("ALTER TABLE pgbench_history ADD PRIMARY KEY (n)")?;
    source.simple(
        "CREATE TABLE whole (d int) PARTITION BY RANGE (d); \
         CREATE TABLE part PARTITION OF whole DEFAULT; INSERT INTO whole VALUES (1)",
    )?;
    import(&["--follow"], false, "table public.part has no replica identity")?;
    source.simple("ALTER TABLE whole ADD PRIMARY KEY (d)")?;
    thread::scope(|scope| {
        let load = scope.spawn(|| pgbench::tpcb(&bench, &postgres.target, 1, 2));
        let flags = ["--follow", "--shard-by=pgbench_accounts=aid", "--shard-by=pgbench_history=n"];
        import(&flags, true, "now applies")?;
        load.join().map_err(|_| anyhow::anyhow!("pgbench's thread panicked"))?
    })?;
    source.simple("INSERT INTO pgbench_history (tid) VALUES (0); UPDATE whole SET d = 2")?;
    let mut client = server.connect()?;
    client.simple(
        "UPDATE pgbench_accounts SET bid = 2 WHERE aid = 1; INSERT INTO pgbench_tellers VALUES (0)",
    )?;
    import(&["--cutover"], false, "differ, and the subscription continues")?;
    client.simple("UPDATE pgbench_accounts SET bid = 1 WHERE aid = 1; DELETE FROM pgbench_tellers WHERE tid = 0")?;
    source.simple("CREATE TABLE late AS SELECT 1 AS n")?;
    import(
        &["--cutover", "--skip-checksums"],
        false,
        "table public.late exists only in the source",
    )?;
    client.simple("CREATE TABLE late AS SELECT 1 AS n")?;
    import(&["--cutover"], true, "Start the writers")?;
    let next = "SELECT nextval('pgbench_history_n_seq')";
    assert_eq!(value(&mut client, next)?, value(&mut source, next)?);
    let left = "SELECT (SELECT count(*) FROM pg_replication_slots) + count(*) FROM pg_publication";
    await_value(&mut source, left, "0")
}
