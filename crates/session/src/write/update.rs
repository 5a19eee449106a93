//! UPDATE and DELETE. If the key is known, the shard runs the statement under the row lock.
//! Otherwise a query finds the rows.

use std::{collections::BTreeMap, time::Duration};

use cortex_errors::PgError;
use cortex_planner::{
    bind::write::{BoundDeleteByKey, BoundUpdateByKey, Returning},
    query::{LockStrength, LockWait, target::IDENTITY_COLUMNS},
};
use cortex_row_executor::identity;
use cortex_shard_api::{
    Datum, LogIndex, ShardError, ShardId,
    client::{Key, LockRowsRequest, Row, RowUpdate, WriteOp, WriteOutcome},
    key,
    row::apart::SkippedColumns,
};
use futures::future::join_all;

use super::{
    cursor_moves::{Fate, has_cursor_on, note_fate},
    key_set::KeySet,
    outgoing::{Item, Outgoing},
    request::{Attempt, Part, WriteRun, Written},
    source::Source,
};
use crate::{
    read::{fast::locate, locking::request_locks},
    session::{Session, scope::Scope},
};

pub(super) async fn attempt_update_by_key(
    scope: &mut Scope<'_>,
    update: &BoundUpdateByKey,
    run: &WriteRun,
) -> Result<Attempt, PgError> {
    let Some((member, key)) = locate(&update.key, &run.parameters, &run.eval, &update.table)?
    else {
        return Ok(Attempt::Done(Written::default()));
    };
    let shard = key::shard_of_key(update.table.storing(&key), &key);
    let op = WriteOp::UpdateByKey {
        key,
        predicate: update.predicate.as_ref().map(|it| run.settle(it)),
        assignments: update.assignments.iter().map(|(at, it)| (*at, run.settle(it))).collect(),
        parameters: run.parameters.clone(),
    };
    one_request(scope, run, (shard, member), op).await
}

pub(super) async fn attempt_delete_by_key(
    session: &mut Session,
    delete: &BoundDeleteByKey,
    run: &WriteRun,
) -> Result<Attempt, PgError> {
    let Some((member, key)) = locate(&delete.key, &run.parameters, &run.eval, &delete.table)?
    else {
        return Ok(Attempt::Done(Written::default()));
    };
    let table = delete.table.storing(&key);
    let shard = key::shard_of_key(table, &key);
    let op = WriteOp::DeleteByKey {
        key: key.clone(),
        predicate: delete.predicate.as_ref().map(|it| run.settle(it)),
        parameters: run.parameters.clone(),
    };
    let attempt = one_request(&mut session.scope(), run, (shard, member), op).await?;
    if matches!(&attempt, Attempt::Done(it) if it.affected > 0) && has_cursor_on(session, table.oid)
    {
        note_fate(session, key, Fate::Deleted);
    }
    Ok(attempt)
}

async fn one_request(
    scope: &mut Scope<'_>,
    run: &WriteRun,
    (shard, member): (ShardId, usize),
    mut op: WriteOp,
) -> Result<Attempt, PgError> {
    let own = run.members.as_ref().map(|members| {
        members
            .convert_by_key(member, &mut op)
            .map(|()| Box::new(members.run(run, member, scope.transaction.as_ref())))
    });
    let own = own.transpose()?;
    let outcome = scope.send_request(own.as_deref().unwrap_or(run), shard, op, Part::Only).await?;
    let outcome = run.outcome_of(member, outcome);
    let mut written = Written::default();
    Ok(if written.add(outcome) { Attempt::Done(written) } else { Attempt::Retry })
}

/// Updates rows that consist of a key, a version and the new value of each live column.
pub(super) async fn update_found(
    session: &mut Session,
    found: Source,
    assigned: &[usize],
    policy_check: Option<&Returning>,
    run: &WriteRun,
) -> Result<Attempt, PgError> {
    let to_op = |rows: Vec<RowUpdate>| WriteOp::Update { rows, assigned: assigned.to_vec() };
    let positions: Vec<usize> = run.table.live_columns().map(|(position, _)| position).collect();
    let width = run.table.columns.len();
    let to_update = |key: Key, seen: LogIndex, values: Vec<Datum>| {
        let mut row = vec![Datum::Null; width];
        for (position, value) in positions.iter().zip(values) {
            row[*position] = value;
        }
        RowUpdate { key, seen, row }
    };
    write_found(
        session,
        (Vec::new(), found),
        policy_check.zip(Some(assigned)),
        run,
        to_update,
        to_op,
    )
    .await
}

