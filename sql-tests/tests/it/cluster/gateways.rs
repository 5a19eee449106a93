//! Tests that two gateways return the same results when one of them changes the schema.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{ClusterServer, SetAtEnd};

/// Schema changes while the other gateway writes.
const CHANGES: u32 = 12;

#[test]
fn a_change_in_one_gateway_is_there_in_the_other() -> Result<()> {
    let _alone = super::alone();
    let cluster = ClusterServer::start(3, 2)?;
    let mut one = cluster.connect(1)?;
    let mut two = cluster.connect(2)?;
    for placement in ["", " WITH (shard_by = 'hash(id)')", " WITH (shard_by = 'reference')"] {
        one.simple(&format!("CREATE TABLE t (id int PRIMARY KEY, a int){placement}"))?;
        two.simple("INSERT INTO t SELECT g, g FROM generate_series(1, 100) g")?;
        one.simple("ALTER TABLE t ADD COLUMN b text DEFAULT 'x'")?;
        let row = two.simple("SELECT * FROM t WHERE id = 7")?.text();
        ensure!(row == [[Some("7".to_owned()), Some("7".into()), Some("x".into())]], "{row:?}");
        two.simple("CREATE UNIQUE INDEX t_a ON t (id, a)")?;
        let plan = one.simple("INSERT INTO t VALUES (7, 7, 'twice')");
        ensure!(plan.err().is_some_and(|error| error.code() == Some("23505")));
        // A statement prepared before the change is replanned.
        let counted = two.extended("SELECT count(*) FROM t WHERE a > 50", &[], false)?.text();
        ensure!(counted == [[Some("50".to_owned())]]);
        one.simple("ALTER TABLE t DROP COLUMN a CASCADE")?;
        let gone = two.extended("SELECT count(*) FROM t WHERE a > 50", &[], false);
        ensure!(gone.err().is_some_and(|error| error.code() == Some("42703")));
        two.simple("DROP TABLE t")?;
        let gone = one.simple("SELECT * FROM t");
        ensure!(gone.err().is_some_and(|error| error.code() == Some("42P01")));
    }
    // Objects without rows.
    one.simple("CREATE SEQUENCE s; CREATE VIEW v AS SELECT 1 AS one; CREATE SCHEMA other")?;
    let first = two.simple("SELECT nextval('s')")?.text();
    let second = one.simple("SELECT nextval('s')")?.text();
    ensure!(first != second, "both gateways gave out {first:?}");
    // The outcome must be that of `nextval` before ALTER SEQUENCE.
    one.simple("BEGIN; ALTER SEQUENCE s MAXVALUE 10")?;
    two.simple("SELECT nextval('s') FROM generate_series(1, 15)")?;
    ensure!(one.simple("COMMIT").err().is_some_and(|error| error.code() == Some("22023")));
    ensure!(crate::locks::value(&mut two, "SELECT nextval('s')")? == "18");
    // A new cycle shares the counter, so that no value is given out twice.
    one.simple("BEGIN; ALTER SEQUENCE s MAXVALUE 100 CYCLE")?;
    ensure!(crate::locks::value(&mut one, "SELECT nextval('s')")? == "19");
    ensure!(crate::locks::value(&mut two, "SELECT nextval('s')")? == "20");
    // The copy for a reversal is dropped unless the transaction uses it.
    one.simple("ALTER SEQUENCE s INCREMENT -1")?;
    ensure!(crate::locks::value(&mut two, "SELECT nextval('s')")? == "21");
    one.simple("COMMIT")?;
    ensure!(crate::locks::value(&mut two, "SELECT nextval('s')")? == "20");
    ensure!(two.simple("SELECT one FROM v")?.rows.len() == 1);
    two.simple("CREATE TABLE other.t (a int)")?;
    ensure!(one.simple("SELECT * FROM other.t")?.rows.is_empty());
    Ok(())
}

