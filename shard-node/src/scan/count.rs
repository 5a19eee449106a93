//! Counts keys without reading their rows, for `count(*)` and OFFSET.

use std::ops::ControlFlow;

use bytes::Bytes;
use cortex_shard_api::{
    ShardError, ShardId,
    client::{COUNT_KEYS_MAX, Counted, ScanSpec},
    descriptor::IndexDescriptor,
    key::{is_entry_owned, is_owned},
};

use crate::{
    storage::{KeyRange, Keyspace, storage_error},
    txn::snapshot::ReadView,
};

/// Answers `Access::Count`.
pub(super) fn count(
    view: &ReadView,
    spec: &ScanSpec,
    index: Option<&IndexDescriptor>,
    (ranges, reverse): (impl Iterator<Item = KeyRange>, bool),
    shard: ShardId,
) -> Result<Counted, ShardError> {
    let limit = spec.limit.map_or(COUNT_KEYS_MAX, |limit| limit.min(COUNT_KEYS_MAX)) as u64;
    let keyspace = if index.is_some() { Keyspace::Index } else { Keyspace::Rows };
    let (mut counted, mut failure) = (Counted::default(), None);
    for range in ranges {
        if counted.n_keys >= limit {
            break;
        }
        let mut visitor = |key: &[u8], value: &[u8]| {
            let is_counted = match index {
                Some(index) => is_entry_owned(&spec.table, index, (key, value), shard),
                None => Ok(is_owned(&spec.table, key, shard)),
            };
            match is_counted {
                Ok(is_counted) => counted.n_keys += u64::from(is_counted),
                Err(error) => failure = Some(error),
            }
            if counted.n_keys < limit && failure.is_none() {
                return ControlFlow::Continue(());
            }
            counted.last = Bytes::copy_from_slice(key);
            ControlFlow::Break(())
        };
        let visited = view.visit(keyspace, range, reverse, &mut visitor);
        visited.map_err(|error| storage_error(shard, error))?;
    }
    failure.map_or(Ok(counted), |error| Err(error.into()))
}
