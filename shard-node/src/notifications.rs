//! The queue of notifications, which is part of the shard's state.
//!
//! A commit adds its notifications as one record, and removes the oldest records that no longer
//! fit. So the queue is as durable as the commit, and every replica has it. The key of a record is
//! its offset, and the next record follows at the offset plus its size. See docs/format/entries.md.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use cortex_shard_api::{
    Oid, ShardError,
    ids::Term,
    notifications::{Notification, QUEUE_BYTES_MAX, QueuePage, QueuePosition},
};

use crate::{
    core::Core,
    storage::{Keyspace, Op, StorageError, StorageSnapshot},
};

/// `Keyspace::Meta`. A large commit needs ascending keys, so these sort after the other keys that a
/// commit writes, and the head after the records.
const RECORD_PREFIX: &[u8] = b"queue/";
pub(crate) const HEAD_KEY: &[u8] = b"queue0";

/// The least size of a record, which bounds the number of records.
const RECORD_BYTES_MIN: u64 = 1024;

/// A page ends after the record that takes it beyond this size.
const PAGE_BYTES: u64 = 1 << 20;

/// The extent of the queue.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Head {
    /// The offset of the oldest record.
    first: u64,
    end: QueuePosition,
}

fn corrupt<T>(_: T) -> StorageError {
    StorageError::Corrupt("a stored notification is malformed".to_owned())
}

fn record_key(offset: u64) -> Bytes {
    [RECORD_PREFIX, &offset.to_be_bytes()].concat().into()
}

fn size_of_record(record: &[u8]) -> u64 {
    (record.len() as u64).max(RECORD_BYTES_MIN)
}

impl Head {
    pub(crate) fn load(state: &dyn StorageSnapshot) -> Result<Head, StorageError> {
        let Some(mut value) = state.get(Keyspace::Meta, HEAD_KEY)? else {
            return Ok(Head::default());
        };
        let mut next = || value.try_get_u64().map_err(corrupt);
        Ok(Head { first: next()?, end: QueuePosition { offset: next()?, term: Term(next()?) } })
    }

    /// Returns the new head and the operations that add a record. `state` may lack the newest
    /// records, which are then not removed yet.
    pub(crate) fn append(
        self,
        state: &dyn StorageSnapshot,
        term: Term,
        notifications: &[Notification],
    ) -> Result<(Head, Vec<Op>), StorageError> {
        let op = |key, value: Option<Vec<u8>>| Op {
            keyspace: Keyspace::Meta,
            key,
            value: value.map(Bytes::from),
        };
        let record = encode(self.end.term, term, notifications);
        let end = QueuePosition { offset: self.end.offset + size_of_record(&record), term };
        let (mut first, mut ops) = (self.first, Vec::new());
        while end.offset - first > QUEUE_BYTES_MAX
            && let Some(oldest) = state.get(Keyspace::Meta, &record_key(first))?
        {
            ops.push(op(record_key(first), None));
            first += size_of_record(&oldest);
        }
        ops.push(op(record_key(self.end.offset), Some(record)));
        let head = [first, end.offset, term.0].map(u64::to_be_bytes).concat();
        ops.push(op(Bytes::from_static(HEAD_KEY), Some(head)));
        Ok((Head { first, end }, ops))
    }
}

fn encode(previous: Term, term: Term, notifications: &[Notification]) -> Vec<u8> {
    let mut record = [previous.0, term.0].map(u64::to_be_bytes).concat();
    for notification in notifications {
        record.put_u32(notification.database.0);
        record.put_i32(notification.process_id);
        for text in [&notification.channel, &notification.payload] {
            record.put_u32(u32::try_from(text.len()).unwrap_or(u32::MAX));
            record.put_slice(text.as_bytes());
        }
    }
    record
}

/// Returns the term of the previous record, the record's own term, and its notifications.
fn decode(mut record: &[u8]) -> Result<(Term, Term, Vec<Notification>), StorageError> {
    fn text(record: &mut &[u8]) -> Result<String, StorageError> {
        let length = record.try_get_u32().map_err(corrupt)? as usize;
        let bytes = record.split_off(..length).ok_or_else(|| corrupt(()))?;
        String::from_utf8(bytes.to_vec()).map_err(corrupt)
    }
    let previous = Term(record.try_get_u64().map_err(corrupt)?);
    let term = Term(record.try_get_u64().map_err(corrupt)?);
    let mut notifications = Vec::new();
    while !record.is_empty() {
        notifications.push(Notification {
            database: Oid(record.try_get_u32().map_err(corrupt)?),
            process_id: record.try_get_i32().map_err(corrupt)?,
            channel: text(&mut record)?,
            payload: text(&mut record)?,
        });
    }
    Ok((previous, term, notifications))
}

/// Answers `read_notifications`.
pub(crate) async fn read(
    core: &Core,
    after: Option<QueuePosition>,
    wait: Duration,
) -> Result<QueuePage, ShardError> {
    let mut added = core.notified.subscribe();
    let read = || {
        let state = core.published.load().snapshot.clone();
        page(&*state, after).map_err(|error| core.storage_error(error))
    };
    let page = read()?;
    if Some(page.next) != after || tokio::time::timeout(wait, added.changed()).await.is_err() {
        return Ok(page);
    }
    read()
}

fn page(
    state: &dyn StorageSnapshot,
    after: Option<QueuePosition>,
) -> Result<QueuePage, StorageError> {
    let end = Head::load(state)?.end;
    let start = after.unwrap_or(end);
    let (mut next, mut transactions) = (start, Vec::new());
    while next != end && next.offset - start.offset < PAGE_BYTES {
        let gap = || Ok(QueuePage { transactions: Vec::new(), next: end, has_gap: true });
        let Some(record) = state.get(Keyspace::Meta, &record_key(next.offset))? else {
            return gap();
        };
        let (previous, term, notifications) = decode(&record)?;
        if previous != next.term {
            return gap();
        }
        transactions.push((next.offset, notifications));
        next = QueuePosition { offset: next.offset + size_of_record(&record), term };
    }
    Ok(QueuePage { transactions, next, has_gap: false })
}
