//! Foreign keys inside a shard: checks a changed row's parents, and applies actions to its
//! children.
//!
//! Both sides run after the statement's own rows are written. A child locks its parent's row
//! (`KeyShare`) and then looks it up. A parent that is deleted or changes its key holds the
//! strongest lock on its own row and then looks for children. So neither can miss the other.
//! Cascades use a work list instead of recursion, and each cascaded change is processed like the
//! statement's own. NO ACTION is checked last, when the statement's net effect is known. Deferred
//! checks are in `deferred`.

use std::{
    collections::{BTreeMap, HashSet, VecDeque},
    sync::Arc,
};

use bytes::Bytes;
use cortex_functions::{
    row_checks::{self, describe_key},
    scalar,
};
use cortex_shard_api::{
    Datum, Oid, ShardError, TableDescriptor, TypeMod, ValueError,
    client::{Row, StoredRow},
    descriptor::{ForeignKeyDescriptor, IndexDescriptor, IndexState, Placement, ReferentialAction},
    error::ValueErrorKind,
    key::{self, KeyOrder, is_owned},
    row::apart::SkippedColumns,
};

use xxhash_rust::xxh3::xxh3_64;

use super::{
    deferred::Side,
    statement::{Effect, Statement, internal},
};
use crate::{
    scan::row_of_entry,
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

fn is_same_set(left: &[usize], right: &[usize]) -> bool {
    left.len() == right.len() && left.iter().all(|position| right.contains(position))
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
        let mut orphans = Vec::new();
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
                    orphans.push(NeedsParent {
                        child: effect.table.clone(),
                        foreign_key: position,
                        row: new.clone(),
                    });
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
        if self.has_parent_again(gone)? {
            return Ok(());
        }
        let Some(foreign_key) = gone.child.foreign_keys.get(gone.foreign_key) else {
            return Ok(());
        };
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
                let Some(values) = self.convert(&values, (child, from), (parent, to)) else {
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

    /// Values of `from`'s columns as values of `to`'s columns; `None` when they cannot be any.
    fn convert(
        &self,
        values: &[Datum],
        from: (&TableDescriptor, &[usize]),
        to: (&TableDescriptor, &[usize]),
    ) -> Option<Vec<Datum>> {
        let mut converted = Vec::with_capacity(values.len());
        for ((value, from_column), to_column) in values.iter().zip(from.1).zip(to.1) {
            let from_type = type_of(from.0, *from_column)?;
            let to_type = type_of(to.0, *to_column)?;
            if from_type.ty == to_type.ty {
                converted.push(value.clone());
                continue;
            }
            let to_type = TypeMod::plain(to_type.ty);
            let cast = scalar::cast(value.clone(), from_type, to_type, false, &self.eval).ok()?;
            // A value that the cast rounds, such as 1.5 as an integer, equals nothing.
            let plain = TypeMod::plain(from_type.ty);
            let back = scalar::cast(cast.clone(), to_type, plain, false, &self.eval).ok()?;
            let encoded = |value| encode(from.0, &[*from_column], std::slice::from_ref(value));
            if encoded(&back) != encoded(value) {
                return None;
            }
            converted.push(cast);
        }
        Some(converted)
    }

    /// The key of the parent row with these values (in the order of `parent_columns`), if there can be one.
    fn find_parent(
        &self,
        view: &ReadView,
        parent: &TableDescriptor,
        columns: &[usize],
        values: &[Datum],
    ) -> Result<Option<Bytes>, ShardError> {
        if is_same_set(columns, &parent.primary_key) {
            let ordered = reorder(values, columns, &parent.primary_key);
            return Ok(Some(key::row_key_from_primary_key(parent, &ordered)));
        }
        let unique = parent.indexes.iter().find(|index| {
            let of_index = index.plain_columns().filter(|_| index.unique);
            index.state == IndexState::Public
                && of_index.is_some_and(|of_index| is_same_set(columns, &of_index))
        });
        let Some(index) = unique else {
            return Err(internal(
                self.shard,
                "a foreign key refers to columns that are not unique",
            ));
        };
        let range = narrow(parent, Some(index), &leading_of(index), columns, values);
        let Some(range) = range else {
            return Err(unsupported(
                "a foreign key must contain the shard key of its parent",
                "Drop the constraint, or refer to columns that contain the shard key.",
            ));
        };
        // With all columns given, and none of them null, the range begins with the one key that
        // there can be.
        let row = self.storage(view.index_entry(&range.start))?;
        let row = row.map(|row| key::row_key_of_entry(parent, index, &range.start, &row));
        Ok(row.transpose()?)
    }

    async fn require_parents(&self, orphans: Vec<NeedsParent>) -> Result<(), ShardError> {
        // One look for each distinct value of each foreign key.
        let mut distinct: BTreeMap<(Oid, usize), BTreeMap<Vec<u8>, NeedsParent>> = BTreeMap::new();
        for orphan in orphans {
            let Some(foreign_key) = orphan.child.foreign_keys.get(orphan.foreign_key) else {
                continue;
            };
            let values = values_of(&orphan.row, &foreign_key.columns);
            let encoded = encode(&orphan.child, &foreign_key.columns, &values);
            let of_key = distinct.entry((orphan.child.oid, orphan.foreign_key)).or_default();
            of_key.entry(encoded).or_insert(orphan);
        }
        for of_key in distinct.into_values() {
            let of_key: Vec<NeedsParent> = of_key.into_values().collect();
            self.require_parents_of(&of_key).await?;
        }
        Ok(())
    }

    /// All of one foreign key.
    pub(super) async fn require_parents_of(
        &self,
        orphans: &[NeedsParent],
    ) -> Result<(), ShardError> {
        let Some(first) = orphans.first() else { return Ok(()) };
        let child = &first.child;
        let Some(foreign_key) = child.foreign_keys.get(first.foreign_key) else { return Ok(()) };
        let parent = self
            .table_by_oid(foreign_key.parent)
            .ok_or_else(|| internal(self.shard, "a write request lacks the referenced tables"))?;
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
            let values = self.convert(&values, (child, &foreign_key.columns), (parent, columns));
            let found = match &values {
                Some(values) => self.find_parent(&view, parent, columns, values)?,
                None => None,
            };
            let found = match found {
                Some(key) if self.base().is_some() => self.read(&view, parent, &key)?.map(|_| key),
                found => found,
            };
            let Some((values, row_key)) = values.zip(found) else {
                return Err(missing_parent(child, foreign_key, parent, &orphan.row));
            };
            if !is_owned(parent, &row_key, self.shard.core.id) {
                return Err(unsupported(
                    "a foreign key must stay inside a shard",
                    "Co-locate the tables, or make the referenced one a reference table.",
                ));
            }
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
            let found = self.find_parent(&view, parent, columns, &values)?;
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
        match self.find_parent(&view, &gone.parent, columns, &values)? {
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
        self.convert(&old, from, (&*gone.child, &foreign_key.columns[..]))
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
        let range = match lookup(child, columns, &values) {
            Some(Lookup::Index(index, range)) => {
                for entry in view.index_entries(range, false) {
                    let entry = self.storage(entry)?;
                    let stored = row_of_entry(&view, child, index, &entry, self.shard.core.id)?;
                    if let Some(stored) = stored
                        && !take(stored)?
                    {
                        break;
                    }
                }
                return Ok(found);
            }
            Some(Lookup::Rows(range)) => range,
            None => KeyRange::prefix(&key::storage_prefix(child.storage)),
        };
        for stored in view.rows(child, range, false) {
            if !take(self.storage(stored)?)? {
                break;
            }
        }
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
enum Lookup<'t> {
    Index(&'t IndexDescriptor, KeyRange),
    /// The primary key begins with the columns.
    Rows(KeyRange),
}

/// Returns `None` if only a full table scan finds them, as in PostgreSQL.
fn lookup<'t>(
    table: &'t TableDescriptor,
    columns: &[usize],
    values: &[Datum],
) -> Option<Lookup<'t>> {
    let by_index = table.ordered_indexes().find_map(|(_, index)| {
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

fn unsupported(message: &str, hint: &str) -> ShardError {
    ShardError::Value(ValueError::new(ValueErrorKind::Unsupported, message).with_hint(hint))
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

fn missing_parent(
    child: &TableDescriptor,
    foreign_key: &ForeignKeyDescriptor,
    parent: &TableDescriptor,
    row: &[Datum],
) -> ShardError {
    let key = describe_key(child, &foreign_key.columns, row);
    let detail = format!("{key} is not present in table \"{}\".", parent.name);
    invalid_reference(child, foreign_key, detail)
}

fn invalid_reference(
    child: &TableDescriptor,
    foreign_key: &ForeignKeyDescriptor,
    detail: String,
) -> ShardError {
    ShardError::ForeignKeyViolation {
        schema: child.schema.clone(),
        table: child.name.clone(),
        constraint: foreign_key.name.clone(),
        message: format!(
            "insert or update on table \"{}\" violates foreign key constraint \"{}\"",
            child.name, foreign_key.name
        ),
        detail,
    }
}
