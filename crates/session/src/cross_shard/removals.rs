//! Finds the rows on all shards that reference removed keys.
//!
//! The transaction holds the locks of the removed rows, so no new reference passes its check. The
//! probes wait for the references that have passed already.

use std::collections::BTreeSet;

use cortex_errors::PgError;
use cortex_functions::{
    row_checks::{convert_key, still_referenced},
    session::EvalContext,
};
use cortex_shard_api::{
    Datum, ShardId,
    client::{Row, RowLock},
    cross_shard::{self, Probe, Probed, Removal, partial_row},
    descriptor::ReferentialAction,
};

use super::{
    ForeignKey, KEYS_PER_REQUEST, OfKey,
    order::Place,
    prober::{Prober, check_length},
    references::find_everywhere,
};
use crate::{session::scope::Scope, write::concurrent_update};

/// Without an index, each request scans the table once.
const KEYS_PER_SCAN: usize = 1 << 16;

/// The rows that reference one key.
#[derive(Default)]
pub(crate) struct Children {
    /// True if the transaction sees any.
    pub exist: bool,
    /// The tenants that have committed ones.
    committed: Vec<Place>,
}

/// A foreign key, and values of its referenced columns.
pub(crate) type Removed<'a> = (&'a ForeignKey, Vec<&'a [Datum]>);

async fn children_of(
    prober: &Prober,
    (key, removed): &Removed<'_>,
) -> Result<Vec<Children>, PgError> {
    let (from, to) = (&key.key().parent_columns[..], &key.key().columns[..]);
    let (index, eval, shards) =
        (key.referenced()?, EvalContext::default(), key.child.written_shards());
    let (mut positions, mut keys) = (Vec::new(), Vec::new());
    for (at, values) in removed.iter().enumerate() {
        let converted = convert_key(values, (&key.parent, from), (&key.child, to), &eval);
        if let Some(((_, unique), values)) = key.wanted(values)?.zip(converted) {
            positions.push(at);
            keys.push((cross_shard::lock_key(&key.parent, index, &unique), values));
        }
    }
    let mut found = Vec::from_iter(removed.iter().map(|_| Children::default()));
    for (positions, keys) in positions.chunks(KEYS_PER_SCAN).zip(keys.chunks(KEYS_PER_SCAN)) {
        let probe = Probe::Children { foreign_key: key.position, keys: keys.to_vec() };
        let probes = Vec::from_iter(shards.iter().map(|shard| (*shard, probe.clone())));
        for (shard, answers) in shards.iter().zip(prober.probe(&key.child, probes).await?) {
            check_length(&answers, positions.len())?;
            for (at, Probed { tenant, committed, .. }) in positions.iter().zip(answers) {
                found[*at].exist |= tenant.is_some();
                let places = committed.into_iter().map(|tenant| Place { shard: *shard, tenant });
                found[*at].committed.extend(places);
            }
        }
    }
    Ok(found)
}

/// Returns for each row whether another transaction is writing a child of it.
async fn have_writers(
    prober: &Prober,
    key: &ForeignKey,
    rows: &[Row],
    waits: bool,
) -> Result<Vec<bool>, PgError> {
    let (shards, index) = (key.child.written_shards(), key.referenced()?);
    let (mut positions, mut keys) = (Vec::new(), Vec::new());
    for (at, row) in rows.iter().enumerate() {
        if let Some(unique) = cross_shard::unique_key(&key.parent, index, (row, &[]))? {
            positions.push(at);
            keys.push(cross_shard::lock_key(&key.parent, index, &unique));
        }
    }
    let probes =
        Vec::from_iter(shards.iter().map(|it| (*it, Probe::Pass { keys: keys.clone(), waits })));
    let mut are_busy = vec![false; rows.len()];
    for answers in prober.probe(&key.child, probes).await? {
        check_length(&answers, positions.len())?;
        positions.iter().zip(answers).for_each(|(at, it)| are_busy[*at] |= it.is_locked);
    }
    Ok(are_busy)
}

