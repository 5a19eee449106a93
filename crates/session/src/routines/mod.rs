//! Runs functions, procedures and triggers in the session.
//!
//! A routine's statements are nested statements of the session's transaction. That session may be
//! a delegate in a shard's process.

mod aggregate;
mod call;
mod control;
mod domains;
mod evaluate;
mod frame;
mod interpreter;
mod loops;
pub(crate) mod nested;
mod reports;
mod restricted;
pub(crate) mod served;
mod statements;
pub(crate) mod trigger_columns;
pub(crate) mod triggers;
mod values;

use std::{collections::HashMap, sync::Arc};

use cortex_errors::{PgError, SqlState};
use cortex_planner::bind::routines::Variables;
use parking_lot::Mutex;

pub(crate) use self::{
    call::{call_columns, run_call, run_do},
    evaluate::{evaluate, evaluate_all, needs_session},
    reports::state_of,
    served::served_rows,
};
use crate::session::Session;

/// The name of the savepoint of a block with exception handlers. SQL cannot spell it.
const BLOCK_SAVEPOINT: &str = "\0";

/// The user's code that a statement runs.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct UserCode {
    pub calls: bool,
    pub fires: bool,
    /// True if built-in functions need the same treatment, because of their effects.
    pub is_row_wise: bool,
    /// True if it was bound again, because it changes a shard key.
    pub moves_rows: bool,
    /// True if its expressions read the statistics of a BM25 index.
    pub ranks_text: bool,
}

impl UserCode {
    pub fn is_any(self) -> bool {
        self.calls || self.fires || self.is_row_wise
    }
}

/// The state of a session's routines.
#[derive(Debug, Default)]
pub(crate) struct Routines {
    pub large_objects: crate::large_objects::LargeObjects,
    /// What the innermost running statement contains.
    pub code: UserCode,
    /// The variables of the statement that is being bound.
    pub binding: Mutex<Option<Arc<Variables>>>,
    /// True while the query of a cursor is being bound.
    pub binds_cursor: std::sync::atomic::AtomicBool,
    /// The variables and their values for the schema change that a routine is starting.
    pub lent: Option<Lent>,
    /// The table whose rows ALTER TABLE is updating, and the depth of that statement. Triggers and
    /// policies do not apply to it.
    pub rewritten: Option<(cortex_shard_api::Oid, usize)>,
    /// The types that the client has declared for the statement that is being bound.
    pub declared: Mutex<crate::plans::access::DeclaredParameters>,
    /// Counts nested statements that may have written, so that a write can skip a recheck.
    pub n_writes: u64,
    /// The rows of a COPY that wait for their triggers.
    pub copy: Option<Box<super::copy::PendingCopy>>,
    /// The running commands, outermost first.
    pub commands: Vec<Arc<super::command::CommandPlan>>,
    pub suspension: crate::read::suspended::Suspension,
    pub levels: Vec<triggers::Level>,
    /// True while the next statement is a foreign key's action, which joins the current level.
    pub is_cascade: bool,
    /// True while a statement is bound again, because it changes a shard key.
    pub moves_rows: bool,
    /// True while the code of an object's owner runs in the session of another role.
    pub is_restricted: bool,
    /// The CONTEXT lines of the running routines' callers, outermost first.
    stack: Vec<frame::Caller>,
    /// The nesting depth, weighted by what each level costs.
    pub depth: usize,
    /// True if the running routine may end the transaction.
    may_commit: bool,
    instances: HashMap<frame::InstanceKey, frame::Instance>,
    n_portals: u64,
}

/// What the query of CREATE TABLE AS sees of the routine that runs it. That query is bound only
/// when it runs.
#[derive(Debug)]
pub(crate) struct Lent {
    pub variables: Variables,
    pub values: Vec<cortex_shard_api::Datum>,
}

impl Routines {
    /// Returns true for the UPDATE of ALTER TABLE itself, not for the functions that it calls.
    pub fn is_rewriting(&self) -> bool {
        self.rewritten.is_some_and(|it| it.1 == self.depth)
    }

    /// Keeps such code from leaving anything behind that the session's own role would run.
    pub fn refuse_if_restricted(&self, action: &str) -> Result<(), PgError> {
        if !self.is_restricted {
            return Ok(());
        }
        Err(PgError::new(
            SqlState::INSUFFICIENT_PRIVILEGE,
            format!("cannot {action} within security-restricted operation"),
        ))
    }

    pub fn is_running(&self) -> bool {
        self.depth > 0
    }
}

/// Forgets the routines that an error or a cancellation has interrupted.
pub(crate) fn abandon(session: &mut Session) {
    let Routines { instances, n_portals, large_objects, .. } =
        std::mem::take(&mut session.routines);
    session.routines = Routines { instances, n_portals, large_objects, ..Routines::default() };
    session.command = Default::default();
    session.functions.trigger_depth.store(0, std::sync::atomic::Ordering::Relaxed);
    while session.transaction.as_mut().is_some_and(|it| it.release(BLOCK_SAVEPOINT).is_ok()) {}
}
