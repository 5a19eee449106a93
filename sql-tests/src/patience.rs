//! Retry helpers that poll for a value, or repeat a write until it succeeds.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, bail, ensure};

use crate::client::{Client, ClientError};

/// Timeout of every wait, long enough for a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(50);

/// Retry interval of a write. It is short because callers measure the time to success.
const WRITE_POLL: Duration = Duration::from_millis(5);

/// Waits until a query returns the expected value.
pub fn await_value(client: &mut Client, sql: &str, expected: &str) -> Result<()> {
    let since = Instant::now();
    loop {
        let found = client.simple(sql).map(|reply| reply.text());
        if matches!(&found, Ok(rows) if *rows == [[Some(expected.to_owned())]]) {
            return Ok(());
        }
        ensure!(since.elapsed() < PATIENCE, "{sql}: {found:?}, not {expected}");
        thread::sleep(POLL);
    }
}

/// Retries a write for as long as it fails with an error caused by an unreachable leader.
pub fn insist(client: &mut Client, sql: &str, max: Duration) -> Result<()> {
    let since = Instant::now();
    loop {
        match client.simple(sql) {
            Ok(_) => return Ok(()),
            Err(ClientError::Db(error)) if since.elapsed() < max => {
                ensure!(["40001", "40003", "58000"].contains(&error.code.as_str()), "{error:?}");
                thread::sleep(WRITE_POLL);
            }
            Err(error) => bail!("after {:?}: {error}", since.elapsed()),
        }
    }
}
