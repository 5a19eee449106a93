//! Searches in GIN indexes must find the rows that a full scan finds.

use std::time::Duration;

use anyhow::{Result, ensure};
use cortex_sql_tests::{
    Client, CortexServer,
    patience::{await_value, insist},
    postgres::Postgres,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use crate::{
    clients::is_installed,
    dump::{dump, restore},
};

const COLUMNS: &str = "(tenant int, id int, body text, tags varchar(20)[], numbers numeric[], facts jsonb, pairs hstore,
    span numrange, days datemultirange, path ltree, PRIMARY KEY (tenant, id))";
const INDEXES: [&str; 8] = [
    "gin (to_tsvector('english', body))",
    "gin (body gin_trgm_ops)",
    "gist (span)",
    "gin (tags, tenant, numbers)",
    "gist (days)",
    "gin (facts)",
    "gist (path)",
    "gin (pairs) WHERE id > 0",
];
const WORDS: [&str; 12] =
    ["cat", "cats", "catalog", "dog", "Dogma", "the", "rat", "größe", "a1", "x-ray", "mat", "sat"];

/// Conditions that an index must serve. Each `W` becomes a word, and each `N` a number.
const CONDITIONS: [&str; 31] = [
    "span && numrange(N.N, 6)",
    "span @> -N.N",
    "span <@ '[-N.9,N.9]'",
    "span -|- numrange(N.N, NULL, '()')",
    "days @> '202N-03-01'::date",
    "path <@ 'a.N'",
    "path @> 'a.N.N.x'",
    "path ~ 'a.N.*{1}'",
    "to_tsvector('english', body) @@ plainto_tsquery('english', 'W W')",
    "to_tsvector('english', body) @@ websearch_to_tsquery('\"dog W\" or rat -W')",
    "'ca:* & !W' @@ to_tsvector('english', body) AND tenant = N",
    "body LIKE '%cat W%'",
    "body ILIKE 'dog_a%W'",
    "body % 'W W W'",
    "'W' <% body",
    "tags @> '{W,W}'",
    "tags && '{W,W}'",
    "tags @> '{W}' OR numbers @> '{N.00}'",
    "'{N}' <@ numbers AND tenant = N",
    "tenant = N::int8 AND tags && '{W,W}'",
    "facts @> '{\"n\": N}'",
    "facts @> '{\"list\": [{\"w\": \"W\"}]}'",
    "facts @> '{\"W\": {}}'",
    "facts ? 'W'",
    "facts ?| '{W,W}'",
    "facts ?& '{n,W}'",
    "facts @@ '$.n == N || $.list.w == \"W\"'",
    "facts @? '$.list[*] ? (@.w == \"W\")'",
    "pairs @> 'W=>N' AND id > 0",
    "pairs ? 'W' AND id > 0",
    "pairs ?| '{W,W}' AND id > 0",
];

/// Replaces each `W` and `N` that is not part of a keyword.
fn filled(template: &str, random: &mut StdRng) -> String {
    let parts = template.split_inclusive(|c: char| !c.is_ascii_uppercase()).map(|part| match part
        .as_bytes()
    {
        [b'W', rest @ ..] if rest.len() <= 1 => {
            WORDS[random.random_range(0..WORDS.len())].to_owned() + &part[1..]
        }
        [b'N', rest @ ..] if rest.len() <= 1 => random.random_range(0..6).to_string() + &part[1..],
        _ => part.to_owned(),
    });
    parts.collect()
}

/// Runs random writes on the table with indexes and on the one without.
fn write(client: &mut Client, random: &mut StdRng, n_statements: usize) -> Result<()> {
    for _ in 0..n_statements {
        let (id, kind) = (random.random_range(-5..60), random.random_range(0..10));
        let sql = filled(
            &match kind {
                0 => "DELETE FROM @t WHERE tags @> '{W}' AND tenant = N".to_owned(),
                1 => "UPDATE @t SET body = body || ' W', facts = facts - 'W' WHERE facts ? 'W'"
                    .to_owned(),
                2 => format!(
                    "UPDATE @t SET id = id + 100, tags = NULL WHERE id = {id} AND tenant = N AND id + 100 NOT IN (SELECT id FROM @t)"
                ),
                _ => format!(
                    r#"INSERT INTO @t VALUES (N, {id}, 'W W W', '{{W,W,NULL}}', '{{N.0,N}}',
                   '{{"n": N.0, "W": {{}}, "list": [{{"w": "W"}}, {{"w": "W"}}]}}', 'W=>N',
                   numrange(-N.N, N.N, '[]'), '{{(,2020-01-1N), [202N-02-01,2026-01-1N)}}', 'a.N.N')
                   ON CONFLICT (tenant, id) DO UPDATE SET body = excluded.body, pairs = excluded.pairs, span = excluded.span"#
                ),
            },
            random,
        );
        let both = ["indexed", "plain"].map(|table| sql.replace("@t", table)).join("; ");
        // The end of a move fails the transactions that have written the table.
        insist(client, &both, Duration::from_secs(30))?;
    }
    Ok(())
}

