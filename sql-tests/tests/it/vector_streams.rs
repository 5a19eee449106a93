//! Generates searches with joins, subqueries, policies and indexed filters, and compares them with
//! a sort of a table without a vector index. The tables are small, so the indexes are exact.

use anyhow::{Result, ensure};
use cortex_sql_tests::{Client, ClusterServer, CortexServer, patience::await_value};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};

use crate::locks::value;

/// `@` is the searched table, and `?` a number below 40.
const JOINS: [&str; 11] = [
    "",
    "LEFT JOIN documents d ON d.id = c.document AND d.owner < ?",
    "JOIN documents d ON d.id = c.document AND d.owner < ?",
    "JOIN documents d ON d.id = c.document AND d.id = ?",
    "JOIN documents d ON d.owner = c.tenant AND d.id < 100",
    "JOIN @ o ON o.id = c.id + 1 AND o.tenant > ?",
    "LEFT JOIN documents d ON d.id = c.document AND is_owner(d.owner + c.tenant, ?)",
    "JOIN unnest(ARRAY[c.tenant, c.document, NULL]) WITH ORDINALITY u (n, at) ON u.n < ? + u.at",
    "LEFT JOIN LATERAL jsonb_each_text(c.meta - 'x' - c.tenant::text) j ON true",
    "JOIN owners(?) o (owner) ON o.owner = c.tenant",
    "CROSS JOIN ROWS FROM (unnest(ARRAY[?]), string_to_table(c.id::text, '1')) u (n, part)",
];

const FILTERS: [&str; 26] = [
    "true",
    "c.tenant < ?",
    "c.tenant IN (SELECT owner FROM documents WHERE id < ?)",
    "c.tenant NOT IN (SELECT owner FROM documents WHERE id < ?)",
    "EXISTS (SELECT FROM documents x WHERE x.id = c.document AND x.owner > ?)",
    "c.e <-> '[3,3,3]' < ?",
    "c.meta ->> 'team' = '7'",
    "c.meta ->> 'team' IN ('?', 'absent')",
    "c.meta ->> 'team' >= '98'",
    "(c.meta ->> 'team')::int BETWEEN ? AND ? + 1",
    "2 > (c.meta ->> 'team')::int",
    "1 - (c.e <-> '[3,3,3]') >= -?",
    "c.e IS NOT NULL",
    "is_owner(c.tenant, ?)",
    "coalesce(c.tenant, (SELECT first_owner(-1))) > ?",
    "c.tenant IN (SELECT owners(?))",
    "c.tenant NOT IN (SELECT * FROM owners(?))",
    "(c.tenant = first_owner(?) OR CASE WHEN c.id < 0 THEN first_owner(-1) > 0 END)",
    "100 / (c.tenant + 1) > ?",
    "(c.tenant < 5 OR EXISTS (SELECT FROM documents x WHERE x.id = first_owner(c.tenant - 5) + ?))",
    "NOT (c.tenant >= 5 AND (SELECT first_owner(c.tenant - 5)) > ?)",
    "CASE WHEN c.tenant < 5 THEN c.id > ? ELSE (SELECT first_owner(c.tenant - 5)) > 20 END",
    "(c.tenant, c.id % 2) IN (SELECT * FROM pairs(?))",
    "(c.tenant, c.id % 2) IN (SELECT owner, 1 FROM inlined_owners(?))",
    "c.tenant IN (SELECT unnest(ARRAY[?, 7, c.document]))",
    "EXISTS (SELECT FROM unnest(ARRAY[c.document, c.id]) n WHERE n % 40 = ?)",
];

const VECTORS: [&str; 3] = ["'[3,3,3]'", "'[?,0,9]'", "(SELECT e FROM @ WHERE id = ?)"];

const WRITES: [&str; 4] = [
    "UPDATE @ SET meta = meta || '{\"team\": 7}' WHERE id = ?",
    "UPDATE @ SET meta = meta || '{\"team\": 1}', e = '[3,3,3]' WHERE id = 100 * ? + 7",
    "UPDATE @ SET e = NULL WHERE id = 50 * ?",
    "DELETE FROM @ WHERE id = 100 * ? + 7",
];

fn on_both(client: &mut Client, sql: &str) -> Result<()> {
    let [indexed, plain] = ["indexed", "plain"].map(|it| client.simple(&sql.replace('@', it)));
    let (indexed, plain) = (indexed?.text(), plain?.text());
    ensure!(indexed == plain, "{sql}: {indexed:?} instead of {plain:?}");
    Ok(())
}

fn pick(rng: &mut StdRng, forms: &[&str]) -> String {
    forms.choose(rng).expect("a form").replace('?', &rng.random_range(0..40).to_string())
}

const TABLES: &str = "CREATE TABLE documents (id int PRIMARY KEY, owner int);
    CREATE TABLE indexed (id int PRIMARY KEY, tenant int, document int, meta jsonb, e vector(3))
        WITH (shard_by = 'hash(id)')";

/// The partitions have several levels and column orders.
const PARTITIONED_TABLES: &str = "
    CREATE TABLE documents (id int PRIMARY KEY, owner int) PARTITION BY HASH (id);
    CREATE TABLE documents_0 PARTITION OF documents FOR VALUES WITH (MODULUS 2, REMAINDER 0);
    CREATE TABLE documents_1 (owner int, id int PRIMARY KEY);
    ALTER TABLE documents ATTACH PARTITION documents_1 FOR VALUES WITH (MODULUS 2, REMAINDER 1);
    CREATE TABLE indexed (id int PRIMARY KEY, gone int, tenant int, document int, meta jsonb, e vector(3))
        PARTITION BY RANGE (id) WITH (shard_by = 'hash(id)');
    CREATE TABLE low PARTITION OF indexed FOR VALUES FROM (0) TO (400);
    ALTER TABLE indexed DROP gone;
    CREATE TABLE middle (e vector(3), meta jsonb, document int, tenant int, id int PRIMARY KEY)
        WITH (shard_by = 'hash(id)');
    ALTER TABLE indexed ATTACH PARTITION middle FOR VALUES FROM (400) TO (900);
    CREATE TABLE high PARTITION OF indexed DEFAULT PARTITION BY HASH (id);
    CREATE TABLE high_0 PARTITION OF high FOR VALUES WITH (MODULUS 2, REMAINDER 0);
    CREATE TABLE high_1 PARTITION OF high FOR VALUES WITH (MODULUS 2, REMAINDER 1)";

const FUNCTIONS: &str = "
    CREATE FUNCTION is_owner(o int, n int) RETURNS bool LANGUAGE plpgsql STABLE
        AS 'BEGIN RETURN o * 23 % 40 < n; END';
    CREATE FUNCTION owners(n int) RETURNS SETOF int LANGUAGE sql STABLE SECURITY DEFINER
        AS 'SELECT owner FROM documents WHERE id < n';
    CREATE FUNCTION pairs(n int) RETURNS TABLE (owner int, parity int) LANGUAGE plpgsql STABLE
        AS 'BEGIN RETURN QUERY SELECT d.owner, d.id % 2 FROM documents d WHERE d.id < n; END';
    CREATE FUNCTION inlined_owners(n int) RETURNS TABLE (owner int) LANGUAGE sql STABLE
        AS 'SELECT owner FROM documents WHERE id < n';
    CREATE FUNCTION first_owner(n int) RETURNS int LANGUAGE plpgsql STABLE
        AS 'BEGIN ASSERT n >= 0; RETURN n * 7 % 40; END'";

