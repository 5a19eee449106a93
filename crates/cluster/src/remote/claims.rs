//! Keeps a meta process that has lost its disk from creating a second cluster.
//!
//! Such a process has only its address. The other meta processes *claim* that address while it
//! serves no replica, and the other members try to rejoin at it. The process listens for both.

use std::{future::ready, time::Duration};

use cortex_shard_api::cluster::{Identity, Join};
use cortex_shard_rpc::{CallError, ClientConfig, Service, ServiceClient};
use futures::stream;
use tokio::sync::watch;

use super::{Contacts, Opened, unavailable};

const SERVICE: &str = "cortexdb.Claim";

/// Several claims must fit into the wait of a new process, even if its host was unreachable.
const CLAIM_WAIT: Duration = Duration::from_millis(700);

/// Evidence that an address belongs to an existing cluster.
#[derive(Clone, Debug, Default)]
pub struct Claims {
    /// Contacts of a meta process.
    pub meta: Option<Contacts>,
    /// Cluster and address of a member that has tried to rejoin.
    pub member: Option<(Identity, String)>,
}

impl Claims {
    /// Returns the services of a process without a cluster, and the claims that they receive.
    pub fn listen() -> ([Service; 2], watch::Receiver<Claims>) {
        let (of_metas, claims) = watch::channel(Claims::default());
        let of_members = of_metas.clone();
        let claim = Service::new(SERVICE).unary("claim", move |contacts: Contacts| {
            of_metas.send_modify(|claims| claims.meta = Some(contacts));
            ready(())
        });
        let session = Service::new(super::SERVICE).streaming("session", move |join: Join| {
            if let Some(cluster) = join.cluster {
                of_members.send_modify(|claims| claims.member = Some((cluster, join.address)));
            }
            stream::iter([Opened::Err(unavailable("it is starting"))])
        });
        ([claim, session], claims)
    }

    /// Claims an address over a new connection. Fails unless a process listens for claims there.
    pub async fn send(
        address: &str,
        contacts: &Contacts,
        config: &ClientConfig,
    ) -> Result<(), CallError> {
        ServiceClient::new(address, config)?.unary(SERVICE, "claim", contacts, CLAIM_WAIT).await
    }
}
