//! Makes the copies of rows equal to the rows as they are now.
//!
//! The log only names the rows to read again. Reads and writes alternate, so the newest read of a
//! row always wins, also if the row moves between two source shards.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use cortex_cluster::catalog::{CatalogStore, placement_changes::PlacementChange};
use cortex_errors::PgError;
use cortex_shard_api::{
    LogIndex, MoveId, Oid, ShardError, ShardId, TableDescriptor,
    client::{Access, Key, RequestContext, SCAN_ROWS_MAX, ScanRowsRequest, ScanSpec, StoredRow},
    copies::CopyCursor,
    key::{self, STORAGE_LEN},
    moves::{ApplyMoving, MovePosition, MovedRow, TableRanges},
};
use futures::future::try_join_all;

use super::shadow::{Shadow, has_prefix, origin_prefix};
use crate::cross_shard::fill::after;

/// Bytes of rows in one read, and in one round of writes.
const BATCH_BYTES: usize = 1 << 20;

/// Rows in the first read of a table, when the row size is still unknown.
const FIRST_READ_ROWS: usize = 16;

/// The number of a step has the run in its upper bits, so two runs never write the same step.
const STEP_BITS: u32 = 40;

pub(super) fn step_of(position: &MovePosition) -> LogIndex {
    let (MovePosition::Copying { log, .. } | MovePosition::Following { log }) = position;
    log.after
}

fn point(key: &Key) -> (Bytes, Bytes) {
    (key.clone(), after(key))
}

pub(super) struct Transfer {
    store: Arc<CatalogStore>,
    id: MoveId,
    /// The last step of this run.
    step: u64,
    /// The position of each target shard. It rejects a request that expects another one.
    pub positions: BTreeMap<ShardId, Option<MovePosition>>,
    /// The rows in the next read, by table.
    limits: BTreeMap<Oid, usize>,
    /// The tables that were read since the last flush.
    tables: BTreeSet<Oid>,
    pending: BTreeMap<ShardId, (Vec<TableRanges>, Vec<MovedRow>)>,
    n_bytes: usize,
}

impl Transfer {
    pub fn new(
        store: Arc<CatalogStore>,
        change: &PlacementChange,
        positions: BTreeMap<ShardId, Option<MovePosition>>,
    ) -> Transfer {
        let (limits, tables, pending) = Default::default();
        let step = u64::from(change.run) << STEP_BITS;
        Transfer { store, id: change.id, step, positions, limits, tables, pending, n_bytes: 0 }
    }

    /// Copies the rows of a shard from `start` on, up to a limit. Returns their number, and the key
    /// at which to continue.
    pub async fn copy_page(
        &mut self,
        (shadow, shard): (&Shadow, ShardId),
        start: Key,
    ) -> Result<(usize, Option<Key>), PgError> {
        let mut ranges = key::storage_ranges(shadow.from.storage);
        ranges[0].0 = start;
        let (rows, next) = self.read(shard, &shadow.from, ranges).await?;
        let (n_rows, mut writes) = (rows.len(), Vec::new());
        for row in rows {
            shadow.copy(row, &mut writes)?;
        }
        self.add(shadow, writes);
        self.send(true).await?;
        Ok((n_rows, next))
    }

    /// Copies the rows with these ascending keys again. The caller flushes the writes.
    pub async fn refresh(
        &mut self,
        (shadow, shard): (&Shadow, ShardId),
        mut keys: &[Key],
    ) -> Result<(), PgError> {
        while !keys.is_empty() {
            // Rows of two reads could have the same key of a unique index.
            if self.tables.contains(&shadow.from.oid) || self.n_bytes >= BATCH_BYTES {
                self.flush().await?;
            }
            let asked = &keys[..keys.len().min(SCAN_ROWS_MAX)];
            let (rows, next) =
                self.read(shard, &shadow.from, asked.iter().map(point).collect()).await?;
            let read;
            (read, keys) = keys
                .split_at(asked.partition_point(|key| next.as_ref().is_none_or(|next| key < next)));
            let (mut current, mut writes) = (BTreeMap::new(), Vec::new());
            for row in rows {
                current.insert(row.key.clone(), shadow.copy(row, &mut writes)?);
            }
            // A shard applies the last write of a key.
            let mut all = self.deletions(shadow, read, &current).await?;
            all.append(&mut writes);
            self.add(shadow, all);
        }
        Ok(())
    }

