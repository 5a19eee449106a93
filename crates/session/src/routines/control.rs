//! Exception blocks and the end of a transaction inside a routine.

use cortex_errors::{PgError, SqlState};
use cortex_session_api::parse::TransactionStatement;
use cortex_shard_api::Datum;
use cortex_sql_parser::plpgsql::Op;

use super::{
    BLOCK_SAVEPOINT,
    frame::Frame,
    loops::{Items, Loop},
    values::text,
};
use crate::{
    session::Session,
    transaction::{Transaction, block::run_transaction},
};

/// A construct that a routine has entered.
pub(super) enum Control {
    Loop(Loop),
    /// A block with handlers, and the position of its `Try` instruction.
    Try(usize),
    Handler(PgError),
}

/// No handler may hide a cancellation, or a commit whose outcome is partial or unknown.
fn is_catchable(transaction: Option<&Transaction>, error: &PgError) -> bool {
    let is_final = [
        SqlState::QUERY_CANCELED,
        SqlState::PARTIAL_COMMIT,
        SqlState::STATEMENT_COMPLETION_UNKNOWN,
    ]
    .contains(&error.code);
    !is_final
        && error.severity == cortex_errors::client::Severity::Error
        && cortex_limits::check().is_ok()
        && transaction.is_some()
}

async fn savepoint(
    session: &mut Session,
    statement: fn(String) -> TransactionStatement,
) -> Result<(), PgError> {
    Box::pin(run_transaction(session, &statement(BLOCK_SAVEPOINT.to_owned()))).await.map(drop)
}

impl Frame {
    pub async fn begin_try(&mut self, session: &mut Session) -> Result<(), PgError> {
        savepoint(session, TransactionStatement::Savepoint).await?;
        self.controls.push(Control::Try(self.next - 1));
        Ok(())
    }

    /// Leaves the innermost construct normally.
    pub fn leave(&mut self, session: &mut Session) -> Result<(), PgError> {
        match self.controls.pop() {
            Some(Control::Try(_)) => {
                session.ensure_transaction().release(BLOCK_SAVEPOINT).map(drop)
            }
            Some(Control::Loop(state)) => {
                self.end_loop(session.names(), state);
                Ok(())
            }
            Some(Control::Handler(_)) | None => Ok(()),
        }
    }

    /// Undoes the blocks up to one that handles the error, and continues with its handler.
    pub async fn catch(&mut self, session: &mut Session, error: PgError) -> Result<(), PgError> {
        session.command.report_rekey(&error);
        while is_catchable(session.transaction.as_ref(), &error)
            && !session.is_leaving(&error)
            && let Some(control) = self.controls.pop()
        {
            let program = self.program.clone();
            let Control::Try(at) = control else { continue };
            let Op::Try { handlers, sqlstate } = &program.code[at].op else { continue };
            session.functions.take_changes();
            session.note_changed_shards();
            savepoint(session, TransactionStatement::RollbackTo).await?;
            session.ensure_transaction().release(BLOCK_SAVEPOINT)?;
            if let Some(handler) =
                handlers.iter().find(|it| it.conditions.iter().any(|it| it.matches(error.code.0)))
            {
                let state: [Datum; 2] = [text(error.code.0), text(&error.message)];
                self.values.splice(*sqlstate..*sqlstate + 2, state);
                self.controls.push(Control::Handler(error));
                self.next = handler.start;
                return self.follow_session(session);
            }
        }
        Err(error)
    }

    /// Runs COMMIT or ROLLBACK, and begins the next transaction.
    pub async fn end_transaction(
        &mut self,
        session: &mut Session,
        commits: bool,
        chains: bool,
    ) -> Result<(), PgError> {
        let invalid =
            |message: &str| Err(PgError::new(SqlState::INVALID_TRANSACTION_TERMINATION, message));
        session.require_gateway()?;
        if !session.routines.may_commit {
            return invalid("invalid transaction termination");
        }
        if session.ensure_transaction().has_savepoint() {
            return invalid(&format!(
                "cannot {} while a subtransaction is active",
                if commits { "commit" } else { "roll back" }
            ));
        }
        let writes = |control: &Control| {
            let Control::Loop(Loop { items: Items::Rows(rows), .. }) = control else {
                return false;
            };
            rows.n_changed.is_some()
        };
        if self.controls.iter().any(writes) {
            return Err(PgError::new(
                SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE,
                "cannot perform transaction commands inside a cursor loop that is not read-only",
            ));
        }
        self.hold_loop_cursors(session).await?;
        let modes = session.settings.chosen_modes();
        match commits {
            true => {
                session.commit().await?;
                crate::transaction::standbys::await_followers(session).await?;
            }
            false => session.rollback().await,
        }
        // The rest of the routine can be cancelled again.
        session.shield.begin_statement();
        let txn = session.ensure_transaction().id;
        session.functions.running().continue_in(txn);
        if chains {
            session.settings.continue_modes(modes);
            session.sync_settings();
        }
        crate::transaction::snapshots::take_snapshots(session, None).await?;
        self.follow_session(session)
    }
}
