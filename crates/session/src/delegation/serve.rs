//! The shard's side of delegation: runs the statements of one request in the gateway's transaction.

use std::{sync::Arc, time::Instant};

use bytes::Bytes;
use cortex_cluster::{catalog::CatalogStore, snapshot_reads::borrowed};
use cortex_errors::{PgError, SqlState};
use cortex_session_api::{
    parse::{self, IsolationLevel},
    statement::{Execution, Prepared, RowsTag},
};
use cortex_shard_api::{
    ShardError, TxnId,
    client::{RequestContext, ShardClient},
    commits::CommitNote,
    delegation::{DelegateAnswer, STORED_ANSWER_MAX},
    row,
};

use super::{
    elsewhere,
    host::Pooled,
    message::{self, Answer, Done, Error, Request, Statement, Tag},
};
use crate::{
    plans::{
        plan::PreparedPlan,
        prepare::{is_current, prepare_now},
    },
    routines::{self, nested::Rows},
    session::Session,
    transaction::{Transaction, snapshots::new_snapshot},
    write::undo_from,
};

/// The gateway runs a statement with a larger result, because it can stream the rows.
const RESULT_BYTES_MAX: usize = 1 << 20;

const PLANS_MAX: usize = 256;

/// The gateway times a pipeline as one statement. So no further statement begins after this fraction
/// of `statement_timeout`.
const TIMEOUT_SHARE: u32 = 10;

/// Releases a transaction's locks in the delegate's own lock table, also after a cancellation.
struct TableLocks(Arc<CatalogStore>, TxnId);

impl Drop for TableLocks {
    fn drop(&mut self) {
        self.0.locks().release(self.1);
    }
}

/// The reason why the statements of a request have not all run.
enum Stop {
    /// The next statement is undone, or has not begun.
    Declined,
    /// All statements must be undone.
    AllDeclined,
    Failed(PgError),
}

