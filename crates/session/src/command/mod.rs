//! Runs a statement that can contain other statements, or that has several parts (docs/adr/0029).
//!
//! Each attempt at such a statement is a command. Its number is its first mark, so a shard can tell
//! the earlier writes of the transaction from those of the command and of its nested statements.
//! If a row changes concurrently, the whole attempt is undone and repeated.

pub(crate) mod snapshot;
pub(crate) mod subplans;

use std::{
    collections::BTreeSet,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};

use cortex_errors::PgError;
use cortex_planner::{operators::part_rows::PartRows, query::LockWait};
use cortex_session_api::statement::Execution;
use cortex_shard_api::{Datum, Oid, SqlType, client::LockedRow};
use futures::future::BoxFuture;
use parking_lot::Mutex;

use self::{
    snapshot::StatementSnapshot,
    subplans::{SubplanQuery, Subplans},
};
use super::{
    plans::{access::Access, plan::Plan},
    read::locking::RECHECKS_MAX,
    retry::rekey::{ChangedRows, RekeyRetries},
    routines::{served::CallQueue, triggers::with_triggers},
    session::Session,
    transaction::{
        SavepointState, UndoPoint,
        block::{restore_state, saved_state},
    },
    write::{RETRIES_MAX, concurrent_update, undo_from},
};

/// The command and the snapshot of the code that a session is running.
#[derive(Clone, Debug, Default)]
pub(crate) struct CommandState {
    /// `None` in a routine, and in a plain statement.
    pub running: Option<Arc<Command>>,
    /// The snapshot that a STABLE function reads if it is called now.
    pub snapshot: Option<Arc<StatementSnapshot>>,
    /// True if queries also read `snapshot`. That costs a request to each shard, which a statement
    /// with a single query does not need.
    pub is_pinned: bool,
}

/// One attempt at a statement.
#[derive(Debug)]
pub(crate) struct Command {
    pub number: u32,
    /// The number of earlier attempts.
    pub attempt: usize,
    pub rows: Arc<PartRows>,
    pub subplans: Subplans,
    pub calls: OnceLock<CallQueue>,
    /// The marks of its own writes after `number`, ascending. Nested statements have the others.
    own_marks: Mutex<Vec<u32>>,
    is_outdated: AtomicBool,
    can_retry: AtomicBool,
}

impl Drop for Command {
    fn drop(&mut self) {
        self.rows.close();
    }
}

impl Command {
    pub fn add_mark(&self, mark: u32) {
        self.own_marks.lock().push(mark);
    }

    /// Returns true if the command itself wrote with this mark, and not a nested statement.
    pub fn owns(&self, mark: u32) -> bool {
        mark == self.number || self.own_marks.lock().binary_search(&mark).is_ok()
    }

    /// Returns the error that ends this attempt and starts the next one.
    pub fn retry(&self) -> PgError {
        self.is_outdated.store(true, Ordering::Relaxed);
        concurrent_update()
    }

    /// Leaves changed rows to the query of a cursor, whose earlier rows the client has received.
    pub fn forbid_retries(&self) {
        self.can_retry.store(false, Ordering::Relaxed);
    }

    pub fn can_retry(&self) -> bool {
        self.can_retry.load(Ordering::Relaxed)
    }

    /// Ends the attempt if a row to lock has changed. A query cannot repeat itself, because it
    /// would repeat its calls and may read the same snapshot.
    pub fn check_locked(&self, rows: &mut [LockedRow], wait: LockWait) -> Result<(), PgError> {
        if !self.can_retry() {
            return Ok(());
        }
        for row in rows.iter_mut().filter(|row| matches!(row, LockedRow::Changed)) {
            if wait != LockWait::SkipLocked || self.attempt < RECHECKS_MAX {
                return Err(self.retry());
            }
            *row = LockedRow::Skipped;
        }
        Ok(())
    }
}

/// The parts of a bound statement that only a command needs.
#[derive(Debug, Default)]
pub(crate) struct CommandPlan {
    pub subplans: Vec<SubplanQuery>,
    /// The types of the statement's parameters.
    pub types: Vec<SqlType>,
    /// The tables that it reads or writes. Nested statements cannot change their definitions.
    pub tables: BTreeSet<Oid>,
    /// See `CommandState::is_pinned`.
    pub is_pinned: bool,
}

/// The state of a session before work that may have to be undone.
pub(crate) struct Checkpoint {
    start: UndoPoint,
    saved: SavepointState,
    n_notices: usize,
    fetches: u64,
}

impl Checkpoint {
    pub fn new(session: &mut Session) -> Result<Checkpoint, PgError> {
        let start = session.ensure_transaction().undo_point();
        session.take_setting_changes()?;
        Ok(Checkpoint {
            start,
            saved: saved_state(session),
            n_notices: session.notices.count(),
            fetches: session.names().fetches(),
        })
    }

