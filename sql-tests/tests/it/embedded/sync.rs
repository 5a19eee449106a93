//! Fails each commit of a device's push in turn, and counts the effects of its repetition. Also
//! counts what sync costs the other tables.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use cortex_shard_api::client::ShardClient;
use cortex_shard_node::{Shard, stamps::stamp_of};
use cortex_sql_tests::Client;
use serde_json::{Value, json};

use super::{Database, faulty::Fault, runtime};

const N_ROWS: i64 = 8;

/// More than the commits of the ledger and of three shards.
const N_COMMITS: u64 = 6;

fn value(client: &mut Client, sql: &str) -> Result<String> {
    client.simple(sql)?.text().concat().pop().flatten().context("no value")
}

fn call(client: &mut Client, function: &str, mut request: Value) -> Result<Value> {
    request["device"] = json!({"secret": "0123456789abcdef", "name": ""});
    request["publications"] = json!(["p"]);
    Ok(serde_json::from_str(&value(client, &format!("SELECT cortex.{function}('{request}')"))?)?)
}

/// Adds 1 to each row in each push. Returns the client and the number of pushes.
fn push_under_faults(database: &Database, setup: &str) -> Result<(Client, i64)> {
    let mut client = database.connect()?;
    client.simple(&format!(
        "CREATE TABLE t (id int PRIMARY KEY, n int) WITH (shard_by = 'hash(id)');
         ALTER TABLE t ALTER n SET (merge = 'sum');
         INSERT INTO t SELECT generate_series(1, {N_ROWS}), 0;
         CREATE PUBLICATION p FOR TABLE t WITH (sync = true); {setup}"
    ))?;
    let pull = json!({"reports": true, "wants": {"changes": {}}});
    let schema = call(&mut client, "sync_pull", pull)?["schema"].take();
    let table = &schema["tables"][0];
    let layout = json!({"cluster": schema["cluster"], "table": table["id"], "schema": "public", "name": "t",
        "columns": table["columns"], "key": table["key"]});
    let mut n_pushes = 0;
    for fault in [Fault::Refuse, Fault::LoseAnswer, Fault::LoseRequest] {
        for commit in 1..=N_COMMITS {
            let edit = |id: i64| {
                json!({"id": n_pushes * N_ROWS + id, "transaction": n_pushes, "edited_micros": 0, "layout": 0,
                    "key": [id.to_string()], "old": {"2": "0"}, "new": {"2": "1"}})
            };
            let edits = Vec::from_iter((1..=N_ROWS).map(edit));
            let request =
                json!({"sent_micros": 0, "stream": 1, "layouts": [layout], "edits": edits});
            // The second fault hits the completion of a partial commit.
            database.faults.plan([(commit, fault), (commit + 4, fault)]);
            _ = call(&mut client, "sync_push", request.clone());
            database.faults.plan([]);
            call(&mut client, "sync_push", request)?;
            n_pushes += 1;
        }
    }
    Ok((client, n_pushes))
}

#[test]
fn partly_committed_push_is_completed_exactly_once() -> Result<()> {
    let database = Database::start(3)?;
    let (mut client, n_pushes) = push_under_faults(&database, "")?;
    assert_eq!(
        value(&mut client, "SELECT string_agg(DISTINCT n::text, ',') FROM t")?,
        n_pushes.to_string()
    );
    assert_eq!(
        value(&mut client, "SELECT pushed_edits FROM cortex.devices")?,
        (n_pushes * N_ROWS).to_string()
    );
    assert_eq!(value(&mut client, "SELECT count(*) FROM cortex.sync_conflicts")?, "0");
    Ok(())
}

#[test]
fn edit_that_has_committed_on_only_one_of_its_shards_is_listed() -> Result<()> {
    let database = Database::start(3)?;
    let trigger = "CREATE TABLE log (id int);
        CREATE FUNCTION log() RETURNS trigger LANGUAGE plpgsql
            AS 'BEGIN INSERT INTO log VALUES (NEW.id); RETURN NULL; END';
        CREATE TRIGGER log AFTER UPDATE ON t FOR EACH ROW EXECUTE FUNCTION log()";
    let (mut client, n_pushes) = push_under_faults(&database, trigger)?;
    // Each listed edit has either its row or its entry in the log, and each other edit has both.
    let counts = format!(
        "SELECT bool_and(n + logged + listed = 2 * {n_pushes}) AND sum(listed) > 0 FROM t,
            LATERAL (SELECT count(*) AS logged FROM log WHERE log.id = t.id) l,
            LATERAL (SELECT count(*) AS listed FROM cortex.sync_conflicts
                WHERE kind = 'partial' AND key ->> 'id' = t.id::text) c"
    );
    ensure!(value(&mut client, &counts)? == "t", "{:?}", client.simple("TABLE t")?.text());
    Ok(())
}

/// The size of an empty batch.
const HEARTBEAT_BYTES: usize = 3;

/// The work of the data shards for one statement.
#[derive(Debug, Default, PartialEq)]
struct Cost {
    requests: BTreeMap<&'static str, u64>,
    /// The size of each log entry, besides a leader's first entry and those of a log hold.
    logged: Vec<usize>,
    /// The stamps that a commit follows. Those that only heartbeats need are not counted.
    n_stamps: usize,
    stored_bytes: i64,
}