pub(super) async fn serve(
    pooled: &mut Pooled,
    shard: &dyn ShardClient,
    (context, was_open): (&RequestContext, bool),
    request: Request<'_>,
) -> Result<DelegateAnswer, ShardError> {
    let internal = |what: &str| ShardError::Internal { shard: shard.id(), what: what.to_owned() };
    let txn = context.txn.ok_or_else(|| internal("delegated statements without a transaction"))?;
    let Request {
        settings,
        is_read_only,
        transaction,
        spare_values,
        sequence_cache,
        statements,
        ..
    } = request;
    let session = &mut pooled.session;
    let locks = TableLocks(session.gateway.store.clone(), txn);
    let isolation = match context.base {
        Some(_) => IsolationLevel::RepeatableRead,
        None => IsolationLevel::ReadCommitted,
    };
    if session.settings.begin_delegated(&settings.custom, isolation, is_read_only) {
        session.sync_settings();
    }
    session.functions.discard();
    session.functions.effects.begin(spare_values);
    session.functions.sequence_cache.lock().clone_from(&sequence_cache);
    let identity = (txn, context.mark, context.now_micros);
    session.transaction =
        Some(Transaction::borrowed(transaction, was_open.then(|| shard.id()), identity));
    session.ensure_transaction().lent_rekey_check = context.rekey_check;
    if let Some(base) = context.base {
        let shards = borrowed(session.gateway.shards.client(shard.id())?, base.snapshot);
        let snapshot = new_snapshot(session, session.gateway.catalog_of(session.database), shards);
        session.ensure_transaction().snapshot = Some(Arc::new(snapshot));
    }

    let mut answer = Answer::default();
    let ran = context.until_canceled(run_all(pooled, context, statements, &mut answer)).await;
    let session = &mut pooled.session;
    routines::abandon(session);
    let Ok(ran) = ran else {
        let earlier = answer.results.into_iter().flat_map(|it| it.notices);
        let canceled = Some(earlier.chain(notices(session)).collect());
        let current_values = session.functions.current_values();
        let body = message::encode(&Answer { canceled, current_values, ..Answer::default() });
        // The gateway undoes the statement, as after any error.
        return Ok(DelegateAnswer {
            is_open: true,
            body: body.map_err(|it| internal(&it.message))?,
        });
    };
    answer.cache_changes = session.functions.sequence_cache.lock().changes_since(&sequence_cache);
    let can_return = session.transaction.as_ref().is_some_and(Transaction::can_return);
    let may_commit = ran.is_ok() && context.receipt.is_some();
    let mut stop = ran.err();
    // ROLLBACK TO could keep earlier statements, whose pending work only this process has.
    let has_savepoint = answer.results.iter().any(|it| matches!(it.tag, Tag::Passed(_)));
    if let Some(Stop::Failed(error)) = stop.as_ref().filter(|_| can_return || !has_savepoint) {
        answer.error = Some((Error::of_error(error), notices(session)));
    } else if !can_return && !may_commit {
        stop = Some(Stop::AllDeclined);
    }
    if may_commit {
        match commit(session, context, &mut answer).await {
            Ok(Some(body)) => return Ok(DelegateAnswer { is_open: false, body }),
            Ok(None) if can_return => {}
            Err(error) if error.code == SqlState::STATEMENT_COMPLETION_UNKNOWN => {
                return Err(ShardError::OutcomeUnknown { shard: shard.id() });
            }
            // The gateway finds the cause again, or waits for the next leader.
            Ok(None) | Err(_) => stop = Some(Stop::AllDeclined),
        }
    }

    let transaction = session.transaction.take();
    let is_undone = matches!(stop, Some(Stop::AllDeclined))
        || matches!(stop, Some(Stop::Declined)) && answer.results.is_empty();
    let is_touched = transaction.as_ref().is_some_and(|it| !it.touched().is_empty());
    let is_open = was_open || is_touched && !is_undone;
    if is_undone {
        let transaction =
            transaction.as_ref().map(|it| it.to_return().undone()).unwrap_or_default();
        answer = Answer { transaction, cache_changes: answer.cache_changes, ..Answer::default() };
    } else {
        answer.transaction = transaction.as_ref().map(Transaction::to_return).unwrap_or_default();
        answer.table_locks = locks.0.locks().held_by(txn);
        answer.current_values = session.functions.current_values();
    }
    let spare_values = session.functions.effects.end();
    if stop.is_some() {
        answer.spare_values = spare_values;
    }
    match (is_open, is_undone) {
        (true, true) => shard.rollback_to(txn, context.mark + 1).await?,
        (true, false) => {}
        (false, _) => shard.rollback(txn).await?,
    }
    session.names().end_transaction(false);
    session.collect_notices();
    let body = message::encode(&answer).map_err(|error| internal(&error.message))?;
    Ok(DelegateAnswer { is_open, body })
}

/// Adds the results to `answer`, and then runs the work that precedes a commit.
async fn run_all(
    pooled: &mut Pooled,
    context: &RequestContext,
    statements: Vec<Statement<'_>>,
    answer: &mut Answer,
) -> Result<(), Stop> {
    let (begun, mut n_bytes, mut last) = (Instant::now(), 0, None);
    for statement in statements {
        let is_late = context.timeout.is_some_and(|it| begun.elapsed() > it / TIMEOUT_SHARE);
        if !answer.results.is_empty() && (is_late || n_bytes > RESULT_BYTES_MAX / 2) {
            return Err(Stop::Declined);
        }
        if statement.is_passed {
            let tag = Tag::Passed(pooled.session.ensure_transaction().pass_savepoint());
            answer.results.push(Done { tag, rows: Vec::new(), notices: Vec::new() });
            continue;
        }
        if !statement.sql.is_empty() {
            // The gateway has bound the statement, so an error here is not the client's.
            last = plan_of(pooled, &statement).ok();
        }
        let (session, prepared) = (&mut pooled.session, last.as_ref().ok_or(Stop::Declined)?);
        let start = session.ensure_transaction().undo_point();
        if !answer.results.is_empty() {
            session.functions.effects.use_up();
        }
        let current_values = session.functions.current_values();
        match run(session, prepared, statement, context, &mut n_bytes).await {
            Ok(done) => answer.results.push(done),
            Err(error) if session.is_leaving(&error) || error.is_stale => {
                session.functions.restore_current_values(current_values);
                let undone = undo_from(&session.gateway, session.transaction.as_mut(), start).await;
                return Err(if undone.is_ok() { Stop::Declined } else { Stop::AllDeclined });
            }
            Err(error) => return Err(Stop::Failed(error)),
        }
    }
    let session = &mut pooled.session;
    if context.receipt.is_some() {
        // The error of a deferred check belongs to the commit, which only the gateway can report.
        session.finish_deferred().await.map_err(|_| Stop::AllDeclined)?;
        if session.functions.effects.needs_gateway() {
            return Err(Stop::AllDeclined);
        }
        answer.results.last_mut().into_iter().for_each(|it| it.notices.extend(notices(session)));
    }
    Ok(())
}

