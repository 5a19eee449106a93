//! Sequences and hidden row IDs: monotonic counters that are logged ahead of their use.
//!
//! A sequence's log entry reserves several values ahead, so that most calls log nothing. After a
//! crash, the unused values are a gap, as in PostgreSQL. Sequence values and row IDs are handed out
//! only after a committed entry covers them.
//!
//! Rows on other shards keep their sequence values if a promotion loses the reservation. So without
//! Raft, a reservation also waits for a follower, unless none keeps up. The gateway then stores it
//! in the meta shard (docs/adr/0038).

use std::{collections::HashMap, sync::Arc, time::Duration};

use bytes::{Buf, BufMut, Bytes};
use cortex_shard_api::{
    LogIndex, ShardError, ShardId, StorageId,
    client::{SequenceSpec, SequenceState, SequenceValues},
    position::LogPosition,
    takeover::Reservation,
};
use parking_lot::Mutex;
use tokio::{
    sync::{Mutex as AsyncMutex, mpsc, oneshot},
    time::Instant,
};

use crate::{
    core::Core,
    replica::source::confirm_entry,
    sequence_keys::sequence_key,
    shard::Shard,
    simulation::Protection,
    storage::{Keyspace, Op, StorageSnapshot, storage_error},
    txn::request::{Request, await_reply},
};

/// Values logged ahead, as many as PostgreSQL.
const LOG_AHEAD: i128 = 32;

/// A reservation that waits for a follower is twice as large as the previous one, if that lasted
/// less than this time. The follower's distance then does not limit the rate of a busy sequence.
const BUSY_WITHIN: Duration = Duration::from_millis(200);

/// A grown reservation takes at most one in so many of the remaining values: a failover skips it.
const AHEAD_SHARE: i128 = 1024;

/// How long a reservation waits for a follower that may have failed.
const FOLLOWER_WAIT: Duration = Duration::from_secs(1);

/// Row ids reserved by one entry.
const ROW_IDS_AHEAD: u64 = 1 << 16;

/// Bits of a row id below the shard's.
const ROW_ID_SHARD_SHIFT: u32 = 48;

/// Flags of a stored sequence.
const FLAG_CALLED: u8 = 1;
const FLAG_GONE: u8 = 2;

const ROW_ID_KEY: &[u8] = b"row_id";

/// One sequence.
#[derive(Clone, Copy, Debug, Default)]
struct Counter {
    /// `None`: never used.
    state: Option<SequenceState>,
    /// The logged state.
    logged: Option<SequenceState>,
    /// The entry that stored `logged`, or a later one.
    index: LogIndex,
    /// The end and the size of the last reservation, if it waited for another process.
    waited: Option<(Instant, i128)>,
}

impl Counter {
    /// Returns a counter for a state that the shard has applied.
    fn applied(core: &Core, state: Option<SequenceState>) -> Counter {
        Counter { state, logged: state, index: core.published.load().applied, waited: None }
    }

    /// Returns the number of values to reserve after `last`.
    fn n_ahead(&self, spec: &SequenceSpec, last: i64) -> i128 {
        let Some((_, before)) = self.waited.filter(|(at, _)| at.elapsed() < BUSY_WITHIN) else {
            return LOG_AHEAD;
        };
        let end = if spec.increment > 0 { spec.max } else { spec.min };
        let n_left = (i128::from(end) - i128::from(last)).checked_div(spec.increment.into());
        (2 * before).min(n_left.unwrap_or(0) / AHEAD_SHARE).max(LOG_AHEAD)
    }
}

/// All counters of a shard.
#[derive(Default)]
pub(crate) struct Sequences {
    counters: Mutex<Counters>,
}

/// The counters of one tenure. Another leader may have advanced them before the next one.
#[derive(Default)]
struct Counters {
    tenure: u64,
    by_storage: HashMap<StorageId, Arc<AsyncMutex<Counter>>>,
    /// The last entry that no follower confirmed in time. Nothing waits until a follower has it.
    overdue: LogIndex,
}

fn sequence_op(storage: StorageId, state: SequenceState) -> Op {
    let mut value = Vec::with_capacity(17);
    value.put_i64(state.last_value);
    let (called, gone) = (u8::from(state.is_called), u8::from(state.is_gone));
    value.push((FLAG_CALLED * called) | (FLAG_GONE * gone));
    if state.turn > 0 {
        value.put_u64(state.turn);
    }
    Op { keyspace: Keyspace::Meta, key: sequence_key(storage), value: Some(Bytes::from(value)) }
}

