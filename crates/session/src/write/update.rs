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
};
use futures::future::join_all;

use super::{
    cursor_moves::{Fate, has_cursor_on, note_fate},
    key_set::KeySet,
    members::MemberRuns,
    outgoing::{Batch, Item},
    request::{Attempt, Part, WriteRun, Written, write_to},
    source::Source,
};
use crate::{
    read::{
        fast::locate,
        lock_requests::{by_shard, by_table, request_table_locks},
    },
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
            .convert(member, &mut op)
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
    let mut pending: BTreeMap<ShardId, Batch<T>> = BTreeMap::new();
    let mut seen_keys = KeySet::default();
    let notes_deletes = matches!(to_op(Vec::new()), WriteOp::Delete { .. })
        && has_cursor_on(session, run.table.oid);
    let mut sender =
        FoundSender { run, runs: MemberRuns::default(), to_op, written: Written::default() };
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
            let (member, table) = run.storing(&key);
            let shard = key::shard_of_key(table, &key);
            sender.runs.add(run, member, session.transaction.as_ref());
            let joined = values.split_off(values.len().saturating_sub(run.joined));
            let batch = pending.entry(shard).or_default();
            let found = batch.push(member, to_item(key, version, values), run.returning);
            if run.joined > 0 {
                found.joined.push(joined);
            }
            if batch.is_full()
                && !sender.send(&mut session.scope(), shard, batch.take(), Part::More).await?
            {
                let unsent = pending.values().flat_map(|it| &it.tables).flat_map(|it| &it.1.items);
                let unsent = unsent.filter_map(Item::key).cloned().collect();
                Box::pin(lock_remaining(session, run, unsent, rows.collect(), source)).await?;
                return Ok(Attempt::Retry);
            }
        }
    }
    drop(source);
    // The requests need a new mark, and the statement must be able to start again.
    let may_overlap =
        sender.written.affected == 0 && session.command.running.is_none() && run.parts.is_none();
    sender.finish(&mut session.scope(), pending, may_overlap).await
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
        let unseen = keys.drain(..).map(|key| (0, key, LockRowsRequest::UNSEEN)).collect();
        let stored = by_table(|key| run.storing(key), unseen);
        for (shard, tables, _) in by_shard(stored, LockStrength::NoKeyUpdate) {
            request_table_locks(session, shard, tables, LockWait::Wait).await?;
        }
        let Some(next) = source.next_rows(session).await? else { return Ok(()) };
        rows = next;
    }
}

/// Sends the rows of one UPDATE or DELETE. `to_op` makes the operation for the rows of one table.
struct FoundSender<'r, F> {
    run: &'r WriteRun,
    runs: MemberRuns,
    to_op: F,
    written: Written,
}

/// For each write of a request, its member and the values of joined tables.
type Sent = Vec<(usize, Vec<Vec<Datum>>)>;

/// The writes of a request, each with the run of its table.
type Writes<'r> = Vec<(&'r WriteRun, WriteOp)>;

impl<F: Sync> FoundSender<'_, F> {
    /// Sends the final request to each shard that needs one.
    async fn finish<T: Item>(
        mut self,
        scope: &mut Scope<'_>,
        mut pending: BTreeMap<ShardId, Batch<T>>,
        may_overlap: bool,
    ) -> Result<Attempt, PgError>
    where
        F: Fn(Vec<T>) -> WriteOp,
    {
        let part = self.runs.keep_last(scope, self.run, &mut pending)?;
        let has_waited = scope.transaction.as_ref().is_some_and(|it| it.has_met_lock);
        let n_alone =
            if may_overlap && !has_waited && pending.len() > 2 { 1 } else { pending.len() };
        let mut pending = pending.into_iter();
        for (shard, batch) in pending.by_ref().take(n_alone) {
            if !self.send(scope, shard, batch, part).await? {
                return Ok(Attempt::Retry);
            }
        }
        let is_done =
            pending.len() == 0 || Box::pin(self.send_together(scope, pending.collect())).await?;
        Ok(if is_done { Attempt::Done(self.written) } else { Attempt::Retry })
    }

    /// Sends final requests to several shards at once. They wait for no lock, because statements
    /// avoid deadlocks by locking the shards in order. The next attempt does that.
    async fn send_together<T: Item>(
        &mut self,
        scope: &mut Scope<'_>,
        pending: Vec<(ShardId, Batch<T>)>,
    ) -> Result<bool, PgError>
    where
        F: Fn(Vec<T>) -> WriteOp,
    {
        // The undo before a retry releases the locks of a later mark.
        scope.ensure_transaction().next_mark();
        let mut answers = Vec::new();
        for (shard, batch) in pending {
            let (writes, sent) = self.writes(batch)?;
            let mut requests = scope.write_requests(shard, writes, Part::Last).await?;
            requests.iter_mut().for_each(|it| it.context.lock_timeout = Some(Duration::ZERO));
            let (context, client) = (requests[0].context.clone(), scope.gateway.shards.get(shard)?);
            answers.push(async move { (shard, context, sent, write_to(&*client, requests).await) });
        }
        let mut is_done = true;
        for (shard, context, sent, outcomes) in join_all(answers).await {
            if matches!(
                outcomes.as_deref(),
                Err(ShardError::LockNotAvailable { .. }) | Ok([.., WriteOutcome::Retry])
            ) {
                (scope.ensure_transaction().has_met_lock, is_done) = (true, false);
                continue;
            }
            let outcomes = outcomes.map_err(|error| scope.lock_error(shard, &context, error))?;
            let runs = sent.iter().map(|it| self.runs.get(self.run, it.0));
            let noted = runs.zip(outcomes).map(|(run, it)| scope.note_outcome(run, shard, it));
            let outcomes = noted.collect();
            is_done &= self.add(sent, outcomes)?;
        }
        Ok(is_done)
    }

    /// Sends one request. Returns false if the statement must be retried.
    async fn send<T: Item>(
        &mut self,
        scope: &mut Scope<'_>,
        shard: ShardId,
        batch: Batch<T>,
        part: Part,
    ) -> Result<bool, PgError>
    where
        F: Fn(Vec<T>) -> WriteOp,
    {
        let (writes, sent) = self.writes(batch)?;
        let outcomes = scope.send_requests(shard, writes, part).await?;
        self.add(sent, outcomes)
    }

    fn writes<T: Item>(&self, batch: Batch<T>) -> Result<(Writes<'_>, Sent), PgError>
    where
        F: Fn(Vec<T>) -> WriteOp,
    {
        let (mut writes, mut sent) = (Vec::new(), Vec::new());
        for (member, mut found) in batch.tables {
            // Ascending keys give RETURNING a fixed order, and the shard handles them faster.
            if found.items.len() > 1 {
                found.sort_by_key();
            }
            let mut op = (self.to_op)(found.items);
            if let Some(members) = &self.run.members {
                members.convert(member, &mut op)?;
            }
            writes.push((self.runs.get(self.run, member), op));
            sent.push((member, found.joined));
        }
        Ok((writes, sent))
    }

    /// Adds a shard's response. Returns false if the statement must be retried.
    fn add(&mut self, sent: Sent, outcomes: Vec<WriteOutcome>) -> Result<bool, PgError> {
        let mut is_done = true;
        for ((member, joined), outcome) in sent.into_iter().zip(outcomes) {
            let outcome = self.run.outcome_of(member, outcome);
            is_done &= self.written.add(with_joined(self.run, outcome, joined)?);
        }
        Ok(is_done)
    }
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
