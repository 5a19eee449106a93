//! The gateway's side of delegation: lends its transaction, and takes over the results.

use std::{
    borrow::Cow,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    sync::Arc,
    time::Instant,
};

use cortex_errors::PgError;
use cortex_session_api::{
    parse::IsolationLevel,
    statement::{Execution, Prepared, RowSource, RowsTag},
};
use cortex_shard_api::{
    Datum, ShardError, ShardId, TableMode,
    client::{RequestContext, Row, ShardClient, TableLock, WriteOutcome},
    delegation::{self, DelegateAnswer, DelegateRequest},
};

use super::{
    Search,
    bulk::{BulkWrite, can_run_in_parts},
    effects::SequenceValues,
    message::{self, Answer, Done, Error, Request, SessionSettings, Statement, Tag},
    route::{Target, calls_routines, can_travel, takes_several_requests, target},
    savepoints::{is_savepoint_command, run_passed},
};
use crate::{
    command::Checkpoint,
    plans::plan::PreparedPlan,
    read::copies::may_read_copies,
    routines,
    session::Session,
    transaction::{Block, delegated::LentTransaction, receipts::HeldReceipt},
};

/// Statements whose refusals a session remembers.
const DECLINED_MAX: usize = 256;

/// A statement with its parameters.
pub(super) type Call<'a> = (&'a Arc<Prepared>, &'a [Datum]);

/// The result of a delegated statement.
pub(super) struct Sent {
    result: Result<Done, PgError>,
    notices: Vec<Error>,
}

impl Sent {
    pub fn all(results: Vec<Done>, error: Option<(Error, Vec<Error>)>) -> Vec<Sent> {
        let done = results
            .into_iter()
            .map(|mut done| Sent { notices: std::mem::take(&mut done.notices), result: Ok(done) });
        let failed =
            error.map(|(error, notices)| Sent { result: Err(error.into_error()), notices });
        done.chain(failed).collect()
    }

    pub fn done(tag: Tag, rows: Vec<Row>) -> Sent {
        Sent { result: Ok(Done { tag, rows, notices: Vec::new() }), notices: Vec::new() }
    }

    pub fn has_failed(&self) -> bool {
        self.result.is_err()
    }

    pub fn deliver(self, session: &mut Session, prepared: &Prepared) -> Result<Execution, PgError> {
        session.notices.extend(self.notices.into_iter().map(Error::into_notice));
        execution(session, prepared, self.result?)
    }
}

/// Returns the settings to send, unless the session's state rules delegation out.
pub(super) fn usable_settings(session: &mut Session) -> Option<Arc<SessionSettings>> {
    let gateway = &session.gateway;
    let is_usable = gateway.store.cluster().has_shard_processes()
        && has_portable_level(session)
        && !session.settings.modes().deferrable
        && session.ddl.is_none()
        && session.temporary.is_empty()
        && !session.routines.is_running()
        && session.routines.suspension.n_rows.is_none()
        && session.transaction.as_ref().is_none_or(|it| it.references().is_empty() && !it.failed)
        && gateway.supports(delegation::SINCE)
        // A cursor must learn of the row keys that change.
        && !session.names().has_cursor(|_| true)
        // A delegate's statements would overtake a schema change that waits here.
        && !gateway.store.locks().has_waiters();
    if !is_usable {
        return None;
    }
    let version = session.settings.version_of_all();
    let cached = &mut session.delegation.settings;
    if cached.as_ref().is_none_or(|it| it.0 != version) {
        *cached = Some((version, session.settings.for_delegate().map(Arc::new)));
    }
    cached.as_ref()?.1.clone()
}

/// A delegate has only the newest catalog, and cannot add to the footprint of SERIALIZABLE.
fn has_portable_level(session: &Session) -> bool {
    match session.settings.modes().isolation {
        IsolationLevel::ReadCommitted => true,
        IsolationLevel::RepeatableRead => session.snapshot().is_some_and(|it| {
            it.late.is_some() && it.catalog.version == session.gateway.store.version()
        }),
        _ => false,
    }
}

