//! Tests the setting that reports version 18.

use std::{path::PathBuf, process::Command};

use anyhow::{Result, ensure};
use cortex_sql_tests::{CortexServer, skip};

use crate::{clients::client, dump::restore, undrop::run};

const SCHEMA: &str = "CREATE TABLE t (id int PRIMARY KEY, name text NOT NULL, during int4range, EXCLUDE USING gist (during WITH &&))
    INSERT INTO t VALUES (1, 'a', '[1,2)')
    CREATE PUBLICATION p FOR TABLE t
    CREATE SEQUENCE s
    SELECT setval('s', 7) -> 7
    ALTER ROLE postgres SET cortex.postgres_version = 18";

#[test]
fn version_18_has_its_catalog_columns() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut before = server.connect()?;
    run(&mut before, SCHEMA)?;
    run(&mut before, "SELECT relallfrozen FROM pg_class -> 42703")?;
    run(
        &mut server.connect()?,
        "SELECT current_setting('server_version_num'), left(version(), 15) -> 180000 PostgreSQL 18.0
        SELECT relallfrozen FROM pg_class WHERE relname = 't' -> 0
        SELECT conname FROM pg_constraint k JOIN pg_class c ON c.oid = conrelid WHERE relname = 't' AND contype = 'n' AND conenforced ORDER BY 1 -> t_id_not_null, t_name_not_null
        SELECT count(*) FROM pg_subscription WHERE substream = 'p' -> 0
        SELECT last_value, is_called FROM pg_sequence, pg_get_sequence_data(seqrelid) -> 7 t
        SET ROLE pg_monitor
        SELECT last_value IS NULL FROM pg_get_sequence_data('s') -> t
        SET cortex.postgres_version = 15
        SELECT count(*) FROM pg_constraint WHERE contype = 'n' -> 0",
    )
}

#[test]
#[ignore = "needs PostgreSQL 18 in CORTEX_POSTGRES_18"]
fn clients_of_version_18_describe_and_dump_a_schema() -> Result<()> {
    let Some(prefix) = std::env::var_os("CORTEX_POSTGRES_18").map(PathBuf::from) else {
        return skip("CORTEX_POSTGRES_18 is not set");
    };
    let (server, copy) = (CortexServer::start(2)?, CortexServer::start(1)?);
    run(&mut server.connect()?, SCHEMA)?;
    let output = |command: &mut Command| {
        let output = command.output()?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success() && errors.is_empty(), "{command:?}: {errors}");
        Ok(output.stdout)
    };
    for command in [r"\d+ t", r"\l", r"\du", r"\dO", r"\dRp+", r"\dRs+"] {
        output(client(prefix.join("bin/psql"), &server.target).args(["-X", "-c", command]))?;
    }
    restore(&copy.target, &output(&mut client(prefix.join("bin/pg_dump"), &server.target))?)?;
    run(
        &mut copy.connect()?,
        "SELECT nextval('s') -> 8
        INSERT INTO t VALUES (2, NULL) -> 23502
        INSERT INTO t VALUES (2, 'b', '[0,5)') -> 23P01",
    )
}
