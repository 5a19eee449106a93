//! Changes the placements of tables while they are written.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
    time::Duration,
};

use anyhow::{Context, Result, anyhow, ensure};
use cortex_sql_tests::{
    Client, ClusterServer, CortexServer, SetAtEnd, client::Target, cluster::Node,
    patience::await_value,
};

use crate::undrop::run;

/// Each table has a twin that stays on the home shard and gets the same writes.
const TABLES: [(&str, &str); 3] = [
    ("keyed", "id int PRIMARY KEY, tenant int, code int UNIQUE, body text"),
    ("composite", "id int, tenant int, code int, body text, PRIMARY KEY (id, tenant)"),
    ("keyless", "id int, tenant int, code int, body text"),
];

fn value(client: &mut Client, sql: &str) -> Result<String> {
    let rows = client.simple(sql).with_context(|| sql.to_owned())?.text();
    Ok(Vec::from_iter(rows.into_iter().flatten().map(Option::unwrap_or_default)).join(" "))
}

/// Returns a write of `$t`. Rows change their tenants and keys, and take the keys of deleted rows.
fn write(n: u64) -> String {
    let (id, other) = (n * 7919 % 300, n * 104_729 % 300);
    match n % 6 {
        0 => format!("DELETE FROM $t WHERE id = {id}"),
        1 => format!("UPDATE $t SET tenant = {n} % 11 WHERE id = {id}"),
        2 => format!(
            "UPDATE $t SET body = repeat('{n}', {n} % 4 * 700), code = -{n} WHERE id = {id}"
        ),
        3 => format!(
            "UPDATE $t SET id = {other} WHERE id = {id} AND NOT EXISTS (SELECT FROM $t WHERE id = {other})"
        ),
        _ => format!(
            "INSERT INTO $t SELECT {id}, {n} % 11, -{n} WHERE NOT EXISTS (SELECT FROM $t WHERE id = {id})"
        ),
    }
}

/// Runs `change` beside writes of a table and its twin, and then compares them.
fn beside_writes(
    (client, writer): (&mut Client, &mut Client),
    (table, n_writes): (&str, &AtomicU64),
    change: impl FnOnce(&mut Client) -> Result<()>,
) -> Result<()> {
    let has_ended = AtomicBool::new(false);
    thread::scope(|scope| {
        let load = scope.spawn(|| {
            while !has_ended.load(Ordering::SeqCst) {
                let sql = write(n_writes.fetch_add(1, Ordering::SeqCst));
                for table in [table.to_owned(), format!("{table}_twin")] {
                    value(writer, &sql.replace("$t", &table))?;
                }
            }
            anyhow::Ok(())
        });
        let changed = {
            let _end = SetAtEnd(&has_ended);
            change(client)
        };
        load.join().map_err(|_| anyhow!("the writer panicked"))?.and(changed)
    })?;
    let differing = format!(
        "SELECT id, tenant, code FROM ((TABLE {table} EXCEPT ALL TABLE {table}_twin) UNION ALL \
         (TABLE {table}_twin EXCEPT ALL TABLE {table})) both_sides"
    );
    let differing = value(client, &differing)?;
    ensure!(differing.is_empty(), "{table}: {differing}");
    for code in value(client, &format!("SELECT code FROM {table} WHERE code < 0 LIMIT 20"))?
        .split_whitespace()
    {
        ensure!(value(client, &format!("SELECT code FROM {table} WHERE code = {code}"))? == code);
    }
    Ok(())
}

fn create(client: &mut Client, (table, columns): (&str, &str), n_rows: u32) -> Result<()> {
    for table in [table.to_owned(), format!("{table}_twin")] {
        client.simple(&format!(
            "CREATE TABLE {table} ({columns}); CREATE INDEX ON {table} (id, code); \
             INSERT INTO {table} SELECT g, g % 11, g FROM generate_series(1, {n_rows}) g"
        ))?;
    }
    Ok(())
}

