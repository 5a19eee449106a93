//! Commit markers: durable outcomes of transactions, which any later leader can report.
//!
//! A marker is written only if it is absent: by the commit, or by `resolve_commit` as an abort. So
//! the first of the two in the log decides (docs/adr/0038).

use bytes::Bytes;
use cortex_shard_api::{ShardError, TxnId};

use super::request::Guard;
use crate::{
    core::Core,
    storage::{Keyspace, Op},
};

/// `Keyspace::Kv`: `[prefix][transaction u64 BE]` → 1 if committed, 0 if aborted.
const PREFIX: u8 = 7;

fn key(txn: TxnId) -> Vec<u8> {
    [&[PREFIX][..], &txn.0.to_be_bytes()].concat()
}

/// Returns the guard that a transaction has no marker.
pub(crate) fn absent(txn: TxnId) -> Guard {
    Guard { key: key(txn), value: None }
}

/// Returns the operation that stores a marker, or deletes it for `None`.
pub(crate) fn op(txn: TxnId, is_committed: Option<bool>) -> Op {
    let value = is_committed.map(|it| Bytes::from(vec![u8::from(it)]));
    Op { keyspace: Keyspace::Kv, key: key(txn).into(), value }
}

/// Returns whether a transaction is committed, or `None` if it has no marker.
pub(crate) fn read(core: &Core, txn: TxnId) -> Result<Option<bool>, ShardError> {
    let stored = core.published.load().snapshot.get(Keyspace::Kv, &key(txn));
    Ok(stored.map_err(|error| core.storage_error(error))?.map(|value| value[..] == [1]))
}
