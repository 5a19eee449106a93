//! Rules for writes to reference tables and to the tables that reference them.
//!
//! A reference table is written only on its primary copy, and the other shards follow its log. The
//! transaction records such writes, and writes to referencing tables wait for the copies.
//!
//! A referencing row is checked against the copy on its own shard. While the cluster has shards of
//! version 0.3, which know no `cross_shard` checks, referenced keys cannot be removed.

use std::collections::BTreeSet;

use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{
    ShardId, TableDescriptor,
    client::{OnConflict, WriteOp},
    cross_shard,
    descriptor::{ForeignKeyDescriptor, ReferentialAction},
};

use super::request::WriteRun;
use crate::session::scope::Scope;

impl Scope<'_> {
    /// Applies these rules before a request is sent to a shard.
    pub(super) async fn before_write(
        &mut self,
        run: &WriteRun,
        shard: ShardId,
        op: &WriteOp,
    ) -> Result<(), PgError> {
        if run.table.primary_copy().is_some() {
            // The gateway's commit waits for the copies.
            if self.gateway.is_delegate {
                return Err(crate::delegation::elsewhere());
            }
            if !self.gateway.supports(cross_shard::SINCE) {
                keep_parents(run, shard, op)?;
            }
            self.ensure_transaction().write_reference(shard);
        }
        self.reach_parents(run, shard).await
    }

    /// Waits until the shard's copies of referenced tables include all acknowledged writes.
    async fn reach_parents(&mut self, run: &WriteRun, shard: ShardId) -> Result<(), PgError> {
        for parent in run.related.iter() {
            let has_copy = |source: &ShardId| *source != shard && parent.shards().contains(&shard);
            let Some(source) = parent.primary_copy().filter(has_copy) else { continue };
            let is_parent = |table: &TableDescriptor| {
                table.foreign_keys.iter().any(|foreign_key| foreign_key.parent == parent.oid)
            };
            let wrote = self.transaction.as_ref().is_some_and(|it| it.wrote_reference(source));
            if wrote && is_parent(&run.table) && !self.gateway.supports(cross_shard::SINCE) {
                return Err(PgError::new(
                    SqlState::FEATURE_NOT_SUPPORTED,
                    format!(
                        "table \"{}\" refers to reference table \"{}\" on shard {shard}, which \
                         does not see this transaction's changes of reference tables yet",
                        run.table.name, parent.name
                    ),
                )
                .with_hint(
                    "Commit the changes of reference tables first, or upgrade the whole cluster.",
                ));
            }
            if std::iter::once(&run.table).chain(run.related.iter()).any(|it| is_parent(it)) {
                let limit = self.settings.lock_timeout();
                self.gateway.copies.reach(source, shard, limit).await?;
            }
        }
        Ok(())
    }
}

/// A statement's effect on the rows of a table, directly or through a cascade.
struct TableEffect<'a> {
    table: &'a TableDescriptor,
    /// Positions of the assigned columns; `None` deletes rows.
    assigned: Option<Vec<usize>>,
}

/// Fails with 0A000 if the operation removes a key that rows on other shards may reference.
fn keep_parents(run: &WriteRun, shard: ShardId, op: &WriteOp) -> Result<(), PgError> {
    let assigned = match op {
        WriteOp::FillIndexes { .. } => return Ok(()),
        WriteOp::Delete { .. } | WriteOp::DeleteByKey { .. } | WriteOp::DeleteRanges { .. } => None,
        WriteOp::Update { assigned, .. } => Some(assigned.clone()),
        WriteOp::UpdateByKey { assignments, .. }
        | WriteOp::Insert { on_conflict: OnConflict::DoUpdate { assignments, .. }, .. } => {
            Some(assignments.iter().map(|(position, _)| *position).collect())
        }
        WriteOp::Insert { .. } => return Ok(()),
    };
    let mut seen = BTreeSet::new();
    let mut open = vec![TableEffect { table: &run.table, assigned }];
    while let Some(touched) = open.pop() {
        let keys = std::iter::once(&run.table)
            .chain(run.related.iter())
            .flat_map(|child| child.foreign_keys.iter().map(move |key| (child, key)))
            .filter(|(_, key)| key.parent == touched.table.oid);
        for (child, key) in keys {
            let generated =
                key.parent_columns.iter().filter_map(|it| touched.table.generation(*it));
            let inputs: Vec<usize> =
                generated.flat_map(cortex_shard_api::expr::columns_of).collect();
            let is_key = |it: &usize| key.parent_columns.contains(it) || inputs.contains(it);
            if touched.assigned.as_ref().is_some_and(|assigned| !assigned.iter().any(is_key)) {
                continue;
            }
            if child.shards() != [shard] && child.primary_copy() != Some(shard) {
                return Err(referred_to(touched.table, child, key));
            }
            let action = if touched.assigned.is_some() { key.on_update } else { key.on_delete };
            let assigned = match action {
                ReferentialAction::NoAction | ReferentialAction::Restrict => continue,
                ReferentialAction::Cascade if touched.assigned.is_none() => None,
                ReferentialAction::Cascade
                | ReferentialAction::SetNull
                | ReferentialAction::SetDefault => Some(key.columns.clone()),
            };
            // Follow each foreign key once for deletes and once for updates.
            if seen.insert((key.oid, assigned.is_none())) {
                open.push(TableEffect { table: child, assigned });
            }
        }
    }
    Ok(())
}

fn referred_to(
    parent: &TableDescriptor,
    child: &TableDescriptor,
    key: &ForeignKeyDescriptor,
) -> PgError {
    PgError::new(
        SqlState::FEATURE_NOT_SUPPORTED,
        format!(
            "cannot delete or change keys of reference table \"{}\" while table \"{}\" on other \
             shards refers to it",
            parent.name, child.name
        ),
    )
    .with_detail(format!(
        "Foreign key constraint \"{}\" is enforced by each shard of \"{}\" alone.",
        key.name, child.name
    ))
    .with_hint("Upgrade the processes that cortex.nodes lists with the earlier release.")
}