fn plan_of(pooled: &mut Pooled, statement: &Statement<'_>) -> Result<Arc<Prepared>, PgError> {
    let env = pooled.session.environment();
    if let Some((types, prepared)) = pooled.plans.get(statement.sql)
        && *types == statement.types
        && is_current(&env, PreparedPlan::of(prepared)?)
    {
        return Ok(prepared.clone());
    }
    let parsed = cortex_limits::guard(|| parse::parse(statement.sql, env.settings.language()))??;
    let [parsed] = &parsed[..] else { return Err(elsewhere()) };
    let catalog = env.catalog();
    let types =
        statement.types.iter().map(|oid| catalog.sql_type(*oid).map(Some).ok_or_else(elsewhere));
    let prepared = Arc::new(prepare_now(&env, parsed, types.collect::<Result<_, _>>()?)?);
    if pooled.plans.len() >= PLANS_MAX {
        pooled.plans.clear();
    }
    pooled.plans.insert(statement.sql.into(), (statement.types.clone(), prepared.clone()));
    Ok(prepared)
}

async fn run(
    session: &mut Session,
    prepared: &Arc<Prepared>,
    statement: Statement<'_>,
    context: &RequestContext,
    n_bytes: &mut usize,
) -> Result<Done, PgError> {
    let parameters = statement.parameters.into_owned().into();
    let execution = session.run_delegated(prepared, parameters, context.statement_micros).await?;
    let tag = match &execution {
        Execution::Command(tag) => Tag::Command(tag.clone()),
        Execution::Rows { tag: RowsTag::Select, .. } => Tag::Select,
        Execution::Rows { tag: RowsTag::Word("CALL"), .. } => Tag::Call,
        Execution::Rows { tag: RowsTag::Counted(verb, count), .. } => {
            Tag::Counted((*verb).to_owned(), *count)
        }
        _ => return Err(elsewhere()),
    };
    let (mut source, mut rows) = (Rows::of(execution)?, Vec::new());
    while let Some(row) = source.next().await? {
        *n_bytes += row::estimated_size(&row);
        if *n_bytes > RESULT_BYTES_MAX {
            return Err(elsewhere());
        }
        rows.push(row);
    }
    // A cursor that a function leaves open belongs to the client.
    if session.functions.effects.needs_gateway() || !session.names().portals().is_empty() {
        return Err(elsewhere());
    }
    Ok(Done { tag, rows, notices: notices(session) })
}

fn notices(session: &mut Session) -> Vec<Error> {
    session.collect_notices().into_iter().map(Error::of_notice).collect()
}

/// Commits, and returns the encoded answer. The receipt stores it, in case it is lost on its way.
/// Returns `None` if nothing needs a commit, or if the answer is too large for the receipt.
async fn commit(
    session: &mut Session,
    context: &RequestContext,
    answer: &mut Answer,
) -> Result<Option<Bytes>, PgError> {
    let transaction = session.ensure_transaction();
    if transaction.touched().is_empty() {
        return Ok(None);
    }
    let has_writes = transaction.has_row_writes();
    (answer.has_committed, answer.current_values) = (true, session.functions.current_values());
    let body = message::encode(answer)?;
    if has_writes && body.len() > STORED_ANSWER_MAX {
        answer.has_committed = false;
        return Ok(None);
    }
    let note = CommitNote {
        receipt: context.receipt,
        answer: Some(body.clone()),
        ..CommitNote::default()
    };
    session.ensure_transaction().note = Some(note);
    // A cancellation must not interrupt the commit.
    session.commit().await?;
    session.functions.effects.end();
    Ok(Some(body))
}