/// Deletes rows that begin with a key and a version: those already read, and then the others.
pub(super) async fn delete_found(
    session: &mut Session,
    found: (Vec<Row>, Source),
    run: &WriteRun,
) -> Result<Attempt, PgError> {
    let to_op = |rows| WriteOp::Delete { rows };
    write_found(session, found, None, run, |key, seen, _| (key, seen), to_op).await
}

/// Sends the rows that a query found to their shards, in bounded requests. A row that a join
/// finds twice is written once, with its first match.
async fn write_found<T: Item>(
    session: &mut Session,
    (mut first, mut source): (Vec<Row>, Source),
    policy_check: Option<(&Returning, &[usize])>,
    run: &WriteRun,
    to_item: impl Fn(Key, LogIndex, Vec<Datum>) -> T + Send + Sync,
    to_op: impl Fn(Vec<T>) -> WriteOp + Send + Sync,
) -> Result<Attempt, PgError> {
    if let Some(done) = source.outcome() {
        return Ok(done);
    }
    let mut pending: BTreeMap<ShardId, Outgoing<T>> = BTreeMap::new();
    let mut seen_keys = KeySet::default();
    let notes_deletes = matches!(to_op(Vec::new()), WriteOp::Delete { .. })
        && has_cursor_on(session, run.table.oid);
    let mut written = Written::default();
    while let Some(rows) = match first.is_empty() {
        true => source.next_rows(session).await?,
        false => Some(std::mem::take(&mut first)),
    } {
        if let Some((check, assigned)) = policy_check {
            Box::pin(super::policy::check_updated(session, check, run, &rows, assigned)).await?;
        }
        let mut rows = rows.into_iter();
        while let Some(mut values) = rows.next() {
            let (key, version) = identity(&values)?;
            values.drain(..IDENTITY_COLUMNS);
            // Shards skip repeated rows, but joined values need one answer for each row sent.
            if run.joined > 0 && !seen_keys.insert(&key)?
                || !run.parts.as_ref().map_or(Ok(true), |parts| parts.claim(&key))?
            {
                continue;
            }
            if notes_deletes {
                note_fate(session, key.clone(), Fate::Deleted);
            }
            let shard = key::shard_of_key(&run.table, &key);
            let found = pending.entry(shard).or_default();
            if run.joined > 0 {
                found.joined.push(values.split_off(values.len().saturating_sub(run.joined)));
            }
            found.push(to_item(key, version, values), run.returning);
            if !send_if_full(&mut session.scope(), run, shard, found, &to_op, &mut written).await? {
                let unsent = pending.values().flat_map(|found| &found.items);
                let unsent = unsent.filter_map(Item::key).cloned().collect();
                Box::pin(lock_remaining(session, run, unsent, rows.collect(), source)).await?;
                return Ok(Attempt::Retry);
            }
        }
    }
    drop(source);
    // The requests need a new mark, and the statement must be able to start again.
    let may_overlap =
        written.affected == 0 && session.command.running.is_none() && run.parts.is_none();
    send_last(&mut session.scope(), run, (pending, may_overlap), to_op, written).await
}

/// Locks the rows that an attempt has not reached. Otherwise a large statement on a busy table would
/// start again for each of its requests.
async fn lock_remaining(
    session: &mut Session,
    run: &WriteRun,
    mut keys: Vec<Key>,
    mut rows: Vec<Row>,
    mut source: Source,
) -> Result<(), PgError> {
    loop {
        for row in rows {
            keys.push(identity(&row)?.0);
        }
        let mut by_shard: BTreeMap<ShardId, Vec<_>> = BTreeMap::new();
        for key in keys.drain(..) {
            by_shard
                .entry(key::shard_of_key(&run.table, &key))
                .or_default()
                .push((key, LockRowsRequest::UNSEEN));
        }
        for (shard, keys) in by_shard {
            let lock = (LockStrength::NoKeyUpdate, LockWait::Wait);
            request_locks(session, shard, (&run.table, SkippedColumns::ALL), keys, lock).await?;
        }
        let Some(next) = source.next_rows(session).await? else { return Ok(()) };
        rows = next;
    }
}

/// Sends the buffered rows if they fill a request. Returns false if the statement must be
/// retried.
async fn send_if_full<T: Item>(
    scope: &mut Scope<'_>,
    run: &WriteRun,
    shard: ShardId,
    found: &mut Outgoing<T>,
    to_op: impl Fn(Vec<T>) -> WriteOp,
    written: &mut Written,
) -> Result<bool, PgError> {
    if !found.is_full() {
        return Ok(true);
    }
    let found = std::mem::take(found);
    send_found(scope, run, shard, found, to_op, Part::More, written).await
}

