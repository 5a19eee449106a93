//! Keys of the entries that tie the catalog to the logs of data shards (docs/format/catalog.md).

use bytes::Bytes;
use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{
    ShardError, ShardId,
    client::{MetaWrite, ShardClient},
};
use serde::de::DeserializeOwned;

const PREFIX: u8 = 6;

pub(crate) const TOPOLOGY: [u8; 2] = [PREFIX, 14];
pub(crate) const SUBSCRIPTIONS: [u8; 2] = [PREFIX, 40];
pub(crate) const REQUEST_KEYS: [u8; 2] = [PREFIX, 41];
pub(crate) const STORAGE_HOLD: [u8; 2] = [PREFIX, 1];
pub(crate) const PENDING_COMMIT: [u8; 2] = [PREFIX, 2];

/// The catalog version that the last switchover of the meta shard has handed over.
pub(crate) const HANDED_OVER: [u8; 2] = [PREFIX, 4];

/// The prefix of the partial commits, which the transaction ID follows.
pub(crate) const PARTIAL_COMMITS: [u8; 2] = [PREFIX, 5];

/// The prefix of the online changes of placements, which their ID follows.
pub(crate) const PLACEMENT_CHANGES: [u8; 2] = [PREFIX, 6];

/// The prefixes of the replication slots, and of the removed shards that had row changes. Key 26 is
/// `CATALOG_EVENT_KEY`.
pub(crate) const SLOTS: [u8; 2] = [PREFIX, 27];
pub(crate) const RETIRED_SHARDS: [u8; 2] = [PREFIX, 28];

/// Limit on the attempts of a guarded write. Each conflict is another process's success.
pub(crate) const TRIES_MAX: usize = 10;

/// Returns the key that lists the tables which a version dropped. The keys form a ring of 16,384.
pub(crate) fn dropped_fences(version: u64) -> Vec<u8> {
    [&[PREFIX, 24][..], &((version % (1 << 14)) as u16).to_be_bytes()].concat()
}

/// The number of versions in the journal of the catalog.
pub(crate) const JOURNAL_LEN: u64 = 32;

pub(crate) fn journal(version: u64) -> Vec<u8> {
    vec![PREFIX, 7, (version % JOURNAL_LEN) as u8]
}

/// Returns the key of the catalog version and the stamp at which a shard was found empty.
pub(crate) fn emptied(shard: ShardId) -> Vec<u8> {
    [&[PREFIX, 25][..], &shard.0.to_be_bytes()].concat()
}

pub(crate) fn slot(name: &str) -> Vec<u8> {
    [&SLOTS[..], name.as_bytes(), &[0]].concat()
}

pub(crate) fn retired(shard: ShardId) -> Vec<u8> {
    [&RETIRED_SHARDS[..], &shard.0.to_be_bytes()].concat()
}

pub(crate) fn required_position(shard: ShardId) -> Vec<u8> {
    [&[PREFIX, 0][..], &shard.0.to_be_bytes()].concat()
}

/// Returns the key that names the pending commit which was published on top of a version. The keys
/// form a ring of 256, because a gateway reads its receipt within seconds.
pub(crate) fn receipt(base_version: u64) -> Vec<u8> {
    vec![PREFIX, 3, base_version as u8]
}

/// Reads an entry whose key is not a prefix of another key.
pub(crate) async fn read(shard: &dyn ShardClient, key: &[u8]) -> Result<Option<Bytes>, ShardError> {
    Ok(shard.meta_scan(key).await?.pop().map(|(_, value)| value))
}

pub(crate) fn decode<T: DeserializeOwned>(value: &[u8]) -> Result<T, PgError> {
    ciborium::from_reader(value).map_err(|error| {
        let message = format!("could not read an entry of the meta shard: {error}");
        PgError::new(SqlState::DATA_CORRUPTED, message)
    })
}

/// Replaces an entry atomically. `change` must be idempotent, because it is retried.
pub(crate) async fn update<E: From<ShardError>>(
    meta: &dyn ShardClient,
    key: &[u8],
    mut change: impl FnMut(Option<&[u8]>) -> Result<Option<Vec<u8>>, E>,
) -> Result<(), E> {
    for _ in 0..TRIES_MAX {
        let old = read(meta, key).await?.map(Vec::from);
        let value = change(old.as_deref())?;
        if value == old {
            return Ok(());
        }
        let write = MetaWrite { key: key.to_vec(), value };
        match meta.meta_write((key.to_vec(), old), vec![write]).await {
            Err(ShardError::MetaConflict | ShardError::OutcomeUnknown { .. }) => {}
            written => return Ok(written.map(drop)?),
        }
    }
    Err(ShardError::MetaConflict.into())
}

pub(crate) async fn delete(meta: &dyn ShardClient, key: &[u8]) -> Result<(), ShardError> {
    update(meta, key, |_| Ok(None)).await
}
