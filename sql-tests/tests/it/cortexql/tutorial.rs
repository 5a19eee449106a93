//! Checks the output of the examples in `docs/cortexql.md` with psql, and runs its Python examples.

use anyhow::{Result, ensure};
use cortex_sql_tests::CortexServer;

use crate::{
    clients::{client, python_with},
    docs::{blocks, examples_run, page},
};

#[test]
fn the_tutorial_shows_what_psql_shows() -> Result<()> {
    examples_run("docs/cortexql.md")
}

#[test]
fn the_tutorials_programs_run() -> Result<()> {
    let text = page("docs/cortexql.md")?;
    let programs = blocks(&text, "python");
    ensure!(!programs.is_empty(), "no program");
    let Some(python) = python_with(&["psycopg"])? else { return Ok(()) };
    let server = CortexServer::start(4)?;
    for program in programs {
        let out = client(&python, &server.target).args(["-c", program]).output()?;
        ensure!(out.status.success(), "{program}\n{}", String::from_utf8_lossy(&out.stderr));
    }
    Ok(())
}
