//! The table of advisory lock holders and waiters of all gateways.
//!
//! The table has no clock and never blocks. Waiters are served in order. A request that conflicts
//! with no waiter may skip the queue. So may a session that already holds the key, because the
//! waiters wait for that session anyway. A request that would cause a deadlock fails immediately.

use std::collections::{HashMap, HashSet, VecDeque};

use cortex_shard_api::{
    advisory::{AdvisoryEntry, AdvisoryKey, AdvisoryRequest},
    cluster::LockId,
};

/// Limit on held and awaited locks, about 20 MB.
pub(super) const LOCKS_MAX: usize = 100_000;

/// A session: its gateway and its ID on that gateway.
type Owner = (u32, u64);

/// Outcome of a lock request.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum RequestOutcome {
    Granted,
    /// The lock is held, and the request does not wait.
    Taken,
    Queued,
    Deadlock(String),
    Full,
}

#[derive(Clone, Copy, Debug)]
struct Place {
    owner: Owner,
    request: AdvisoryRequest,
}

impl Place {
    fn is_in_the_way_of(&self, other: &Place) -> bool {
        let both_share = self.request.lock.is_shared && other.request.lock.is_shared;
        self.owner != other.owner && !both_share
    }
}

#[derive(Debug, Default)]
struct Lock {
    holders: Vec<Place>,
    queue: VecDeque<Place>,
}

impl Lock {
    fn is_free_for(&self, place: &Place) -> bool {
        !self.holders.iter().any(|holder| holder.is_in_the_way_of(place))
    }

    /// Grants the lock to waiters and returns them.
    fn serve(&mut self) -> Vec<Place> {
        let (mut granted, mut blocked) = (Vec::new(), VecDeque::new());
        for waiter in std::mem::take(&mut self.queue) {
            let passes = !blocked.iter().any(|ahead: &Place| ahead.is_in_the_way_of(&waiter));
            if passes && self.is_free_for(&waiter) {
                self.holders.push(waiter);
                granted.push(waiter);
            } else {
                blocked.push_back(waiter);
            }
        }
        self.queue = blocked;
        granted
    }

    /// Returns the requests that block a waiter.
    fn blockers(&self, id: LockId) -> Vec<Place> {
        let Some(position) = self.queue.iter().position(|it| it.request.id == id) else {
            return Vec::new();
        };
        let ahead = self.queue.iter().take(position);
        let waiter = &self.queue[position];
        let others = self.holders.iter().chain(ahead);
        others.filter(|other| other.is_in_the_way_of(waiter)).copied().collect()
    }
}

/// Holders and waiters of each advisory lock.
#[derive(Debug, Default)]
pub(super) struct Table {
    locks: HashMap<AdvisoryKey, Lock>,
    /// The key of each request, granted or not.
    places: HashMap<LockId, AdvisoryKey>,
    /// Pending requests of each session. A statement with several partitions may wait for several
    /// locks at once.
    waiting: HashMap<Owner, Vec<LockId>>,
}

impl Table {
    pub fn is_free(&self) -> bool {
        self.places.is_empty()
    }

    pub fn ask(&mut self, gateway: u32, request: AdvisoryRequest, waits: bool) -> RequestOutcome {
        if self.places.len() >= LOCKS_MAX {
            return RequestOutcome::Full;
        }
        let place = Place { owner: (gateway, request.session), request };
        let key = request.lock.key;
        let lock = self.locks.entry(key).or_default();
        let has_it = lock.holders.iter().any(|holder| holder.owner == place.owner);
        let is_next = has_it || !lock.queue.iter().any(|ahead| ahead.is_in_the_way_of(&place));
        if is_next && lock.is_free_for(&place) {
            lock.holders.push(place);
            self.places.insert(request.id, key);
            return RequestOutcome::Granted;
        }
        if !waits {
            return RequestOutcome::Taken;
        }
        if has_it {
            lock.queue.push_front(place);
        } else {
            lock.queue.push_back(place);
        }
        self.places.insert(request.id, key);
        self.waiting.entry(place.owner).or_default().push(request.id);
        match self.circle(place.owner) {
            Some(detail) => {
                // The request was just added, so removing it grants nothing.
                self.leave(request.id);
                RequestOutcome::Deadlock(detail)
            }
            None => RequestOutcome::Queued,
        }
    }

    /// Removes a request, granted or not. Returns the requests that are granted as a result.
    pub fn leave(&mut self, id: LockId) -> Vec<LockId> {
        let Some(key) = self.places.remove(&id) else { return Vec::new() };
        let Some(lock) = self.locks.get_mut(&key) else { return Vec::new() };
        if let Some(position) = lock.queue.iter().position(|it| it.request.id == id)
            && let Some(place) = lock.queue.remove(position)
        {
            forget_wait(&mut self.waiting, &place);
        }
        lock.holders.retain(|it| it.request.id != id);
        let granted = lock.serve();
        if lock.holders.is_empty() && lock.queue.is_empty() {
            self.locks.remove(&key);
        }
        granted.iter().for_each(|place| forget_wait(&mut self.waiting, place));
        granted.into_iter().map(|place| place.request.id).collect()
    }

    pub fn is_known(&self, id: LockId) -> bool {
        self.places.contains_key(&id)
    }

    /// All requests of a gateway.
    pub fn of_gateway(&self, gateway: u32) -> Vec<LockId> {
        let all = self.entries();
        all.filter(|entry| entry.gateway == gateway).map(|entry| entry.request.id).collect()
    }

