//! Writes: one request changes rows of one table and applies all consequences.
//!
//! This file handles a request's transaction, table lock, undo on failure and commit. `statement`
//! has the code shared by the operations in `insert` and `update`. Constraints are in `constraints`
//! and `foreign_keys`, and bulk DDL work is in `build`. `txn::locks` handles waiting, and
//! `txn::sequencer` durability.
//!
//! Under READ COMMITTED, a request takes its locks first and then reads the newest published state.
//! If a row differs from what the statement saw, the whole request is undone and returns `Retry`.
//! Its locks are kept, so those rows cannot change again before the retry.
//! At higher levels such a row is an error (`isolation`).

mod build;

mod capture;

mod constraints;

mod cross_shard;

mod deferred;

mod delete_ranges;

mod distinct;

mod exclusion;
mod expired;

mod fill;

mod foreign_keys;

mod insert;

mod isolation;

mod local_entries;

mod old_values;

mod probe;

mod removal_marks;

mod statement;

mod update;

use std::{pin::pin, sync::Arc};

use cortex_shard_api::{
    ShardError,
    client::{WriteOp, WriteOutcome, WriteRequest},
    row,
};

use self::statement::{Statement, Undo, internal};
pub(crate) use self::{
    build::{build_index, rewrite_table},
    constraints::{IndexEntry, entries},
    deferred::{DeferredChecks, check_deferred},
    expired::sweep,
    isolation::lock_changed_row,
    old_values::key_columns,
    probe::probe,
    statement::{Deferred, eval_context},
};
use crate::{
    shard::Shard,
    txn::{Txn, receipts},
};

/// Approximate limit on the rows that a request returns. The answer is sent whole, and must be sent
/// once the request has committed.
const RETURNED_BYTES_MAX: usize = 192 << 20;

/// Runs a request. One that is cancelled is dropped while it makes its changes, and undoes them;
/// from then on its commit decides.
pub(crate) async fn run(
    shard: &Shard,
    tenure: u64,
    request: WriteRequest,
) -> Result<WriteOutcome, ShardError> {
    let (context, current) = (request.context.clone(), request.table.epoch());
    let listed = context.lists_keys.then(|| request.table.clone());
    let Changed { mut outcome, commit } = {
        let change = pin!(change(shard, request));
        let changed = context.until_canceled(shard.core.during_tenure(tenure, change)).await?;
        changed.map_err(|error| isolation::explain_violation(shard, &context, error))?
    };
    if let (WriteOutcome::Unchecked { checks, .. }, Some(table)) = (&mut outcome, listed) {
        local_entries::list_ahead((shard, tenure, &context), &table, &mut checks.claims).await;
    }
    if let Some(Commit { txn, is_all }) = commit {
        if context.receipt.is_some() {
            let mut state = txn.state.lock();
            state.note.receipt = context.receipt;
            state.response = receipts::encode_response(&outcome, context.skipped_columns);
        }
        let committed = shard.commit_txn(txn, &context).await;
        committed.map_err(|error| match error {
            // The request was the whole transaction, so it can be retried with the current
            // versions.
            ShardError::Conflict { .. } if is_all => {
                ShardError::StaleEpoch { shard: shard.core.id, current }
            }
            other => other,
        })?;
    }
    Ok(outcome)
}

/// The result of a request's changes.
struct Changed {
    outcome: WriteOutcome,
    commit: Option<Commit>,
}

/// A transaction that ends with the request, and is out of the shard's map.
struct Commit {
    txn: Arc<Txn>,
    /// True if the transaction consists of this request alone.
    is_all: bool,
}

