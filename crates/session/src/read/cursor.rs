//! Runs DECLARE, FETCH, MOVE and CLOSE. Cursors and protocol portals are the same objects.
//!
//! `cortex_session_api::cursor` moves a cursor, and `session::run` runs its query.

use std::{sync::Arc, time::Instant};

use arrow::{array::AsArray, record_batch::RecordBatch};
use cortex_errors::{PgError, SqlState};
use cortex_planner::query::{LockStrength, Locking};
use cortex_session_api::{
    cursor::{Cursor, KeptRows, Scroll},
    message::Formats,
    names::{Lifetime, Names, Portal, PortalState},
    parse::{Ast, CursorOptions, FetchDirection, Parsed},
    statement::{Execution, Prepared, RowSource, RowsTag},
};
use cortex_shard_api::client::Key;
use futures::{TryStreamExt, stream};

use crate::{
    plans::plan::{Plan, PreparedPlan},
    session::Session,
};

/// Checks that DECLARE may open its cursor. Outside a transaction block, a cursor without HOLD
/// would close immediately, unless more statements follow in the same implicit transaction.
pub(crate) fn check_new_cursor(
    session: &mut Session,
    declare: &Parsed,
    autocommit: bool,
) -> Result<(), PgError> {
    let (name, options) = declared(declare)?;
    if options.hold {
        session.ensure_transaction();
        session.routines.refuse_if_restricted("create a cursor WITH HOLD")?;
    } else if autocommit {
        session.require_block("DECLARE CURSOR")?;
    }
    session.names().check_new_portal(name)
}

/// Opens the cursor over the result of its query, which has started at `begun`.
pub(crate) async fn open_cursor(
    session: &mut Session,
    declare: &Parsed,
    query: &Arc<Prepared>,
    execution: Execution,
    begun: Instant,
) -> Result<Execution, PgError> {
    let (name, options) = declared(declare)?;
    let scroll = match options.scroll {
        Some(true) => Scroll::Always,
        Some(false) => Scroll::Never,
        None if locks_rows(PreparedPlan::of(query)?).is_some() => Scroll::Never,
        // All rows will be materialized anyway.
        None if options.hold => Scroll::Always,
        None => Scroll::WhileSmall,
    };
    let mut cursor = opened(name, execution)?.scrolling(scroll);
    cursor.suspended = session.routines.suspension.take();
    if let Some(plan) = PreparedPlan::of(query)?.plan.query() {
        let locking =
            if plan.identified.is_empty() { &plan.bound.locking } else { &plan.identified };
        keep_locked_keys(&mut cursor, locking).await?;
    }
    if options.hold && !session.in_block() {
        // Materialize now, because the commit at Sync cannot be cancelled.
        cursor.hold(session).await?;
    }
    let (formats, state) = (Formats::default(), PortalState::Open(cursor));
    let mut portal = Portal::new(Some(query.clone()), declare.sql.clone(), formats, state);
    (portal.is_binary, portal.begun) = (options.binary, begun);
    if options.hold {
        portal.lifetime = Lifetime::IfRolledBack;
    }
    session.names().open_portal(name, portal)?;
    Ok(Execution::command("DECLARE CURSOR"))
}

/// Moves the row keys out of the batches of `QueryPlan::with_identities`, for WHERE CURRENT OF.
pub(super) async fn keep_locked_keys(
    cursor: &mut Cursor,
    locking: &[Locking],
) -> Result<(), PgError> {
    if locking.is_empty() {
        return Ok(());
    }
    if cursor.locked_keys.is_empty() {
        cursor.locked_keys.extend(locking.iter().map(|it| (it.table.descriptor.oid, Vec::new())));
    }
    let RowSource::Batches(batches) = &mut cursor.source else {
        return Err(PgError::internal("a locking cursor without batches"));
    };
    let batches: Vec<RecordBatch> = batches.try_collect().await?;
    for (locked, (_, known)) in locking.iter().zip(&mut cursor.locked_keys) {
        let keys = batches
            .iter()
            .filter_map(|batch| batch.column(locked.key_column).as_binary_opt::<i32>());
        let keys = keys.flatten().map(|key| key.map(Key::copy_from_slice));
        known.extend(keys);
    }
    let shown: Vec<usize> = (0..cursor.columns.len()).collect();
    let project = move |batch: RecordBatch| {
        batch.project(&shown).map_err(|error| PgError::internal(error.to_string()))
    };
    cursor.source = RowSource::Batches(Box::pin(stream::iter(batches.into_iter().map(project))));
    Ok(())
}

/// Materializes the remaining rows of cursors WITH HOLD before the transaction commits.
pub(crate) async fn hold_cursors(session: &mut Session, names: &[String]) -> Result<(), PgError> {
    for name in names {
        let Some(mut portal) = session.names().portal_to_run(name) else { continue };
        if let PortalState::Open(cursor) = &mut portal.state {
            cursor.hold(session).await?;
        }
        session.names().return_portal(name, portal);
    }
    Ok(())
}

