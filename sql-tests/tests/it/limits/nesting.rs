//! Statements that would never finish if each level of nesting doubled the work.

use anyhow::{Result, ensure};
use cortex_sql_tests::CortexServer;

const N_LEVELS: usize = 40;

const SETUP: &str = "
    CREATE TABLE t (id int PRIMARY KEY) WITH (shard_by = 'hash(id)');
    INSERT INTO t VALUES (1), (2), (3);
    CREATE FUNCTION same(n int) RETURNS int LANGUAGE plpgsql AS $$ BEGIN RETURN n; END $$;
    CREATE FUNCTION abs(bool) RETURNS bool RETURN true";

/// Each query has a place for the next one at `{inner}`, and returns 1. `{own}` names its table, and
/// `{outer}` that of the query around it.
const QUERIES: [&str; 9] = [
    "SELECT * FROM same(({inner}))",
    "SELECT * FROM abs(({inner}))",
    "SELECT abs(({inner}))",
    "SELECT (ARRAY({inner}))[1]",
    "SELECT max(id) FROM t WHERE id = ({inner})",
    "SELECT id FROM t WHERE id IN ({inner})",
    "SELECT id FROM t WHERE id = 1 AND id >= ALL ({inner})",
    "SELECT id FROM t WHERE id = 1 AND id + 1 NOT IN ({inner})",
    "SELECT id FROM t {own} WHERE {own}.id = {outer}.id AND EXISTS ({inner})",
];

#[test]
fn deeply_nested_subqueries_finish() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut client = server.connect()?;
    client.simple(SETUP)?;
    for query in QUERIES {
        let rows = client.simple(&nested(query, "SELECT 1", N_LEVELS))?.text();
        ensure!(rows == [[Some("1".to_owned())]], "{query}: {rows:?}");
    }
    Ok(())
}

/// The fastest plans of these queries copy their parts at each level.
#[test]
fn nested_comparisons_stop_copying_their_plans() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut client = server.connect()?;
    client.simple(SETUP)?;
    for (query, n_levels) in [
        ("SELECT id FROM t {own} WHERE id = {outer}.id AND id >= ANY ({inner})", 7),
        ("SELECT id FROM t WHERE id = 7 OR id IN ({inner})", 12),
    ] {
        let sql = nested(query, "SELECT id FROM t WHERE id = top.id", n_levels);
        let rows = client.simple(&sql)?.text();
        ensure!(rows == [[Some("1".to_owned())]], "{query}: {rows:?}");
    }
    Ok(())
}

/// The plan without copies cannot compute such a limit.
#[test]
fn large_subquery_takes_its_limit_from_the_outer_row() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut client = server.connect()?;
    client.simple(SETUP)?;
    let union = ["SELECT id FROM t"; 40].join(" UNION ALL ");
    let sql = format!(
        "SELECT count(*) FROM ({union}) o,
            LATERAL (SELECT * FROM ({union}) i WHERE i.id <= o.id ORDER BY id LIMIT o.id) s"
    );
    let rows = client.simple(&sql)?.text();
    ensure!(rows == [[Some("240".to_owned())]], "{rows:?}");
    Ok(())
}

/// Returns a statement with `n_levels` of `query` around `innermost`. Its own table is `top`.
fn nested(query: &str, innermost: &str, n_levels: usize) -> String {
    let name = |level| if level == n_levels { "top".to_owned() } else { format!("t{level}") };
    let nest = |inner: String, level: usize| {
        let query = query.replace("{own}", &name(level)).replace("{outer}", &name(level + 1));
        query.replace("{inner}", &inner)
    };
    format!("SELECT ({}) FROM t top WHERE id = 1", (0..n_levels).fold(innermost.to_owned(), nest))
}
