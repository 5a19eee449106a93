//! The directory of a global index: for each key, the slots that may have a row with it.
//!
//! A slot is listed before its row commits, so the directory lacks no committed row. It may list
//! more, until `sweep` removes them. Each change is its own commit, guarded by the entry's version.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use cortex_errors::PgError;
use cortex_planner::catalog::Catalog;
use cortex_shard_api::{
    Datum, LogIndex, ShardId, StorageId, TableDescriptor,
    client::{
        Arbiter, GetRequest, Key, OnConflict, RequestContext, Row, RowLock, RowUpdate, StoredRow,
        WriteOp, WriteOutcome, WriteRequest,
    },
    cross_shard::{self, CheckAnswer, CheckStep, Claim, Probed, entry_row},
    descriptor::{Placement, SlotMap},
    ids::Slot,
    key,
    row::{self, apart::SkippedColumns},
};
use parking_lot::Mutex;

use super::{
    order::Place,
    prober::{Prober, ask_by_shard},
    reservations::key_is_reserved,
    together::unanswered,
};
use crate::write::{RETRIES_MAX, concurrent_update};

/// The cache is emptied at this size.
const CACHED_MAX: usize = 16_384;

/// Cache of descriptors. A connection sends each new descriptor to its shard.
#[derive(Debug, Default)]
pub(crate) struct Directories(Mutex<BTreeMap<StorageId, Arc<TableDescriptor>>>);

/// False if only the transaction that has created an index knows it.
pub(crate) fn is_published(published: &Catalog, table: &TableDescriptor, position: usize) -> bool {
    let known = published.tables.get(&table.oid).map(|it| &it.descriptor.indexes);
    known.is_some_and(|all| all.iter().any(|it| it.storage == table.indexes[position].storage))
}

