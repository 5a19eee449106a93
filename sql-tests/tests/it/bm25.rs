//! BM25 searches must return the rows and scores of the formula, on any number of shards.

use std::thread;

use anyhow::{Result, ensure};
use cortex_sql_tests::{Client, ClusterServer, CortexServer, patience::await_value};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use crate::{
    clients::is_installed,
    dump::{dump, restore},
};

const TABLE: &str = "
    CREATE TABLE t (id int PRIMARY KEY, body text, expires timestamptz)
        WITH (shard_by = 'hash(id)', ttl = 'expires');
    CREATE INDEX by_body ON t USING bm25 (body) WITH (text_config = 'simple', k1 = 1.5, b = 0.6)";

type Ranking = Vec<(i32, Option<f64>)>;

/// Returns words of which the first few are frequent.
fn words(random: &mut StdRng, n_max: usize) -> String {
    let n = random.random_range(0..=n_max);
    Vec::from_iter((0..n).map(|_| format!("w{}", 200_f64.powf(random.random()) as u32))).join(" ")
}

fn write(client: &mut Client, random: &mut StdRng, step: usize) -> Result<()> {
    let rows = (random.random_range(0..step)..600).step_by(step).map(|id| {
        match random.random_range(0..20) {
            0 => format!("({id}, NULL, NULL)"),
            1 => format!("({id}, 'w1 w2 w3', '2000-01-01')"),
            _ => format!("({id}, '{}', NULL)", words(random, 12)),
        }
    });
    let rows = Vec::from_iter(rows).join(", ");
    client.simple(&format!(
        "INSERT INTO t VALUES {rows}
         ON CONFLICT (id) DO UPDATE SET body = excluded.body, expires = excluded.expires;
         DELETE FROM t WHERE id % 97 = {}",
        random.random_range(0..97)
    ))?;
    Ok(())
}

fn ranking(client: &mut Client, sql: &str) -> Result<Ranking> {
    let rows = client.simple(sql)?.text().into_iter();
    rows.map(|row| {
        Ok((
            row[0].as_deref().unwrap_or_default().parse()?,
            row[1].as_deref().map(str::parse).transpose()?,
        ))
    })
    .collect()
}

/// Computes the score of one document from the definition.
fn formula(documents: &[Vec<&str>], document: &str, query: &str) -> f64 {
    let n = documents.len() as f64;
    let relative_length =
        document.split_whitespace().count() as f64 * n / documents.iter().flatten().count() as f64;
    let scores = query.split_whitespace().map(|word| {
        let df = documents.iter().filter(|it| it.contains(&word)).count() as f64;
        let tf = document.split_whitespace().filter(|it| *it == word).count() as f64;
        (1.0 + (n - df + 0.5) / (df + 0.5)).ln() * tf * 2.5
            / (tf + 1.5 * (0.4 + 0.6 * relative_length))
    });
    -scores.sum::<f64>()
}

/// Compares index searches with sorted scans and with the formula, and returns their results.
fn compare(client: &mut Client, random: &mut StdRng) -> Result<Vec<Ranking>> {
    let rows = client.simple("SELECT id, body FROM t WHERE body IS NOT NULL")?.text();
    let documents: Vec<Vec<&str>> =
        rows.iter().flat_map(|it| &it[1]).map(|it| it.split_whitespace().collect()).collect();
    let mut results = Vec::new();
    for (filter, further) in
        [("true", ""), ("id % 3 = 0", ", id"), ("id % 50 = 1", ""), ("true", ", id DESC")]
    {
        let (query, k) = (words(random, 4), random.random_range(1..30));
        let all =
            format!("SELECT id, body <@> '{query}' FROM t WHERE {filter} ORDER BY 2{further}");
        let mut expected = ranking(client, &all)?;
        expected.truncate(k);
        for sql in [
            format!("{all} LIMIT {k}"),
            format!("SELECT * FROM ({all} LIMIT {k}) s ORDER BY 2{further}, 1"),
        ] {
            let found = ranking(client, &sql)?;
            ensure!(found == expected, "{sql}: {found:?} instead of {expected:?}");
            let plan = format!("{:?}", client.simple(&format!("EXPLAIN {sql}"))?.text());
            ensure!(plan.contains("TextTopK"), "{sql}: {plan}");
        }
        for (id, score) in &expected {
            let body =
                rows.iter().find(|it| it[0] == Some(id.to_string())).and_then(|it| it[1].as_ref());
            let wanted = body.map(|it| formula(&documents, it, &query));
            ensure!(
                (score.unwrap_or(1.0) - wanted.unwrap_or(1.0)).abs() < 1e-9,
                "{query}, row {id}: {score:?} instead of {wanted:?}"
            );
        }
        results.push(expected);
    }
    Ok(results)
}

/// Runs the same writes and searches on any server.
fn history(mut client: Client) -> Result<Vec<Ranking>> {
    let random = &mut StdRng::seed_from_u64(1);
    client.simple(TABLE)?;
    write(&mut client, random, 1)?;
    let mut results = compare(&mut client, random)?;
    for end in ["ROLLBACK", "COMMIT"] {
        client.simple("BEGIN")?;
        write(&mut client, random, 7)?;
        results.extend(compare(&mut client, random)?);
        client.simple(end)?;
        results.extend(compare(&mut client, random)?);
    }
    Ok(results)
}

#[test]
fn rows_and_scores_are_the_same_on_1_4_and_16_shards() -> Result<()> {
    let expected = history(CortexServer::start(1)?.connect()?)?;
    for n_shards in [4, 16] {
        ensure!(
            history(CortexServer::start(n_shards)?.connect()?)? == expected,
            "{n_shards} shards"
        );
    }
    ensure!(history(ClusterServer::start(2, 1)?.connect(1)?)? == expected, "shard processes");
    Ok(())
}

