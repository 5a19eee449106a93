//! Keeps new rows from taking the global keys of a row that awaits its restore.
//!
//! The entries of a moved row's keys list both of its shards. Only such an entry can be reserved,
//! so all other writes need no list of the missing rows.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use cortex_cluster::partial_commits;
use cortex_errors::PgError;
use cortex_shard_api::{
    TableDescriptor,
    client::{Arbiter, Key, OnConflict, Row, WriteOp},
    cross_shard::entry_row,
    ids::Slot,
    key,
};
use futures::future::try_join_all;

use super::{directory::Directory, prober::Prober, restore::row_of};
use crate::{
    delegation::elsewhere,
    session::scope::Scope,
    write::{RETRIES_MAX, concurrent_update, global_conflict::key_of},
};

impl Scope<'_> {
    /// Lists both shards for the keys that moved rows have given up. Their claims do that for the
    /// keys that they keep. Each item has the old and the new row.
    pub(crate) async fn reserve_old_keys(
        &mut self,
        table: &Arc<TableDescriptor>,
        moved: &[[&Row; 2]],
    ) -> Result<(), PgError> {
        let slot = |row| key::row_key(table, row, None).map(|it| key::slot_of_row(table, &it).0);
        for position in Vec::from_iter(table.global_indexes()) {
            let (index, mut wanted) = (Arbiter::Index(position), BTreeMap::new());
            for [old, new] in moved {
                let kept = key_of(table, index, new)?;
                if let Some(key) = key_of(table, index, old)?.filter(|it| Some(it) != kept.as_ref())
                {
                    wanted.insert(key, [slot(old)?, slot(new)?]);
                }
            }
            let directory =
                self.gateway.directories.get(&self.gateway.catalog(), table, position)?;
            if !wanted.is_empty() && !directory.is_unpublished {
                let prober = self.prober();
                directory.add_slots(&prober, wanted).await?;
                self.rely_on(prober);
            }
        }
        Ok(())
    }
}

impl Directory {
    /// Writes until the entry of each key lists these slots too.
    async fn add_slots(
        &self,
        prober: &Prober,
        wanted: BTreeMap<Key, [Slot; 2]>,
    ) -> Result<(), PgError> {
        let keys = Vec::from_iter(wanted.keys().cloned());
        for _ in 0..RETRIES_MAX {
            let entries = self.read(prober, &keys).await?;
            let mut writes: BTreeMap<_, (Vec<_>, Vec<_>)> = BTreeMap::new();
            for ((key, slots), entry) in wanted.iter().zip(&entries) {
                let listed = entry.as_ref().map_or(&[][..], |it| &it.slots);
                let missing = slots.iter().filter(|it| !listed.contains(it));
                let all = Vec::from_iter(listed.iter().chain(missing).copied());
                if all.len() > listed.len() {
                    let (changed, new) = writes.entry(self.shard_of(key)).or_default();
                    match entry {
                        Some(entry) => changed.push((entry, all)),
                        None => new.push(entry_row(key, &all)),
                    }
                }
            }
            if writes.is_empty() {
                return Ok(());
            }
            let mut sent = Vec::new();
            for (shard, (changed, rows)) in writes {
                let op = match rows.is_empty() {
                    true => Directory::replacement(&changed),
                    false => WriteOp::Insert {
                        rows,
                        on_conflict: OnConflict::DoNothing { arbiter: None },
                    },
                };
                sent.push(self.write(prober, shard, op));
            }
            try_join_all(sent).await?;
        }
        Err(concurrent_update())
    }

    /// Returns the keys of the rows that await their restore. This needs every shard, so it is
    /// meant for entries that list several shards, none of which has the row.
    pub(super) async fn reserved_keys(&self, prober: &Prober) -> Result<BTreeSet<Key>, PgError> {
        // Only a gateway can restore the rows that it finds.
        if prober.is_delegate {
            return Err(elsewhere());
        }
        let store = &prober.store;
        let rows = partial_commits::rows_to_restore(store).await.map_err(|error| {
            error.with_detail(format!(
                "The key may belong to a row of \"{}\" that a partial commit has removed.",
                self.table.name
            ))
        })?;
        let mut keys = BTreeSet::new();
        for missing in rows {
            if missing.storage == self.table.storage {
                let row = row_of(&self.table, &missing);
                keys.extend(key_of(&self.table, Arbiter::Index(self.position), &row)?);
                store.found_missing_rows.notify_one();
            }
        }
        Ok(keys)
    }
}

/// Returns the error for a new row that needs a reserved key.
pub(super) fn key_is_reserved(table: &TableDescriptor) -> PgError {
    let detail = format!(
        "The key belongs to a row of \"{}\" that is being restored after a partial commit.",
        table.name
    );
    concurrent_update().with_detail(detail)
}
