//! Foreign keys inside a shard: checks a changed row's parents, and applies actions to its
//! children.
//!
//! Both sides run after the statement's own rows are written. A child locks its parent's row
//! (`KeyShare`) and then looks it up. A parent that is deleted or changes its key holds the
//! strongest lock on its own row and then looks for children. So neither can miss the other.
//! Cascades use a work list instead of recursion, and each cascaded change is processed like the
//! statement's own. NO ACTION is checked last, when the statement's net effect is known. Deferred
//! checks are in `deferred`, and foreign keys to other shards in `cross_shard`.

use std::{
    collections::{BTreeMap, HashSet, VecDeque},
    sync::Arc,
};

use bytes::Bytes;
use cortex_functions::{
    partitions,
    row_checks::{self, convert_key, invalid_reference, missing_parent},
    scalar,
};
use cortex_shard_api::{
    Datum, Oid, ShardError, TableDescriptor, TypeMod,
    client::{Arbiter, Row, StoredRow},
    cross_shard::{self, TENANTS_MAX, Tenant},
    descriptor::{ForeignKeyDescriptor, IndexDescriptor, IndexState, Placement, ReferentialAction},
    key::{self, KeyOrder, is_owned},
    row::apart::SkippedColumns,
};

use xxhash_rust::xxh3::xxh3_64;

use super::{
    cross_shard::keeps_key,
    deferred::Side,
    statement::{Effect, Statement, internal},
};
use crate::{
    scan::row_of_entry,
    shard::Shard,
    storage::KeyRange,
    txn::{locks::LockMode, snapshot::ReadView},
};

/// Rows between two chances to let others run.
pub(super) const STEP_ROWS: usize = 4096;

/// Keys whose children one pass over a table looks for: some 100 MB.
const GONE_KEYS_MAX: usize = if cfg!(test) { 1 << 12 } else { 1 << 22 };

/// A child row that needs its parent.
pub(super) struct NeedsParent {
    pub child: Arc<TableDescriptor>,
    pub foreign_key: usize,
    pub row: Row,
    /// The tenants of all rows with this key, if the foreign key crosses shards.
    pub tenants: Vec<Tenant>,
}

/// The rows that need their parents, one for each distinct key of each foreign key.
#[derive(Default)]
pub(super) struct Orphans(BTreeMap<(Oid, usize), BTreeMap<Vec<u8>, NeedsParent>>);

impl Orphans {
    pub(super) fn len(&self) -> usize {
        self.0.values().map(BTreeMap::len).sum()
    }
}

/// A parent key that is gone, whose children must be gone too.
pub(super) struct NeedsNoChildren {
    pub parent: Arc<TableDescriptor>,
    pub child: Arc<TableDescriptor>,
    pub foreign_key: usize,
    pub old: Row,
}

/// Removed parent keys whose children no index can find, by foreign key.
#[derive(Default)]
pub(super) struct Unindexed(BTreeMap<(Oid, usize), GoneKeys>);

struct GoneKeys {
    parent: Arc<TableDescriptor>,
    child: Arc<TableDescriptor>,
    /// Hashes of the children's column values, so that any number of removed keys fits in memory.
    hashes: HashSet<u64>,
}

pub(super) fn values_of(row: &[Datum], columns: &[usize]) -> Vec<Datum> {
    columns.iter().map(|position| row.get(*position).cloned().unwrap_or_default()).collect()
}

pub(super) fn has_null(values: &[Datum]) -> bool {
    values.iter().any(|value| matches!(value, Datum::Null))
}

fn type_of(table: &TableDescriptor, position: usize) -> Option<TypeMod> {
    table.columns.get(position).map(|column| column.ty)
}

/// Equal values have equal encodings.
pub(super) fn encode(table: &TableDescriptor, columns: &[usize], values: &[Datum]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (position, value) in columns.iter().zip(values) {
        if let Some(ty) = type_of(table, *position) {
            key::encode_datum(&mut bytes, value, ty.ty, KeyOrder::default());
        }
    }
    bytes
}

