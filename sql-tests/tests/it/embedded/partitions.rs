//! Counts the requests of statements on a table with many partitions.

use anyhow::Result;

use super::Database;

const N_SHARDS: u64 = 2;
const N_PARTITIONS: usize = 1_000;

/// A statement, its command tag, and its reads, lock requests, writes and searches on each shard.
type Counted = (&'static str, &'static str, [u64; 4]);

const STATEMENTS: [Counted; 11] = [
    (
        "INSERT INTO t SELECT n / 1000, n % 1000, 0, ARRAY[n]::vector FROM generate_series(0, 7999) n",
        "INSERT 0 8000",
        [0, 0, 1, 0],
    ),
    ("SELECT sum(n) FROM t", "SELECT 1", [1, 0, 0, 0]),
    ("SELECT day FROM t ORDER BY e <-> '[3999.6]' LIMIT 1", "SELECT 1", [0, 0, 0, 1]),
    ("SELECT day FROM t FOR UPDATE", "SELECT 8000", [1, 1, 0, 0]),
    ("SELECT day FROM t FOR SHARE SKIP LOCKED", "SELECT 8000", [1, 1, 0, 0]),
    ("UPDATE t SET n = n + 1", "UPDATE 8000", [1, 0, 1, 0]),
    ("UPDATE t SET n = 5 WHERE day % 2 = 0 RETURNING tableoid", "UPDATE 4000", [1, 0, 1, 0]),
    (
        "MERGE INTO t USING (VALUES (5)) s (n) ON t.n = s.n WHEN MATCHED THEN UPDATE SET n = 6",
        "MERGE 4000",
        // The join also opens a snapshot, and counts the rows of eight partitions.
        [10, 0, 1, 0],
    ),
    ("DELETE FROM t WHERE n = 6", "DELETE 4000", [1, 0, 1, 0]),
    (
        "WITH changed AS (UPDATE t SET n = 7 RETURNING day) SELECT count(*) FROM changed",
        "SELECT 1",
        [2, 0, 1, 0],
    ),
    (
        "WITH gone AS (DELETE FROM t WHERE day < 60 RETURNING *)
         INSERT INTO t SELECT tenant, day - 1 FROM gone",
        "INSERT 0 240",
        [2, 0, 2, 0],
    ),
];

/// Statements whose rows pass through the gateway, which sends them in batches of 512.
const ROW_WISE: [Counted; 7] = [
    ("INSERT INTO t SELECT n % 8, 2 * n FROM generate_series(0, 499) n", "INSERT 0 500", [0, 0, 1, 0]),
    ("UPDATE t SET n = 1", "UPDATE 500", [1, 1, 1, 0]),
    ("UPDATE t SET day = day + 1", "UPDATE 500", [1, 1, 1, 0]),
    ("UPDATE t SET day = day - 1, tenant = 7 - tenant", "UPDATE 500", [1, 1, 1, 0]),
    // The deletes precede the inserts.
    ("UPDATE t SET tenant = 7 - tenant", "UPDATE 500", [1, 1, 2, 0]),
    (
        "MERGE INTO t USING (SELECT n % 8, 2 * n + n % 2 FROM generate_series(0, 499) n) s (tenant, day)
         ON (t.tenant, t.day) = (s.tenant, s.day)
         WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT VALUES (s.tenant, s.day)",
        "MERGE 500",
        [10, 1, 1, 0],
    ),
    ("DELETE FROM t", "DELETE 500", [1, 1, 1, 0]),
];