/// Reads a sequence from the published state.
fn stored_state(core: &Core, storage: StorageId) -> Result<Option<SequenceState>, ShardError> {
    let stored = core.published.load().snapshot.get(Keyspace::Meta, &sequence_key(storage));
    let stored = stored.map_err(|error| core.storage_error(error))?;
    Ok(stored.and_then(|mut bytes| {
        let last_value = bytes.try_get_i64().ok()?;
        let flags = bytes.try_get_u8().ok()?;
        let (is_called, is_gone) = (flags & FLAG_CALLED != 0, flags & FLAG_GONE != 0);
        let turn = bytes.try_get_u64().unwrap_or_default();
        Some(SequenceState { last_value, is_called, is_gone, turn })
    }))
}

/// Returns the operation that skips the values of a lost reservation, unless they are used up.
pub(crate) fn skip_op(core: &Core, lost: &Reservation) -> Result<Option<Op>, ShardError> {
    let state = stored_state(core, lost.storage)?;
    let is_past = |it: SequenceState| match lost.is_ascending {
        true => it.last_value > lost.last,
        false => it.last_value < lost.last,
    };
    let skipped =
        SequenceState { last_value: lost.last, is_called: true, ..state.unwrap_or_default() };
    Ok((!state.is_some_and(is_past)).then(|| sequence_op(lost.storage, skipped)))
}

impl Sequences {
    /// Returns the counter of a sequence. The caller has passed the gate in `tenure`.
    fn counter(
        &self,
        shard: &Shard,
        tenure: u64,
        storage: StorageId,
    ) -> Result<Arc<AsyncMutex<Counter>>, ShardError> {
        let mut counters = self.counters.lock();
        shard.core.check_tenure(tenure)?;
        if counters.tenure != tenure {
            *counters = Counters { tenure, ..Counters::default() };
        }
        if let Some(counter) = counters.by_storage.get(&storage) {
            return Ok(counter.clone());
        }
        let state = stored_state(&shard.core, storage)?;
        let counter = Arc::new(AsyncMutex::new(Counter::applied(&shard.core, state)));
        counters.by_storage.insert(storage, counter.clone());
        Ok(counter)
    }

    /// Waits until an asynchronous follower has an entry. Returns false if no reservation waits,
    /// either for a follower or for the meta shard.
    async fn replicate(&self, core: &Core, index: LogIndex) -> Result<bool, ShardError> {
        if core.quorum.is_on() || Protection::ReplicatedDependencies.is_off() {
            return Ok(false);
        }
        let overdue = self.counters.lock().overdue;
        let request = core.followers.any_near(FOLLOWER_WAIT);
        let Some(request) = request.filter(|it| core.followers.have(overdue, it)) else {
            return Ok(core.followers.has_replicas());
        };
        let is_confirmed = confirm_entry(core, index, request).await?;
        if !is_confirmed {
            self.counters.lock().overdue = index;
        }
        Ok(true)
    }

    /// Forgets a sequence that was dropped; its entry goes with `Dropped`.
    pub(crate) fn forget(&self, storage: StorageId) {
        self.counters.lock().by_storage.remove(&storage);
    }

    /// Returns an entry that covers all values that a sequence has issued.
    pub(crate) async fn last_reservation(
        &self,
        shard: &Shard,
        tenure: u64,
        storage: StorageId,
    ) -> Result<LogIndex, ShardError> {
        let counter = self.counter(shard, tenure, storage)?;
        let counter = counter.lock().await;
        Ok(counter.index)
    }

