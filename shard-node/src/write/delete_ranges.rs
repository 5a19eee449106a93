//! Deletes ranges of row keys in one pass, without sending the keys through the gateway.

use bytes::Bytes;
use cortex_shard_api::{
    ShardError, SnapshotId,
    client::{RequestContext, StoredRow, WriteOutcome},
    key::{is_owned, storage_prefix},
    row::apart::{SkippedColumns, whole_len},
};

use super::{
    build::rest,
    statement::{Statement, internal},
};
use crate::{
    storage::KeyRange,
    txn::{locks::LockMode, snapshot::ReadView},
};

/// The keys and rows that are locked and deleted together.
const BATCH_BYTES: usize = if cfg!(test) { 1 << 10 } else { 128 << 10 };

impl Statement<'_> {
    pub(super) async fn delete_ranges(
        &self,
        snapshot: SnapshotId,
        ranges: Vec<(Bytes, Bytes)>,
    ) -> Result<WriteOutcome, ShardError> {
        let (table, core) = (self.table, &self.shard.core);
        let all = KeyRange::prefix(&storage_prefix(table.storage));
        let is_inside = |(start, end): &(Bytes, Bytes)| {
            all.contains(start) && all.end.as_ref().is_none_or(|it| end <= it)
        };
        if !ranges.iter().all(is_inside) || !table.referenced_by.is_empty() || self.base().is_some()
        {
            return Err(internal(self.shard, "these rows cannot be deleted by range"));
        }
        let context = RequestContext { snapshot: Some(snapshot), ..self.context.clone() };
        let view = self.shard.view(&context)?.skipping(SkippedColumns::ALL);
        self.shard.check_version(&view, table)?;
        let (mut affected, mut is_current) = (0, true);
        for (start, end) in ranges {
            let mut rows = view.rows(table, KeyRange { start, end: Some(end) }, false);
            let mut has_more = true;
            while has_more {
                let (mut batch, mut n_bytes) = (Vec::new(), 0);
                while n_bytes < BATCH_BYTES
                    && let Some(row) = rows.next()
                {
                    let row = self.storage(row)?;
                    n_bytes += row.key.len() + whole_len(&row.value);
                    if is_owned(table, &row.key, core.id) {
                        batch.push(row);
                    }
                }
                has_more = n_bytes >= BATCH_BYTES;
                // After a change, the other rows are still locked, so that one retry suffices.
                self.lock_keys(table.oid, keys_of(&batch), LockMode::Update).await?;
                is_current = is_current && self.are_newest(&view, &batch)?;
                if is_current {
                    affected += batch.len() as u64;
                    self.delete_stored(table, batch, false, &mut Vec::new()).await?;
                }
                rest(self).await?;
            }
        }
        Ok(if is_current {
            WriteOutcome::Done { affected, rows: Vec::new() }
        } else {
            WriteOutcome::Retry
        })
    }

    fn are_newest(&self, view: &ReadView, locked: &[StoredRow]) -> Result<bool, ShardError> {
        let newest = self.view_of_rows();
        if newest.applied() == view.applied() {
            return Ok(true);
        }
        let found = self.storage(newest.rows_at(self.table, &keys_of(locked), usize::MAX))?;
        Ok(found
            .iter()
            .zip(locked)
            .all(|(now, seen)| now.as_ref().is_some_and(|it| it.version == seen.version)))
    }
}

fn keys_of(rows: &[StoredRow]) -> Vec<Bytes> {
    rows.iter().map(|row| row.key.clone()).collect()
}
