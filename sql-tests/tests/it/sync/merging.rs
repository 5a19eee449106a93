//! The merge rules, rejected transactions, and the kinds of tables and values.

use std::{sync::atomic::Ordering::SeqCst, thread, time::Duration};

use anyhow::Result;

use super::{Cluster, fails};

/// Longer than the delay of a request, which the cluster cannot tell from the age of an edit.
const GAP: Duration = Duration::from_millis(1500);

#[test]
fn concurrent_edits_merge_by_the_rule_of_each_column() -> Result<()> {
    let mut cluster = Cluster::start(
        r#"CREATE TABLE t (id int PRIMARY KEY, a text, b text, total numeric, high int, low date,
            tags text[], doc jsonb, body text, embedding vector(1)) WITH (shard_by = 'hash(id)');
        ALTER TABLE t ALTER total SET (merge = 'sum'), ALTER high SET (merge = 'max'),
            ALTER low SET (merge = 'min'), ALTER tags SET (merge = 'set'), ALTER doc SET (merge = 'json'),
            ALTER body SET (merge_group = 'text'), ALTER embedding SET (merge_group = 'text');
        INSERT INTO t SELECT id, 'a', 'b', 1, 1, '2020-01-09', '{x,y}', '{"k": 1}', 'body', '[0]'
            FROM generate_series(1, 6) id;
        CREATE PUBLICATION p FOR TABLE t WITH (sync = true)"#,
    )?;
    let (mut early, mut late) = (cluster.device("postgres")?, cluster.device("postgres")?);
    early.run(
        r#"UPDATE t SET a = 'early', total = total + 0.5, high = 10, low = '2020-01-01', tags = '{y,e}',
            doc = doc || '{"e": 1}' WHERE id = 1;
        UPDATE t SET a = 'early' WHERE id IN (2, 3); UPDATE t SET body = 'early' WHERE id = 4;
        DELETE FROM t WHERE id = 5; INSERT INTO t (id, a, total) VALUES (7, 'early', 2)"#,
    )?;
    thread::sleep(GAP);
    cluster.run("UPDATE t SET a = 'cluster' WHERE id IN (3, 5)")?;
    late.run(
        r#"UPDATE t SET b = 'late', total = total + 0.5, high = 9, low = '2020-01-02', tags = '{x,y,l}',
            doc = '{"l": 1}' WHERE id = 1;
        UPDATE t SET a = 'late' WHERE id = 2; UPDATE t SET embedding = '[2]' WHERE id = 4;
        UPDATE t SET id = 8 WHERE id = 6; INSERT INTO t (id, b, total) VALUES (7, 'late', 3)"#,
    )?;
    // A move keeps the edit times.
    cluster.run("SELECT cortex.move_slots('t', 1, 2, '0-300')")?;
    early.sync()?;
    late.sync()?;
    early.sync()?;
    assert_eq!(
        cluster.run("SELECT a, b, total, high, low, tags, doc FROM t WHERE id = 1")?,
        r#"early|late|2.0|10|2020-01-01|{y,e,l}|{"e": 1, "l": 1}"#
    );
    assert_eq!(
        cluster.run("SELECT id, a, b, total, body, embedding FROM t WHERE id > 1")?,
        "2|late|b|1|body|[0];3|cluster|b|1|body|[0];4|a|b|1|body|[2];7|early|late|5||;8|a|b|1|body|[0]"
    );
    assert_eq!(
        early.take_conflicts()?,
        r#"lost|{"id": "3"}|{"a": "early"}|;overwrote|{"id": "5"}|{"a": "cluster"}|"#
    );
    assert_eq!(
        late.take_conflicts()?,
        r#"overwrote|{"id": "2"}|{"a": "early"}|;overwrote|{"id": "4"}|{"body": "early", "embedding": "[0]"}|"#
    );
    assert_eq!(cluster.run("SELECT count(*) FROM cortex.sync_conflicts")?, "4");
    assert_eq!(cluster.run("SELECT attoptions FROM pg_attribute WHERE attname = 'total' AND attrelid = 't'::regclass")?, "{merge=sum}");
    let expected = cluster.run("TABLE t")?;
    assert_eq!([early.run("TABLE t")?, late.run("TABLE t")?], [expected.clone(), expected]);
    for option in [
        "a SET (merge = 'sum')",
        "a SET (merge = 'newest')",
        "id SET (merge = 'max')",
        "total TYPE text",
    ] {
        fails(&mut cluster.sql, &format!("ALTER TABLE t ALTER {option}"), "22023")?;
    }
    Ok(())
}

