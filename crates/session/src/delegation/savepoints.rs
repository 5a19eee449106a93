//! Lets a pipeline travel past SAVEPOINT and RELEASE.
//!
//! The delegate only leaves marks free. The gateway runs both statements when their turn comes.

use std::collections::BTreeSet;

use cortex_errors::PgError;
use cortex_session_api::{
    parse::{Ast, TransactionStatement},
    statement::Execution,
};
use cortex_shard_api::Oid;

use crate::{
    plans::plan::PreparedPlan,
    retry::schema_change::tables_to_await,
    session::Session,
    transaction::{
        block::{run_release, run_savepoint},
        delegated::PassedSavepoint,
    },
};

pub(super) fn is_savepoint_command(ast: &Ast) -> bool {
    use TransactionStatement::{Release, Savepoint};
    matches!(ast, Ast::Transaction(Savepoint(_) | Release(_)))
}

/// Follows the statements of a request, to end it before a command that could fail.
#[derive(Default)]
pub(super) struct Savepoints {
    /// The savepoints that the request adds.
    added: Vec<String>,
    /// The number of earlier savepoints that it releases.
    n_released: usize,
    has_passed: bool,
    /// The tables that are locked before the first command, each with true for a write.
    locked: BTreeSet<(Oid, bool)>,
}

impl Savepoints {
    /// Returns true if the statement may join the request.
    pub fn admit(&mut self, session: &Session, plan: &PreparedPlan) -> bool {
        let Some(transaction) = &session.transaction else { return false };
        let is_valid = match &*plan.parsed.ast {
            Ast::Transaction(TransactionStatement::Savepoint(name)) => {
                self.added.push(name.clone());
                transaction.has_room_for_savepoints(self.added.len())
            }
            Ast::Transaction(TransactionStatement::Release(name)) => match self.added.pop() {
                Some(last) => last == *name,
                None => {
                    self.n_released += 1;
                    transaction.savepoint_names().nth_back(self.n_released - 1) == Some(name)
                }
            },
            _ => {
                // The gateway takes the request's table locks at once, so ROLLBACK TO keeps them.
                let read = plan.plan.tables_read().into_iter().map(|it| (it, false));
                let written = tables_to_await(&session.catalog(), &plan.plan);
                let n_before = self.locked.len();
                self.locked.extend(read.chain(written.into_iter().map(|it| (it, true))));
                return !self.has_passed || self.locked.len() == n_before;
            }
        };
        self.has_passed = true;
        // A timeout undoes the whole request, and the client may expect to keep its first part.
        is_valid && session.in_block() && session.settings.statement_timeout().is_none()
    }
}

/// Runs a command that a delegate has passed.
pub(super) fn run_passed(
    session: &mut Session,
    plan: &PreparedPlan,
    passed: PassedSavepoint,
) -> Result<Execution, PgError> {
    match &*plan.parsed.ast {
        Ast::Transaction(TransactionStatement::Savepoint(name)) => {
            let done = run_savepoint(session, name)?;
            session.ensure_transaction().backdate_savepoint(passed);
            Ok(done)
        }
        Ast::Transaction(TransactionStatement::Release(name)) => run_release(session, name),
        _ => Err(PgError::internal("a delegate has skipped a statement")),
    }
}
