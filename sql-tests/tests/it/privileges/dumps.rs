//! Tests that privileges and policies survive a restart, and a dump in both directions.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{client::Target, postgres::bin_dir};

use super::{Pair, statements};

const GRANTS: &str = "
    CREATE ROLE ann LOGIN CREATEDB CONNECTION LIMIT 2 IN ROLE tenant
    ALTER TABLE plain OWNER TO ann
    GRANT UPDATE (body) ON notes TO ann WITH GRANT OPTION
    REVOKE TRUNCATE ON docs FROM tenant
    GRANT CREATE ON SCHEMA public TO ann
    ALTER TABLE docs FORCE ROW LEVEL SECURITY
    ALTER DEFAULT PRIVILEGES FOR ROLE ann GRANT SELECT ON TABLES TO tenant";

const STATE: &str = "
    SELECT relname, relowner::regrole::text, relacl::text, relrowsecurity, relforcerowsecurity, reloptions::text FROM pg_class WHERE relnamespace = 'public'::regnamespace AND relkind IN ('r', 'v')
    SELECT attname, attacl::text FROM pg_attribute WHERE attrelid = 'notes'::regclass AND attnum > 0
    SELECT rolname, rolsuper, rolcreatedb, rolconnlimit, pg_has_role(oid, 'tenant', 'usage') FROM pg_roles
    SELECT unnest(defaclacl)::text FROM pg_default_acl
    SELECT tablename, policyname, permissive, cmd FROM pg_policies
    SELECT has_schema_privilege('ann', 'public', 'create')
    SET app.tenant = 1
    SET ROLE ann
    SELECT * FROM notes";

fn client_program(name: &str, target: &Target) -> Result<Command> {
    let mut command = Command::new(bin_dir().context("PostgreSQL is not installed")?.join(name));
    command.args(["-h", &target.host, "-p", &target.port.to_string(), "-U", &target.user]);
    command.env("PGCONNECT_TIMEOUT", "30").env("PGOPTIONS", "-c statement_timeout=60s");
    Ok(command)
}

fn copy_cluster(from: &Target, to: &Target) -> Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    let dump = client_program("pg_dumpall", from)?.arg("--exclude-database=template1").output()?;
    ensure!(dump.status.success(), "{}", String::from_utf8_lossy(&dump.stderr));
    // The role exists on every server.
    std::fs::write(&file, String::from_utf8(dump.stdout)?.replace("CREATE ROLE postgres;", ""))?;
    let restore = client_program("psql", to)?
        .args(["-X", "-v", "ON_ERROR_STOP=1", "-f"])
        .arg(file.path())
        .output()?;
    ensure!(restore.status.success(), "{}", String::from_utf8_lossy(&restore.stderr));
    Ok(())
}

#[test]
fn pg_dumpall_carries_privileges_in_both_directions() -> Result<()> {
    for is_export in [true, false] {
        let Some(mut pair) = Pair::start()? else { return Ok(()) };
        let source = if is_export { &mut pair.ours } else { &mut pair.theirs };
        for sql in statements(include_str!("policy_schema.sql")).chain(statements(GRANTS)) {
            source.simple(sql)?;
        }
        match is_export {
            true => copy_cluster(&pair.server.target, &pair.postgres.target)?,
            false => copy_cluster(&pair.postgres.target, &pair.server.target)?,
        }
        pair.server.kill()?;
        pair.server.restart()?;
        pair.ours = pair.server.connect()?;
        statements(STATE).try_for_each(|sql| pair.compare(sql, "after the dump"))?;
        pair.finish()?;
    }
    Ok(())
}

#[test]
fn createuser_and_createdb_give_a_role_its_own_database() -> Result<()> {
    let Some(pair) = Pair::start()? else { return Ok(()) };
    let app = Target {
        user: "app".to_owned(),
        database: "shop".to_owned(),
        ..pair.server.target.clone()
    };
    for (program, target, arguments) in [
        ("createuser", &pair.server.target, ["--createdb", "app"]),
        ("createdb", &app, ["--echo", "shop"]),
    ] {
        let output = client_program(program, target)?.args(arguments).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
    cortex_sql_tests::Client::connect(&app)?.simple("CREATE TABLE t (id int)")?;
    let refused = pair.server.connect()?.simple("DROP ROLE app").err();
    assert_eq!(refused.as_ref().and_then(|it| it.code()), Some("2BP01"));
    Ok(())
}