/// Makes the changes of a request, all but their commit.
async fn change(shard: &Shard, request: WriteRequest) -> Result<Changed, ShardError> {
    let WriteRequest { context, table, related, op, commit, returning, more, deferred } = request;
    if commit && !deferred.is_empty() {
        return Err(internal(shard, "a write that commits cannot defer checks"));
    }
    shard.core.expiring.hear(context.statement_micros);
    let deletes = matches!(
        op,
        WriteOp::Delete { .. } | WriteOp::DeleteByKey { .. } | WriteOp::DeleteRanges { .. }
    );
    // A delete frees space, so it may use the reserve for deletes.
    if !deletes {
        context.until_canceled(shard.core.space.check(&*shard.core.storage)).await??;
    }
    let (txn, is_own) = match context.txn {
        Some(id) => (shard.transaction(id)?, false),
        None if commit => (shard.own_transaction_of(context.process_id)?, true),
        None => return Err(internal(shard, "a write outside of a transaction must commit itself")),
    };
    let n_bytes = txn.writes.read().log_bytes();
    if n_bytes >= crate::space::LARGE_BYTES {
        let reserved = shard.core.space.reserve(&*shard.core.storage, &txn.space, n_bytes);
        context.until_canceled(reserved).await??;
    }
    shard.attach_base(&txn, context.base)?;
    let is_all = commit && txn.state.lock().used.is_empty();
    let mut undo = Undo::new(shard, &txn, context.mark, is_own);
    let mut statement = Statement::new(shard, &txn, &context, &table, &related, &deferred);
    if returning {
        statement.unreturned = context.skipped_columns;
    }
    shard.hold_for_writing(&txn, &table, &context).await?;
    shard.note_copied(&txn, &table)?;
    let mut effects = Vec::new();
    let is_by_key = matches!(op, WriteOp::UpdateByKey { .. } | WriteOp::DeleteByKey { .. });
    let updates = matches!(op, WriteOp::Update { .. } | WriteOp::UpdateByKey { .. });
    let outcome = match op {
        WriteOp::Insert { rows, on_conflict } => {
            statement.insert(&table, rows, &on_conflict, returning, &mut effects).await?
        }
        WriteOp::Update { rows, assigned } => {
            statement.update(&table, rows, &assigned, returning, &mut effects).await?
        }
        WriteOp::Delete { rows } => statement.delete(&table, rows, returning, &mut effects).await?,
        WriteOp::DeleteRanges { snapshot, ranges } => {
            Box::pin(statement.delete_ranges(snapshot, ranges)).await?
        }
        WriteOp::FillIndexes { keys } => statement.fill_indexes(keys).await?,
        WriteOp::UpdateByKey { key, predicate, assignments, parameters } => {
            let change = update::KeyedUpdate {
                key,
                predicate: predicate.as_ref(),
                assignments: &assignments,
                parameters: &parameters,
            };
            statement.update_by_key(&table, change, returning, &mut effects).await?
        }
        WriteOp::DeleteByKey { key, predicate, parameters } => {
            let (predicate, parameters) = (predicate.as_ref(), &parameters[..]);
            statement
                .delete_by_key(&table, key, predicate, parameters, returning, &mut effects)
                .await?
        }
    };
    if let WriteOutcome::Done { affected, .. } = outcome
        && (updates || deletes)
    {
        shard.core.usage.count(table.storage, |it| {
            *(if updates { &mut it.updated } else { &mut it.deleted }) += affected;
            if is_by_key {
                it.key_scans += 1;
                it.key_scan_rows += affected;
            }
        });
    }
    if matches!(outcome, WriteOutcome::Retry) {
        return Ok(Changed { outcome, commit: None });
    }
    if let WriteOutcome::Done { rows, .. } = &outcome
        && rows.iter().map(|row| row::estimated_size(row)).sum::<usize>() > RETURNED_BYTES_MAX
    {
        return Err(ShardError::LimitExceeded {
            what: "size of the rows that a write returns".to_owned(),
            limit: format!("{} MB", RETURNED_BYTES_MAX >> 20),
        });
    }
    if let Some(effects) = statement.effects_to_follow(effects, more) {
        statement.follow_foreign_keys(effects).await?;
    }
    statement.check_exclusive().await?;
    statement.check_distinct().await?;
    let checks = std::mem::take(&mut *statement.checks.lock());
    let is_complete = checks.is_empty()
        || commit
            && context.lists_keys
            && Box::pin(local_entries::list_with_rows((shard, &txn, &context), &table, &checks))
                .await?;
    let outcome = match outcome {
        outcome if is_complete => outcome,
        WriteOutcome::Done { affected, rows } if !commit => {
            WriteOutcome::Unchecked { affected, rows, checks: Box::new(checks) }
        }
        _ => return Ok(Changed { outcome: WriteOutcome::NeedsTransaction, commit: None }),
    };
    if txn.state.lock().is_over {
        return Err(ShardError::TransactionLost { shard: shard.core.id });
    }
    let spilled = txn.writes.write().maybe_spill();
    spilled.map_err(|error| shard.core.storage_error(error))?;
    undo.is_armed = false;
    drop(undo);
    let commit = commit.then(|| {
        shard.forget(txn.id);
        Commit { txn, is_all }
    });
    Ok(Changed { outcome, commit })
}
