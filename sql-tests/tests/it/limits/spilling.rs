//! Queries return the same rows at the smallest budget, where they spill, as in memory.

use anyhow::{Result, ensure};
use cortex_sql_tests::{Client, CortexServer};

use super::value;

/// `k` has NULLs and one key that fills a quarter of the rows of `a`.
pub(crate) const TABLES: &str = "
    CREATE TABLE a (id int PRIMARY KEY, k int, g int, pad text) WITH (shard_by = 'hash(id)');
    CREATE TABLE b (id int PRIMARY KEY, k int, g int, pad text) WITH (shard_by = 'hash(id)');
    INSERT INTO a SELECT i, CASE WHEN i % 4 = 0 THEN 7 WHEN i % 101 > 0 THEN i * 3 % 5000 END,
        i % 3, repeat(i::text, 60) FROM generate_series(1, 6000) i;
    INSERT INTO b SELECT i * 2, CASE WHEN i % 97 > 0 THEN i * 7 % 9000 END,
        i % 5, repeat(i::text, 60) FROM generate_series(1, 7000) i;
    ANALYZE";

pub(crate) fn queries() -> Vec<String> {
    let mut queries = Vec::new();
    for (left, right) in [("a", "b"), ("b", "a")] {
        for on in ["a.k = b.k", "a.k = b.k AND a.g < b.g", "a.id = b.id"] {
            for kind in ["", "LEFT", "FULL"] {
                queries
                    .push(format!("SELECT a.pad, b.pad FROM {left} {kind} JOIN {right} ON {on}"));
            }
        }
        let exists = format!("EXISTS (SELECT FROM {right} WHERE a.k = b.k AND a.pad <> b.pad)");
        for condition in [
            exists.clone(),
            format!("NOT {exists}"),
            format!("g = 0 OR {exists}"),
            format!("k NOT IN (SELECT k FROM {right})"),
            format!("k NOT IN (SELECT k FROM {right} WHERE k > 7)"),
            format!("k NOT IN (SELECT k FROM {right} WHERE length(pad) < 0)"),
        ] {
            queries.push(format!("SELECT pad FROM {left} WHERE {condition}"));
        }
    }
    let functions = "sum(id) OVER w, count(*) FILTER (WHERE k > 9) OVER w, avg(id) OVER w, \
                     first_value(id) OVER w, last_value(id) OVER w";
    let whole = "ROWS BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING";
    queries.extend([
        "WITH c AS (SELECT id, pad FROM b LIMIT 9000) SELECT x.pad FROM c x JOIN c y USING (id)".to_owned(),
        "SELECT k, pad FROM a EXCEPT SELECT k, pad FROM b".to_owned(),
        "SELECT count(DISTINCT pad), count(DISTINCT k) FILTER (WHERE g > 0), count(*), avg(id) FROM a".to_owned(),
        "SELECT g, count(DISTINCT pad), sum(DISTINCT k), min(pad) FROM b GROUP BY g".to_owned(),
        "SELECT count(DISTINCT pad), count(DISTINCT k), count(*), max(k) FROM a WHERE g > 5".to_owned(),
        "SELECT row_number() OVER (ORDER BY pad DESC, id), pad FROM b".to_owned(),
        format!("SELECT pad, {functions}, nth_value(id, 900) OVER w FROM a WINDOW w AS (ORDER BY id {whole})"),
        format!("SELECT pad, {functions} FROM a WINDOW w AS (PARTITION BY k ORDER BY id {whole})"),
        format!("SELECT pad, {functions} FROM b WINDOW w AS (PARTITION BY g ORDER BY id ROWS BETWEEN 2 PRECEDING AND UNBOUNDED FOLLOWING)"),
        "SELECT pad, percent_rank() OVER w, cume_dist() OVER w, rank() OVER w FROM b WINDOW w AS (ORDER BY k)".to_owned(),
        "SELECT pad, ntile(7) OVER w, ntile(9000) OVER w, lag(id) OVER w FROM a WINDOW w AS (ORDER BY id)".to_owned(),
    ]);
    queries
}

pub(crate) fn compare(client: &mut Client) -> Result<()> {
    client.simple(TABLES)?;
    client.simple("SET cortex.row_executor = off")?;
    let summary = |query| format!("SELECT count(*), sum(hashtext(q::text)) FROM ({query}) q");
    let mut queries: Vec<(String, bool)> =
        queries().into_iter().map(|it| (summary(it), false)).collect();
    // The planner relies on a join to keep the order of its probe side.
    let ordered = "SELECT n, length(pad)
        FROM (SELECT n FROM generate_series(1, 20000) n ORDER BY n DESC LIMIT 15000) s
        LEFT JOIN b ON b.id = n ORDER BY n DESC";
    queries.push((ordered.to_owned(), true));
    for (sql, has_many_rows) in queries {
        client.simple("RESET cortex.query_memory")?;
        let expected =
            client.simple(&sql).map_err(|error| anyhow::anyhow!("{sql}: {error}"))?.text();
        client.simple("SET cortex.query_memory = 1")?;
        let spilled =
            client.simple(&sql).map_err(|error| anyhow::anyhow!("{sql}: {error}"))?.text();
        ensure!(spilled == expected, "{sql}: {:?}, not {:?}", spilled.first(), expected.first());
        ensure!(has_many_rows == (expected.len() > 1), "{sql}");
    }
    Ok(())
}

#[test]
fn joins_windows_and_distinct_aggregates_give_the_same_rows_when_they_spill() -> Result<()> {
    compare(&mut CortexServer::start(2)?.connect()?)
}

#[cfg(target_os = "linux")]
#[test]
fn spill_files_are_in_the_temporary_directory_and_gone_after_a_cancel() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let temp = directory.path().join("spill");
    let server = CortexServer::start_with(1, &["--temp-dir", &temp.to_string_lossy()])?;
    let n_open = || -> Result<usize> {
        let files = std::fs::read_dir(format!("/proc/{}/fd", server.process_id()))?.flatten();
        Ok(files.filter(|it| it.path().read_link().is_ok_and(|to| to.starts_with(&temp))).count())
    };
    let mut client = server.connect()?;
    client.simple("SET cortex.query_memory = '1MB'")?;
    client.send_query("SELECT g FROM generate_series(1, 1000000000) g ORDER BY -g")?;
    super::eventually("the sort spills", || Ok(n_open()? == 1))?;
    // The file has no name, so a crash leaves nothing either.
    assert_eq!(std::fs::read_dir(&temp)?.count(), 0);
    client.cancel_key.cancel()?;
    assert_eq!(client.answer().expect_err("cancelled").code(), Some("57014"));
    super::eventually("the file is closed", || Ok(n_open()? == 0))?;
    assert_eq!(value(&mut client, "SELECT 1")?, "1");
    Ok(())
}
