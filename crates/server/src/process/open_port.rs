//! Keeps a meta or shard process from opening its port to the network by accident.
//!
//! An open port is one that is not on loopback and requires no certificate. It gives every host
//! that reaches it all rows and password verifiers.

use std::net::SocketAddr;

use anyhow::{Result, bail};
use cortex_telemetry::say;

use super::control;
use crate::{
    config::NodeConfig,
    data_dir::{NodeDir, may_have_run_open},
};

const REMEDY: &str = "Create certificates with `cortexdb certs`, and give every process \
                      --cluster-ca, --cluster-cert and --cluster-key";

fn is_open(config: &NodeConfig, listen: SocketAddr) -> bool {
    config.tls.is_none() && !listen.ip().to_canonical().is_loopback()
}

/// Fails for an open port that the operator has not accepted. It writes nothing, so a refused
/// start leaves no data directory.
pub(super) fn check(config: &NodeConfig, listen: SocketAddr) -> Result<()> {
    if !is_open(config, listen) {
        return Ok(());
    }
    let risk = "any host that can reach the port can read and write everything";
    let reason = if control::is_insecure() {
        "--insecure is set"
    } else if may_have_run_open(&config.data_dir)? {
        "the data directory is from an earlier release or has run with --insecure"
    } else {
        bail!(
            "could not listen on {listen} without cluster certificates: {risk}. {REMEDY}. To \
             accept the risk instead, add --insecure"
        );
    };
    say(format_args!(
        "warning: no cluster certificates on {listen}: {risk}. The process starts because \
         {reason}. {REMEDY}"
    ));
    Ok(())
}

/// Records an open port in the data directory. Call it only after the start has succeeded.
pub(super) fn record(config: &NodeConfig, listen: SocketAddr, directory: &NodeDir) -> Result<()> {
    if is_open(config, listen) { directory.record_open_port() } else { Ok(()) }
}
