//! Records which leader incarnation of a shard wrote each log entry.
//!
//! Followers, copies of reference tables and targets of moves all follow the log. A shard restored
//! from an older backup, or a promoted follower, writes different entries at the same indexes. So a
//! leader logs a random mark before it begins to write, and a reader sends the incarnation of its
//! position (`CopyCursor::opening`). Logs that agree on the incarnation of an entry agree on
//! everything up to that entry.

use cortex_shard_api::{LogIndex, copies::CopyCursor, replica::Opening};
use parking_lot::RwLock;

use crate::{
    entry::{Entry, OpWriter},
    log::{self, LogId},
    storage::{KeyRange, Keyspace, Op, StorageError, StorageSnapshot},
};

/// `Keyspace::Meta`: `[prefix][mark u64 BE]` → the log index of the incarnation's first entry, u64
/// BE.
pub(crate) const PREFIX: &[u8] = b"opening/";

/// Older incarnations are forgotten. A reader whose position is that old starts over.
const INCARNATIONS_MAX: usize = 1_000;

/// The leader incarnations, in log order.
#[derive(Debug, Default)]
pub(crate) struct Incarnations(RwLock<Vec<Opening>>);

/// Returns the incarnation that a log entry begins, if it begins one.
pub(crate) fn begun_by(entry: &log::Entry) -> Option<Opening> {
    let Ok(Entry::Batch { deltas, ops }) = Entry::decode(&entry.payload) else { return None };
    let op = deltas.is_empty().then(|| ops.at(entry.index).next())??.ok()?;
    let mark = op.key.strip_prefix(PREFIX)?.first_chunk::<8>()?;
    let is_incarnation = op.keyspace == Keyspace::Meta && op.value.is_some();
    is_incarnation.then(|| Opening { first: entry.index, mark: u64::from_be_bytes(*mark) })
}

impl Incarnations {
    pub(crate) fn load(snapshot: &dyn StorageSnapshot) -> Result<Incarnations, StorageError> {
        let incarnations = Incarnations::default();
        for entry in snapshot.range(Keyspace::Meta, KeyRange::prefix(PREFIX), false) {
            let (key, value) = entry?;
            incarnations.see(&Op { keyspace: Keyspace::Meta, key, value: Some(value) });
        }
        Ok(incarnations)
    }

    /// Writes the first entry of a new incarnation.
    pub(crate) fn write(&self, writer: &mut OpWriter) {
        let key = |mark: u64| [PREFIX, &mark.to_be_bytes()].concat();
        let new = (LogId::random().0 as u64).max(1);
        writer.push_placed(Keyspace::Meta, &key(new), &[]);
        let incarnations = self.0.read();
        let n_forgotten = (incarnations.len() + 1).saturating_sub(INCARNATIONS_MAX);
        for incarnation in incarnations.iter().take(n_forgotten) {
            writer.push_stored(Keyspace::Meta, &key(incarnation.mark), None);
        }
    }

    /// Registers an incarnation when its first entry is appended, before it is committed.
    pub(crate) fn begin(&self, incarnation: Opening) {
        let mut incarnations = self.0.write();
        incarnations.retain(|known| known.mark != incarnation.mark);
        let behind = incarnations.partition_point(|known| known.first <= incarnation.first);
        incarnations.insert(behind, incarnation);
    }

    /// Forgets the incarnations that begin after `last`.
    pub(crate) fn truncate(&self, last: LogIndex) {
        self.0.write().retain(|incarnation| incarnation.first <= last);
    }

    /// Records an operation, if it concerns incarnations.
    pub(crate) fn see(&self, op: &Op) {
        let mark = op.key.strip_prefix(PREFIX).and_then(|mark| mark.first_chunk::<8>());
        let Some(mark) = mark.map(|mark| u64::from_be_bytes(*mark)) else { return };
        match op.value.as_ref().and_then(|value| value.first_chunk::<8>()) {
            Some(first) => {
                self.begin(Opening { first: LogIndex(u64::from_be_bytes(*first)), mark })
            }
            None => self.0.write().retain(|incarnation| incarnation.mark != mark),
        }
    }

    /// All that are not forgotten, in the order of the log.
    pub(crate) fn all(&self) -> Vec<Opening> {
        self.0.read().clone()
    }

    /// The mark of the incarnation that wrote an entry; 0 if it is forgotten.
    pub(crate) fn of(&self, index: LogIndex) -> u64 {
        let incarnations = self.0.read();
        let behind = incarnations.partition_point(|incarnation| incarnation.first <= index);
        behind
            .checked_sub(1)
            .and_then(|at| incarnations.get(at))
            .map_or(0, |incarnation| incarnation.mark)
    }

    /// Returns the cursor with the incarnation of its position.
    pub(crate) fn marked(&self, cursor: CopyCursor) -> CopyCursor {
        CopyCursor { opening: self.of(cursor.after), ..cursor }
    }

    /// Returns true if a reader's position belongs to this log.
    pub(crate) fn contains(&self, cursor: CopyCursor) -> bool {
        cursor.opening == 0 || cursor.opening == self.of(cursor.after)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Logs an incarnation there.
    fn open(incarnations: &Incarnations, index: u64) {
        let mut writer = OpWriter::batch(&[]);
        incarnations.write(&mut writer);
        let Ok(Entry::Batch { ops, .. }) = Entry::decode(&writer.finish()) else {
            panic!("not a batch");
        };
        ops.at(LogIndex(index)).for_each(|op| incarnations.see(&op.expect("an operation")));
    }

    #[test]
    fn position_after_an_older_backup_belongs_to_another_log() {
        let incarnations = Incarnations::default();
        let at = |incarnations: &Incarnations, index| {
            incarnations.marked(CopyCursor::behind(LogIndex(index)))
        };
        open(&incarnations, 1);
        let (early, late) = (at(&incarnations, 40), at(&incarnations, 90));
        assert!(incarnations.contains(early) && incarnations.contains(late));
        assert!(incarnations.contains(CopyCursor::default()));
        let backup = Incarnations(RwLock::new(incarnations.all()));
        open(&incarnations, 101);
        let behind = at(&incarnations, 150);
        assert!(incarnations.contains(late) && incarnations.contains(behind));
        assert_eq!(at(&incarnations, 90), late);
        // The backup's log ended at 50.
        open(&backup, 51);
        assert!(backup.contains(early) && !backup.contains(late) && !backup.contains(behind));
    }

    #[test]
    fn oldest_incarnations_are_dropped() {
        let incarnations = Incarnations::default();
        (1..=INCARNATIONS_MAX as u64 + 5).for_each(|index| open(&incarnations, index * 10));
        let all = incarnations.all();
        assert_eq!((all.len(), all[0].first), (INCARNATIONS_MAX, LogIndex(60)));
        assert_eq!(incarnations.of(LogIndex(59)), 0);
    }
}