fn compare(client: &mut Client, random: &mut StdRng) -> Result<()> {
    let mut n_found = 0;
    for condition in CONDITIONS.map(|it| filled(it, random)) {
        let executor = ["off", "always"][random.random_range(0..2)];
        client.simple(&format!("SET cortex.row_executor = {executor}"))?;
        let query =
            |table| format!("SELECT tenant, id FROM {table} WHERE {condition} ORDER BY 1, 2");
        let (found, expected) =
            (client.simple(&query("indexed"))?.text(), client.simple(&query("plain"))?.text());
        ensure!(found == expected, "{condition}: {found:?} instead of {expected:?}");
        let plan = format!("{:?}", client.simple(&format!("EXPLAIN {}", query("indexed")))?.text());
        ensure!(plan.contains("index gin_"), "{condition}: {plan}");
        n_found += usize::from(!found.is_empty());
    }
    ensure!(n_found > CONDITIONS.len() / 2, "only {n_found} conditions have found rows");
    Ok(())
}

#[test]
fn searches_equal_full_scans_under_writes_moves_and_kills() -> Result<()> {
    let (mut server, random) = (CortexServer::start(3)?, &mut StdRng::seed_from_u64(1));
    let mut client = server.connect()?;
    client.simple("CREATE EXTENSION btree_gin; CREATE EXTENSION ltree")?;
    client.simple(&format!("CREATE TABLE indexed {COLUMNS} WITH (shard_by = 'hash(tenant)'); CREATE TABLE plain {COLUMNS}"))?;
    for (number, keys) in INDEXES.iter().enumerate() {
        write(&mut client, random, 40)?;
        let how = if number % 2 == 0 { "CONCURRENTLY" } else { "" };
        client.simple(&format!("CREATE INDEX {how} gin_{number} ON indexed USING {keys}"))?;
    }
    for end in ["ROLLBACK", "COMMIT"] {
        client.simple("BEGIN")?;
        write(&mut client, random, 40)?;
        compare(&mut client, random)?;
        client.simple(end)?;
    }
    client.simple("SELECT cortex.move_slots('indexed', 1, 2, wait => false)")?;
    write(&mut client, random, 40)?;
    compare(&mut client, random)?;
    server.kill()?;
    server.restart()?;
    let mut client = server.connect()?;
    await_value(&mut client, "SELECT count(*) FROM cortex.slots WHERE shard_id = 1", "0")?;
    compare(&mut client, random)?;
    client.simple("ALTER TABLE indexed SET (shard_by = 'reference')")?;
    compare(&mut client, random)
}

/// Conditions, each with whether the index alone answers it.
const EXACTNESS: [(&str, bool); 15] = [
    ("words @@ 'a1'", true),
    ("words @@ '(a1 & b2) | c3'", true),
    ("tags @> '{1,2}' OR words @@ 'c0'", true),
    ("tags && '{3,4}' AND 'b1' @@ words", true),
    ("words @@ 'a1:A'", false),
    ("words @@ 'b1 <-> a1 | c1'", false),
    ("words @@ 'a1 & !b1'", false),
    ("words @@ 'c1 | !b1'", false),
    ("words @@ 'a:* & b1'", false),
    ("words @@ 'a0&b0&c0 | a1&b1&c1 | a0&b2&c2 | a1&b0&c3'", false),
    ("words @@ 'c1' OR (words @@ 'b1' AND n < 50)", false),
    ("words @@ 'a1' AND length(words) = 4", false),
    ("tags @> '{1,NULL}' OR words @@ 'c1'", false),
    ("tags @> '{}'", false),
    ("tags @> '{}' AND words @@ 'a1'", false),
];

