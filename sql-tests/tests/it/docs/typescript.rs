//! Tests the packed TypeScript client and its tutorial. The steps are in
//! `clients/typescript/test/run.mjs`.

use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use cortex_sql_tests::{CortexServer, KillAtEnd};

use super::{path_of, wait_for_exit};
use crate::clients::is_installed;

#[test]
fn installed_client_runs_its_tutorial_and_tests() -> Result<()> {
    if !is_installed("node") || !is_installed("npm") {
        return Ok(());
    }
    let server = CortexServer::start(3)?;
    let child = Command::new("node")
        .arg(path_of("clients/typescript/test/run.mjs"))
        .arg(format!("http://{}", server.http_address()?))
        .stdin(Stdio::null())
        .spawn()?;
    let status = wait_for_exit(KillAtEnd(child))?;
    ensure!(status.success(), "run.mjs ended with {status}");
    Ok(())
}