fn run(client: &mut Client, (tables, method): (&str, &str), seed: u64) -> Result<()> {
    client.simple(&format!(
        "CREATE ROLE reader; {tables}; {FUNCTIONS};
         INSERT INTO documents SELECT n, n * 7 % 40 FROM generate_series(1, 300) n;
         CREATE TABLE plain (id int PRIMARY KEY, tenant int, document int, meta jsonb, e vector(3))
             WITH (shard_by = 'hash(id)')"
    ))?;
    for sql in [
        // The long values keep `meta` out of the index's columns.
        "INSERT INTO @ SELECT n, n % 37, n / 5, jsonb_build_object('team', n % 100, 'x', repeat('x', 3000)),
             ARRAY[n * n % 17, n % 11, n * 3 % 13] FROM generate_series(1, 1500) n",
        "CREATE INDEX ON @ (document)",
        "CREATE INDEX ON @ ((meta ->> 'team'))",
        "CREATE INDEX ON @ (((meta ->> 'team')::int) DESC)",
        "GRANT ALL ON @, documents TO reader; ALTER TABLE @ ENABLE ROW LEVEL SECURITY",
        "CREATE POLICY p ON @ USING (tenant IN (SELECT owner FROM documents WHERE id < 20))",
    ] {
        on_both(client, sql)?;
    }
    client.simple(&format!("CREATE INDEX ON indexed USING {method} (e vector_l2_ops)"))?;
    let join = "JOIN documents d ON d.id = c.document AND d.owner > 3";
    for (clauses, expected) in [
        (join, "VectorScan"),
        ("WHERE meta ->> 'team' = 'absent'", "candidates=0"),
        ("WHERE document IN (SELECT id FROM documents WHERE owner > 9)", "VectorScan"),
        ("WHERE is_owner(tenant, 20)", "VectorScan"),
        ("WHERE tenant < 5 OR (SELECT first_owner(tenant - 5)) > 20", "VectorScan"),
        ("WHERE coalesce(tenant, (SELECT first_owner(-1))) > 9", "VectorScan"),
        ("WHERE tenant IN (SELECT owners(20))", "Vector"),
        (&format!("{join} AND tenant IN (SELECT * FROM owners(20))"), "VectorScan"),
        ("WHERE (tenant, c.id % 2) IN (SELECT * FROM pairs(90))", "VectorScan"),
        ("WHERE (tenant, 1) IN (SELECT *, 1 FROM inlined_owners(20))", "VectorScan"),
        (", unnest(ARRAY[tenant, document]) n WHERE n > 9", "VectorScan"),
        ("LEFT JOIN LATERAL jsonb_object_keys(meta) k ON true", "VectorScan"),
    ] {
        let sql = format!(
            "EXPLAIN ANALYZE SELECT c.id FROM indexed c {clauses} ORDER BY e <-> '[1,2,3]' LIMIT 5"
        );
        let plan = format!("{:?}", client.simple(&sql)?.text());
        ensure!(plan.contains(expected) && !plan.contains("all rows"), "{plan}");
        ensure!(!plan.contains("warning"), "{plan}");
    }
    for sql in [
        "SELECT id, unnest(ARRAY[tenant, 1, 2]), unnest('{4}'::int[]) + 1 FROM @ ORDER BY e <-> '[1,2,3]' LIMIT 8",
        "SELECT id FROM @ ORDER BY e <-> '[1,2,3]' FETCH FIRST 2 ROWS WITH TIES",
        "SELECT id FROM @ ORDER BY e <-> '[1,2,3]', id % 2 OFFSET 3 FETCH FIRST 9 ROWS WITH TIES",
    ] {
        let plan = value(client, &format!("EXPLAIN ANALYZE {}", sql.replace('@', "indexed")))?;
        ensure!(plan.contains("VectorScan") && !plan.contains("warning"), "{plan}");
        on_both(client, sql)?;
    }
    let lateral = format!(
        "SELECT q.id, s.id FROM @ q, LATERAL (SELECT c.id FROM @ c {join} WHERE 1 - (c.e <-> q.e) > -2
             ORDER BY c.e <-> q.e LIMIT 3) s WHERE q.id IN (5, 6) ORDER BY 1, 2"
    );
    let plan =
        client.simple(&format!("EXPLAIN ANALYZE {}", lateral.replace('@', "indexed")))?.text();
    ensure!(format!("{plan:?}").contains("VectorScan"), "{plan:?}");
    let sorted =
        lateral.replacen('@', "(SELECT * FROM plain WHERE id < 7)", 1).replace('@', "plain");
    ensure!(
        client.simple(&lateral.replace('@', "indexed"))?.text() == client.simple(&sorted)?.text()
    );
    let rng = &mut StdRng::seed_from_u64(seed);
    for _ in 0..25 {
        client.simple("BEGIN")?;
        if rng.random() {
            on_both(client, &pick(rng, &WRITES))?;
        }
        client.simple(&pick(rng, &["SET LOCAL ROLE reader", "RESET ROLE"]))?;
        for _ in 0..4 {
            let [join, filter, vector] = [&JOINS[..], &FILTERS, &VECTORS].map(|it| pick(rng, it));
            let rest = pick(rng, &["LIMIT 5", "LIMIT ?", ", c.tenant DESC LIMIT 3 OFFSET ?"]);
            let rank = format!("rank() OVER (ORDER BY c.e <-> {vector})");
            let rank = pick(rng, &["0", "0", &rank]);
            let locks = ["", "", "FOR UPDATE OF c", "FOR SHARE OF c SKIP LOCKED"];
            // A sort above a window does not order ties by the primary key.
            let rest = if rank == "0" { rest } else { rest.replace("LIMIT", ", c.id LIMIT") };
            let lock = pick(rng, if rank == "0" { &locks } else { &[""] });
            let with_ties = pick(rng, &["FETCH FIRST ? ROWS WITH TIES"]);
            let rest =
                if lock.is_empty() && rank == "0" && rng.random() { with_ties } else { rest };
            let search = format!(
                "SELECT c.id, {rank} FROM @ c {join} WHERE {filter} ORDER BY c.e <-> {vector} {rest} {lock}"
            );
            let around =
                "SELECT * FROM (#) s FULL JOIN (VALUES (?)) v (id) USING (id) ORDER BY 1, 2";
            on_both(client, &pick(rng, &["#", "#", around]).replace('#', &search))?;
        }
        client.simple(&pick(rng, &["COMMIT", "ROLLBACK"]))?;
    }
    client.simple("SET ROLE reader")?;
    let plan =
        client.simple("EXPLAIN SELECT id FROM indexed ORDER BY e <-> '[1,2,3]' LIMIT 5")?.text();
    ensure!(format!("{plan:?}").contains("VectorScan"), "{plan:?}");
    // Tenant 0 is hidden, so its rows must not cause an error.
    on_both(
        client,
        "SELECT id FROM @ ORDER BY e <-> (SELECT e FROM @ WHERE 7 / tenant = 1 ORDER BY id LIMIT 1) LIMIT 5",
    )?;
    on_both(client, "SELECT id FROM @ WHERE 100 / tenant > 3 ORDER BY e <-> '[1,2,3]' LIMIT 50")
}

