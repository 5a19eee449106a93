//! Checks that a row which a cursor has read without a lock still has its key.
//!
//! The cursor has only the row's key, which another transaction can change or give to a new row.
//! The check follows the write or the lock, which keeps the answer valid.

use std::time::{Duration, Instant};

use cortex_errors::PgError;
use cortex_shard_api::{ShardId, TableDescriptor, client::Key, key, removals};
use futures::future::try_join_all;

use super::concurrent_update;
use crate::session::shared::Gateway;

/// The delay of an answer makes a removal look more recent, so a close result is requested again.
const REQUESTS_MAX: usize = 8;

/// The clocks of two machines may differ by one part in this many.
const DRIFT_DIVISOR: u32 = 5_000;

pub(crate) struct UnlockedRow {
    pub key: Key,
    /// See `Portal::begun`.
    pub begun: Instant,
    /// True if the statement finds the row by its primary key, under any shard key.
    pub follows_moves: bool,
}

impl UnlockedRow {
    /// Fails with 40001 if the statement may have found another row, or missed the cursor's.
    pub async fn check(
        &self,
        gateway: &Gateway,
        table: &TableDescriptor,
        is_found: bool,
    ) -> Result<(), PgError> {
        if !gateway.supports(removals::SINCE) {
            return Ok(());
        }
        let shard = key::shard_of_key(table, &self.key);
        let own @ [.., has_moved] = self.removals(gateway, table, shard, &self.key).await?;
        // The keys that a moved row has had since are unknown.
        let shards = table.written_shards().into_iter().filter(|_| has_moved);
        let asked = Vec::from_iter(shards.map(|it| self.removals(gateway, table, it, &[])));
        let mut all = try_join_all(asked).await?.into_iter().chain([own]);
        let is_lost = has_moved && !self.follows_moves;
        if !is_lost
            && !all.any(|[is_deleted, has_new_key, _]| is_deleted && is_found || has_new_key)
        {
            return Ok(());
        }
        Err(concurrent_update().with_detail(format!(
            "Another transaction may have replaced the cursor's row of \"{}\", or changed its key.",
            table.name
        )))
    }

    /// Returns for each of `RemovalKind::ALL` whether it may have followed the cursor's snapshot.
    async fn removals(
        &self,
        gateway: &Gateway,
        table: &TableDescriptor,
        shard: ShardId,
        key: &[u8],
    ) -> Result<[bool; 3], PgError> {
        let (client, mut are_recent) = (gateway.shards.get(shard)?, [true; 3]);
        for _ in 0..REQUESTS_MAX {
            let sent = self.begun.elapsed();
            let ages = client.removal_ages(table.storage, key.to_vec()).await?;
            let (received, mut is_close) = (self.begun.elapsed(), false);
            let drift = if client.is_remote() { received / DRIFT_DIVISOR } else { Duration::ZERO };
            for (is_recent, age) in are_recent.iter_mut().zip(ages) {
                *is_recent &= age < received + drift;
                is_close |= *is_recent && age >= sent;
            }
            if !is_close {
                break;
            }
        }
        Ok(are_recent)
    }
}
