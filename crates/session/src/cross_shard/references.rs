//! Finds the referenced rows that the shards of their referencing rows could not confirm.
//!
//! The referencing shard holds a lock on each key, for which a deleter waits. The check therefore
//! needs no lock on the referenced row.

use std::{collections::BTreeMap, sync::Arc};

use cortex_errors::PgError;
use cortex_functions::{
    row_checks::{convert_key, missing_parent},
    session::EvalContext,
};
use cortex_shard_api::{
    Datum, ShardId, TableDescriptor,
    client::{Arbiter, Key, RowLock},
    cross_shard::{self, Probe, Probed, Reference, partial_row},
    key,
};

use super::{Before, ForeignKey, KEYS_PER_REQUEST, OfKey, order::Place, prober::Prober};
use crate::{
    session::{scope::Scope, shared::Gateway},
    write::{RETRIES_MAX, concurrent_update},
};

/// A value of a unique key, with the shard of a row that has no other columns.
pub(crate) type Wanted = (ShardId, Key);

impl ForeignKey {
    /// Returns the referenced key for values of the referenced columns.
    pub(super) fn wanted(&self, values: &[Datum]) -> Result<Option<Wanted>, PgError> {
        let row = partial_row(&self.parent, &self.key().parent_columns, values);
        let key = cross_shard::unique_key(&self.parent, self.referenced()?, (&row, &[]))?;
        Ok(key.map(|key| (key::shard_of_row(&self.parent, &row), key)))
    }

    fn missing_parent(&self, reference: &Reference) -> PgError {
        let row = partial_row(&self.child, &self.key().columns, &reference.values);
        missing_parent(&self.child, self.key(), &self.parent, &row).into()
    }
}

/// Looks for rows by a unique key. Returns for each key the answers of the shards that may have it.
pub(crate) async fn find_everywhere(
    (gateway, prober): (&Gateway, &Prober),
    (table, index): (&Arc<TableDescriptor>, Arbiter),
    wanted: &[Wanted],
    how: (RowLock, bool),
) -> Result<Vec<Vec<(ShardId, Probed)>>, PgError> {
    let Some(position) = table.global_index(index) else {
        let found = prober.find_rows((table, index), wanted, how).await?;
        return Ok(wanted.iter().zip(found).map(|(it, found)| vec![(it.0, found)]).collect());
    };
    let directory = gateway.directories.get(&gateway.catalog(), table, position)?;
    let mut answers = Vec::from_iter(wanted.iter().map(|_| Vec::new()));
    // Each open key has the version of the entry whose shards lacked its row.
    let mut open = Vec::from_iter((0..wanted.len()).map(|at| (at, None)));
    for _ in 0..RETRIES_MAX {
        let keys = Vec::from_iter(open.iter().map(|it| wanted[it.0].1.clone()));
        let entries = open.iter().zip(directory.read(prober, &keys).await?);
        // A row that has moved on to another shard has changed its entry first.
        let changed = Vec::from_iter(entries.filter_map(|((at, seen), entry)| {
            Some((*at, entry.filter(|it| Some(it.version) != *seen)?))
        }));
        let each = changed.iter().flat_map(|(at, entry)| {
            directory.owners(entry).into_iter().map(|shard| (shard, wanted[*at].1.clone()))
        });
        let mut found =
            prober.find_rows((table, index), &Vec::from_iter(each), how).await?.into_iter();
        open.clear();
        for (at, entry) in changed {
            answers[at] = Vec::from_iter(directory.owners(&entry).into_iter().zip(&mut found));
            if answers[at].iter().all(|(_, it)| it.tenant.is_none() && !it.is_locked) {
                open.push((at, Some(entry.version)));
            }
        }
        if open.is_empty() {
            return Ok(answers);
        }
    }
    Err(concurrent_update())
}

