//! Runs SET, RESET and SHOW, and validates the values of ALTER ROLE ... SET.
//!
//! `definitions` lists the settings and their accepted values.

use std::sync::Arc;

use cortex_errors::PgError;
use cortex_planner::{
    bind::ddl::{
        AlterDefaults, DdlCommand, DefaultsChange, DefaultsOf,
        routine::{RoutineChange, RoutineCommand, RoutineOption},
    },
    catalog::Catalog,
};
use cortex_session_api::{
    parse::{SetScope, SetValue},
    statement::{Execution, Prepared, RowSource, RowsTag},
};
use cortex_shard_api::Datum;

use super::{DEFINITIONS, Definition, Settings, unrecognized};
use crate::{
    plans::prepare::text_columns,
    session::{Session, environment::Environment},
};

pub(crate) fn run_set(
    session: &mut Session,
    name: &str,
    value: &SetValue,
    scope: SetScope,
) -> Result<Execution, PgError> {
    let local = scope == SetScope::Local;
    if local && !session.in_any_block() {
        session.notices.warning("25P01", "SET LOCAL can only be used in transaction blocks");
    }
    if local && session.transaction.is_none() {
        return Ok(Execution::command("SET"));
    }
    let text = match value {
        SetValue::Default => None,
        SetValue::Values(values) => Some(joined(name, values)),
    };
    session.set(name, text.as_deref(), local)?;
    session.sync_settings();
    Ok(Execution::command("SET"))
}

/// Validates the name and value in a command that stores a default, such as `ALTER ROLE ...
/// SET`. Returns the checked command, or `None` for other commands.
pub(crate) fn with_good_default(
    env: &Environment<'_>,
    command: &DdlCommand,
) -> Result<Option<DdlCommand>, PgError> {
    if let DdlCommand::Routine(command) = command {
        return with_good_clauses(&env.shared_catalog(), env.settings, command).map(Some);
    }
    let DdlCommand::AlterDefaults(alter) = command else { return Ok(None) };
    let shown = |name: &str| match Settings::definition(name) {
        Some(definition) => Ok(definition.name.to_owned()),
        // `check_default` rejects names that are not valid custom settings.
        None => env.settings.check_default(name, "").map(|()| name.to_owned()),
    };
    let catalog = env.shared_catalog();
    let changed: Vec<&String> = match &alter.change {
        DefaultsChange::Set { name, .. } | DefaultsChange::Reset(name) => vec![name],
        DefaultsChange::ResetAll => stored_defaults(&catalog, env.settings, alter).collect(),
    };
    changed.into_iter().try_for_each(|name| env.settings.check_privilege(&catalog, name))?;
    let change = match &alter.change {
        DefaultsChange::Set { name, values } => {
            let name = shown(name)?;
            let value = match values {
                Some(values) => joined(&name, values),
                None => env.settings.get(&name).ok_or_else(|| unrecognized(&name))?,
            };
            env.settings.check_default(&name, &value)?;
            DefaultsChange::Set { name, values: Some(vec![value]) }
        }
        DefaultsChange::Reset(name) => DefaultsChange::Reset(shown(name)?),
        DefaultsChange::ResetAll => DefaultsChange::ResetAll,
    };
    Ok(Some(DdlCommand::AlterDefaults(AlterDefaults { change, ..alter.clone() })))
}

pub(crate) fn run_reset(session: &mut Session, name: Option<&str>) -> Result<Execution, PgError> {
    match name {
        Some(name) => session.set(name, None, false)?,
        None => session.settings.reset_all(),
    }
    session.sync_settings();
    Ok(Execution::command("RESET"))
}

pub(crate) fn run_show(
    settings: &Settings,
    name: Option<&str>,
    prepared: &Arc<Prepared>,
) -> Result<Execution, PgError> {
    let text = |value: &str| Datum::Text(value.into());
    let rows = match name {
        Some(name) => {
            let value = settings.get(name).ok_or_else(|| unrecognized(name))?;
            vec![vec![text(&value)]]
        }
        None => {
            let mut shown: Vec<&Definition> = DEFINITIONS.iter().collect();
            shown.sort_by_key(|definition| definition.name.to_ascii_lowercase());
            let value = |it: &Definition| settings.get(it.name).unwrap_or_default();
            shown
                .into_iter()
                .map(|it| vec![text(it.name), text(&value(it)), text(it.description)])
                .collect()
        }
    };
    let columns = match &prepared.columns {
        Some(columns) => columns.clone(),
        None => text_columns(&["setting"]),
    };
    let rows = RowSource::Rows(rows.into_iter());
    Ok(Execution::Rows { columns, rows, tag: RowsTag::Word("SHOW") })
}

/// Joins a list into one value.
fn joined(name: &str, values: &[String]) -> String {
    if !name.eq_ignore_ascii_case("search_path") {
        return values.join(", ");
    }
    values.iter().map(|it| quote_if_needed(it)).collect::<Vec<_>>().join(", ")
}

/// An item of search_path as it is shown: quoted where folding would change it.
fn quote_if_needed(name: &str) -> String {
    let plain = name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_');
    if plain && !name.is_empty() { name.to_owned() } else { format!("\"{name}\"") }
}

/// Returns the names of the defaults that RESET ALL would remove from a role or database.
fn stored_defaults<'c>(
    catalog: &'c Catalog,
    settings: &Settings,
    alter: &AlterDefaults,
) -> impl Iterator<Item = &'c String> {
    let of = match &alter.of {
        DefaultsOf::Role(name) if name == "session_user" => Some(settings.session_role()),
        DefaultsOf::Role(name) => {
            Some(catalog.role_by_name(name).map_or(settings.current_role(), |it| it.oid))
        }
        DefaultsOf::Database => alter.database.as_ref().and_then(|it| catalog.database_by_name(it)),
        DefaultsOf::EveryRole | DefaultsOf::System => None,
    };
    let database = alter
        .database
        .as_ref()
        .and_then(|it| catalog.database_by_name(it))
        .unwrap_or(cortex_planner::catalog::edit::DATABASE);
    of.and_then(|of| catalog.session_defaults.get(&of))
        .into_iter()
        .map(|it| &**it)
        .chain(of.and_then(|of| catalog.role_settings(database, of)))
        .flat_map(|it| &it.values)
        .map(|it| &it.0)
}

/// Checks the SET clauses of a routine, and gives each its value as one text.
fn with_good_clauses(
    catalog: &Catalog,
    settings: &Settings,
    command: &RoutineCommand,
) -> Result<DdlCommand, PgError> {
    let mut command = command.clone();
    let options = match &mut command {
        RoutineCommand::Create(routine) => &mut routine.options[..],
        RoutineCommand::Alter { change: RoutineChange::Options(options), .. } => options,
        _ => &mut [],
    };
    for option in options {
        let RoutineOption::Setting(DefaultsChange::Set { name, values }) = option else { continue };
        let value = match values {
            Some(values) => joined(name, values),
            None => settings.get(name).ok_or_else(|| unrecognized(name))?,
        };
        settings.check_privilege(catalog, name)?;
        settings.check_default(name, &value)?;
        *values = Some(vec![value]);
    }
    Ok(command.into())
}
