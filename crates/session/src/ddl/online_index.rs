//! CREATE INDEX CONCURRENTLY: builds an ordered index while the table is written.
//!
//! 1. A schema change adds a hidden index, which all writers maintain from then on.
//! 2. Small transactions add the entries of the rows that were there before.
//! 3. CREATE INDEX runs as usual, but takes over those entries instead of building its own.
//!
//! The two schema changes wait for the table's lock only briefly and then try again, so that
//! writers do not queue behind them. The next schema change of the table removes a hidden index
//! that a crash has left behind.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use cortex_errors::{PgError, SqlState};
use cortex_planner::bind::ddl::{ConversionStep, CreateIndex, DdlCommand, QualifiedName};
use cortex_session_api::statement::Execution;
use cortex_shard_api::{ShardId, TableDescriptor, isolation};

use super::{change_schema, convert_indexes::fill_indexes};
use crate::{catalog::DdlOutcome, session::Session};

/// Bounds of one wait for the table's lock. It doubles, so that busy tables are locked eventually.
pub(crate) const LOCK_WAIT_MIN: Duration = Duration::from_millis(20);
pub(crate) const LOCK_WAIT_MAX: Duration = Duration::from_millis(640);

/// Writers run for this multiple of each wait before the next one.
pub(super) const PAUSE_FACTOR: u32 = 4;

/// Each schema change or move of the table during the fill starts another round.
const ROUNDS_MAX: usize = 16;

/// True if the statement can commit several transactions.
pub(super) fn is_online(session: &Session, command: &CreateIndex) -> bool {
    let table =
        session.namespace().relation_oid(command.table.schema.as_deref(), &command.table.name);
    let catalog = session.catalog();
    let table = table.and_then(|oid| catalog.tables.get(&oid));
    command.concurrently
        && session.is_alone_in_transaction()
        && table.is_some_and(|it| {
            !it.is_partitioned() && it.descriptor.shards() != [ShardId::TEMPORARY]
        })
        && session.gateway.supports(isolation::SINCE)
}

/// Returns `None` if the index is of a kind that the usual CREATE INDEX must build.
pub(super) async fn create_online(
    session: &mut Session,
    command: &CreateIndex,
) -> Result<Option<Execution>, PgError> {
    let (name, index) = (&command.table, || Box::new(command.clone()));
    for _ in 0..ROUNDS_MAX {
        let begun = run_step(session, name, ConversionStep::BeginIndex(index()), None).await?;
        let Some(oid) = begun.created else { return Ok(None) };
        session.unfinished_index = Some(name.clone());
        let catalog = session.catalog();
        let mut tables = catalog.tables.values().map(|table| &table.descriptor);
        let has_it = |table: &&Arc<TableDescriptor>| table.indexes.iter().any(|it| it.oid == oid);
        let Some(table) = tables.find(has_it) else { continue };
        match fill_indexes(&session.gateway, session.request_base(), table).await {
            Ok(()) => {}
            Err(error) if error.is_stale => continue,
            Err(error) => return Err(as_build_error(error)),
        }
        let step =
            ConversionStep::FinishIndex { index: index(), filled: oid, epoch: table.epoch() };
        let finished = run_step(session, name, step, None).await?;
        session.unfinished_index = None;
        session.notices.extend(finished.notices);
        return Ok(Some(Execution::command("CREATE INDEX")));
    }
    Err(PgError::schema_changed("The table kept changing while the index was built."))
}

/// Removes the hidden index of a statement that has failed or was cancelled.
pub(crate) async fn remove_unfinished_index(session: &mut Session) {
    let Some(name) = session.unfinished_index.take() else { return };
    let limit = Some(PAUSE_FACTOR * 2 * LOCK_WAIT_MAX);
    if let Err(error) = run_step(session, &name, ConversionStep::AbandonIndex, limit).await {
        session.rollback().await;
        let message = format!(
            "could not remove the unfinished index of table \"{0}\" ({1}); run REINDEX TABLE {0}",
            name.name, error.message
        );
        session.notices.warning(SqlState::WARNING.0, message);
    }
}

/// Commits one schema change. Waits for locks up to `limit`, or else up to `lock_timeout`.
async fn run_step(
    session: &mut Session,
    name: &QualifiedName,
    step: ConversionStep,
    limit: Option<Duration>,
) -> Result<DdlOutcome, PgError> {
    let command = DdlCommand::ConvertIndexes { name: name.clone(), step };
    let (limit, begun) = (limit.or(session.settings.lock_timeout()), Instant::now());
    let mut wait = LOCK_WAIT_MIN;
    loop {
        session.ensure_transaction();
        session.settings.set("lock_timeout", Some(&wait.as_millis().to_string()), true)?;
        match change_schema(session, &command).await {
            Ok(outcome) => {
                session.commit().await?;
                // A commit disables cancellation, but the rest must stay cancellable.
                session.shield.begin_statement();
                session.look_at_catalog();
                return Ok(outcome);
            }
            Err(error)
                if error.code == SqlState::LOCK_NOT_AVAILABLE
                    && limit.is_none_or(|limit| begun.elapsed() < limit) =>
            {
                session.rollback().await;
                tokio::time::sleep(PAUSE_FACTOR * wait).await;
                wait = LOCK_WAIT_MAX.min(2 * wait);
            }
            Err(error) => return Err(error),
        }
    }
}

pub(crate) fn as_build_error(mut error: PgError) -> PgError {
    if let (SqlState::UNIQUE_VIOLATION, Some(index)) = (error.code, &error.constraint) {
        error.message = format!("could not create unique index \"{index}\"");
        error.detail = error.detail.take().map(|it| it.replace("already exists", "is duplicated"));
    }
    error
}
