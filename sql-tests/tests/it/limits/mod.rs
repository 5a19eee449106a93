//! No statement can take the server down: cancellation, memory limits, spilling, and the controls
//! of the process.

#[cfg(target_os = "linux")]
mod budget;
mod controls;
mod interrupts;
mod memory;
mod nesting;
pub(crate) mod spilling;

use std::{
    io::{Read, Write},
    net::TcpStream,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use cortex_sql_tests::Client;

/// A LIKE that takes minutes.
pub(crate) const LONG_LIKE: &str = "repeat('a', 400000) LIKE '%' || repeat('_a', 100000) || 'b%'";

/// A generous limit for what a release build does in 200 ms: this is a debug build, and other
/// tests share the machine. Without the feature under test, the statements take minutes.
pub(crate) const PROMPTLY: Duration = Duration::from_secs(8);

pub(crate) fn value(client: &mut Client, sql: &str) -> Result<String> {
    let rows = client.simple(sql).with_context(|| sql.to_owned())?.text();
    let values = rows.first().with_context(|| format!("no row: {sql}"))?.iter();
    Ok(values.map(|it| it.as_deref().unwrap_or("NULL")).collect::<Vec<_>>().join(" "))
}

pub(crate) fn fails(client: &mut Client, sql: &str, code: &str) -> Result<()> {
    let shown = &sql[..sql.len().min(200)];
    match client.simple(sql) {
        Err(error) if error.code() == Some(code) => Ok(()),
        Err(error) => bail!("{shown}: expected {code}, got {error}"),
        Ok(_) => bail!("{shown}: expected {code}, but it succeeded"),
    }
}

pub(crate) fn eventually(what: &str, mut holds: impl FnMut() -> Result<bool>) -> Result<()> {
    let since = Instant::now();
    while !holds()? {
        ensure!(since.elapsed() < Duration::from_secs(30), "timed out waiting until {what}");
        thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

/// Returns the status code of a health check.
pub(crate) fn http_status(address: &str, path: &str) -> Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(Duration::from_secs(30)))?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    answer.split(' ').nth(1).map(str::to_owned).with_context(|| format!("{path}: {answer:?}"))
}

/// Waits until a process uses less than a tenth of a core.
#[cfg(target_os = "linux")]
pub(crate) fn await_idle(process_id: u32) -> Result<()> {
    let ticks = || -> Result<u64> {
        let stat = std::fs::read_to_string(format!("/proc/{process_id}/stat"))?;
        let fields = stat.rsplit(") ").next().context("a name")?.split(' ');
        fields.skip(11).take(2).map(|field| Ok(field.parse::<u64>()?)).sum()
    };
    eventually("the work has stopped", || {
        let before = ticks()?;
        thread::sleep(Duration::from_millis(500));
        Ok(ticks()? - before < 5)
    })
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn await_idle(_process_id: u32) -> Result<()> {
    Ok(())
}
