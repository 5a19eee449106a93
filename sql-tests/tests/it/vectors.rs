//! Tests vector search as a pgvector user runs it: recall at default settings, complete results,
//! and index recovery after kill -9.
//!
//! The test computes the exact results itself, so it does not rely on the database's distance
//! kernels or plans.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{
    Client, CortexServer,
    embeddings::{self, Data},
    patience::await_value,
};

/// Above the default threshold for exact search, so that the graph is used.
const ROWS: usize = 8_000;
const QUERIES: usize = 25;
const K: usize = 10;
/// The minimum recall at default settings.
const RECALL_MIN: f64 = 0.95;

/// A filter as SQL, and the same over (id, tenant).
type Filter = (&'static str, fn(usize, usize) -> bool);

/// `tenant` is uncorrelated with the vectors. `near` selects similar vectors, because IDs follow
/// the order of the data's first dimension.
const FILTERS: &[Filter] = &[
    ("true", |_, _| true),
    ("tenant < 500", |_, tenant| tenant < 500),
    ("tenant < 100", |_, tenant| tenant < 100),
    ("tenant < 10", |_, tenant| tenant < 10),
    ("tenant = 3", |_, tenant| tenant == 3),
    ("id <= 1200", |id, _| id <= 1200),
    ("id <= 120", |id, _| id <= 120),
    ("id <= 3", |id, _| id <= 3),
    ("id < 0", |_, _| false),
];

struct Items {
    /// By id.
    rows: BTreeMap<usize, Vec<f32>>,
    queries: Vec<Vec<f32>>,
}

fn tenant(id: usize) -> usize {
    id * 7_919 % 1_000
}

fn literal(vector: &[f32]) -> String {
    let values: Vec<String> = vector.iter().map(f32::to_string).collect();
    format!("[{}]", values.join(","))
}

impl Items {
    fn load() -> Items {
        let data = Data::load(ROWS);
        let mut vectors = data.vectors;
        vectors.sort_by(|a, b| a[0].total_cmp(&b[0]));
        let queries = data.queries.into_iter().take(QUERIES).collect();
        Items { rows: (1..).zip(vectors).collect(), queries }
    }

    /// All rows, nearest first.
    fn ranked(&self, query: &[f32]) -> Vec<usize> {
        let distance =
            |(id, vector): (&usize, &Vec<f32>)| (embeddings::cosine_distance(query, vector), *id);
        let mut all: Vec<(f64, usize)> = self.rows.iter().map(distance).collect();
        all.sort_by(|a, b| a.0.total_cmp(&b.0));
        all.into_iter().map(|(_, id)| id).collect()
    }

    /// Checks every query with every filter: up to k rows, all matching the filter, with sufficient
    /// recall.
    fn check(&self, client: &mut Client, when: &str) -> Result<()> {
        let ranked: Vec<Vec<usize>> = self.queries.iter().map(|query| self.ranked(query)).collect();
        for (sql, matches) in FILTERS {
            let mut recall = 0.0;
            for (query, ranked) in self.queries.iter().zip(&ranked) {
                let matching = ranked.iter().filter(|id| matches(**id, tenant(**id)));
                let exact: Vec<u64> = matching.take(K).map(|id| *id as u64).collect();
                let reply = client.extended(
                    &format!(
                        "SELECT id, embedding <=> $1 FROM items WHERE {sql} ORDER BY embedding <=> $1 LIMIT {K}"
                    ),
                    &[Some(literal(query))],
                    false,
                )?;
                let rows = reply.text();
                ensure!(
                    rows.len() == exact.len(),
                    "{when}: {} of {} rows with {sql}",
                    rows.len(),
                    exact.len()
                );
                let mut found = Vec::new();
                let mut last = f64::MIN;
                for row in rows {
                    let [Some(id), Some(distance)] = &row[..] else {
                        anyhow::bail!("a row {row:?}")
                    };
                    let (id, distance): (usize, f64) = (id.parse()?, distance.parse()?);
                    let vector =
                        self.rows.get(&id).with_context(|| format!("{when}: no row {id}"))?;
                    ensure!(matches(id, tenant(id)), "{when}: row {id} does not match {sql}");
                    let expected = embeddings::cosine_distance(query, vector);
                    ensure!((distance - expected).abs() < 1e-5, "{distance} for {expected}");
                    ensure!(last <= distance, "{when}: {last} before {distance}");
                    last = distance;
                    found.push(id as u64);
                }
                recall +=
                    if exact.is_empty() { 1.0 } else { embeddings::recall(&found, &exact, K) };
            }
            recall /= self.queries.len() as f64;
            println!("{when}, {sql}: recall {recall:.3}");
            ensure!(recall >= RECALL_MIN, "{when}: recall {recall:.3} with {sql}");
        }
        Ok(())
    }

    /// Deletes some rows, reinserts some with another row's vector, and adds new ones.
    fn change(&mut self, client: &mut Client) -> Result<()> {
        client.simple("BEGIN")?;
        client.simple("DELETE FROM items WHERE id % 10 = 3")?;
        self.rows.retain(|id, _| id % 10 != 3);
        let ids: Vec<usize> = self.rows.keys().copied().filter(|id| id % 40 == 1).collect();
        for pair in ids.as_chunks::<2>().0 {
            let vector = self.rows[&pair[1]].clone();
            client.simple(&format!(
                "UPDATE items SET embedding = (SELECT embedding FROM items WHERE id = {}) WHERE id = {}",
                pair[1], pair[0]
            ))?;
            self.rows.insert(pair[0], vector);
        }
        client.simple("INSERT INTO items SELECT id + 100000, (id + 100000) * 7919 % 1000, embedding FROM items WHERE id % 20 = 5")?;
        let new: Vec<(usize, Vec<f32>)> = self
            .rows
            .iter()
            .filter(|(id, _)| *id % 20 == 5)
            .map(|(id, vector)| (id + 100_000, vector.clone()))
            .collect();
        self.rows.extend(new);
        client.simple("COMMIT")?;
        Ok(())
    }
}

fn run(n_shards: usize, method: &str) -> Result<()> {
    let mut items = Items::load();
    let mut server = CortexServer::start(n_shards)?;
    let mut client = server.connect()?;
    client.simple("CREATE EXTENSION IF NOT EXISTS vector")?;
    client.simple(&format!(
        "CREATE TABLE items (id int PRIMARY KEY, tenant int, embedding vector({})) WITH (shard_by = 'hash(id)')",
        embeddings::DIM
    ))?;
    client.copy_begin("COPY items FROM STDIN")?;
    for (id, vector) in &items.rows {
        client.copy_data(format!("{id}\t{}\t{}\n", tenant(*id), literal(vector)).as_bytes())?;
    }
    client.copy_done()?;
    client
        .simple(&format!("CREATE INDEX ON items USING {method} (embedding vector_cosine_ops)"))?;
    // Force graph search even on shards with few rows.
    let setting = "SET cortex.vector_exact_below = 0";
    client.simple(setting)?;
    let plan = client.simple(&format!(
        "EXPLAIN SELECT id FROM items ORDER BY embedding <=> '{}' LIMIT {K}",
        literal(&items.queries[0])
    ))?;
    ensure!(format!("{:?}", plan.text()).contains("VectorTopK"), "{:?}", plan.text());
    items.check(&mut client, "built")?;
    items.change(&mut client)?;
    items.check(&mut client, "changed")?;
    server.kill()?;
    server.restart()?;
    let mut client = server.connect()?;
    client.simple(setting)?;
    items.check(&mut client, "after kill -9")?;
    server.stop()?;
    server.restart()?;
    let mut client = server.connect()?;
    client.simple(setting)?;
    items.check(&mut client, "after a clean stop")
}

#[test]
fn nearest_rows_of_one_shard() -> Result<()> {
    run(1, "hnsw")
}

#[test]
fn nearest_rows_over_four_shards() -> Result<()> {
    run(4, "hnsw")
}

#[test]
fn nearest_rows_from_lists() -> Result<()> {
    run(2, "ivfflat")
}

/// The index takes half of the memory, so it does not fit beside a copy of its file. Sparse rows
/// keep the table small.
#[test]
fn index_that_fitted_in_memory_loads_after_a_restart() -> Result<()> {
    let mut server = CortexServer::start_with(1, &["--memory", "256MB"])?;
    server.connect()?.simple(
        "CREATE TABLE wide AS
             SELECT format('{1:%s}/16000', g)::sparsevec AS e FROM generate_series(1, 1700) g;
         CREATE INDEX dense ON wide USING hnsw ((e::vector(16000)) vector_l2_ops)
             WITH (m = 2, ef_construction = 4, quantization = 'none')",
    )?;
    let ready = "SELECT count(*) FROM cortex.indexes WHERE state = 'ready' AND bytes > 100e6";
    await_value(&mut server.connect()?, ready, "1")?;
    server.stop()?;
    server.restart()?;
    await_value(&mut server.connect()?, ready, "1")?;
    // No second graph of this size fits.
    let mut client = server.connect()?;
    client.simple("REINDEX INDEX dense")?;
    ensure!(
        client.notices.iter().any(|it| it.starts_with("could not rebuild")),
        "{:?}",
        client.notices
    );
    client.simple(
        "CREATE INDEX second ON wide USING hnsw ((e::vector(16000)) vector_ip_ops)
             WITH (m = 2, ef_construction = 4, quantization = 'none')",
    )?;
    ensure!(
        client.notices.iter().any(|it| it.contains("could not be built")),
        "{:?}",
        client.notices
    );
    let plan = client.simple("EXPLAIN SELECT 1 FROM wide ORDER BY e::vector(16000) <#> '{}/16000'::sparsevec::vector LIMIT 1")?;
    ensure!(format!("{:?}", plan.text()).contains("searches scan all rows"), "{:?}", plan.text());
    await_value(
        &mut client,
        "SELECT state FROM cortex.indexes WHERE index_name = 'second'",
        "failed",
    )?;
    let reported = "SELECT kind FROM cortex.problems WHERE subject LIKE '%second%'";
    await_value(&mut client, reported, "vector_index_bypassed")?;
    await_value(&mut client, "SELECT pg_relation_size('second')", "0")?;
    await_value(&mut client, ready, "1")
}

#[test]
fn reindex_of_a_partitioned_table_rebuilds_the_graphs_of_its_partitions() -> Result<()> {
    let server = CortexServer::start_with(1, &[])?;
    let mut client = server.connect()?;
    client.simple(
        "CREATE TABLE t (id int, e vector(2)) PARTITION BY LIST (id);
         CREATE TABLE t1 PARTITION OF t DEFAULT; CREATE INDEX near ON t USING hnsw (e vector_l2_ops)",
    )?;
    for sql in ["REINDEX INDEX near", "REINDEX TABLE t"] {
        client.simple(
            "TRUNCATE t; INSERT INTO t SELECT n, ARRAY[n, 0] FROM generate_series(1, 9000) n",
        )?;
        let own = "FROM cortex.indexes WHERE index_name = 't1_e_idx'";
        await_value(&mut client, &format!("SELECT state {own}"), "ready")?;
        // Too few deletes for an automatic rebuild.
        client.simple("DELETE FROM t WHERE id <= 2500")?;
        let before = crate::locks::value(&mut client, &format!("SELECT bytes {own}"))?;
        client.simple(sql)?;
        await_value(&mut client, &format!("SELECT bytes < 0.9 * {before} {own}"), "t")?;
    }
    Ok(())
}

#[test]
fn reindex_ends_beside_schema_changes_and_writes() -> Result<()> {
    let server = CortexServer::start_with(1, &[])?;
    let (mut client, mut other) = (server.connect()?, server.connect()?);
    client.simple(
        "CREATE TABLE t (e vector(2)); CREATE INDEX near ON t USING hnsw (e vector_l2_ops)",
    )?;
    client
        .simple("INSERT INTO t SELECT ARRAY[random(), random()] FROM generate_series(1, 8000)")?;
    let reindex = std::thread::spawn(move || {
        client.simple("REINDEX INDEX near").map(|_| client.notices.clone())
    });
    for n in 0..10 {
        other.simple(&format!("ALTER TABLE t ADD c{n} int"))?;
        other.simple("INSERT INTO t VALUES ('[2,2]')")?;
    }
    let notices = reindex.join().expect("no panic")?;
    ensure!(notices.is_empty(), "{notices:?}");
    await_value(&mut other, "SELECT entries FROM cortex.indexes WHERE index_name = 'near'", "8010")
}
