//! Two transactions meet at one key. The second waits for the first, as in PostgreSQL.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{Client, ClusterServer, CortexServer, patience::await_value};

use crate::{
    backup::{back_up, done, program},
    locks::value,
};

pub(super) const SCHEMA: &str = "
    CREATE TABLE shared (id int PRIMARY KEY) WITH (shard_by = 'reference');
    CREATE TABLE parents (id int PRIMARY KEY, tenant int) WITH (shard_by = 'hash(tenant)');
    CREATE TABLE children (owner int, parent int REFERENCES parents, shared int REFERENCES shared)
        WITH (shard_by = 'hash(owner)')";

/// The first statement, the second, and the second's SQLSTATE after a commit and after a rollback
/// of the first. `$k` is a key that has rows in `parents` and `shared`, and `$t` is a tenant.
const RACES: &[(&str, &str, [&str; 2])] = &[
    ("INSERT INTO parents VALUES (-$k, 1)", "INSERT INTO parents VALUES (-$k, $t)", ["23505", ""]),
    ("DELETE FROM parents WHERE id = $k", "INSERT INTO parents VALUES ($k, $t)", ["", "23505"]),
    (
        "UPDATE parents SET id = -id WHERE id = $k",
        "INSERT INTO parents VALUES ($k, $t)",
        ["", "23505"],
    ),
    (
        "INSERT INTO parents VALUES (-$k, 1)",
        "INSERT INTO parents VALUES (-$k, $t) ON CONFLICT (id) DO UPDATE SET id = excluded.id",
        ["", ""],
    ),
    ("DELETE FROM parents WHERE id = $k", "INSERT INTO children VALUES ($t, $k)", ["23503", ""]),
    ("INSERT INTO children VALUES ($t, $k)", "DELETE FROM parents WHERE id = $k", ["23503", ""]),
    (
        "INSERT INTO children VALUES ($t, $k)",
        "UPDATE parents SET id = -id WHERE id = $k",
        ["23503", ""],
    ),
    (
        "DELETE FROM shared WHERE id = $k",
        "INSERT INTO children VALUES ($t, NULL, $k)",
        ["23503", ""],
    ),
    (
        "INSERT INTO children VALUES ($t, NULL, $k)",
        "DELETE FROM shared WHERE id = $k",
        ["23503", ""],
    ),
    (
        "SELECT FROM parents WHERE id = $k FOR UPDATE",
        "INSERT INTO children VALUES ($t, $k)",
        ["", ""],
    ),
    (
        "INSERT INTO children VALUES ($t, $k)",
        "SELECT FROM parents WHERE id = $k FOR UPDATE",
        ["", ""],
    ),
    (
        "SELECT FROM shared WHERE id = $k FOR UPDATE",
        "INSERT INTO children VALUES ($t, NULL, $k)",
        ["", ""],
    ),
    (
        "INSERT INTO children VALUES ($t, NULL, $k)",
        "SELECT FROM shared WHERE id = $k FOR UPDATE",
        ["", ""],
    ),
];

pub(super) fn code(client: &mut Client, sql: &str) -> String {
    client.simple(sql).err().map(|it| it.code().unwrap_or("lost").to_owned()).unwrap_or_default()
}

pub(super) fn start() -> Result<(ClusterServer, [Client; 3])> {
    let cluster = ClusterServer::start(3, 2)?;
    let mut clients = [cluster.connect(1)?, cluster.connect(2)?, cluster.connect(1)?];
    clients[0].simple(SCHEMA)?;
    clients[0].simple("INSERT INTO parents SELECT g, 1 FROM generate_series(1, 300) g")?;
    clients[0].simple("INSERT INTO shared SELECT generate_series(1, 300)")?;
    Ok((cluster, clients))
}

pub(super) const IS_WAITING: &str = "SELECT count(*) > 0 FROM cortex.lock_waits";

#[test]
fn second_writer_of_a_key_waits_for_the_outcome_of_the_first() -> Result<()> {
    let (_cluster, [mut first, mut second, mut observer]) = start()?;
    let mut key = 0;
    for (holder, waiter, codes) in RACES {
        // These tenants are on three shards.
        for (tenant, (end, expected)) in [1, 2, 3, 4, 5, 6, 7, 8, 9]
            .iter()
            .flat_map(|it| std::iter::repeat(it).zip(["COMMIT", "ROLLBACK"].iter().zip(codes)))
        {
            key += 1;
            let filled =
                |sql: &str| sql.replace("$k", &key.to_string()).replace("$t", &tenant.to_string());
            let (holder, waiter) = (filled(holder), filled(waiter));
            first.simple(&format!("BEGIN; {holder}"))?;
            let found = thread::scope(|scope| {
                let waiting = scope.spawn(|| code(&mut second, &waiter));
                let has_waited = await_value(&mut observer, IS_WAITING, "t");
                first.simple(end)?;
                has_waited.and(waiting.join().ok().context("the thread panicked"))
            });
            let case = format!("{holder}; {waiter}; {end}");
            let found = found.context(case.clone())?;
            ensure!(found == *expected, "{case}: {found:?}");
        }
    }
    let shards =
        "SELECT count(*) FROM cortex.placements WHERE table_name = 'children' AND rows > 0";
    await_value(&mut observer, shards, "3")
}