#[test]
fn every_kind_of_key_keeps_its_writes_through_every_placement() -> Result<()> {
    let cluster = ClusterServer::start(3, 2)?;
    let (mut client, mut writer, n_writes) =
        (cluster.connect(1)?, cluster.connect(2)?, AtomicU64::new(1));
    for table @ (name, _) in TABLES {
        create(&mut client, table, 1500)?;
        let ranges = "'range(tenant)', split_at = '3, 7'";
        let all = [
            "'hash(tenant)'",
            "'hash(id)'",
            ranges,
            "'hash(tenant, id)'",
            "'reference'",
            ranges,
            "'none'",
            "'hash(tenant)'",
            "'none'",
        ];
        // Each unique key of a range table contains the shard key.
        for placement in all.into_iter().filter(|it| name != "keyed" || *it != ranges) {
            let sql = format!("ALTER TABLE {name} SET (shard_by = {placement})");
            beside_writes((&mut client, &mut writer), (name, &n_writes), |it| {
                value(it, &sql).map(drop)
            })
            .context(sql)?;
        }
    }
    Ok(())
}

/// Begins a change that cannot end while `blocker` has an open transaction.
fn while_waiting<T>(
    (client, blocker): (&mut Client, &mut Client),
    then: impl FnOnce(&mut Client) -> Result<T>,
) -> Result<Option<String>> {
    blocker.simple("BEGIN; LOCK keyed IN ROW EXCLUSIVE MODE")?;
    thread::scope(|scope| {
        let change = scope.spawn(|| {
            client.simple("SELECT create_distributed_table_concurrently('keyed', 'tenant')")
        });
        let copied = "SELECT rows_done FROM cortex.table_changes WHERE phase <> 'copying rows'";
        let done = await_value(blocker, copied, "1500").and_then(|()| then(blocker));
        blocker.simple("ROLLBACK")?;
        let changed = change.join().map_err(|_| anyhow!("the change panicked"))?;
        done.map(|_| changed.err().map(|it| it.code().unwrap_or("lost").to_owned()))
    })
}

const PLACEMENT: &str = "SELECT placement FROM cortex.tables WHERE table_name = 'keyed'";

#[test]
fn another_gateway_resumes_the_change_of_a_killed_one() -> Result<()> {
    let mut cluster = ClusterServer::start(3, 2)?;
    let [mut client, mut blocker, mut other, mut writer] =
        [1, 2, 2, 2].map(|it| cluster.connect(it).expect("connect"));
    create(&mut client, TABLES[0], 1500)?;
    let n_writes = AtomicU64::new(1);
    let ended = while_waiting((&mut client, &mut blocker), |_| {
        cluster.kill(Node::Gateway(1))?;
        // These writes finish although the change is waiting, and the next gateway must copy them.
        beside_writes((&mut other, &mut writer), ("keyed", &n_writes), |it| {
            await_value(it, "SELECT count(*) > 3 FROM keyed WHERE code < 0", "t")?;
            await_value(
                it,
                "SELECT pid IS NULL AND rows_done = 1500 AND rows_total = 1500 FROM cortex.table_changes",
                "t",
            )
        })
    })?;
    ensure!(ended.as_deref() == Some("lost"), "{ended:?}");
    beside_writes((&mut other, &mut writer), ("keyed", &n_writes), |it| {
        await_value(it, PLACEMENT, "hash")
    })?;
    run(
        &mut other,
        "INSERT INTO keyed VALUES (9000, 5, 1000) -> 23505\nSELECT count(*) FROM cortex.table_changes -> 0",
    )
}

