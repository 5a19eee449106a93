//! Damaged files of a server without replicas.

use std::{fs, path::Path};

use anyhow::{Result, ensure};
use cortex_sql_tests::{CortexServer, patience::await_value};

use crate::{
    backup::{done, program, refused},
    monitoring::table,
};

const ROWS: &str = "shard-1/state/keyspaces/1/tables/0";
const COUNT: &str = "SELECT count(*) FROM t WHERE v = md5(id::text)";

fn flip(path: &Path) -> Result<()> {
    let mut bytes = fs::read(path)?;
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    Ok(fs::write(path, bytes)?)
}

/// Returns a stopped server. The damaged table `t` shares its file with the table `other`.
fn damaged() -> Result<CortexServer> {
    let mut server = CortexServer::start(1)?;
    server.connect()?.simple(
        "CREATE TABLE other AS SELECT 7 AS n; CREATE TABLE t (id int PRIMARY KEY, v text UNIQUE); \
         INSERT INTO t SELECT n, md5(n::text) FROM generate_series(1, 1000) n",
    )?;
    server.stop()?;
    flip(&server.data_dir().join(ROWS))?;
    Ok(server)
}

#[test]
fn drop_and_truncate_remove_the_damage_of_a_table() -> Result<()> {
    for sql in ["DROP TABLE t", "TRUNCATE t"] {
        let mut server = damaged()?;
        server.restart()?;
        let mut client = server.connect()?;
        let error = client.simple(COUNT).expect_err("damage").to_string();
        ensure!(
            ["XX001", ROWS, "(table \"public.t\")"].iter().all(|it| error.contains(it)),
            "{error}"
        );
        client.simple(sql)?;
        await_value(
            &mut client,
            "SELECT count(*) FROM cortex.problems WHERE kind = 'damaged_file'",
            "0",
        )?;
        server.kill()?;
        done(program("check")?.arg(server.data_dir()))?;
        server.restart()?;
        assert_eq!(table(&mut server.connect()?, "TABLE other")?, "7");
    }
    Ok(())
}

#[test]
fn salvage_reports_the_lost_rows_and_keeps_the_original() -> Result<()> {
    let (server, new) = (damaged()?, tempfile::tempdir()?);
    let (from, to) = (server.data_dir(), new.path().join("data"));
    let before = program("check")?.arg(&from).output()?;
    ensure!(!before.status.success());
    refused(program("check")?.arg(&from).arg("--salvage").arg(from.join("new")), &["is inside"])?;
    let report = program("check")?.arg(&from).arg("--salvage").arg(&to).output()?;
    let report = String::from_utf8(report.stderr)?;
    let salvaged = CortexServer::open(new, 1)?;
    refused(program("check")?.arg(&to), &["in use"])?;
    let mut client = salvaged.connect()?;
    client.simple("CREATE TABLE u (LIKE t INCLUDING ALL); INSERT INTO u TABLE t")?;
    let n_rows: u32 = table(&mut client, COUNT)?.parse()?;
    for part in [
        &format!("{} of 1001 entries are lost", 1000 - n_rows),
        &format!("{n_rows} entries remain instead of 1000 (table \"public.t\")"),
        "older version",
    ] {
        ensure!(n_rows > 850 && report.contains(part), "{part}: {report}");
    }
    assert_eq!(program("check")?.arg(&from).output()?, before);
    let format = from.join("cortexdb.format");
    fs::write(&format, fs::read_to_string(&format)?.replace("shards = 1", "shards = 3"))?;
    refused(program("check")?.arg(&from), &["cortexdb.format", "does not match its checksum"])
}

#[test]
fn damaged_column_cache_and_vector_index_are_rebuilt() -> Result<()> {
    let mut server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    client.simple(
        "CREATE EXTENSION IF NOT EXISTS vector; CREATE TABLE t AS SELECT generate_series(1, 20000) n; \
         CREATE TABLE e AS SELECT n, ARRAY[n, 1]::vector(2) v FROM generate_series(1, 100) n",
    )?;
    client.simple("CREATE INDEX ON e USING hnsw (v vector_l2_ops)")?;
    let queries = ["SELECT sum(n) FROM t", "SELECT n FROM e ORDER BY v <-> '[50,1]' LIMIT 1"];
    queries.repeat(3).iter().try_for_each(|sql| table(&mut client, sql).map(drop))?;
    server.stop()?;
    for name in ["shard-1/columns", "shard-1/vectors"] {
        let flipped = fs::read_dir(server.data_dir().join(name))?.map(|it| flip(&it?.path()));
        ensure!(!flipped.collect::<Result<Vec<_>>>()?.is_empty(), "no file in {name}");
    }
    server.restart()?;
    for (sql, expected) in queries.iter().zip(["200010000", "50"]) {
        assert_eq!(table(&mut server.connect()?, sql)?, expected);
    }
    Ok(())
}