/// The values, given in the order of `columns`, in the order of `wanted`.
fn reorder(values: &[Datum], columns: &[usize], wanted: &[usize]) -> Vec<Datum> {
    let value = |position: &usize| {
        let at = columns.iter().position(|column| column == position);
        at.and_then(|at| values.get(at)).cloned().unwrap_or_default()
    };
    wanted.iter().map(value).collect()
}

/// The keys under which rows with these values can stand: as narrow a range as the keys allow.
fn narrow(
    table: &TableDescriptor,
    index: Option<&IndexDescriptor>,
    leading: &[(usize, KeyOrder)],
    columns: &[usize],
    values: &[Datum],
) -> Option<KeyRange> {
    let mut prefix = key::storage_prefix(index.map_or(table.storage, |it| it.storage)).to_vec();
    if let Placement::Hash { key: shard_key, .. } = &table.placement
        && index.map_or(table.has_slot(), |index| index.has_slot(table))
    {
        if !shard_key.iter().all(|position| columns.contains(position)) {
            return None;
        }
        let of_shard_key = reorder(values, columns, shard_key);
        let typed = shard_key.iter().zip(&of_shard_key);
        let typed: Vec<_> = typed
            .filter_map(|(position, value)| Some((value, type_of(table, *position)?.ty)))
            .collect();
        prefix.extend_from_slice(&key::slot(&typed).0.to_be_bytes());
    }
    for (position, order) in leading.iter().take(columns.len()) {
        let at = columns.iter().position(|column| column == position)?;
        key::encode_datum(&mut prefix, values.get(at)?, type_of(table, *position)?.ty, *order);
    }
    Some(KeyRange::prefix(&prefix))
}

/// Returns the columns by which an index finds all rows. A partial index has none.
fn leading_of(index: &IndexDescriptor) -> Vec<(usize, KeyOrder)> {
    let columns = index.columns.iter().take_while(|_| index.predicate.is_none());
    columns.map_while(|column| Some((column.column?, column.order()))).collect()
}

