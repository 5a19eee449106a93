//! The last part of a full copy: the log from the oldest open stage or log hold up to the copied
//! state.
//!
//! A later commit record needs the chunks of a stage. The copy cannot wait for the stage to end,
//! because the quorum that ends it may need this replica.
//!
//! A key has an entry's index and term, and the value is its payload. The first key names the entry
//! before the part.

use std::io;

use bytes::{Buf, Bytes};
use cortex_shard_api::{
    LogIndex, ShardError,
    ids::Term,
    replica::{LOG_BYTES, Page},
};

use super::{
    install::{NextPage, PARTS},
    tail::term_of,
};
use crate::{
    core::Core,
    log::{Entry, LogError, LogPoint, ShardLog},
    log_holds,
    txn::{
        snapshot::Published,
        staging::stages::{self, Stages},
    },
};

pub(super) const PART: u8 = PARTS + 1;

fn key_of(index: LogIndex, term: Term) -> Bytes {
    [index.0, term.0].map(u64::to_be_bytes).concat().into()
}

fn point_of(mut key: &[u8]) -> Option<LogPoint> {
    Some(LogPoint { index: LogIndex(key.try_get_u64().ok()?), term: Term(key.try_get_u64().ok()?) })
}

/// True if a state with this key of `Keyspace::Meta` has such a part.
pub(super) fn is_needed_by(key: &[u8]) -> bool {
    key.starts_with(stages::PREFIX) || key.starts_with(log_holds::PREFIX)
}

/// True if a copy that starts now reads nothing from a damaged log.
pub(super) fn is_empty(core: &Core) -> bool {
    Stages::load(&*core.published.load().snapshot).is_ok_and(|stages| !stages.any_open())
}

/// Returns the page after a key, or the first page.
pub(super) fn read(core: &Core, state: &Published, after: &[u8]) -> Result<Page, ShardError> {
    let failed = |error: LogError| error.into_shard_error(core.id);
    let entries: Vec<_> = match point_of(after) {
        Some(last) => {
            let range = LogIndex(last.index.0.saturating_add(1))..LogIndex(state.applied.0 + 1);
            let entries = core.log.read(range, LOG_BYTES).map_err(failed)?;
            entries.into_iter().map(|it| (key_of(it.index, it.term), it.payload)).collect()
        }
        None => {
            let stages = Stages::load(&*state.snapshot).map_err(|error| core.storage_error(error));
            let purged = core.log.purge_point().index.min(state.applied);
            let held = core.log.damage().is_none().then(|| core.held_after(state.applied));
            let index = stages?.purge_limit(held.unwrap_or(state.applied).max(purged));
            vec![(key_of(index, term_of(core, index).map_err(failed)?), Bytes::new())]
        }
    };
    Ok(Page { next: entries.last().map(|(key, _)| key.clone()), entries })
}

/// Fills a new log, which must then end at `end`.
pub(super) fn store(log: &dyn ShardLog, end: LogPoint, next_page: &mut NextPage) -> io::Result<()> {
    let incomplete = || io::Error::other("the leader's log is incomplete");
    let start = next_page(PART)?.and_then(|page| point_of(&page.first()?.0));
    log.reset_to(start.ok_or_else(incomplete)?).map_err(io::Error::other)?;
    while let Some(page) = next_page(PART)?.filter(|page| !page.is_empty()) {
        let entries = page.into_iter().map(|(key, payload)| {
            point_of(&key).map(|LogPoint { index, term }| Entry { term, index, payload })
        });
        let entries = entries.collect::<Option<_>>().ok_or_else(incomplete)?;
        log.append(entries).map_err(io::Error::other)?;
    }
    log.sync().map_err(io::Error::other)?;
    (log.last_point() == end).then_some(()).ok_or_else(incomplete)
}
