//! Creates a shard from a backup of its state and from the log after that state.

use std::io;

use bytes::Bytes;
use cortex_shard_api::{LogIndex, replica::CopyStart};

use crate::{
    checkpoint::Checkpoint,
    log::{Entry, LogOptions, LogPoint, Prefill, SegmentedLog, ShardLog},
    log_holds,
    recovery::{Parts, ShardConfig, replay, write_format},
    replica::install::{NextPage, flush, io_error, store_pages},
    storage::{KeyRange, Keyspace, Op, Storage, StorageError},
    txn::staging::stages::Stages,
};

/// Creates a shard that is as after a crash at the last entry, without its log holds. The entries
/// must include the chunks of the state's open stages. An interrupted restore does not open.
///
/// Each batch is replayed and purged before the next, so a long log needs no disk space.
pub fn roll_forward(
    config: &ShardConfig,
    (start, next_page): (&CopyStart, &mut NextPage),
    batches: &mut dyn Iterator<Item = io::Result<Vec<Entry>>>,
) -> io::Result<()> {
    let parts = Parts::on_disk(config).map_err(io::Error::other)?;
    let storage = &*(parts.storage)(None).map_err(io_error)?;
    store_pages(storage, next_page)?;
    let options = LogOptions { create: true, prefill: Prefill::Off, ..parts.log_options };
    let (log, _) = SegmentedLog::open(parts.log_files, options).map_err(io::Error::other)?;
    let mut checkpoint = Checkpoint::of_copy(start);
    let after = unneeded(storage, checkpoint.index)?;
    for batch in batches {
        let mut batch = batch?;
        let first = batch.partition_point(|it| it.index <= after);
        if batch.iter().any(|it| it.index == start.place.index && it.term != start.term) {
            return Err(io::Error::other("the log does not continue the full backup"));
        }
        let Some(term) = batch.get(first).map(|it| it.term) else { continue };
        if log.last_index() < after {
            log.reset_to(LogPoint { index: after, term: term.min(start.term) })
                .map_err(io::Error::other)?;
        }
        log.append(batch.split_off(first)).map_err(io::Error::other)?;
        if log.last_index() > checkpoint.index {
            let replayed = replay(config.id, &log, storage, checkpoint, log.last_index());
            let (end, counters) = replayed.map_err(io::Error::other)?;
            checkpoint = Checkpoint {
                index: end.applied,
                lsn: end.applied_lsn,
                linked: end.applied,
                counters,
            };
            log.purge_to(unneeded(storage, end.applied)?).map_err(io::Error::other)?;
            storage.tick();
        }
    }
    if log.last_index() < start.place.index {
        if after < start.place.index {
            return Err(io::Error::other("the log ends before the full backup"));
        }
        log.reset_to(LogPoint { index: after, term: start.term }).map_err(io::Error::other)?;
    }
    log.sync().map_err(io::Error::other)?;
    release_holds(storage).and_then(|()| flush(storage)).map_err(io_error)?;
    checkpoint.write(&*parts.files, &storage.versions()?)?;
    write_format(config.id, &*parts.files)
}

/// Returns the last entry that no commit after `applied` needs.
fn unneeded(storage: &dyn Storage, applied: LogIndex) -> io::Result<LogIndex> {
    Ok(Stages::load(&*storage.snapshot()).map_err(io_error)?.purge_limit(applied))
}

fn release_holds(storage: &dyn Storage) -> Result<(), StorageError> {
    let (state, keyspace) = (storage.snapshot(), Keyspace::Meta);
    let holds = state.range(keyspace, KeyRange::prefix(log_holds::PREFIX), false);
    let delete = |(key, _): (Bytes, Bytes)| Op { keyspace, key, value: None };
    storage.apply(holds.map(|it| it.map(delete)).collect::<Result<_, _>>()?)
}
