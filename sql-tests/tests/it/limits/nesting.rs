//! Statements that would never finish if each level of nesting doubled the work.

use anyhow::{Result, ensure};
use cortex_sql_tests::CortexServer;

const N_LEVELS: usize = 40;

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
    client.simple(
        "CREATE TABLE t (id int PRIMARY KEY) WITH (shard_by = 'hash(id)');
         INSERT INTO t VALUES (1), (2), (3);
         CREATE FUNCTION same(n int) RETURNS int LANGUAGE plpgsql AS $$ BEGIN RETURN n; END $$;
         CREATE FUNCTION abs(bool) RETURNS bool RETURN true",
    )?;
    for query in QUERIES {
        let nest = |inner: String, level: usize| {
            let (own, outer) = (format!("t{level}"), format!("t{}", level + 1));
            query.replace("{own}", &own).replace("{outer}", &outer).replace("{inner}", &inner)
        };
        let nested = (0..N_LEVELS).fold("SELECT 1".to_owned(), nest);
        let sql = format!("SELECT ({nested}) FROM t t{N_LEVELS} WHERE id = 1");
        let rows = client.simple(&sql)?.text();
        ensure!(rows == [[Some("1".to_owned())]], "{query}: {rows:?}");
    }
    Ok(())
}
