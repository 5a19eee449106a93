//! `cortexdb init`: repeats one request to a node until the cluster is initialized.
//!
//! The nodes do the work (`node::formation`), so an interrupted command leaves nothing to undo.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use cortex_session_api::auth::scram_verifier;
use cortex_shard_rpc::{ServiceClient, client::refused};
use cortex_telemetry::say;

use super::{
    client_config,
    node::formation::{InitRequest, Progress, SERVICE, describe},
};
use crate::config::InitConfig;

const PAUSE: Duration = Duration::from_millis(200);

/// Covers the node's own requests to the other nodes, and an election.
const ANSWER_WAIT: Duration = Duration::from_secs(15);

/// Shorter waits are part of every initialization, and are not printed.
const QUIET_WAIT: Duration = Duration::from_secs(3);

pub async fn run(config: InitConfig) -> Result<()> {
    let InitConfig { connect, replicas, shards, wait, if_not_exists, tls, password } = config;
    let node = ServiceClient::new(&connect, &client_config(tls.as_ref()))?;
    let verifier = password.as_deref().map(scram_verifier);
    let mut request = InitRequest { replicas, shards, verifier, has_begun: false };
    let (mut since, mut printed) = (Instant::now(), String::new());
    loop {
        let progress = match node.unary(SERVICE, "init", &request, ANSWER_WAIT).await {
            Ok(progress) => progress,
            Err(error) => match refused(&connect, tls.as_ref()).await {
                Some(why) => Progress::Refused(format!("{connect}: {why}")),
                None => Progress::Waiting(describe(&error)),
            },
        };
        let line = match progress {
            Progress::Initialized(layout) if request.has_begun => {
                say(format_args!("the cluster is initialized: {layout}"));
                return Ok(());
            }
            Progress::Initialized(layout) if if_not_exists => {
                say(format_args!("the cluster is already initialized: {layout}"));
                return Ok(());
            }
            Progress::Initialized(layout) => bail!(
                "the cluster is already initialized: {layout}. To use new nodes, run SELECT \
                 cortex.rebalance_start()"
            ),
            Progress::Refused(cause) => bail!("could not initialize the cluster: {cause}"),
            Progress::Waiting(cause) if since.elapsed() >= wait => bail!(
                "could not initialize the cluster within {} s: {cause}. Start the nodes, and \
                 repeat this command",
                wait.as_secs()
            ),
            Progress::Waiting(cause) => {
                (since.elapsed() >= QUIET_WAIT).then(|| format!("waiting: {cause}"))
            }
            Progress::Copying { n_left } => {
                (request.has_begun, since) = (true, Instant::now());
                (n_left > 0).then(|| format!("replicas left to copy: {n_left}"))
            }
        };
        if let Some(line) = line.filter(|it| *it != printed) {
            say(&line);
            printed = line;
        }
        tokio::time::sleep(PAUSE).await;
    }
}
