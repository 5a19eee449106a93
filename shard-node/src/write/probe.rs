//! Answers the gateway's `Probe` requests for constraints that cross shards (docs/adr/0046).
//!
//! A probe first waits for the lock of a key, and then reads the newest state. It need not keep the
//! lock: a transaction that takes it later runs its own remote check, and finds the prober there.

use std::{collections::HashMap, sync::Arc};

use bytes::Bytes;
use cortex_shard_api::{
    Datum, ShardError, TableDescriptor, TableMode, TxnId,
    client::{Arbiter, RequestContext, RowLock, StoredRow, WaitPolicy},
    cross_shard::{self, Probe, ProbeRequest, Probed, TENANTS_MAX, Tenant},
    key::{self, is_owned},
    row::apart::{self, SkippedColumns},
};

use super::{
    foreign_keys::{STEP_ROWS, encode, has_null, lookup, values_of, visit_rows},
    key_columns, removal_marks,
    statement::{Statement, internal},
};
use crate::{
    scan::row_of_entry,
    shard::Shard,
    storage::KeyRange,
    txn::{
        Txn,
        locks::{LockKey, LockMode, LockRequest},
        snapshot::ReadView,
    },
};

/// Answers `ShardClient::probe`.
pub(crate) async fn probe(shard: &Shard, request: ProbeRequest) -> Result<Vec<Probed>, ShardError> {
    let ProbeRequest { context, waiter, table, probe } = request;
    let txn = context.txn.map(|id| shard.transaction(id)).transpose()?;
    let prober = Prober { shard, txn: txn.as_deref(), waiter, context: &context, table: &table };
    let in_txn = || prober.txn.ok_or_else(|| internal(shard, "a lock outside of a transaction"));
    match probe {
        Probe::Rows { index, keys, lock, waits } => {
            return prober.rows(index, &keys, lock, waits).await;
        }
        Probe::Children { foreign_key, keys } => return prober.children(foreign_key, &keys).await,
        Probe::Pass { keys, waits } => {
            let mut probed = Vec::with_capacity(keys.len());
            for key in keys {
                let is_locked = !prober.pass(LockKey::Row(key), LockMode::Update, waits).await?;
                probed.push(Probed { is_locked, ..Probed::default() });
            }
            return Ok(probed);
        }
        Probe::Lock(keys) => {
            Statement::new(shard, in_txn()?, &context, &table, &[], &[]).share_keys(&keys).await?;
        }
        Probe::Unlock(keys) => shard.core.locks.release_shared(in_txn()?.id, &keys),
        Probe::MarkRemoval => removal_marks::mark(shard, in_txn()?, &context, &table).await?,
    }
    Ok(Vec::new())
}

/// Returns this shard's rows with a unique key. A global index can have several until it is checked.
pub(super) fn rows_with_key(
    shard: &Shard,
    view: &ReadView,
    (table, arbiter): (&TableDescriptor, Arbiter),
    key: &Bytes,
) -> Result<Vec<StoredRow>, ShardError> {
    let (id, failed) = (shard.core.id, |error| shard.core.storage_error(error));
    let Some(index) = cross_shard::index_of(table, arbiter).map(|at| &table.indexes[at]) else {
        let row = if is_owned(table, key, id) { view.row(table, key) } else { Ok(None) };
        return Ok(Vec::from_iter(row.map_err(failed)?));
    };
    let mut rows = Vec::new();
    for entry in view.index_entries(KeyRange::prefix(key), false) {
        let entry = entry.map_err(failed)?;
        if key::is_entry_owned(table, index, (&entry.key, &entry.value), id)? {
            rows.extend(row_of_entry(view, table, index, &entry, id)?);
        }
    }
    Ok(rows)
}

struct Prober<'a> {
    shard: &'a Shard,
    txn: Option<&'a Txn>,
    waiter: TxnId,
    context: &'a RequestContext,
    table: &'a Arc<TableDescriptor>,
}

