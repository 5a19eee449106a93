//! Delivers cancel and terminate requests to a session of this gateway or of another one.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use cortex_planner::catalog::security::predefined;
use cortex_shard_api::{
    Oid,
    backend::{
        BackendSignal, SIGNALS_VERSION, SignalAnswer, SignalKind, prefix_of, process_prefix,
    },
    cluster::ClusterError,
};
use cortex_system_catalog::monitoring::waits;

use super::shared::Gateway;

/// Long-poll timeout of a request for signals at the meta process.
const POLL_WAIT: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

impl Gateway {
    pub(crate) fn process_prefix(&self) -> i32 {
        let cluster = self.store.cluster();
        // A process that is its own cluster has an empty address, and small IDs are easier to read.
        let is_alone = cluster.members().members.iter().all(|member| member.address.is_empty());
        if is_alone { 0 } else { process_prefix(cluster.number()) }
    }

    /// Signals a session. Returns false if the cluster has no such session.
    pub(crate) async fn signal(&self, signal: BackendSignal) -> Result<bool, ClusterError> {
        let cluster = self.store.cluster();
        if prefix_of(signal.process_id) == self.process_prefix()
            || cluster.members().version < SIGNALS_VERSION
        {
            return Ok(self.signal_own(signal).is_some());
        }
        Ok(cluster.meta().signal_backend(signal).await?.is_some())
    }

    /// Returns true if a role may cancel or terminate a session of this gateway.
    pub(crate) fn may_signal(&self, role: Oid, process_id: i32) -> bool {
        let catalog = self.catalog();
        let authority = catalog.authority(role);
        let session = self.activities.list().into_iter().find(|it| it.process_id == process_id);
        let user = session.and_then(|it| catalog.role_by_name(&it.user)).filter(|it| !it.superuser);
        authority.is_superuser
            || user.is_some_and(|it| {
                authority.acts_as(it.oid) || authority.acts_as(predefined::SIGNAL_BACKEND)
            })
    }

    fn signal_own(&self, BackendSignal { process_id, kind }: BackendSignal) -> SignalAnswer {
        let connections = self.connections()?;
        let is_found = match kind {
            SignalKind::Report => return waits::report(&self.monitoring),
            SignalKind::Probe => connections.exists(process_id),
            SignalKind::Cancel => connections.cancel(process_id),
            SignalKind::CancelWithKey(secret) => connections.cancel_with_key(process_id, secret),
            SignalKind::Terminate => connections.terminate(process_id),
            SignalKind::IsOpenTo(role) => self.may_signal(Oid(role), process_id),
        };
        is_found.then(Bytes::new)
    }

    /// Delivers the signals that other gateways send, until the future is dropped.
    pub async fn receive_signals(self: Arc<Self>) {
        let (cluster, mut answers) = (self.store.cluster(), Vec::new());
        loop {
            let taken = match cluster.members().version >= SIGNALS_VERSION {
                true => {
                    cluster.meta().take_signals(std::mem::take(&mut answers), POLL_WAIT).await.ok()
                }
                false => None,
            };
            match taken {
                Some(taken) => {
                    answers.extend(taken.into_iter().map(|(id, it)| (id, self.signal_own(it))));
                }
                None => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
    }
}
