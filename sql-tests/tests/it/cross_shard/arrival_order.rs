//! All readers of a query see the same rows, in whichever order the shards answer.

use anyhow::{Result, ensure};
use cortex_sql_tests::CortexServer;

use crate::locks::value;

/// Each has a column `r` that depends on the order of the rows.
const VARYING: [&str; 5] = [
    "SELECT string_agg(k::text, ',') AS r FROM t GROUP BY z",
    "SELECT sum(1 / k::float8) AS r FROM t GROUP BY z",
    "SELECT k * 10000 + row_number() OVER () AS r FROM t",
    "SELECT DISTINCT ON (z) k AS r FROM t",
    "SELECT (SELECT array_agg(k) FROM t WHERE z = o.z)::text AS r FROM o",
];

/// Each counts the rows that two reads of `#` do not have in common.
const READERS: [&str; 5] = [
    "WITH RECURSIVE c AS (#), w (x, n) AS (SELECT '', 0 UNION ALL SELECT r::text, n + 1 FROM w, c WHERE x = '' OR x = r::text AND n < 2)
        SELECT sum(2 * n - 3) FROM w WHERE n > 0",
    "WITH c AS (#) SELECT count(*) FROM (TABLE c EXCEPT TABLE c) s",
    "WITH b AS (#), c AS (SELECT r FROM b) SELECT count(*) FROM c WHERE r NOT IN (SELECT r FROM b)",
    "SELECT count(*) FROM (#) s LEFT JOIN LATERAL (SELECT max(r::text || z) AS m FROM o WHERE z < 2) w ON true WHERE m IS NULL",
    "SELECT count(*) FROM (SELECT FROM (SELECT r FROM (#) a GROUP BY GROUPING SETS (r, r)) b GROUP BY r HAVING count(*) <> 2) c",
];

/// None holds for a row of `o`. The values of `v` are 1 and NULL.
const IMPOSSIBLE: [&str; 8] = [
    "(WITH c AS (SELECT string_agg(k::text, ',') AS r FROM t WHERE z = o.z GROUP BY v)
        SELECT count(*) FROM c JOIN c d USING (r)) <> 2",
    "(WITH RECURSIVE c AS (SELECT random() AS x),
        r (x, n) AS (SELECT NULL::float8, 0 UNION ALL SELECT c.x, n + 1 FROM r, c WHERE n < 5)
        SELECT count(DISTINCT x) FROM r) > 1",
    "(1 IN (SELECT v FROM t LIMIT 1)) IS FALSE",
    "(1 IN (SELECT v FROM t WHERE z = o.z ORDER BY random() LIMIT 1)) IS FALSE",
    "(2 = ALL (SELECT v FROM t WHERE z = o.z ORDER BY random() LIMIT 1)) IS TRUE",
    "(2 = ALL (SELECT v FROM t WHERE z = -o.z - 1 LIMIT 1)) IS NOT TRUE",
    "(WITH c AS (SELECT k FROM t WHERE z = o.z LIMIT 1) SELECT sum(k % 20) FROM c FULL JOIN c d USING (k)) <> z",
    "(SELECT m FROM (SELECT string_agg(k::text, ',') AS r FROM t WHERE z = o.z) s,
        LATERAL (SELECT max(r || z) AS m FROM o p) w) IS NULL",
];

/// Runs statements with each executor, and compares their results.
fn check(cases: &[(impl AsRef<str>, &str)]) -> Result<()> {
    let server = CortexServer::start(4)?;
    let mut client = server.connect()?;
    client.simple(
        "CREATE TABLE t (k int PRIMARY KEY, z int, v int) WITH (shard_by = 'hash(k)');
         INSERT INTO t SELECT n, n % 20, nullif(n / 20 % 2, 0) FROM generate_series(1, 1000) n;
         CREATE TABLE o AS SELECT generate_series(0, 19) AS z",
    )?;
    for mode in ["off", "auto", "always"] {
        client.simple(&format!("SET cortex.row_executor = {mode}"))?;
        for (sql, expected) in cases {
            let (sql, found) = (sql.as_ref(), value(&mut client, sql.as_ref()));
            ensure!(found.as_ref().is_ok_and(|it| it == expected), "{mode}: {sql}: {found:?}");
        }
    }
    Ok(())
}

#[test]
fn readers_share_rows_that_depend_on_their_order() -> Result<()> {
    let repeated = READERS.iter().flat_map(|it| VARYING.map(|rows| it.replace('#', rows)));
    let impossible = IMPOSSIBLE.map(|it| format!("SELECT count(*) FROM o WHERE {it}"));
    check(&Vec::from_iter(repeated.chain(impossible).map(|it| (it, "0"))))
}