fn text_hash(plan: &PreparedPlan) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(&plan.bound_sql)
}

/// False while the session avoids a statement that was declined.
pub(super) fn is_due(session: &Session, plan: &PreparedPlan) -> bool {
    let declined = &session.delegation.declined;
    declined.is_empty() || declined.get(&text_hash(plan)).is_none_or(|it| it.is_due())
}

pub(super) fn record(session: &mut Session, plan: &PreparedPlan, is_declined: bool) {
    let declined = &mut session.delegation.declined;
    if declined.len() >= DECLINED_MAX {
        declined.clear();
    }
    if is_declined {
        declined.entry(text_hash(plan)).or_default().record(true);
    } else if !declined.is_empty() {
        declined.remove(&text_hash(plan));
    }
}

/// Runs a client's statement, in the process of its shard if that saves round trips.
pub(crate) async fn run_or_delegate(
    session: &mut Session,
    (prepared, plan): (&Arc<Prepared>, &PreparedPlan),
    parameters: Arc<[Datum]>,
    autocommit: bool,
) -> Result<Execution, PgError> {
    let settings = takes_several_requests(plan).then(|| usable_settings(session)).flatten();
    match settings.filter(|_| can_travel(prepared, plan) && is_due(session, plan)) {
        Some(settings) => {
            let result = Box::pin(try_delegate(
                session,
                (prepared, plan),
                parameters,
                autocommit,
                &settings,
            ))
            .await;
            // The deferred triggers of an implicit transaction may still need the spare values.
            let is_implicit =
                session.transaction.as_ref().is_some_and(|it| it.block == Block::Implicit);
            session.functions.effects.settle(is_implicit);
            result
        }
        None => session.dispatch(prepared, plan, parameters, autocommit).await,
    }
}

async fn try_delegate(
    session: &mut Session,
    (prepared, plan): (&Arc<Prepared>, &PreparedPlan),
    parameters: Arc<[Datum]>,
    autocommit: bool,
    settings: &Arc<SessionSettings>,
) -> Result<Execution, PgError> {
    // The route must not reveal anything to a role without the privileges.
    plan.access.check(&session.environment())?;
    let (shard, mut spare) = match target(session, plan, &parameters).await {
        Target::Shard(shard) => (shard, session.functions.effects.end()),
        Target::Any if calls_routines(plan) => {
            let checkpoint = Checkpoint::new(session)?;
            let current_values = session.functions.current_values();
            session.functions.effects.begin(session.functions.effects.end());
            session.delegation.search = Search::Since(Instant::now());
            let result = session.dispatch(prepared, plan, parameters.clone(), autocommit).await;
            let Search::Found(shard) = std::mem::take(&mut session.delegation.search) else {
                return result;
            };
            routines::abandon(session);
            checkpoint.forget_attempt(session)?;
            session.functions.restore_current_values(current_values);
            (shard, session.functions.effects.end())
        }
        Target::Any | Target::Gateway => {
            let is_bulk = can_run_in_parts(session, plan);
            session.delegation.bulk = is_bulk
                .then(|| BulkWrite { prepared: prepared.clone(), settings: settings.clone() });
            let result = session.dispatch(prepared, plan, parameters, autocommit).await;
            session.delegation.bulk = None;
            return result;
        }
    };
    let calls = [(prepared, &parameters[..])];
    if let Some(sent) =
        send(session, shard, &calls, (settings, &mut spare), autocommit).await?.pop()
    {
        return sent.deliver(session, prepared);
    }
    session.functions.effects.set_spare(spare);
    session.dispatch(prepared, plan, parameters, autocommit).await
}