impl Prober<'_> {
    /// Returns false if the lock is taken and the probe does not wait.
    async fn pass(&self, key: LockKey, mode: LockMode, waits: bool) -> Result<bool, ShardError> {
        let wait = if waits { WaitPolicy::Wait } else { WaitPolicy::SkipLocked };
        let request = LockRequest::new(self.waiter, mode, wait, self.context);
        self.shard.core.locks.await_free(key, request).await
    }

    /// Returns the newest state with the transaction's writes, and without them if it has any.
    fn views(&self, skipped: SkippedColumns) -> Result<(ReadView, Option<ReadView>), ShardError> {
        let (core, writes) = (&self.shard.core, self.txn.and_then(Txn::written));
        let view = ReadView::pin(core.published.load_full(), writes, self.context.statement_micros);
        core.fences.check_now(core.id, self.table)?;
        self.shard.check_dropped(self.table)?;
        let view = view.skipping(skipped);
        Ok((view.clone(), writes.map(|_| view.before(Some(0)))))
    }

    fn decode(&self, row: &StoredRow) -> Result<Vec<Datum>, ShardError> {
        Ok(apart::decode(self.table, &row.value, SkippedColumns::NONE)?)
    }

    async fn rows(
        &self,
        arbiter: Arbiter,
        keys: &[Bytes],
        lock: RowLock,
        waits: bool,
    ) -> Result<Vec<Probed>, ShardError> {
        let (table, is_reference) = (&**self.table, lock == RowLock::KeyShare);
        let mut is_table_free = true;
        if is_reference {
            // A transaction that changes the table's schema deletes rows without locking them.
            let mode = LockMode::Table(TableMode::RowShare);
            is_table_free = self.pass(LockKey::Table(table.oid), mode, waits).await?;
        }
        let (mut probed, (before, _)) =
            (Vec::with_capacity(keys.len()), self.views(SkippedColumns::ALL)?);
        for key in keys {
            let mut locks = vec![cross_shard::lock_key(table, arbiter, key)];
            // FOR UPDATE locks only the row, and must stop new children too.
            if is_reference && cross_shard::index_of(table, arbiter).is_some() {
                locks.extend(
                    rows_with_key(self.shard, &before, (table, arbiter), key)?
                        .pop()
                        .map(|it| it.key),
                );
            }
            let mut is_free = is_table_free;
            for key in locks {
                is_free = is_free && self.pass(LockKey::Row(key), lock.into(), waits).await?;
            }
            probed.push(Probed { is_locked: !is_free, ..Probed::default() });
        }
        let indexed = cross_shard::index_of(table, arbiter).filter(|_| !is_reference);
        let inputs = indexed.into_iter().flat_map(|at| table.indexes[at].input_columns());
        let (view, committed) = self.views(SkippedColumns::ALL.except(inputs))?;
        let tenant_of =
            |row: &StoredRow| Ok::<_, ShardError>(Tenant::of(table, &self.decode(row)?));
        for (n, (key, probed)) in keys.iter().zip(&mut probed).enumerate() {
            if n % STEP_ROWS == STEP_ROWS - 1 {
                tokio::task::yield_now().await;
            }
            let row = rows_with_key(self.shard, &view, (table, arbiter), key)?.pop();
            probed.tenant = row.as_ref().map(tenant_of).transpose()?;
            probed.row = row.filter(|_| !is_reference);
            probed.committed = match &committed {
                Some(view) => {
                    let rows = rows_with_key(self.shard, view, (table, arbiter), key)?;
                    rows.iter().map(tenant_of).collect::<Result<_, _>>()?
                }
                None => Vec::from_iter(probed.tenant.clone()),
            };
        }
        if is_reference && table.primary_copy() == Some(self.shard.core.id) {
            removal_marks::clear_abandoned(self.shard, table).await?;
        }
        Ok(probed)
    }

    async fn children(
        &self,
        foreign_key: usize,
        keys: &[(Bytes, Vec<Datum>)],
    ) -> Result<Vec<Probed>, ShardError> {
        for (key, _) in keys {
            self.pass(LockKey::Row(key.clone()), LockMode::Update, true).await?;
        }
        let columns = &self.table.foreign_keys[foreign_key].columns;
        let (view, committed) = self.views(SkippedColumns::ALL.except(key_columns(self.table)))?;
        let visible = self.tenants_of_children(&view, columns, keys, 1).await?;
        let committed = match &committed {
            Some(view) => self.tenants_of_children(view, columns, keys, TENANTS_MAX).await?,
            None => visible.clone(),
        };
        let probed = visible.into_iter().zip(committed).map(|(mut visible, committed)| Probed {
            tenant: visible.pop(),
            committed,
            ..Probed::default()
        });
        Ok(probed.collect())
    }

    /// Returns for each key up to `n_max` tenants with rows that have these values.
    async fn tenants_of_children(
        &self,
        view: &ReadView,
        columns: &[usize],
        keys: &[(Bytes, Vec<Datum>)],
        n_max: usize,
    ) -> Result<Vec<Vec<Tenant>>, ShardError> {
        let (table, id) = (self.table, self.shard.core.id);
        let encoded = Vec::from_iter(keys.iter().map(|(_, values)| encode(table, columns, values)));
        let mut found: HashMap<&[u8], Vec<Tenant>> =
            encoded.iter().map(|key| (&key[..], Vec::new())).collect();
        // Returns false once the row's key has enough tenants.
        let mut note = |stored: StoredRow| -> Result<bool, ShardError> {
            let row = self.decode(&stored)?;
            let values = values_of(&row, columns);
            let is_child = !has_null(&values) && is_owned(table, &stored.key, id);
            let tenants = found.get_mut(&encode(table, columns, &values)[..]);
            let Some(tenants) = tenants.filter(|_| is_child) else { return Ok(true) };
            Tenant::of(table, &row).add_to(tenants);
            Ok(tenants.len() < n_max)
        };
        let lookups = keys.iter().map(|(_, values)| lookup(table, columns, values));
        if let Some(lookups) = lookups.collect::<Option<Vec<_>>>() {
            for (n, lookup) in lookups.into_iter().enumerate() {
                if n % STEP_ROWS == STEP_ROWS - 1 {
                    tokio::task::yield_now().await;
                }
                visit_rows(self.shard, view, table, Some(lookup), &mut note)?;
            }
        } else {
            // One pass serves all keys.
            let all = KeyRange::prefix(&key::storage_prefix(table.storage));
            for (n, stored) in view.rows(table, all, false).enumerate() {
                if n % STEP_ROWS == STEP_ROWS - 1 {
                    tokio::task::yield_now().await;
                }
                let stored = stored.map_err(|error| self.shard.core.storage_error(error))?;
                if !note(stored)? && keys.len() == 1 {
                    break;
                }
            }
        }
        Ok(encoded.iter().map(|key| found.get(&key[..]).cloned().unwrap_or_default()).collect())
    }
}