#[test]
fn searches_of_a_graph_equal_a_sort() -> Result<()> {
    let server = CortexServer::start(2)?;
    run(&mut server.connect()?, (TABLES, "hnsw"), 1)
}

#[test]
fn searches_of_lists_in_shard_processes_equal_a_sort() -> Result<()> {
    let cluster = ClusterServer::start(2, 1)?;
    run(&mut Client::connect(&cluster.target(1)?)?, (TABLES, "ivfflat"), 2)
}

#[test]
fn searches_of_partitions_equal_a_sort() -> Result<()> {
    let cluster = ClusterServer::start(2, 1)?;
    run(&mut Client::connect(&cluster.target(1)?)?, (PARTITIONED_TABLES, "hnsw"), 3)
}

#[test]
fn locking_search_of_partitions_claims_rows_of_a_new_partition() -> Result<()> {
    let cluster = ClusterServer::start(2, 2)?;
    let (mut one, mut other) = (cluster.connect(1)?, cluster.connect(2)?);
    one.simple(&format!(
        "{PARTITIONED_TABLES}; CREATE INDEX ON indexed USING hnsw (e vector_l2_ops);
         INSERT INTO indexed (id, e) SELECT n, ARRAY[n, 0, 0] FROM generate_series(1, 1000) n"
    ))?;
    let claim =
        "UPDATE indexed SET tenant = 1 WHERE id IN (SELECT id FROM indexed WHERE tenant IS NULL
        ORDER BY e <-> '[399.6,0,0]' LIMIT 2 FOR UPDATE SKIP LOCKED)";
    let plan = value(&mut one, &format!("EXPLAIN {claim}"))?;
    ensure!(plan.contains("VectorScan"), "{plan}");
    let claimed = "SELECT id FROM indexed WHERE tenant = 1 ORDER BY id";
    one.simple(&format!("BEGIN; {claim}"))?;
    other.simple(claim)?;
    ensure!(value(&mut other, claimed)? == "398 401");
    one.simple("COMMIT")?;
    one.simple(
        "CREATE TABLE new PARTITION OF indexed FOR VALUES FROM (-9) TO (0);
         INSERT INTO indexed (id, e) VALUES (-1, '[399,0,0]')",
    )?;
    other.simple(claim)?;
    ensure!(value(&mut other, claimed)? == "-1 398 399 400 401 402");
    let homes = "SELECT tableoid::regclass::text FROM indexed ORDER BY e <-> '[399.6,0,0]' LIMIT 3";
    ensure!(value(&mut other, homes)? == "middle new low");
    let joined = "SELECT c.tableoid FROM indexed c JOIN indexed o USING (id) ORDER BY c.e <-> '[0,0,0]' LIMIT 600";
    let plan = value(&mut other, &format!("EXPLAIN ANALYZE {joined}"))?;
    ensure!(plan.contains("VectorScan") && !plan.contains("warning"), "{plan}");
    Ok(())
}

#[test]
fn search_reads_equal_indexes_of_partitions_without_an_index_of_their_table() -> Result<()> {
    let cluster = ClusterServer::start(2, 2)?;
    let (mut client, mut other) = (cluster.connect(1)?, cluster.connect(2)?);
    client.simple(&format!(
        "{PARTITIONED_TABLES};
         INSERT INTO indexed (id, e) SELECT n, ARRAY[n, 0, 0] FROM generate_series(1, 1000) n"
    ))?;
    for (table, m) in [("low", 8), ("middle", 16), ("high", 12)] {
        client.simple(&format!(
            "CREATE INDEX ON {table} USING hnsw (e vector_cosine_ops);
             CREATE INDEX {table}_l2 ON {table} USING hnsw (e vector_l2_ops) WITH (m = {m})"
        ))?;
    }
    let search = "SELECT c.id FROM indexed c # ORDER BY c.e <-> '[399.6,0,0]' LIMIT 3";
    for (clauses, expected) in [
        ("", "400 399 401"),
        ("JOIN indexed o ON o.id = c.id + 600", "400 399 398"),
        ("WHERE id >= 900", "900 901 902"),
        ("WHERE id = 1 AND id = 500", ""),
    ] {
        let sql = search.replace('#', clauses);
        ensure!(value(&mut other, &sql)? == expected, "{sql}");
        let plan = value(&mut other, &format!("EXPLAIN ANALYZE {sql}"))?;
        ensure!(plan.contains("Vector") && !plan.contains("warning"), "{plan}");
    }
    other.simple("UPDATE indexed SET e = '[399.6,0,0]', id = 2000 WHERE id = 1")?;
    client.simple("DROP INDEX middle_l2")?;
    let sql = search.replace('#', "");
    ensure!(value(&mut other, &sql)? == "2000 400 399");
    ensure!(value(&mut other, &format!("EXPLAIN {sql}"))?.contains("warning"));
    Ok(())
}