impl Directories {
    /// `published` is the gateway's newest catalog.
    pub fn get(
        &self,
        published: &Catalog,
        table: &Arc<TableDescriptor>,
        position: usize,
    ) -> Result<Directory, PgError> {
        let (index, mut cached) = (&table.indexes[position], self.0.lock());
        let is_unpublished = !is_published(published, table, position);
        let is_current = |it: &&Arc<TableDescriptor>| {
            (it.oid, it.placement_id(), it.epoch())
                == (index.oid, table.placement_id(), table.epoch())
        };
        if let Some(entries) = cached.get(&index.storage).filter(is_current).cloned() {
            return Ok(Directory { table: table.clone(), position, entries, is_unpublished });
        }
        if cached.len() >= CACHED_MAX {
            cached.clear();
        }
        let directory = Directory::new(table, position, is_unpublished)?;
        cached.insert(index.storage, directory.entries.clone());
        Ok(directory)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Directory {
    pub table: Arc<TableDescriptor>,
    /// Position of the index in `TableDescriptor::indexes`.
    pub position: usize,
    pub entries: Arc<TableDescriptor>,
    /// True if the transaction has created the index. The entries then commit with its schema
    /// changes, and it must have begun on all shards of the table.
    pub is_unpublished: bool,
}

/// A stored entry.
pub(super) struct Entry {
    /// See `cross_shard::unique_key`.
    pub key: Key,
    pub slots: Vec<Slot>,
    row_key: Key,
    pub version: LogIndex,
}

pub(super) enum Claimed {
    /// Has the positions of the claims whose keys the transaction has freed on other shards.
    All(Vec<(usize, Place)>),
    /// The position of a claim, and the row of another shard that has its key.
    Duplicate(usize, StoredRow),
}

impl Directory {
    pub fn new(
        table: &Arc<TableDescriptor>,
        position: usize,
        is_unpublished: bool,
    ) -> Result<Directory, PgError> {
        let entries = cross_shard::directory(table, position);
        let entries = entries.ok_or_else(|| PgError::internal("the index is not global"))?;
        Ok(Directory { table: table.clone(), position, entries: entries.into(), is_unpublished })
    }

    fn map(&self) -> Option<&SlotMap> {
        if let Placement::Hash { map, .. } = &self.table.placement { Some(map) } else { None }
    }

    pub(super) fn owner(&self, slot: Slot) -> ShardId {
        let owner = self.map().and_then(|map| map.owner.get(usize::from(slot.0)));
        owner.copied().unwrap_or(ShardId::HOME)
    }

    /// Returns the shards of an entry's slots, each once.
    pub(super) fn owners(&self, entry: &Entry) -> Vec<ShardId> {
        let mut owners = Vec::from_iter(entry.slots.iter().map(|slot| self.owner(*slot)));
        owners.sort_unstable();
        owners.dedup();
        owners
    }

    pub(super) fn decode(&self, stored: StoredRow) -> Result<Entry, PgError> {
        let [Datum::Bytea(key), Datum::Bytea(slots)] =
            &row::decode(&self.entries, &stored.value)?[..]
        else {
            return Err(PgError::internal("the directory of a global index has an invalid entry"));
        };
        Ok(Entry {
            key: [&key::storage_prefix(self.entries.storage)[..], &key[..]].concat().into(),
            slots: slots.as_chunks().0.iter().map(|it| Slot(u16::from_be_bytes(*it))).collect(),
            row_key: stored.key,
            version: stored.version,
        })
    }

    /// Returns the shard that has the entry of a key.
    pub(super) fn shard_of(&self, key: &Key) -> ShardId {
        key::shard_of_row(&self.entries, &entry_row(key, &[]))
    }

    pub(super) async fn read(
        &self,
        prober: &Prober,
        keys: &[Key],
    ) -> Result<Vec<Option<Entry>>, PgError> {
        let get = |shard, positions: &[usize]| {
            let row_key =
                |at: &usize| key::row_key(&self.entries, &entry_row(&keys[*at], &[]), None);
            let keys: Result<Vec<Key>, _> = positions.iter().map(row_key).collect();
            async move {
                let request = GetRequest {
                    context: prober.context(shard),
                    table: self.entries.clone(),
                    keys: keys?,
                };
                match prober.step(shard, CheckStep::Get(request)).await? {
                    CheckAnswer::Rows(rows) => Ok(rows),
                    _ => Err(unanswered()),
                }
            }
        };
        let rows = ask_by_shard(keys.iter().map(|key| self.shard_of(key)), get).await?;
        rows.into_iter().map(|row| row.map(|row| self.decode(row)).transpose()).collect()
    }

    /// Returns for each key the shards that may have its row.
    pub async fn locate(
        &self,
        prober: &Prober,
        keys: &[Key],
    ) -> Result<Vec<Vec<ShardId>>, PgError> {
        let entries = self.read(prober, keys).await?;
        Ok(entries.iter().map(|it| it.as_ref().map_or(Vec::new(), |it| self.owners(it))).collect())
    }

    /// Returns `None` if an entry has changed. The shard has then changed nothing.
    pub(super) async fn write(
        &self,
        prober: &Prober,
        shard: ShardId,
        op: WriteOp,
    ) -> Result<Option<Vec<Row>>, PgError> {
        let context = prober.context(shard);
        let txn = context.txn.filter(|_| self.is_unpublished);
        let request = WriteRequest {
            context: RequestContext { txn, skipped_columns: SkippedColumns::ALL, ..context },
            table: self.entries.clone(),
            related: Arc::default(),
            returning: matches!(op, WriteOp::Insert { .. }),
            op,
            commit: txn.is_none(),
            more: false,
            deferred: Arc::default(),
        };
        match prober.step(shard, CheckStep::Write(request)).await? {
            CheckAnswer::Written(WriteOutcome::Done { rows, .. }) => Ok(Some(rows)),
            CheckAnswer::Written(_) => Ok(None),
            _ => Err(unanswered()),
        }
    }

    pub(super) fn replacement(entries: &[(&Entry, Vec<Slot>)]) -> WriteOp {
        let update = |(entry, slots): &(&Entry, Vec<Slot>)| RowUpdate {
            key: entry.row_key.clone(),
            seen: entry.version,
            row: entry_row(&entry.key, slots),
        };
        WriteOp::Update { rows: entries.iter().map(update).collect(), assigned: vec![1] }
    }

    pub(super) fn deletion<'e>(entries: impl Iterator<Item = &'e Entry>) -> WriteOp {
        WriteOp::Delete { rows: entries.map(|it| (it.row_key.clone(), it.version)).collect() }
    }

    /// Lists the slots of new rows, unless another shard has a row with one of the keys. Waits for
    /// the transactions that are writing these keys. Each row's own shard has no other such row.
    pub(super) async fn claim(
        &self,
        prober: &Prober,
        claims: &[(ShardId, Claim)],
    ) -> Result<Claimed, PgError> {
        let (mut pending, mut freed) = (Vec::from_iter(0..claims.len()), Vec::new());
        for _ in 0..RETRIES_MAX {
            pending = self.insert_new(prober, claims, pending).await?;
            if pending.is_empty() {
                return Ok(Claimed::All(freed));
            }
            let keys = Vec::from_iter(pending.iter().map(|at| claims[*at].1.key.clone()));
            // One request changes an entry only once, so a repeated key waits for the next round.
            let (mut existing, mut later) = (BTreeMap::new(), Vec::new());
            for (at, entry) in pending.into_iter().zip(self.read(prober, &keys).await?) {
                match entry {
                    Some(it) if !existing.contains_key(&it.key) => {
                        existing.insert(it.key.clone(), (at, it));
                    }
                    _ => later.push(at),
                }
            }
            let existing: BTreeMap<usize, Entry> = existing.into_values().collect();
            for (at, shard, found) in self.find_rivals(prober, claims, &existing).await? {
                if let Some(row) = found.row {
                    return Ok(Claimed::Duplicate(at, row));
                }
                freed.extend(
                    found.committed.into_iter().map(|tenant| (at, Place { shard, tenant })),
                );
            }
            // A partial commit leaves the entry of a moved row with both shards, and without a row.
            let is_own = BTreeSet::from_iter(freed.iter().map(|it| it.0));
            let suspects = Vec::from_iter(existing.iter().filter(|(at, entry)| {
                self.owners(entry).len() > 1
                    && claims[**at].1.freed_by.is_none()
                    && !is_own.contains(at)
            }));
            if prober.adds_rows && !suspects.is_empty() {
                let reserved = Box::pin(self.reserved_keys(prober)).await?;
                if suspects.iter().any(|(_, entry)| reserved.contains(&entry.key)) {
                    return Err(key_is_reserved(&self.table));
                }
            }
            later.extend(self.take_over(prober, claims, &existing).await?);
            pending = later;
        }
        Err(concurrent_update())
    }

    /// Returns the claims whose keys have an entry already.
    async fn insert_new(
        &self,
        prober: &Prober,
        claims: &[(ShardId, Claim)],
        pending: Vec<usize>,
    ) -> Result<Vec<usize>, PgError> {
        let insert = |shard, positions: &[usize]| {
            let claims = positions.iter().map(|at| &claims[pending[*at]].1);
            let rows = claims.map(|it| entry_row(&it.key, &[it.slot])).collect();
            let op = WriteOp::Insert { rows, on_conflict: OnConflict::DoNothing { arbiter: None } };
            async move { Ok(self.write(prober, shard, op).await?.unwrap_or_default()) }
        };
        let rows = ask_by_shard(pending.iter().map(|at| self.shard_of(&claims[*at].1.key)), insert)
            .await?;
        Ok(pending.iter().zip(rows).filter(|it| it.1.is_empty()).map(|it| *it.0).collect())
    }

    /// Probes the other shards that the entries name.
    async fn find_rivals(
        &self,
        prober: &Prober,
        claims: &[(ShardId, Claim)],
        existing: &BTreeMap<usize, Entry>,
    ) -> Result<Vec<(usize, ShardId, Probed)>, PgError> {
        let (mut positions, mut wanted) = (Vec::new(), Vec::new());
        for (at, entry) in existing {
            for shard in self.owners(entry).into_iter().filter(|it| *it != claims[*at].0) {
                positions.push(*at);
                wanted.push((shard, entry.key.clone()));
            }
        }
        let index = (&self.table, Arbiter::Index(self.position));
        let found = prober.find_rows(index, &wanted, (RowLock::Share, true)).await?;
        let rivals = positions.into_iter().zip(wanted).zip(found);
        Ok(rivals.map(|((at, (shard, _)), found)| (at, shard, found)).collect())
    }

    /// Replaces entries whose other slots have no row. Returns the claims whose entry has changed.
    ///
    /// An entry that lists the slot already is written too. Its new version stops a writer that
    /// found the slot empty before the row was locked.
    async fn take_over(
        &self,
        prober: &Prober,
        claims: &[(ShardId, Claim)],
        existing: &BTreeMap<usize, Entry>,
    ) -> Result<Vec<usize>, PgError> {
        let existing = Vec::from_iter(existing);
        let replace = |shard, positions: &[usize]| {
            let replaced = |at: &usize| {
                let (at, entry) = existing[*at];
                let (own_shard, claim) = &claims[*at];
                // A rollback restores the rows that the transaction has deleted. The restore of a
                // missing row can fail too, and its key stays reserved only with both shards.
                let may_return = |slot: &Slot| {
                    let owner = self.owner(*slot);
                    *slot != claim.slot
                        && (owner == *own_shard || prober.has_touched(owner) || !prober.adds_rows)
                };
                (
                    entry,
                    entry.slots.iter().copied().filter(may_return).chain([claim.slot]).collect(),
                )
            };
            let op = Directory::replacement(&Vec::from_iter(positions.iter().map(replaced)));
            let n_entries = positions.len();
            async move { Ok(vec![self.write(prober, shard, op).await?.is_none(); n_entries]) }
        };
        let have_changed =
            ask_by_shard(existing.iter().map(|it| self.shard_of(&it.1.key)), replace).await?;
        Ok(existing.iter().zip(have_changed).filter(|it| it.1).map(|it| *it.0.0).collect())
    }
}
