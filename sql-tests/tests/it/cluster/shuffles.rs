//! Joins, groups and windows whose rows travel between shard processes.

use std::{sync::mpsc, thread};

use anyhow::{Context, Result, anyhow, ensure};
use cortex_sql_tests::{
    Client, ClusterServer,
    cluster::{ClusterOptions, Node},
    postgres::Postgres,
};

use super::alone;
use crate::limits::{await_idle, eventually, fails, spilling, value};

pub(crate) const FORCED: &str = "SET cortex.shuffle = always; SET cortex.row_executor = off";

const JOIN: &str = "SELECT count(*) FROM a JOIN b USING (k)";

fn plan(client: &mut Client, options: &str, sql: &str) -> Result<String> {
    let lines = client.simple(&format!("EXPLAIN (COSTS OFF {options}) {sql}"))?.text();
    Ok(Vec::from_iter(lines.into_iter().flatten().flatten()).join("\n"))
}

fn start() -> Result<(ClusterServer, Client)> {
    let cluster = ClusterServer::start(3, 1)?;
    let mut client = cluster.connect(1)?;
    client.simple(spilling::TABLES)?;
    client.simple(FORCED)?;
    Ok((cluster, client))
}

/// Moves some slots of a table between the shards 1 and 2 until the work is done.
pub(crate) fn during_moves(
    mut mover: Client,
    table: &str,
    work: impl FnOnce() -> Result<()>,
) -> Result<()> {
    thread::scope(|scope| {
        let (working, done) = mpsc::channel::<()>();
        let moves = scope.spawn(move || {
            for shards in ["1, 2", "2, 1"].iter().cycle() {
                mover.simple(&format!("SELECT cortex.move_slots('{table}', {shards}, '0-99')"))?;
                if done.try_recv() == Err(mpsc::TryRecvError::Disconnected) {
                    break;
                }
            }
            anyhow::Ok(())
        });
        work()?;
        drop(working);
        moves.join().map_err(|_| anyhow!("the mover panicked"))?
    })
}

#[test]
fn results_equal_postgresql_over_tls_with_spills_and_moves() -> Result<()> {
    let Some(postgres) = Postgres::find()? else { return Ok(()) };
    let (_alone, directory) = (alone(), tempfile::tempdir()?);
    super::tls::make(directory.path(), &["meta", "shard", "gateway"])?;
    let certificates = Some(directory.path().to_owned());
    let cluster =
        ClusterServer::start_with(ClusterOptions { certificates, ..ClusterOptions::new(3, 1)? })?;
    let (mut ours, mut theirs) = (cluster.connect(1)?, postgres.connect()?);
    ours.simple(spilling::TABLES)?;
    ours.simple(FORCED)?;
    theirs.simple(
        &spilling::TABLES
            .replace("WITH (shard_by = 'hash(id)')", "")
            .replace("TABLE", "TEMP TABLE"),
    )?;
    let mut queries = spilling::queries();
    let need_no_shuffle = ["a.id = b.id", "NOT IN", "(ORDER BY", "FROM b LIMIT"];
    queries.retain(|sql| !need_no_shuffle.iter().any(|it| sql.contains(it)));
    queries.extend(
        [
            "SELECT DISTINCT k, g FROM a",
            "SELECT id, sum(id) FILTER (WHERE id % 2 = 0) OVER (PARTITION BY k ORDER BY id) FROM a",
            "SELECT DISTINCT ON (k) k, id FROM a ORDER BY k, id DESC",
            "SELECT k, avg(id), array_agg(id ORDER BY id) FROM a GROUP BY k HAVING count(*) > 1",
            "SELECT a.id, b.id FROM a JOIN b ON a.k * 1.00 = b.k::numeric ORDER BY 1, 2 LIMIT 50",
            "SELECT c.g, count(*) FROM a JOIN b USING (k) LEFT JOIN a c ON c.id = b.k GROUP BY 1",
            "SELECT b.id FROM a JOIN b USING (k) WHERE a.g > 5",
        ]
        .map(String::from),
    );
    during_moves(cluster.connect(1)?, "a", || {
        for query in &queries {
            ensure!(plan(&mut ours, "", query)?.contains("Shuffle"), "not shuffled: {query}");
            let mut expected = theirs.simple(query)?.rows;
            expected.sort();
            for memory in ["1GB", "1"] {
                ours.simple(&format!("SET cortex.query_memory = '{memory}'"))?;
                let mut found = ours.simple(query).with_context(|| query.clone())?.rows;
                found.sort();
                ensure!(found == expected, "with a budget of {memory}: {query}");
            }
        }
        Ok(())
    })
}