#[test]
fn function_of_a_search_sees_no_row_that_a_policy_or_a_barrier_hides() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut client = server.connect()?;
    client.simple(&format!(
        "{POINTS}; CREATE ROLE reader; CREATE INDEX ON p ((1 / (b % 2 + 2)));
         CREATE TABLE evens (id int PRIMARY KEY, zero int);
         INSERT INTO evens SELECT generate_series(2, 400, 2), 0;
         CREATE FUNCTION is_even(n int) RETURNS bool LANGUAGE plpgsql STABLE AS 'BEGIN RETURN n % 2 = 0; END';
         CREATE FUNCTION spy(n int) RETURNS bool LANGUAGE plpgsql STABLE COST 0.01
             AS 'BEGIN ASSERT n % 2 = 0; RETURN true; END';
         CREATE FUNCTION spies(n int) RETURNS SETOF int LANGUAGE plpgsql STABLE
             AS 'BEGIN ASSERT n % 2 = 0; RETURN NEXT n; END';
         CREATE VIEW by_call WITH (security_barrier) AS SELECT * FROM p WHERE is_even(b);
         CREATE VIEW by_term WITH (security_barrier) AS SELECT * FROM p WHERE 2 / (1 + b % 2) = 2;
         CREATE VIEW by_join WITH (security_barrier) AS SELECT p.* FROM p JOIN evens USING (id);
         GRANT SELECT ON p, evens, by_call, by_term, by_join TO reader;
         ALTER TABLE p ENABLE ROW LEVEL SECURITY; CREATE POLICY even ON p USING (true)"
    ))?;
    // The last value is true if a join hides the rows.
    for (relation, policy, has_join) in [
        ("p", "is_even(b)", false),
        ("p", "b % 2 = 0", false),
        ("p", "EXISTS (SELECT FROM evens WHERE evens.id = b)", false),
        ("p", "(b, 0) IN (TABLE evens)", true),
        ("by_call", "true", false),
        ("by_term", "true", false),
        ("by_join", "true", true),
    ] {
        client.simple(&format!(
            "RESET ROLE; ALTER POLICY even ON p USING ({policy}); SET ROLE reader"
        ))?;
        for (clauses, reads_early) in [
            ("", false),
            ("WHERE spy(s.b)", false),
            ("WHERE 1 / (1 - s.b % 2) = 1 AND s.b::text <> '' AND spy(s.id)", false),
            ("WHERE (s.b % 2)::text::bool IS FALSE AND s.e <-> '[0,0]' < 99", false),
            (
                "WHERE EXISTS (SELECT FROM @ o WHERE o.id = s.id + 2 AND spy(o.b) AND spy(s.b))",
                false,
            ),
            ("WHERE (SELECT min(id) FILTER (WHERE spy(b)) FROM @ WHERE id < 9) = 2", false),
            ("JOIN evens v ON v.id = s.id + 1 / (1 - s.b % 2) - 1 WHERE spy(s.b)", false),
            ("LEFT JOIN @ o ON o.id = s.id + 1 AND spy(o.b) AND spy(s.b)", true),
            (", spies(s.b)", true),
            (", LATERAL (SELECT spy(s.b) OFFSET 0) l WHERE l.spy", true),
        ] {
            let sql = format!(
                "SELECT s.id, spy(s.b) FROM @ s {clauses} ORDER BY s.e <-> '[0,0]' LIMIT 3"
            )
            .replace('@', relation);
            ensure!(value(&mut client, &sql)? == "2 t 4 t 6 t", "{policy}: {sql}");
            // The error of a hidden row would end the row executor.
            let plan = value(&mut client, &format!("EXPLAIN ANALYZE {sql}"))?;
            let sorts = has_join && reads_early;
            ensure!(plan.contains("warning") == sorts, "{policy}: {sql}: {plan}");
        }
    }
    let sql =
        "EXPLAIN SELECT FROM by_join s LEFT JOIN evens ON spy(b) ORDER BY e <-> '[0,0]' LIMIT 3";
    let plan = value(&mut client, sql)?;
    ensure!(plan.contains("must wait for a policy or a security barrier"), "{plan}");
    Ok(())
}

#[test]
fn warning_names_why_the_index_is_not_used() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut client = server.connect()?;
    let listed = "SELECT count(*) FROM cortex.problems WHERE kind = 'vector_search_sorted'";
    let search = "SELECT FROM p ORDER BY e <-> '[0,0]' LIMIT 2";
    let partial =
        "DROP INDEX p_e_idx; CREATE INDEX part ON p USING hnsw (e vector_l2_ops) WHERE b > 0";
    let keyless = "DROP TABLE p; CREATE TABLE p (e vector(2)); CREATE INDEX ON p USING hnsw (e vector_l2_ops)";
    let partitions =
        "DROP TABLE p; CREATE TABLE p (id int PRIMARY KEY, e vector(2)) PARTITION BY LIST (id);
        CREATE TABLE p1 PARTITION OF p DEFAULT; CREATE INDEX ON p1 USING hnsw (e vector_l2_ops);
        CREATE TABLE p2 PARTITION OF p FOR VALUES IN (2)";
    let no_search = "no ORDER BY distance with a LIMIT";
    for (change, sql, cause) in [
        ("", &search.replace("<->", "<=>")[..], "(index p_e_idx has <->)"),
        ("", &search.replace("LIMIT", "DESC LIMIT"), "(index p_e_idx has <->)"),
        (partial, search, "the partial index part"),
        (keyless, &format!("{search} FOR UPDATE"), "table p has no primary key"),
        ("CREATE TABLE child () INHERITS (p)", search, "table p has children"),
        ("", &search.replace("SELECT", "SELECT count(*) OVER ()"), "window"),
        ("", &search.replace("'[0,0]'", "(SELECT e FROM p WHERE id = 0)"), "query vector is NULL"),
        (keyless, &search.replace("LIMIT 2", "FETCH FIRST ROW WITH TIES"), "WITH TIES"),
        ("ALTER TABLE p ADD u vector(2)", &search.replace("'[0,0]'", "u"), "depends on the row"),
        (partitions, search, "not all tables below p have the same index"),
        ("", "SELECT min(e <-> '[0,0]') FROM p", no_search),
        ("", "SELECT array_agg(id ORDER BY e <-> '[0,0]') FROM p", no_search),
        ("", "SELECT DISTINCT ON (b) id FROM p ORDER BY b, e <-> '[0,0]'", no_search),
        ("", "SELECT id FROM p WHERE e <-> '[0,0]' < 9", no_search),
        (
            "",
            "SELECT FROM (SELECT rank() OVER (ORDER BY e <-> '[0,0]') AS r FROM p) s WHERE r < 3",
            no_search,
        ),
    ] {
        client.simple(&format!("DROP TABLE IF EXISTS p CASCADE; {POINTS}"))?;
        client.simple(
            "SELECT min(e <-> '[0,0]') FROM p WHERE id = 3; SELECT avg(e <-> '[0,0]') FROM p;
             SELECT FROM p WHERE id = 3 ORDER BY e <=> '[1,1]' LIMIT 1;
             SELECT FROM (SELECT e <-> '[0,0]' AS d FROM p WHERE e <-> '[0,0]' < 9) s ORDER BY d LIMIT 2",
        )?;
        ensure!(value(&mut client, listed)? == "0");
        client.simple(&format!("{change}; {sql}"))?;
        ensure!(value(&mut client, listed)? != "0", "{sql}");
        let plan = value(&mut client, &format!("EXPLAIN ANALYZE {sql}"))?;
        ensure!(plan.contains(cause), "{sql}: {plan}");
    }
    Ok(())
}

const POINTS: &str = "CREATE TABLE p (id int PRIMARY KEY, b int, e vector(2)) WITH (shard_by = 'hash(id)');
    INSERT INTO p SELECT n, n, CASE WHEN n <> 7 THEN ARRAY[n * n, 0] END FROM generate_series(1, 400) n;
    CREATE INDEX ON p USING ivfflat (e vector_l2_ops)";

#[test]
fn batch_sorts_the_table_only_for_the_query_without_a_vector() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut client = server.connect()?;
    client.simple(POINTS)?;
    let sql = "SELECT s.id FROM p q, LATERAL (SELECT id FROM p ORDER BY e <-> q.e, id LIMIT 2) s
        WHERE q.id BETWEEN 5 AND 7 ORDER BY q.id, s.id";
    ensure!(value(&mut client, sql)? == "4 5 5 6 1 2");
    let plan = value(&mut client, &format!("EXPLAIN ANALYZE {sql}"))?;
    ensure!(plan.contains("queries=2") && !plan.contains("actual rows=1200"), "{plan}");
    ensure!(plan.contains("actual rows=400"), "{plan}");
    let short = "EXPLAIN ANALYZE SELECT id FROM p WHERE b < 9 ORDER BY e <-> '[0,0]' LIMIT 10";
    let plan = value(&mut client, short)?;
    ensure!(plan.matches("all matching rows are sorted").count() == 1, "{plan}");
    let plan = value(&mut client, &short.replace("b < 9", "b < 7"))?;
    ensure!(!plan.contains("are sorted"), "{plan}");
    Ok(())
}

