//! `cargo xtask bench cortexql`: compares CortexQL commands with equivalent SQL, in alternating
//! pgbench runs on one server.
//!
//! Both share the execution path after the parser, so a ratio far from 1 indicates a problem.

use std::path::Path;

use anyhow::{Context, Result};
use cortex_sql_tests::{Client, CortexServer, pgbench::rate};

use crate::bench::{pgbench, ratio};

pub struct Plan {
    pub seconds: u32,
    pub runs: u32,
    pub clients: u32,
}

/// Six-digit keys on four shards. A four-digit prefix matches 100 keys.
const KEYS: &str = "
    CREATE KEYSPACE kv SPLIT AT ('325000', '550000', '775000');
    INSERT INTO kv (key, value)
        SELECT i::text, jsonb_build_object('name', 'n' || i, 'n', i) FROM generate_series(100000, 999999) i";

/// The compared scripts with their shared variables: first in SQL, then in CortexQL.
const PAIRS: &[(&str, &str, [&str; 2])] = &[
    (
        "GET",
        r"\set key random(100000, 999999)",
        ["SELECT value FROM kv WHERE key = :key", "GET :key"],
    ),
    (
        "PUT",
        r"\set key random(100000, 999999)",
        [
            "INSERT INTO kv (key, value) VALUES (:key, to_jsonb(:key::text)) \
             ON CONFLICT (key) DO UPDATE SET value = excluded.value",
            "PUT :key :key",
        ],
    ),
    (
        "SCAN PREFIX, 100 keys",
        "\\set low random(1000, 9998)\n\\set high :low + 1",
        [
            "SELECT key, value FROM kv WHERE key >= :low AND key < :high ORDER BY key",
            "SCAN PREFIX :low",
        ],
    ),
];

pub fn run(bin: &Path, binary: &Path, plan: &Plan) -> Result<()> {
    let server = CortexServer::start_binary(binary, 4)?;
    println!("900,000 keys over 4 shards");
    Client::connect(&server.target)?.simple(KEYS)?;
    let scripts = tempfile::tempdir()?;
    let (seconds, clients) = (plan.seconds.to_string(), plan.clients.to_string());
    for (name, variables, statements) in PAIRS {
        for protocol in ["extended", "prepared"] {
            let mut rates = [Vec::new(), Vec::new()];
            for _ in 0..plan.runs {
                for (i, statement) in statements.iter().enumerate() {
                    let script = scripts.path().join(format!("{i}.sql"));
                    std::fs::write(&script, format!("{variables}\n{statement};\n"))?;
                    let script = script.to_str().context("the path is not valid UTF-8")?;
                    let options =
                        ["-n", "-f", script, "-M", protocol, "-c", &clients, "-T", &seconds];
                    let said = pgbench(bin, &server.target, &options)?;
                    rates[i].push(rate(&said).with_context(|| format!("no rate in {said}"))?);
                }
            }
            let what = format!("{name}, {protocol} (transactions/s)");
            ratio(&what, ["SQL", "CortexQL"], &mut rates);
        }
    }
    Ok(())
}
