//! One run of a placement change: copies the tables, follows the logs, and saves the progress.
//!
//! After any error the run ends. The next one starts from the saved record.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use cortex_cluster::{
    catalog::{
        changes::{OnlineHandle, kind_of},
        placement_changes::{PlacementChange, Source, TableCopy},
    },
    moves::record::Records,
};
use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{
    MoveId, ShardId, StorageId, TableDescriptor,
    client::{Key, RequestContext},
    copies::CopyCursor,
    key,
    moves::{MovingFrom, MovingRequest, MovingRows},
};
use futures::future::try_join_all;

use super::{
    shadow::{Shadow, layout, whole},
    transfer::{Transfer, step_of},
};
use crate::session::shared::Gateway;

/// Interval between two saves of the record, and between two reads of the logs during the copy.
pub(super) const ROUND: Duration = Duration::from_secs(1);

pub(super) struct Copier {
    gateway: Arc<Gateway>,
    pub change: PlacementChange,
    /// In the order of `PlacementChange::tables`.
    pub shadows: Vec<Shadow>,
    transfer: Transfer,
    progress: OnlineHandle,
    saved: Instant,
}

/// Returns the keys in a storage on all shards that write the table.
pub(super) async fn count(
    gateway: &Gateway,
    table: &TableDescriptor,
    storage: StorageId,
) -> Result<u64, PgError> {
    let on = |shard| async move {
        Ok::<_, PgError>(gateway.store.led_shard(shard).await?.storage_stats(storage).await?.rows)
    };
    Ok(try_join_all(table.written_shards().into_iter().map(on)).await?.into_iter().sum())
}

/// Returns the end of a shard's log, which the shard keeps from there on.
async fn end_of_log(gateway: &Gateway, shard: ShardId, id: MoveId) -> Result<CopyCursor, PgError> {
    let client = gateway.store.shard(shard)?;
    let snapshot = client.open_snapshot(&RequestContext::default(), &[]).await?;
    let from = MovingFrom::Snapshot { snapshot, start: None };
    let answer = client.read_moving(MovingRequest { id, tables: Vec::new(), from }).await;
    client.close_snapshot(snapshot);
    match answer? {
        MovingRows::Page { log, .. } => Ok(log),
        _ => Err(PgError::internal("a shard has answered a snapshot read with its log")),
    }
}

async fn new_copy(
    gateway: &Gateway,
    [from, to]: &[Arc<TableDescriptor>; 2],
) -> Result<TableCopy, PgError> {
    let ids = gateway.catalog().ids.clone();
    gateway.store.reserve_ids(&ids).await?;
    let start = Key::copy_from_slice(&key::storage_prefix(from.storage));
    Ok(TableCopy {
        table: from.oid,
        layout: layout(from, to),
        kind: kind_of(to),
        storages: [to.storage].into_iter().chain(to.indexes.iter().map(|it| it.storage)).collect(),
        origins: ids.storage()?,
        rest: from.written_shards().into_iter().map(|shard| (shard, start.clone())).collect(),
        rows_done: 0,
        rows_total: count(gateway, from, from.storage).await?,
    })
}

impl Copier {
    /// Begins the run `change.run`. `tables` has the old and the planned descriptors. Copies that no
    /// longer fit them start again.
    pub async fn begin(
        gateway: Arc<Gateway>,
        mut change: PlacementChange,
        tables: &[[Arc<TableDescriptor>; 2]],
    ) -> Result<Copier, PgError> {
        let store = &gateway.store;
        let shards_of = |side: usize| {
            BTreeSet::from_iter(tables.iter().flat_map(|it| it[side].written_shards()))
        };
        let (mut sources, mut positions, mut lost) =
            (BTreeMap::new(), BTreeMap::new(), BTreeSet::new());
        for shard in shards_of(0) {
            let term = store.asynchronous_term(shard).await?;
            // A promotion may have lost commits whose rows were copied.
            let cursor = match change.sources.get(&shard).filter(|it| it.term == term) {
                Some(source) => source.cursor,
                None => {
                    lost.insert(shard);
                    end_of_log(&gateway, shard, change.id).await?
                }
            };
            sources.insert(shard, Source { cursor, term });
        }
        for shard in shards_of(1) {
            let position = store.shard(shard)?.move_position(change.id).await?;
            if position.as_ref().map(step_of) < change.steps.get(&shard).copied() {
                lost.insert(shard);
            }
            positions.insert(shard, position);
        }
        let mut earlier =
            BTreeMap::from_iter(change.tables.drain(..).map(|it| ((it.table, it.layout), it)));
        let mut shadows = Vec::new();
        for both @ [from, to] in tables {
            let is_intact =
                both.iter().flat_map(|it| it.written_shards()).all(|it| !lost.contains(&it));
            let copy =
                match is_intact.then(|| earlier.remove(&(from.oid, layout(from, to)))).flatten() {
                    Some(copy) => copy,
                    None => new_copy(&gateway, both).await?,
                };
            shadows.push(Shadow::new(both, &copy)?);
            change.tables.push(copy);
        }
        (change.sources, change.error) = (sources, None);
        let transfer = Transfer::new(store.clone(), &change, positions);
        let progress = store.locks().changes().begin_online(change.id);
        let mut copier =
            Copier { gateway, change, shadows, transfer, progress, saved: Instant::now() };
        copier.save().await?;
        if !earlier.is_empty() {
            copier.gateway.store.collect_soon();
        }
        copier.transfer.step_everywhere().await?;
        Ok(copier)
    }

    /// Fails if the change was cancelled, or if another run has begun.
    pub async fn save(&mut self) -> Result<(), PgError> {
        let positions = self.transfer.positions.iter();
        self.change.steps =
            positions.filter_map(|(shard, it)| Some((*shard, step_of(it.as_ref()?)))).collect();
        self.change.save(&self.gateway.store).await?;
        self.saved = Instant::now();
        self.progress.show(&self.gateway.catalog(), &self.change);
        Ok(())
    }