#[test]
fn searches_equal_full_scans_under_writes_moves_and_kills() -> Result<()> {
    let (mut server, random) = (CortexServer::start(3)?, &mut StdRng::seed_from_u64(2));
    let (mut client, mut writer) = (server.connect()?, server.connect()?);
    client.simple(TABLE)?;
    write(&mut client, random, 1)?;
    // A step of 1 changes more rows than the cache queues.
    for step in [11, 1, 1, 5] {
        client.simple("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM t")?;
        let (writer, own) = (&mut writer, &mut StdRng::from_rng(random));
        thread::scope(|scope| {
            let written = scope.spawn(|| {
                (0..3)
                    .try_for_each(|_| write(writer, own, step))
                    .and_then(|()| compare(writer, own))
            });
            compare(&mut client, random).and(written.join().expect("the writer panicked"))
        })?;
        compare(&mut client, random)?;
        client.simple("COMMIT")?;
    }
    client.simple("SELECT cortex.move_slots('t', 1, 2, wait => false)")?;
    write(&mut client, random, 9)?;
    compare(&mut client, random)?;
    await_value(&mut client, "SELECT count(*) FROM cortex.slots WHERE shard_id = 1", "0")?;
    compare(&mut client, random)?;
    server.kill()?;
    server.restart()?;
    let mut client = server.connect()?;
    for change in ["SELECT 1", "REINDEX TABLE t", "ALTER TABLE t SET (shard_by = 'reference')"] {
        client.simple(change)?;
        compare(&mut client, random)?;
    }
    Ok(())
}

#[test]
fn an_index_and_a_view_over_it_are_restored_from_a_dump() -> Result<()> {
    if !is_installed("pg_dump") {
        return Ok(());
    }
    let (server, copy) = (CortexServer::start(2)?, CortexServer::start(2)?);
    let mut client = server.connect()?;
    client.simple(TABLE)?;
    write(&mut client, &mut StdRng::seed_from_u64(3), 5)?;
    client.simple(
        "CREATE VIEW best AS SELECT id, body <@> 'w2 w5' AS score FROM t ORDER BY 2 LIMIT 5",
    )?;
    client.simple("CREATE TABLE names AS SELECT 'german'::regconfig AS c, 't'::regclass AS r")?;
    restore(&copy.target, &dump(&server.target, &[])?)?;
    await_value(&mut copy.connect()?, "SELECT c::text || r::text FROM names", "germant")?;
    ensure!(ranking(&mut copy.connect()?, "TABLE best")? == ranking(&mut client, "TABLE best")?);
    Ok(())
}

#[test]
fn an_ambiguous_index_is_refused_and_plans_hide_the_statistics() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut client = server.connect()?;
    client.simple(TABLE)?;
    for tail in ["GROUP BY id", "ORDER BY body <@> 'hidden' LIMIT 1"] {
        let plan = client
            .simple(&format!("EXPLAIN SELECT id FROM t WHERE body <@> 'hidden' < 0 {tail}"))?;
        ensure!(!format!("{plan:?}").contains("hidden"), "{plan:?}");
    }
    client.simple("CREATE INDEX ON t USING bm25 (body) WITH (text_config = 'german')")?;
    ensure!(client.simple("SELECT body <@> 'w1' FROM t").is_err());
    client.simple("SELECT body <@> to_bm25query('w1', 'by_body') FROM t")?;
    Ok(())
}

/// Each of the 16 shards may cache 3.2 MB of the index, and all rows are on one shard.
#[test]
fn index_larger_than_its_cache_is_searched_in_storage() -> Result<()> {
    let server = CortexServer::start_with(16, &["--memory", "256MB"])?;
    let (mut client, random) = (server.connect()?, &mut StdRng::seed_from_u64(2));
    client.simple(
        "CREATE TABLE t (id int, body text, expires timestamptz, tenant int DEFAULT 1,
             PRIMARY KEY (tenant, id)) WITH (shard_by = 'hash(tenant)', ttl = 'expires');
         INSERT INTO t SELECT generate_series(1000, 49000), 'x'",
    )?;
    client.simple(
        "CREATE INDEX ON t USING bm25 (body) WITH (text_config = 'simple', k1 = 1.5, b = 0.6)",
    )?;
    client.simple("INSERT INTO t VALUES (-1, 'w1 w2', '2000-01-01'), (-2, NULL, NULL)")?;
    let bodies = Vec::from_iter((0..30).map(|_| words(random, 12)));
    for (id, body) in bodies.iter().enumerate() {
        if id == 20 {
            client.simple("BEGIN")?;
        }
        client.simple(&format!("INSERT INTO t VALUES ({id}, '{body}')"))?;
    }
    let mut documents = vec![vec!["x"]; 48_001];
    documents.extend(bodies.iter().map(|it| Vec::from_iter(it.split_whitespace())));
    let mut expected =
        Vec::from_iter(bodies.iter().map(|it| formula(&documents, it, "w1 w2")).zip(0..));
    expected.sort_by(|a, b| a.0.total_cmp(&b.0));
    let found = ranking(&mut client, "SELECT id, body <@> 'w1 w2' FROM t ORDER BY 2 LIMIT 28")?;
    assert_eq!(found.len(), 28);
    for ((id, score), wanted) in found.into_iter().zip(expected) {
        let is_equal = id == wanted.1 && score.is_some_and(|it| (it - wanted.0).abs() < 1e-9);
        ensure!(is_equal, "row {id} with {score:?} instead of {wanted:?}");
    }
    let cached = "SELECT value FROM cortex.metrics WHERE labels::text LIKE '%bm25_cache%'";
    await_value(&mut client, cached, "0")
}