#[test]
fn cycle_of_three_transactions_fails_one() -> Result<()> {
    let (_cluster, mut clients) = start()?;
    clients[0].simple(
        "CREATE TABLE t (id int PRIMARY KEY, v int) WITH (shard_by = 'hash(id)');
         INSERT INTO t SELECT generate_series(1, 9)",
    )?;
    let statements = [
        "UPDATE t SET v = 1 WHERE id = $k",
        "SELECT FROM t WHERE id = $k FOR UPDATE",
        "INSERT INTO t VALUES (-$k), (-$k - 10)",
    ];
    for (sql, first) in statements.iter().flat_map(|sql| [(sql, 1), (sql, 4), (sql, 7)]) {
        let lock = |at: usize| sql.replace("$k", &(first + at % 3).to_string());
        for (at, client) in clients.iter_mut().enumerate() {
            client.simple("SET cortex.cross_shard_lock_timeout = '1d'")?;
            client.simple(&format!("BEGIN; {}", lock(at)))?;
        }
        let codes = thread::scope(|scope| {
            let waits = Vec::from_iter(clients.iter_mut().enumerate().map(|(at, client)| {
                scope.spawn(move || code(client, &lock(at + 1)) + &code(client, "ROLLBACK"))
            }));
            waits.into_iter().map(|it| it.join().ok()).collect::<Option<String>>()
        });
        ensure!(codes.as_deref() == Some("40P01"), "{}: {codes:?}", lock(0));
    }
    Ok(())
}

/// The parts of a query string lock their shards concurrently, and must give way by themselves.
#[test]
fn transactions_that_lock_in_one_order_do_not_deadlock() -> Result<()> {
    let (_cluster, [mut first, mut second, mut observer]) = start()?;
    first.simple(
        "CREATE TABLE t (id int PRIMARY KEY, v int) WITH (shard_by = 'hash(id)');
         INSERT INTO t SELECT generate_series(1, 9)",
    )?;
    let update = |id| format!("UPDATE t SET v = 1 WHERE id = {id};");
    // This makes the gateway search early. The lock may time out on a slow machine.
    second.simple("SET cortex.cross_shard_lock_timeout = '400ms'")?;
    first.simple("SET cortex.cross_shard_lock_timeout = '1min'")?;
    for id in 2..=9 {
        second.simple(&format!("BEGIN; {}", update(1)))?;
        thread::scope(|scope| {
            let waiting =
                scope.spawn(|| code(&mut first, &format!("BEGIN; {}{}", update(1), update(id))));
            await_value(&mut observer, IS_WAITING, "t")?;
            let error = format!("{:?}", second.simple(&update(id)).err());
            second.simple("ROLLBACK")?;
            ensure!(!error.contains("blocked by"), "{error}");
            ensure!(waiting.join().is_ok_and(|it| it.is_empty()));
            Ok(())
        })?;
        first.simple("ROLLBACK")?;
    }
    Ok(())
}

#[test]
fn deadlock_of_a_table_lock_and_a_row_lock_fails_one_transaction() -> Result<()> {
    let (_cluster, [mut first, _, mut second]) = start()?;
    first.simple("CREATE TABLE a AS SELECT 1 v; CREATE TABLE b (v int)")?;
    for (held, wanted) in [
        ("INSERT INTO b VALUES (1)", "TRUNCATE b"),
        ("INSERT INTO b VALUES (1)", "LOCK b"),
        // After a moment, the reader also has a lock in the meta service.
        ("SELECT FROM b; SELECT pg_sleep(0.5)", "ALTER TABLE b ADD w int"),
        ("ALTER TABLE b ADD w int", "TRUNCATE b"),
        ("TRUNCATE b", "INSERT INTO b VALUES (1)"),
    ] {
        first.simple("BEGIN; UPDATE a SET v = 2")?;
        second.simple(&format!("BEGIN; SET cortex.cross_shard_lock_timeout = '5min'; {held}"))?;
        let mut codes = thread::scope(|scope| {
            let waiting = scope.spawn(|| code(&mut first, wanted));
            let own = code(&mut second, "UPDATE a SET v = 3");
            second.simple("ROLLBACK")?;
            anyhow::Ok([waiting.join().ok().context("the thread panicked")?, own])
        })?;
        if wanted == "LOCK b" {
            // Both wait on one shard, which fails the later request.
            codes.sort();
        }
        ensure!(codes == ["", "40P01"], "{wanted}: {codes:?}");
        first.simple("ROLLBACK")?;
    }
    Ok(())
}

