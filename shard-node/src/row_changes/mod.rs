//! The row changes of published tables, in the log (docs/adr/0055).
//!
//! `write::capture` records them, and the write set keeps them until the commit. They refer to
//! `definitions`, which the sequencer logs with the `headers`. `read` serves them to gateways.

pub(crate) mod definitions;
pub(crate) mod headers;
pub(crate) mod read;

use cortex_shard_api::{LogIndex, changes::RelationId, ids::Lsn, replica::Place};

use crate::{
    entry::{put_varint, take_varint},
    storage::{Keyspace, Op, StorageError, StorageSnapshot},
};

/// `Keyspace::Meta`: the `Header` of the last transaction with row changes.
pub(crate) const HEADER_KEY: &[u8] = b"published";

/// Describes the row changes of one transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Header {
    /// The bytes of all row changes of the shard, before and after the transaction.
    start: u64,
    end: u64,
    /// A reader of later transactions needs no entry up to this one.
    held: Place,
    relations: Vec<RelationId>,
}

impl Header {
    fn op(&self) -> Op {
        let mut value = Vec::with_capacity(32 + 8 * self.relations.len());
        for number in [self.start, self.end - self.start, self.held.index.0, self.held.lsn.0] {
            put_varint(&mut value, number);
        }
        self.relations.iter().for_each(|id| value.extend_from_slice(&id.to_be_bytes()));
        Op { keyspace: Keyspace::Meta, key: HEADER_KEY.into(), value: Some(value.into()) }
    }

    fn decode(mut value: &[u8]) -> Result<Header, StorageError> {
        let numbers = [(); 4].map(|()| take_varint(&mut value));
        let ([Some(start), Some(n_bytes), Some(index), Some(lsn)], (ids, [])) =
            (numbers, value.as_chunks())
        else {
            return Err(StorageError::Corrupt("a header of row changes is malformed".to_owned()));
        };
        Ok(Header {
            start,
            end: start.saturating_add(n_bytes),
            held: Place { index: LogIndex(index), lsn: Lsn(lsn) },
            relations: ids.iter().copied().map(u64::from_be_bytes).collect(),
        })
    }
}

/// Returns the bytes of all row changes that a state includes.
pub(crate) fn n_logged_bytes(state: &dyn StorageSnapshot) -> Result<u64, StorageError> {
    state.get(Keyspace::Meta, HEADER_KEY)?.map_or(Ok(0), |it| Ok(Header::decode(&it)?.end))
}
