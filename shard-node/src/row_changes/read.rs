//! Reads the row changes after a consumer's cursor.

use std::{collections::BTreeSet, sync::Arc};

use cortex_shard_api::{
    ShardError,
    changes::{ChangeCursor, Piece, Pieces, RowChanges, RowChangesRequest},
    copies::CopyCursor,
    hybrid_clock::Stamp,
    log_holds::PROVISIONAL,
    replica::Place,
};

use super::{HEADER_KEY, Header, definitions, n_logged_bytes};
use crate::{
    core::Core,
    entry::{CHUNK_BYTES, StoredOps},
    log_reader::{Consumer, LogReader, Stop},
    stamps,
    storage::{Keyspace, StorageError},
    txn::{snapshot::Published, staging::stages::Stages},
};

/// Size at which an answer ends. A gateway buffers about two answers of each shard.
const ANSWER_BYTES: usize = CHUNK_BYTES;

/// The memory of a piece besides its records.
const PIECE_BYTES: usize = 100;

pub(crate) async fn read(
    core: &Arc<Core>,
    RowChangesRequest { hold, after, wait, .. }: RowChangesRequest,
) -> Result<RowChanges, ShardError> {
    let mut changed = core.rows_changed.subscribe();
    let has_changes = || {
        let n_bytes = n_logged_bytes(&*core.published.load().snapshot);
        n_bytes.map(|it| it != after.n_bytes).map_err(|error| core.storage_error(error))
    };
    if !wait.is_zero() && !has_changes()? {
        // After the time limit, the answer only advances the cursor.
        let _ = tokio::time::timeout(wait, changed.changed()).await;
    }
    // A new shard has only its provisional hold.
    let is_own = |name: &str| name == hold || name == PROVISIONAL;
    if !core.holds().iter().any(|it| is_own(&it.name) && !it.is_invalid) {
        return Ok(RowChanges::HoldInvalid);
    }
    let found = if has_changes()? {
        let shared = core.clone();
        let interrupted = |_| StorageError::Io("a read of the log was interrupted".to_owned());
        let found = crate::blocking(move || pieces(&shared, after)).await.map_err(interrupted);
        found.unwrap_or_else(|error| Err(error.into()))
    } else {
        pieces(core, after)
    };
    found.map(RowChanges::Found).or_else(|stop| stop.if_lost(core.id, RowChanges::PositionLost))
}

fn pieces(core: &Core, after: ChangeCursor) -> Result<Pieces, Stop> {
    let state = core.published.load_full();
    let mut reader = LogReader::new(core, after.log, state.applied)?;
    let end = end_of(core, &state)?;
    let mut found = Collector { cursor: after, ..Collector::default() };
    if end.n_bytes != after.n_bytes {
        reader.transactions(&mut found)?;
    }
    let (pieces, mut next) = (found.pieces, ChangeCursor { log: reader.cursor(), ..found.cursor });
    // The last transaction counts once all of its entries are read.
    let last = found.taken.or(after.log.part.map(|_| found.offered));
    if let Some(header) = last.filter(|_| next.log.part.is_none()) {
        (next.n_bytes, next.held) = (header.end, header.held);
    }
    let has_more = next.n_bytes != end.n_bytes;
    if has_more && next.log.after == state.applied {
        return Err(Stop::Foreign);
    }
    let ids = BTreeSet::from_iter(pieces.iter().flat_map(|it| it.relations.iter().copied()));
    let relations = ids.into_iter().map(|id| Ok((id, definitions::read(&*state.snapshot, id)?)));
    Ok(Pieces {
        relations: relations.collect::<Result<_, StorageError>>()?,
        pieces,
        next: if has_more { next } else { end },
        has_more,
        meta_changed: *core.meta_changed.borrow(),
    })
}

/// Returns the cursor after all changes of a state.
fn end_of(core: &Core, state: &Published) -> Result<ChangeCursor, StorageError> {
    let index = Stages::load(&*state.snapshot)?.before_open(state.applied);
    Ok(ChangeCursor {
        log: core.incarnations.marked(CopyCursor::behind(state.applied)),
        stamp: stamp_of(state)?,
        n_bytes: n_logged_bytes(&*state.snapshot)?,
        held: Place { index, lsn: state.lsn },
    })
}

fn stamp_of(state: &Published) -> Result<Stamp, StorageError> {
    Ok(stamps::decode(state.snapshot.get(Keyspace::Meta, stamps::KEY)?.as_deref()))
}

pub(crate) fn newest_stamp(core: &Core) -> Result<Stamp, ShardError> {
    stamp_of(&core.published.load()).map_err(|error| core.storage_error(error))
}

/// Returns the last state without a higher stamp, and the cursor after it.
pub(crate) fn state_at(
    core: &Core,
    tenure: u64,
    stamp: Stamp,
) -> Result<(Arc<Published>, ChangeCursor), ShardError> {
    let failed = |error| core.storage_error(error);
    for state in core.published.all_recent(tenure).into_iter().rev() {
        if stamp_of(&state).map_err(failed)? <= stamp {
            let cursor = end_of(core, &state).map_err(failed)?;
            return Ok((state, cursor));
        }
    }
    Err(ShardError::Conflict { reason: format!("a late snapshot of shard {}", core.id) })
}

#[derive(Default)]
struct Collector {
    pieces: Vec<Piece>,
    n_bytes: usize,
    /// Has the last stamp, and excludes the transaction `taken`.
    cursor: ChangeCursor,
    /// The transaction that the reader has offered last.
    offered: Header,
    /// The last transaction of which the answer covers an entry.
    taken: Option<Header>,
}

impl Consumer for Collector {
    fn wants(&mut self, head: StoredOps) -> Result<bool, Stop> {
        for op in head {
            let op = op?;
            match (op.keyspace, &op.key[..], op.value.as_deref()) {
                (Keyspace::Meta, stamps::KEY, value) => self.cursor.stamp = stamps::decode(value),
                (Keyspace::Meta, HEADER_KEY, Some(value)) => {
                    self.offered = Header::decode(value)?;
                    return Ok(true);
                }
                (Keyspace::Meta, ..) => {}
                _ => break,
            }
        }
        Ok(false)
    }

    fn take(&mut self, ops: StoredOps, _is_chunk: bool) -> Result<bool, Stop> {
        let Header { start, end, ref relations, .. } = self.offered;
        if self.taken.as_ref().is_none_or(|it| it.end != end) {
            if let Some(before) = self.taken.replace(self.offered.clone()) {
                (self.cursor.n_bytes, self.cursor.held) = (before.end, before.held);
            }
            if start != self.cursor.n_bytes {
                return Err(Stop::Foreign);
            }
        }
        if !ops.changes.is_empty() {
            self.n_bytes += PIECE_BYTES + ops.changes.len();
            // A slice would keep the whole entry in the gateway's memory.
            let records = bytes::Bytes::copy_from_slice(&ops.changes);
            let (stamp, relations) = (self.cursor.stamp, relations.clone());
            self.pieces.push(Piece { stamp, start, end, relations, records });
        }
        Ok(true)
    }

    fn is_empty(&self) -> bool {
        self.taken.is_none()
    }

    fn is_full(&self) -> bool {
        self.n_bytes >= ANSWER_BYTES
    }
}
