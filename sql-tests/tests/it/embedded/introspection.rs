//! Tests that STATS reports each shard's contents, queries only the requested table, and names
//! unreachable shards.

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::client::Client;

use super::{Database, faulty::Health};

const SHARDS: u32 = 4;
/// Row counts of shards 1 to 4.
const ROWS: [usize; SHARDS as usize] = [1, 2, 3, 4];

fn start() -> Result<(Database, Client)> {
    let database = Database::start(SHARDS)?;
    let mut client = database.connect()?;
    client.simple(r#"CREATE KEYSPACE letters SPLIT AT ("b", "c", "d")"#)?;
    client.simple("CREATE TABLE other (id int PRIMARY KEY) WITH (shard_by = 'hash(id)')")?;
    for (letter, n_rows) in ["a", "b", "c", "d"].into_iter().zip(ROWS) {
        for n in 0..n_rows {
            client.simple(&format!(r#"IN letters PUT "{letter}{n}" {n}"#))?;
        }
    }
    Ok((database, client))
}

/// Returns the kind, shard, row count and remark of the STATS lines about rows.
fn stats(client: &mut Client) -> Result<Vec<[String; 4]>> {
    let lines = client.simple("STATS letters")?.text();
    let lines = lines.into_iter().map(|line| {
        let field = |at: usize| line.get(at).cloned().flatten().unwrap_or_default();
        [field(0), field(2), field(3), field(5)]
    });
    Ok(lines.filter(|line| ["total", "shard"].contains(&line[0].as_str())).collect())
}

#[test]
fn stats_count_the_rows_of_each_shard() -> Result<()> {
    let (database, mut client) = start()?;
    let expected = [["total", "", "10"], ["shard", "1", "1"], ["shard", "2", "2"]];
    let expected = expected.into_iter().chain([["shard", "3", "3"], ["shard", "4", "4"]]);
    let expected: Vec<_> = expected.map(|[kind, shard, rows]| [kind, shard, rows, ""]).collect();
    ensure!(stats(&mut client)? == expected, "{:?}", stats(&mut client)?);

    database.faults.set_health(3, Health::Down);
    let without = stats(&mut client)?;
    ensure!(without[0] == ["total", "", "", ""], "a part is not the whole: {without:?}");
    ensure!(without[3] == ["shard", "3", "", "does not answer"], "{without:?}");
    ensure!(without[4] == ["shard", "4", "4", ""], "{without:?}");
    Ok(())
}

#[test]
fn views_of_tables_ask_for_the_one_that_is_wanted() -> Result<()> {
    let (database, mut client) = start()?;
    let oid = client.simple("SELECT 'letters'::regclass::oid")?.text();
    let oid = oid[0][0].clone().context("an OID")?;
    let mut asked = |sql: &str| -> Result<u64> {
        database.faults.asked();
        client.simple(sql).context(sql.to_owned())?;
        Ok(database.faults.asked().get("storage_stats").copied().unwrap_or_default())
    };
    let all = asked("SELECT * FROM cortex.placements")?;
    let one = asked(&format!("SELECT * FROM cortex.placements WHERE table_oid = {oid}"))?;
    // The keyspace has its rows and its expiry index, and the hash table only its rows.
    ensure!((all, one) == (3 * u64::from(SHARDS), 2 * u64::from(SHARDS)), "{all} {one}");
    // Totals, shards, indexes.
    let stats = asked("STATS letters")?;
    ensure!(stats == 3 * 2 * u64::from(SHARDS), "{stats}");
    Ok(())
}