    /// Like `restore`, for an attempt that has written and locked nothing.
    pub fn forget_attempt(self, session: &mut Session) -> Result<(), PgError> {
        session.notices.truncate(self.n_notices);
        restore_state(session, self.saved)?;
        session.look_at_catalog();
        Ok(())
    }

    /// Undoes what a savepoint would, but keeps the command's row locks and all advisory locks.
    /// The next attempt would otherwise wait for them again.
    pub async fn restore(self, session: &mut Session) -> Result<(), PgError> {
        undo_from(&session.gateway, session.transaction.as_mut(), self.start).await?;
        session.functions.take_changes();
        session.notices.truncate(self.n_notices);
        restore_state(session, self.saved)?;
        session.look_at_catalog();
        // Another attempt would miss the rows that this one has taken from an older cursor.
        if session.names().has_moved_since(self.fetches) {
            return Err(concurrent_update());
        }
        Ok(())
    }
}

/// Returns the running command.
pub(crate) fn running(state: &CommandState) -> Result<Arc<Command>, PgError> {
    let command = state.running.clone();
    command.ok_or_else(|| PgError::internal("user code runs outside of a command"))
}

/// Starts an attempt. Returns the state to pass to `end_command`.
pub(crate) fn begin_command(
    session: &mut Session,
    plan: &Arc<CommandPlan>,
    parameters: Arc<[Datum]>,
    attempt: usize,
) -> CommandState {
    let snapshot = StatementSnapshot::current(session);
    let command = Command {
        number: session.ensure_transaction().next_mark(),
        attempt,
        rows: Arc::default(),
        subplans: Subplans::new(plan.clone(), parameters),
        calls: OnceLock::new(),
        own_marks: Mutex::default(),
        is_outdated: AtomicBool::new(false),
        can_retry: AtomicBool::new(true),
    };
    session.routines.commands.push(plan.clone());
    let is_pinned = plan.is_pinned || session.command.is_pinned;
    let state =
        CommandState { running: Some(Arc::new(command)), snapshot: Some(snapshot), is_pinned };
    std::mem::replace(&mut session.command, state)
}

/// Ends an attempt. Returns true if a row has changed concurrently.
pub(crate) fn end_command(session: &mut Session, outer: CommandState) -> bool {
    session.routines.commands.pop();
    let ended = std::mem::replace(&mut session.command, outer).running;
    ended.is_some_and(|command| command.is_outdated.load(Ordering::Relaxed))
}

/// Runs the plan of a statement. The second argument only states that `'a` outlives the future.
pub(crate) type RunPlan<'a> = dyn for<'s> Fn(&'s mut Session, &'s &'a ()) -> BoxFuture<'s, Result<Execution, PgError>>
    + Send
    + Sync
    + 'a;

/// Runs a statement with its triggers until no row changes concurrently. An attempt that meets a
/// schema change is undone too, so that the caller can bind the statement again. `rekeys` has the
/// state after the caller's own attempts.
pub(crate) fn run_command<'a>(
    session: &'a mut Session,
    (plan, access): (&'a Plan, &'a Access),
    (parameters, mut rekeys): (Arc<[Datum]>, RekeyRetries),
    run: Box<RunPlan<'a>>,
) -> BoxFuture<'a, Result<Execution, PgError>> {
    Box::pin(async move {
        session.routines.code = access.code;
        let (mut attempt, mut changes) = (0, ChangedRows::default());
        while attempt < RETRIES_MAX {
            // A plain statement becomes a command only to be pinned.
            let Some(command) =
                access.command.clone().or_else(|| rekeys.is_pinned().then(Arc::default))
            else {
                match run(session, &&()).await {
                    Err(error) => rekeys.after(session, error).await?,
                    done => return done,
                }
                continue;
            };
            let checkpoint = Checkpoint::new(session)?;
            let outer = begin_command(session, &command, parameters.clone(), attempt);
            rekeys.begin_attempt(session).await;
            let run = &*run;
            let result = match plan.trigger_events(access.code) {
                Some(events) => {
                    with_triggers(session, events, |session, _| run(session, &&())).await
                }
                None => run(session, &&()).await,
            };
            let result = session.command.check_rekeys().and(result);
            let is_outdated = end_command(session, outer);
            match result {
                Err(_) if is_outdated => {
                    checkpoint.restore(session).await?;
                    rekeys.after_change(session);
                    changes.count(session, &command.tables).await?;
                }
                Err(error) if error.is_stale => {
                    checkpoint.restore(session).await?;
                    rekeys.after(session, error).await?;
                }
                result => return result,
            }
            attempt += 1;
        }
        Err(concurrent_update())
    })
}