impl Scope<'_> {
    /// Fails with 23503 unless each referenced row exists.
    pub(super) async fn require_parents(
        &mut self,
        all: &[OfKey<Reference>],
    ) -> Result<(), PgError> {
        let (gateway, prober) = (self.gateway.clone(), self.prober());
        // The lock of an undone statement may be that of a check that never passed.
        let trusts_locks = !self.ensure_transaction().has_undone;
        let mut checks = Vec::new();
        for (key, references) in all {
            let through = (&*gateway, &prober);
            checks.push((references.len(), async move {
                let mut orders = Vec::new();
                for part in references.chunks(KEYS_PER_REQUEST) {
                    let pending = Vec::from_iter(part);
                    orders.extend(require_all(through, key, pending, trusts_locks).await?);
                }
                Ok(orders)
            }));
        }
        for ((key, _), orders) in all.iter().zip(prober.together(checks).await?) {
            orders.into_iter().for_each(|(first, then)| self.order_for(key, first, then));
        }
        self.rely_on(prober);
        Ok(())
    }
}

async fn require_all(
    (gateway, prober): (&Gateway, &Prober),
    key: &ForeignKey,
    mut pending: Vec<&(ShardId, Reference)>,
    trusts_locks: bool,
) -> Result<Vec<Before>, PgError> {
    let (parent, mut orders) = ((&key.parent, key.referenced()?), Vec::new());
    for _ in 0..RETRIES_MAX {
        let wanted = pending.iter().map(|(_, it)| wanted_by(key, it));
        let wanted = wanted.collect::<Result<Vec<_>, _>>()?;
        let find = |wanted, waits| {
            find_everywhere((gateway, prober), parent, wanted, (RowLock::KeyShare, waits))
        };
        let mut blocked = Vec::new();
        for (at, answers) in find(&wanted, false).await?.into_iter().enumerate() {
            let (shard, reference) = pending[at];
            // A deleter waits for the transaction's earlier reference to the same row.
            let is_safe = |it: &Probed| !it.is_locked || reference.was_locked && trusts_locks;
            let found = answers.iter().find(|(_, it)| it.tenant.is_some() && is_safe(it));
            match found {
                Some((parent_shard, found)) => {
                    orders.extend(parent_first((*parent_shard, found), (*shard, reference)));
                }
                None if answers.iter().any(|(_, it)| it.is_locked) => blocked.push(at),
                None => return Err(key.missing_parent(reference)),
            }
        }
        if blocked.is_empty() {
            return Ok(orders);
        }
        // The holder of the row's lock may be a deleter that waits for the new locks.
        let mut locks: BTreeMap<ShardId, Vec<Key>> = BTreeMap::new();
        for at in blocked.iter().filter(|at| !pending[**at].1.was_locked) {
            let lock = cross_shard::lock_key(&key.parent, parent.1, &wanted[*at].1);
            locks.entry(pending[*at].0).or_default().push(lock);
        }
        let each = |probe: fn(Vec<Key>) -> Probe| {
            Vec::from_iter(locks.iter().map(|(shard, keys)| (*shard, probe(keys.clone()))))
        };
        let awaited = Vec::from_iter(blocked.iter().map(|at| wanted[*at].clone()));
        prober.probe(&key.child, each(Probe::Unlock)).await?;
        find(&awaited, true).await?;
        prober.probe(&key.child, each(Probe::Lock)).await?;
        pending = blocked.into_iter().map(|at| pending[at]).collect();
    }
    Err(concurrent_update())
}

/// A referenced row that the transaction has inserted must commit before its references.
fn parent_first(
    (parent_shard, found): (ShardId, &Probed),
    (shard, reference): (ShardId, &Reference),
) -> Vec<Before> {
    let Some(tenant) = found.tenant.as_ref().filter(|it| !found.committed.contains(it)) else {
        return Vec::new();
    };
    let parent = Place { shard: parent_shard, tenant: tenant.clone() };
    let children = reference.tenants.iter().map(|it| Place { shard, tenant: it.clone() });
    children.map(|child| (parent.clone(), child)).collect()
}

fn wanted_by(key: &ForeignKey, reference: &Reference) -> Result<Wanted, PgError> {
    let (from, to) = (&key.key().columns[..], &key.key().parent_columns[..]);
    let eval = EvalContext::default();
    let values = convert_key(&reference.values, (&key.child, from), (&key.parent, to), &eval);
    let wanted = values.map(|values| key.wanted(&values)).transpose()?.flatten();
    wanted.ok_or_else(|| key.missing_parent(reference))
}
