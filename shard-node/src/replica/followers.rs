//! Tracks the progress of a leader's followers, and the part of the log that they still need.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use cortex_shard_api::{
    LogIndex,
    ids::{Lsn, NodeId},
    replica::{
        BACKUP, COPY_PAUSE_MAX, ConfirmRequest, Confirmers, FollowerStatus, LogRequest, Place,
        Progress,
    },
};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::{
    now_micros,
    replica::{
        clock::Clock,
        pacing::Pacing,
        pipeline::{Pipeline, REQUESTS_MAX},
    },
    txn::snapshot::Published,
};

/// Log retained for an unreachable or slow follower. A follower that needs more takes a full copy.
const LOG_KEPT_BYTES: u64 = 1 << 30;

/// A new follower within this distance has caught up, and is then treated like the others.
const NEAR_BYTES: u64 = 16 << 20;

/// A follower without a request for this long is no longer listed, and no log is retained for it.
const GONE_AFTER: Duration = Duration::from_secs(24 * 3600);

/// Steps in which lag is measured, and how many are remembered.
const TICK: Duration = Duration::from_millis(100);
const TICKS_MAX: usize = 4096;

/// A follower without a request for this long is unreachable. A live follower sends one every few
/// seconds.
const AWAY_AFTER: Duration = Duration::from_secs(12);

/// Answers to one follower that can be in flight: entries and heartbeats overlap.
const ANSWERS_MAX: usize = REQUESTS_MAX + 4;

/// Progress of the other replicas.
#[derive(Default)]
pub(crate) struct Followers {
    /// The clock for promises and for the waits on them.
    clock: Clock,
    known: Mutex<FollowerTable>,
    /// Counts the reports of followers.
    heard: watch::Sender<u64>,
    pub pacing: Pacing,
    pub pipeline: Pipeline,
}

#[derive(Default)]
struct FollowerTable {
    followers: BTreeMap<NodeId, Follower>,
    copies: HashMap<u64, Copying>,
    /// The other replicas, including those that this leader has not heard from.
    replicas: Vec<NodeId>,
    voters: Vec<NodeId>,
    /// A replica whose progress is unknown here may need the log after this position. A follower
    /// learns it from its leader, and relies on it once it is elected.
    retained: Place,
    /// Samples of the log's end LSN with the last time it was current, oldest first.
    ends: VecDeque<(Instant, Lsn)>,
}

struct Follower {
    /// The progress that the follower reports. It excludes an unfinished copy.
    progress: Progress,
    /// The follower needs the log after this position.
    needs: Place,
    seen: Instant,
    seen_micros: i64,
    /// It has not caught up since it was copied.
    is_new: bool,
    /// The last answers that were sent to it, with their times.
    answered: VecDeque<(u64, Instant)>,
    /// The send time of the last answer that the follower has confirmed.
    promised: Option<Instant>,
}

/// A state that is being copied.
struct Copying {
    state: Arc<Published>,
    node: NodeId,
    used: Instant,
}

impl FollowerTable {
    /// Returns true if the requested number of followers have an entry.
    fn have(&self, index: LogIndex, request: &ConfirmRequest) -> bool {
        let has = |follower: &Follower| match request.is_applied {
            true => follower.progress.applied.index >= index,
            false => follower.progress.flushed.index >= index,
        };
        let of = |nodes: &[NodeId]| -> Vec<&Follower> {
            nodes.iter().filter_map(|node| self.followers.get(node)).collect()
        };
        let n_having = match &request.by {
            Confirmers::Any => self.followers.values().filter(|it| has(it)).count(),
            Confirmers::Of(nodes) => of(nodes).into_iter().filter(|it| has(it)).count(),
            Confirmers::First(nodes) => {
                let there = of(nodes).into_iter().filter(|it| it.seen.elapsed() < AWAY_AFTER);
                there.take(request.count).filter(|it| has(it)).count()
            }
        };
        n_having >= request.count
    }

    /// Returns for how long the log has extended beyond `applied`.
    fn lag(&self, applied: Lsn) -> Duration {
        let passed = self.ends.partition_point(|(_, end)| *end <= applied);
        self.ends.get(passed).map_or(Duration::ZERO, |(since, _)| since.elapsed())
    }

