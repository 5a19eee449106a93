//! Tests the user-visible behavior of the column cache. Its contents are checked by the shard's
//! unit tests and by every slt file, in the configuration that caches all tables.

use anyhow::{Result, ensure};

use super::Database;

#[test]
fn queries_report_their_use_of_the_column_cache() -> Result<()> {
    let database = Database::start(2)?;
    let mut client = database.connect()?;
    client.simple(
        "CREATE TABLE t (id int PRIMARY KEY, v int, note text) WITH (shard_by = 'hash(id)')",
    )?;
    client.simple("INSERT INTO t SELECT g, g % 7, 'x' FROM generate_series(1, 1000) g")?;
    let sum = "SELECT sum(v) FROM t";
    let mut copied = |sql: &str| -> Result<Option<String>> {
        let plan = client.simple(&format!("EXPLAIN ANALYZE {sql}"))?.text();
        let lines = plan.into_iter().flatten().flatten();
        let mut found = lines.filter_map(|line| {
            let (_, copied) = line.split_once("from columns=")?;
            Some(copied.split(" (").next().unwrap_or_default().trim_end().to_owned())
        });
        Ok(found.next())
    };
    ensure!(copied(sum)?.is_none());
    let all = copied(sum)?;
    ensure!(all.as_deref() == Some("1000, from rows=0"), "{all:?}");

    let mut client = database.connect()?;
    let view = "SELECT table_name::text, column_names::text, sum(rows), sum(rows_changed), min(coverage), min(bytes) > 0,
                       max(last_scan) > now() - interval '1 minute'
                FROM cortex.column_copies GROUP BY 1, 2";
    let rows = client.simple(view)?.text();
    ensure!(
        format!("{rows:?}").contains(
            r#"Some("t"), Some("{v}"), Some("1000"), Some("0"), Some("1"), Some("t"), Some("t")"#
        ),
        "{rows:?}"
    );

    // Changes are visible immediately, and only changed data is read again.
    client.simple("UPDATE t SET v = 100 WHERE id = 5")?;
    let before = client.simple(sum)?.text();
    client.simple("SET cortex.column_memory = 0")?;
    let by_rows = client.simple(sum)?.text();
    ensure!(before == by_rows, "{before:?}, by rows {by_rows:?}");
    client.simple("DROP TABLE t")?;
    ensure!(client.simple("SELECT * FROM cortex.column_copies")?.rows.is_empty());
    Ok(())
}