/// Returns the results of the statements that have run, up to the first error. `spare` has the
/// sequence values for the next attempt.
pub(super) async fn send(
    session: &mut Session,
    shard: ShardId,
    calls: &[Call<'_>],
    (settings, spare): (&SessionSettings, &mut SequenceValues),
    ends_transaction: bool,
) -> Result<Vec<Sent>, PgError> {
    let gateway = session.gateway.clone();
    let client = gateway.shards.get(shard)?;
    let is_strict = session.settings.refuses_several_shards();
    let crosses = session.transaction.as_ref().is_some_and(|it| it.touches_another(shard));
    if is_strict && crosses || !may_read_copies(&session.reads(), shard).await {
        return Ok(Vec::new());
    }
    // The statement may not need what has failed.
    let Ok(base) = session.ensure_transaction().base_on(shard).await else { return Ok(Vec::new()) };
    session.functions.note_shard(shard);
    // The gateway's commit has checks and steps of its own for these.
    let is_plain = session.functions.outbox.is_empty()
        && !session.advisory().holds_any()
        && session.names().holdable().is_empty();
    let transaction = session.ensure_transaction();
    let commits = ends_transaction
        && is_plain
        && transaction.block == Block::Implicit
        && transaction.is_untouched();
    transaction.has_read = true;
    let (txn, lent) = (transaction.id, transaction.lend_to(shard));
    let is_open = transaction.touched().contains(&shard);
    // Without an answer, it is unknown which of these values are used.
    let mut sequence_cache = std::mem::take(&mut *session.functions.sequence_cache.lock());
    let body = message::encode(&Request {
        spare_values: spare.clone(),
        sequence_cache: Cow::Borrowed(&sequence_cache),
        ..request(session, settings, lent, calls)?
    })?;
    let receipt = commits.then(|| HeldReceipt::new(&gateway, &*client)).flatten();
    // The answer to a canceled request has its outcome and its notices.
    let (_shield, cancel) = session.shield.raise_cancellable();
    let context = RequestContext {
        txn: Some(txn),
        receipt: receipt.as_ref().map(|it| it.receipt),
        cancel: Some(cancel),
        base,
        rekey_check: session.reads().rekey_check(),
        ..session.request_base()
    };
    let unconfirmed = session.scope().to_confirm([shard]);
    // A cancellation must find the shard.
    session.ensure_transaction().touch(shard);
    let query_memory = session.settings.query_memory() as u64;
    let request = DelegateRequest { context: context.clone(), is_open, query_memory, body };
    let DelegateAnswer { is_open, body } = match (client.delegate(request).await, &receipt) {
        (Err(ShardError::OutcomeUnknown { .. }), Some(receipt)) => {
            Box::pin(stored_answer(receipt, &*client, &context)).await?
        }
        (answer, _) => answer?,
    };
    let mut answer = decode_answer(&body)?;
    for (sequence, value) in answer.iter().flat_map(|it| &it.current_values) {
        session.functions.note_sequence_value(*sequence, *value);
    }
    if let Some(notices) = answer.as_mut().and_then(|it| it.canceled.take()) {
        session.notices.extend(notices.into_iter().map(Error::into_notice));
        return Err(ShardError::Canceled.into());
    }
    answer.iter_mut().for_each(|it| sequence_cache.apply(std::mem::take(&mut it.cache_changes)));
    *session.functions.sequence_cache.lock() = sequence_cache;
    let totals = &gateway.monitoring.totals;
    let Some(answer) = answer else {
        totals.declined.add(1);
        session.ensure_transaction().take_back(shard, is_open, Default::default());
        return Ok(Vec::new());
    };
    session.delegation.has_committed = answer.has_committed;
    if answer.has_committed {
        session.shield.settle();
        session.unconfirmed.extend(unconfirmed);
    }
    totals.delegated.add(answer.results.len() as u64 + u64::from(answer.error.is_some()));
    if answer.error.is_none() {
        let (next, _) = calls[answer.results.len().min(calls.len() - 1)];
        let is_declined = answer.results.len() < calls.len();
        totals.declined.add(is_declined.into());
        record(session, PreparedPlan::of(next)?, is_declined);
    }
    session.ensure_transaction().take_back(shard, is_open, answer.transaction);
    keep_locks(session, answer.table_locks);
    *spare = answer.spare_values;
    Ok(Sent::all(answer.results, answer.error))
}

/// Returns a request without sequence values.
pub(super) fn request<'a>(
    session: &Session,
    settings: &'a SessionSettings,
    transaction: LentTransaction,
    calls: &[Call<'a>],
) -> Result<Request<'a>, PgError> {
    Ok(Request {
        catalog_version: PreparedPlan::of(calls[0].0)?.catalog_version,
        database: session.database,
        settings: Cow::Borrowed(settings),
        is_read_only: session.settings.modes().read_only,
        transaction,
        spare_values: Vec::new(),
        sequence_cache: Cow::default(),
        statements: statements(calls)?,
    })
}