/// Sends the final request to each shard that needs one.
async fn send_last<T: Item>(
    scope: &mut Scope<'_>,
    run: &WriteRun,
    (mut pending, may_overlap): (BTreeMap<ShardId, Outgoing<T>>, bool),
    to_op: impl Fn(Vec<T>) -> WriteOp + Send + Sync,
    mut written: Written,
) -> Result<Attempt, PgError> {
    pending.retain(|_, found| !found.items.is_empty() || run.needs_last_request());
    scope.refuse_several(pending.keys().copied())?;
    let only = pending.len() == 1 && scope.transaction.is_none();
    let part = if only { Part::Only } else { Part::Last };
    let has_waited = scope.transaction.as_ref().is_some_and(|it| it.has_met_lock);
    let n_alone = if may_overlap && !has_waited && pending.len() > 2 { 1 } else { pending.len() };
    let mut pending = pending.into_iter();
    for (shard, found) in pending.by_ref().take(n_alone) {
        if !send_found(scope, run, shard, found, &to_op, part, &mut written).await? {
            return Ok(Attempt::Retry);
        }
    }
    if pending.len() == 0 {
        return Ok(Attempt::Done(written));
    }
    Box::pin(send_together(scope, run, pending.collect(), to_op, written)).await
}

/// Sends final requests to several shards at once. They wait for no lock, because statements avoid
/// deadlocks by locking the shards in order. The next attempt does that.
async fn send_together<T: Item>(
    scope: &mut Scope<'_>,
    run: &WriteRun,
    pending: Vec<(ShardId, Outgoing<T>)>,
    to_op: impl Fn(Vec<T>) -> WriteOp + Send + Sync,
    mut written: Written,
) -> Result<Attempt, PgError> {
    // The undo before a retry releases the locks of a later mark.
    scope.ensure_transaction().next_mark();
    let mut sent = Vec::new();
    for (shard, mut found) in pending {
        found.sort_by_key();
        let mut request = scope.write_request(run, shard, to_op(found.items), Part::Last).await?;
        request.context.lock_timeout = Some(Duration::ZERO);
        let (client, joined) = (scope.gateway.shards.get(shard)?, found.joined);
        sent.push(
            async move { (shard, request.context.clone(), joined, client.write(request).await) },
        );
    }
    let mut is_done = true;
    for (shard, context, joined, outcome) in join_all(sent).await {
        if matches!(outcome, Err(ShardError::LockNotAvailable { .. }) | Ok(WriteOutcome::Retry)) {
            (scope.ensure_transaction().has_met_lock, is_done) = (true, false);
            continue;
        }
        let outcome = outcome.map_err(|error| scope.lock_error(shard, &context, error))?;
        is_done &= written.add(with_joined(run, scope.note_outcome(run, shard, outcome), joined)?);
    }
    Ok(if is_done { Attempt::Done(written) } else { Attempt::Retry })
}

/// Sends one request. Returns false if the statement must be retried.
async fn send_found<T: Item>(
    scope: &mut Scope<'_>,
    run: &WriteRun,
    shard: ShardId,
    mut found: Outgoing<T>,
    to_op: impl Fn(Vec<T>) -> WriteOp,
    part: Part,
    written: &mut Written,
) -> Result<bool, PgError> {
    // Ascending keys give RETURNING a fixed order, and the shard handles them faster.
    if found.items.len() > 1 {
        found.sort_by_key();
    }
    let op = to_op(found.items);
    let outcome = scope.send_request(run, shard, op, part).await?;
    Ok(written.add(with_joined(run, outcome, found.joined)?))
}

/// Appends the values of joined tables to the returned rows.
fn with_joined(
    run: &WriteRun,
    mut outcome: WriteOutcome,
    joined: Vec<Vec<Datum>>,
) -> Result<WriteOutcome, PgError> {
    if let (WriteOutcome::Done { rows, .. }, true) = (&mut outcome, run.joined > 0) {
        if rows.len() != joined.len() && run.parts.is_some() {
            return Err(PgError::unsupported(
                "a row was already changed by ON CONFLICT in another part of the statement",
                "Change each row in only one part.",
            ));
        } else if rows.len() != joined.len() {
            return Err(PgError::internal("a shard returned other rows than it was sent"));
        }
        for (row, joined) in rows.iter_mut().zip(joined) {
            row.resize(run.table.columns.len(), Datum::Null);
            row.extend(joined);
        }
    }
    Ok(outcome)
}