#[test]
fn owner_cancels_a_change_and_its_storage_is_deleted() -> Result<()> {
    let server = CortexServer::start(3)?;
    let (mut client, mut blocker, mut other) =
        (server.connect()?, server.connect()?, server.connect()?);
    create(&mut client, TABLES[0], 1500)?;
    client.simple("CREATE DATABASE elsewhere")?;
    let mut outsider =
        Client::connect(&Target { database: "elsewhere".to_owned(), ..server.target.clone() })?;
    let script = "CREATE ROLE stranger
SET ROLE stranger
SELECT cortex.cancel_table_change('keyed') -> 42501
SELECT undistribute_table('keyed') -> 42501
RESET ROLE
SET lock_timeout = '50ms'
SELECT create_reference_table('keyed') -> 55P03
RESET lock_timeout
SELECT cortex.cancel_table_change('keyed_twin') -> f
SELECT cortex.cancel_table_change('keyed') -> t";
    let ended = while_waiting((&mut client, &mut blocker), |_| {
        run(&mut outsider, "SELECT count(*) FROM cortex.table_changes -> 0")?;
        run(&mut other, script)
    })?;
    ensure!(ended.as_deref() == Some("57014"), "{ended:?}");
    ensure!(value(&mut client, PLACEMENT)? == "home");
    await_value(&mut client, "SELECT sum(bytes) FROM cortex.shards WHERE shard_id > 1", "0")
}

#[test]
fn schema_changes_and_moves_during_a_change_are_kept() -> Result<()> {
    let server = CortexServer::start(3)?;
    let (mut client, mut blocker, mut other) =
        (server.connect()?, server.connect()?, server.connect()?);
    create(&mut client, TABLES[0], 1500)?;
    let script = "CREATE TABLE neighbor (id int PRIMARY KEY) WITH (shard_by = 'hash(id)')
SELECT cortex.move_slots('neighbor', 2, 3)";
    let ended = while_waiting((&mut client, &mut blocker), |blocker| {
        run(&mut other, script)?;
        let changes = "ALTER TABLE keyed ADD extra int DEFAULT 7; CREATE UNIQUE INDEX ON keyed ((code * 2)) WHERE id > 5; COMMIT";
        value(blocker, changes)
    })?;
    ensure!(ended.is_none(), "{ended:?}");
    run(
        &mut client,
        "SELECT count(*), sum(extra) FROM keyed -> 1500 10500
SELECT shards FROM cortex.tables WHERE table_name = 'keyed' -> {1,3}
ALTER TABLE keyed DROP CONSTRAINT keyed_code_key
INSERT INTO keyed VALUES (9000, 1, 1000) -> 23505
INSERT INTO keyed VALUES (9000, 1, 3)",
    )
}

/// The change locks the parent first, and the writer the child.
#[test]
fn change_gives_way_to_writers_that_lock_in_another_order() -> Result<()> {
    let cluster = ClusterServer::start(2, 2)?;
    for gateway in [1, 2] {
        let [mut client, mut watcher, mut writer] =
            [1, 2, gateway].map(|it| cluster.connect(it).expect("connect"));
        client.simple(
            "DROP TABLE IF EXISTS child, parent; CREATE TABLE parent (id int PRIMARY KEY, n int);
             CREATE TABLE child (id int REFERENCES parent, n int);
             INSERT INTO parent VALUES (1, 0); INSERT INTO child VALUES (1, 0)",
        )?;
        let has_ended = AtomicBool::new(false);
        thread::scope(|scope| {
            let load = scope.spawn(|| {
                let sql =
                    "UPDATE child SET n = n + 1; SELECT pg_sleep(0.1); UPDATE parent SET n = n + 1";
                while !has_ended.load(Ordering::SeqCst) {
                    value(&mut writer, sql)?;
                }
                anyhow::Ok(())
            });
            let changed = (|| {
                let _end = SetAtEnd(&has_ended);
                await_value(&mut watcher, "SELECT n > 0 FROM parent", "t")?;
                ["hash(id)", "none", "reference", "none"].into_iter().try_for_each(|placement| {
                    let sql = format!("ALTER TABLE parent SET (shard_by = '{placement}')");
                    value(&mut client, &sql).map(drop)
                })
            })();
            load.join().map_err(|_| anyhow!("the writer panicked"))?.and(changed)
        })?;
        ensure!(value(&mut client, "SELECT p.n = c.n FROM parent p, child c")? == "t");
    }
    Ok(())
}

