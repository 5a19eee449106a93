//! Reads changes of reference tables on the shard with their primary copies, from the log or from a
//! snapshot.

use std::{collections::BTreeSet, ops::Bound};

use bytes::Bytes;
use cortex_shard_api::{
    LogIndex, ShardError, StorageId,
    copies::{CHANGES_BYTES, Changes, CopyCursor, CopyEntry, CopyKeyspace},
    key::storage_prefix,
};

use super::{Link, keyspace, storages};
use crate::{
    apply::dropping,
    core::Core,
    entry::StoredOps,
    incarnations::Incarnations,
    log_reader::{Consumer, LogReader, Stop},
    stats::storage_of,
    storage::{KeyRange, Keyspace, StorageError, after},
    txn::snapshot::ReadView,
};

/// Size at which an answer is split. Tests use a small size, so that transactions of many parts
/// stay fast.
const ANSWER_BYTES: usize = if cfg!(test) { 6 << 10 } else { CHANGES_BYTES };

/// Returns the changes after a cursor. If there are none, the result is empty and has the same
/// cursor.
pub(crate) fn of_log(core: &Core, cursor: CopyCursor) -> Result<Changes, ShardError> {
    read_log(core, cursor).or_else(|stop| stop.if_lost(core.id, Changes::Behind))
}

fn read_log(core: &Core, cursor: CopyCursor) -> Result<Changes, Stop> {
    let (state, mut found) = (core.published.load_full(), LinkedChanges::default());
    let mut reader = LogReader::new(core, cursor, state.applied)?;
    if Link::newest(&*state.snapshot)? > cursor.after {
        // In this order: a purge records its newest link first.
        let purged = LogIndex(core.log.first_index().0 - 1);
        if core.purged_link() <= cursor.after {
            reader.skip_to(purged);
        }
        reader.transactions(&mut found)?;
    }
    Ok(Changes::Log { entries: found.entries, next: reader.cursor() })
}

/// Collects the operations on reference tables.
#[derive(Default)]
struct LinkedChanges {
    /// The link of the current transaction.
    link: Option<Link>,
    entries: Vec<CopyEntry>,
    n_bytes: usize,
}

impl Consumer for LinkedChanges {
    fn wants(&mut self, mut head: StoredOps) -> Result<bool, Stop> {
        self.link = head.next().transpose()?.map_or(Ok(None), |first| Link::of_op(&first))?;
        Ok(self.link.is_some())
    }

    fn take(&mut self, ops: StoredOps, _is_chunk: bool) -> Result<bool, Stop> {
        for op in ops {
            let op = op?;
            let keyspace = match op.keyspace {
                Keyspace::Rows => CopyKeyspace::Rows,
                Keyspace::Index => CopyKeyspace::Index,
                Keyspace::Kv | Keyspace::Meta => continue,
            };
            if self.link.as_ref().is_some_and(|it| it.storages.contains(&storage_of(&op.key))) {
                self.n_bytes += op.key.len() + op.value.as_ref().map_or(0, Bytes::len);
                self.entries.push(CopyEntry { keyspace, key: op.key, value: op.value });
            }
        }
        Ok(true)
    }

    fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    fn is_full(&self) -> bool {
        self.n_bytes >= ANSWER_BYTES
    }
}

/// A page of everything that the reference tables of a snapshot have.
pub(crate) fn page(
    view: &ReadView,
    incarnations: &Incarnations,
    start: Option<(CopyKeyspace, Bytes)>,
) -> Result<Changes, StorageError> {
    let snapshot = view.committed();
    let log = incarnations.marked(CopyCursor::behind(view.applied()));
    let dropping: BTreeSet<StorageId> = dropping(snapshot)?.into_iter().collect();
    let storages: BTreeSet<StorageId> =
        storages(snapshot)?.difference(&dropping).copied().collect();
    let first = storages.first().map(|storage| (CopyKeyspace::Rows, storage_prefix(*storage)));
    let Some((of, from)) =
        start.or(first.map(|(of, prefix)| (of, Bytes::copy_from_slice(&prefix))))
    else {
        return Ok(Changes::Page {
            keyspace: CopyKeyspace::Rows,
            start: Bytes::new(),
            end: Bytes::new(),
            entries: Vec::new(),
            next: None,
            log,
        });
    };
    let storage = storage_of(&from);
    let all = KeyRange::prefix(&storage_prefix(storage));
    let end =
        all.end.ok_or_else(|| StorageError::Corrupt("storage IDs are exhausted".to_owned()))?;
    let range = KeyRange { start: from.clone(), end: Some(end.clone()) };
    let (mut entries, mut n_bytes) = (Vec::new(), 0);
    for entry in snapshot.range(keyspace(of), range, false) {
        let (key, value) = entry?;
        n_bytes += key.len() + value.len();
        entries.push(CopyEntry { keyspace: of, key, value: Some(value) });
        if n_bytes >= ANSWER_BYTES {
            break;
        }
    }
    if let Some(last) = entries.last().filter(|_| n_bytes >= ANSWER_BYTES) {
        let end = after(&last.key);
        let next = Some((of, end.clone()));
        return Ok(Changes::Page { keyspace: of, start: from, end, entries, next, log });
    }
    let behind = storages.range((Bound::Excluded(storage), Bound::Unbounded)).next();
    let next = match (behind, of) {
        (Some(storage), of) => Some((of, *storage)),
        (None, CopyKeyspace::Rows) => storages.first().map(|it| (CopyKeyspace::Index, *it)),
        (None, CopyKeyspace::Index) => None,
    };
    let next = next.map(|(of, it)| (of, Bytes::copy_from_slice(&storage_prefix(it))));
    Ok(Changes::Page { keyspace: of, start: from, end, entries, next, log })
}
