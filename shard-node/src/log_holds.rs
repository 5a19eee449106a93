//! The log holds of a shard (docs/adr/0054). They are logged, so every replica obeys them.

use std::collections::BTreeMap;

use bytes::Bytes;
use cortex_shard_api::{
    LogIndex, ShardError, ShardId, hybrid_clock,
    log_holds::{BYTES_DEFAULT, LogChange, LogHold, LogStatus, PROVISIONAL},
    replica::Place,
};
use parking_lot::RwLock;

use crate::{
    core::Core,
    row_changes, stamps,
    storage::{KeyRange, Keyspace, Op, StorageError, StorageSnapshot},
    txn::staging::stages::Stages,
};

/// `Keyspace::Meta`: `[prefix][name]` → a `LogHold` in postcard.
pub(crate) const PREFIX: &[u8] = b"hold/";

/// Every status lists all holds.
const HOLDS_MAX: usize = 256;

/// The limit of every hold while the disk is nearly full. A consumer that keeps up stays valid.
const SHORT_OF_SPACE_BYTES: u64 = 64 << 20;

/// The holds of the published state, by key.
#[derive(Default)]
pub(crate) struct LogHolds(RwLock<BTreeMap<Bytes, LogHold>>);

fn key(name: &str) -> Bytes {
    [PREFIX, name.as_bytes()].concat().into()
}

fn put(hold: &LogHold) -> Op {
    let value = postcard::to_vec(hold).expect("a hold has only numbers and a string");
    Op { value: Some(value.into()), ..delete(&hold.name) }
}

fn delete(name: &str) -> Op {
    Op { keyspace: Keyspace::Meta, key: key(name), value: None }
}

pub(crate) fn decode(value: &[u8]) -> Result<LogHold, StorageError> {
    postcard::from_bytes(value)
        .map_err(|_| StorageError::Corrupt("a log hold is malformed".to_owned()))
}

/// Returns the hold for the first entry of a new shard, if the cluster may have consumers. The
/// answer to the shard's join has then started the clock.
pub(crate) fn provisional(shard: ShardId) -> Option<Op> {
    let hold =
        LogHold { name: PROVISIONAL.to_owned(), bytes_max: BYTES_DEFAULT, ..LogHold::default() };
    // The unrelated shards of unit tests share one clock.
    (hybrid_clock::is_started() && shard != ShardId::META && !cfg!(test)).then(|| put(&hold))
}

/// Returns the operations that invalidate all holds, after changes that the log does not show.
pub(crate) fn invalidations(state: &dyn StorageSnapshot) -> Result<Vec<Op>, StorageError> {
    let holds = LogHolds::load(state)?.0.into_inner().into_values();
    Ok(holds.map(|it| put(&LogHold { is_invalid: true, ..it })).collect())
}

impl LogHolds {
    /// Also starts the clock if there are any.
    pub(crate) fn load(state: &dyn StorageSnapshot) -> Result<LogHolds, StorageError> {
        let holds = LogHolds::default();
        for entry in state.range(Keyspace::Meta, KeyRange::prefix(PREFIX), false) {
            let (key, value) = entry?;
            holds.set(&key, Some(decode(&value)?));
        }
        if !holds.0.read().is_empty() {
            stamps::observe(state.get(Keyspace::Meta, stamps::KEY)?.as_deref());
        }
        Ok(holds)
    }

    pub(crate) fn set(&self, key: &[u8], hold: Option<LogHold>) {
        match hold {
            Some(hold) => self.0.write().insert(Bytes::copy_from_slice(key), hold),
            None => self.0.write().remove(key),
        };
    }

    fn any_valid(&self) -> bool {
        self.0.read().values().any(|it| !it.is_invalid)
    }

    pub(crate) fn need_stamp(&self, has_changes: bool) -> bool {
        self.0.read().values().any(|it| it.needs_stamp(has_changes))
    }
}

impl Core {
    /// Returns how far the holds let this replica purge its log, at most `index`.
    pub(crate) fn held_after(&self, index: LogIndex) -> LogIndex {
        if !self.log_holds.any_valid() {
            return index;
        }
        let is_short = self.space.shortage(&*self.storage) > 0;
        let room = if is_short { SHORT_OF_SPACE_BYTES } else { u64::MAX };
        let (holds, end) = (self.log_holds.0.read(), self.published.load().lsn);
        let obeyed =
            holds.values().filter(|it| !it.is_invalid && it.n_bytes(end) <= it.bytes_max.min(room));
        obeyed.map(|it| it.after.index).fold(index, LogIndex::min)
    }

    /// Returns the holds. Those whose entries are purged are invalid.
    pub(crate) fn holds(&self) -> Vec<LogHold> {
        // In this order: a purge follows the advance that allows it.
        let first = self.log.first_index();
        let mut holds = Vec::from_iter(self.log_holds.0.read().values().cloned());
        holds.iter_mut().for_each(|it| it.is_invalid |= it.after.index.0 < first.0 - 1);
        holds
    }

    pub(crate) fn log_status(&self) -> Result<LogStatus, ShardError> {
        let (holds, state) = (self.holds(), self.published.load_full());
        let failed = |error| self.storage_error(error);
        let mut stages = Stages::load(&*state.snapshot).map_err(failed)?;
        Ok(LogStatus {
            end: state.place(),
            opening: self.incarnations.of(state.applied),
            replay_after: stages.purge_limit(state.applied),
            holds,
            n_change_bytes: row_changes::n_logged_bytes(&*state.snapshot).map_err(failed)?,
        })
    }
}

/// Returns the operations of a change. `status` must cover all logged entries.
pub(crate) fn ops_of(change: LogChange, status: &LogStatus) -> Result<Vec<Op>, ShardError> {
    let provisional = status.hold(PROVISIONAL).map(|it| it.after);
    let after = provisional.unwrap_or(Place { index: status.replay_after, ..status.end });
    let create =
        |hold: LogHold| status.hold(&hold.name).is_none().then(|| put(&LogHold { after, ..hold }));
    Ok(Vec::from_iter(match change {
        LogChange::Inherit(holds) if provisional.is_some() => {
            return Ok(holds.into_iter().filter_map(create).chain([delete(PROVISIONAL)]).collect());
        }
        LogChange::Heartbeat | LogChange::Inherit(_) => None,
        LogChange::Create(hold) => match create(hold) {
            Some(_) if status.holds.len() >= HOLDS_MAX => {
                let what = "number of log holds".to_owned();
                return Err(ShardError::LimitExceeded { what, limit: HOLDS_MAX.to_string() });
            }
            op => op,
        },
        LogChange::Advance(hold) => {
            let old = status.hold(&hold.name).filter(|it| !it.is_invalid);
            old.filter(|it| (it.after.index..=status.end.index).contains(&hold.after.index))
                .map(|_| put(&hold))
        }
        LogChange::Invalidate(name) => {
            status.hold(&name).map(|it| put(&LogHold { is_invalid: true, ..it.clone() }))
        }
        LogChange::Release(name) => Some(delete(&name)),
        LogChange::Mark(point) => Some(stamps::point_op(&point)),
    }))
}