#[test]
fn rejected_transaction_is_listed_and_undone_and_the_queue_continues() -> Result<()> {
    let mut cluster = Cluster::start(
        "CREATE TABLE parent (id int PRIMARY KEY);
        CREATE TABLE t (id int PRIMARY KEY, code text UNIQUE, n int CHECK (n >= 0), stamp text,
            parent int REFERENCES parent DEFERRABLE INITIALLY DEFERRED) WITH (shard_by = 'hash(id)');
        CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            IF NEW.n = 13 THEN RAISE serialization_failure; END IF; NEW.stamp = current_user; RETURN NEW; END $$;
        CREATE TRIGGER stamp BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION stamp();
        CREATE PUBLICATION p FOR TABLE t, parent WITH (sync = true)",
    )?;
    let mut device = cluster.device("postgres")?;
    cluster.run("INSERT INTO t (id, code) VALUES (1, 'taken')")?;
    for sql in [
        "INSERT INTO t (id, n) VALUES (2, 1)",
        "INSERT INTO t (id, n) VALUES (3, 1), (4, -1)",
        "INSERT INTO t (id, code) VALUES (5, 'taken')",
        "INSERT INTO t (id, parent) VALUES (6, 1)",
        "INSERT INTO t (id, n) VALUES (7, 13)",
        "INSERT INTO t (id, parent) VALUES (8, 2); INSERT INTO parent VALUES (2)",
    ] {
        device.run(sql)?;
    }
    assert_eq!(device.sync()?, "8|9|5");
    assert_eq!(
        device
            .run("SELECT key ->> 'id', kind, sqlstate, lost ->> 'n' FROM cortex.sync_conflicts")?,
        "3|rejected|23514|1;4|rejected|23514|-1;5|rejected|23505|;6|rejected|23503|;7|rejected|40001|13"
    );
    assert_eq!(device.run("SELECT id, stamp FROM t")?, "1|postgres;2|postgres;8|postgres");
    assert_eq!(device.run("TABLE t")?, cluster.run("TABLE t")?);
    Ok(())
}