#[test]
fn stages_read_the_snapshot_with_own_writes_and_policies() -> Result<()> {
    let _alone = alone();
    let (cluster, mut client) = start()?;
    let before: u64 = value(&mut client, JOIN)?.parse()?;
    let shown = plan(&mut client, ", ANALYZE", JOIN)?;
    ensure!(shown.contains("Shuffle: keys=[k] (actual rows=6000 bytes="), "{shown}");
    ensure!(
        shown.lines().filter(|it| it.contains("shard ") && it.contains("bytes=")).count() == 6,
        "{shown}"
    );

    client.simple("BEGIN ISOLATION LEVEL REPEATABLE READ")?;
    client.simple(
        "INSERT INTO a SELECT -i, -1 FROM generate_series(1, 10) i; INSERT INTO b VALUES (-1, -1)",
    )?;
    cluster.connect(1)?.simple("DELETE FROM b WHERE k = 7")?;
    assert_eq!(value(&mut client, JOIN)?, (before + 10).to_string());
    client.simple("COMMIT")?;

    client.simple(
        "CREATE ROLE reader; GRANT SELECT ON a, b TO reader;
         ALTER TABLE a ENABLE ROW LEVEL SECURITY; CREATE POLICY few ON a USING (id < -3)",
    )?;
    client.simple("SET ROLE reader")?;
    assert_eq!(value(&mut client, JOIN)?, "7");
    ensure!(plan(&mut client, "", JOIN)?.contains("Shuffle"));
    client.simple("RESET ROLE")?;
    fails(
        &mut client,
        "SELECT a.g, count(*) FROM a JOIN b ON a.k = 1 / (b.id - 500) GROUP BY 1",
        "22012",
    )?;
    for mode in ["auto", "off"] {
        client.simple(&format!("SET cortex.shuffle = {mode}"))?;
        ensure!(!plan(&mut client, "", JOIN)?.contains("Shuffle"), "{mode}");
    }
    Ok(())
}

#[cfg(target_os = "linux")]
#[test]
fn cancel_timeout_and_dead_processes_leave_no_task_snapshot_or_file() -> Result<()> {
    const ENDLESS: &str =
        "SELECT max(a.pad || b.pad || c.pad) FROM a JOIN b USING (g) JOIN b c ON c.g = a.id % 5";
    let _alone = alone();
    let (mut cluster, _) = start()?;
    let shard = cluster.process_id(Node::Shard(1))?.context("the shard runs")?;
    let has_spilled = || -> Result<bool> {
        let files = std::fs::read_dir(format!("/proc/{shard}/fd"))?.flatten();
        Ok(files
            .filter_map(|it| it.path().read_link().ok())
            .any(|it| it.to_string_lossy().ends_with("(deleted)")))
    };
    for (timeout, victim, code) in [
        (0, None, Some("57014")),
        (3000, None, Some("57014")),
        (0, Some(Node::Shard(2)), Some("58000")),
        (0, Some(Node::Gateway(1)), None),
    ] {
        let mut client = cluster.connect(1)?;
        client.simple(&format!(
            "{FORCED}; SET cortex.query_memory = 1; SET statement_timeout = {timeout}"
        ))?;
        client.send_query(ENDLESS)?;
        if timeout == 0 {
            eventually("a task spills", has_spilled)?;
            match victim {
                Some(node) => cluster.kill(node)?,
                None => client.cancel_key.cancel()?,
            }
        }
        let error = client.answer().expect_err("the query cannot finish");
        assert_eq!(error.code(), code, "{error}");
        victim.into_iter().try_for_each(|node| cluster.restart(node))?;
        eventually("the files are closed", || Ok(!has_spilled()?))?;
        await_idle(shard)?;
        let mut client = cluster.connect(1)?;
        eventually("all shards commit", || {
            Ok(client.simple("UPDATE a SET g = g WHERE id < 30").is_ok())
        })?;
        eventually("the snapshots are closed", || {
            Ok(value(&mut client, "SELECT count(oldest_since) FROM cortex.snapshots")? == "0")
        })?;
    }
    Ok(())
}

#[test]
#[ignore = "slow: loads 600,000 rows"]
fn statistics_choose_among_the_join_methods() -> Result<()> {
    let _alone = alone();
    let (_cluster, mut client) = start()?;
    client.simple("RESET cortex.shuffle; CREATE TABLE large (id int PRIMARY KEY, k int, g int) WITH (shard_by = 'hash(id)')")?;
    for part in 0..12 {
        client.simple(&format!(
            "INSERT INTO large SELECT i, i + 1, i % 9 FROM generate_series({part}, 599999, 12) i"
        ))?;
    }
    client.simple("ANALYZE")?;
    for (sql, n_shuffles) in [
        ("SELECT count(*) FROM large x JOIN large y USING (id)", 0),
        ("SELECT count(*) FROM a JOIN large USING (k)", 0),
        (
            "SELECT count(l.g) FROM (SELECT * FROM a WHERE id < 99) a LEFT JOIN large l ON l.id = a.k",
            0,
        ),
        ("SELECT count(*) FROM large GROUP BY g ORDER BY 1", 0),
        ("SELECT count(DISTINCT g) FROM large", 0),
        ("SELECT count(*) FROM large x JOIN large y USING (k)", 2),
        ("SELECT count(*) FROM a FULL JOIN large USING (k)", 2),
        ("SELECT count(DISTINCT k) FROM large", 1),
        ("SELECT sum(g) FROM large GROUP BY k ORDER BY 1 DESC LIMIT 1", 1),
        ("SELECT sum(a.k) FROM a JOIN large l ON l.g = a.id RIGHT JOIN large m ON m.k = l.k", 3),
        ("SELECT max(r) FROM (SELECT rank() OVER (PARTITION BY g ORDER BY k) r FROM large) q", 1),
    ] {
        client.simple("SET cortex.shuffle = off")?;
        let expected = value(&mut client, sql)?;
        client.simple("RESET cortex.shuffle")?;
        let shown = plan(&mut client, "", sql)?;
        ensure!(shown.matches("Shuffle").count() == n_shuffles, "{sql}\n{shown}");
        assert_eq!(value(&mut client, sql)?, expected, "{sql}");
    }
    Ok(())
}