#[test]
fn deadlock_across_shards_fails_one_transaction() -> Result<()> {
    let (_cluster, [mut first, mut second, mut observer]) = start()?;
    for tenant in 2..=6 {
        let insert = |id: i32, tenant: i32| format!("INSERT INTO parents VALUES ({id}, {tenant})");
        first.simple(&format!("BEGIN; {}", insert(-1, 1)))?;
        second.simple(&format!("BEGIN; {}", insert(-2, tenant)))?;
        let mut codes = thread::scope(|scope| {
            let waiting = scope.spawn(|| code(&mut second, &insert(-1, tenant)));
            await_value(&mut observer, IS_WAITING, "t")?;
            let own = code(&mut first, &insert(-2, 1));
            anyhow::Ok([own, waiting.join().ok().context("the thread panicked")?])
        })?;
        codes.sort();
        ensure!(codes == ["", "40P01"], "tenant {tenant}: {codes:?}");
        first.simple("ROLLBACK")?;
        second.simple("ROLLBACK")?;
    }
    Ok(())
}

#[test]
fn concurrent_writers_leave_no_duplicate_and_no_orphan() -> Result<()> {
    let (cluster, [mut client, ..]) = start()?;
    let statements = [
        "INSERT INTO parents VALUES ($k, $t)",
        "INSERT INTO parents VALUES ($k, $t) ON CONFLICT (id) DO UPDATE SET id = excluded.id",
        "DELETE FROM parents WHERE id = $k",
        "INSERT INTO children VALUES ($t, $k)",
        "INSERT INTO shared VALUES ($k)",
        "DELETE FROM shared WHERE id = $k",
        "INSERT INTO children VALUES ($t, NULL, $k)",
        "DELETE FROM children",
        "VACUUM parents",
    ];
    let write = |seed: usize| {
        let mut client = cluster.connect(1 + seed % 2)?;
        for n in 0..250 {
            let random = (seed * 1000 + n).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
            let sql =
                statements[random % statements.len()].replace("$k", &(random / 9 % 2).to_string());
            let found = code(&mut client, &sql.replace("$t", &(random / 18 % 8).to_string()));
            ensure!(["", "23503", "23505", "40P01"].contains(&&*found), "{sql}: {found}");
        }
        Ok(())
    };
    let broken = "SELECT (SELECT count(*) - count(DISTINCT id) FROM parents), count(*) FROM children \
        WHERE parent NOT IN (SELECT id FROM parents) OR shared NOT IN (SELECT id FROM shared)";
    for round in 0..3 {
        thread::scope(|scope| {
            let writers = [0, 1, 2, 3].map(|n| scope.spawn(move || write(4 * round + n)));
            writers.into_iter().try_for_each(|it| it.join().ok().context("the thread panicked")?)
        })?;
        ensure!(value(&mut client, broken)? == "0 0", "round {round}");
    }
    Ok(())
}

#[test]
fn locking_query_without_waiting_sees_the_writers_of_children() -> Result<()> {
    let (_cluster, [mut first, mut second, _]) = start()?;
    first.simple("BEGIN; INSERT INTO children SELECT g, g FROM generate_series(1, 9) g")?;
    let free = "SELECT id FROM parents WHERE id <= 10 FOR UPDATE SKIP LOCKED";
    ensure!(value(&mut second, free)? == "10");
    for id in 1..=9 {
        let sql = format!("SELECT FROM parents WHERE id = {id} FOR UPDATE NOWAIT");
        ensure!(code(&mut second, &sql) == "55P03", "{sql}");
    }
    // A skipped row is not locked, and an earlier lock of the transaction stays.
    second.simple("BEGIN; SELECT FROM parents WHERE id = 11 FOR UPDATE")?;
    ensure!(value(&mut second, &free.replace("10", "11 ORDER BY id"))? == "10 11");
    first.simple("COMMIT")?;
    ensure!(value(&mut first, &free.replace("10", "12 ORDER BY id"))? == "1 2 3 4 5 6 7 8 9 12");
    Ok(())
}