/// Runs FETCH or MOVE on a portal that has been executed, and stores the portal again.
pub(crate) async fn fetch(
    session: &mut Session,
    name: &str,
    mut portal: Portal,
    direction: FetchDirection,
    discard: bool,
) -> Result<Execution, PgError> {
    let PortalState::Open(cursor) = &mut portal.state else { return Err(cannot_run(name)) };
    let mut rows = KeptRows::default();
    let passed = cursor.fetch(session, direction, (!discard).then_some(&mut rows)).await?;
    let (columns, is_binary) = (cursor.columns.clone(), portal.is_binary);
    session.names().count_fetch(&mut portal);
    session.names().return_portal(name, portal);
    if discard {
        return Ok(Execution::command(format!("MOVE {passed}")));
    }
    Ok(Execution::Rows { columns, rows: rows.into_source(), tag: RowsTag::Fetch { is_binary } })
}

/// Runs CLOSE.
pub(crate) fn run_close(names: &Names, name: Option<&str>) -> Result<Execution, PgError> {
    let Some(name) = name else {
        names.close_portals();
        return Ok(Execution::command("CLOSE CURSOR ALL"));
    };
    drop(names.take_portal(name).ok_or_else(|| missing(name))?);
    Ok(Execution::command("CLOSE CURSOR"))
}

fn declared(declare: &Parsed) -> Result<(&str, CursorOptions), PgError> {
    match &*declare.ast {
        Ast::DeclareCursor { name, options, .. } => Ok((name, *options)),
        _ => Err(PgError::internal("DECLARE of another statement")),
    }
}

/// Returns the strength of the query's row locks, if it takes any.
fn locks_rows(query: &PreparedPlan) -> Option<LockStrength> {
    match &*query.plan {
        Plan::Query(query) => query.bound.locking.first().map(|locking| locking.strength),
        _ => None,
    }
}

/// Checks that the cursor options are valid for this statement.
pub(crate) fn check_declared(options: CursorOptions, query: &PreparedPlan) -> Result<(), PgError> {
    if let Some(strength) = locks_rows(query) {
        return check_locking(options, strength);
    }
    match &*query.plan {
        Plan::FastRow(_)
        | Plan::FastSelect(_)
        | Plan::FastSearch(_)
        | Plan::Query(_)
        | Plan::Administration(_) => Ok(()),
        Plan::Parts(plan) if plan.columns().is_some() => Err(PgError::unsupported(
            "DECLARE CURSOR must not contain data-modifying statements in WITH",
            "Run the statement without a cursor.",
        )),
        Plan::Parts(_)
        | Plan::Write(_)
        | Plan::Ddl(_)
        | Plan::Use(_)
        | Plan::Utility
        | Plan::Call(_)
        | Plan::Declare(_)
        | Plan::Explain(_) => Err(PgError::new(SqlState::SYNTAX_ERROR, "a cursor needs a query")),
    }
}

/// Rejects options that conflict with row locks. Locked rows are read once, while their transaction
/// is open.
fn check_locking(options: CursorOptions, strength: LockStrength) -> Result<(), PgError> {
    let clause = strength.clause();
    let unsupported = SqlState::FEATURE_NOT_SUPPORTED;
    let (code, message, detail) = if options.hold {
        let message = format!("DECLARE CURSOR WITH HOLD ... {clause} is not supported");
        (unsupported, message, "Holdable cursors must be READ ONLY.")
    } else if options.scroll == Some(true) {
        let message = format!("DECLARE SCROLL CURSOR ... {clause} is not supported");
        (unsupported, message, "Scrollable cursors must be READ ONLY.")
    } else if options.insensitive {
        let message = format!("DECLARE INSENSITIVE CURSOR ... {clause} is not valid");
        (SqlState::INVALID_CURSOR_DEFINITION, message, "Insensitive cursors must be READ ONLY.")
    } else {
        return Ok(());
    };
    Err(PgError::new(code, message).with_detail(detail))
}

/// Returns the statement of a portal that was bound but never executed, if FETCH may run it.
pub(crate) fn startable(
    name: &str,
    prepared: Option<Arc<Prepared>>,
) -> Result<Arc<Prepared>, PgError> {
    let prepared = prepared.filter(|it| it.columns.is_some()).ok_or_else(|| cannot_run(name))?;
    // Such portals could form a chain a thousand levels deep.
    if matches!(*PreparedPlan::of(&prepared)?.parsed.ast, Ast::Fetch { .. } | Ast::Execute { .. }) {
        return Err(PgError::unsupported(
            format!("portal \"{name}\" is a FETCH or EXECUTE itself"),
            "Fetch from the cursor that it reads, or run it by the protocol.",
        ));
    }
    Ok(prepared)
}

/// Wraps a statement's result in a cursor.
pub(crate) fn opened(name: &str, execution: Execution) -> Result<Cursor, PgError> {
    match execution {
        Execution::Rows { columns, rows, tag } => Ok(Cursor::new(columns, rows, tag)),
        _ => Err(cannot_run(name)),
    }
}

/// SQLSTATE 34000, `invalid_cursor_name`.
pub(crate) fn missing(name: &str) -> PgError {
    PgError::new(SqlState::INVALID_CURSOR_NAME, format!("cursor \"{name}\" does not exist"))
}

/// SQLSTATE 55000, `object_not_in_prerequisite_state`.
fn cannot_run(name: &str) -> PgError {
    PgError::new(
        SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE,
        format!("portal \"{name}\" cannot be run"),
    )
}
