//! `cargo xtask bench routines`: PL/pgSQL loops beside PostgreSQL, and inlined code beside the
//! statements that it replaces.

use std::path::Path;

use anyhow::Result;
use clap::{Args, value_parser};

use super::servers::Servers;
use crate::bench::{POSTGRES_AND_US, compare_cpu};

const LOOPS: &str = "
    CREATE TABLE counters (id int PRIMARY KEY, n bigint, updated_at timestamptz);
    INSERT INTO counters SELECT g, 0, now() FROM generate_series(1, 100000) g;
    ANALYZE counters;
    CREATE FUNCTION arithmetic(steps int) RETURNS bigint LANGUAGE plpgsql AS $$
    DECLARE total bigint := 0;
    BEGIN
        FOR i IN 1..steps LOOP
            IF i % 3 = 0 THEN total := total + i * 2; ELSE total := (total + i) % 1000003; END IF;
        END LOOP;
        RETURN total;
    END $$;
    CREATE FUNCTION statements(steps int) RETURNS bigint LANGUAGE plpgsql AS $$
    DECLARE seen bigint;
    BEGIN
        FOR i IN 1..steps LOOP
            SELECT n INTO seen FROM counters WHERE id = i;
            UPDATE counters SET n = seen + 1 WHERE id = i;
        END LOOP;
        RETURN seen;
    END $$";

const INLINED: [&str; 2] = [
    "CREATE TABLE plain (LIKE counters INCLUDING ALL); INSERT INTO plain TABLE counters;
     CREATE TABLE stamped (LIKE counters INCLUDING ALL); INSERT INTO stamped TABLE counters;
     CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql
         AS 'BEGIN NEW.updated_at := now(); RETURN NEW; END';
     CREATE TRIGGER stamp BEFORE UPDATE ON stamped FOR EACH ROW EXECUTE FUNCTION stamp();
     CREATE TABLE documents (id int PRIMARY KEY, embedding vector(64));
     INSERT INTO documents SELECT g, array_agg(random() - 0.5)
         FROM generate_series(1, 10000) g, generate_series(1, 64) d GROUP BY g;
     CREATE FUNCTION match_documents(query vector(64), threshold float8, match_count int)
     RETURNS TABLE (id int, similarity float8) LANGUAGE sql STABLE AS $$
         SELECT id, 1 - (embedding <=> query) FROM documents
         WHERE 1 - (embedding <=> query) > threshold ORDER BY embedding <=> query LIMIT match_count
     $$",
    "CREATE INDEX ON documents USING hnsw (embedding vector_cosine_ops)",
];

const SEARCHES: [&str; 2] = [
    "SELECT id, 1 - (embedding <=> $1) FROM documents
     WHERE 1 - (embedding <=> $1) > 0.1 ORDER BY embedding <=> $1 LIMIT 10",
    "SELECT * FROM match_documents($1, 0.1, 10)",
];

const UPDATES: [&str; 2] =
    ["UPDATE plain SET n = n + 1 WHERE id = $1", "UPDATE stamped SET n = n + 1 WHERE id = $1"];

#[derive(Args)]
pub struct Plan {
    /// Alternating runs of each side
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..))]
    runs: u32,
}

pub fn run(bin: &Path, binary: &Path, plan: &Plan) -> Result<()> {
    let servers = Servers::start(bin, binary, 4, &[])?;
    let cortex = &servers.sides[1];
    servers.sides.iter().try_for_each(|side| side.execute(&[LOOPS]))?;
    cortex.execute(&INLINED)?;
    servers.wait_until_idle()?;
    for (function, n_steps) in [("arithmetic", 500_000), ("statements", 10_000)] {
        let (sql, values) = (format!("SELECT {function}($1)"), [n_steps.to_string()]);
        compare_cpu(
            &format!("step of a loop of {function}, against PostgreSQL"),
            POSTGRES_AND_US,
            plan.runs,
            |side| Ok(servers.sides[side].repeat(&sql, &values)? / f64::from(n_steps)),
        )?;
    }
    servers.wait_until_idle()?;
    let samples = cortex.connect()?.simple("SELECT id, embedding FROM documents LIMIT 200")?.text();
    let pairs = [
        ("updated_at trigger, against none", UPDATES),
        ("match_documents, against its query", SEARCHES),
    ];
    for (column, (what, statements)) in pairs.into_iter().enumerate() {
        let values: Vec<String> = samples.iter().filter_map(|row| row[column].clone()).collect();
        compare_cpu(what, ["plain", "inlined"], plan.runs, |side| {
            cortex.repeat(statements[side], &values)
        })?;
    }
    Ok(())
}
