//! Enters a routine: its arguments, role, settings and limits.

use std::{future::poll_fn, sync::Arc};

use cortex_errors::{PgError, SqlState};
use cortex_functions::registry::RoutineCall;
use cortex_planner::{
    bind::{
        OutputColumn,
        routines::{
            BoundProcedure, VariableType,
            signature::{output_fields, parameter_types},
        },
    },
    catalog::{
        Catalog,
        routines::{Language, Routine},
    },
};
use cortex_session_api::statement::{Execution, RowSource, RowsTag};
use cortex_shard_api::{Datum, Oid, SqlType, TypeMod, value::ArrayValue};
use futures::future::BoxFuture;

use super::{
    evaluate_all,
    frame::{Frame, InstanceKey},
    values,
};
use crate::{
    command::{CommandState, subplans::run_subplan},
    session::Session,
};

/// Routines and triggers may nest this deep.
const DEPTH_MAX: usize = 1_000;
const STACK_RED_ZONE: usize = 1 << 20;
const STACK_SEGMENT: usize = 8 << 20;

type Fill<'a> = Box<dyn FnOnce(&mut Frame) + Send + 'a>;

/// A call that is ready to run.
pub(super) struct Entry<'a> {
    pub routine: Arc<Routine>,
    pub key: InstanceKey,
    pub result: VariableType,
    pub may_commit: bool,
    /// Sets the parameters or the variables of a trigger.
    pub fill: Fill<'a>,
}

/// Runs a routine under its own role and settings.
pub(super) fn enter<'a>(
    session: &'a mut Session,
    entry: Entry<'a>,
) -> BoxFuture<'a, Result<Datum, PgError>> {
    let mut run = Box::pin(async move {
        let Entry { routine, key, result, may_commit, fill } = entry;
        if session.routines.depth >= DEPTH_MAX {
            return Err(PgError::new(SqlState("54001"), "stack depth limit exceeded")
                .with_hint(format!("Functions and triggers may nest {DEPTH_MAX} levels deep.")));
        }
        session.ensure_transaction();
        session.take_setting_changes()?;
        let options = &routine.options;
        let is_plain = !options.is_security_definer && options.settings.is_empty();
        let outer = if is_plain {
            None
        } else {
            Some(session.settings.enter_routine(
                &session.catalog(),
                options.is_security_definer.then_some(routine.owner),
                &options.settings,
            )?)
        };
        outer.iter().for_each(|_| session.sync_settings());
        let could_commit = std::mem::replace(
            &mut session.routines.may_commit,
            may_commit && is_plain && routine.language == Language::PlPgSql,
        );
        session.routines.depth += 1;
        let own = CommandState::of_routine(session, routine.is_volatile());
        let caller = std::mem::replace(&mut session.command, own);
        let value = run_body(session, routine, key, result, fill).await;
        session.command = caller;
        session.routines.depth -= 1;
        session.routines.may_commit = could_commit;
        let changed = session.take_setting_changes();
        if let Some(outer) = outer {
            session.settings.leave_routine(outer);
            session.sync_settings();
        }
        changed.and(value)
    });
    // Each level of nesting is polled inside the previous one.
    Box::pin(poll_fn(move |context| {
        stacker::maybe_grow(STACK_RED_ZONE, STACK_SEGMENT, || run.as_mut().poll(context))
    }))
}

async fn run_body(
    session: &mut Session,
    routine: Arc<Routine>,
    key: InstanceKey,
    result: VariableType,
    fill: Fill<'_>,
) -> Result<Datum, PgError> {
    let mut frame = Frame::new(session, routine, key, result)?;
    frame.set_found(false);
    fill(&mut frame);
    let value = frame.interpret(session).await;
    frame.share_statements(&mut session.routines);
    value.map(
        |value| if frame.routine.returns_set { set_of(frame.result.ty, frame.set) } else { value },
    )
}

fn set_of(ty: TypeMod, rows: Vec<Datum>) -> Datum {
    Datum::Array(Box::new(ArrayValue::flat(ty.ty, rows)))
}

pub(super) fn routine_of(catalog: &Catalog, oid: Oid) -> Result<Arc<Routine>, PgError> {
    catalog.routines.get(&oid).cloned().ok_or_else(|| {
        PgError::new(
            SqlState::UNDEFINED_FUNCTION,
            format!("function with OID {oid} does not exist"),
        )
    })
}