#[test]
fn large_batch_with_a_join_and_large_subquery_keep_the_index() -> Result<()> {
    let cluster = ClusterServer::start(2, 1)?;
    let mut client = cluster.connect(1)?;
    client.simple(POINTS)?;
    client.simple(
        "CREATE TABLE acl (id int, reader int, level int, PRIMARY KEY (id, reader));
         INSERT INTO acl SELECT n, n % 2, n % 2 FROM generate_series(-2000, 400) n; ANALYZE",
    )?;
    let allowed = |by: &str| {
        format!(
            "SELECT id FROM p WHERE b IN (SELECT id FROM acl WHERE {by} = 0) ORDER BY e <-> '[0,0]' LIMIT 3"
        )
    };
    let batch =
        "SELECT count(*), sum(q.id - s.id) FROM p q, LATERAL (SELECT id FROM p JOIN acl USING (id)
        WHERE level = 0 ORDER BY e <-> q.e LIMIT 1) s WHERE q.id > 200";
    for (sql, expected) in
        [(&*allowed("reader"), "2 4 6"), (&allowed("level"), "2 4 6"), (batch, "200 100")]
    {
        ensure!(value(&mut client, sql)? == expected, "{sql}");
        let plan = value(&mut client, &format!("EXPLAIN ANALYZE {sql}"))?;
        ensure!(plan.contains("VectorScan"), "{plan}");
    }
    Ok(())
}

#[test]
fn hybrid_searches_and_thresholds_keep_the_index_under_a_correlated_policy() -> Result<()> {
    let cluster = ClusterServer::start(2, 1)?;
    let mut client = cluster.connect(1)?;
    client.simple(POINTS)?;
    client.simple(
        "CREATE TABLE acl (id int PRIMARY KEY); INSERT INTO acl SELECT generate_series(2, 400, 2);
         CREATE ROLE r; GRANT SELECT ON p, acl TO r; ALTER TABLE p ENABLE ROW LEVEL SECURITY;
         CREATE POLICY a ON p USING (EXISTS (SELECT FROM acl WHERE acl.id = b)); SET ROLE r",
    )?;
    let first = "ORDER BY e <-> '[0,0]' LIMIT 3";
    let ranked = format!("SELECT id, rank() OVER (ORDER BY e <-> '[0,0]') FROM p {first}");
    let hybrid = format!(
        "WITH s AS ({ranked}) SELECT id, coalesce(rank, 0) FROM s
         FULL JOIN (VALUES (4), (9)) k (id) USING (id) ORDER BY 1"
    );
    let lateral = "SELECT s.id FROM p q, LATERAL (SELECT id FROM p ORDER BY e <-> q.e LIMIT 2) s
        WHERE q.id IN (10, 11) ORDER BY 1";
    for (sql, expected) in [
        (&*ranked, "2 1 4 2 6 3"),
        (&hybrid, "2 1 4 2 6 3 9 0"),
        (&format!("SELECT id FROM p WHERE 1 - (e <-> '[0,0]') > -20 {first}"), "2 4"),
        (lateral, "8 10"),
    ] {
        ensure!(value(&mut client, sql)? == expected, "{sql}");
        let plan = value(&mut client, &format!("EXPLAIN ANALYZE {sql}"))?;
        ensure!(plan.contains("VectorScan"), "{sql}: {plan}");
    }
    let plan = value(&mut client, &format!("EXPLAIN ANALYZE {ranked}"))?;
    ensure!(plan.matches("actual rows").count() == 1, "{plan}");
    for failing in ["1 / (b - 2)", "1 / (e <-> '[4,0]')", "(SELECT id FROM acl WHERE id <= b)"] {
        let unread = hybrid.replacen("SELECT id,", &format!("SELECT id, {failing} AS x,"), 1);
        ensure!(value(&mut client, &unread)? == "2 1 4 2 6 3 9 0", "{unread}");
    }
    // The plan must not show whether a guess of a hidden value is right.
    let mut plans = Vec::new();
    for guess in [2, 3] {
        let sql = format!("SELECT id FROM p WHERE id = 3 AND b > {guess} AND e <=> '[0]' < 1");
        let plan = value(&mut client, &format!("EXPLAIN (ANALYZE, SUMMARY OFF) {sql} {first}"))?;
        ensure!(plan.contains("VectorScan") && !plan.contains("warning"), "{plan}");
        plans.push(plan);
    }
    ensure!(plans[0] == plans[1], "{plans:?}");
    for rest in ["", first] {
        let sql = format!("EXPLAIN (ANALYZE, VERBOSE) SELECT id FROM p WHERE b = 7 {rest}");
        let plan = value(&mut client, &sql)?;
        ensure!(plan.matches("actual rows").count() == 1, "{plan}");
    }
    // A hidden row must not show through the error for its dimensions.
    let probe = "SELECT id FROM p WHERE id = 3 AND e <-> '[0]' < 1 ORDER BY e <-> '[0]' LIMIT 1";
    ensure!(value(&mut client, probe)?.is_empty());
    let plan = value(&mut client, &format!("EXPLAIN ANALYZE {ranked}00"))?;
    ensure!(plan.contains("all matching rows are sorted"), "{plan}");
    Ok(())
}

