//! The meta service's side of the leases on reference copies (docs/adr/0049).
//!
//! Each answer to a gateway's poll for members grants a lease, and its next poll confirms the answer.

use std::{collections::BTreeMap, time::Instant};

use cortex_shard_api::cluster::Role;

use super::{MetaService, MetaSession, state::State};
use crate::copy_lease::LEASE;

/// The last poll of each gateway that may hold a lease.
#[derive(Debug, Default)]
pub(super) struct CopyLeases {
    /// `Members::copies_epoch`
    pub(super) epoch: u64,
    /// The time of the last answer, and the newest revision that the gateway has confirmed.
    polls: BTreeMap<u32, (Instant, u64)>,
}

impl State {
    /// Records a poll or its answer. Returns true if it confirms the epoch for the first time.
    pub(super) fn note_poll(&mut self, session: u64, known: u64) -> bool {
        let Some((&(Role::Gateway, gateway), _)) = self.of_session(session) else { return false };
        let CopyLeases { epoch, polls } = &mut self.copy_leases;
        polls.retain(|_, (answered, _)| answered.elapsed() < LEASE);
        let before = polls.get(&gateway).map_or(0, |it| it.1);
        polls.insert(gateway, (Instant::now(), before.max(known)));
        before < *epoch && *epoch <= known
    }
}

impl MetaSession {
    /// Begins a new epoch, and waits until no lease of an earlier one is in use.
    pub(super) async fn end_copy_leases(&self) {
        let service = &self.service;
        let mut changes = service.changes.subscribe();
        let epoch = {
            let mut state = service.state.lock();
            state.revision += 1;
            state.copy_leases.epoch = state.revision;
            state.revision
        };
        service.changed();
        let begun = Instant::now();
        loop {
            changes.mark_unchanged();
            let last_granted = {
                let state = service.state.lock();
                let unconfirmed = state.copy_leases.polls.values().filter(|it| it.1 < epoch);
                // An earlier leader may have granted leases until this one began.
                unconfirmed.map(|it| it.0.min(begun)).fold(service.since, Instant::max)
            };
            let left = LEASE.saturating_sub(last_granted.elapsed());
            if left.is_zero() {
                return;
            }
            MetaService::wait(&mut changes, left).await;
        }
    }
}
