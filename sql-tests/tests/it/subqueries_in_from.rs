//! Subqueries in FROM on the analytic path. The expected rows are those of PostgreSQL.

use anyhow::{Result, ensure};
use cortex_sql_tests::CortexServer;

use crate::{locking_cursors::TABLE, locks::value};

#[test]
fn volatile_subquery_keeps_an_order_that_it_does_not_show() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut own = server.connect()?;
    own.simple(&format!("{TABLE}; INSERT INTO t SELECT generate_series(7, 20000); ANALYZE t"))?;
    let found =
        value(&mut own, "SELECT n FROM (SELECT random(), id + 1 AS n FROM t ORDER BY -id) s")?;
    ensure!(found.split(' ').eq((2..=20_001).rev().map(|n| n.to_string())));
    Ok(())
}

#[test]
fn lateral_subquery_has_guarded_conditions_and_computed_offsets() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut own = server.connect()?;
    let next = "LATERAL (SELECT id n FROM t WHERE v >= a.v ORDER BY id LIMIT $1 OFFSET $2) s";
    own.simple(&format!("{TABLE}; SET cortex.row_executor = off"))?;
    for (sql, expected) in [
        ("n FROM t a, @ WHERE a.id = 1", "3"),
        ("n FROM t a, @ WHERE a.id = 1 FOR UPDATE OF s SKIP LOCKED", "3"),
        ("n FROM t a JOIN @ ON a.v <> 1 WHERE 4 / (a.v - 1) = 2", "5"),
        ("n FROM t a, @ WHERE a.v <> (SELECT 1) AND 4 / (a.v - 1) = 2", "5"),
        ("id FROM t LEFT JOIN (t a CROSS JOIN @) USING (id) WHERE a.v IS NULL ORDER BY 1", "5 6"),
    ] {
        own.simple(&format!(
            "DEALLOCATE ALL; PREPARE p(int, int) AS SELECT {}",
            sql.replace('@', next)
        ))?;
        ensure!(value(&mut own, "EXECUTE p(1, 2)")? == expected, "{sql}");
    }
    Ok(())
}