    /// Returns the oldest position after which another replica may need the log, within the limit.
    fn needed(&self, end: Lsn, leads: bool) -> Option<Place> {
        let is_near = |place: &Place| end.0.saturating_sub(place.lsn.0) <= LOG_KEPT_BYTES;
        let is_copying = |it: &Follower| it.is_new && it.seen.elapsed() < COPY_PAUSE_MAX;
        let heard = self.followers.values().filter(|it| is_copying(it) || is_near(&it.needs));
        let mut others = self.replicas.iter().chain(&self.voters);
        let has_unheard = !leads || others.any(|node| !self.followers.contains_key(node));
        let unheard = Some(self.retained).filter(|place| has_unheard && is_near(place));
        heard.map(|it| it.needs).chain(unheard).min_by_key(|place| place.index)
    }

    fn forget_copies(&mut self) {
        self.copies.retain(|_, copy| copy.used.elapsed() < COPY_PAUSE_MAX);
    }

    fn forget(&mut self) {
        self.forget_copies();
        self.followers.retain(|_, follower| follower.seen.elapsed() < GONE_AFTER);
    }
}

impl Followers {
    /// `start`: the start of the log, which is retained until the other replicas are known.
    pub(crate) fn new(clock: Clock, start: Place) -> Followers {
        let known = Mutex::new(FollowerTable { retained: start, ..FollowerTable::default() });
        Followers { clock, known, ..Followers::default() }
    }

    /// Records a follower's progress. `is_valid` is checked under the lock: progress that was
    /// compared with the log of an earlier tenure must not survive `reset`.
    pub(crate) fn hear(&self, request: &LogRequest, end: Lsn, is_valid: impl FnOnce() -> bool) {
        let mut known = self.known.lock();
        if !is_valid() {
            return;
        }
        let (seen, seen_micros, progress) = (Instant::now(), now_micros(), request.progress);
        let follower = known.followers.entry(request.follower).or_insert_with(|| Follower {
            progress,
            needs: progress.flushed,
            seen,
            seen_micros,
            is_new: false,
            answered: VecDeque::new(),
            promised: None,
        });
        (follower.seen, follower.seen_micros) = (seen, seen_micros);
        // A heartbeat or a pipelined request can arrive after the acknowledgement that followed it.
        let is_overtaken = request.is_pipelined && progress.flushed.index < follower.needs.index;
        if !request.is_heartbeat && !is_overtaken {
            (follower.progress, follower.needs) = (progress, progress.flushed);
            follower.is_new &= end.0.saturating_sub(progress.flushed.lsn.0) >= NEAR_BYTES;
        }
        let arrived = follower.answered.iter().find(|(number, _)| *number == request.heard);
        follower.promised = follower.promised.max(arrived.map(|(_, sent)| *sent));
        drop(known);
        self.wake();
    }

    /// Forgets all progress at the start of a tenure: the log may have been truncated since.
    pub(crate) fn reset(&self) {
        self.known.lock().followers.clear();
    }

    /// Returns the last entry that a follower has stored.
    pub(crate) fn flushed(&self, node: NodeId) -> LogIndex {
        let known = self.known.lock();
        known.followers.get(&node).map_or(LogIndex(0), |it| it.progress.flushed.index)
    }

    /// Subscribes to the reports of followers.
    pub(crate) fn subscribe(&self) -> watch::Receiver<u64> {
        self.heard.subscribe()
    }

    /// Returns true if the requested number of followers have an entry.
    pub(crate) fn have(&self, index: LogIndex, request: &ConfirmRequest) -> bool {
        self.known.lock().have(index, request)
    }

    /// Returns true if the shard has other replicas, reachable or not.
    pub(crate) fn has_replicas(&self) -> bool {
        !self.known.lock().replicas.is_empty()
    }

    /// Makes waiters check their condition again.
    pub(crate) fn wake(&self) {
        self.heard.send_modify(|heard| *heard += 1);
    }