async fn stored_bytes(shard: &Shard) -> Result<i64> {
    let mut n_bytes = 0;
    for storage in shard.storages().await? {
        n_bytes += shard.storage_stats(storage).await?.bytes.cast_signed();
    }
    Ok(n_bytes)
}

async fn measure(
    database: &Database,
    client: &mut Client,
    sql: &str,
    is_stamped: bool,
) -> Result<Cost> {
    let (shards, faults) = (&database.shards[1..], &database.faults);
    let (mut cost, mut cursors) = (Cost::default(), Vec::new());
    for shard in shards {
        cursors.push(shard.log_status().await?.cursor());
        cost.stored_bytes -= stored_bytes(shard).await?;
    }
    faults.plan([]);
    faults.asked();
    let n_locks = faults.locks();
    client.simple(sql).with_context(|| sql.to_owned())?;
    cost.requests = faults.asked();
    cost.requests.extend([("write", faults.writes()), ("commit", faults.commits())]);
    cost.requests.insert("lock", faults.locks() - n_locks);
    for (shard, mut after) in shards.iter().zip(cursors) {
        cost.stored_bytes += stored_bytes(shard).await?;
        let (last, mut follows_stamp) = (shard.log_status().await?.cursor(), false);
        while after.after < last.after {
            let read = shard.read_held(after, last).await?.context("the log is purged")?;
            for payload in read.entries.iter().map(|it| &it.payload) {
                let has_key = |key: &[u8]| payload.windows(key.len()).any(|it| it == key);
                let is_stamp = stamp_of(payload).is_some();
                let is_heartbeat = payload.len() <= HEARTBEAT_BYTES;
                if !is_stamp && !is_heartbeat && !has_key(b"hold/slot:") && !has_key(b"opening/") {
                    cost.logged.push(payload.len());
                    cost.n_stamps += usize::from(follows_stamp);
                }
                // A commit shares the stamp of a heartbeat that arrives together with it.
                follows_stamp = is_stamp || (follows_stamp && is_heartbeat && is_stamped);
            }
            after = read.next;
        }
    }
    Ok(cost)
}

/// Returns the costs of writes to the tables `synced`, `sharded` and `home`.
fn costs(is_published: bool, has_device: bool) -> Result<[Vec<Cost>; 3]> {
    let (database, runtime) = (Database::start(3)?, runtime()?);
    let mut client = database.connect()?;
    let tables = [("synced", "hash(id)"), ("sharded", "hash(id)"), ("home", "none")];
    for (table, shard_by) in tables {
        client.simple(&format!(
            "CREATE TABLE {table} (id int PRIMARY KEY, n int, body text)
                WITH (shard_by = '{shard_by}');
             CREATE INDEX ON {table} (n)"
        ))?;
    }
    if is_published {
        client.simple("CREATE PUBLICATION p FOR TABLE synced WITH (sync = true)")?;
    }
    let mut pull = json!({"reports": true, "wants": {"changes": {"waits": true}}});
    if has_device {
        pull["schema"] = call(&mut client, "sync_pull", pull.clone())?["schema"]["version"].take();
        let cursor = call(&mut client, "sync_pull", pull.clone())?["changes"]["cursor"].take();
        pull["wants"]["changes"]["cursor"] = cursor;
    }
    let mut costs = <[Vec<Cost>; 3]>::default();
    for ((table, _), costs) in tables.iter().zip(&mut costs) {
        let is_stamped = *table == "synced";
        // Each writes one shard. Participant records are removed in the background.
        for sql in [
            "INSERT INTO $t VALUES (1, 0, 'a')",
            "INSERT INTO $t VALUES (2, 0, repeat('b', 5000))",
            "UPDATE $t SET n = n + 1 WHERE id = 1",
            "INSERT INTO $t VALUES (2) ON CONFLICT (id) DO UPDATE SET n = 7",
            "UPDATE $t SET body = 'longer' WHERE n = 1",
            "BEGIN; SELECT FROM $t WHERE id = 1 FOR UPDATE; UPDATE $t SET n = 2 WHERE id = 1; END",
            "DELETE FROM $t WHERE id = 2",
        ] {
            let sql = sql.replace("$t", table);
            let cost = runtime.block_on(measure(&database, &mut client, &sql, is_stamped))?;
            ensure!(cost.logged.len() == 1 && cost.requests["commit"] > 0, "{sql}: {cost:?}");
            costs.push(cost);
        }
    }
    if has_device {
        // The gateway has followed the logs for the device all the time.
        let changes = call(&mut client, "sync_pull", pull)?["changes"].take();
        ensure!(changes["tables"][0]["rows"] == json!([["1", "2", "longer"]]), "{changes}");
    }
    Ok(costs)
}

#[test]
fn tables_without_sync_cost_the_same_requests_and_bytes() -> Result<()> {
    let [unpublished, others @ ..] = costs(false, false)?;
    for has_device in [false, true] {
        let [synced, found @ ..] = costs(true, has_device)?;
        assert_eq!(found, others, "with a device: {has_device}");
        // The counts can show a cost.
        assert!(synced[0].stored_bytes > unpublished[0].stored_bytes, "{synced:?}");
        assert!(synced[0].logged > unpublished[0].logged, "{synced:?}");
        assert!(synced.iter().all(|it| it.n_stamps == usize::from(has_device)), "{synced:?}");
    }
    Ok(())
}