#[test]
fn schema_change_after_lock_table_passes_the_waiting_writers() -> Result<()> {
    let (_cluster, [mut owner, other, same]) = start()?;
    for mut writer in [other, same] {
        owner.simple("BEGIN; LOCK children; SET LOCAL lock_timeout = '30s'")?;
        writer.simple("BEGIN; SELECT FROM children")?;
        writer.send_query("INSERT INTO children SELECT generate_series(1, 9); COMMIT")?;
        await_value(&mut owner, IS_WAITING, "t")?;
        // A reader is known to other gateways only after some milliseconds.
        thread::sleep(Duration::from_millis(100));
        owner.simple("TRUNCATE children; ALTER TABLE children SET (fillfactor = 90); COMMIT")?;
        writer.answer()?;
        await_value(&mut owner, "SELECT count(*) FROM children", "9")?;
    }
    Ok(())
}

#[test]
fn schema_is_sharded_beside_transactions_that_read_and_write() -> Result<()> {
    let (_cluster, [mut owner, other, same]) = start()?;
    owner.simple(
        "CREATE SCHEMA s; CREATE TABLE s.orgs (id int PRIMARY KEY); INSERT INTO s.orgs SELECT generate_series(0, 9);
         CREATE TABLE s.posts (id serial PRIMARY KEY, org int REFERENCES s.orgs);
         CREATE TABLE s.votes (post int REFERENCES s.posts); SET statement_timeout = '120s'",
    )?;
    let is_done = AtomicBool::new(false);
    let write = |mut client: Client| {
        let mut n_commits = 0;
        while !is_done.load(Ordering::Relaxed) {
            let insert = format!("INSERT INTO s.posts (org) VALUES ({})", n_commits % 10);
            let statements = [
                "BEGIN",
                "SELECT FROM s.votes LIMIT 1",
                &insert,
                "INSERT INTO s.votes VALUES (currval('s.posts_id_seq'))",
                "COMMIT",
            ];
            match statements.iter().try_for_each(|sql| client.simple(sql).map(drop)) {
                Ok(()) => n_commits += 1,
                Err(error) if error.code().is_some_and(|it| it.starts_with("40")) => {
                    drop(client.simple("ROLLBACK")?)
                }
                Err(error) => return Err(error.into()),
            }
        }
        anyhow::Ok(n_commits)
    };
    let n_commits = thread::scope(|scope| {
        let writers = [other, same].map(|client| scope.spawn(|| write(client)));
        let sharded = await_value(&mut owner, "SELECT count(*) > 10 FROM s.votes", "t")
            .and_then(|()| Ok(owner.simple("SELECT cortex.shard_schema('s.orgs')")?));
        is_done.store(true, Ordering::Relaxed);
        let counts = writers.into_iter().map(|it| it.join().ok().context("the thread panicked")?);
        sharded.and(counts.sum::<Result<usize>>())
    })?;
    await_value(
        &mut owner,
        "SELECT count(*) FROM s.votes JOIN s.posts ON post = id",
        &n_commits.to_string(),
    )
}

#[test]
fn backup_under_writes_satisfies_the_constraints() -> Result<()> {
    let (cluster, [mut client, other, same]) = start()?;
    let is_done = AtomicBool::new(false);
    let write = |mut client: Client, first: i32| {
        for id in (first..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
            let (tenant, old) = (id % 9, id - 3);
            client.simple(&format!(
                "INSERT INTO parents VALUES ({id}, {tenant}); INSERT INTO children SELECT generate_series(1, 9), {id}"
            ))?;
            client.simple(&format!(
                "DELETE FROM children WHERE parent = {old}; DELETE FROM parents WHERE id = {old}"
            ))?;
        }
        anyhow::Ok(())
    };
    let copies = [tempfile::tempdir()?, tempfile::tempdir()?, tempfile::tempdir()?];
    thread::scope(|scope| {
        let writers = [(other, 1_000_000), (same, 2_000_000)]
            .map(|(it, first)| scope.spawn(move || write(it, first)));
        let backed_up = await_value(&mut client, "SELECT count(*) > 0 FROM children", "t")
            .and_then(|()| {
                copies
                    .iter()
                    .try_for_each(|it| back_up(&cluster.target(1)?, &it.path().join("backup")))
            });
        is_done.store(true, Ordering::Relaxed);
        writers
            .into_iter()
            .try_for_each(|it| it.join().ok().context("the thread panicked")?)
            .and(backed_up)
    })?;
    for copy in copies {
        done(program("restore")?.arg(copy.path().join("backup")).arg(copy.path().join("data")))?;
        let restored = CortexServer::open(copy, 3)?;
        let mut client = restored.connect()?;
        let orphans = "SELECT count(*) FROM children WHERE parent NOT IN (SELECT id FROM parents)";
        ensure!(value(&mut client, orphans)? == "0");
        for id in value(&mut client, "SELECT id FROM parents WHERE id > 1000")?.split(' ') {
            ensure!(value(&mut client, &format!("SELECT id FROM parents WHERE id = {id}"))? == id);
        }
    }
    Ok(())
}
