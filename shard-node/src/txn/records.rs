//! The stored participant records of multi-shard commits (docs/adr/0042).

use bytes::Bytes;
use cortex_shard_api::{
    ShardId, TxnId,
    commits::{ParticipantRecord, RECORDS_PER_PAGE, RecordHead, RecordState},
};

use crate::storage::{KeyRange, Keyspace, Op, StorageError, StorageSnapshot};

/// `Keyspace::Meta`. A large commit needs ascending keys, so these sort after its receipt.
const PREFIX: &[u8] = b"record/";

fn key(txn: TxnId) -> Bytes {
    [PREFIX, &txn.0.to_be_bytes()].concat().into()
}

fn corrupt<T>(_: T) -> StorageError {
    StorageError::Corrupt("a participant record is malformed".to_owned())
}

fn put(
    txn: TxnId,
    shards: &[ShardId],
    record: Option<&ParticipantRecord>,
) -> Result<Op, StorageError> {
    let value = postcard::to_vec(&(shards, record)).map_err(corrupt)?;
    Ok(Op { keyspace: Keyspace::Meta, key: key(txn), value: Some(value.into()) })
}

pub(crate) fn commit_op(txn: TxnId, record: &ParticipantRecord) -> Result<Op, StorageError> {
    put(txn, &Vec::from_iter(record.participants.iter().map(|it| it.0)), Some(record))
}

pub(crate) fn update_op(head: &RecordHead) -> Result<Op, StorageError> {
    match head.state {
        RecordState::Audited => put(head.txn, &head.shards, None),
        _ => Ok(Op { keyspace: Keyspace::Meta, key: key(head.txn), value: None }),
    }
}

fn state_of(has_record: bool) -> RecordState {
    if has_record { RecordState::Committed } else { RecordState::Audited }
}

pub(crate) fn read(
    state: &dyn StorageSnapshot,
    txn: TxnId,
) -> Result<(RecordState, Option<ParticipantRecord>), StorageError> {
    let Some(value) = state.get(Keyspace::Meta, &key(txn))? else {
        return Ok((RecordState::Absent, None));
    };
    let (_, record): (Vec<ShardId>, Option<_>) = postcard::from_bytes(&value).map_err(corrupt)?;
    Ok((state_of(record.is_some()), record))
}

pub(crate) fn page(
    state: &dyn StorageSnapshot,
    first: TxnId,
) -> Result<Vec<RecordHead>, StorageError> {
    let range = KeyRange { start: key(first), ..KeyRange::prefix(PREFIX) };
    let mut heads = Vec::new();
    for entry in state.range(Keyspace::Meta, range, false).take(RECORDS_PER_PAGE) {
        let (key, value) = entry?;
        let txn = TxnId(u64::from_be_bytes(*key.last_chunk().ok_or_else(|| corrupt(()))?));
        // The tag of an `Option` is encoded like a `bool`.
        let ((shards, has_record), _) = postcard::take_from_bytes(&value).map_err(corrupt)?;
        heads.push(RecordHead { txn, shards, state: state_of(has_record) });
    }
    Ok(heads)
}