    /// Records an answer to a follower, and returns the position after which it must retain its
    /// log. `applied`: the leader's position.
    pub(crate) fn answered(&self, node: NodeId, number: u64, applied: Place) -> Place {
        let mut known = self.known.lock();
        if let Some(follower) = known.followers.get_mut(&node) {
            follower.answered.truncate(ANSWERS_MAX - 1);
            follower.answered.push_front((number, self.clock.now()));
        }
        // An uncommitted entry can be truncated, so a later leader needs the log before it.
        let needed = known.needed(applied.lsn, true).filter(|it| it.index < applied.index);
        known.retained = needed.unwrap_or(applied);
        known.retained
    }

    /// Follower: retains the log after the position that the leader has sent.
    pub(crate) fn retain_after(&self, place: Place) {
        let mut known = self.known.lock();
        known.retained = place;
        known.followers.clear();
    }

    pub(crate) fn set_voters(&self, others: &[NodeId]) {
        others.clone_into(&mut self.known.lock().voters);
    }

    /// Returns the start of a follower's latest known promise not to follow another leader for a
    /// while.
    pub(crate) fn promised(&self, node: NodeId) -> Option<Instant> {
        self.known.lock().followers.get(&node)?.promised
    }

    /// Returns a request for confirmation by any reachable, caught-up follower, or `None` if there
    /// is none.
    pub(crate) fn any_near(&self, wait: Duration) -> Option<ConfirmRequest> {
        let known = self.known.lock();
        let is_near = |it: &Follower| !it.is_new && it.seen.elapsed() < AWAY_AFTER;
        let near = known.followers.iter().filter(|(_, follower)| is_near(follower));
        let near: Vec<NodeId> = near.map(|(node, _)| *node).collect();
        let by = Confirmers::Of(near.clone());
        (!near.is_empty()).then_some(ConfirmRequest { count: 1, by, is_applied: false, wait })
    }

    /// Releases the snapshots of copies whose readers have gone, such as a killed backup.
    pub(crate) fn forget_abandoned_copies(&self) {
        self.known.lock().forget_copies();
    }

    /// Begins a copy and returns its ID.
    pub(crate) fn begin_copy(
        &self,
        node: NodeId,
        state: Arc<Published>,
        copy: u64,
        held_after: LogIndex,
    ) {
        let mut known = self.known.lock();
        known.forget();
        let seen = Instant::now();
        if node == BACKUP {
            // This copy needs no later log, and several may run at once.
            known.copies.insert(copy, Copying { state, node, used: seen });
            return;
        }
        // A follower has one at a time.
        known.copies.retain(|_, copy| copy.node != node);
        // The copy includes the held log, also if the hold advances meanwhile.
        let (progress, needs) = (Progress::default(), Place { index: held_after, ..state.place() });
        let seen_micros = now_micros();
        let (answered, promised) = (VecDeque::new(), None);
        let follower =
            Follower { progress, needs, seen, seen_micros, is_new: true, answered, promised };
        known.followers.insert(node, follower);
        known.copies.insert(copy, Copying { state, node, used: seen });
    }

    /// The state of a copy; `None` if it is forgotten.
    pub(crate) fn copying(&self, copy: u64) -> Option<Arc<Published>> {
        let known = &mut *self.known.lock();
        known.forget();
        let copying = known.copies.get_mut(&copy)?;
        copying.used = Instant::now();
        if let Some(follower) = known.followers.get_mut(&copying.node) {
            follower.seen = copying.used;
        }
        Some(copying.state.clone())
    }

    /// Releases the state of a backup that has read its whole copy. A follower's state stays until
    /// it begins another copy or starts following.
    pub(crate) fn end_copy(&self, copy: u64) {
        let mut known = self.known.lock();
        if known.copies.get(&copy).is_some_and(|copying| copying.node == BACKUP) {
            known.copies.remove(&copy);
        }
    }

    /// The log has grown.
    pub(crate) fn published(&self, end: Lsn) {
        let mut known = self.known.lock();
        if known.followers.is_empty() {
            known.ends.clear();
            return;
        }
        if known.ends.back().is_some_and(|(since, _)| since.elapsed() < TICK) {
            return;
        }
        known.ends.push_back((Instant::now(), end));
        if known.ends.len() > TICKS_MAX {
            // Halve the resolution to cover twice the time.
            let mut n = 0;
            known.ends.retain(|_| {
                n += 1;
                n % 2 == 0
            });
        }
    }

