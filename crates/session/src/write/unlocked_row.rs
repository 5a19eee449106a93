//! Checks that WHERE CURRENT OF has found the row of a cursor without locks.
//!
//! The cursor has only the row's key, which another transaction can change or give to a new row.
//! The check follows the write, whose lock keeps the answer valid.

use std::time::{Duration, Instant};

use cortex_errors::PgError;
use cortex_shard_api::{ShardId, TableDescriptor, client::Key, key};
use futures::future::try_join_all;

use super::concurrent_update;
use crate::session::shared::Gateway;

/// The delay of an answer makes a removal look more recent, so a close result is requested again.
const REQUESTS_MAX: usize = 8;

/// The clocks of two machines may differ by one part in this many.
const DRIFT_DIVISOR: u32 = 5_000;

pub(super) struct UnlockedRow {
    pub cursor: String,
    pub key: Key,
    /// See `Portal::begun`.
    pub begun: Instant,
}

impl UnlockedRow {
    /// Fails with 40001 if the statement may have written another row, or missed the cursor's.
    pub async fn check(
        &self,
        gateway: &Gateway,
        table: &TableDescriptor,
        has_written: bool,
    ) -> Result<(), PgError> {
        let shard = key::shard_of_key(table, &self.key);
        let own @ [.., has_moved] = self.removals(gateway, table, shard, &self.key).await?;
        // The keys that a moved row has had since are unknown.
        let shards = table.written_shards().into_iter().filter(|_| has_moved);
        let asked = Vec::from_iter(shards.map(|it| self.removals(gateway, table, it, &[])));
        let mut all = try_join_all(asked).await?.into_iter().chain([own]);
        if !all.any(|[is_deleted, has_new_key, _]| is_deleted && has_written || has_new_key) {
            return Ok(());
        }
        let detail = format!(
            "Another transaction may have replaced the row of cursor \"{}\", or changed its key.",
            self.cursor
        );
        let hint = "Retry the transaction, or declare the cursor with FOR UPDATE.";
        Err(concurrent_update().with_detail(detail).with_hint(hint))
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
