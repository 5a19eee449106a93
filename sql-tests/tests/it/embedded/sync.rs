//! Fails each commit of a device's push in turn, and counts the effects of its repetition.

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::Client;
use serde_json::{Value, json};

use super::{Database, faulty::Fault};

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
