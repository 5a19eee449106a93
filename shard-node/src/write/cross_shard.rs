//! A write's part of the constraints that cross shards (docs/adr/0046).
//!
//! The shard checks its own rows, takes the locks that `probe` waits for, and collects the rest as
//! `RemoteChecks`.

use std::sync::Arc;

use bytes::Bytes;
use cortex_functions::row_checks::{convert_key, index_violation, missing_parent};
use cortex_shard_api::{
    Datum, ShardError, TableDescriptor,
    client::{Arbiter, StoredRow, WaitPolicy},
    cross_shard::{self, Claim, Reference, Removal, Tenant, partial_row},
    key,
    row::apart::SkippedColumns,
};

use super::{
    foreign_keys::{NeedsNoChildren, NeedsParent, STEP_ROWS, values_of},
    isolation::concurrent_update,
    probe::rows_with_key,
    removal_marks,
    statement::{Statement, internal},
};
use crate::{
    storage::KeyRange,
    txn::{
        locks::{LockKey, LockMode, LockRequest},
        snapshot::ReadView,
    },
};

/// Limit on the checks in one response: some hundred megabytes. Only a deferred check has so many.
const CHECKS_MAX: usize = 2_000_000;

/// A referencing row with the key of its parent.
struct Wanted<'o> {
    orphan: &'o NeedsParent,
    key: Bytes,
}

/// The table and the unique key that a foreign key references.
type Parent<'t> = (&'t Arc<TableDescriptor>, Arbiter);

