//! Decides whether a meta process with an empty directory and without `--join` creates a cluster.

use std::{sync::Arc, time::Duration};

use anyhow::{Result, bail};
use cortex_cluster::remote::Claims;
use cortex_shard_rpc::Server;
use cortex_telemetry::say;
use futures::future::join_all;
use tokio::time::{sleep, timeout};

use super::{MetaProcess, PAUSE};
use crate::process::client_config;

/// Listens for `wait`. Returns the addresses to join if a cluster claims this process's address.
pub(super) async fn await_claim(server: Server, wait: Duration) -> Result<Option<String>> {
    let (services, mut claims) = Claims::listen();
    let server = services.into_iter().fold(server, Server::add_service);
    let claimed = async { drop(timeout(wait, claims.wait_for(|it| it.meta.is_some())).await) };
    server.serve(claimed).await?;
    let Claims { meta, member } = claims.borrow().clone();
    match (meta, member) {
        (Some(contacts), _) => {
            say(format_args!(
                "the data directory is empty, but this address belongs to cluster {}: joining it \
                 as a new node. Run cortex.remove_replica(0, node) for the previous node",
                contacts.cluster
            ));
            Ok(Some(contacts.address))
        }
        (None, Some((cluster, address))) => bail!(
            "could not create a cluster: the process at {address} expects cluster {cluster} at \
             this address. Put the data directory back (is a volume not mounted?), or add --join \
             with another meta process. To create a cluster, stop the old processes first"
        ),
        (None, None) => Ok(None),
    }
}

impl MetaProcess {
    /// Claims the addresses of unreachable meta processes, until the future is dropped.
    pub(super) async fn claim_addresses(self: Arc<MetaProcess>) {
        let config = client_config(self.tls.as_ref());
        loop {
            sleep(PAUSE).await;
            let (contacts, peers) = (self.contacts(), self.peers.reachable());
            let mut claims = Vec::new();
            // The first meta process may return on an empty disk after its node was removed.
            for address in std::collections::BTreeSet::from_iter(
                contacts.metas.iter().chain(&self.join_addresses),
            ) {
                if *address != self.address && peers.iter().all(|it| it.address != *address) {
                    claims.push(Claims::send(address, &contacts, &config));
                }
            }
            // A claim fails while the process is down, which `cortex.problems` reports.
            join_all(claims).await;
        }
    }
}
