//! Compares each fast-path vector search with its analytic plan: results, command tags and errors.
//! Covers all placements, both protocols, and the transaction's own writes.
//!
//! The tables are small, so results are exact. `slt/vector/search.slt` checks compatibility with
//! pgvector.

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::client::{Client, ClientError, Parameter, Reply};

use super::{Database, fast_path::same, faulty::Health};

const PLACEMENTS: &[&str] =
    &["home", "hash(id)", "hash(tenant, id)", "range(id)', split_at = '40, 80", "reference"];

/// Statements over `items (tenant, id, price, e)`: `@` is the query vector. Whether the fast path answers them.
const FORMS: &[(&str, bool)] = &[
    ("SELECT id, e <-> @ AS d FROM items ORDER BY d, id LIMIT 5", true),
    ("SELECT * FROM items ORDER BY e <=> @, id DESC LIMIT 5 OFFSET 3", true),
    (
        "SELECT i.id, 1 - (e <=> @), price * 2 FROM items i WHERE tenant = 2 ORDER BY e <=> @, price DESC NULLS LAST, id LIMIT 7",
        true,
    ),
    (
        "SELECT id FROM items WHERE e <=> @ < 0.05 AND price < 40 ORDER BY e <=> @, id LIMIT 50",
        true,
    ),
    (
        "SELECT id FROM items WHERE tenant = ANY ('{1,3}') AND e IS NOT NULL ORDER BY @ <-> e, id LIMIT 100",
        true,
    ),
    (
        "SELECT id FROM items WHERE id = 7 AND tenant = 2 AND e IS NOT NULL ORDER BY e <-> @ LIMIT 3",
        true,
    ),
    (
        "SELECT id FROM items WHERE id = 7 AND tenant = 3 AND e IS NOT NULL ORDER BY e <-> @ LIMIT 3",
        true,
    ),
    ("SELECT id, e FROM items WHERE price = 21 ORDER BY e <-> @, id LIMIT 10", false),
    ("SELECT id FROM items ORDER BY e <-> @, id LIMIT 20000", false),
    ("SELECT id FROM items ORDER BY e <-> @, id LIMIT -1", false),
    ("SELECT id FROM items ORDER BY e <-> @ DESC, id LIMIT 3", false),
    ("SELECT id FROM items ORDER BY e <-> @, id LIMIT 4 FOR UPDATE", true),
];

const VECTORS: &[&str] = &["[1,2,3]", "[9,0,1]", "[0,0,0]", "[1,2]"];

struct Pair<'a> {
    database: &'a Database,
    fast: Client,
    slow: Client,
}

impl Pair<'_> {
    /// Runs a statement both ways, in the simple protocol and with a parameter in text and binary; whether it was fast each time.
    fn compare(&mut self, form: &str, vector: &str) -> Result<bool> {
        let literal = format!("'{vector}'");
        let typed = self.fast.extended(&format!("SELECT {literal}::vector"), &[], true)?;
        let oid = typed.columns.first().context("a column")?.oid;
        let binary = Parameter { oid, binary: true, bytes: typed.rows[0][0].clone() };
        let text = Parameter::text(Some(vector));
        let before = self.database.counters.fast_statements();
        let sql = form.replace('@', &literal);
        same(&self.fast.simple(&sql), &self.slow.simple(&sql)).context("simple")?;
        let sql = form.replace('@', "$1");
        for (given, binary) in [(text, false), (binary, true)] {
            let given = [given];
            let answer = self.fast.extended_with(&sql, &given, binary);
            same(&answer, &self.slow.extended_with(&sql, &given, binary))
                .with_context(|| format!("binary: {binary}"))?;
        }
        let n_fast = self.database.counters.fast_statements() - before;
        ensure!(n_fast == 0 || n_fast == 3, "{n_fast} of 3 were fast");
        Ok(n_fast == 3)
    }
}

#[test]
fn searches_give_the_same_rows_on_both_paths() -> Result<()> {
    let database = Database::start(4)?;
    let (mut fast, mut slow) = (database.connect()?, database.connect()?);
    slow.simple("SET cortex.fast_path = off")?;
    fast.simple("CREATE EXTENSION IF NOT EXISTS vector")?;
    let mut pair = Pair { database: &database, fast, slow };
    for (n, placement) in PLACEMENTS.iter().enumerate() {
        // The first placement uses every vector. The other placements use one each, in rotation.
        let vectors = if n == 0 { VECTORS } else { &VECTORS[n - 1..n] };
        for sql in [
            "DROP TABLE IF EXISTS items",
            &format!(
                "CREATE TABLE items (tenant int, id int, price int, e vector(3), PRIMARY KEY (id, tenant)) WITH (shard_by = '{placement}')"
            ),
            "INSERT INTO items SELECT g % 5, g, g * 7 % 50, CASE WHEN g % 10 <> 3 THEN ARRAY[g * g % 17, g % 11 - 5, g * 3 % 13]::vector END FROM generate_series(1, 120) g",
            "CREATE INDEX ON items USING hnsw (e vector_l2_ops)",
            "CREATE INDEX ON items USING hnsw (e vector_cosine_ops)",
        ] {
            pair.fast.simple(sql).with_context(|| sql.to_owned())?;
        }
        for (form, is_fast) in FORMS {
            for vector in vectors {
                let context = || format!("{placement}: {form} with {vector}");
                let was_fast = pair.compare(form, vector).with_context(context)?;
                // A dimension mismatch is only detected when vectors are compared.
                let expected = *is_fast && *vector != "[1,2]";
                ensure!(was_fast == expected, "{}: fast: {was_fast}", context());
            }
        }
    }
    Ok(())
}

