//! Reads changes of reference tables on the shard with their primary copies, from the log or from a
//! snapshot.
//!
//! Only durable, applied data is read, so a copy is never ahead of its primary copy, even after a
//! crash.

use std::{collections::BTreeSet, ops::Bound};

use bytes::Bytes;
use cortex_shard_api::{
    LogIndex, ShardError, ShardId, StorageId,
    copies::{CHANGES_BYTES, Changes, CopyCursor, CopyEntry, CopyKeyspace, CopyPart},
    key::storage_prefix,
};

use super::{Link, keyspace, storages};
use crate::{
    apply::dropping,
    core::Core,
    entry::{Chunks, Entry, OpenChunks, StoredOps},
    incarnations::Incarnations,
    log::LogError,
    stats::storage_of,
    storage::{KeyRange, Keyspace, StorageError, after, storage_error},
    txn::snapshot::ReadView,
};

/// Size at which an answer is split. Tests use a small size, so that transactions of many parts
/// stay fast.
const ANSWER_BYTES: usize = if cfg!(test) { 6 << 10 } else { CHANGES_BYTES };

/// Maximum log bytes scanned per answer. If nothing is found, the reader receives the position
/// reached.
const LOOKED_THROUGH_BYTES: usize = 32 << 20;

/// Why reading stops.
enum Stop {
    /// The log was purged where the reader is.
    Purged,
    Failed(ShardError),
}

impl Stop {
    fn of_log(shard: ShardId, error: LogError) -> Stop {
        match error {
            LogError::Purged { .. } => Stop::Purged,
            other => Stop::Failed(other.into_shard_error(shard)),
        }
    }

    fn of_storage(shard: ShardId, error: impl Into<StorageError>) -> Stop {
        Stop::Failed(storage_error(shard, error.into()))
    }
}

/// Returns the changes after a cursor. If there are none, the result is empty and has the same
/// cursor.
pub(crate) fn of_log(core: &Core, cursor: CopyCursor) -> Result<Changes, ShardError> {
    if !core.incarnations.contains(cursor) {
        return Ok(Changes::Behind);
    }
    let read = match cursor.part {
        Some(part) => read_part(core, part),
        None => read_log(core, cursor.after),
    };
    match read {
        Ok((entries, next)) => Ok(Changes::Log { entries, next: core.incarnations.marked(next) }),
        Err(Stop::Purged) => Ok(Changes::Behind),
        Err(Stop::Failed(error)) => Err(error),
    }
}

fn read_log(core: &Core, after: LogIndex) -> Result<(Vec<CopyEntry>, CopyCursor), Stop> {
    let published = core.published.load_full();
    let end = published.applied;
    let corrupt = |error: StorageError| Stop::of_storage(core.id, error);
    if after > end {
        // A position in another history: a log that was lost and recreated.
        return Err(Stop::Purged);
    }
    let mut next = CopyCursor::behind(after);
    let mut entries = Vec::new();
    if Link::newest(&*published.snapshot).map_err(corrupt)? <= after {
        return Ok((entries, next));
    }
    let start = LogIndex(after.0 + 1).max(core.log.first_index());
    if start.0 > after.0 + 1 && core.purged_link() > after {
        return Err(Stop::Purged);
    }
    let (mut n_bytes, mut n_looked_through) = (0, 0);
    let mut begun = None;
    for entry in core.log.replay(start..LogIndex(end.0 + 1)) {
        let entry = entry.map_err(|error| Stop::of_log(core.id, error))?;
        n_looked_through += entry.payload.len();
        let decoded = Entry::decode(&entry.payload);
        let before = begun.take();
        match decoded.map_err(|error| Stop::of_storage(core.id, error))? {
            Entry::Batch { ops, .. } => {
                if let Some((link, ops)) = linked(ops.at(entry.index)).map_err(corrupt)? {
                    n_bytes += take(core, &link, ops, &mut entries)?;
                }
            }
            Entry::Commit { chunks, .. } => {
                let first = chunks.begin_at(before).map_err(corrupt)?;
                let part = CopyPart { first, next: first, commit: entry.index };
                if link_of_chunks(core, part)?.is_some() {
                    if entries.is_empty() {
                        return read_part(core, part);
                    }
                    break;
                }
            }
            // Its commit record tells what it is.
            Entry::Chunk { id, .. } => {
                begun = Some(OpenChunks::with(before, id, entry.index));
                continue;
            }
            Entry::Stage
            | Entry::StagedChunk { .. }
            | Entry::Discard { .. }
            | Entry::Drop { .. }
            | Entry::Dropped { .. } => {}
        }
        next.after = entry.index;
        if n_bytes >= ANSWER_BYTES || n_looked_through >= LOOKED_THROUGH_BYTES {
            break;
        }
    }
    Ok((entries, next))
}