    /// Reserves between one and `count` values. Returns fewer if the sequence ends or wraps around
    /// first. Also returns an entry that covers the values.
    pub(crate) async fn next(
        &self,
        shard: &Shard,
        tenure: u64,
        spec: &SequenceSpec,
        count: u32,
    ) -> Result<(SequenceValues, Reservation), ShardError> {
        let counter = self.counter(shard, tenure, spec.storage)?;
        let (core, shard, requests) = (&shard.core, shard.core.id, &shard.requests);
        let mut counter = counter.lock().await;
        if counter.state.is_some_and(|state| state.is_gone) {
            return Err(ShardError::StaleEpoch { shard, current: 0 });
        }
        let step = advance(spec, counter.state, count)?;
        let turn = counter.state.map_or(0, |state| state.turn);
        let used = |last_value| SequenceState { last_value, is_called: true, is_gone: false, turn };
        let state = used(step.last);
        let is_covered = match (step.has_turned, counter.logged) {
            (false, Some(logged)) if logged.is_called => {
                if spec.increment > 0 {
                    step.last <= logged.last_value
                } else {
                    step.last >= logged.last_value
                }
            }
            (true | false, Some(_) | None) => false,
        };
        if !is_covered {
            let n_ahead = counter.n_ahead(spec, step.last);
            let ahead = i128::from(step.last) + i128::from(spec.increment) * n_ahead;
            // Ahead, but on the sequence's own steps: what is left to the bound.
            let ahead = if ahead > i128::from(spec.max) || ahead < i128::from(spec.min) {
                step.last
            } else {
                i64::try_from(ahead).unwrap_or(step.last)
            };
            let logged = used(ahead);
            let ops = vec![sequence_op(spec.storage, logged)];
            log(shard, tenure, requests, ops).await.map_err(|it| unused_reservation(core, it))?;
            let index = core.published.load().applied;
            counter.waited = self.replicate(core, index).await?.then(|| (Instant::now(), n_ahead));
            (counter.logged, counter.index) = (Some(logged), index);
        }
        counter.state = Some(state);
        let (term, index) = (core.replica_state.term(), counter.index);
        let reservation = Reservation {
            storage: spec.storage,
            last: counter.logged.unwrap_or(state).last_value,
            is_ascending: spec.increment > 0,
            position: LogPosition { term, index, opening: core.incarnations.of(index) },
        };
        Ok((SequenceValues { first: step.first, count: step.count }, reservation))
    }

    pub(crate) async fn set(
        &self,
        shard: &Shard,
        tenure: u64,
        spec: &SequenceSpec,
        state: SequenceState,
    ) -> Result<(), ShardError> {
        let storage = spec.storage;
        let counter = self.counter(shard, tenure, storage)?;
        let (core, shard, requests) = (&shard.core, shard.core.id, shard.requests.clone());
        let mut counter = counter.lock_owned().await;
        let kept = counter.state;
        let turn = kept.map_or(0, |kept| kept.turn);
        let stale = ShardError::StaleEpoch { shard, current: turn };
        let state = if state.turn == 0 {
            if state.is_gone || kept.is_some_and(|kept| kept.is_gone) {
                return Err(stale);
            }
            SequenceState { turn, ..state }
        } else {
            let unused = SequenceState { last_value: spec.start, ..SequenceState::default() };
            let state = if state.is_gone {
                SequenceState { is_gone: true, turn: state.turn, ..kept.unwrap_or(unused) }
            } else {
                state
            };
            if kept == Some(state) {
                // The same request again.
                return Ok(());
            }
            if Some(state.turn) != turn.checked_add(1) {
                return Err(stale);
            }
            state
        };
        // Run in a separate task. Otherwise a cancelled caller could leave the new value in the log
        // and the old value in the counter, and values would be reissued after a crash.
        let logging = core.clone();
        let set = tokio::spawn(async move {
            log(shard, tenure, &requests, vec![sequence_op(storage, state)]).await?;
            *counter = Counter::applied(&logging, Some(state));
            Ok(counter.index)
        });
        let unknown = ShardError::OutcomeUnknown { shard };
        let index = set.await.unwrap_or(Err(unknown.clone()))?;
        self.replicate(core, index).await.map(drop).map_err(|_| unknown)
    }

    /// Returns the state of a sequence. Followers call this too, so it caches nothing.
    pub(crate) async fn get(
        &self,
        shard: &Shard,
        tenure: u64,
        storage: StorageId,
    ) -> Result<Option<SequenceState>, ShardError> {
        let cached = {
            let counters = self.counters.lock();
            counters.by_storage.get(&storage).filter(|_| counters.tenure == tenure).cloned()
        };
        match cached {
            Some(counter) => Ok(counter.lock().await.state),
            None => stored_state(&shard.core, storage),
        }
    }

    /// Returns the exact positions in `tenure`, so that a clean restart leaves no gap.
    pub(crate) async fn exact(&self, tenure: u64) -> Vec<Op> {
        let counters = {
            let counters = self.counters.lock();
            if counters.tenure == tenure { counters.by_storage.clone() } else { HashMap::new() }
        };
        let mut ops = Vec::new();
        for (storage, counter) in counters {
            let counter = counter.lock().await;
            if let Some(state) = counter.state
                && counter.logged != Some(state)
            {
                ops.push(sequence_op(storage, state));
            }
        }
        ops
    }
}

struct Step {
    first: i64,
    last: i64,
    count: u32,
    has_turned: bool,
}