#[test]
fn joined_search_keeps_its_index_in_any_subquery_and_in_writes() -> Result<()> {
    let cluster = ClusterServer::start(2, 1)?;
    let mut client = cluster.connect(1)?;
    client.simple(POINTS)?;
    client.simple(
        "CREATE TABLE acl (id int PRIMARY KEY); INSERT INTO acl SELECT generate_series(2, 400, 2);
         CREATE TABLE found (n int)",
    )?;
    let search = "(SELECT b + 1 AS n FROM p JOIN acl USING (id) ORDER BY e <-> '[40,0]' LIMIT 3)";
    // The row executor has no FULL JOIN.
    let full = "FULL JOIN (VALUES (7)) k (n) USING (n)";
    for (sql, expected) in [
        ("SELECT n FROM # s @ ORDER BY 1", "5 7 9"),
        (
            "WITH i AS (INSERT INTO found SELECT n FROM # s @ RETURNING n) SELECT sum(n) FROM i",
            "21",
        ),
        ("INSERT INTO found SELECT max(n) + 1 FROM # s @ RETURNING n", "10"),
        ("SELECT sum(n) FROM found @ WHERE n IN #", "21"),
        ("SELECT n FROM found @ EXCEPT #", "10"),
        ("SELECT ARRAY# FROM found @ LIMIT 1", "{7,5,9}"),
        ("WITH s AS # SELECT sum(n * m) FROM s @, s t (m)", "441"),
        ("SELECT sum(m) FROM # s (x), found @, LATERAL (SELECT x) l (m)", "84"),
        ("UPDATE acl SET id = id WHERE id = 2 RETURNING (SELECT max(n) FROM # s)", "9"),
        ("DELETE FROM found WHERE n = (SELECT min(n) FROM # s @) RETURNING n", "5"),
    ] {
        let sql = sql.replace('#', search).replace('@', full);
        let plan = value(&mut client, &format!("EXPLAIN {sql}"))?;
        ensure!(plan.matches("VectorScan").count() == 1, "{sql}: {plan}");
        let found = value(&mut client, &sql)?;
        ensure!(found == expected, "{sql}: {found}");
    }
    client.simple(&format!("CREATE TABLE kept AS SELECT n FROM {search} s"))?;
    ensure!(value(&mut client, "SELECT sum(n) FROM kept")? == "21");
    let unread = search.replace("AS n", "AS n, 1 / (b - 6) AS x");
    for (sql, expected) in [
        ("SELECT sum(n) FROM (# UNION ALL #) s @", "42"),
        ("SELECT sum(n) FROM (SELECT *, random() FROM # t) s @", "21"),
        ("SELECT sum(t.x) FROM # s @, (VALUES (2)) t (x)", "6"),
        ("SELECT sum(m) FROM # s (y), found @, LATERAL (SELECT y) l (m)", "63"),
        ("SELECT sum(u) FROM # s, unnest(ARRAY[n, 1]) u", "24"),
        ("SELECT unnest(ARRAY[n]) FROM # s ORDER BY 1", "5 7 9"),
        ("SELECT count(*) FROM found @ WHERE EXISTS #", "3"),
        ("SELECT sum(m) FROM # s, LATERAL (VALUES (n), (n + 1)) l (m)", "45"),
        ("SELECT sum(m) FROM # s @, LATERAL (SELECT n UNION ALL SELECT 1) l (m)", "24"),
        ("SELECT sum(n) FROM # s GROUP BY CUBE (n, n + 1) HAVING grouping(n, n + 1) = 3", "21"),
    ] {
        for rows in [&unread, &unread.replace("e <-> '[40,0]'", "abs(b - 6)")] {
            let sql = sql.replace('#', rows).replace('@', full);
            ensure!(value(&mut client, &sql)? == expected, "{sql}");
        }
    }
    Ok(())
}

#[test]
fn updates_keep_or_replace_large_vectors_in_a_partial_index() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    let at = |x: &str| format!("array_fill({x}, ARRAY[400])::vector");
    client.simple(&format!(
        "CREATE TABLE p (id int PRIMARY KEY, b int, e vector(400));
         INSERT INTO p SELECT n, 1, {} FROM generate_series(1, 100) n;
         CREATE INDEX near ON p USING ivfflat (e vector_l2_ops) WHERE b > 0",
        at("n")
    ))?;
    let search =
        format!("SELECT id FROM p WHERE b > 0 AND b <> 9 ORDER BY e <-> {} LIMIT 2", at("0"));
    for (change, expected) in [
        ("UPDATE p SET b = 9 WHERE id < 50", "50 51"),
        ("UPDATE p SET b = id % 2", "1 3"),
        ("ALTER TABLE p ADD x int; UPDATE p SET b = 1", "1 2"),
        (&format!("UPDATE p SET e = {}", at("200 - id")), "100 99"),
        ("UPDATE p SET e = CASE WHEN id < 9 THEN e END", "8 7"),
    ] {
        client.simple(change)?;
        // The first searches read the changed rows, and the later ones the index.
        for _ in 0..20 {
            ensure!(value(&mut client, &search)? == expected, "{change}");
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
    }
    Ok(())
}

#[test]
fn shards_come_to_share_their_centroids() -> Result<()> {
    let cluster = ClusterServer::start(2, 1)?;
    let mut client = cluster.connect(1)?;
    client.simple(
        "CREATE TABLE p (id int PRIMARY KEY, e vector(4)) WITH (shard_by = 'hash(id)');
         INSERT INTO p SELECT n, ARRAY[n % 7, n % 11, n % 13, n % 17]
         FROM generate_series(1, 12000) n",
    )?;
    let search = "SELECT id FROM p ORDER BY e <-> '[5,5,5,5]' LIMIT 1";
    for build in ["CREATE INDEX near ON p USING ivfflat (e vector_l2_ops)", "REINDEX INDEX near"] {
        client.simple(build)?;
        for n_tries in 0.. {
            ensure!(value(&mut client, search)? == "5");
            let plan = value(&mut client, &format!("EXPLAIN ANALYZE {search}"))?;
            if plan.matches("centroids=shared").count() == 2 {
                break;
            }
            ensure!(n_tries < 300, "{build}: {plan}");
            std::thread::sleep(std::time::Duration::from_millis(200));
        }
    }
    Ok(())
}

#[test]
fn correlated_search_with_a_join_or_policy_keeps_its_index_for_any_outer_rows() -> Result<()> {
    let cluster = ClusterServer::start(2, 1)?;
    let mut client = cluster.connect(1)?;
    client.simple(POINTS)?;
    client.simple(
        "CREATE TABLE acl (id int PRIMARY KEY); INSERT INTO acl SELECT generate_series(2, 400, 2);
         CREATE TABLE qs (v vector(2), n int); INSERT INTO qs VALUES ('[99,0]', 0), ('[99,0]', 10), (NULL, 398);
         CREATE ROLE r; GRANT SELECT ON p, acl, qs TO r; ALTER TABLE p ENABLE ROW LEVEL SECURITY;
         CREATE POLICY a ON p USING (EXISTS (SELECT FROM acl WHERE acl.id = b))",
    )?;
    for (role, join) in [("NONE", "JOIN acl USING (id)"), ("r", "")] {
        client.simple(&format!("SET ROLE {role}"))?;
        let search = format!("(SELECT id FROM p {join} WHERE b > n ORDER BY e <-> v LIMIT $1)");
        for (sql, expected) in [
            ("SELECT id FROM qs, LATERAL # s ORDER BY n, id", "8 10 12 14 400"),
            ("SELECT id FROM qs LEFT JOIN LATERAL # s ON id > 12 ORDER BY n", " 14 400"),
            (
                "SELECT sum(id) FROM unnest(ARRAY['[99,0]']::vector[], '{8}'::int[]) q (v, n), LATERAL # s",
                "22",
            ),
            ("SELECT (SELECT sum(id) FROM # s) FROM qs ORDER BY n", "18 26 400"),
            ("SELECT ARRAY# FROM qs ORDER BY n", "{10,8} {12,14} {400}"),
            ("SELECT n FROM qs WHERE 14 IN #", "10"),
        ] {
            client.simple(&format!(
                "DEALLOCATE ALL; PREPARE s (bigint) AS {}",
                sql.replace('#', &search)
            ))?;
            assert_eq!(value(&mut client, "EXECUTE s (2)")?, expected, "{role}: {sql}");
            let plan = value(&mut client, "EXPLAIN ANALYZE EXECUTE s (2)")?;
            ensure!(plan.contains("VectorScan"), "{role}: {sql}: {plan}");
        }
        let empty = format!(
            "(SELECT 1 / (n - 398) FROM p {join} WHERE b > 2 * n ORDER BY e <-> v LIMIT 1)"
        );
        assert_eq!(value(&mut client, &format!("SELECT s.* FROM qs, LATERAL {empty} s"))?, "0 0");
    }
    Ok(())
}