impl Statement<'_> {
    /// Applies the referential actions and checks that follow from the statement's changes.
    pub(super) async fn follow_foreign_keys(&self, effects: Vec<Effect>) -> Result<(), ShardError> {
        let mut pending: VecDeque<Effect> = effects.into();
        let mut orphans = Orphans::default();
        let mut abandoned = Vec::new();
        let mut put_off = BTreeMap::new();
        // The keys whose children an action has changed. That includes the statement's own rows.
        let (mut followed, mut own_effects) = (HashSet::new(), 0..pending.len());
        let key_of = |table: &TableDescriptor, key: &ForeignKeyDescriptor, row: &[Datum]| {
            (key.oid, encode(table, &key.columns, &values_of(row, &key.columns)))
        };
        while let Some(effect) = pending.pop_front() {
            let is_own = own_effects.next().is_some();
            if let Some(new) = &effect.new {
                // While the row appeared expired, its parent may have been deleted.
                let is_renewed =
                    effect.table.ttl.is_some_and(|ttl| self.is_changed(&effect, &[ttl]));
                for (position, foreign_key) in effect.table.foreign_keys.iter().enumerate() {
                    let columns = &foreign_key.columns;
                    let needs_parent = is_renewed
                        || self.is_changed(&effect, columns)
                        || effect.is_unchecked && self.is_pending(foreign_key.oid);
                    if self.is_deferred(foreign_key.oid) {
                        // A new row waits for its check even without a parent to look for, as in Postgres.
                        if needs_parent {
                            put_off.insert((foreign_key.oid, Side::Child), effect.table.clone());
                        }
                        continue;
                    }
                    if !needs_parent
                        || !references_row(&effect.table, foreign_key, new)?
                        || is_own
                            && !followed.is_empty()
                            && followed.contains(&key_of(&effect.table, foreign_key, new))
                    {
                        continue;
                    }
                    self.add_orphan(&mut orphans, &effect.table, position, new);
                }
            }
            let Some(old) = &effect.old else { continue };
            for (child, position) in self.referencing(&effect.table)? {
                let Some(foreign_key) = child.foreign_keys.get(position) else { continue };
                let columns = &foreign_key.parent_columns;
                // A key that is equal but not identical (-0 and 0, 1.0 and 1.00) is propagated.
                let old_key = values_of(old, columns);
                let is_kept = effect.new.as_ref().is_some_and(|new| {
                    values_of(new, columns).iter().zip(&old_key).all(|(a, b)| a.is_identical(b))
                });
                if is_kept || has_null(&old_key) {
                    continue;
                }
                let gone = NeedsNoChildren {
                    parent: effect.table.clone(),
                    child: child.clone(),
                    foreign_key: position,
                    old: old.clone(),
                };
                let action = match effect.new {
                    Some(_) => foreign_key.on_update,
                    None => foreign_key.on_delete,
                };
                let is_remote = self.is_checked_remotely(&gone);
                let action = match (action, &effect.new) {
                    (_, Some(new))
                        if is_remote && keeps_key(&effect.table, columns, [old, new]) =>
                    {
                        continue;
                    }
                    (ReferentialAction::Restrict, _) if is_remote => {
                        self.report_removal(&gone, true)?;
                        continue;
                    }
                    // The gateway runs the actions of such a key.
                    _ if is_remote => ReferentialAction::NoAction,
                    _ => action,
                };
                match action {
                    ReferentialAction::NoAction if self.is_deferred(foreign_key.oid) => {
                        put_off.insert((foreign_key.oid, Side::Parent), effect.table.clone());
                    }
                    ReferentialAction::NoAction => abandoned.push(gone),
                    ReferentialAction::Restrict => self.refuse_children(&gone)?,
                    ReferentialAction::Cascade
                    | ReferentialAction::SetNull
                    | ReferentialAction::SetDefault => {
                        let new = effect.new.as_deref();
                        pending.extend(self.change_children(&gone, action, new).await?);
                        if let Some(values) = self.values_of_children(&gone, foreign_key) {
                            let key = encode(&child, &foreign_key.columns, &values);
                            followed.insert((foreign_key.oid, key));
                        }
                        // A default may be the very key that is gone: the children then are as they were.
                        if action == ReferentialAction::SetDefault {
                            abandoned.push(gone);
                        }
                    }
                }
            }
        }
        self.put_off(put_off).await?;
        self.require_parents(orphans).await?;
        self.refuse_all_children(abandoned).await
    }

    /// Fails if a removed key that was not reinserted still has children.
    pub(super) async fn refuse_all_children(
        &self,
        abandoned: Vec<NeedsNoChildren>,
    ) -> Result<(), ShardError> {
        let mut unindexed = Unindexed::default();
        for (n, gone) in abandoned.iter().enumerate() {
            if n % STEP_ROWS == STEP_ROWS - 1 {
                tokio::task::yield_now().await;
            }
            self.refuse_children_left(gone, &mut unindexed).await?;
        }
        self.refuse_unindexed_children(unindexed).await
    }

    /// Fails if a removed key that was not reinserted still has children. If no index finds them,
    /// the key is recorded, and one table scan later checks many keys.
    pub(super) async fn refuse_children_left(
        &self,
        gone: &NeedsNoChildren,
        unindexed: &mut Unindexed,
    ) -> Result<(), ShardError> {
        let Some(foreign_key) = gone.child.foreign_keys.get(gone.foreign_key) else {
            return Ok(());
        };
        // A global key can return in another tenant, which the gateway must know.
        let key = cross_shard::referenced_key(&gone.parent, foreign_key);
        if key.is_none_or(|it| gone.parent.global_index(it).is_none())
            && self.has_parent_again(gone)?
        {
            return Ok(());
        } else if self.is_checked_remotely(gone) {
            return self.report_removal(gone, false);
        }
        let Some(values) = self.values_of_children(gone, foreign_key) else { return Ok(()) };
        if lookup(&gone.child, &foreign_key.columns, &values).is_some() {
            return self.refuse_children(gone);
        }
        let hash = xxh3_64(&encode(&gone.child, &foreign_key.columns, &values));
        let of_key = unindexed.0.entry((gone.child.oid, gone.foreign_key));
        let of_key = of_key.or_insert_with(|| GoneKeys {
            parent: gone.parent.clone(),
            child: gone.child.clone(),
            hashes: HashSet::new(),
        });
        of_key.hashes.insert(hash);
        if of_key.hashes.len() >= GONE_KEYS_MAX {
            self.refuse_unindexed_children(std::mem::take(unindexed)).await?;
        }
        Ok(())
    }

    /// Scans the child tables for the recorded keys.
    pub(super) async fn refuse_unindexed_children(
        &self,
        unindexed: Unindexed,
    ) -> Result<(), ShardError> {
        for ((_, foreign_key), gone) in unindexed.0 {
            let GoneKeys { parent, child, hashes } = &gone;
            let Some(of_child) = child.foreign_keys.get(foreign_key) else { continue };
            self.shard.core.fences.check_now(self.shard.core.id, child)?;
            let view = self.view_of_keys(child);
            let range = KeyRange::prefix(&key::storage_prefix(child.storage));
            for (n, stored) in view.rows(child, range, false).enumerate() {
                if n % STEP_ROWS == STEP_ROWS - 1 {
                    tokio::task::yield_now().await;
                }
                let stored = self.storage(stored)?;
                let row = self.decode(child, &stored)?;
                let values = values_of(&row, &of_child.columns);
                if has_null(&values)
                    || !hashes.contains(&xxh3_64(&encode(child, &of_child.columns, &values)))
                    || !is_owned(child, &stored.key, self.shard.core.id)
                {
                    continue;
                }
                let (from, to) = (&of_child.columns[..], &of_child.parent_columns[..]);
                let Some(values) = convert_key(&values, (child, from), (parent, to), &self.eval)
                else {
                    continue;
                };
                let mut old = vec![Datum::Null; parent.columns.len()];
                for (position, value) in to.iter().zip(values) {
                    old.get_mut(*position).into_iter().for_each(|column| *column = value.clone());
                }
                let (parent, child) = (parent.clone(), child.clone());
                let gone = NeedsNoChildren { parent, child, foreign_key, old };
                // Another key may have the same hash: then it has its parent.
                if !self.has_parent_again(&gone)? {
                    return Err(still_referenced(&gone, of_child));
                }
            }
        }
        Ok(())
    }

    pub(super) fn is_changed(&self, effect: &Effect, columns: &[usize]) -> bool {
        match (&effect.old, &effect.new) {
            (Some(old), Some(new)) => {
                encode(&effect.table, columns, &values_of(old, columns))
                    != encode(&effect.table, columns, &values_of(new, columns))
            }
            (Some(_), None) | (None, Some(_)) | (None, None) => true,
        }
    }

    pub(super) fn table_by_oid(&self, oid: Oid) -> Option<&Arc<TableDescriptor>> {
        std::iter::once(self.table).chain(self.related).find(|table| table.oid == oid)
    }

    /// Every foreign key that refers to the table: its table and position there.
    fn referencing(
        &self,
        parent: &Arc<TableDescriptor>,
    ) -> Result<Vec<(Arc<TableDescriptor>, usize)>, ShardError> {
        let mut found = Vec::new();
        for oid in &parent.referenced_by {
            let child = self.table_by_oid(*oid).ok_or_else(|| {
                internal(self.shard, "a write request lacks the referencing tables")
            })?;
            let keys = child.foreign_keys.iter().enumerate();
            let keys = keys.filter(|(_, foreign_key)| foreign_key.parent == parent.oid);
            found.extend(keys.map(|(position, _)| (child.clone(), position)));
        }
        found.sort_by_key(|(child, position)| {
            (child.oid, child.foreign_keys.get(*position).map(|foreign_key| foreign_key.oid))
        });
        found.dedup_by_key(|(child, position)| (child.oid, *position));
        Ok(found)
    }

    /// The key of the parent row with these values (in the order of `parent_columns`), if there can
    /// be one. The referenced key must not be global.
    fn find_parent(
        &self,
        view: &ReadView,
        parent: &TableDescriptor,
        foreign_key: &ForeignKeyDescriptor,
        values: &[Datum],
    ) -> Result<Option<Bytes>, ShardError> {
        let arbiter = cross_shard::referenced_key(parent, foreign_key)
            .ok_or_else(|| internal(self.shard, "the referenced columns are not unique"))?;
        let row = cross_shard::partial_row(parent, &foreign_key.parent_columns, values);
        let key = cross_shard::unique_key(parent, arbiter, (&row, &[]))?;
        let (Arbiter::Index(position), Some(key)) = (arbiter, &key) else { return Ok(key) };
        let row = self.storage(view.index_entry(key))?;
        let row =
            row.map(|row| key::row_key_of_entry(parent, &parent.indexes[position], key, &row));
        Ok(row.transpose()?)
    }

    /// True unless another copy of a key to a partitioned table checks this row.
    fn applies_to(&self, child: &TableDescriptor, key: &ForeignKeyDescriptor, row: &Row) -> bool {
        let is_in_leaf = |part: &ForeignKeyDescriptor| {
            let leaf = self.table_by_oid(part.parent)?;
            let (from, to) = ((child, &part.columns[..]), (&**leaf, &part.parent_columns[..]));
            let values = convert_key(&values_of(row, &part.columns), from, to, &self.eval)?;
            let wanted = cross_shard::partial_row(leaf, &part.parent_columns, &values);
            partitions::is_within(&leaf.bounds, &wanted, &self.eval).ok()
        };
        let mut parts = child.foreign_keys.iter().filter(|it| it.part_of == Some(key.oid));
        match key.part_of {
            Some(_) => is_in_leaf(key) == Some(true),
            None => !parts.any(|it| is_in_leaf(it) == Some(true)),
        }
    }

    pub(super) fn add_orphan(
        &self,
        orphans: &mut Orphans,
        child: &Arc<TableDescriptor>,
        foreign_key: usize,
        row: &Row,
    ) {
        let key = &child.foreign_keys[foreign_key];
        if !self.applies_to(child, key, row) {
            return;
        }
        let encoded = encode(child, &key.columns, &values_of(row, &key.columns));
        let of_key = orphans.0.entry((child.oid, foreign_key)).or_default();
        let orphan = of_key.entry(encoded).or_insert_with(|| NeedsParent {
            child: child.clone(),
            foreign_key,
            row: row.clone(),
            tenants: Vec::new(),
        });
        let parent = self.table_by_oid(key.parent).filter(|_| orphan.tenants.len() < TENANTS_MAX);
        if parent.is_some_and(|parent| cross_shard::crosses_shards(child, key, parent)) {
            Tenant::of(child, row).add_to(&mut orphan.tenants);
        }
    }

    pub(super) async fn require_parents(&self, orphans: Orphans) -> Result<(), ShardError> {
        for of_key in orphans.0.into_values() {
            let of_key: Vec<NeedsParent> = of_key.into_values().collect();
            self.require_parents_of(&of_key).await?;
        }
        Ok(())
    }

    /// All of one foreign key.
    async fn require_parents_of(&self, orphans: &[NeedsParent]) -> Result<(), ShardError> {
        let Some(first) = orphans.first() else { return Ok(()) };
        let child = &first.child;
        let Some(foreign_key) = child.foreign_keys.get(first.foreign_key) else { return Ok(()) };
        let parent = self
            .table_by_oid(foreign_key.parent)
            .ok_or_else(|| internal(self.shard, "a write request lacks the referenced tables"))?;
        if cross_shard::crosses_shards(child, foreign_key, parent) {
            return Box::pin(self.require_crossing_parents(parent, orphans)).await;
        }
        self.shard.hold_for_writing(self.txn, parent, self.context).await?;
        let columns = &foreign_key.parent_columns[..];
        let mut wanted = Vec::with_capacity(orphans.len());
        // Above READ COMMITTED, the parent must be in the snapshot. The locks keep it, so these
        // reads need no validation.
        let view = self
            .base()
            .map_or_else(|| self.view(), ReadView::untracked)
            .skipping(SkippedColumns::ALL);
        for (n, orphan) in orphans.iter().enumerate() {
            if n % STEP_ROWS == STEP_ROWS - 1 {
                tokio::task::yield_now().await;
            }
            let values = values_of(&orphan.row, &foreign_key.columns);
            let values =
                convert_key(&values, (child, &foreign_key.columns), (parent, columns), &self.eval);
            let found = match &values {
                Some(values) => self.find_parent(&view, parent, foreign_key, values)?,
                None => None,
            };
            let found = match found {
                Some(key) if self.base().is_some() => self.read(&view, parent, &key)?.map(|_| key),
                found => found,
            };
            let Some((values, row_key)) = values.zip(found) else {
                return Err(missing_parent(child, foreign_key, parent, &orphan.row));
            };
            wanted.push((orphan, values, row_key));
        }
        let keys = wanted.iter().map(|(_, _, row_key)| row_key.clone()).collect();
        self.lock_keys(parent.oid, keys, LockMode::KeyShare).await?;
        let view = self.view_of_rows();
        for (n, (orphan, values, row_key)) in wanted.into_iter().enumerate() {
            if n % STEP_ROWS == STEP_ROWS - 1 {
                tokio::task::yield_now().await;
            }
            // The previous lock holder may have deleted the row, or given its key to another row.
            let found = self.find_parent(&view, parent, foreign_key, &values)?;
            let is_there =
                found.as_ref() == Some(&row_key) && self.read(&view, parent, &row_key)?.is_some();
            if !is_there && self.base().is_some() {
                return Err(super::isolation::concurrent_update());
            }
            if !is_there {
                return Err(missing_parent(child, foreign_key, parent, &orphan.row));
            }
        }
        Ok(())
    }

    fn has_parent_again(&self, gone: &NeedsNoChildren) -> Result<bool, ShardError> {
        let Some(foreign_key) = gone.child.foreign_keys.get(gone.foreign_key) else {
            return Ok(true);
        };
        let columns = &foreign_key.parent_columns;
        let view = self.view_of_rows();
        let values = values_of(&gone.old, columns);
        match self.find_parent(&view, &gone.parent, foreign_key, &values)? {
            Some(row_key) => Ok(self.read(&view, &gone.parent, &row_key)?.is_some()),
            None => Ok(false),
        }
    }

    fn refuse_children(&self, gone: &NeedsNoChildren) -> Result<(), ShardError> {
        match gone.child.foreign_keys.get(gone.foreign_key) {
            Some(foreign_key) if !self.find_children(gone, foreign_key, 1)?.is_empty() => {
                Err(still_referenced(gone, foreign_key))
            }
            _ => Ok(()),
        }
    }

    /// Returns the column values of the old key's children, or `None` if there can be no children.
    fn values_of_children(
        &self,
        gone: &NeedsNoChildren,
        foreign_key: &ForeignKeyDescriptor,
    ) -> Option<Vec<Datum>> {
        let old = values_of(&gone.old, &foreign_key.parent_columns);
        let from = (&*gone.parent, &foreign_key.parent_columns[..]);
        convert_key(&old, from, (&*gone.child, &foreign_key.columns[..]), &self.eval)
    }

    /// Child rows that refer to the old key, at most `limit`.
    fn find_children(
        &self,
        gone: &NeedsNoChildren,
        foreign_key: &ForeignKeyDescriptor,
        limit: usize,
    ) -> Result<Vec<(StoredRow, Row)>, ShardError> {
        let child = &gone.child;
        let columns = &foreign_key.columns[..];
        let Some(values) = self.values_of_children(gone, foreign_key) else {
            return Ok(Vec::new());
        };
        let wanted = encode(child, columns, &values);
        self.shard.core.fences.check_now(self.shard.core.id, child)?;
        let view = self.view_of_keys(child);
        let mut found = Vec::new();
        let mut seen = HashSet::new();
        let mut take = |stored: StoredRow| -> Result<bool, ShardError> {
            let row = self.decode(child, &stored)?;
            let is_child = is_owned(child, &stored.key, self.shard.core.id)
                && encode(child, columns, &values_of(&row, columns)) == wanted;
            if is_child && seen.insert(stored.key.clone()) {
                found.push((stored, row));
            }
            Ok(found.len() < limit)
        };
        visit_rows(self.shard, &view, child, lookup(child, columns, &values), &mut take)?;
        Ok(found)
    }

    /// Deletes or updates the children of a removed key, and returns the effects.
    async fn change_children(
        &self,
        gone: &NeedsNoChildren,
        action: ReferentialAction,
        new_parent: Option<&[Datum]>,
    ) -> Result<Vec<Effect>, ShardError> {
        let child = &gone.child;
        let Some(foreign_key) = child.foreign_keys.get(gone.foreign_key) else {
            return Ok(Vec::new());
        };
        self.shard.hold_for_writing(self.txn, child, self.context).await?;
        self.shard.note_copied(self.txn, child)?;
        let found = self.find_children(gone, foreign_key, usize::MAX)?;
        if found.is_empty() {
            return Ok(Vec::new());
        }
        let keys = found.iter().map(|(stored, _)| stored.key.clone()).collect();
        let deletes = action == ReferentialAction::Cascade && new_parent.is_none();
        let mode = if deletes { LockMode::Update } else { LockMode::NoKeyUpdate };
        self.lock_keys(child.oid, keys, mode).await?;
        // The transaction that we waited for may have changed them. No new children can exist,
        // because we hold the parent's lock.
        let found = self.find_children(gone, foreign_key, usize::MAX)?;
        found.iter().try_for_each(|(stored, _)| self.require_seen(stored))?;
        let mut effects = Vec::new();
        if deletes {
            let stored = found.into_iter().map(|(stored, _)| stored).collect();
            self.delete_stored(child, stored, false, &mut effects).await?;
            return Ok(effects);
        }
        let values = match (action, new_parent) {
            (ReferentialAction::Cascade, Some(new_parent)) => {
                let mut values = values_of(new_parent, &foreign_key.parent_columns);
                let pairs = foreign_key.parent_columns.iter().zip(&foreign_key.columns);
                for (value, (from, to)) in values.iter_mut().zip(pairs) {
                    if let Some((from, to)) = type_of(&gone.parent, *from).zip(type_of(child, *to))
                        && from != to
                        && !matches!(value, Datum::Null)
                    {
                        *value = scalar::cast(std::mem::take(value), from, to, false, &self.eval)?;
                    }
                }
                values
            }
            (ReferentialAction::SetNull, _) => vec![Datum::Null; foreign_key.columns.len()],
            _ => {
                let defaults = foreign_key.set_default.iter();
                let values = defaults.map(|it| scalar::evaluate(it, &[], &[], &self.eval));
                values.collect::<Result<Vec<_>, _>>()?
            }
        };
        let mut planned = Vec::with_capacity(found.len());
        for (old, old_row) in found {
            let mut new_row = old_row.clone();
            for (position, value) in foreign_key.columns.iter().zip(&values) {
                if foreign_key.set_columns(new_parent.is_none()).contains(position)
                    && let Some(column) = new_row.get_mut(*position)
                {
                    *column = value.clone();
                }
            }
            let update = self.planned(
                child,
                old,
                old_row,
                new_row,
                foreign_key.set_columns(new_parent.is_none()).iter().copied(),
            )?;
            effects.push(Effect::new(
                child,
                [Some(&update.old_row), Some(&update.new_row)],
                update.is_unchecked,
            ));
            planned.push(update);
        }
        self.update_planned(child, planned).await?;
        Ok(effects)
    }
}