#[test]
fn readers_share_a_correlated_with_query() -> Result<()> {
    let queries = [
        "SELECT random() + o.z AS r",
        "SELECT random() AS r FROM t WHERE z = o.z",
        "SELECT string_agg(k::text, ',') AS r FROM t WHERE z = o.z",
    ];
    let readers = [
        "SELECT FROM c WHERE r NOT IN (SELECT r FROM c)",
        "SELECT FROM c a WHERE NOT EXISTS (SELECT FROM c WHERE r = a.r)",
        "SELECT FROM c a WHERE (SELECT count(*) FROM c WHERE r = a.r) = 0",
        "SELECT FROM c a LEFT JOIN LATERAL (SELECT r FROM c WHERE r = a.r LIMIT 1) b ON true WHERE b.r IS NULL",
    ];
    let outer = [
        "SELECT count(*) FROM (VALUES (0), (1)) o (z) WHERE EXISTS (#)",
        "SELECT count(*) FROM (VALUES (0), (1)) o (z), LATERAL (#) s",
        "WITH RECURSIVE o (z) AS (SELECT 0 UNION ALL SELECT z + 1 FROM o WHERE z < 1 AND NOT EXISTS (#))
         SELECT 2 - count(*) FROM o",
    ];
    let inner = queries.iter().flat_map(|c| readers.map(|it| format!("WITH c AS ({c}) {it}")));
    check(&Vec::from_iter(inner.flat_map(|inner| outer.map(|it| (it.replace('#', &inner), "0")))))
}

#[test]
fn condition_applies_before_the_subqueries_of_shared_rows() -> Result<()> {
    let sql = "SELECT count(b.k) FROM o LEFT JOIN LATERAL (SELECT k FROM t WHERE k = 100 / o.z LIMIT 1) a ON true
        LEFT JOIN LATERAL (SELECT k FROM t WHERE k = a.k LIMIT 1) b ON true WHERE o.z > 0";
    check(&[(sql, "19")])
}

#[test]
fn step_of_a_recursion_can_have_a_lateral_limit() -> Result<()> {
    check(&[
        (
            "WITH RECURSIVE r (n, d) AS (SELECT 1, 0 UNION ALL SELECT k, d + 1 FROM r,
             LATERAL (SELECT k FROM t WHERE k > n ORDER BY k LIMIT 2) s WHERE d < 2) SELECT sum(n) FROM r",
            "22",
        ),
    ])
}

#[test]
fn clauses_of_a_write_share_a_with_query() -> Result<()> {
    check(&[
        (
            "WITH c AS (SELECT (random() * 1e9)::int AS r) INSERT INTO t SELECT 1, r FROM c
             ON CONFLICT (k) DO UPDATE SET z = excluded.z - (TABLE c) RETURNING z",
            "0",
        ),
        (
            "WITH c AS (SELECT (random() * 1e9)::int AS r)
             UPDATE t SET z = r FROM c WHERE k = 1 RETURNING z - (TABLE c)",
            "0",
        ),
    ])
}

#[test]
fn correlated_rows_keep_their_order() -> Result<()> {
    check(&[
        ("SELECT min(x) FROM t, LATERAL (SELECT x FROM unnest(ARRAY[k, 0, -1]) x LIMIT 2) s", "0"),
        (
            "SELECT min(x) FROM t, LATERAL (SELECT x FROM (VALUES (k), (0), (-1)) v (x) LIMIT 2) s",
            "0",
        ),
        (
            "SELECT DISTINCT n, a[2] FROM t, LATERAL (SELECT x, row_number() OVER () AS n,
             array_agg(x) OVER () AS a FROM unnest(ARRAY[k, 0, -1]) x) s WHERE x < 0",
            "3 0",
        ),
        (
            "SELECT DISTINCT a[2] FROM t, LATERAL (SELECT array_agg(x) AS a FROM unnest(ARRAY[k, 0, -1]) x) s",
            "0",
        ),
        (
            "SELECT DISTINCT a FROM o, LATERAL (SELECT array_agg(y.k - o.z) AS a
             FROM (SELECT k FROM t WHERE z = o.z AND k < 100 ORDER BY -k LIMIT 3) x
             LEFT JOIN LATERAL (SELECT k FROM t WHERE k = x.k LIMIT 1) y ON true) s",
            "{80,60,40}",
        ),
    ])
}