    /// Returns the deletions of the copies of these old keys, except those under a `current` key.
    async fn deletions(
        &mut self,
        shadow: &Shadow,
        keys: &[Key],
        current: &BTreeMap<Key, Key>,
    ) -> Result<Vec<(ShardId, MovedRow)>, PgError> {
        // By shard, each new key with an old key that it was copied from.
        let mut outdated: BTreeMap<ShardId, BTreeSet<(Key, Key)>> = BTreeMap::new();
        let mut deletions = Vec::new();
        for old in keys.iter().filter(|it| shadow.origins.is_empty() && !current.contains_key(*it))
        {
            let new = shadow.implied_key(old);
            outdated
                .entry(key::shard_of_key(&shadow.to, &new))
                .or_default()
                .insert((new, old.clone()));
        }
        for (shard, origins) in &shadow.origins {
            let range = |old: &Key| {
                Some(origin_prefix(origins, old))
                    .and_then(|it| Some((it.clone(), key::prefix_end(&it)?)))
            };
            for origin in self
                .read_all(*shard, origins, keys.iter().filter_map(range).collect(), |it| Ok(it.key))
                .await?
            {
                // No row key is a prefix of another.
                let old = &keys
                    [keys.partition_point(|it| it[STORAGE_LEN..] <= origin[STORAGE_LEN..]) - 1];
                let new = Key::from(
                    [&key::storage_prefix(shadow.to.storage)[..], &origin[old.len()..]].concat(),
                );
                if current.get(old) != Some(&new) {
                    outdated.entry(*shard).or_default().insert((new, old.clone()));
                    deletions.push((*shard, MovedRow { key: origin, value: None }));
                }
            }
        }
        for (shard, mut outdated) in outdated {
            // A row that has changed its old shard key can have kept its new key.
            if has_prefix(&shadow.from) {
                let mut ranges = Vec::from_iter(outdated.iter().map(|it| point(&it.0)));
                ranges.dedup();
                let both = |row: StoredRow| Ok((row.key.clone(), shadow.old_key(&row)?));
                let found = self.read_all(shard, &shadow.to, ranges, both).await?;
                outdated = found.into_iter().filter(|it| outdated.contains(it)).collect();
            }
            deletions.extend(
                outdated.into_iter().map(|(key, _)| (shard, MovedRow { key, value: None })),
            );
        }
        Ok(deletions)
    }

    /// Returns the first rows in these ranges, and the key at which to continue.
    async fn read(
        &mut self,
        shard: ShardId,
        table: &Arc<TableDescriptor>,
        ranges: Vec<(Bytes, Bytes)>,
    ) -> Result<(Vec<StoredRow>, Option<Key>), PgError> {
        // At this timestamp no row has expired, so the counts of both sides agree.
        let context = RequestContext { statement_micros: i64::MIN, ..RequestContext::default() };
        let (client, limit) =
            (self.store.shard(shard)?, self.limits.entry(table.oid).or_insert(FIRST_READ_ROWS));
        let rows = loop {
            let spec = ScanSpec {
                table: table.clone(),
                columns: (0..table.columns.len()).collect(),
                with_identity: true,
                access: Access::KeyRanges(ranges.clone()),
                limit: Some(*limit),
                batch_rows: *limit,
            };
            match client
                .scan_rows(ScanRowsRequest { context: context.clone(), spec, reverse: false })
                .await
            {
                Err(ShardError::LimitExceeded { .. }) if *limit > 1 => *limit = limit.div_ceil(8),
                rows => break rows?,
            }
        };
        let next = rows.get(*limit - 1).map(|last| after(&last.key));
        let n_bytes: usize = rows.iter().map(|row| row.key.len() + row.value.len()).sum();
        if let Some(n_rows) = (BATCH_BYTES * rows.len()).checked_div(n_bytes) {
            *limit = n_rows.clamp(1, SCAN_ROWS_MAX);
        }
        // Shards in this process never yield, and a cancellation needs that.
        tokio::task::yield_now().await;
        Ok((rows, next))
    }

    async fn read_all<T>(
        &mut self,
        shard: ShardId,
        table: &Arc<TableDescriptor>,
        mut ranges: Vec<(Bytes, Bytes)>,
        keep: impl Fn(StoredRow) -> Result<T, PgError>,
    ) -> Result<Vec<T>, PgError> {
        let mut all = Vec::new();
        while !ranges.is_empty() {
            let (rows, next) = self.read(shard, table, ranges.clone()).await?;
            for row in rows {
                all.push(keep(row)?);
            }
            let Some(next) = next else { break };
            ranges.retain(|range| range.1 > next);
            ranges.iter_mut().take(1).for_each(|first| first.0 = first.0.clone().max(next.clone()));
        }
        Ok(all)
    }

    fn add(&mut self, shadow: &Shadow, writes: Vec<(ShardId, MovedRow)>) {
        self.tables.insert(shadow.from.oid);
        let mut shards = BTreeSet::new();
        for (shard, row) in writes {
            let (parts, rows) = self.pending.entry(shard).or_default();
            if shards.insert(shard) {
                parts.extend(shadow.parts(shard));
            }
            self.n_bytes += row.key.len() + row.value.as_ref().map_or(0, Bytes::len);
            rows.push(row);
        }
    }

    pub async fn flush(&mut self) -> Result<(), PgError> {
        self.send(false).await
    }

    /// Takes a step on every target shard. It fails on a shard that has lost earlier steps, and makes
    /// all later requests of other runs fail.
    pub async fn step_everywhere(&mut self) -> Result<(), PgError> {
        for shard in self.positions.keys() {
            self.pending.entry(*shard).or_default();
        }
        self.flush().await
    }

    async fn send(&mut self, is_bulk: bool) -> Result<(), PgError> {
        self.step += 1;
        let log = CopyCursor::behind(LogIndex(self.step));
        let to = if is_bulk {
            MovePosition::Copying { next: None, log }
        } else {
            MovePosition::Following { log }
        };
        let mut requests = Vec::new();
        for (shard, (tables, rows)) in std::mem::take(&mut self.pending) {
            let from = self.positions.get(&shard).cloned().flatten();
            let request =
                ApplyMoving { id: self.id, tables, page: None, rows, from, to: to.clone() };
            let client = self.store.shard(shard)?;
            requests.push(async move { client.apply_moving(request).await.map(|()| shard) });
        }
        (self.tables, self.n_bytes) = Default::default();
        let shards = try_join_all(requests).await?;
        self.positions.extend(shards.into_iter().map(|shard| (shard, Some(to.clone()))));
        Ok(())
    }
}