    pub async fn copy_tables(&mut self) -> Result<(), PgError> {
        for at in 0..self.shadows.len() {
            while let Some((shard, start)) = self.change.tables[at].rest.first_key_value() {
                let (shard, start) = (*shard, start.clone());
                let (n_rows, next) =
                    self.transfer.copy_page((&self.shadows[at], shard), start).await?;
                let copy = &mut self.change.tables[at];
                copy.rest.remove(&shard);
                copy.rest.extend(next.map(|next| (shard, next)));
                copy.rows_done += n_rows as u64;
                self.progress.copied_rows(copy.table, copy.rows_done);
                if self.saved.elapsed() >= ROUND {
                    self.keep_up().await?;
                }
            }
        }
        Ok(())
    }

    /// Follows the logs for a round, and saves the progress if that is due. Returns true if the
    /// copies have caught up.
    pub async fn keep_up(&mut self) -> Result<bool, PgError> {
        let has_caught_up = self.follow(ROUND).await?;
        if self.saved.elapsed() >= ROUND {
            self.save().await?;
        }
        Ok(has_caught_up)
    }

    /// Returns true if the copies have all commits from before the call. Reads each log at least once,
    /// and no further after `limit`.
    pub async fn follow(&mut self, limit: Duration) -> Result<bool, PgError> {
        let (begun, mut has_caught_up) = (Instant::now(), true);
        for shard in Vec::from_iter(self.change.sources.keys().copied()) {
            while !self.read_log(shard).await? {
                if begun.elapsed() >= limit {
                    has_caught_up = false;
                    break;
                }
            }
        }
        Ok(has_caught_up)
    }

    /// Returns true at the end of the log.
    async fn read_log(&mut self, shard: ShardId) -> Result<bool, PgError> {
        let shadows = self.shadows.iter().filter(|it| it.from.written_shards().contains(&shard));
        let shadows =
            BTreeMap::from_iter(shadows.map(|it| (key::storage_prefix(it.from.storage), it)));
        let (id, cursor) = (self.change.id, self.change.sources[&shard].cursor);
        let tables = shadows.values().map(|it| whole(&it.from)).collect();
        let request =
            MovingRequest { id, tables, from: MovingFrom::Log { cursor, wait: Duration::ZERO } };
        let MovingRows::Log { rows, next, behind_bytes } =
            self.gateway.store.shard(shard)?.read_moving(request).await?
        else {
            self.change.sources.remove(&shard);
            self.save().await?;
            return Err(restart(format!("the log of shard {shard} no longer has the changes")));
        };
        let mut changed: BTreeMap<_, BTreeSet<Key>> = BTreeMap::new();
        for key in rows.into_iter().map(|row| row.key) {
            changed.entry(key.first_chunk().copied().unwrap_or_default()).or_default().insert(key);
        }
        for (shadow, keys) in
            changed.into_iter().filter_map(|(table, keys)| Some((*shadows.get(&table)?, keys)))
        {
            // A shard move also logs rows that their shard does not own yet.
            let keys = Vec::from_iter(
                keys.into_iter().filter(|key| key::is_owned(&shadow.from, key, shard)),
            );
            self.transfer.refresh((shadow, shard), &keys).await?;
        }
        self.transfer.flush().await?;
        self.change.sources.entry(shard).and_modify(|it| it.cursor = next);
        // The cursor stays before the first entries of a transaction that has not committed yet.
        Ok(next.part.is_none() && (behind_bytes == 0 || next == cursor))
    }

    /// Checks that the copies are complete. The caller has locked the tables, has begun its
    /// transaction on the target shards, and has followed the logs to their ends.
    pub async fn confirm(&mut self) -> Result<(), PgError> {
        for (shard, source) in &self.change.sources {
            if self.gateway.store.asynchronous_term(*shard).await? != source.term {
                return Err(restart(format!("shard {shard} has another leader")));
            }
        }
        self.transfer.step_everywhere().await?;
        self.save().await?;
        // The counts of a shard include the rows of unfinished moves.
        if !Records(self.gateway.store.meta().clone()).all().await?.iter().any(|it| it.is_open()) {
            try_join_all(self.shadows.iter().map(|it| compare_counts(&self.gateway, it))).await?;
        }
        Ok(())
    }
}

/// Returns an error after which the next run continues at once.
pub(super) fn restart(cause: String) -> PgError {
    PgError::new(SqlState::SERIALIZATION_FAILURE, cause).stale()
}

/// Fails if rows or entries of unique indexes have replaced each other. An unordered partial commit
/// can have left the same key on two source shards.
async fn compare_counts(
    gateway: &Gateway,
    Shadow { from, to, .. }: &Shadow,
) -> Result<(), PgError> {
    let n_rows = count(gateway, from, from.storage).await?;
    let unique = to.ordered_indexes().map(|it| it.1);
    let unique = unique.filter(|it| it.unique && it.predicate.is_none() && !to.is_global(it));
    for (storage, name) in unique.map(|it| (it.storage, &it.name)).chain([(to.storage, &to.name)]) {
        let n_copied = count(gateway, to, storage).await?;
        if n_copied != n_rows {
            let message = format!("could not copy table \"{}\": the row counts differ", to.name);
            return Err(PgError::new(SqlState::DATA_CORRUPTED, message)
                .with_detail(format!(
                    "The table has {n_rows} rows, and the copy of \"{name}\" has {n_copied}."
                ))
                .with_hint(
                    "Repeat the statement in a transaction block, which reports duplicate keys.",
                ));
        }
    }
    Ok(())
}