    /// Returns how far the log may be purged after a checkpoint at `index`. Without free space no
    /// log is retained for other replicas.
    pub(crate) fn purge_limit(
        &self,
        index: LogIndex,
        end: Lsn,
        leads: bool,
        has_room: bool,
    ) -> LogIndex {
        let mut known = self.known.lock();
        known.forget();
        let needed = known.needed(end, leads).filter(|_| has_room);
        needed.map_or(index, |needed| needed.index.min(index))
    }

    pub(crate) fn status(&self) -> Vec<FollowerStatus> {
        let mut known = self.known.lock();
        known.forget();
        let status = known.followers.iter().map(|(node, follower)| FollowerStatus {
            node: *node,
            progress: follower.progress,
            seen_micros: follower.seen_micros,
            lag: known.lag(follower.progress.applied.lsn),
        });
        status.collect()
    }

    /// Forgets the nodes that are no longer followers.
    pub(crate) fn keep(&self, nodes: &[NodeId]) {
        let mut known = self.known.lock();
        nodes.clone_into(&mut known.replicas);
        known.voters.retain(|node| nodes.contains(node));
        known.followers.retain(|node, _| nodes.contains(node));
        known.copies.retain(|_, copy| copy.node == BACKUP || nodes.contains(&copy.node));
    }
}

#[cfg(test)]
mod tests {
    use cortex_shard_api::ids::Term;

    use super::*;

    fn place(index: u64, lsn: u64) -> Place {
        Place { index: LogIndex(index), lsn: Lsn(lsn) }
    }

    fn hear(followers: &Followers, node: u32, place: Place) {
        let request = LogRequest {
            follower: NodeId(node),
            progress: Progress { flushed: place, applied: place },
            opening: 0,
            term: Term(1),
            heard: 0,
            wait: Duration::ZERO,
            committed: None,
            last_term: Term(1),
            is_heartbeat: false,
            is_pipelined: false,
        };
        followers.hear(&request, place.lsn, || true);
    }

    #[test]
    fn log_is_retained_for_new_and_slightly_lagging_followers() {
        let followers = Followers::default();
        let end = Lsn(10 * LOG_KEPT_BYTES);
        let limit = |has_room| followers.purge_limit(LogIndex(100), end, true, has_room).0;
        hear(&followers, 1, place(80, end.0 - 5));
        assert_eq!((limit(true), limit(false)), (80, 100));
        // It was unreachable for too long, and takes a full copy.
        hear(&followers, 2, place(10, 5));
        assert_eq!(limit(true), 80);
        followers.keep(&[NodeId(2)]);
        assert_eq!(limit(true), 100);
    }

    #[test]
    fn a_follower_and_a_new_leader_retain_the_log_for_unheard_voters() {
        let followers = Followers::default();
        let limit = |end, leads| followers.purge_limit(LogIndex(100), Lsn(end), leads, true).0;
        followers.set_voters(&[NodeId(1), NodeId(3)]);
        followers.retain_after(place(40, 400));
        assert_eq!(limit(1000, false), 40);
        assert_eq!(limit(401 + LOG_KEPT_BYTES, false), 100, "retention has a limit");
        hear(&followers, 1, place(90, 900));
        assert_eq!(limit(1000, true), 40);
        assert_eq!(followers.answered(NodeId(1), 7, place(100, 1000)), place(40, 400));
        hear(&followers, 3, place(60, 600));
        assert_eq!(limit(1000, true), 60);
    }

    #[test]
    fn lag_is_the_time_since_the_leader_had_a_newer_log() {
        let followers = Followers::default();
        hear(&followers, 1, Place::default());
        followers.published(Lsn(10));
        std::thread::sleep(Duration::from_millis(120));
        followers.published(Lsn(20));
        let lag = |lsn| followers.known.lock().lag(Lsn(lsn));
        assert!(lag(0) >= Duration::from_millis(120) && lag(10) < lag(0));
        assert_eq!(lag(20), Duration::ZERO);
    }
}
