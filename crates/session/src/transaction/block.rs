//! Runs BEGIN, COMMIT, ROLLBACK, SET TRANSACTION and the savepoint statements.
//!
//! `commit` implements the commit itself.

use cortex_errors::{PgError, SqlState};
use cortex_session_api::{
    parse::{IsolationLevel, TransactionModes, TransactionStatement},
    statement::Execution,
};

use super::{Block, SavepointState, snapshots::import_snapshot};
use crate::{session::Session, settings::Modes};

pub(crate) async fn run_transaction(
    session: &mut Session,
    statement: &TransactionStatement,
) -> Result<Execution, PgError> {
    match statement {
        TransactionStatement::Begin(modes) => run_begin(session, *modes),
        TransactionStatement::Commit { chain } => run_commit(session, *chain).await,
        TransactionStatement::Rollback { chain } => run_rollback(session, *chain).await,
        TransactionStatement::Savepoint(name) => run_savepoint(session, name),
        TransactionStatement::Release(name) => run_release(session, name),
        TransactionStatement::RollbackTo(name) => run_rollback_to(session, name).await,
        TransactionStatement::Import(name) => {
            import_snapshot(session, name)?;
            Ok(Execution::command("SET"))
        }
        TransactionStatement::Set { modes, session: true } => set_default_modes(session, *modes),
        TransactionStatement::Set { modes, session: false } => {
            let mut wanted = session.settings.chosen_modes();
            wanted.change(*modes);
            session.check_modes(wanted)?;
            change_modes(session, *modes);
            if !session.in_any_block() {
                session
                    .notices
                    .warning("25P01", "SET TRANSACTION can only be used in transaction blocks");
            }
            Ok(Execution::command("SET"))
        }
    }
}

fn run_begin(session: &mut Session, modes: TransactionModes) -> Result<Execution, PgError> {
    let mut wanted = session.settings.chosen_modes();
    wanted.change(modes);
    session.check_modes(wanted)?;
    match &mut session.transaction {
        Some(transaction) if transaction.block == Block::Explicit => {
            session.notices.warning("25001", "there is already a transaction in progress");
        }
        // Statements before BEGIN in the same message belong to the block, as in Postgres.
        Some(transaction) => transaction.block = Block::Explicit,
        None => session.begin(Block::Explicit),
    }
    change_modes(session, modes);
    Ok(Execution::command("BEGIN"))
}

async fn run_commit(session: &mut Session, chain: bool) -> Result<Execution, PgError> {
    check_end_of_block(session, "COMMIT", chain)?;
    let modes = session.settings.chosen_modes();
    let failed = session.transaction.as_ref().is_some_and(|it| it.failed);
    // This also commits an implicit transaction: a later error must not undo its statements.
    session.commit().await?;
    if chain {
        begin_chained(session, modes);
    }
    Ok(Execution::command(if failed { "ROLLBACK" } else { "COMMIT" }))
}

async fn run_rollback(session: &mut Session, chain: bool) -> Result<Execution, PgError> {
    check_end_of_block(session, "ROLLBACK", chain)?;
    let modes = session.settings.chosen_modes();
    session.rollback().await;
    if chain {
        begin_chained(session, modes);
    }
    Ok(Execution::command("ROLLBACK"))
}

/// Without BEGIN, COMMIT and ROLLBACK raise a warning, or fail with 25P01 under AND CHAIN.
fn check_end_of_block(session: &mut Session, statement: &str, chain: bool) -> Result<(), PgError> {
    if chain {
        return session.require_block(&format!("{statement} AND CHAIN"));
    }
    if !session.in_block() {
        session.notices.warning("25P01", "there is no transaction in progress");
    }
    Ok(())
}

pub(crate) fn run_release(session: &mut Session, name: &str) -> Result<Execution, PgError> {
    session.require_block("RELEASE SAVEPOINT")?;
    if let Some(transaction) = &mut session.transaction {
        // READ ONLY ends with the savepoint in which it was set.
        session.settings.restore_modes(&transaction.release(name)?.settings);
        session.sync_settings();
    }
    Ok(Execution::command("RELEASE"))
}