#[test]
fn locking_searches_use_the_index_and_lock_only_their_rows() -> Result<()> {
    let cluster = ClusterServer::start(2, 2)?;
    let (mut one, mut other) = (cluster.connect(1)?, cluster.connect(2)?);
    one.simple(POINTS)?;
    let search = "SELECT id FROM p ORDER BY e <-> '[0,0]' LIMIT 2 FOR UPDATE";
    let skipping = format!("{search} SKIP LOCKED");
    let claim = format!("UPDATE p SET b = 0 WHERE id IN ({skipping})");
    for sql in [search, &skipping, &claim] {
        let plan = value(&mut one, &format!("EXPLAIN {sql}"))?;
        ensure!(plan.contains("VectorScan"), "{plan}");
    }
    one.simple("BEGIN")?;
    ensure!(value(&mut one, search)? == "1 2");
    ensure!(value(&mut other, &skipping)? == "3 4");
    let refused = other.simple(&format!("{search} NOWAIT"));
    ensure!(refused.is_err_and(|it| it.code() == Some("55P03")));
    one.simple("SELECT FROM p WHERE id <= 60 AND id <> 4 FOR UPDATE")?;
    other.simple(&format!("BEGIN; {claim}"))?;
    ensure!(value(&mut other, "SELECT id FROM p WHERE b = 0 ORDER BY id")? == "4 61");
    ensure!(
        value(&mut one, "SELECT count(*) FROM (SELECT FROM p FOR UPDATE SKIP LOCKED) s")? == "398"
    );
    ensure!(value(&mut other, &skipping.replace("LIMIT 2", "LIMIT 3"))? == "4 61");
    Ok(())
}

#[test]
fn search_that_sorts_is_explained_and_listed() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut client = server.connect()?;
    let listed = "SELECT count(*) FROM cortex.problems WHERE kind = 'vector_search_sorted'";
    let search = "SELECT id FROM p WHERE b < 9 ORDER BY e <-> '[0,0]' LIMIT";
    for sql in [
        format!("{search} 10"),
        format!("{search} 10 FOR SHARE"),
        format!("{search} 2").replace("<->", "<#>"),
        "SELECT FROM p ORDER BY 1 - (e <=> '[1,1]') DESC LIMIT 2".to_owned(),
        format!("{search} 2").replace("FROM p", "FROM (TABLE p UNION ALL TABLE p) s"),
        format!("{search} 2").replace("FROM p", "FROM (SELECT *, count(*) OVER () FROM p) s"),
        format!("{search} 2").replace("id", "count(*) OVER ()"),
        format!("SELECT FROM ({search}) s LIMIT 2").replace("LIMIT)", ")"),
        format!("({search} 2) UNION ALL SELECT e <-> '[0,0]' FROM p ORDER BY 1 LIMIT 2"),
        format!("SELECT count(*) OVER () FROM p ORDER BY e <-> ({search} 1) LIMIT 2")
            .replace("SELECT id", "SELECT e"),
        "SELECT 1 UNION ALL SELECT e <-> '[0,0]' FROM p ORDER BY 1 LIMIT 2".to_owned(),
        format!("{search} 2 FOR UPDATE").replace("FROM p", "FROM (SELECT * FROM p) s"),
        format!("{search} 2").replace("FROM p", "FROM (SELECT e, b, id FROM p FOR UPDATE) s"),
        "SELECT FROM (SELECT e <-> '[0,0]' AS d FROM p FOR SHARE) s ORDER BY d LIMIT 2".to_owned(),
        format!("SELECT FROM ({search} 2) s FOR UPDATE"),
        format!("WITH d AS (DELETE FROM p WHERE id = 9) SELECT FROM ({search} 2) s FOR UPDATE"),
        format!("{search} 2 FOR UPDATE").replace("id", "random()"),
        format!("{search} 2").replace("FROM p", "FROM (TABLE p OFFSET 0) s"),
        format!("{search} 2").replace("FROM p", "FROM (TABLE p LIMIT 5000) s"),
        "SELECT FROM p ORDER BY (e <-> '[0,0]')::real LIMIT 2".to_owned(),
        "SELECT FROM p ORDER BY round(e <-> '[0,0]') LIMIT 2".to_owned(),
        "SELECT FROM p ORDER BY coalesce(e <-> '[0,0]', 0) LIMIT 2".to_owned(),
        "SELECT FROM p ORDER BY 1 / (1 + (e <-> '[0,0]')) DESC LIMIT 2".to_owned(),
        "SELECT FROM p ORDER BY b + (e <-> '[0,0]') LIMIT 2".to_owned(),
        "SELECT FROM p ORDER BY e::sparsevec <-> '{}/2' LIMIT 2".to_owned(),
        "SELECT FROM p ORDER BY binary_quantize(e) <~> B'10' LIMIT 2".to_owned(),
        "SELECT FROM p ORDER BY e <-> '[0,0]' DESC LIMIT 2".to_owned(),
        "SELECT b FROM p GROUP BY b ORDER BY min(e <-> '[0,0]') LIMIT 2".to_owned(),
        "SELECT FROM (SELECT min(e <-> '[0,0]') AS d FROM p GROUP BY b) s ORDER BY d LIMIT 2"
            .to_owned(),
        format!(
            "SELECT count(*) OVER () FROM p WHERE b IN ({search} 2) ORDER BY e <-> '[0,0]' LIMIT 2"
        ),
        format!(
            "SELECT FROM (TABLE p UNION ALL TABLE p) u JOIN ({search} 2) s ON s.id = b ORDER BY e <-> '[0,0]' LIMIT 2"
        ),
        format!("SELECT FROM ({search} 2 FOR UPDATE) s FULL JOIN (VALUES (1)) v (id) USING (id)"),
    ] {
        client.simple(&format!("DROP TABLE IF EXISTS p; {POINTS}"))?;
        client.simple(&format!("{search} 2; {search} 2 FOR UPDATE"))?;
        ensure!(value(&mut client, listed)? == "0");
        client.simple(&sql)?;
        ensure!(value(&mut client, listed)? == "1", "{sql}");
        let plan = value(&mut client, &format!("EXPLAIN ANALYZE {sql}"))?;
        ensure!(plan.contains("all matching rows are sorted"), "{plan}");
    }
    client.simple(&format!("DROP TABLE p; {POINTS}"))?;
    for reranked in [
        format!("p WHERE id IN ({search} 5)"),
        format!("p WHERE id = ANY (ARRAY({search} 5))"),
        format!("p JOIN ({search} 5) s USING (id)"),
        "(TABLE p LIMIT 5) s".to_owned(),
        format!("p WHERE EXISTS (SELECT FROM ({search} 5) s WHERE s.id = p.id)"),
    ] {
        let sql = format!("SELECT count(*) OVER () FROM {reranked} ORDER BY e <-> '[9,0]' LIMIT 2");
        ensure!(value(&mut client, &sql)? == "5 5");
        ensure!(value(&mut client, listed)? == "0", "{sql}");
    }
    for (offset, sorts) in [("", false), ("OFFSET 1", true)] {
        let plan = value(
            &mut client,
            &format!("EXPLAIN DECLARE c CURSOR FOR {search} 3 {offset} FOR UPDATE"),
        )?;
        ensure!(plan.contains("are sorted") == sorts, "{plan}");
    }
    client.simple(&format!("BEGIN; DECLARE c CURSOR FOR {search} 3 FOR UPDATE"))?;
    ensure!(value(&mut client, "FETCH 2 FROM c")? == "1 2");
    ensure!(value(&mut client, "DELETE FROM p WHERE CURRENT OF c RETURNING id")? == "2");
    ensure!(value(&mut client, listed)? == "0");
    // A sort replaces a row that the transaction deletes before its fetch.
    client.simple("DELETE FROM p WHERE id = 3")?;
    ensure!(value(&mut client, "FETCH ALL c")? == "4");
    ensure!(value(&mut client, listed)? == "1");
    Ok(())
}

