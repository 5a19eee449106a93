//! The meta shard's queue of rekeys and pauses. Neighbors of the same kind run together, so neither
//! kind can starve the other.

use std::{collections::BTreeMap, time::Duration};

use cortex_shard_api::rekeys::{LEASE, QueueAnswer, QueueRequest, Ticket};
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, timeout, timeout_at},
};

#[derive(Default)]
pub(crate) struct RekeyQueue {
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
            }
        }
        let mut ticket = None;
        match request {
            QueueRequest::Rekey => ticket = Some(self.enter(true, LEASE).await),
            QueueRequest::Pause(limit) => ticket = Some(self.enter(false, limit.min(LEASE)).await),
            QueueRequest::Renew(ticket) => self.expire_after(ticket, LEASE),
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
        self.expire_after(ticket, limit);
        ticket
    }

    fn expire_after(&self, ticket: Ticket, limit: Duration) {
        if let Some(entry) = self.state.lock().entries.get_mut(&ticket) {
            entry.expires = Some(Instant::now() + limit);
        }
    }

    /// Waits for a condition, and removes the entries that expire meanwhile.
    async fn until(&self, holds: impl Fn(&State) -> bool) {
        loop {
            let (changed, now) = (self.changed.notified(), Instant::now());
            let next_expiry = {
                let mut state = self.state.lock();
                state.entries.retain(|_, it| it.expires.is_none_or(|expires| expires > now));
                if holds(&state) {
                    return;
                }
                state.entries.values().filter_map(|it| it.expires).min()
            };
            let _ = timeout_at(next_expiry.unwrap_or(now + LEASE), changed).await;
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
    async fn canceled_pause_delays_no_rekey() {
        let (queue, known) = (RekeyQueue::default(), Ticket(1 << 62));
        let ask = |request| queue.serve(1, request, known).now_or_never();
        assert_eq!(ask(QueueRequest::Rekey).and_then(|it| it.ticket), Some(known));
        assert!(ask(QueueRequest::Pause(LIMIT)).is_none());
        assert!(ask(QueueRequest::Rekey).is_some());
    }
}