/// Returns `None` if the process has run nothing: it has another release, or lacks the catalog version.
pub(super) fn decode_answer(body: &[u8]) -> Result<Option<Answer>, PgError> {
    (!body.is_empty()).then(|| message::decode(body).ok_or_else(unreadable)).transpose()
}

fn statements<'a>(calls: &[Call<'a>]) -> Result<Vec<Statement<'a>>, PgError> {
    let mut statements = Vec::with_capacity(calls.len());
    for (at, &(prepared, parameters)) in calls.iter().enumerate() {
        let parameters = Cow::Borrowed(parameters);
        let is_passed = is_savepoint_command(&PreparedPlan::of(prepared)?.parsed.ast);
        statements.push(match at > 0 && Arc::ptr_eq(calls[at - 1].0, prepared) {
            true => Statement { sql: "", types: Vec::new(), parameters, is_passed },
            false => Statement {
                sql: &PreparedPlan::of(prepared)?.bound_sql,
                types: prepared.parameters.iter().map(|it| it.oid()).collect(),
                parameters,
                is_passed,
            },
        });
    }
    Ok(statements)
}

/// Returns the answer that a commit has stored in its receipt.
async fn stored_answer(
    receipt: &HeldReceipt<'_>,
    client: &dyn ShardClient,
    context: &RequestContext,
) -> Result<DelegateAnswer, PgError> {
    let outcome = receipt.resolve_write(client, context).await?;
    let WriteOutcome::Done { rows, .. } = outcome else { return Err(unreadable()) };
    match rows.into_iter().flatten().next() {
        Some(Datum::Bytea(body)) => Ok(DelegateAnswer { is_open: false, body: body.into() }),
        _ => Err(unreadable()),
    }
}

pub(super) fn unreadable() -> PgError {
    PgError::internal("could not decode the result of a delegated statement")
}

/// Makes schema changes wait for the transaction as if its statements had run here.
pub(super) fn keep_locks(session: &mut Session, locks: Vec<(cortex_shard_api::Oid, TableLock)>) {
    let (txn, store) = (session.ensure_transaction().id, session.gateway.store.clone());
    let mut read = std::collections::BTreeSet::new();
    for (table, lock) in locks {
        if lock != TableLock::Mode(TableMode::AccessShare) {
            store.locks().adopt(txn, table, lock);
        } else if !store.locks().is_held(txn, table) && store.locks().try_lock(txn, table, lock) {
            read.insert(table);
        }
    }
    if !read.is_empty() && store.cluster().has_other_gateways() {
        session.advisory().share_tables_soon(read);
    }
}

fn execution(
    session: &mut Session,
    prepared: &Prepared,
    Done { tag, rows, .. }: Done,
) -> Result<Execution, PgError> {
    let tag = match tag {
        Tag::Command(tag) => return Ok(Execution::Command(tag)),
        Tag::Passed(passed) => return run_passed(session, PreparedPlan::of(prepared)?, passed),
        Tag::Select => RowsTag::Select,
        Tag::Call => RowsTag::Word("CALL"),
        Tag::Counted(verb, count) => {
            let mut verbs = ["INSERT 0", "UPDATE", "DELETE", "MERGE"].into_iter();
            RowsTag::Counted(verbs.find(|it| *it == verb).ok_or_else(unreadable)?, count)
        }
    };
    let columns = prepared.columns.clone().ok_or_else(unreadable)?;
    Ok(Execution::Rows { columns, rows: RowSource::Rows(rows.into_iter()), tag })
}
