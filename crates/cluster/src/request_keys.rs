//! Stores the keys of HTTP requests in the meta shard, so that no request runs twice
//! (docs/adr/0065).
//!
//! A key contains its creation time. Gateways reject an old key, so its entry can be deleted.

use std::time::Duration;

use cortex_shard_api::{
    ShardError,
    client::{MetaWrite, ShardClient},
};

use crate::{clock::now_micros, meta_keys::REQUEST_KEYS};

/// The greatest distance between the time of a key and the clock of a gateway.
pub const SKEW_MAX: Duration = Duration::from_secs(15 * 60);

/// The clocks of two gateways may differ by this much, minus `SKEW_MAX`.
const RETENTION: Duration = Duration::from_secs(3600);

/// A scan has no limit, so the entries are grouped into buckets of a few seconds.
const BUCKET_MILLIS: u64 = 8000;

/// Deletes in one write, so that a sweep does not delay the other writes of the meta shard.
const DELETES_MAX: usize = 1000;

const BUCKET: u8 = 0;
const KEY: u8 = 1;

/// The bytes of a UUID of version 7.
#[derive(Clone, Copy)]
pub struct RequestKey(pub [u8; 16]);

/// The answer to a request that wants to run.
#[derive(Debug, PartialEq)]
pub enum Claim {
    /// No other request with this key has run, or will run.
    Granted,
    Repeated,
    /// The time of the key is beyond `SKEW_MAX`, so an earlier entry may have been deleted.
    Expired,
}

fn prefix(kind: u8, bucket: &[u8]) -> Vec<u8> {
    [&REQUEST_KEYS[..], &[kind], bucket].concat()
}

fn bucket_of(millis: u64) -> [u8; 8] {
    (millis / BUCKET_MILLIS).to_be_bytes()
}

fn now_millis() -> u64 {
    now_micros().cast_unsigned() / 1000
}

impl RequestKey {
    fn millis(self) -> u64 {
        (u128::from_be_bytes(self.0) >> 80) as u64
    }

    fn is_expired(self) -> bool {
        Duration::from_millis(self.millis().abs_diff(now_millis())) > SKEW_MAX
    }

    /// Stores the key durably, unless it is stored.
    pub async fn claim(self, meta: &dyn ShardClient) -> Result<Claim, ShardError> {
        if self.is_expired() {
            return Ok(Claim::Expired);
        }
        let bucket = bucket_of(self.millis());
        let entry = [&prefix(KEY, &bucket)[..], &self.0].concat();
        let keys = [prefix(BUCKET, &bucket), entry.clone()];
        let writes = keys.map(|key| MetaWrite { key, value: Some(vec![1]) });
        match meta.meta_write((entry, None), writes.into()).await {
            // A write that was delayed may have followed a sweep.
            Ok(_) if self.is_expired() => Ok(Claim::Expired),
            Ok(_) => Ok(Claim::Granted),
            Err(ShardError::MetaConflict) => Ok(Claim::Repeated),
            Err(error) => Err(error),
        }
    }
}

/// Deletes the keys that no gateway accepts any longer. Several gateways may sweep at once.
pub async fn sweep(meta: &dyn ShardClient) -> Result<(), ShardError> {
    sweep_before(meta, now_millis().saturating_sub(RETENTION.as_millis() as u64)).await
}

/// Deletes the buckets that end before a time, in milliseconds since 1970-01-01 UTC.
pub async fn sweep_before(meta: &dyn ShardClient, millis: u64) -> Result<(), ShardError> {
    let (buckets, end) = (prefix(BUCKET, &[]), prefix(BUCKET, &bucket_of(millis)));
    for (bucket, _) in meta.meta_scan(&buckets).await?.into_iter().filter(|it| it.0 < end) {
        let entries = meta.meta_scan(&prefix(KEY, &bucket[buckets.len()..])).await?;
        // The bucket goes last, so that the next sweep finishes an interrupted one.
        let keys = Vec::from_iter(entries.into_iter().map(|it| it.0).chain([bucket]));
        for keys in keys.chunks(DELETES_MAX) {
            let deletes = keys.iter().map(|key| MetaWrite { key: key.to_vec(), value: None });
            // No entry has the bare prefix, so the guard always holds.
            meta.meta_write((REQUEST_KEYS.to_vec(), None), deletes.collect()).await?;
        }
    }
    Ok(())
}