#[test]
fn only_exact_searches_skip_the_check_of_the_rows() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut client = server.connect()?;
    client.simple(
        "CREATE TABLE plain (name text, scaled numeric, n int, words tsvector, tags int[], PRIMARY KEY (name, scaled));
         INSERT INTO plain SELECT repeat('k', g % 30), g * 1.50, g,
             format('a%s:1%s b%s:2 c%s:3 c%s:4', g % 2, left('A', g % 7), g % 3, g % 5, g % 4)::tsvector,
             CASE WHEN g % 11 > 0 THEN ARRAY[g % 3, g % 5, NULL] END FROM generate_series(1, 300) g;
         CREATE TABLE indexed (LIKE plain INCLUDING ALL) WITH (shard_by = 'hash(name)');
         INSERT INTO indexed SELECT * FROM plain; CREATE INDEX ON indexed USING gin (words, tags)",
    )?;
    let queries = [
        "SELECT count(*), max(name) FROM @t WHERE @c",
        "SELECT scaled FROM @t WHERE @c ORDER BY 1",
        "SELECT words, tags FROM @t WHERE (@c) AND n > 100 ORDER BY n",
        "SELECT n FROM @t WHERE @c ORDER BY n FOR UPDATE",
        "SELECT m, count(name) FROM (SELECT n AS m FROM plain WHERE name = 'k') p LEFT JOIN @t ON n < m AND (@c) GROUP BY 1 ORDER BY 1",
    ];
    for (condition, is_exact) in EXACTNESS {
        for executor in ["always", "off"] {
            client.simple(&format!("SET cortex.row_executor = {executor}"))?;
            for sql in queries.map(|it| it.replace("@c", condition)) {
                let found = client.simple(&sql.replace("@t", "indexed"))?.text();
                let expected = client.simple(&sql.replace("@t", "plain"))?.text();
                ensure!(found == expected && !found.is_empty(), "{executor}, {sql}: {found:?}");
            }
        }
        let plan = client.simple(&format!("EXPLAIN SELECT n FROM indexed WHERE {condition}"))?;
        let plan = format!("{:?}", plan.text());
        ensure!(plan.contains("Filter") != is_exact, "{condition}: {plan}");
    }
    Ok(())
}

/// Above 2,048 keys and an eighth of the table, the shard scans the table.
#[test]
fn exact_search_for_a_common_term_returns_only_its_rows() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    client.simple(
        "CREATE TABLE t (id int PRIMARY KEY, n int, tags int[]);
         INSERT INTO t SELECT g, g, ARRAY[g % 4] FROM generate_series(1, 3200) g;
         CREATE INDEX ON t USING gin (tags)",
    )?;
    client.simple("SET cortex.row_executor = off")?;
    client.simple("BEGIN; DELETE FROM t WHERE id = 5; INSERT INTO t VALUES (0, 7, '{3}')")?;
    for range in ["true", "id BETWEEN 10 AND 3100"] {
        let query = format!("SELECT count(*), sum(n) FROM t WHERE {range}");
        let found = client.simple(&format!("{query} AND tags && '{{1,2,3}}'"))?.text();
        let expected = client.simple(&format!("{query} AND n % 4 > 0"))?.text();
        ensure!(found == expected, "{range}: {found:?}");
    }
    Ok(())
}

#[test]
fn cast_to_a_type_with_another_equality_finds_all_rows() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    client.simple(
        r#"CREATE EXTENSION citext; CREATE TABLE t (a text[], b varchar[], c citext[]);
           INSERT INTO t VALUES ('{a}', '{a}', '{a}'), ('{A}', '{"a "}', '{A}');
           CREATE INDEX ON t USING gin (a, b, (c::text[])); SET cortex.row_executor = off"#,
    )?;
    for key in ["a::citext[]", "b::bpchar[]", "c"] {
        let found = client.simple(&format!("SELECT 1 FROM t WHERE {key} && '{{a}}'"))?.text();
        ensure!(found.len() == 2, "{key}: {found:?}");
    }
    Ok(())
}