/// The next chunk of a big transaction that has one for copies.
fn read_part(core: &Core, mut part: CopyPart) -> Result<(Vec<CopyEntry>, CopyCursor), Stop> {
    let corrupt = |what: &str| Stop::of_storage(core.id, StorageError::Corrupt(what.to_owned()));
    let link = link_of_chunks(core, part)?;
    let (link, chunks) =
        link.ok_or_else(|| corrupt("a part of a transaction without reference tables"))?;
    let mut entries = Vec::new();
    let mut n_bytes = 0;
    for entry in core.log.replay(part.next..part.commit) {
        let entry = entry.map_err(|error| Stop::of_log(core.id, error))?;
        part.next = LogIndex(entry.index.0 + 1);
        let decoded = Entry::decode(&entry.payload);
        let decoded = decoded.map_err(|error| Stop::of_storage(core.id, error))?;
        let Some(ops) = chunks.ops_of(decoded) else {
            continue;
        };
        n_bytes += take(core, &link, ops.at(part.commit), &mut entries)?;
        if n_bytes >= ANSWER_BYTES {
            break;
        }
    }
    Ok((entries, chunks.cursor(part)))
}

/// The link of a transaction that takes several entries.
fn link_of_chunks(core: &Core, part: CopyPart) -> Result<Option<(Link, Chunks)>, Stop> {
    let corrupt = |what: &str| Stop::of_storage(core.id, StorageError::Corrupt(what.to_owned()));
    let missing = || corrupt("a transaction lacks its chunks or its commit record");
    let read = |index: LogIndex| {
        let entry = core.log.replay(index..LogIndex(index.0 + 1)).next().ok_or_else(missing)?;
        let entry = entry.map_err(|error| Stop::of_log(core.id, error))?;
        Entry::decode(&entry.payload).map_err(|error| Stop::of_storage(core.id, error))
    };
    let Entry::Commit { chunks, ops, .. } = read(part.commit)? else { return Err(missing()) };
    let ops = match chunks {
        Chunks::Staged(_) => ops,
        Chunks::Of(_) | Chunks::From(_) => chunks.ops_of(read(part.first)?).ok_or_else(missing)?,
    };
    let linked = linked(ops.at(part.commit)).map_err(|error| Stop::of_storage(core.id, error))?;
    Ok(linked.map(|(link, _)| (link, chunks)))
}

/// The link in front of operations, if they have one.
fn linked(mut ops: StoredOps) -> Result<Option<(Link, StoredOps)>, StorageError> {
    let Some(first) = ops.next().transpose()? else { return Ok(None) };
    Ok(Link::of_op(&first)?.map(|link| (link, ops)))
}

/// Collects the operations on reference tables, and returns their size.
fn take(
    core: &Core,
    link: &Link,
    ops: StoredOps,
    entries: &mut Vec<CopyEntry>,
) -> Result<usize, Stop> {
    let mut n_bytes = 0;
    for op in ops {
        let op = op.map_err(|error| Stop::of_storage(core.id, error))?;
        let keyspace = match op.keyspace {
            Keyspace::Rows => CopyKeyspace::Rows,
            Keyspace::Index => CopyKeyspace::Index,
            Keyspace::Kv | Keyspace::Meta => continue,
        };
        if link.storages.contains(&storage_of(&op.key)) {
            n_bytes += op.key.len() + op.value.as_ref().map_or(0, Bytes::len);
            entries.push(CopyEntry { keyspace, key: op.key, value: op.value });
        }
    }
    Ok(n_bytes)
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