#[test]
fn writes_go_on_while_the_other_gateway_changes_the_table() -> Result<()> {
    let _alone = super::alone();
    let cluster = ClusterServer::start(3, 2)?;
    let mut changer = cluster.connect(1)?;
    changer.simple(
        "CREATE TABLE t (id int PRIMARY KEY, v int NOT NULL) WITH (shard_by = 'hash(id)')",
    )?;
    changer.simple("CREATE TABLE u (id int PRIMARY KEY)")?;
    let target = cluster.target(2)?;
    let stop = AtomicBool::new(false);
    let n_written = thread::scope(|scope| {
        let _end = SetAtEnd(&stop);
        let writer = scope.spawn(|| {
            let mut client = cortex_sql_tests::Client::connect(&target)?;
            let mut id = 0_i64;
            while !stop.load(Ordering::Relaxed) {
                id += 1;
                let insert = format!("INSERT INTO t (id, v) VALUES ({id}, {id})");
                client.simple(&insert).context("writing")?;
            }
            anyhow::Ok(id)
        });
        let changed = (0..CHANGES).try_for_each(|n| {
            changer.simple(&format!("ALTER TABLE t ADD COLUMN c{n} int DEFAULT {n}"))?;
            changer.simple(&format!("CREATE INDEX t_c{n} ON t (c{n})"))?;
            if n % 3 == 2 {
                changer.simple(&format!("ALTER TABLE t DROP COLUMN c{}", n - 1))?;
            }
            anyhow::Ok(())
        });
        stop.store(true, Ordering::Relaxed);
        let written = writer.join().map_err(|_| anyhow::anyhow!("the writer panicked"))?;
        changed?;
        written
    })
    .with_context(|| cluster.logs())?;
    println!("{n_written} rows were written over {CHANGES} changes");
    for gateway in 1..=2 {
        let mut client = cluster.connect(gateway)?;
        for sql in [
            "SELECT count(*) FROM t",
            "SELECT count(*) FROM t WHERE c0 = 0",
            "SELECT count(*) FROM t WHERE v = id AND c11 BETWEEN 11 AND 11",
        ] {
            let rows = client.simple(sql)?.text();
            ensure!(rows == [[Some(n_written.to_string())]], "{sql}: {rows:?}, not {n_written}");
        }
    }
    Ok(())
}

#[test]
fn revoke_and_policy_apply_to_the_next_statement_on_another_gateway() -> Result<()> {
    let _alone = super::alone();
    let cluster = ClusterServer::start(2, 2)?;
    let (mut admin, mut app) = (cluster.connect(1)?, cluster.connect(2)?);
    admin.simple("CREATE TABLE t (id int PRIMARY KEY) WITH (shard_by = 'hash(id)')")?;
    admin.simple("INSERT INTO t VALUES (1)")?;
    admin.simple("CREATE ROLE team; CREATE ROLE app IN ROLE team; GRANT SELECT ON t TO team")?;
    app.simple("SET ROLE app; PREPARE by_key AS SELECT id FROM t WHERE id = 1")?;
    for (change, undo, expected) in [
        ("REVOKE SELECT ON t FROM team", "GRANT SELECT ON t TO team", Err("42501")),
        ("REVOKE team FROM app", "GRANT team TO app", Err("42501")),
        (
            "ALTER TABLE t ENABLE ROW LEVEL SECURITY",
            "ALTER TABLE t DISABLE ROW LEVEL SECURITY",
            Ok(0),
        ),
    ] {
        for sql in ["EXECUTE by_key", "SELECT * FROM t"] {
            assert_eq!(app.simple(sql)?.rows.len(), 1, "{sql} before {change}");
            admin.simple(change)?;
            let reply = app.simple(sql);
            let found =
                reply.as_ref().map(|it| it.rows.len()).map_err(|it| it.code().unwrap_or(""));
            assert_eq!(found, expected, "{sql} after {change}");
            admin.simple(undo)?;
        }
    }
    Ok(())
}
