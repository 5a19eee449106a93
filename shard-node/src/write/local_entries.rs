//! Lists new keys in the part of their directory that this shard has (docs/adr/0046).
//!
//! A key that has an entry already stays a claim, because its check needs other shards.

use std::{collections::BTreeMap, sync::Arc};

use cortex_shard_api::{
    ShardError, TableDescriptor,
    client::{OnConflict, RequestContext, Row, WriteOp, WriteOutcome, WriteRequest},
    cross_shard::{Claim, RemoteChecks, directory, entry_row, shard_of_entry},
    row::apart::SkippedColumns,
};

use super::statement::Statement;
use crate::{shard::Shard, txn::Txn};

const SKIP: OnConflict = OnConflict::DoNothing { arbiter: None };

/// Returns the directories with the positions of their claims that this shard can list.
fn local_claims(
    shard: &Shard,
    table: &TableDescriptor,
    claims: &[Claim],
) -> Vec<(Arc<TableDescriptor>, Vec<usize>)> {
    let mut by_index: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    for (at, claim) in claims.iter().enumerate() {
        if claim.table == table.oid
            && claim.freed_by.is_none()
            && shard_of_entry(table, &claim.key) == Some(shard.core.id)
        {
            by_index.entry(claim.index).or_default().push(at);
        }
    }
    by_index
        .into_iter()
        .filter_map(|(index, positions)| Some((Arc::new(directory(table, index)?), positions)))
        .collect()
}

fn entries(claims: &[Claim], positions: &[usize]) -> Vec<Row> {
    positions.iter().map(|at| entry_row(&claims[*at].key, &[claims[*at].slot])).collect()
}

/// Writes the entries in a transaction that commits with its request. Returns false unless that
/// completes all checks; the caller then undoes the request.
pub(super) async fn list_with_rows(
    (shard, txn, context): (&Shard, &Arc<Txn>, &RequestContext),
    table: &TableDescriptor,
    checks: &RemoteChecks,
) -> Result<bool, ShardError> {
    let local = local_claims(shard, table, &checks.claims);
    if local.iter().map(|it| it.1.len()).sum::<usize>() < checks.len() {
        return Ok(false);
    }
    for (directory, positions) in local {
        let deferred = Arc::default();
        let statement = Statement::new(shard, txn, context, &directory, &[], &deferred);
        shard.hold_for_writing(txn, &directory, context).await?;
        let rows = entries(&checks.claims, &positions);
        let outcome = statement.insert(&directory, rows, &SKIP, false, &mut Vec::new()).await?;
        if !matches!(outcome, WriteOutcome::Done { affected, .. } if affected == positions.len() as u64)
        {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Commits the entries ahead of an open transaction, which would otherwise keep them locked, and
/// removes their claims. After a failure the claims stay.
pub(super) async fn list_ahead(
    (shard, tenure, context): (&Shard, u64, &RequestContext),
    table: &TableDescriptor,
    claims: &mut Vec<Claim>,
) {
    let mut are_listed = vec![false; claims.len()];
    for (directory, positions) in local_claims(shard, table, claims) {
        let (lock_timeout, skipped_columns) = (context.lock_timeout, SkippedColumns::ALL);
        let request = WriteRequest {
            context: RequestContext { lock_timeout, skipped_columns, ..RequestContext::default() },
            table: directory,
            related: Arc::default(),
            op: WriteOp::Insert { rows: entries(claims, &positions), on_conflict: SKIP },
            commit: true,
            returning: true,
            more: false,
            deferred: Arc::default(),
        };
        if let Ok(WriteOutcome::Done { rows, .. }) =
            Box::pin(super::run(shard, tenure, request)).await
        {
            positions.into_iter().zip(rows).for_each(|(at, row)| are_listed[at] = !row.is_empty());
        }
    }
    let mut are_listed = are_listed.into_iter();
    claims.retain(|_| are_listed.next() == Some(false));
}
