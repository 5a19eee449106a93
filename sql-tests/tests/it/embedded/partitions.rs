//! Counts the requests of statements on a table with many partitions.

use anyhow::Result;

use super::Database;

const N_SHARDS: u64 = 2;
const N_PARTITIONS: usize = 1_000;

/// A statement, its command tag, and its reads, writes and searches on each shard.
const STATEMENTS: [(&str, &str, [u64; 3]); 7] = [
    (
        "INSERT INTO t SELECT n / 1000, n % 1000, 0, ARRAY[n]::vector FROM generate_series(0, 7999) n",
        "INSERT 0 8000",
        [0, 1, 0],
    ),
    ("SELECT sum(n) FROM t", "SELECT 1", [1, 0, 0]),
    ("SELECT day FROM t ORDER BY e <-> '[3999.6]' LIMIT 1", "SELECT 1", [0, 0, 1]),
    ("UPDATE t SET n = n + 1", "UPDATE 8000", [1, 1, 0]),
    ("UPDATE t SET n = 5 WHERE day % 2 = 0 RETURNING tableoid", "UPDATE 4000", [1, 1, 0]),
    (
        "MERGE INTO t USING (VALUES (5)) s (n) ON t.n = s.n WHEN MATCHED THEN UPDATE SET n = 6",
        "MERGE 4000",
        // The join also opens a snapshot, and counts the rows of eight partitions.
        [10, 1, 0],
    ),
    ("DELETE FROM t WHERE n = 6", "DELETE 4000", [1, 1, 0]),
];

#[test]
fn statement_on_a_thousand_partitions_sends_one_request_of_each_kind_per_shard() -> Result<()> {
    let database = Database::start(N_SHARDS as u32)?;
    let (mut client, faults) = (database.connect()?, &database.faults);
    client.simple(&format!(
        "CREATE TABLE t (tenant int, day int, n int, e vector(1), PRIMARY KEY (tenant, day))
             PARTITION BY LIST (day) WITH (shard_by = 'hash(tenant)');
         DO $$ BEGIN FOR day IN 0..{N_PARTITIONS} - 1 LOOP
             EXECUTE format('CREATE TABLE t%s PARTITION OF t FOR VALUES IN (%s)', day, day);
         END LOOP; END $$"
    ))?;
    client.simple("CREATE INDEX ON t USING hnsw (e vector_l2_ops)")?;
    for (sql, tag, expected) in STATEMENTS {
        let (writes, searches, _) = (faults.writes(), faults.searches(), faults.asked());
        assert_eq!(client.simple(sql)?.tag, tag);
        let asked = faults.asked();
        let found = [asked.values().sum(), faults.writes() - writes, faults.searches() - searches];
        assert_eq!(found, expected.map(|it| it * N_SHARDS), "{sql}: {asked:?}");
    }
    Ok(())
}
