//! Tests the default durations that other tests shorten with `CORTEX_LEASE_SECONDS`. The times are
//! lower limits, which a busy machine cannot break.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{
    ClusterServer,
    cluster::{ClusterOptions, Host, Node, free_port},
};

use crate::identity::{copy_directory, refused, text};

#[test]
fn lease_out_of_range_is_rejected() -> Result<()> {
    for seconds in [4, 11] {
        let started = ClusterServer::start_with_lease(0, 0, Duration::from_secs(seconds));
        let error = started.err().context("the meta process started")?;
        ensure!(error.to_string().contains("must be between 5 and 10"), "{error}");
    }
    Ok(())
}

#[test]
#[ignore = "waits for the default lease: part of .ci/nightly"]
fn default_lease_lasts_ten_seconds_despite_a_later_setting() -> Result<()> {
    let _alone = super::alone();
    let mut created = ClusterServer::start(1, 0)?;
    created.stop_all()?;
    let prefix = ["env", "CORTEX_LEASE_SECONDS=5"].map(String::from);
    // A lease runs from its last renewal, which can be the gateway's start.
    let since = Instant::now();
    let mut cluster = ClusterServer::start_with(ClusterOptions {
        directory: Some(created.directory().to_owned()),
        host: Box::new(move |_| Host { prefix: prefix.to_vec(), ..Host::loopback() }),
        ..ClusterOptions::new(1, 2)?
    })?;
    let mut holder = cluster.connect(1)?;
    holder.simple("SELECT pg_advisory_lock(1)")?;
    cluster.kill(Node::Gateway(1))?;
    cluster.connect(2)?.simple("SELECT pg_advisory_lock(1)")?;
    ensure!(since.elapsed() >= Duration::from_secs(10), "{:?}", since.elapsed());
    Ok(())
}

#[test]
#[ignore = "waits for the default grace period: part of .ci/nightly"]
fn copy_of_a_running_shard_is_rejected_after_eight_seconds() -> Result<()> {
    let _alone = super::alone();
    let cluster = ClusterServer::start(1, 0)?;
    let copy = cluster.directory().join("copy");
    copy_directory(&cluster.data_dir(Node::Shard(1)), &copy)?;
    let (listen, meta) = (format!("127.0.0.1:{}", free_port()?), cluster.address(Node::Meta)?);
    let since = Instant::now();
    let said =
        refused(&["shard", "--listen", &listen, "--data-dir", text(&copy)?, "--join", &meta])?;
    ensure!(said.contains("shard 1 is already running"), "{said}");
    ensure!(since.elapsed() >= Duration::from_secs(8), "{:?}", since.elapsed());
    Ok(())
}