pub(crate) fn run_savepoint(session: &mut Session, name: &str) -> Result<Execution, PgError> {
    session.require_block("SAVEPOINT")?;
    let saved = saved_state(session);
    session.ensure_transaction().savepoint(name, saved)?;
    Ok(Execution::command("SAVEPOINT"))
}

pub(crate) fn saved_state(session: &mut Session) -> SavepointState {
    let txn = session.ensure_transaction().id;
    SavepointState {
        table_locks: session.gateway.store.locks().savepoint(txn),
        constraints: session.ensure_transaction().constraints.clone(),
        settings: session.settings.mark(),
        ddl: session.ddl.as_ref().map(|ddl| ddl.savepoint()),
        temporary: session.temporary.savepoint(),
        portals: session.names().opened_portals(),
        notifications: session.functions.outbox.len(),
    }
}

async fn run_rollback_to(session: &mut Session, name: &str) -> Result<Execution, PgError> {
    session.require_block("ROLLBACK TO SAVEPOINT")?;
    let Some(transaction) = &mut session.transaction else {
        return Err(PgError::internal("a block without its transaction"));
    };
    let (mark, saved) = transaction.rollback_to(name, &session.gateway.shards).await?;
    session.gateway.store.locks().rollback_to(transaction.id, saved.table_locks);
    session.functions.advisory().return_to(mark).await;
    restore_state(session, saved).map(|()| Execution::command("ROLLBACK"))
}

pub(crate) fn restore_state(session: &mut Session, saved: SavepointState) -> Result<(), PgError> {
    session.functions.names.close_portals_after(saved.portals);
    session.functions.outbox.truncate(saved.notifications);
    session.settings.return_to(saved.settings);
    session.ensure_transaction().constraints = saved.constraints;
    session.temporary.rollback_to(saved.temporary);
    match (&mut session.ddl, saved.ddl) {
        (Some(ddl), Some(savepoint)) => ddl.rollback_to(&savepoint),
        // All schema changes came after the savepoint. The catalog transaction stays open for
        // more.
        (Some(ddl), None) => ddl.rollback_all(),
        (None, None) => {}
        // A cancelled schema change discarded the transaction's catalog version.
        (None, Some(_)) => {
            session.ensure_transaction().failed = true;
            return Err(PgError::new(
                SqlState::IN_FAILED_SQL_TRANSACTION,
                "the transaction's schema changes were lost when a statement was canceled",
            )
            .with_hint("ROLLBACK the whole transaction."));
        }
    }
    session.sync_settings();
    Ok(())
}

/// SET SESSION CHARACTERISTICS AS TRANSACTION
fn set_default_modes(session: &mut Session, modes: TransactionModes) -> Result<Execution, PgError> {
    let on = |is_on| if is_on { "on" } else { "off" };
    let defaults = [
        ("default_transaction_isolation", modes.isolation.map(IsolationLevel::name)),
        ("default_transaction_read_only", modes.read_only.map(on)),
        ("default_transaction_deferrable", modes.deferrable.map(on)),
    ];
    for (name, value) in defaults {
        if let Some(value) = value {
            session.settings.set(name, Some(value), false)?;
        }
    }
    session.sync_settings();
    Ok(Execution::command("SET"))
}

/// Applies the modes that a statement specifies to the open transaction.
fn change_modes(session: &mut Session, named: TransactionModes) {
    if named != TransactionModes::default() {
        session.settings.change_modes(named);
        session.sync_settings();
    }
}

/// AND CHAIN: the next transaction has the modes of the last one.
fn begin_chained(session: &mut Session, modes: Modes) {
    session.begin(Block::Explicit);
    session.settings.continue_modes(modes);
    session.sync_settings();
}