impl Statement<'_> {
    fn check_room(&self) -> Result<(), ShardError> {
        if self.checks.lock().len() < CHECKS_MAX {
            return Ok(());
        }
        Err(ShardError::LimitExceeded {
            what: "number of deferred checks that need other shards".to_owned(),
            limit: CHECKS_MAX.to_string(),
        })
    }

    /// Fails with 23505 if two rows of this shard have a key of a global index.
    pub(super) fn claim_global_key(
        &self,
        table: &TableDescriptor,
        index: usize,
        key: &Bytes,
    ) -> Result<(), ShardError> {
        let skipped = SkippedColumns::ALL.except(table.indexes[index].input_columns());
        let (view, arbiter) = (self.view().skipping(skipped), Arbiter::Index(index));
        let stored = match &rows_with_key(self.shard, &view, (table, arbiter), key)?[..] {
            [_, second, ..] => {
                let row = self.decode(table, second)?;
                return Err(index_violation(table, &table.indexes[index], &row, &self.eval));
            }
            [stored] if self.context.checks_remotely => stored.clone(),
            _ => return Ok(()),
        };
        let mut freed_by = None;
        // A second entry of the transaction is the deletion of an earlier row.
        if view.own_entries(KeyRange::prefix(key)).nth(1).is_some() {
            let old = rows_with_key(self.shard, &view.before(Some(0)), (table, arbiter), key)?;
            freed_by = old.first().map(|old| self.tenant_of(table, old)).transpose()?;
        }
        let (slot, tenant) =
            (key::slot_of_row(table, &stored.key).0, self.tenant_of(table, &stored)?);
        self.check_room()?;
        let claim = Claim { table: table.oid, index, key: key.clone(), slot, tenant, freed_by };
        self.checks.lock().claims.push(claim);
        Ok(())
    }

    fn tenant_of(&self, table: &TableDescriptor, row: &StoredRow) -> Result<Tenant, ShardError> {
        Ok(Tenant::of(table, &self.decode(table, row)?))
    }

    /// Leaves the search for the children of a removed key to the gateway.
    pub(super) fn report_removal(
        &self,
        gone: &NeedsNoChildren,
        is_restricted: bool,
    ) -> Result<(), ShardError> {
        let NeedsNoChildren { parent, child, foreign_key, old } = gone;
        self.check_room()?;
        self.checks.lock().removals.push(Removal {
            child: child.oid,
            foreign_key: *foreign_key,
            values: values_of(old, &child.foreign_keys[*foreign_key].parent_columns),
            tenant: Tenant::of(parent, old),
            is_restricted,
        });
        Ok(())
    }

    /// Confirms the parents that this shard has, and leaves the others to the gateway. All rows
    /// are of one foreign key.
    pub(super) async fn require_crossing_parents(
        &self,
        parent: &Arc<TableDescriptor>,
        orphans: &[NeedsParent],
    ) -> Result<(), ShardError> {
        let Some(NeedsParent { child, foreign_key, .. }) = orphans.first() else { return Ok(()) };
        let foreign_key = &child.foreign_keys[*foreign_key];
        let arbiter = cross_shard::referenced_key(parent, foreign_key)
            .ok_or_else(|| internal(self.shard, "the referenced columns are not unique"))?;
        let mut wanted = Vec::with_capacity(orphans.len());
        for orphan in orphans {
            let (from, to) = (&foreign_key.columns[..], &foreign_key.parent_columns[..]);
            let values =
                convert_key(&values_of(&orphan.row, from), (child, from), (parent, to), &self.eval);
            let row = values.map(|values| partial_row(parent, to, &values));
            let key = row.map(|row| cross_shard::unique_key(parent, arbiter, (&row, &[])));
            let Some(key) = key.transpose()?.flatten() else {
                return Err(missing_parent(child, foreign_key, parent, &orphan.row));
            };
            wanted.push(Wanted { orphan, key });
        }
        let (id, parent) = (self.shard.core.id, (parent, arbiter));
        let has_rows = parent.0.shards().contains(&id);
        let is_copy = has_rows && parent.0.primary_copy().is_some_and(|primary| primary != id);
        if has_rows {
            self.shard.hold_for_writing(self.txn, parent.0, self.context).await?;
        }
        if has_rows && !is_copy {
            wanted = self.without_local_parents(parent, wanted).await?;
        }
        let were_locked = self.lock_references(parent, &wanted).await?;
        // After the locks: a deleter marks the copy first, and then waits for them.
        let view = self.view_of_rows();
        let is_marked = is_copy && self.storage(removal_marks::is_marked(&view, parent.0))?;
        for (n, (Wanted { orphan, key }, was_locked)) in
            wanted.into_iter().zip(were_locked).enumerate()
        {
            if n % STEP_ROWS == STEP_ROWS - 1 {
                tokio::task::yield_now().await;
            }
            if is_copy && self.find_visible(&view, parent, (orphan, &key))?.is_some() {
                if !is_marked {
                    continue;
                } else if !self.context.checks_remotely {
                    return Err(concurrent_update());
                }
            }
            if !self.context.checks_remotely {
                return Err(missing_parent(child, foreign_key, parent.0, &orphan.row));
            }
            self.check_room()?;
            self.checks.lock().references.push(Reference {
                child: child.oid,
                foreign_key: orphan.foreign_key,
                values: values_of(&orphan.row, &foreign_key.columns),
                tenants: orphan.tenants.clone(),
                was_locked,
            });
        }
        Ok(())
    }

    /// Locks the parents that this shard owns. Returns the rows that need a remote check.
    async fn without_local_parents<'o>(
        &self,
        parent: Parent<'_>,
        wanted: Vec<Wanted<'o>>,
    ) -> Result<Vec<Wanted<'o>>, ShardError> {
        let (view, mut row_keys) = (self.view_of_rows(), Vec::with_capacity(wanted.len()));
        for (n, it) in wanted.iter().enumerate() {
            if n % STEP_ROWS == STEP_ROWS - 1 {
                tokio::task::yield_now().await;
            }
            let found = rows_with_key(self.shard, &view, (parent.0, parent.1), &it.key)?;
            row_keys.push(found.into_iter().next().map(|row| row.key));
        }
        let locked = row_keys.iter().flatten().cloned().collect();
        self.lock_keys(parent.0.oid, locked, LockMode::KeyShare).await?;
        let (view, mut remote) = (self.view_of_rows(), Vec::new());
        for (n, (it, locked)) in wanted.into_iter().zip(row_keys).enumerate() {
            if n % STEP_ROWS == STEP_ROWS - 1 {
                tokio::task::yield_now().await;
            }
            // The previous lock holder may have deleted the row, or given its key to another row.
            match self.find_visible(&view, parent, (it.orphan, &it.key))? {
                Some(row)
                    if locked.as_ref() == Some(&row.key)
                        && !self.needs_order(&view, parent, &it, &row)? => {}
                _ => remote.push(it),
            }
        }
        Ok(remote)
    }

    /// Returns the row with a key. Above READ COMMITTED, the snapshot must agree.
    fn find_visible(
        &self,
        view: &ReadView,
        (parent, arbiter): Parent<'_>,
        (orphan, key): (&NeedsParent, &Bytes),
    ) -> Result<Option<StoredRow>, ShardError> {
        let find = |view| Ok(rows_with_key(self.shard, view, (parent, arbiter), key)?.pop());
        let newest: Result<_, ShardError> = find(view);
        // The locks keep the row, so this read needs no validation.
        let base = self.base().map(|base| base.untracked().skipping(SkippedColumns::ALL));
        let Some(base) = base else { return newest };
        match (find(&base)?, newest?) {
            (Some(_), None) => Err(concurrent_update()),
            (None, Some(_)) => {
                let foreign_key = &orphan.child.foreign_keys[orphan.foreign_key];
                Err(missing_parent(&orphan.child, foreign_key, parent, &orphan.row))
            }
            (_, newest) => Ok(newest),
        }
    }

    /// True if the transaction has given a key to one tenant, and referenced it from another. The
    /// gateway orders their commits even within a shard, so that no result depends on the map.
    fn needs_order(
        &self,
        view: &ReadView,
        (parent, arbiter): Parent<'_>,
        wanted: &Wanted<'_>,
        row: &StoredRow,
    ) -> Result<bool, ShardError> {
        if !self.context.checks_remotely || !self.storage(self.txn.has_written_row(&row.key))? {
            return Ok(false);
        }
        let tenant = self.tenant_of(parent, row)?;
        if wanted.orphan.tenants.iter().all(|it| *it == tenant) {
            return Ok(false);
        }
        let committed = view.clone().before(Some(0));
        match rows_with_key(self.shard, &committed, (parent, arbiter), &wanted.key)?.first() {
            Some(old) => Ok(self.tenant_of(parent, old)? != tenant),
            None => Ok(true),
        }
    }

    /// Takes the locks for which a deleter of the parents waits on this shard. Returns for each
    /// whether the transaction had it before.
    async fn lock_references(
        &self,
        (parent, arbiter): Parent<'_>,
        wanted: &[Wanted<'_>],
    ) -> Result<Vec<bool>, ShardError> {
        let locks = &self.shard.core.locks;
        let keys = wanted.iter().map(|it| cross_shard::lock_key(parent, arbiter, &it.key));
        let keys = Vec::from_iter(keys);
        let were_locked = keys.iter().map(|key| locks.holds(self.txn.id, key));
        let were_locked = were_locked.collect::<Result<_, _>>()?;
        self.share_keys(&keys).await?;
        Ok(were_locked)
    }

    /// Locks keys that are not those of this shard's rows, so that no move concerns them.
    pub(super) async fn share_keys(&self, keys: &[Bytes]) -> Result<(), ShardError> {
        let (locks, txn, mark) = (&self.shard.core.locks, self.txn.id, self.context.mark);
        let mode = LockMode::KeyShare;
        for position in locks.acquire_free(txn, mark, mode, keys)? {
            let request = LockRequest::new(txn, mode, WaitPolicy::Wait, self.context);
            locks.acquire(LockKey::Row(keys[position].clone()), request).await?;
        }
        Ok(())
    }

    /// Returns true if the gateway checks the children of this key.
    pub(super) fn is_checked_remotely(&self, gone: &NeedsNoChildren) -> bool {
        let key = &gone.child.foreign_keys[gone.foreign_key];
        self.context.checks_remotely && cross_shard::crosses_shards(&gone.child, key, &gone.parent)
    }
}

/// Returns true if an update keeps a key's encoding, such as from 1.0 to 1.00.
pub(super) fn keeps_key(table: &TableDescriptor, columns: &[usize], rows: [&[Datum]; 2]) -> bool {
    let [old, new] =
        rows.map(|it| super::foreign_keys::encode(table, columns, &values_of(it, columns)));
    old == new
}
