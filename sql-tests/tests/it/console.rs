//! Tests the web console in headless Chromium. The checks are in `clients/console.mjs`.

use std::process::Command;

use anyhow::{Result, ensure};
use cortex_sql_tests::CortexServer;

use crate::{
    clients::is_installed,
    kits::{Kit, script},
};

#[test]
#[ignore = "installs packages"]
fn console_works_in_chromium() -> Result<()> {
    if !is_installed("node") || !is_installed("chromium") {
        return Ok(());
    }
    let Some(modules) = Kit::Browser.install()? else { return Ok(()) };
    let server = CortexServer::start(4)?;
    let url = format!("http://{}", server.http_address()?);
    let mut node = Command::new("node");
    let output = node.arg(script("console.mjs")).arg(url).env("NODE_PATH", modules).output()?;
    print!("{}", String::from_utf8_lossy(&output.stdout));
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
