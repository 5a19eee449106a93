//! LISTEN and NOTIFY on one gateway.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{Client, CortexServer, postgres::Postgres};

use super::shown;

/// Returns the notifications that a session has got by the end of a statement.
fn received(client: &mut Client) -> Result<String> {
    client.simple("SELECT 1")?;
    let all = client.notifications.drain(..).map(|it| format!("{}={}", it.channel, it.payload));
    Ok(all.collect::<Vec<_>>().join(" "))
}

fn behaves_as_documented(connect: &dyn Fn() -> Result<Client>) -> Result<()> {
    let (mut listener, mut sender) = (connect()?, connect()?);
    sender.simple("CREATE TABLE t (id int PRIMARY KEY); NOTIFY a, 'early'")?;
    listener.simple("LISTEN a; LISTEN \"B\"; LISTEN a")?;
    for (sql, expected) in [
        ("NOTIFY A; NOTIFY \"B\", 'x'; NOTIFY b, 'other'; NOTIFY a", "a= B=x"),
        ("SELECT pg_notify('a', g::text) FROM generate_series(1, 3) g", "a=1 a=2 a=3"),
        ("SELECT pg_notify('a', NULL)", "a="),
        ("INSERT INTO t VALUES (1) RETURNING pg_notify('a', id::text)", "a=1"),
        (
            "WITH i AS (INSERT INTO t VALUES (2) RETURNING id) SELECT pg_notify('a', id::text) FROM i",
            "a=2",
        ),
        ("BEGIN; NOTIFY a, 'open'", ""),
        ("SAVEPOINT s; NOTIFY a, 'undone'; ROLLBACK TO s; NOTIFY a, 'é'; COMMIT", "a=open a=é"),
        ("BEGIN; NOTIFY a; ROLLBACK", ""),
        ("BEGIN READ ONLY; NOTIFY a, 'read only'; COMMIT", "a=read only"),
    ] {
        sender.simple(sql).with_context(|| sql.to_owned())?;
        let found = received(&mut listener)?;
        ensure!(found == expected, "{sql}: {found}");
    }
    for (sql, code) in [
        ("NOTIFY a; INSERT INTO t VALUES (1)", "23505"),
        ("SELECT pg_notify('a', (1 / g)::text) FROM generate_series(1, 0, -1) g", "22012"),
        ("SELECT pg_notify('', 'x')", "22023"),
        ("SELECT pg_notify(repeat('a', 64), 'x')", "22023"),
        ("SELECT pg_notify('a', repeat('x', 8000))", "22023"),
    ] {
        ensure!(shown(sender.simple(sql)) == code, "{sql}");
        sender.simple("NOTIFY unused")?;
        ensure!(received(&mut listener)?.is_empty(), "{sql}");
    }
    listener.simple("BEGIN; UNLISTEN a")?;
    sender.simple("NOTIFY a, 'late'")?;
    ensure!(received(&mut listener)?.is_empty(), "delivered inside a transaction");
    listener.simple("ROLLBACK")?;
    ensure!(received(&mut listener)? == "a=late");

    sender.simple("NOTIFY a, 'idle'")?;
    let pushed = listener.await_notification()?;
    ensure!(pushed.payload == "idle");
    ensure!(pushed.process_id.to_string() == shown(sender.simple("SELECT pg_backend_pid()")));

    let channels = "SELECT c FROM pg_listening_channels() c ORDER BY c COLLATE \"C\"";
    ensure!(shown(listener.simple(channels)) == "B, a");
    listener.simple("UNLISTEN *; LISTEN own; NOTIFY own; NOTIFY a")?;
    ensure!(received(&mut listener)? == "own=");
    listener.simple("DISCARD ALL")?;
    ensure!(shown(listener.simple(channels)) == "SELECT 0");
    Ok(())
}

#[test]
fn notifications_are_transactional() -> Result<()> {
    let server = CortexServer::start(2)?;
    behaves_as_documented(&|| server.connect())?;
    let Some(postgres) = Postgres::find()? else { return Ok(()) };
    behaves_as_documented(&|| postgres.connect()).context("PostgreSQL")
}

#[test]
fn notifications_of_all_shards_arrive_after_their_rows() -> Result<()> {
    let server = CortexServer::start(4)?;
    let (mut listener, mut sender) = (server.connect()?, server.connect()?);
    sender.simple("CREATE TABLE t (id int PRIMARY KEY) WITH (shard_by = 'hash(id)')")?;
    listener.simple("LISTEN a")?;
    let mut delays = Vec::new();
    for n in 0..40 {
        let begun = Instant::now();
        sender.send_query(&format!("INSERT INTO t VALUES ({n}), ({n} + 100); NOTIFY a, '{n}'"))?;
        ensure!(listener.await_notification()?.payload == n.to_string());
        delays.push(begun.elapsed());
        let count = format!("SELECT count(*) FROM t WHERE id IN ({n}, {n} + 100)");
        ensure!(shown(listener.simple(&count)) == "2");
        sender.answer()?;
    }
    delays.sort();
    println!("median from the sender's request to the delivery: {:?}", delays[delays.len() / 2]);
    Ok(())
}

#[test]
fn queues_are_bounded() -> Result<()> {
    let server = CortexServer::start(1)?;
    let (mut stuck, mut sender) = (server.connect()?, server.connect()?);
    let send = |n_rows: u32| {
        format!(
            "SELECT count(pg_notify('a', g || repeat('x', 7900))) FROM generate_series(1, {n_rows}) g"
        )
    };
    ensure!(shown(sender.simple(&send(2200))) == "54000");
    stuck.simple("LISTEN a")?;
    stuck.simple("BEGIN")?;
    // More than the shard's queue holds, so that it removes old records.
    for _ in 0..5 {
        sender.simple(&send(2000))?;
    }
    let ended = stuck.simple("COMMIT").err().context("the session must end")?;
    ensure!(ended.code() == Some("54000") && ended.to_string().contains("miss"), "{ended}");
    sender.simple("LISTEN b; NOTIFY b, 'later'")?;
    ensure!(received(&mut sender)? == "b=later");
    Ok(())
}
