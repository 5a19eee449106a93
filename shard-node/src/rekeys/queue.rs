//! The meta shard's queue of rekeys and pauses. Neighbors of the same kind run together, so neither
//! kind can starve the other.

use std::{collections::BTreeMap, time::Duration};

use cortex_shard_api::rekeys::{LEASE, QueueAnswer, QueueRequest, RENEWAL_INTERVAL, Ticket};
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, timeout, timeout_at},
};

/// The entry that stands for the rekeys of earlier leaders, and holds back the horizon.
const INHERITED: Ticket = Ticket(0);

/// The time in which gateways find a new leader, and renew their rekeys with it.
const TAKEOVER_TIME: Duration = RENEWAL_INTERVAL.saturating_mul(4);

#[derive(Default)]
pub(crate) struct RekeyQueue {
    /// True if a rekey can outlast the leader that has granted it.
    inherits_rekeys: bool,
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    tenure: Option<u64>,
    entries: BTreeMap<Ticket, Entry>,
    next: Ticket,
    /// Higher than the ticket of every rekey so far.
    after_rekeys: Ticket,
}

struct Entry {
    is_rekey: bool,
    /// `None` while the request waits.
    expires: Option<Instant>,
}

impl State {
    fn horizon(&self) -> Ticket {
        self.entries.iter().find(|it| it.1.is_rekey).map_or(self.after_rekeys, |it| *it.0)
    }

    fn raise(&mut self, known: Ticket) {
        self.after_rekeys = self.after_rekeys.max(known);
        self.next = self.next.max(known);
    }

    fn add_rekey(&mut self, ticket: Ticket, limit: Duration) {
        self.entries
            .insert(ticket, Entry { is_rekey: true, expires: Some(Instant::now() + limit) });
    }

    fn remove_expired(&mut self) {
        let now = Instant::now();
        self.entries.retain(|_, it| it.expires.is_none_or(|expires| expires > now));
    }
}

/// Removes the entry of a request that is canceled while it waits.
struct Waiting<'q>(&'q RekeyQueue, Ticket);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let Waiting(queue, ticket) = self;
        queue.state.lock().entries.retain(|it, entry| it != ticket || entry.expires.is_some());
        queue.changed.notify_waiters();
    }
}

impl RekeyQueue {
    pub(crate) fn new(inherits_rekeys: bool) -> RekeyQueue {
        RekeyQueue { inherits_rekeys, ..RekeyQueue::default() }
    }

    pub(crate) async fn serve(
        &self,
        tenure: u64,
        request: QueueRequest,
        known: Ticket,
    ) -> QueueAnswer {
        {
            let mut state = self.state.lock();
            state.raise(known);
            // The clock puts the tickets of a new leader after those that no caller has reported.
            if state.tenure.replace(tenure) != Some(tenure) {
                state.raise(Ticket(crate::now_micros().unsigned_abs()));
                if self.inherits_rekeys {
                    state.add_rekey(INHERITED, TAKEOVER_TIME);
                }
            }
            state.remove_expired();
        }
        let mut ticket = None;
        match request {
            QueueRequest::Rekey => ticket = Some(self.enter(true, LEASE).await),
            QueueRequest::Pause(limit) => ticket = Some(self.enter(false, limit.min(LEASE)).await),
            QueueRequest::Renew(ticket) => {
                let mut state = self.state.lock();
                if [ticket, INHERITED].iter().any(|it| state.entries.contains_key(it)) {
                    state.add_rekey(ticket, LEASE);
                }
            }
            QueueRequest::End(ticket) => {
                self.state.lock().entries.remove(&ticket);
                self.changed.notify_waiters();
            }
            QueueRequest::Watch(wait) => {
                // After a timeout, the answer repeats the caller's horizon.
                let _ = timeout(wait, self.until(|state| state.horizon() > known)).await;
            }
        }
        QueueAnswer { ticket, horizon: self.state.lock().horizon() }
    }

    async fn enter(&self, is_rekey: bool, limit: Duration) -> Ticket {
        let ticket = {
            let mut state = self.state.lock();
            let ticket = state.next;
            state.next = ticket.next();
            if is_rekey {
                state.raise(ticket.next());
            }
            state.entries.insert(ticket, Entry { is_rekey, expires: None });
            ticket
        };
        let _waiting = Waiting(self, ticket);
        self.until(|state| state.entries.range(..ticket).all(|it| it.1.is_rekey == is_rekey)).await;
        if let Some(entry) = self.state.lock().entries.get_mut(&ticket) {
            entry.expires = Some(Instant::now() + limit);
        }
        ticket
    }

    /// Waits for a condition, and removes the entries that expire meanwhile.
    async fn until(&self, holds: impl Fn(&State) -> bool) {
        loop {
            let changed = self.changed.notified();
            let next_expiry = {
                let mut state = self.state.lock();
                state.remove_expired();
                if holds(&state) {
                    return;
                }
                state.entries.values().filter_map(|it| it.expires).min()
            };
            let _ = timeout_at(next_expiry.unwrap_or(Instant::now() + LEASE), changed).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    const LIMIT: Duration = Duration::from_millis(20);

    #[tokio::test(start_paused = true)]
    async fn pause_waits_for_earlier_rekeys_and_delays_later_ones() {
        let queue = RekeyQueue::default();
        let ask = |request| queue.serve(1, request, Ticket(0)).boxed();
        let first = ask(QueueRequest::Rekey).await.ticket.expect("a ticket");
        let second = ask(QueueRequest::Rekey).await.ticket.expect("a ticket");
        let (mut pause, mut third) = (ask(QueueRequest::Pause(LIMIT)), ask(QueueRequest::Rekey));
        assert_eq!(ask(QueueRequest::End(second)).await.horizon, first);
        assert!((&mut pause).now_or_never().is_none() && (&mut third).now_or_never().is_none());

        // The gateway of the first rekey has failed.
        let begun = Instant::now();
        let horizon = pause.await.horizon;
        assert_eq!((horizon > second, begun.elapsed()), (true, LEASE));
        assert_eq!((third.await.ticket, begun.elapsed()), (Some(horizon), LEASE + LIMIT));
    }

    #[tokio::test(start_paused = true)]
    async fn new_leader_keeps_the_horizon_below_a_renewed_rekey() {
        let (queue, running) = (RekeyQueue::new(true), Ticket(7));
        let ask = |request| queue.serve(1, request, running.next());
        let begun = Instant::now();
        assert!(ask(QueueRequest::Rekey).await.horizon <= running && begun.elapsed().is_zero());
        tokio::time::advance(TAKEOVER_TIME - LIMIT).await;
        assert!(ask(QueueRequest::Renew(running)).await.horizon <= running);
        tokio::time::advance(TAKEOVER_TIME).await;
        assert_eq!(ask(QueueRequest::Renew(Ticket(5))).await.horizon, running);
        assert!(ask(QueueRequest::End(running)).await.horizon > running);
    }

    #[tokio::test(start_paused = true)]
    async fn canceled_pause_delays_no_rekey() {
        let (queue, known) = (RekeyQueue::default(), Ticket(1 << 62));
        let ask = |request| queue.serve(1, request, known).now_or_never();
        assert_eq!(ask(QueueRequest::Rekey).and_then(|it| it.ticket), Some(known));
        assert!(ask(QueueRequest::Pause(LIMIT)).is_none());
        assert!(ask(QueueRequest::Rekey).is_some());
    }
}
