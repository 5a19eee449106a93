//! Compares the messages of pgoutput with those of PostgreSQL.

use anyhow::{Context, Result};
use cortex_sql_tests::{
    Client, CortexServer,
    postgres::{Postgres, bin_dir},
    skip,
};

use super::pgoutput::{Message, call, create_slot, peek_changes, read, row_changes};
use crate::locks::{refused, value};

const SCHEMA: &[&str] = &[
    "CREATE TYPE mood AS ENUM ('sad', 'ok')",
    "CREATE TYPE pair AS (a int, b text)",
    "CREATE TABLE typed (id int PRIMARY KEY, b bool, n numeric(8,2), f float8, v varchar(9),
        c char(3), y bytea, d date, ts timestamp, i interval, u uuid, j jsonb, a int[], m mood,
        ms mood[], p pair, l pg_lsn, x xid8, twice int GENERATED ALWAYS AS (id * 2) STORED)",
    "CREATE TABLE keyed (id int PRIMARY KEY, gone int, v text, large text)",
    "ALTER TABLE keyed DROP COLUMN gone",
    "CREATE TABLE whole (a int, b text)",
    "ALTER TABLE whole REPLICA IDENTITY FULL",
    "CREATE TABLE indexed (id serial PRIMARY KEY, code text NOT NULL, v int)",
    "CREATE UNIQUE INDEX by_code ON indexed (code)",
    "ALTER TABLE indexed REPLICA IDENTITY USING INDEX by_code",
    "CREATE TABLE unpublished (a int)",
    "CREATE PUBLICATION plain FOR TABLE typed, keyed, whole, indexed",
    "CREATE PUBLICATION low FOR TABLE keyed (id, v) WHERE (id < 10), whole WHERE (b LIKE 'x%')",
    "CREATE PUBLICATION high FOR TABLE keyed (id, v) WHERE (id > 100) WITH (publish = 'insert')",
    "CREATE PUBLICATION deletes FOR TABLE keyed, whole WITH (publish = 'delete')",
];

const WRITES: &[&str] = &[
    r#"INSERT INTO typed VALUES (1, true, 1.5, 0.1, 'é', 'a', '\x00ff', '2020-02-29',
        '2020-01-01 10:00:00.5', '1 day 2 hours', '00000000-0000-0000-0000-000000000001',
        '{"a": [1]}', '{1,NULL}', 'ok', '{sad}', '(1,"x y")', '1/A', '7')"#,
    "INSERT INTO typed (id) VALUES (2)",
    "INSERT INTO unpublished VALUES (1)",
    "BEGIN; INSERT INTO keyed VALUES (1, 'a'), (50, 'b'), (200, 'c'); SAVEPOINT s;
     INSERT INTO keyed VALUES (2, 'undone'); ROLLBACK TO s; INSERT INTO whole VALUES (1, 'x'); COMMIT",
    "BEGIN; INSERT INTO keyed VALUES (3, 'undone'); ROLLBACK",
    "UPDATE keyed SET v = 'same key' WHERE id = 1",
    "UPDATE keyed SET id = 2 WHERE id = 1",
    "UPDATE keyed SET id = 20 WHERE id = 2",
    "UPDATE keyed SET id = 5 WHERE id = 50",
    "UPDATE keyed SET large = (SELECT string_agg(md5(n::text), '' ORDER BY n)
        FROM generate_series(1, 4000) n) WHERE id = 5",
    "UPDATE keyed SET v = 'keeps large' WHERE id = 5",
    "DELETE FROM keyed WHERE id = 5",
    "DELETE FROM keyed WHERE id = 200",
    "UPDATE whole SET b = NULL",
    "UPDATE whole SET b = 'xy'",
    "DELETE FROM whole",
    "INSERT INTO indexed (code, v) VALUES ('a', 1)",
    "UPDATE indexed SET id = 9",
    "UPDATE indexed SET code = 'b'",
    "ALTER TABLE indexed ADD COLUMN added int",
    "INSERT INTO indexed (code, added) VALUES ('c', 3)",
    "TRUNCATE indexed RESTART IDENTITY",
    "TRUNCATE keyed, whole, unpublished",
];

/// The publications and further options of each reading.
const READINGS: &[(&str, &str)] = &[
    ("plain", ""),
    ("plain", ", 'binary', 'true', 'messages', 'true'"),
    ("low", ""),
    ("low, \"high\"", ""),
    ("deletes", ""),
    ("plain,low", ""),
];

/// Returns the messages of each reading, or its SQLSTATE.
fn readings(client: &mut Client) -> Result<Vec<Vec<String>>> {
    for sql in SCHEMA {
        client.simple(sql).context(*sql)?;
    }
    create_slot(client, "s")?;
    for sql in WRITES {
        client.simple(sql).context(*sql)?;
    }
    let mut readings = Vec::new();
    for (publications, options) in READINGS {
        let call = call("peek", "s", publications, options);
        if let Err(error) = client.simple(&format!("SELECT count(*) FROM {call}")) {
            readings.push(vec![error.code().context("the connection failed")?.to_owned()]);
            continue;
        }
        let mut shown = Vec::new();
        for (_, mut message) in read(client, &call)? {
            // The binary form of an array has the OID of its enum type.
            if let Message::Insert { new, .. } = &mut message
                && !options.is_empty()
                && new.len() > 14
            {
                new.remove(14);
            }
            let text = message.to_string();
            // PostgreSQL repeats descriptions more often than it must.
            let is_description = matches!(message, Message::Relation { .. } | Message::Type { .. });
            if !is_description || !shown.contains(&text) {
                shown.push(text);
            }
        }
        readings.push(shown);
    }
    Ok(readings)
}