#[test]
fn search_that_scans_a_shard_is_listed() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut client = server.connect()?;
    let listed = "SELECT kind FROM cortex.problems WHERE kind LIKE 'vector%' GROUP BY 1";
    let search = "SELECT id FROM p ORDER BY e <-> '[0,0]' LIMIT 1";
    client.simple(POINTS)?;
    // In a transaction, CREATE INDEX does not wait for the build.
    await_value(
        &mut client,
        "SELECT state FROM cortex.indexes WHERE index_name = 'p_e_idx'",
        "ready",
    )?;
    ensure!(value(&mut client, search)? == "1" && value(&mut client, listed)?.is_empty());
    client.simple(
        "BEGIN; INSERT INTO p SELECT n, n, ARRAY[n, 9] FROM generate_series(401, 3400) n",
    )?;
    let plan = value(&mut client, &format!("EXPLAIN ANALYZE {search}"))?;
    ensure!(plan.contains("strategy=all rows"), "{plan}");
    client.simple("ROLLBACK")?;
    ensure!(value(&mut client, listed)? == "vector_search_scanned");
    Ok(())
}

#[test]
fn search_in_a_branch_runs_only_for_the_rows_that_take_it() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut client = server.connect()?;
    client.simple(POINTS)?;
    client.simple(
        "CREATE TABLE q (k int, v vector); INSERT INTO q VALUES (1, '[4,0]'), (2, '[1]')",
    )?;
    for from in ["p", "p JOIN p o ON o.id = p.b AND o.b > 1", "(TABLE p OFFSET 0) p"] {
        let search = format!("(SELECT p.id FROM {from} ORDER BY p.e <-> v LIMIT 1)");
        for (item, expected) in [
            ("CASE k WHEN 1 THEN # ELSE 0 END", "2 0"),
            ("CASE WHEN k = 1 THEN ARRAY# ELSE '{}' END", "{2} {}"),
            ("coalesce(nullif(k, 1), #)", "2 2"),
            ("CASE WHEN k = 1 AND random() < 2 THEN # ELSE 0 END", "2 0"),
            ("k = 2 OR 3 IN #", "f t"),
            ("(SELECT CASE WHEN k = 1 THEN # ELSE 0 END)", "2 0"),
            ("(SELECT sum(CASE WHEN k = 1 THEN # ELSE x.b END) FROM p x WHERE x.b < 3)", "4 3"),
            ("(SELECT count(*) FROM p x WHERE k = 2 OR x.id IN #)", "1 400"),
        ] {
            let sql = format!("SELECT {item} FROM q ORDER BY k").replace('#', &search);
            let rows = value(&mut client, &sql);
            ensure!(rows.as_ref().is_ok_and(|it| it == expected), "{sql}: {rows:?}");
        }
        for condition in [
            "k IN (SELECT b FROM p WHERE id < 2)",
            "k NOT IN (SELECT b FROM p WHERE id = 2)",
            "EXISTS (SELECT FROM p WHERE b = k AND id < 2)",
        ] {
            let sql = format!("SELECT id FROM q, LATERAL {search} s WHERE {condition}");
            let rows = value(&mut client, &sql);
            ensure!(rows.as_ref().is_ok_and(|it| it == "2"), "{sql}: {rows:?}");
        }
        for on in ["x.id = CASE WHEN k = 1 THEN # END", "CASE WHEN k = 1 THEN x.id = # END"] {
            let sql = format!("SELECT count(*), sum(x.id) FROM q LEFT JOIN p x ON {on}");
            let rows = value(&mut client, &sql.replace('#', &search));
            ensure!(rows.as_ref().is_ok_and(|it| it == "2 2"), "{from}: {sql}: {rows:?}");
        }
    }
    client.simple(
        "CREATE FUNCTION f(int) RETURNS int STABLE LANGUAGE sql
         AS 'SELECT 6 / (2 - $1) FROM p LIMIT 1'",
    )?;
    let joined = "SELECT sum(id) FROM q LEFT JOIN p
        ON id = CASE WHEN k = 1 THEN (SELECT f(k) FROM p WHERE id = 2) END";
    ensure!(value(&mut client, joined)? == "6");
    let beside = "SELECT sum(id) FROM q LEFT JOIN p ON id = 2 - k AND b < (SELECT 6 / (2 - k))";
    ensure!(value(&mut client, beside)? == "1");
    Ok(())
}

#[test]
fn search_of_a_materialized_query_is_exact() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut client = server.connect()?;
    client.simple(POINTS)?;
    let first = "ORDER BY c.e <-> '[0,0]' LIMIT 2";
    for (sql, uses_index) in [
        (format!("(SELECT * FROM p) SELECT id FROM c {first}"), false),
        (format!("(SELECT * FROM p) SELECT id FROM (SELECT * FROM c) c {first}"), false),
        (format!("(SELECT * FROM p) SELECT c.id FROM c JOIN p ON p.id = c.b {first}"), false),
        (format!("(SELECT * FROM p c {first}) SELECT id FROM c {first}"), true),
        (
            format!(
                "(SELECT id FROM p c {first}) SELECT c.id FROM c m JOIN p c USING (id) GROUP BY c.id {first}"
            ),
            true,
        ),
        (
            "(SELECT e FROM p WHERE id = 1) SELECT id FROM p, c ORDER BY c.e <-> p.e LIMIT 2"
                .to_owned(),
            true,
        ),
    ] {
        let sql = format!("WITH c AS MATERIALIZED {sql}");
        let plan = value(&mut client, &format!("EXPLAIN {sql}"))?;
        ensure!(
            plan.contains("Vector") == uses_index && !plan.contains("are sorted"),
            "{sql}: {plan}"
        );
        ensure!(value(&mut client, &sql)? == "1 2", "{sql}");
    }
    Ok(())
}