impl Scope<'_> {
    /// Returns for each foreign key the children of each of its values.
    pub(crate) async fn find_children(
        &mut self,
        all: &[Removed<'_>],
    ) -> Result<Vec<Vec<Children>>, PgError> {
        let prober = self.prober();
        self.mark_all_copies(&prober, all.iter().map(|it| it.0).collect()).await?;
        let checks = Vec::from_iter(all.iter().map(|it| (it.1.len(), children_of(&prober, it))));
        let found = prober.together(checks).await?;
        self.rely_on(prober);
        Ok(found)
    }

    /// Waits for the transactions that are writing children of these rows, as FOR UPDATE does on one
    /// shard. Without `waits`, returns for each row whether there is such a transaction.
    pub(crate) async fn await_children(
        &mut self,
        all: &[(&ForeignKey, &[Row])],
        waits: bool,
    ) -> Result<Vec<Vec<bool>>, PgError> {
        let prober = self.prober();
        self.mark_all_copies(&prober, all.iter().map(|it| it.0).collect()).await?;
        let checks =
            all.iter().map(|(key, rows)| (rows.len(), have_writers(&prober, key, rows, waits)));
        prober.together(Vec::from_iter(checks)).await
    }

    async fn mark_all_copies(
        &mut self,
        prober: &Prober,
        keys: Vec<&ForeignKey>,
    ) -> Result<(), PgError> {
        let mut marked = BTreeSet::new();
        for key in keys.into_iter().filter(|it| it.parent.primary_copy().is_some()) {
            let shards = key.child.written_shards();
            if marked.insert((key.parent.oid, shards.clone())) {
                self.mark_copies(prober, key, &shards).await?;
            }
        }
        Ok(())
    }

    /// Stops these shards from confirming references by their copies of a reference table.
    async fn mark_copies(
        &mut self,
        prober: &Prober,
        key: &ForeignKey,
        shards: &[ShardId],
    ) -> Result<(), PgError> {
        let Some(primary) = key.parent.primary_copy().filter(|it| shards != [*it]) else {
            return Ok(());
        };
        prober.probe(&key.parent, [(primary, Probe::MarkRemoval)]).await?;
        self.gateway.copies.changed(primary);
        let (copies, limit) = (key.parent.shards(), self.settings.lock_timeout());
        for shard in shards.iter().filter(|shard| copies.contains(shard)) {
            self.gateway.copies.reach(primary, *shard, limit).await?;
        }
        Ok(())
    }

    /// Fails with 23503 if a removed key still has children.
    pub(super) async fn refuse_children(&mut self, all: &[OfKey<Removal>]) -> Result<(), PgError> {
        let removed = Vec::from_iter(all.iter().map(|(key, removals)| {
            (key, Vec::from_iter(removals.iter().map(|(_, it)| &it.values[..])))
        }));
        let mut still_referenced = Vec::new();
        for ((key, removals), children) in all.iter().zip(self.find_children(&removed).await?) {
            let mut referenced = Vec::new();
            for ((shard, removal), children) in removals.iter().zip(children) {
                let old = Place { shard: *shard, tenant: removal.tenant.clone() };
                if children.exist {
                    referenced.push((removal, old));
                    continue;
                }
                for child in children.committed {
                    self.order_for(key, child, old.clone());
                }
            }
            still_referenced
                .extend(referenced.chunks(KEYS_PER_REQUEST).map(|it| (key, it.to_vec())));
        }
        if still_referenced.is_empty() {
            return Ok(());
        }
        self.require_successors(&still_referenced).await
    }

    /// Fails unless other rows have the removed keys now. Those rows must commit first.
    async fn require_successors(
        &mut self,
        all: &[(&ForeignKey, Vec<(&Removal, Place)>)],
    ) -> Result<(), PgError> {
        let (gateway, prober, mut checks) = (self.gateway.clone(), self.prober(), Vec::new());
        for (key, referenced) in all {
            let (parent, mut wanted) = ((&key.parent, key.referenced()?), Vec::new());
            for (removal, _) in referenced {
                // Any other key can return only on its own shard, which has looked for it.
                let may_return =
                    key.parent.global_index(parent.1).is_some() && !removal.is_restricted;
                let found = key.wanted(&removal.values)?.filter(|_| may_return);
                wanted.push(found.ok_or_else(|| self.still_referenced(key, removal))?);
            }
            let (asking, how) = ((&*gateway, &prober), (RowLock::KeyShare, false));
            let check = async move { find_everywhere(asking, parent, &wanted, how).await };
            checks.push((referenced.len(), check));
        }
        for ((key, referenced), found) in all.iter().zip(prober.together(checks).await?) {
            for ((removal, old), answers) in referenced.iter().zip(found) {
                let mut found = answers.into_iter().filter_map(|(at, it)| Some((at, it.tenant?)));
                let (shard, tenant) =
                    found.next().ok_or_else(|| self.still_referenced(key, removal))?;
                self.order_for(key, Place { shard, tenant }, old.clone());
            }
        }
        Ok(())
    }

    fn still_referenced(&self, key: &ForeignKey, removal: &Removal) -> PgError {
        use ReferentialAction::{NoAction, Restrict};
        let has_snapshot = self.transaction.as_ref().is_some_and(|it| it.snapshot.is_some());
        // The action has read the snapshot, and missed a newer row.
        if has_snapshot && !matches!(key.key().on_delete, NoAction | Restrict) {
            return concurrent_update();
        }
        let old = partial_row(&key.parent, &key.key().parent_columns, &removal.values);
        still_referenced(&key.parent, &key.child, key.key(), &old).into()
    }
}
