//! A device reads and writes only what its role may.

use anyhow::Result;

use super::{Cluster, fails, rows};

const TENANTS: &str = "CREATE ROLE ann LOGIN;
    CREATE ROLE bob LOGIN;
    ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO bob;
    CREATE TABLE members (role name, tenant text);
    CREATE TABLE notes (id text PRIMARY KEY, tenant text, body text, memo text) WITH (shard_by = 'hash(id)');
    CREATE TABLE salaries (id text PRIMARY KEY);
    CREATE TABLE regions (id int PRIMARY KEY, is_open bool);
    ALTER TABLE notes ENABLE ROW LEVEL SECURITY;
    CREATE POLICY own ON notes USING (tenant IN (SELECT tenant FROM members WHERE role = current_user));
    GRANT SELECT (id, tenant, body), INSERT, UPDATE, DELETE ON notes TO ann;
    GRANT SELECT ON members, regions TO ann;
    INSERT INTO members VALUES ('ann', 'a');
    INSERT INTO notes VALUES ('a1', 'a', 'one', 'hidden'), ('a2', 'a', 'two', 'hidden'),
        ('hidden1', 'b', 'hidden', 'hidden'), ('c1', 'c', 'three', 'hidden');
    INSERT INTO salaries VALUES ('hidden');
    INSERT INTO regions VALUES (1, true), (2, false);
    CREATE PUBLICATION p FOR TABLE notes, salaries, regions WHERE (is_open) WITH (sync = true)";

#[test]
fn device_receives_no_hidden_row_column_or_key() -> Result<()> {
    let mut cluster = Cluster::start(TENANTS)?;
    *cluster.relay.received.lock() = Some(Vec::new());
    let mut device = cluster.device("ann")?;
    assert_eq!(device.run("TABLE notes")?, "a1|a|one;a2|a|two");
    assert!(device.run("SELECT warning FROM cortex.sync_status")?.contains("public.salaries"));
    cluster
        .run("INSERT INTO notes VALUES ('hidden2', 'b'); DELETE FROM notes WHERE id = 'hidden1'")?;
    cluster.run("UPDATE notes SET tenant = 'b', body = 'hidden' WHERE id = 'a2'")?;
    cluster.run("UPDATE regions SET is_open = NOT is_open")?;
    device.run("UPDATE notes SET body = 'new' WHERE id = 'a2'")?;
    device.run("INSERT INTO notes VALUES ('b1', 'b', 'foreign')")?;
    device.run("INSERT INTO notes VALUES ('c1', 'a', 'taken')")?;
    device.run("DELETE FROM regions")?;
    device.run("INSERT INTO notes VALUES ('a3', 'a', 'own')")?;
    device.sync()?;
    assert_eq!(
        device.run("SELECT key ->> 'id', kind, sqlstate FROM cortex.sync_conflicts")?,
        "1|rejected|42501;a2|deleted|;b1|rejected|42501;c1|rejected|23505"
    );
    assert_eq!(
        [device.run("TABLE notes")?, device.run("TABLE regions")?],
        ["a1|a|one;a3|a|own", "2|t"]
    );
    // No row of a published table changes.
    cluster.run("UPDATE members SET tenant = 'c'")?;
    device.sync()?;
    assert_eq!(device.run("TABLE notes")?, "c1|c|three");
    cluster.run("REVOKE SELECT ON regions FROM ann; REVOKE SELECT (body) ON notes FROM ann")?;
    device.sync()?;
    assert_eq!(device.run("TABLE notes")?, "c1|c");
    fails(&mut device.sql, "TABLE regions", "42P01")?;
    let received = String::from_utf8(cluster.relay.received.lock().take().unwrap_or_default())?;
    assert!(received.contains("three") && !received.contains("hidden"), "{received}");

    let counts = "SELECT (SELECT count(*) FROM cortex.sync_conflicts), (SELECT count(*) FROM cortex.devices)";
    for (role, expected) in [("ann", "4|1"), ("bob", "0|0")] {
        cluster.run(&format!("RESET ROLE; GRANT pg_write_all_data TO bob; SET ROLE {role}"))?;
        assert_eq!(cluster.run(counts)?, expected);
        for sql in [
            "TABLE cortex_sync.conflicts",
            "DELETE FROM cortex_sync.ledgers",
            "DELETE FROM cortex.devices",
        ] {
            fails(&mut cluster.sql, sql, "42501")?;
        }
    }
    cluster.run(
        r#"RESET ROLE; CREATE FUNCTION spy() RETURNS text SECURITY DEFINER LANGUAGE plpgsql AS $$ BEGIN
        RETURN cortex.sync_pull('{"device": {"secret": "0123456789abcdef", "name": ""}, "publications": ["p"],
            "wants": {"changes": {}}}'); END $$; ALTER FUNCTION spy OWNER TO bob"#,
    )?;
    fails(&mut cluster.sql, "SELECT spy()", "25001")?;
    device.run("CREATE ROLE other; ALTER TABLE notes OWNER TO other")?;
    fails(&mut device.sql, "SELECT * FROM cortex.sync('s')", "55000")?;
    // The queue also takes the edits of a device's other roles.
    device.run("CREATE ROLE app; GRANT ALL ON notes TO app; SET ROLE app; DELETE FROM notes")?;
    assert_eq!(rows(&mut device.sql, "SELECT queued_edits FROM cortex.sync_status")?, "1");
    fails(&mut device.sql, "SELECT * FROM cortex.sync('s')", "42501")
}

#[test]
fn defaults_of_the_role_stop_no_pull() -> Result<()> {
    let mut cluster = Cluster::start(super::NOTES)?;
    cluster.run("CREATE ROLE ann LOGIN; GRANT ALL ON notes TO ann")?;
    cluster.run("ALTER ROLE ann SET default_transaction_read_only = on; ALTER ROLE ann SET statement_timeout = 1")?;
    let mut device = cluster.device("ann")?;
    device.run("UPDATE notes SET n = n + 1")?;
    cluster.run("UPDATE notes SET n = n + 10, body = 'new'")?;
    fails(&mut device.sql, "SELECT * FROM cortex.sync('s')", "25006")?;
    // The queued edits stay visible on top of the pulled rows.
    assert_eq!(device.run("SELECT DISTINCT body, n FROM notes")?, "new|11");
    cluster.run("ALTER ROLE ann RESET default_transaction_read_only")?;
    assert_eq!(device.sync()?, "6|6|0");
    assert_eq!(cluster.run("SELECT DISTINCT body, n FROM notes")?, "new|11");
    Ok(())
}