#[test]
fn changes_wait_for_an_open_copy_on_another_gateway() -> Result<()> {
    let cluster = ClusterServer::start(2, 2)?;
    let [mut client, mut loader, mut watcher] =
        [1, 2, 2].map(|it| cluster.connect(it).expect("connect"));
    create(&mut client, TABLES[0], 10)?;
    for (id, change) in [(11, "SET (shard_by = 'hash(tenant)')"), (12, "ADD extra int")] {
        loader.copy_begin("COPY keyed (id, tenant) FROM STDIN")?;
        loader.copy_data(format!("{id}\t{id}\n").as_bytes())?;
        client.send_query(&format!("ALTER TABLE keyed {change}"))?;
        if id == 11 {
            await_value(
                &mut watcher,
                "SELECT phase FROM cortex.table_changes",
                "waiting for writers",
            )?;
        }
        ensure!(client.is_silent_for(Duration::from_millis(300))?);
        loader.copy_done()?;
        client.answer()?;
    }
    ensure!(value(&mut client, "SELECT count(*), count(extra) FROM keyed")? == "12 0");
    Ok(())
}

#[test]
fn open_transaction_on_an_empty_table_stops_no_other_writer() -> Result<()> {
    let server = CortexServer::start(2)?;
    let [mut client, mut blocker, mut writer] =
        [(); 3].map(|()| server.connect().expect("connect"));
    create(&mut client, TABLES[0], 0)?;
    blocker.simple("BEGIN; INSERT INTO keyed VALUES (1, 1)")?;
    client.send_query("ALTER TABLE keyed SET (shard_by = 'hash(tenant)')")?;
    writer.await_statement("ALTER TABLE keyed SET%")?;
    ensure!(client.is_silent_for(Duration::from_millis(200))?);
    writer.simple("INSERT INTO keyed VALUES (2, 2)")?;
    blocker.simple("COMMIT")?;
    client.answer()?;
    ensure!(value(&mut client, &format!("SELECT count(*), ({PLACEMENT}) FROM keyed"))? == "2 hash");
    Ok(())
}

#[test]
fn table_that_is_created_during_shard_schema_follows() -> Result<()> {
    let server = CortexServer::start(2)?;
    let (mut client, mut blocker) = (server.connect()?, server.connect()?);
    create(&mut client, TABLES[0], 10)?;
    blocker.simple("BEGIN; LOCK keyed IN ROW EXCLUSIVE MODE")?;
    client.send_query("SELECT cortex.shard_schema('keyed')")?;
    await_value(&mut blocker, "SELECT phase FROM cortex.table_changes", "waiting for writers")?;
    blocker.simple("CREATE TABLE late (owner int NOT NULL REFERENCES keyed); COMMIT")?;
    client.answer()?;
    run(&mut client, "SELECT shard_key FROM cortex.tables WHERE table_name = 'late' -> {owner}")
}

#[test]
fn vector_text_and_expiry_indexes_work_after_a_change() -> Result<()> {
    let server = CortexServer::start(3)?;
    run(
        &mut server.connect()?,
        "CREATE TABLE notes (id int PRIMARY KEY, e vector(2), tags int[], until timestamptz) WITH (ttl = 'until')
INSERT INTO notes SELECT g, ARRAY[g, 0], ARRAY[g % 50], CASE WHEN g > 500 THEN now() END FROM generate_series(1, 600) g
CREATE INDEX ON notes USING hnsw (e vector_l2_ops)
CREATE INDEX ON notes USING gin (tags)
SELECT create_distributed_table('notes', 'id')
SELECT id FROM notes ORDER BY e <-> '[77.2,0]' LIMIT 2 -> 77, 78
SELECT count(*) FROM notes WHERE tags @> '{3}' -> 10
SELECT create_reference_table('notes')
SELECT id FROM notes ORDER BY e <-> '[599,0]' LIMIT 1 -> 500
BEGIN
SELECT create_distributed_table_concurrently('notes', 'id') -> 25001",
    )
}
