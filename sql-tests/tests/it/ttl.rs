//! Tests that TTL deletes expired rows on every shard and reclaims their space, including after a
//! crash and during moves.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use cortex_sql_tests::{ClusterServer, CortexServer, client::Client, cluster::Node};

/// A restarted shard learns its TTL tables within a few seconds.
const WAIT: Duration = Duration::from_secs(60);

const TABLES: &[(&str, &str)] =
    &[("hashed", "hash(id)"), ("ranged", "range(id)"), ("copied", "reference"), ("home", "none")];

/// Half of the rows expired long ago. The others expire far in the future or never.
const ROWS: i64 = 4000;

fn value(client: &mut Client, sql: &str) -> Result<String> {
    let text = client.simple(sql).with_context(|| sql.to_owned())?.text();
    Ok(text.into_iter().flatten().map(|v| v.unwrap_or_default()).collect::<Vec<_>>().join(" "))
}

fn wait_for(client: &mut Client, sql: &str, wanted: &str) -> Result<()> {
    let begun = Instant::now();
    loop {
        let found = value(client, sql)?;
        if found == wanted {
            return Ok(());
        }
        if begun.elapsed() > WAIT {
            let ttl = client.simple("SELECT * FROM cortex.ttl")?.text();
            bail!("{sql}: {found}, not {wanted}\n{ttl:#?}");
        }
        thread::sleep(Duration::from_millis(100));
    }
}

fn create(client: &mut Client) -> Result<()> {
    for (table, kind) in TABLES {
        let sql = format!(
            "CREATE TABLE {table} (id int PRIMARY KEY, v int, until timestamptz) WITH (ttl = 'until', shard_by = '{kind}')"
        );
        client.simple(&sql)?;
        client.simple(&format!("CREATE INDEX ON {table} (v)"))?;
    }
    Ok(())
}

fn fill(client: &mut Client, first: i64) -> Result<()> {
    for (table, _) in TABLES {
        let sql = format!(
            "INSERT INTO {table} SELECT g, g, CASE g % 4 WHEN 0 THEN NULL WHEN 1 THEN timestamptz '2999-01-01' ELSE '2001-01-01' END
             FROM generate_series({first}, {}) g",
            first + ROWS - 1
        );
        client.simple(&sql)?;
    }
    Ok(())
}

/// Waits until only live rows are stored.
fn wait_for_space(client: &mut Client, rows: i64) -> Result<()> {
    for (table, _) in TABLES {
        ensure!(value(client, &format!("SELECT count(*) FROM {table}"))? == rows.to_string());
        let stored = format!(
            "SELECT sum(rows) FROM cortex.placements WHERE table_name = '{table}' AND is_primary"
        );
        wait_for(client, &stored, &rows.to_string())?;
        let left = format!(
            "SELECT sum(rows_expiring), min(earliest_expiry) > now() FROM cortex.ttl WHERE table_name = '{table}'"
        );
        wait_for(client, &left, &format!("{} t", rows / 2))?;
    }
    Ok(())
}

#[test]
fn space_comes_back_also_after_a_crash() -> Result<()> {
    let mut server = CortexServer::start(3)?;
    let mut client = server.connect()?;
    create(&mut client)?;
    fill(&mut client, 0)?;
    wait_for_space(&mut client, ROWS / 2)?;
    let swept = "SELECT sum(rows_swept), count(DISTINCT table_name), count(last_sweep) = count(*) FROM cortex.ttl";
    ensure!(value(&mut client, swept)? == format!("{} 4 t", 2 * ROWS));
    // What is written before the end of the process is swept after its next start.
    fill(&mut client, ROWS)?;
    server.kill()?;
    server.restart()?;
    let mut client = server.connect()?;
    wait_for_space(&mut client, ROWS)?;
    // Rows with a short TTL are deleted when it expires.
    client.simple("UPDATE hashed SET until = now() + interval '1 s' WHERE v % 4 = 1")?;
    wait_for(&mut client, "SELECT count(*) FROM hashed", &(ROWS / 2).to_string())?;
    wait_for(
        &mut client,
        "SELECT sum(rows_expiring) FROM cortex.ttl WHERE table_name = 'hashed'",
        "0",
    )
}

/// Reading `cortex.ttl` sends the tables to the shards.
#[test]
fn rows_are_not_swept_with_a_definition_that_was_rolled_back() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut client = server.connect()?;
    create(&mut client)?;
    client.simple("BEGIN")?;
    for (table, _) in TABLES {
        client.simple(&format!("DROP INDEX {table}_v_idx"))?;
    }
    client.simple("CREATE TABLE new (id int, until timestamptz) WITH (ttl = 'until')")?;
    let reported = "SELECT count(DISTINCT table_name), count(DISTINCT table_name) FILTER (WHERE rows_swept = 0)
                    FROM cortex.ttl";
    ensure!(value(&mut client, reported)? == "5 4");
    client.simple("ROLLBACK")?;
    fill(&mut client, 0)?;
    wait_for_space(&mut client, ROWS / 2)?;
    for (table, _) in TABLES {
        let found = value(&mut client, &format!("SELECT * FROM {table} WHERE v IN (2, 3, 4)"))?;
        ensure!(found == "4 4 ", "{table}: {found}");
    }
    Ok(())
}

/// A schema change that waited for the table uses the time after the wait, so rows that expired
/// meanwhile are invisible.
#[test]
fn rows_that_expire_during_a_schema_change_stay_invisible() -> Result<()> {
    let server = CortexServer::start(1)?;
    let (mut holder, mut changer) = (server.connect()?, server.connect()?);
    holder.simple("CREATE TABLE t (id int PRIMARY KEY, e timestamptz) WITH (ttl = 'e')")?;
    holder.simple("INSERT INTO t VALUES (1, now() + interval '1 s'), (2, NULL)")?;
    holder.simple("BEGIN; UPDATE t SET e = NULL WHERE id = 2")?;
    let change = thread::spawn(move || changer.simple("ALTER TABLE t RESET (ttl)").map(drop));
    thread::sleep(Duration::from_millis(1500));
    ensure!(!change.is_finished(), "nothing held the change up");
    holder.simple("COMMIT")?;
    change.join().map_err(|_| anyhow::anyhow!("the change panicked"))??;
    ensure!(value(&mut holder, "SELECT id FROM t")? == "2");
    Ok(())
}

#[test]
fn shard_processes_sweep_and_slots_move_meanwhile() -> Result<()> {
    let mut cluster = ClusterServer::start(3, 1)?;
    let mut client = cluster.connect(1)?;
    create(&mut client)?;
    for round in 0..3 {
        fill(&mut client, round * ROWS)?;
        let (from, to) = (round + 1, (round + 1) % 3 + 1);
        client.simple(&format!("SELECT cortex.move_slots('hashed', {from}, {to})"))?;
    }
    wait_for_space(&mut client, 3 * ROWS / 2)?;
    cluster.kill(Node::Shard(1))?;
    cluster.restart(Node::Shard(1))?;
    fill(&mut client, 3 * ROWS)?;
    wait_for_space(&mut client, 2 * ROWS)
}
