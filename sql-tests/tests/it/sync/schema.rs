//! Devices follow changes of the cluster's tables and publications.

use anyhow::Result;

use super::{Cluster, NOTES, fails};
use crate::limits::eventually;

const SHAPE: &str = "SELECT attname, format_type(atttypid, atttypmod), pg_get_expr(adbin, adrelid)
    FROM pg_attribute LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
    WHERE attrelid = 'notes'::regclass AND attnum > 0 AND NOT attisdropped";

#[test]
fn queued_edits_survive_each_change_of_their_table() -> Result<()> {
    let mut cluster = Cluster::start(NOTES)?;
    let mut device = cluster.device("postgres")?;
    // Each change has the rows that the device pulls, with the one that it has edited.
    let changes = [
        ("ALTER TABLE notes ADD COLUMN extra text", 1),
        ("ALTER TABLE notes ADD COLUMN level int NOT NULL DEFAULT 3", 6),
        (
            "ALTER TABLE notes RENAME body TO t; ALTER TABLE notes RENAME extra TO body; ALTER TABLE notes RENAME t TO extra",
            1,
        ),
        ("ALTER TABLE notes ALTER level DROP NOT NULL, ALTER level SET DEFAULT 4", 1),
        ("CREATE UNIQUE INDEX ON notes (id, lower(body))", 1),
        ("ALTER TABLE notes ALTER level TYPE int USING level * 2", 6),
        ("ALTER TABLE notes ALTER n TYPE numeric(9, 2)", 7),
        ("ALTER TABLE notes DROP COLUMN body", 1),
        ("ALTER TABLE notes SET (shard_by = 'range(id)')", 1),
        (
            "ALTER PUBLICATION p DROP TABLE notes;\nUPDATE notes SET level = 0 WHERE id = 2;\nALTER PUBLICATION p ADD TABLE notes",
            2,
        ),
    ];
    for (change, n_pulled) in changes {
        device.run("UPDATE notes SET n = n + 1 WHERE id = 1")?;
        change.split(";\n").try_for_each(|it| cluster.run(it).map(drop))?;
        assert_eq!(device.sync()?, format!("1|{n_pulled}|0"), "{change}");
        for sql in
            ["TABLE notes", SHAPE, "SELECT indexname FROM pg_indexes WHERE tablename = 'notes'"]
        {
            assert_eq!(device.run(sql)?, cluster.run(sql)?, "{change}");
        }
    }
    assert_eq!(cluster.run("SELECT sum(n) FROM notes")?, "10.00");

    device.run("UPDATE notes SET extra = 'gone', level = 9 WHERE id = 1")?;
    cluster.run(
        "ALTER TABLE notes DROP COLUMN extra; CREATE SCHEMA s; ALTER TABLE notes SET SCHEMA s",
    )?;
    cluster.run("ALTER TABLE s.notes RENAME TO memos")?;
    device.sync()?;
    assert_eq!(device.take_conflicts()?, r#"dropped|{"id": "1"}|{"extra": "gone"}|"#);
    assert_eq!(device.run("SELECT level FROM s.memos WHERE id = 1")?, "9");
    device.run("DROP TABLE s.memos")?;
    assert_eq!(device.sync()?, "0|6|0");
    device.run("ALTER TABLE s.memos DISABLE TRIGGER ALL")?;
    fails(&mut device.sql, "SELECT * FROM cortex.sync('s')", "55000")?;
    device.run("ALTER TABLE s.memos ENABLE TRIGGER ALL")?;
    cluster.run("TRUNCATE s.memos")?;
    assert_eq!(device.sync()?, "0|6|0");
    device.run("INSERT INTO s.memos (id) VALUES (1)")?;
    cluster.run("DROP TABLE s.memos")?;
    device.sync()?;
    assert_eq!(
        device.run("SELECT table_name, sqlstate FROM cortex.sync_conflicts")?,
        "s.memos|42P01"
    );
    fails(&mut device.sql, "TABLE s.memos", "42P01")
}

#[test]
fn publication_reports_what_cannot_sync() -> Result<()> {
    let mut cluster = Cluster::start(
        "CREATE TABLE keyless (n int);
        CREATE FUNCTION two() RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 2';
        CREATE TABLE t (id serial PRIMARY KEY, n int DEFAULT two(), number serial);
        CREATE PUBLICATION p FOR ALL TABLES WITH (sync = true);
        INSERT INTO keyless VALUES (1);
        UPDATE keyless SET n = 2",
    )?;
    for (sql, code) in [
        ("CREATE PUBLICATION q FOR TABLE keyless WITH (sync = true)", "55000"),
        ("CREATE PUBLICATION q FOR TABLE t WITH (sync = true, publish = 'insert')", "22023"),
    ] {
        fails(&mut cluster.sql, sql, code)?;
    }
    let mut device = cluster.device("postgres")?;
    let warning = device.run("SELECT warning FROM cortex.sync_status")?;
    assert!(
        warning.contains("keyless\" is not synced") && warning.contains("default of column \"n\""),
        "{warning}"
    );
    // Two devices would take the same value from a sequence.
    fails(&mut device.sql, "INSERT INTO t DEFAULT VALUES", "23502")
}

#[test]
fn table_without_its_ttl_column_warns_and_loses_expired_rows() -> Result<()> {
    let mut cluster = Cluster::start(
        "CREATE TABLE t (id int PRIMARY KEY, expiry timestamptz) WITH (ttl = 'expiry');
        INSERT INTO t VALUES (1, NULL), (2, NULL);
        CREATE PUBLICATION p FOR TABLE t (id) WITH (sync = true)",
    )?;
    let mut device = cluster.device("postgres")?;
    assert!(device.warning()?.contains("TTL column is not synced"));
    cluster.run("UPDATE t SET expiry = now() + interval '1 s' WHERE id = 1")?;
    eventually("the deletion", || Ok(device.sync().is_ok() && device.run("TABLE t")? == "2"))
}

#[test]
fn table_that_is_created_again_keeps_its_grants_and_row_security() -> Result<()> {
    let mut cluster = Cluster::start(NOTES)?;
    let mut device = cluster.device("postgres")?;
    device.run(
        "CREATE ROLE app; CREATE ROLE later; ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO later;
        GRANT SELECT ON notes TO app WITH GRANT OPTION; GRANT UPDATE (body) ON notes TO PUBLIC",
    )?;
    let lists = "SELECT relacl, attnum, attacl FROM pg_class JOIN pg_attribute ON attrelid = oid
        WHERE relname = 'notes' AND attnum > 0";
    let granted = device.run(lists)?;
    cluster.run("ALTER TABLE notes ALTER body TYPE varchar; ALTER TABLE notes RENAME body TO b")?;
    assert_eq!([device.sync()?, device.run(lists)?], ["0|6|0", &granted]);

    let policy = "CREATE POLICY first ON notes USING (id = 1)";
    device.run(&format!("ALTER TABLE notes ENABLE ROW LEVEL SECURITY; {policy}"))?;
    cluster.run("ALTER TABLE notes ALTER b TYPE text")?;
    device.sync()?;
    assert!(device.warning()?.contains("no policy"));
    device.run("SET ROLE app")?;
    assert_eq!(device.run("TABLE notes")?, "");
    device.run(&format!("RESET ROLE; {policy}"))?;
    device.sync()?;
    assert_eq!(device.warning()?, "");
    Ok(())
}

#[test]
fn local_view_stops_the_pulls_of_its_table_only() -> Result<()> {
    let mut cluster = Cluster::start(NOTES)?;
    cluster.run("CREATE TABLE free (id int PRIMARY KEY); CREATE TABLE t (id int PRIMARY KEY)")?;
    cluster.run("ALTER PUBLICATION p ADD TABLE free, t")?;
    let mut device = cluster.device("postgres")?;
    device.run("CREATE VIEW mine AS SELECT body FROM notes, t")?;
    cluster
        .run("ALTER TABLE notes DROP body; DROP TABLE t; CREATE TABLE t (k text PRIMARY KEY)")?;
    cluster.run("ALTER PUBLICATION p ADD TABLE t; ALTER TABLE free ADD n int")?;
    for id in 1..=2 {
        cluster.run(&format!(
            "INSERT INTO free VALUES ({id}); INSERT INTO t VALUES ({id}); UPDATE notes SET n = n + 10"
        ))?;
        device.run("UPDATE notes SET n = n + 1 WHERE id = 1")?;
        assert_eq!(device.sync()?, "1|1|0");
        let warning = device.warning()?;
        assert_eq!(warning.matches("view public.mine depends on").count(), 2, "{warning}");
    }
    device.run("DROP VIEW mine")?;
    device.sync()?;
    assert_eq!([device.warning()?, cluster.run("SELECT max(n) FROM notes")?], ["", "22"]);
    for sql in ["TABLE notes", "TABLE free", "TABLE t"] {
        assert_eq!(device.run(sql)?, cluster.run(sql)?);
    }
    Ok(())
}