/// PostgreSQL's nextval, several at once.
fn advance(
    spec: &SequenceSpec,
    state: Option<SequenceState>,
    count: u32,
) -> Result<Step, ShardError> {
    let (min, max) = (i128::from(spec.min), i128::from(spec.max));
    let increment = i128::from(if spec.increment == 0 { 1 } else { spec.increment });
    let mut has_turned = false;
    let mut first = match state {
        None => i128::from(spec.start),
        Some(state) if !state.is_called => i128::from(state.last_value),
        Some(state) => i128::from(state.last_value) + increment,
    };
    if first > max || first < min {
        let is_above = increment > 0;
        if !spec.cycle {
            let (bound, value) =
                if is_above { ("maximum", spec.max) } else { ("minimum", spec.min) };
            return Err(ShardError::SequenceExhausted { bound: bound.to_owned(), value });
        }
        first = if is_above { min } else { max };
        has_turned = true;
    }
    let room = if increment > 0 { max - first } else { first - min };
    let n_fitting = room / increment.abs() + 1;
    let count = n_fitting.min(i128::from(count.max(1)));
    let last = first + increment * (count - 1);
    let narrow = |value: i128| i64::try_from(value).unwrap_or(spec.max);
    Ok(Step {
        first: narrow(first),
        last: narrow(last),
        count: u32::try_from(count).unwrap_or(1),
        has_turned,
    })
}

/// Writes outside of any transaction; returns once durable and visible.
pub(crate) async fn log(
    shard: ShardId,
    tenure: u64,
    requests: &mpsc::Sender<Request>,
    ops: Vec<Op>,
) -> Result<(), ShardError> {
    let (reply, answer) = oneshot::channel();
    let request = Request::Write { tenure, guard: None, ops, reply };
    let stopped = || ShardError::Unavailable { shard, reason: "it is shut down".to_owned() };
    requests.send(request).await.map_err(|_closed| stopped())?;
    await_reply(requests, answer)
        .await
        .map_err(|_closed| ShardError::OutcomeUnknown { shard })?
        .map(|_index| ())
}

/// Allows a retry after a reservation with an unknown outcome, which at most wastes its values.
fn unused_reservation(core: &Core, error: ShardError) -> ShardError {
    match error {
        ShardError::OutcomeUnknown { shard } => {
            core.check_healthy().err().unwrap_or(ShardError::NotLeader { shard })
        }
        other => other,
    }
}

fn next_row_id(shard: ShardId, snapshot: &dyn StorageSnapshot) -> Result<u64, ShardError> {
    let stored = snapshot.get(Keyspace::Meta, ROW_ID_KEY);
    let stored = stored.map_err(|error| storage_error(shard, error))?;
    Ok(stored.and_then(|mut bytes| bytes.try_get_u64().ok()).unwrap_or(1))
}

/// Row ids of tables without a primary key: `[shard u16][counter u48]`, unique in the cluster.
#[derive(Default)]
pub(crate) struct RowIds(AsyncMutex<Reserved>);

#[derive(Default)]
struct Reserved {
    /// The tenure that reserved `range`; `None` before the first use.
    tenure: Option<u64>,
    range: std::ops::Range<u64>,
}

impl RowIds {
    /// Returns the first of `count` consecutive ids.
    pub(crate) async fn take(&self, shard: &Shard, count: u64) -> Result<u64, ShardError> {
        let (core, id) = (&shard.core, shard.core.id);
        let mut reserved = self.0.lock().await;
        let tenure = core.replica_state.tenure();
        if reserved.tenure != Some(tenure) {
            // Only a settled leader has applied all reservations of earlier leaders.
            core.check_lease(tenure)?;
            let next = next_row_id(id, &*core.published.load().snapshot)?;
            *reserved = Reserved { tenure: Some(tenure), range: next..next };
        }
        let range = &mut reserved.range;
        if range.start + count > range.end {
            let end = range.start + count + ROW_IDS_AHEAD;
            let value = Some(Bytes::copy_from_slice(&end.to_be_bytes()));
            let key = Bytes::from_static(ROW_ID_KEY);
            let ops = vec![Op { keyspace: Keyspace::Meta, key, value }];
            if Protection::RowIdReservation.is_off() {
                range.end = end;
            }
            log(id, tenure, &shard.requests, ops)
                .await
                .map_err(|it| unused_reservation(core, it))?;
            range.end = end;
        }
        let first = range.start;
        range.start += count;
        Ok((u64::from(id.0 as u16) << ROW_ID_SHARD_SHIFT) | first)
    }
}
