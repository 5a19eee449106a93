//! Forwards signals and their answers between gateways, which have no port for each other.

use std::{collections::HashMap, time::Duration};

use cortex_shard_api::{
    backend::{BackendSignal, QueuedSignal, SignalAnswer, prefix_of, process_prefix},
    cluster::{ClusterError, MemberState, Role},
};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::MetaSession;

/// How long the gateway of a session has to answer.
const ANSWER_WAIT: Duration = Duration::from_secs(3);

/// Signals in flight. Any client can send cancel requests without a password.
const PENDING_MAX: usize = 4096;

#[derive(Debug, Default)]
pub(super) struct Signals {
    pending: Mutex<HashMap<u64, Pending>>,
    added: Notify,
}

#[derive(Debug)]
struct Pending {
    signal: BackendSignal,
    is_taken: bool,
    answer: oneshot::Sender<SignalAnswer>,
}

/// Removes a signal whose sender has stopped waiting.
struct Withdraw<'a>(&'a Signals, u64);

impl Drop for Withdraw<'_> {
    fn drop(&mut self) {
        self.0.pending.lock().remove(&self.1);
    }
}

impl MetaSession {
    /// Returns true if a gateway with this prefix is running.
    pub(super) fn has_gateway_with(&self, prefix: i32) -> bool {
        self.service.state.lock().members.iter().any(|((role, id), known)| {
            *role == Role::Gateway
                && process_prefix(*id) == prefix
                && known.shown() != MemberState::Down
        })
    }

    pub(super) async fn forward(
        &self,
        signal: BackendSignal,
    ) -> Result<SignalAnswer, ClusterError> {
        if !self.has_gateway_with(prefix_of(signal.process_id)) {
            return Ok(None);
        }
        let unavailable = |reason: &str| ClusterError::Unavailable { reason: reason.to_owned() };
        let (signals, id) = (&self.service.signals, rand::random());
        if signals.pending.lock().len() >= PENDING_MAX {
            return Err(unavailable("too many signals are in flight"));
        }
        let (answer, answered) = oneshot::channel();
        signals.pending.lock().insert(id, Pending { signal, is_taken: false, answer });
        let _withdraw = Withdraw(signals, id);
        signals.added.notify_waiters();
        let found = tokio::time::timeout(ANSWER_WAIT, answered).await.ok().and_then(Result::ok);
        found.ok_or_else(|| unavailable("the gateway of the session does not answer"))
    }

    pub(super) async fn next_signals(
        &self,
        answers: Vec<(u64, SignalAnswer)>,
        wait: Duration,
    ) -> Vec<QueuedSignal> {
        let signals = &self.service.signals;
        for (id, answer) in answers {
            if let Some(pending) = signals.pending.lock().remove(&id) {
                // The sender may have stopped waiting.
                let _ = pending.answer.send(answer);
            }
        }
        let prefix = self.service.state.lock().members.iter().find_map(|((role, id), known)| {
            (*role == Role::Gateway && known.sessions.contains(&self.id))
                .then(|| process_prefix(*id))
        });
        let take = || -> Vec<QueuedSignal> {
            let mut pending = signals.pending.lock();
            let own = pending
                .iter_mut()
                .filter(|(_, it)| !it.is_taken && Some(prefix_of(it.signal.process_id)) == prefix);
            let taken = own.map(|(id, pending)| {
                pending.is_taken = true;
                (*id, pending.signal)
            });
            taken.collect()
        };
        let next = async {
            loop {
                let added = signals.added.notified();
                match take() {
                    taken if taken.is_empty() => added.await,
                    taken => return taken,
                }
            }
        };
        tokio::time::timeout(wait, next).await.unwrap_or_default()
    }
}
