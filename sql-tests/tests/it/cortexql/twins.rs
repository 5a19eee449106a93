//! Compares the CortexQL statements in `twins.txt` with their equivalents in SQL.
//!
//! Both run on the same package documents and vectors, with one shard and with four. Results,
//! column names and types must be equal. After a write, the contents of the keyspace and the
//! collection must be equal too.

use std::fmt::Write;

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{Client, CortexServer, Reply, embeddings::Data, packages};

/// Documents made of packages, and vectors.
const ROWS: usize = 4_000;
/// Vector dimension: enough to search by, and few enough to write as a literal.
const DIM: usize = 4;

const SETUP: &[&str] = &[
    "CREATE KEYSPACE kv SPLIT AT ('pkg:g', 'pkg:libm', 'pkg:p')",
    "CREATE KEYSPACE sessions SHARD BY HASH",
    "VCREATE docs DIM 4 METRIC cosine",
    "INSERT INTO kv (key, value) SELECT 'pkg:' || name, jsonb_build_object('name', name, 'section', section, 'arch', arch,
        'size', jsonb_build_object('packed', size, 'installed', installed_size), 'tags', jsonb_build_array(priority, source),
        'version', CASE WHEN id % 3 = 0 THEN to_jsonb(id) ELSE to_jsonb(version) END) FROM packages",
    "INSERT INTO kv (key, value) VALUES ('counter', '41'), ('greeting', '\"hello\"'), ('list', '[1, 2]')",
    "INSERT INTO kv (key, raw) VALUES ('picture', '\\x00ff')",
    "INSERT INTO kv (key, value, expires_at) VALUES ('lasting', '\"x\"', now() + interval '1 day')",
    "INSERT INTO sessions (key, value) SELECT 's' || g, to_jsonb(g) FROM generate_series(1, 100) AS g",
];

/// Queries for the state after a write. TTLs are rounded to half minutes, because the two
/// statements run at different times.
const STATE: &[&str] = &[
    "SELECT key, value, raw, round(extract(epoch FROM expires_at - now()) / 30) FROM kv ORDER BY key",
    "SELECT key, value, raw, round(extract(epoch FROM expires_at - now()) / 30) FROM sessions ORDER BY key",
    "SELECT id, embedding, meta FROM docs ORDER BY id",
];

/// The first records of a CSV text, with its header.
fn first_records(csv: &str, n: usize) -> &str {
    let mut quoted = false;
    let ends = csv.bytes().enumerate().filter(|(_, byte)| {
        quoted ^= *byte == b'"';
        *byte == b'\n' && !quoted
    });
    ends.map(|(at, _)| at).nth(n).and_then(|end| csv.get(..=end)).unwrap_or(csv)
}

fn load(client: &mut Client) -> Result<()> {
    client.simple(&format!("CREATE TABLE packages ({})", packages::COLUMNS))?;
    let csv = packages::csv()?;
    client.copy_in(
        "COPY packages FROM STDIN (FORMAT csv, HEADER)",
        first_records(&csv, ROWS).as_bytes(),
    )?;
    for statement in SETUP {
        client.simple(statement).with_context(|| (*statement).to_owned())?;
    }
    let mut rows = String::new();
    for (id, vector) in Data::load(ROWS).vectors.iter().enumerate() {
        let [a, b, c, d, ..] = vector[..] else { anyhow::bail!("a vector below {DIM}") };
        let group = id % 7;
        writeln!(
            rows,
            "v{id}\t[{a},{b},{c},{d}]\t{{\"group\": {group}, \"even\": {}}}",
            id % 2 == 0
        )?;
    }
    client.copy_in("COPY docs FROM STDIN", rows.as_bytes())?;
    Ok(())
}

fn state(client: &mut Client) -> Result<Vec<Reply>> {
    STATE.iter().map(|query| Ok(client.simple(query)?)).collect()
}

/// Returns a statement's result and, for a write, the state afterwards. Rolls the write back.
fn outcome(client: &mut Client, statement: &str) -> Result<(Reply, Vec<Reply>)> {
    client.simple("SAVEPOINT before")?;
    let reply = client.extended(statement, &[], false).with_context(|| statement.to_owned())?;
    let is_read = reply.tag.starts_with("SELECT");
    let after = if is_read { Vec::new() } else { state(client)? };
    client.simple("ROLLBACK TO before")?;
    Ok((reply, after))
}

fn ensure_equal(what: &str, left: &Reply, right: &Reply) -> Result<()> {
    ensure!(left.columns == right.columns, "{what}\n{:?}\n{:?}", left.columns, right.columns);
    let (a, b) = (left.text(), right.text());
    for (row, (a, b)) in a.iter().zip(&b).enumerate() {
        ensure!(a == b, "{what}\nrow {row}: {a:?}\n    and: {b:?}");
    }
    ensure!(a.len() == b.len(), "{what}\n{} and {} rows", a.len(), b.len());
    ensure!(left.n_rows() == right.n_rows(), "{what}\n{} and {}", left.tag, right.tag);
    Ok(())
}

#[test]
fn statements_answer_like_their_twins_in_sql() -> Result<()> {
    let pairs: Vec<(&str, &str)> = include_str!("twins.txt")
        .split("\n\n")
        .filter_map(|block| block.trim().split_once("\n----\n"))
        .collect();
    ensure!(pairs.len() > 50, "{} pairs", pairs.len());
    let mut before: Vec<Reply> = Vec::new();
    for n_shards in [1, 4] {
        let server = CortexServer::start(n_shards)?;
        let mut client = server.connect()?;
        load(&mut client)?;
        let (mut n_empty, mut replies) = (0, Vec::new());
        for (cortexql, sql) in &pairs {
            client.simple("BEGIN")?;
            let held = state(&mut client)?;
            let (reply, after) = outcome(&mut client, cortexql)?;
            let (twin, twins_after) = outcome(&mut client, sql)?;
            client.simple("ROLLBACK")?;
            let what = format!("{n_shards} shards: {cortexql}\n{sql}");
            ensure_equal(&what, &reply, &twin)?;
            for (after, twins) in after.iter().zip(&twins_after) {
                ensure_equal(&format!("afterwards, {what}"), after, twins)?;
            }
            let changed = after.iter().zip(&held).any(|(after, held)| after.rows != held.rows);
            ensure!(after.is_empty() || changed || reply.n_rows() == 0, "changed nothing: {what}");
            n_empty += usize::from(reply.n_rows() == 0);
            replies.push(reply);
        }
        ensure!(n_empty * 10 < pairs.len(), "{n_empty} of {} answer nothing", pairs.len());
        // The remaining TTL differs between runs.
        let same = replies.iter().zip(before.iter().zip(&pairs));
        for (reply, (before, (cortexql, _))) in same.filter(|(_, (_, it))| !it.0.contains("TTL")) {
            ensure_equal(&format!("1 and {n_shards} shards: {cortexql}"), reply, before)?;
        }
        before = replies;
    }
    println!("{} pairs over {ROWS} documents and as many vectors", pairs.len());
    Ok(())
}
