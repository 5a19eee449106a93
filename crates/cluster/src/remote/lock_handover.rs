//! The request with which a new meta leader fetches the advisory locks of its predecessor
//! (docs/adr/0044).

use std::{sync::Arc, time::Duration};

use cortex_shard_api::{cluster::Identity, ids::Term};
use cortex_shard_rpc::{ClientConfig, Service, ServiceClient};
use parking_lot::Mutex;

use super::ANSWER_WAIT;
use crate::{
    MetaService,
    advisory::{Advisory, handover::Handover},
    metas::next_epoch,
};

const SERVICE: &str = "cortexdb.LockHandover";

/// Longest delay of a shutdown. A successor of the previous release never sends the request.
const SUCCESSOR_WAIT: Duration = Duration::from_secs(2);

/// The lock table of a meta process's last term as leader.
#[derive(Debug)]
pub struct LockHandover {
    cluster: Identity,
    config: ClientConfig,
    last: Mutex<Option<(Term, Arc<Advisory>)>>,
}

impl LockHandover {
    pub fn new(cluster: Identity, config: ClientConfig) -> Arc<LockHandover> {
        Arc::new(LockHandover { cluster, config, last: Mutex::default() })
    }

    /// Returns the service that answers the successor.
    pub fn serve(self: Arc<LockHandover>) -> Service {
        Service::new(SERVICE).unary("take", move |(cluster, next): (Identity, Term)| {
            // A leader of a term in between may have granted other locks.
            let is_successor = |term: Term| next.0 == term.0 + 1 || next == next_epoch(term);
            let last = self.last.lock();
            let last = last.as_ref().filter(|it| cluster == self.cluster && is_successor(it.0));
            std::future::ready(last.and_then(|it| it.1.hand_over()))
        })
    }

    /// Asks the meta processes at `addresses` for the locks of a new service, in the background.
    pub fn fetch(&self, service: &MetaService, addresses: Vec<String>) {
        let Some((term, locks)) = service.lock_table() else { return };
        let previous = self.last.lock().replace((term, locks.clone()));
        // A service that is opened again succeeds itself.
        if previous.is_some_and(|it| it.0 == term) {
            return;
        }
        for address in addresses {
            let Ok(peer) = ServiceClient::new(&address, &self.config) else { continue };
            let (request, locks) = ((self.cluster, term), locks.clone());
            tokio::spawn(async move {
                match peer
                    .unary::<_, Option<Handover>>(SERVICE, "take", &request, ANSWER_WAIT)
                    .await
                {
                    Ok(Some(handover)) => {
                        tracing::info!(
                            address,
                            "received the advisory locks of the previous leader"
                        );
                        locks.inherit(handover);
                    }
                    Ok(None) => {}
                    Err(error) => {
                        tracing::debug!(address, %error, "could not fetch advisory locks")
                    }
                }
            });
        }
    }

    /// Waits briefly until the next leader has requested the locks.
    pub async fn await_successor(&self) {
        let closed = self.last.lock().as_ref().map(|it| it.1.is_closed.subscribe());
        if let Some(mut closed) = closed {
            let _ = tokio::time::timeout(SUCCESSOR_WAIT, closed.wait_for(|it| *it)).await;
        }
    }
}