fn count_requests(setup: &str, statements: &[Counted]) -> Result<()> {
    let database = Database::start(N_SHARDS as u32)?;
    let (mut client, faults) = (database.connect()?, &database.faults);
    client.simple(&format!(
        "CREATE TABLE t (tenant int, day int, n int, e vector(1), PRIMARY KEY (tenant, day))
             PARTITION BY LIST (day) WITH (shard_by = 'hash(tenant)');
         DO $$ BEGIN FOR day IN 0..{N_PARTITIONS} - 1 LOOP
             EXECUTE format('CREATE TABLE t%s PARTITION OF t FOR VALUES IN (%s)', day, day);
         END LOOP; END $$"
    ))?;
    client.simple(setup)?;
    let mut wrong = Vec::new();
    for (sql, tag, expected) in statements {
        let others = || [faults.locks(), faults.writes(), faults.searches()];
        let (before, _) = (others(), faults.asked());
        assert_eq!(client.simple(sql)?.tag, *tag);
        let (asked, [locks, writes, searches]) = (faults.asked(), others());
        let found =
            [asked.values().sum(), locks - before[0], writes - before[1], searches - before[2]];
        if found != expected.map(|it| it * N_SHARDS) {
            wrong.push(format!("{sql}: {found:?} in all, with the reads {asked:?}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(())
}

#[test]
fn statement_on_a_thousand_partitions_sends_one_request_of_each_kind_per_shard() -> Result<()> {
    count_requests("CREATE INDEX ON t USING hnsw (e vector_l2_ops)", &STATEMENTS)
}

#[test]
fn row_triggers_on_a_thousand_partitions_send_one_request_of_each_kind_per_shard() -> Result<()> {
    count_requests(
        "CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql
             AS $$ BEGIN IF tg_op = 'DELETE' THEN RETURN old; END IF; new.n := new.day; RETURN new; END $$;
         CREATE TRIGGER stamp BEFORE INSERT OR UPDATE OR DELETE ON t FOR EACH ROW EXECUTE FUNCTION stamp()",
        &ROW_WISE,
    )
}

#[test]
fn search_joined_to_many_partitions_sends_as_many_requests_as_with_one_table() -> Result<()> {
    let database = Database::start(N_SHARDS as u32)?;
    let (mut client, faults) = (database.connect()?, &database.faults);
    let columns = "(tenant int, day int, id int, PRIMARY KEY (tenant, day))";
    client.simple(&format!(
        "CREATE TABLE points (id int PRIMARY KEY, e vector(1)) WITH (shard_by = 'hash(id)');
         INSERT INTO points SELECT n, ARRAY[n] FROM generate_series(0, 1999) n;
         CREATE INDEX ON points USING hnsw (e vector_l2_ops);
         CREATE TABLE plain {columns} WITH (shard_by = 'hash(tenant)');
         CREATE TABLE t {columns} PARTITION BY LIST (day) WITH (shard_by = 'hash(tenant)');
         CREATE INDEX ON plain (id); CREATE INDEX ON t (id);
         DO $$ BEGIN FOR day IN 0..{N_PARTITIONS} - 1 LOOP
             EXECUTE format('CREATE TABLE t%s PARTITION OF t FOR VALUES IN (%s)', day, day);
         END LOOP; END $$;
         INSERT INTO plain SELECT n / 1000, n % 1000, n FROM generate_series(0, 1999) n;
         INSERT INTO t TABLE plain"
    ))?;
    let mut counts = Vec::new();
    for table in ["plain", "t"] {
        let sql = format!(
            "SELECT day FROM points JOIN {table} USING (id) ORDER BY e <-> '[999.6]' LIMIT 3"
        );
        // The first run learns that it needs snapshots.
        client.simple(&sql)?;
        let (before, _) = (faults.searches(), faults.asked());
        assert_eq!(crate::locks::value(&mut client, &sql)?, "0 999 1");
        counts.push((faults.searches() - before, faults.asked().values().sum::<u64>()));
    }
    assert_eq!(counts[0], counts[1]);
    assert_eq!(counts[1].0, N_SHARDS);
    Ok(())
}

#[test]
fn key_to_the_same_table_with_many_partitions_sends_one_write_per_shard() -> Result<()> {
    let database = Database::start(N_SHARDS as u32)?;
    let (mut client, faults) = (database.connect()?, &database.faults);
    client.simple(
        "CREATE TABLE t (tenant int, day int, above int, PRIMARY KEY (tenant, day))
             PARTITION BY LIST (day) WITH (shard_by = 'hash(tenant)');
         DO $$ BEGIN FOR day IN 0..29 LOOP
             EXECUTE format('CREATE TABLE t%s PARTITION OF t FOR VALUES IN (%s)', day, day);
         END LOOP; END $$;
         ALTER TABLE t ADD FOREIGN KEY (tenant, above) REFERENCES t",
    )?;
    for (sql, tag) in [
        ("INSERT INTO t SELECT n / 30, n % 30, 29 FROM generate_series(0, 239) n", "INSERT 0 240"),
        ("UPDATE t SET above = 0", "UPDATE 240"),
        (
            "MERGE INTO t USING (VALUES (0)) s (n) ON above = n WHEN MATCHED THEN UPDATE SET above = 1",
            "MERGE 240",
        ),
        ("WITH gone AS (DELETE FROM t RETURNING 1) SELECT FROM gone", "SELECT 240"),
    ] {
        let before = faults.writes();
        assert_eq!(client.simple(sql)?.tag, tag);
        assert_eq!(faults.writes() - before, N_SHARDS, "{sql}");
    }
    Ok(())
}

#[test]
fn checks_across_shards_of_many_partitions_send_as_many_requests_as_those_of_one_table()
-> Result<()> {
    let database = Database::start(N_SHARDS as u32)?;
    let (mut client, faults) = (database.connect()?, &database.faults);
    let columns =
        "(tenant int, day int, n int REFERENCES @_parent ON DELETE CASCADE ON UPDATE RESTRICT,
        PRIMARY KEY (tenant, day), UNIQUE (day, n))";
    for (table, partitions) in [("plain", ""), ("t", "PARTITION BY LIST (day)")] {
        client.simple(
            &format!(
                "CREATE TABLE @_parent (id int PRIMARY KEY) WITH (shard_by = 'hash(id)');
                 INSERT INTO @_parent SELECT generate_series(0, 39);
                 CREATE TABLE @ {columns} {partitions} WITH (shard_by = 'hash(tenant)')"
            )
            .replace('@', table),
        )?;
    }
    client.simple(
        "DO $$ BEGIN FOR day IN 0..99 LOOP
             EXECUTE format('CREATE TABLE t%s PARTITION OF t FOR VALUES IN (%s)', day, day);
         END LOOP; END $$",
    )?;
    let rows = "SELECT n / 100 + #, n % 100, n / 100 FROM generate_series(0, 499) n";
    for (sql, outcome) in [
        (format!("INSERT INTO @ {} WHERE n < 300", rows.replace('#', "0")), "INSERT 0 300"),
        (
            format!("INSERT INTO @ {} ON CONFLICT DO NOTHING", rows.replace('#', "10")),
            "INSERT 0 200",
        ),
        (format!("INSERT INTO @ {}", rows.replace('#', "21")), "23505"),
        ("UPDATE @ SET n = n + 10".to_owned(), "UPDATE 500"),
        ("UPDATE @ SET n = n + 28".to_owned(), "23503"),
        ("SELECT FROM @_parent FOR UPDATE".to_owned(), "SELECT 40"),
        ("UPDATE @_parent SET id = id + 40 WHERE id < 5".to_owned(), "UPDATE 5"),
        ("UPDATE @_parent SET id = id + 50 WHERE id = 12".to_owned(), "23503"),
        ("DELETE FROM @_parent WHERE id >= 20".to_owned(), "DELETE 25"),
    ] {
        let mut counts = Vec::new();
        for table in ["plain", "t"] {
            let (before, _) = (faults.locks() + faults.writes(), faults.asked());
            match client.simple(&sql.replace('@', table)) {
                Ok(done) => assert_eq!(done.tag, outcome, "{sql}"),
                Err(error) => assert_eq!(error.code(), Some(outcome), "{sql}"),
            }
            let n_reads: u64 = faults.asked().values().sum();
            counts.push(n_reads + faults.locks() + faults.writes() - before);
        }
        assert!(counts[1] <= counts[0], "{sql}: {counts:?}");
    }
    let moves =
        "INSERT INTO t VALUES (99, 0, 10) ON CONFLICT (day, n) DO UPDATE SET day = 1, n = 19";
    assert_eq!(client.simple(moves).expect_err("another partition").code(), Some("0A000"));
    Ok(())
}