/// Uncommitted rows are visible only to searches of their own transaction.
#[test]
fn a_search_sees_the_rows_of_its_own_transaction() -> Result<()> {
    let database = Database::start(4)?;
    let (mut own, mut other) = (database.connect()?, database.connect()?);
    own.simple("CREATE EXTENSION IF NOT EXISTS vector")?;
    own.simple(
        "CREATE TABLE items (id int PRIMARY KEY, e vector(2)) WITH (shard_by = 'hash(id)')",
    )?;
    own.simple("CREATE INDEX ON items USING hnsw (e vector_l2_ops)")?;
    own.simple("INSERT INTO items VALUES (1, '[0,1]'), (2, '[0,2]'), (3, '[0,3]')")?;
    let nearest = |client: &mut Client, expected: &[&str]| -> Result<()> {
        let before = database.counters.fast_statements();
        let reply = client.simple("SELECT id FROM items ORDER BY e <-> '[0,0]' LIMIT 2")?;
        let ids: Vec<String> = reply.text().into_iter().flatten().flatten().collect();
        ensure!(ids == expected, "{ids:?}, not {expected:?}");
        ensure!(database.counters.fast_statements() == before + 1, "it was not fast");
        Ok(())
    };
    own.simple("BEGIN")?;
    own.simple("INSERT INTO items VALUES (4, '[0,0]')")?;
    own.simple("DELETE FROM items WHERE id = 1")?;
    own.simple("UPDATE items SET e = '[0,0.5]' WHERE id = 3")?;
    nearest(&mut own, &["4", "3"])?;
    nearest(&mut other, &["1", "2"])?;
    own.simple("ROLLBACK")?;
    nearest(&mut own, &["1", "2"])
}

/// A search fails and names an unreachable shard, unless it does not need that shard or partial
/// reads are allowed.
#[test]
fn a_search_does_without_a_shard_only_if_it_may() -> Result<()> {
    const LOST: u32 = 3;
    let database = Database::start(4)?;
    let mut client = database.connect()?;
    for sql in [
        "CREATE EXTENSION IF NOT EXISTS vector",
        "CREATE TABLE items (id int PRIMARY KEY, e vector(2) NOT NULL) WITH (shard_by = 'hash(id)')",
        "CREATE INDEX ON items USING hnsw (e vector_l2_ops)",
        "INSERT INTO items SELECT g, ARRAY[g, 0]::vector FROM generate_series(1, 80) g",
    ] {
        client.simple(sql).with_context(|| sql.to_owned())?;
    }
    database.faults.set_health(LOST, Health::Down);
    let names_it = |answer: Result<Reply, ClientError>| match answer {
        Err(ClientError::Db(error)) => error.code == "58000" && error.message.contains("shard 3 "),
        Ok(_) | Err(_) => false,
    };
    let all = "SELECT id FROM items ORDER BY e <-> '[0,0]' LIMIT 80";
    ensure!(names_it(client.simple(all)), "a search of all rows");
    let mut n_found = 0;
    for id in 1..=80 {
        let sql = format!("SELECT id FROM items WHERE id = {id} ORDER BY e <-> '[0,0]' LIMIT 1");
        match client.simple(&sql) {
            Ok(reply) => n_found += reply.rows.len(),
            answer => ensure!(names_it(answer), "{sql}"),
        }
    }
    client.simple("SET cortex.partial_reads = 'allow'")?;
    client.notices.clear();
    let n_rows = client.simple(all)?.rows.len();
    ensure!(n_rows == n_found && (1..80).contains(&n_rows), "{n_rows} rows, not {n_found}");
    let says = |notice: &String| notice.contains("without the rows of shard 3");
    ensure!(client.notices.iter().any(says), "{:?}", client.notices);
    Ok(())
}

/// A search with a user-defined scan limit reports an incomplete result.
#[test]
fn a_search_that_ends_early_says_so() -> Result<()> {
    let database = Database::start(1)?;
    let mut client = database.connect()?;
    for sql in [
        "CREATE EXTENSION IF NOT EXISTS vector",
        "CREATE TABLE items (id int PRIMARY KEY, e vector(2) NOT NULL)",
        "INSERT INTO items SELECT g, ARRAY[g, 0]::vector FROM generate_series(1, 3000) g",
        "CREATE INDEX ON items USING hnsw (e vector_l2_ops)",
        "SET cortex.vector_exact_below = 0",
    ] {
        client.simple(sql).with_context(|| sql.to_owned())?;
    }
    // The far end of the table, of which the index can know nothing beforehand.
    let search = "SELECT id FROM items WHERE vector_norm(e) > 2990 ORDER BY e <-> '[0,0]' LIMIT 5";
    ensure!(client.simple(search)?.rows.len() == 5, "without a bound it is whole");
    client.simple("SET hnsw.max_scan_tuples = 50")?;
    for sql in [search.to_owned(), format!("SELECT count(*) FROM ({search}) s")] {
        client.notices.clear();
        client.simple(&sql)?;
        let says = |notice: &String| notice.contains("the search ended with 0 of 5 rows");
        ensure!(client.notices.iter().any(says), "{sql}: {:?}", client.notices);
    }
    Ok(())
}
