//! Repeats the source's revocations from PUBLIC on objects that the target already has: the
//! database, schemas, and built-in functions, catalogs and languages.

use anyhow::Result;
use tokio_postgres::Client;

use super::REVOCATION;
use crate::{error::server, postgres::dump::Object, say, sql::literal};

/// The kind, SQL name, name for `has_*_privilege`, and privilege of what PUBLIC lacks. Built-in
/// objects are listed only if PUBLIC had the privilege after their installation.
const REVOKED: &str = "
    SELECT 'DATABASE', quote_ident($1), $1, p FROM unnest('{CONNECT,TEMPORARY}'::text[]) p
    WHERE NOT has_database_privilege('public', current_database(), p)
    UNION ALL
    SELECT 'SCHEMA', quote_ident(nspname), nspname::text, p
    FROM pg_namespace, unnest('{USAGE,CREATE}'::text[]) p
    WHERE nspname !~ '^pg_t' AND NOT has_schema_privilege('public', oid, p)
    UNION ALL
    SELECT 'LANGUAGE', quote_ident(lanname), lanname::text, 'USAGE' FROM pg_language
    WHERE lanpltrusted AND NOT has_language_privilege('public', oid, 'USAGE')
    UNION ALL
    SELECT 'FUNCTION', oid::regprocedure::text, oid::regprocedure::text, 'EXECUTE' FROM pg_proc p
    WHERE NOT has_function_privilege('public', oid, 'EXECUTE')
        AND NOT EXISTS (SELECT FROM pg_init_privs WHERE classoid = p.tableoid AND objoid = p.oid)
        AND (pronamespace = 'pg_catalog'::regnamespace OR oid IN
            (SELECT objid FROM pg_depend WHERE classid = 'pg_proc'::regclass AND deptype = 'e'))
    UNION ALL
    SELECT 'TABLE', c.oid::regclass::text, c.oid::regclass::text, 'SELECT'
    FROM pg_class c JOIN pg_init_privs ON classoid = c.tableoid AND objoid = c.oid AND objsubid = 0
    WHERE NOT has_table_privilege('public', c.oid, 'SELECT') AND (0, 'SELECT') IN
        (SELECT grantee, privilege_type FROM aclexplode(nullif(initprivs, '{}')))";

pub async fn revocations(source: &Client, target: &Client, database: &str) -> Result<Vec<Object>> {
    let mut objects = Vec::new();
    for row in source.query(REVOKED, &[&database]).await.map_err(server)? {
        let [kind, name, argument, privilege]: [&str; 4] =
            [row.try_get(0)?, row.try_get(1)?, row.try_get(2)?, row.try_get(3)?];
        let test = format!("has_{kind}_privilege('public', {}, '{privilege}')", literal(argument));
        let is_undefined = |code: &str| ["3F000", "42704", "42883", "42P01"].contains(&code);
        let is_open = match target.query_one(&format!("SELECT {test}"), &[]).await {
            Err(error) if error.code().is_some_and(|it| is_undefined(it.code())) => {
                // The copy has not yet created the extension of a function outside pg_catalog.
                kind == "FUNCTION" && name.contains('.')
            }
            row => row.map_err(server)?.try_get(0)?,
        };
        if !is_open {
            continue;
        }
        let what = format!("{privilege} ON {kind} {name}");
        say!(
            "Note: PUBLIC lacks {what} in the source. The copy revokes it, \
             unless it is refused below."
        );
        // REVOKE only warns a role that is not the owner.
        let check = format!(
            "BEGIN IF {test} THEN RAISE insufficient_privilege \
             USING MESSAGE = 'PUBLIC keeps the privilege'; END IF; END"
        );
        let sql = format!("REVOKE {what} FROM PUBLIC; DO {}", literal(&check));
        let protects_copy =
            matches!((kind, privilege), ("DATABASE", "CONNECT") | ("SCHEMA", "USAGE"));
        objects.push(Object::new(if protects_copy { REVOCATION } else { "REVOKE" }, &what, sql));
    }
    Ok(objects)
}