/// The access path to rows with given values in some columns.
pub(super) enum Lookup<'t> {
    Index(&'t IndexDescriptor, KeyRange),
    /// The primary key begins with the columns.
    Rows(KeyRange),
}

/// Visits the rows of a lookup, or else all rows, until the visitor returns false.
pub(super) fn visit_rows(
    shard: &Shard,
    view: &ReadView,
    table: &Arc<TableDescriptor>,
    lookup: Option<Lookup<'_>>,
    visit: &mut dyn FnMut(StoredRow) -> Result<bool, ShardError>,
) -> Result<(), ShardError> {
    let failed = |error| shard.core.storage_error(error);
    let range = match lookup {
        Some(Lookup::Index(index, range)) => {
            for entry in view.index_entries(range, false) {
                let entry = entry.map_err(failed)?;
                if let Some(stored) = row_of_entry(view, table, index, &entry, shard.core.id)?
                    && !visit(stored)?
                {
                    break;
                }
            }
            return Ok(());
        }
        Some(Lookup::Rows(range)) => range,
        None => KeyRange::prefix(&key::storage_prefix(table.storage)),
    };
    for stored in view.rows(table, range, false) {
        if !visit(stored.map_err(failed)?)? {
            break;
        }
    }
    Ok(())
}

/// Returns `None` if only a full table scan finds them, as in PostgreSQL.
pub(super) fn lookup<'t>(
    table: &'t TableDescriptor,
    columns: &[usize],
    values: &[Datum],
) -> Option<Lookup<'t>> {
    let by_index = table.ordered_indexes().chain(table.key_order_index()).find_map(|(_, index)| {
        let leading = leading_of(index);
        let is_usable = index.state == IndexState::Public && leading.len() >= columns.len();
        let range = is_usable.then(|| narrow(table, Some(index), &leading, columns, values));
        Some(Lookup::Index(index, range??))
    });
    if by_index.is_some() {
        return by_index;
    }
    let of_key: Vec<_> =
        table.primary_key.iter().map(|position| (*position, KeyOrder::default())).collect();
    let is_usable = of_key.len() >= columns.len() && !key::has_shard_key_prefix(table);
    let range = is_usable.then(|| narrow(table, None, &of_key, columns, values));
    range.flatten().map(Lookup::Rows)
}

fn still_referenced(gone: &NeedsNoChildren, foreign_key: &ForeignKeyDescriptor) -> ShardError {
    row_checks::still_referenced(&gone.parent, &gone.child, foreign_key, &gone.old)
}

/// Whether the row needs a referenced row. Fails if MATCH FULL rejects its NULLs.
pub(super) fn references_row(
    child: &TableDescriptor,
    foreign_key: &ForeignKeyDescriptor,
    row: &[Datum],
) -> Result<bool, ShardError> {
    let is_null = |position: &&usize| matches!(row.get(**position), None | Some(Datum::Null));
    let nulls = foreign_key.columns.iter().filter(is_null).count();
    if foreign_key.match_full && nulls != 0 && nulls != foreign_key.columns.len() {
        let detail = "MATCH FULL does not allow mixing of null and nonnull key values.";
        return Err(invalid_reference(child, foreign_key, detail.to_owned()));
    }
    Ok(nulls == 0)
}