    pub fn entries(&self) -> impl Iterator<Item = AdvisoryEntry> + '_ {
        let entry = |place: &Place, is_granted| AdvisoryEntry {
            gateway: place.owner.0,
            request: place.request,
            is_granted,
        };
        self.locks.values().flat_map(move |lock| {
            let held = lock.holders.iter().map(move |place| entry(place, true));
            held.chain(lock.queue.iter().map(move |place| entry(place, false)))
        })
    }

    fn blockers(&self, owner: Owner) -> Vec<(Place, Place)> {
        let waits = self.waiting.get(&owner).into_iter().flatten();
        let found = waits.filter_map(|id| {
            let lock = self.locks.get(self.places.get(id)?)?;
            let waiter = lock.queue.iter().find(|it| it.request.id == *id)?;
            Some(lock.blockers(*id).into_iter().map(|blocker| (*waiter, blocker)))
        });
        found.flatten().collect()
    }

    /// Describes the deadlock cycle that starts at a session, if there is one.
    fn circle(&self, start: Owner) -> Option<String> {
        let mut seen = HashSet::new();
        let mut steps: Vec<String> = Vec::new();
        let mut open = vec![self.blockers(start)];
        while let Some(next) = open.last_mut() {
            let Some((waiter, blocker)) = next.pop() else {
                open.pop();
                steps.pop();
                continue;
            };
            let is_closed = blocker.owner == start;
            if is_closed || seen.insert(blocker.owner) {
                steps.push(describe(&waiter, &blocker));
                if is_closed {
                    return Some(steps.join("\n"));
                }
                open.push(self.blockers(blocker.owner));
            }
        }
        None
    }
}

fn forget_wait(waiting: &mut HashMap<Owner, Vec<LockId>>, place: &Place) {
    if let Some(waits) = waiting.get_mut(&place.owner) {
        waits.retain(|id| *id != place.request.id);
        if waits.is_empty() {
            waiting.remove(&place.owner);
        }
    }
}

fn describe(waiter: &Place, blocker: &Place) -> String {
    let lock = &waiter.request.lock;
    let AdvisoryKey { class, object, form, .. } = lock.key;
    format!(
        "Process {} waits for {} on advisory lock [{class},{object},{form}]; blocked by process {}.",
        waiter.request.process_id,
        lock.mode_name(),
        blocker.request.process_id
    )
}

#[cfg(test)]
mod tests {
    use cortex_shard_api::advisory::AdvisoryLock;

    use super::*;

    const SHARED: bool = true;
    const EXCLUSIVE: bool = false;

    fn request(id: u64, session: u64, key: i64, is_shared: bool) -> AdvisoryRequest {
        let lock = AdvisoryLock { key: AdvisoryKey::of_bigint(key), is_shared };
        AdvisoryRequest { id: LockId(id), session, process_id: session as i32, lock }
    }

    #[test]
    fn waiters_are_served_in_order_and_sharers_together() {
        let mut table = Table::default();
        assert_eq!(table.ask(1, request(1, 1, 7, EXCLUSIVE), true), RequestOutcome::Granted);
        assert_eq!(table.ask(2, request(2, 1, 7, SHARED), true), RequestOutcome::Queued);
        assert_eq!(table.ask(2, request(3, 2, 7, SHARED), true), RequestOutcome::Queued);
        assert_eq!(table.ask(2, request(4, 3, 7, EXCLUSIVE), true), RequestOutcome::Queued);
        assert_eq!(table.ask(2, request(5, 4, 7, SHARED), true), RequestOutcome::Queued);
        assert_eq!(table.ask(1, request(6, 9, 7, SHARED), false), RequestOutcome::Taken);
        assert_eq!(table.leave(LockId(1)), [LockId(2), LockId(3)]);
        assert_eq!(table.leave(LockId(2)), []);
        assert_eq!(table.leave(LockId(3)), [LockId(4)]);
        assert_eq!(table.leave(LockId(4)), [LockId(5)]);
        assert_eq!(table.leave(LockId(5)), []);
        assert!(table.locks.is_empty() && table.places.is_empty() && table.waiting.is_empty());
    }

    #[test]
    fn lock_holder_skips_the_queue_and_does_not_block_itself() {
        let mut table = Table::default();
        assert_eq!(table.ask(1, request(1, 1, 7, SHARED), true), RequestOutcome::Granted);
        assert_eq!(table.ask(1, request(2, 2, 7, EXCLUSIVE), true), RequestOutcome::Queued);
        assert_eq!(table.ask(1, request(3, 1, 7, EXCLUSIVE), true), RequestOutcome::Granted);
        assert_eq!(table.leave(LockId(1)), []);
        assert_eq!(table.leave(LockId(3)), [LockId(2)]);
    }

    #[test]
    fn request_that_closes_a_cycle_fails_and_others_continue() {
        let mut table = Table::default();
        for session in 1..=3 {
            let own = request(session, session, session as i64, EXCLUSIVE);
            assert_eq!(table.ask(session as u32, own, true), RequestOutcome::Granted);
        }
        assert_eq!(table.ask(1, request(4, 1, 2, SHARED), true), RequestOutcome::Queued);
        assert_eq!(table.ask(2, request(5, 2, 3, EXCLUSIVE), true), RequestOutcome::Queued);
        let RequestOutcome::Deadlock(detail) = table.ask(3, request(6, 3, 1, EXCLUSIVE), true)
        else {
            panic!("no deadlock");
        };
        assert_eq!(
            detail,
            "Process 3 waits for ExclusiveLock on advisory lock [0,1,1]; blocked by process 1.\n\
             Process 1 waits for ShareLock on advisory lock [0,2,1]; blocked by process 2.\n\
             Process 2 waits for ExclusiveLock on advisory lock [0,3,1]; blocked by process 3."
        );
        assert_eq!(table.leave(LockId(3)), [LockId(5)]);
    }
}