#[test]
fn keyspaces_and_collections_sync_with_counters_and_indexes() -> Result<()> {
    let mut cluster = Cluster::start(
        r#"CREATE KEYSPACE k;
        VCREATE docs DIM 2 METRIC l2;
        CREATE PUBLICATION p FOR ALL TABLES WITH (sync = true);
        INSERT INTO docs VALUES ('far', '[9,9]', NULL);
        USE k;
        PUT "user" {"name": "Ann"};
        PUT "blob" "text";
        PUT "old" 1 TTL 1h;
        INCR "hits""#,
    )?;
    let mut device = cluster.device("postgres")?;
    for (client, member) in [(&mut cluster.sql, "city"), (&mut device.sql, "age")] {
        client.simple("USE k")?;
        client.simple(&format!(r#"PUT "user" {{"name": "Ann", "{member}": 1}}"#))?;
        client.simple(
            r#"/* a /* nested */ comment */ incr "hits" BY 2; IN k INCR "new"; PUT "set" 5"#,
        )?;
    }
    cluster.run(r#"PUT "blob" "other""#)?;
    device.run(
        r#"PUT "blob" X'00ff'; DELETE "old"; INSERT INTO docs VALUES ('near', '[1,1]', '{}')"#,
    )?;
    let search = "SELECT id FROM docs ORDER BY embedding <-> '[0,0]' LIMIT 1";
    assert_eq!(device.run(search)?, "near");
    let indexes = "SELECT indexdef FROM pg_indexes WHERE tablename = 'docs'";
    assert_eq!(device.run(indexes)?, cluster.run(indexes)?);
    device.sync()?;
    let expected =
        r#"blob||\x00ff|;hits|5||;new|2||;set|5||;user|{"age": 1, "city": 1, "name": "Ann"}||"#;
    assert_eq!([cluster.run("TABLE k")?, device.run("TABLE k")?], [expected; 2]);
    assert_eq!(cluster.run(search)?, "near");
    Ok(())
}

#[test]
fn values_and_names_arrive_unchanged_under_any_settings() -> Result<()> {
    let mut cluster = Cluster::start(
        r#"CREATE EXTENSION ltree;
        CREATE TYPE mood AS ENUM ('sad', 'glad');
        CREATE TYPE pair AS (a int, b text);
        CREATE DOMAIN positive AS int CHECK (VALUE > 0);
        CREATE SCHEMA "o'dd";
        CREATE TABLE "o'dd"."a ""b"" {values}" ("k$1" bool, at timestamptz, m mood DEFAULT 'glad',
            "{layout}" char(3), f float8, i interval, y bytea, p pair, ms mood[], d positive, l ltree,
            r daterange, j json, c text COLLATE "und-x-icu", twice float8 GENERATED ALWAYS AS (f * 2) STORED,
            PRIMARY KEY ("k$1", at, m, c)) WITH (shard_by = 'hash(at)');
        CREATE TABLE months (id int, month int, v text, PRIMARY KEY (id, month)) PARTITION BY LIST (month)
            WITH (shard_by = 'hash(id)');
        CREATE TABLE month1 PARTITION OF months FOR VALUES IN (1);
        CREATE TABLE month2 PARTITION OF months FOR VALUES IN (2);
        CREATE TABLE units (name text PRIMARY KEY, v int) WITH (shard_by = 'reference');
        INSERT INTO months SELECT id, 1, 'old' FROM generate_series(1, 40) id;
        ALTER ROLE postgres SET DateStyle = 'German';
        CREATE PUBLICATION p FOR ALL TABLES WITH (sync = true)"#,
    )?;
    let (mut device, table) = (cluster.device("postgres")?, r#""o'dd"."a ""b"" {values}""#);
    device.run(
        "SET TimeZone = 'Asia/Kathmandu'; SET DateStyle = 'SQL, DMY'; SET extra_float_digits = -5",
    )?;
    device.run("SET IntervalStyle = 'sql_standard'; SET bytea_output = 'escape'")?;
    device.run(&format!(
        r#"INSERT INTO {table} SELECT true, '2024-03-02 01:00:00.5+00', 'sad', 'a', 0.1::float8 + 0.2,
            '-1 year 2 days -3 hours', '\x005c', '(1,"a, ""b")', '{{sad,NULL}}', 1, 'a.b', '[2024-01-02,)',
            E'{{ "a":\n1 }}', c FROM unnest(ARRAY[E'\t''"\\ é,{{}}', 'NULL', '']) c;
        INSERT INTO {table} ("k$1", at, c) VALUES (false, 'infinity', 'B');
        UPDATE months SET month = 2 WHERE id = 1; UPDATE months SET v = 'device' WHERE id = 2;
        INSERT INTO units VALUES ('m', 1), ('NULL', 2)"#
    ))?;
    cluster.run("UPDATE months SET v = 'cluster' WHERE id IN (2, 3)")?;
    device.sync()?;
    assert_eq!(device.run("SELECT table_name FROM cortex.sync_conflicts")?, "public.months");
    assert_eq!(
        cluster.run(&format!("SELECT DISTINCT f, i, m FROM {table}"))?,
        "0.30000000000000004|-1 years +2 days -03:00:00|sad;||glad"
    );
    device.run(&format!(
        "UPDATE {table} SET f = 1 WHERE c = ''; DELETE FROM {table} WHERE c = 'NULL'"
    ))?;
    assert_eq!(device.sync()?, "2|1|0");
    device.run(&format!(
        r#"INSERT INTO {table} ("k$1", at, m, c) VALUES (true, now(), 'no mood', '')"#
    ))?;
    assert_eq!(device.sync()?, "1|1|1");
    device.run("RESET ALL")?;
    let mut fresh = cluster.device("postgres")?;
    for sql in [&format!("TABLE {table}"), "TABLE months", "TABLE units"] {
        let expected = cluster.run(sql)?;
        assert_eq!([device.run(sql)?, fresh.run(sql)?], [expected.clone(), expected]);
    }
    cluster.run("DROP TABLE month1")?;
    device.sync()?;
    assert_eq!(device.run("TABLE months")?, "1|2|old");
    cluster.restart()?;
    assert_eq!(device.sync()?, "0|0|0");
    assert_eq!(device.run("SELECT warning FROM cortex.sync_status")?, "");
    Ok(())
}

#[test]
fn delete_lists_the_unseen_rows_of_its_foreign_key_actions() -> Result<()> {
    let mut cluster = Cluster::start(
        "CREATE ROLE ann LOGIN;
        CREATE TABLE a (id bigint PRIMARY KEY);
        CREATE TABLE b (id int PRIMARY KEY, a int REFERENCES a ON DELETE CASCADE, note text);
        CREATE TABLE c (id int PRIMARY KEY, b int REFERENCES b ON DELETE SET NULL, memo text);
        ALTER TABLE b ENABLE ROW LEVEL SECURITY;
        CREATE POLICY open ON b USING (note <> 'hidden');
        GRANT SELECT, DELETE ON a, b TO ann;
        GRANT SELECT (id, b) ON c TO ann;
        INSERT INTO a VALUES (1), (2), (3), (4), (1::bigint << 40);
        INSERT INTO b SELECT id, id / 10, 'seen' FROM unnest('{10,20,21,30,31}'::int[]) id;
        CREATE PUBLICATION p FOR TABLE a, b, c WITH (sync = true)",
    )?;
    let mut device = cluster.device("ann")?;
    device.run("DELETE FROM a WHERE id NOT IN (3, 4)")?;
    cluster.run("INSERT INTO b VALUES (22, 2, 'new'), (23, 2, 'hidden'), (32, 3, 'stays')")?;
    cluster.run("UPDATE b SET note = 'edited' WHERE id = 21")?;
    cluster.run("INSERT INTO c VALUES (1, 20, 'hidden')")?;
    // The repeated request returns all conflicts of the first one.
    cluster.relay.n_to_lose.store(1, SeqCst);
    fails(&mut device.sql, "SELECT * FROM cortex.sync('s')", "08006")?;
    device.sync()?;
    let sql =
        "DELETE FROM cortex.sync_conflicts RETURNING kind, table_name, key ->> 'id', lost, kept";
    let expected = [
        r#"overwrote|public.b|21|{"a": "2", "id": "21", "note": "edited"}|"#,
        r#"overwrote|public.b|22|{"a": "2", "id": "22", "note": "new"}|"#,
        r#"overwrote|public.c|1|{"b": "20"}|{"b": null}"#,
    ];
    assert_eq!([device.run(sql)?, cluster.run(sql)?], [expected.join(";"), expected.join(";")]);

    // Without the window, the cluster cannot tell which rows the device has seen.
    device.run("DELETE FROM b WHERE id = 30; DELETE FROM a WHERE id = 3")?;
    cluster.restart()?;
    device.sync()?;
    let sql = "DELETE FROM cortex.sync_conflicts RETURNING key ->> 'id'";
    assert_eq!(device.run(sql)?, "31;32");

    device.run("DELETE FROM a")?;
    cluster.run("INSERT INTO b SELECT generate_series(1, 1001), 4, 'new'")?;
    device.sync()?;
    let sql = "SELECT table_name, count(*), count(message) FROM cortex.sync_conflicts GROUP BY 1";
    assert_eq!(device.run(sql)?, "public.a|1|1;public.b|1000|0");
    Ok(())
}

/// No order of commits is safe for the cascades of two parents (docs/adr/0046).
#[test]
fn cascades_across_shards_are_pushed_whenever_a_client_can_run_them() -> Result<()> {
    let mut cluster = Cluster::start(
        "CREATE ROLE ann LOGIN SUPERUSER;
        CREATE TABLE a (id int PRIMARY KEY) WITH (shard_by = 'hash(id)');
        CREATE TABLE b (id int PRIMARY KEY, a int REFERENCES a ON DELETE CASCADE)
            WITH (shard_by = 'hash(id)', colocate_with = 'none');
        CREATE TABLE c (id int PRIMARY KEY, b int REFERENCES b ON DELETE CASCADE)
            WITH (shard_by = 'hash(id)', colocate_with = 'none');
        INSERT INTO a SELECT generate_series(1, 40);
        SET cortex.multi_shard_writes = 'unordered';
        INSERT INTO b SELECT id, id / 10 FROM generate_series(10, 409) id;
        INSERT INTO c SELECT id, id / 10 FROM unnest('{600,610,2600,2610}'::int[]) id;
        RESET cortex.multi_shard_writes;
        CREATE PUBLICATION p FOR TABLE a, b, c WITH (sync = true)",
    )?;
    let mut device = cluster.device("ann")?;
    // The client deletes the rows from 21 on, and the device those from 1 on.
    let cases: [(&[&str], &str); 5] = [
        (&["DELETE FROM a WHERE id = $ + 1"], ""),
        (&["DELETE FROM a WHERE id = $ + 2", "DELETE FROM a WHERE id = $ + 3"], ""),
        (&["DELETE FROM b WHERE a = $ + 4; DELETE FROM a WHERE id = $ + 4"], ""),
        (&["DELETE FROM a WHERE id = $ + 6"], "0A000"),
        (&["DELETE FROM a WHERE id IN ($ + 7, $ + 8)"], "0A000"),
    ];
    let sql = "DELETE FROM cortex.sync_conflicts RETURNING sqlstate";
    for (transactions, code) in cases {
        for transaction in transactions {
            let error = cluster.sql.simple(&transaction.replace('$', "20")).err();
            assert_eq!(
                error.as_ref().and_then(|it| it.code()).unwrap_or(""),
                code,
                "{transaction}"
            );
            device.run(&transaction.replace('$', "0"))?;
        }
        device.sync()?;
        let listed = device.run(sql)?;
        assert!(listed.split(';').all(|it| it == code), "{transactions:?}: {listed}");
    }
    let parents = "SELECT DISTINCT a FROM b WHERE a < 10";
    assert_eq!([cluster.run(parents)?, device.run(parents)?], ["5;6;7;8;9"; 2]);

    cluster.run("ALTER ROLE ann SET cortex.multi_shard_writes = 'unordered'")?;
    device.run("DELETE FROM a WHERE id IN (6, 7, 8)")?;
    device.sync()?;
    assert_eq!(device.take_conflicts()?, "");
    assert_eq!([cluster.run(parents)?, device.run(parents)?], ["5;9"; 2]);
    Ok(())
}