#[test]
fn messages_equal_those_of_postgresql() -> Result<()> {
    let Some(bin) = bin_dir() else { return skip("no PostgreSQL is installed") };
    let postgres = Postgres::start_with(&bin, &["-c", "fsync=off", "-c", "wal_level=logical"])?;
    let theirs = readings(&mut postgres.connect()?)?;
    assert!(theirs[0].iter().any(|it| it == "UPDATE keyed (5,keeps large,unchanged)"));
    let ours = readings(&mut CortexServer::start(2)?.connect()?)?;
    for ((ours, theirs), reading) in ours.iter().zip(&theirs).zip(READINGS) {
        for (at, (ours, theirs)) in ours.iter().zip(theirs).enumerate() {
            assert!(ours == theirs, "message {at} of {reading:?}:\n{ours:.400}\n{theirs:.400}");
        }
        assert_eq!(ours.len(), theirs.len(), "{reading:?}");
    }
    Ok(())
}

/// Returns the changes that each publication sends, without their transactions.
fn changes(options: &str, writes: &str, publications: &[&str]) -> Result<Vec<String>> {
    let server = CortexServer::start(2)?;
    let mut client = server.connect()?;
    client.simple(&format!("CREATE TABLE t (id int PRIMARY KEY) {options}"))?;
    client.simple("INSERT INTO t VALUES (1), (2)")?;
    for (at, actions) in publications.iter().enumerate() {
        client.simple(&format!(
            "CREATE PUBLICATION p{at} FOR TABLE t WITH (publish = '{actions}')"
        ))?;
    }
    create_slot(&mut client, "s")?;
    client.simple(writes)?;
    let sent = (0..publications.len())
        .map(|at| Ok(row_changes(&peek_changes(&mut client, "s", &format!("p{at}"))?).join("; ")));
    sent.collect()
}

#[test]
fn truncated_rows_are_sent_only_without_their_truncate() -> Result<()> {
    let writes = "INSERT INTO t VALUES (3); TRUNCATE t; INSERT INTO t VALUES (4)";
    let sent = changes("", writes, &["insert, truncate", "insert"])?;
    assert_eq!(sent, ["TRUNCATE t 0; INSERT t (4)", "INSERT t (3); INSERT t (4)"]);
    Ok(())
}

#[test]
fn shift_of_keys_is_sent_as_each_publication_allows() -> Result<()> {
    let publications = ["insert, update, delete", "update", "insert, delete"];
    let sent = changes("", "UPDATE t SET id = id + 1", &publications)?;
    let split = "DELETE t K(2); UPDATE t K(1) (2); INSERT t (3)";
    assert_eq!(sent, [split, "UPDATE t K(1) (2); UPDATE t K(2) (3)", ""]);
    Ok(())
}

#[test]
fn change_of_a_shard_key_counts_as_an_update() -> Result<()> {
    let publications = ["insert, update, delete", "insert, update", "insert, delete"];
    let update = "UPDATE t SET id = 9 WHERE id = 1";
    let sent = changes("WITH (shard_by = 'hash(id)')", update, &publications)?;
    let mut both = Vec::from_iter(sent[0].split("; "));
    both.sort_unstable();
    assert_eq!(both, ["DELETE t K(1)", "INSERT t (9)"]);
    assert_eq!(sent[1..], [&sent[0], ""]);
    Ok(())
}

#[test]
fn unordered_commit_keeps_the_order_of_published_keys() -> Result<()> {
    let server = CortexServer::start(3)?;
    let mut client = server.connect()?;
    client.simple(
        "CREATE TABLE t (id int PRIMARY KEY, u int UNIQUE) WITH (shard_by = 'hash(id)');
         INSERT INTO t SELECT n, n FROM generate_series(1, 12) n;
         CREATE TABLE other (id int PRIMARY KEY, u int UNIQUE) WITH (shard_by = 'hash(id)');
         INSERT INTO other TABLE t",
    )?;
    client.simple("CREATE PUBLICATION p FOR TABLE t; SET cortex.multi_shard_writes = unordered")?;
    create_slot(&mut client, "s")?;
    assert_eq!(refused(&mut client, "UPDATE t SET u = 13 - u")?, "0A000");
    for id in 2..=12 {
        client.simple(&format!(
            "UPDATE other SET u = 13 - u; UPDATE t SET u = -id WHERE u = 1;
             UPDATE t SET u = 1 WHERE id = {id}"
        ))?;
    }
    let passed = |id| [format!("UPDATE t ({0},-{0})", id - 1), format!("UPDATE t ({id},1)")];
    let sent = row_changes(&peek_changes(&mut client, "s", "p")?);
    assert_eq!(sent, Vec::from_iter((2..=12).flat_map(passed)));
    Ok(())
}

#[test]
fn ttl_table_without_an_identity_is_a_problem() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    let listed = "SELECT count(*) FROM cortex.problems WHERE kind = 'expired_rows_kept'";
    client.simple("CREATE TABLE t (ends timestamptz) WITH (ttl = 'ends')")?;
    client.simple("CREATE PUBLICATION p FOR TABLE t")?;
    assert_eq!(value(&mut client, listed)?, "1");
    client.simple("ALTER TABLE t REPLICA IDENTITY FULL")?;
    assert_eq!(value(&mut client, listed)?, "0");
    Ok(())
}
