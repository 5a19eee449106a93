//! Large objects beside other sessions and roles, and through the function call protocol.

use std::path::Path;

use anyhow::{Result, ensure};
use cortex_sql_tests::{
    Client, ClusterServer, CortexServer,
    client::Target,
    patience::await_value,
    postgres::Postgres,
    slt::{self, Protocol},
};

use crate::{
    locks::value,
    matrix::{cortex_case, postgres_case},
};

pub(crate) fn code(client: &mut Client, sql: &str) -> String {
    client.simple(sql).err().and_then(|it| it.code().map(str::to_owned)).unwrap_or_default()
}

/// Large objects belong to no schema, so this file needs a database of its own.
#[test]
fn functions_answer_as_in_postgres() -> Result<()> {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/large_objects.slt");
    let cluster = ClusterServer::start(3, 1)?;
    let case = cortex_case(&cluster.target(1)?, Protocol::Extended, &["sharded"]);
    assert_eq!(slt::run_file(&file, &case)?.failures, []);
    let Some(postgres) = Postgres::find()? else { return Ok(()) };
    let database = format!("cortex_large_objects_{}", std::process::id());
    postgres.connect()?.simple(&format!("CREATE DATABASE {database}"))?;
    let target = Target { database, ..postgres.target.clone() };
    assert_eq!(slt::run_file(&file, &postgres_case(&target))?.failures, []);
    postgres.connect()?.simple(&format!("DROP DATABASE {} WITH (FORCE)", target.database))?;
    Ok(())
}

#[test]
fn only_owners_and_grantees_reach_a_large_object() -> Result<()> {
    let server = CortexServer::start(2)?;
    let (mut admin, mut user) = (server.connect()?, server.connect()?);
    admin.simple(
        "CREATE ROLE ann NOSUPERUSER; CREATE ROLE bob NOSUPERUSER;
         GRANT pg_write_all_data TO bob;
         ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO PUBLIC, bob;
         ALTER DEFAULT PRIVILEGES GRANT ALL ON SCHEMAS TO bob;
         CREATE PUBLICATION everything FOR ALL TABLES",
    )?;
    user.simple("SET ROLE ann; SELECT lo_from_bytea(7, 'secret'); SET ROLE bob")?;
    ensure!(value(&mut admin, "SELECT count(*) FROM pg_publication_tables")? == "0");
    for sql in [
        "SELECT lo_get(7)",
        "SELECT lo_open(7, 262144)",
        "SELECT lo_put(7, 0, 'x')",
        "SELECT lo_unlink(7)",
        "SELECT * FROM pg_largeobject",
        "DELETE FROM pg_largeobject",
        "SELECT * FROM pg_toast.large_object_pages",
        "UPDATE pg_toast.large_objects SET readers = NULL",
        "ALTER LARGE OBJECT 7 OWNER TO bob",
        "GRANT ALL ON LARGE OBJECT 7 TO bob",
    ] {
        ensure!(code(&mut user, sql) == "42501", "{sql}");
        ensure!(value(&mut user, "SELECT current_user")? == "bob", "{sql}");
    }
    admin.simple("GRANT SELECT ON LARGE OBJECT 7 TO bob")?;
    let listed = "SELECT concat(lomowner::regrole, lomacl) FROM pg_largeobject_metadata";
    ensure!(value(&mut user, listed)? == "ann{ann=rw/ann,bob=r/ann}");
    ensure!(value(&mut user, "SELECT encode(lo_get(7), 'escape')")? == "secret");
    ensure!(code(&mut user, "SELECT lo_open(7, 131072)") == "42501");
    ensure!(code(&mut admin, "SET TRANSACTION READ ONLY; SELECT lo_unlink(7)") == "25006");
    ensure!(code(&mut admin, "DROP ROLE ann") == "2BP01");
    admin.simple("REASSIGN OWNED BY ann TO bob; DROP ROLE ann")?;
    ensure!(value(&mut user, listed)? == "bob{bob=rw/bob}");
    admin.simple("DROP OWNED BY bob")?;
    ensure!(value(&mut admin, "SELECT count(*) FROM pg_largeobject")? == "0");
    Ok(())
}

#[test]
fn gateways_share_large_objects_and_never_mix_two_versions() -> Result<()> {
    let cluster = ClusterServer::start(3, 2)?;
    let (mut first, mut second) = (cluster.connect(1)?, cluster.connect(2)?);
    // The second creator of the tables waits for the first.
    first.simple("BEGIN; SELECT lo_from_bytea(1, 'old old')")?;
    second.send_query("SELECT lo_from_bytea(2, 'other')")?;
    await_value(
        &mut cluster.connect(1)?,
        "SELECT count(*) > 0 FROM pg_locks WHERE NOT granted",
        "t",
    )?;
    first.simple("COMMIT")?;
    second.answer()?;
    let read = "SELECT encode(loread(0, 3), 'escape')";
    for (level, expected) in [("REPEATABLE READ", ""), ("READ COMMITTED", "40001")] {
        first.simple("SELECT lo_put(1, 0, 'old old')")?;
        second.simple(&format!("BEGIN ISOLATION LEVEL {level}; SELECT lo_open(1, 262144)"))?;
        ensure!(value(&mut second, read)? == "old");
        first.simple("SELECT lo_put(1, 0, 'new new')")?;
        match expected {
            "" => ensure!(value(&mut second, read)? == " ol"),
            _ => ensure!(code(&mut second, read) == expected),
        }
        second.simple("ROLLBACK")?;
    }
    // Two writers of one page keep each other's bytes.
    first.simple("BEGIN; SELECT lo_put(2, 0, 'A')")?;
    second.send_query("SELECT lo_put(2, 6, 'B')")?;
    await_value(&mut cluster.connect(1)?, "SELECT count(*) > 0 FROM cortex.lock_waits", "t")?;
    first.simple("COMMIT")?;
    second.answer()?;
    for table in ["large_objects", "large_object_pages"] {
        first.simple(&format!("ALTER TABLE pg_toast.{table} SET (shard_by = 'hash(id)')"))?;
    }
    ensure!(value(&mut second, "SELECT encode(lo_get(2), 'escape')")? == r"Ather\000B");
    Ok(())
}