async fn call(
    session: &mut Session,
    call: &RoutineCall,
    args: Vec<Datum>,
    may_commit: bool,
) -> Result<Datum, PgError> {
    let routine = routine_of(&session.catalog(), call.routine)?;
    // Defaults and the conditions of triggers were bound for their creator.
    session
        .catalog()
        .authority(session.settings.principal().role)
        .require(routine.oid, cortex_planner::catalog::security::Privileges::EXECUTE)?;
    match routine.aggregate {
        Some(_) => Box::pin(super::aggregate::fold(session, &routine, args)).await,
        None => call_unchecked(session, routine, call, args, may_commit).await,
    }
}

/// Calls a function or a procedure whose privilege the caller has checked.
pub(super) async fn call_unchecked(
    session: &mut Session,
    routine: Arc<Routine>,
    call: &RoutineCall,
    mut args: Vec<Datum>,
    may_commit: bool,
) -> Result<Datum, PgError> {
    let expected = args.split_off(routine.passed().count().min(args.len())).pop();
    if routine.options.is_strict && args.iter().any(Datum::is_null) {
        return Ok(if routine.returns_set {
            set_of(call.returns, Vec::new())
        } else {
            Datum::Null
        });
    }
    let fields = match routine.returns_outputs() {
        true => Some(output_fields(&routine, &parameter_types(&routine, &call.args)?).into()),
        false => expected.as_ref().and_then(values::own_fields),
    };
    let result = VariableType { domain: routine.returns.domain(), fields, ..call.returns.into() };
    let fill = move |frame: &mut Frame| {
        let routine = frame.routine.clone();
        let slots = (0..routine.parameters.len())
            .filter(|it| routine.is_procedure || routine.parameters[*it].mode.is_input());
        for (slot, value) in slots.zip(args) {
            if frame.is_dynamic(slot) {
                frame.types[slot].fields = values::own_fields(&value);
            }
            frame.values[slot] = value;
        }
    };
    enter(
        session,
        Entry {
            key: (routine.oid, call.args.clone(), Oid::INVALID, call.collation),
            routine,
            result,
            may_commit,
            fill: Box::new(fill),
        },
    )
    .await
}

/// Calls a function or a subplan. A set is returned as an array.
pub(super) async fn call_function(
    session: &mut Session,
    function: &RoutineCall,
    args: Vec<Datum>,
) -> Result<Datum, PgError> {
    match function.routine {
        RoutineCall::SUBPLAN => run_subplan(session, function, args).await,
        _ if let Some(name) = function.large_object_function() => {
            Box::pin(crate::large_objects::call(session, name, args)).await
        }
        _ => call(session, function, args, false).await,
    }
}

/// True if the code of a CALL or DO may end the transaction: no block and no function is open.
fn may_commit(session: &Session) -> bool {
    match session.routines.is_running() {
        true => session.routines.may_commit,
        false => !session.in_any_block(),
    }
}

pub(crate) fn run_call<'a>(
    session: &'a mut Session,
    bound: &'a BoundProcedure,
    parameters: &'a [Datum],
) -> BoxFuture<'a, Result<Execution, PgError>> {
    Box::pin(async move {
        let (eval, may_commit) = (session.eval_context(), may_commit(session));
        let args = evaluate_all(session, &bound.args, &[], parameters, &eval).await?;
        let value = call(session, &bound.call, args, may_commit).await?;
        if bound.outputs.is_empty() {
            return Ok(Execution::command("CALL"));
        }
        let mut row: Vec<Datum> = values::fields_of(&value).into_iter().map(|it| it.1).collect();
        row.resize(bound.outputs.len(), Datum::Null);
        Ok(Execution::Rows {
            columns: call_columns(bound),
            rows: RowSource::Rows(vec![row].into_iter()),
            tag: RowsTag::Word("CALL"),
        })
    })
}

pub(crate) fn call_columns(bound: &BoundProcedure) -> Arc<[OutputColumn]> {
    bound
        .outputs
        .iter()
        .map(|it| OutputColumn { name: it.name.clone(), ty: it.ty, source: (0, 0) })
        .collect()
}

pub(crate) async fn run_do(
    session: &mut Session,
    language: &str,
    body: &str,
) -> Result<Execution, PgError> {
    if Language::named(language)? == Language::Sql {
        return Err(PgError::unsupported(
            "language \"sql\" does not support inline code execution",
            "Run the statements directly.",
        ));
    }
    let (routine, result) =
        (Arc::new(Routine::anonymous(body)), TypeMod::plain(SqlType::Void).into());
    let entry = Entry {
        routine,
        key: (Oid::INVALID, Vec::new(), Oid::INVALID, None),
        result,
        may_commit: may_commit(session),
        fill: Box::new(|_| {}),
    };
    enter(session, entry).await.map(|_| Execution::command("DO"))
}
