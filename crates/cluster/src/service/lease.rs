//! The lease check that precedes and follows the answers of the meta service.
//!
//! The service answers from memory. A leader that was frozen or cut off would otherwise grant
//! locks that its successor has granted, too.

use std::{sync::Arc, time::Duration};

use cortex_shard_api::{cluster::ClusterError, ids::Term, replica::ReplicaRole};

use super::{MetaService, MetaSession};
use crate::advisory::Advisory;

impl MetaService {
    /// Returns the advisory locks with the term in which this service grants them.
    pub(crate) fn lock_table(&self) -> Option<(Term, Arc<Advisory>)> {
        Some((self.state.lock().own_replica.as_ref()?.term, self.advisory.clone()))
    }

    /// Fails unless the meta shard has its lease, in the term in which this service was opened.
    pub(crate) async fn check_lease(&self) -> Result<(), ClusterError> {
        let term = self.state.lock().own_replica.as_ref().map(|own_replica| own_replica.term);
        // An embedded service has no replicas.
        let Some(term) = term else { return Ok(()) };
        if self.meta.confirm_lead(Duration::ZERO).await.is_ok()
            && let Ok(status) = self.meta.replica_status().await
            && status.role != ReplicaRole::Follower
            && status.term == term
            && !*self.advisory.is_closed.borrow()
        {
            return Ok(());
        }
        Err(ClusterError::Unavailable { reason: "its leader has lost the lease".to_owned() })
    }
}

impl MetaSession {
    /// Runs a request between two lease checks. The second one covers requests that wait.
    pub(crate) async fn under_lease<T>(
        &self,
        request: impl Future<Output = Result<T, ClusterError>>,
    ) -> Result<T, ClusterError> {
        self.service.check_lease().await?;
        let answer = request.await;
        self.service.check_lease().await?;
        answer
    }
}
