//! Records which leader incarnation (opening) of a shard wrote each log entry.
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
const OPENINGS_MAX: usize = 1_000;

/// The leader incarnations, in log order.
#[derive(Debug, Default)]
pub(crate) struct Openings(RwLock<Vec<Opening>>);

/// Returns the incarnation that a log entry begins, if it begins one.
pub(crate) fn begun_by(entry: &log::Entry) -> Option<Opening> {
    let Ok(Entry::Batch { deltas, ops }) = Entry::decode(&entry.payload) else { return None };
    let op = deltas.is_empty().then(|| ops.at(entry.index).next())??.ok()?;
    let mark = op.key.strip_prefix(PREFIX)?.first_chunk::<8>()?;
    let is_opening = op.keyspace == Keyspace::Meta && op.value.is_some();
    is_opening.then(|| Opening { first: entry.index, mark: u64::from_be_bytes(*mark) })
}

impl Openings {
    pub(crate) fn load(snapshot: &dyn StorageSnapshot) -> Result<Openings, StorageError> {
        let openings = Openings::default();
        for entry in snapshot.range(Keyspace::Meta, KeyRange::prefix(PREFIX), false) {
            let (key, value) = entry?;
            openings.see(&Op { keyspace: Keyspace::Meta, key, value: Some(value) });
        }
        Ok(openings)
    }

    /// Writes the first entry of a new incarnation.
    pub(crate) fn write(&self, writer: &mut OpWriter) {
        let key = |mark: u64| [PREFIX, &mark.to_be_bytes()].concat();
        let new = (LogId::random().0 as u64).max(1);
        writer.push_placed(Keyspace::Meta, &key(new), &[]);
        let openings = self.0.read();
        let n_forgotten = (openings.len() + 1).saturating_sub(OPENINGS_MAX);
        for opening in openings.iter().take(n_forgotten) {
            writer.push_stored(Keyspace::Meta, &key(opening.mark), None);
        }
    }

    /// Registers an incarnation when its first entry is appended, before it is committed.
    pub(crate) fn begin(&self, opening: Opening) {
        let mut openings = self.0.write();
        openings.retain(|known| known.mark != opening.mark);
        let behind = openings.partition_point(|known| known.first <= opening.first);
        openings.insert(behind, opening);
    }

    /// Forgets the incarnations that begin after `last`.
    pub(crate) fn truncate(&self, last: LogIndex) {
        self.0.write().retain(|opening| opening.first <= last);
    }

    /// Records an operation, if it concerns incarnations.
    pub(crate) fn see(&self, op: &Op) {
        let mark = op.key.strip_prefix(PREFIX).and_then(|mark| mark.first_chunk::<8>());
        let Some(mark) = mark.map(|mark| u64::from_be_bytes(*mark)) else { return };
        match op.value.as_ref().and_then(|value| value.first_chunk::<8>()) {
            Some(first) => {
                self.begin(Opening { first: LogIndex(u64::from_be_bytes(*first)), mark })
            }
            None => self.0.write().retain(|opening| opening.mark != mark),
        }
    }

    /// All that are not forgotten, in the order of the log.
    pub(crate) fn all(&self) -> Vec<Opening> {
        self.0.read().clone()
    }

    /// The mark of the opening that wrote an entry; 0 if it is forgotten.
    pub(crate) fn of(&self, index: LogIndex) -> u64 {
        let openings = self.0.read();
        let behind = openings.partition_point(|opening| opening.first <= index);
        behind.checked_sub(1).and_then(|at| openings.get(at)).map_or(0, |opening| opening.mark)
    }

    /// Returns the cursor with the incarnation of its position.
    pub(crate) fn marked(&self, cursor: CopyCursor) -> CopyCursor {
        CopyCursor { opening: self.of(cursor.after), ..cursor }
    }

    /// Returns true if a reader's position belongs to this log.
    pub(crate) fn know(&self, cursor: CopyCursor) -> bool {
        cursor.opening == 0 || cursor.opening == self.of(cursor.after)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Logs an opening there.
    fn open(openings: &Openings, index: u64) {
        let mut writer = OpWriter::batch(&[]);
        openings.write(&mut writer);
        let Ok(Entry::Batch { ops, .. }) = Entry::decode(&writer.finish()) else {
            panic!("not a batch");
        };
        ops.at(LogIndex(index)).for_each(|op| openings.see(&op.expect("an operation")));
    }

    #[test]
    fn a_place_behind_an_older_backup_is_of_another_log() {
        let openings = Openings::default();
        let at = |openings: &Openings, index| openings.marked(CopyCursor::behind(LogIndex(index)));
        open(&openings, 1);
        let (early, late) = (at(&openings, 40), at(&openings, 90));
        assert!(openings.know(early) && openings.know(late));
        assert!(openings.know(CopyCursor::default()));
        let backup = Openings(RwLock::new(openings.all()));
        open(&openings, 101);
        let behind = at(&openings, 150);
        assert!(openings.know(late) && openings.know(behind));
        assert_eq!(at(&openings, 90), late);
        // The backup's log ended at 50.
        open(&backup, 51);
        assert!(backup.know(early) && !backup.know(late) && !backup.know(behind));
    }

    #[test]
    fn the_oldest_are_forgotten() {
        let openings = Openings::default();
        (1..=OPENINGS_MAX as u64 + 5).for_each(|index| open(&openings, index * 10));
        let all = openings.all();
        assert_eq!((all.len(), all[0].first), (OPENINGS_MAX, LogIndex(60)));
        assert_eq!(openings.of(LogIndex(59)), 0);
    }
}