#[test]
fn an_index_filters_a_vector_search_and_serves_parameters() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut client = server.connect()?;
    client.simple(
        "CREATE TABLE t (id int PRIMARY KEY, words tsvector, e vector(2)) WITH (shard_by = 'hash(id)');
         INSERT INTO t SELECT g, ('all w' || g % 100 || ' ' || repeat('x', 130) || g)::tsvector, ARRAY[g, 0] FROM generate_series(1, 6000) g;
         CREATE INDEX by_words ON t USING gin (words); CREATE INDEX ON t USING hnsw (e vector_l2_ops)",
    )?;
    let nearest =
        client.simple("SELECT id FROM t WHERE words @@ 'w7' ORDER BY e <-> '[190,0]' LIMIT 2")?;
    ensure!(nearest.text().concat() == ["207", "107"].map(|it| Some(it.to_owned())));
    let long = "x".repeat(130);
    for (query, count) in [
        ("all", "6000"),
        ("all & w7", "60"),
        ("w1:* & !w1", "600"),
        (&format!("{long}77"), "1"),
        (&format!("{long}599:*"), "11"),
    ] {
        for sql in [
            "SELECT count(*) FROM t WHERE words @@ $1",
            "SELECT count(*) FROM t WHERE words @@ to_tsquery('simple', $1)",
        ] {
            let found = client.extended(sql, &[Some(query.to_owned())], false)?.text();
            ensure!(found == [[Some(count.to_owned())]], "{sql} with {query}: {found:?}");
        }
    }
    Ok(())
}

#[test]
fn indexes_and_search_values_are_dumped_in_both_directions() -> Result<()> {
    let Some(postgres) = Postgres::find()?.filter(|_| is_installed("pg_dump")) else {
        return Ok(());
    };
    let (server, copy) = (CortexServer::start(2)?, CortexServer::start(2)?);
    let mut client = server.connect()?;
    client.simple(&format!(
        "CREATE EXTENSION pg_trgm; CREATE EXTENSION hstore; CREATE EXTENSION unaccent; CREATE EXTENSION btree_gin; CREATE EXTENSION ltree;
         CREATE TABLE t {COLUMNS};
         CREATE VIEW similar_rows AS SELECT unaccent(body) FROM t WHERE body % 'a' AND body @@ 'a';
         CREATE TABLE s (v tsvector, q tsquery, p jsonpath); INSERT INTO s VALUES ('a:1B b', 'a:*A <2> !b | c', '$.a + 1')"
    ))?;
    for keys in INDEXES {
        client.simple(&format!("CREATE INDEX ON t USING {keys}"))?;
    }
    let database = format!("cortex_gin_{}", std::process::id());
    postgres.connect()?.simple(&format!("CREATE DATABASE {database}"))?;
    let theirs = cortex_sql_tests::client::Target { database, ..postgres.target.clone() };
    restore(&theirs, &dump(&server.target, &[])?)?;
    restore(&copy.target, &dump(&theirs, &[])?)?;
    for sql in ["SELECT indexdef FROM pg_indexes WHERE tablename = 't' ORDER BY 1", "TABLE s"] {
        let expected = Client::connect(&theirs)?.extended(sql, &[], true)?.rows;
        ensure!(copy.connect()?.extended(sql, &[], true)?.rows == expected, "{sql}");
    }
    postgres.connect()?.simple(&format!("DROP DATABASE {} WITH (FORCE)", theirs.database))?;
    Ok(())
}

#[test]
fn an_index_serves_joins_and_filters_of_cortexql() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut client = server.connect()?;
    for sql in [
        "CREATE KEYSPACE k",
        "INSERT INTO k (key, value) SELECT g, jsonb_build_object('a', jsonb_build_object('n', g % 500))
         FROM generate_series(1, 3000) g",
        "CREATE INDEX by_value ON k USING gin (value)",
    ] {
        client.simple(sql)?;
    }
    for (query, n_rows) in [
        ("IN k SCAN ALL | WHERE value.a.n == 7", 6),
        ("IN k SCAN ALL | WHERE value.a.n IN (7, 8) AND NOT value.a.n == 8 | LIMIT 10", 6),
        ("SELECT b.key FROM k a JOIN k b ON b.value @> a.value WHERE a.key = '7'", 6),
        ("SELECT key FROM k WHERE value ? 'a' ORDER BY key LIMIT 1200 OFFSET 1900", 1100),
    ] {
        ensure!(client.simple(query)?.rows.len() == n_rows, "{query}");
        let plan = format!("{:?}", client.simple(&format!("EXPLAIN {query}"))?.text());
        ensure!(plan.contains("index by_value"), "{query}: {plan}");
    }
    Ok(())
}
