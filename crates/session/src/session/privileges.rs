//! The privilege checks of statements that have no bound plan, and of error details.

use cortex_errors::{PgError, SqlState};
use cortex_planner::catalog::{
    Catalog, Table,
    security::{Privileges, denied, predefined},
};
use cortex_shard_api::Oid;

use super::Session;
use crate::settings::Settings;

pub(crate) fn require_checkpoint(catalog: &Catalog, settings: &Settings) -> Result<(), PgError> {
    match catalog.authority(settings.current_role()).acts_as(predefined::CHECKPOINT) {
        true => Ok(()),
        false => {
            Err(denied("must be superuser or have privileges of pg_checkpoint to do CHECKPOINT")
                .into())
        }
    }
}

/// Returns true if the role may VACUUM or ANALYZE a table. Otherwise sends a warning.
pub(crate) fn may_maintain(session: &mut Session, table: Oid, verb: &str) -> bool {
    let catalog = session.catalog();
    let authority = catalog.authority(session.settings.current_role());
    let owns_database = authority.require_owner(session.database).is_ok();
    let Some(object) = catalog.securable(table).filter(|it| !owns_database && !authority.owns(it))
    else {
        return true;
    };
    session.notices.warning(
        SqlState::WARNING.0,
        format!("skipping \"{}\" --- only table or database owner can {verb} it", object.name),
    );
    false
}

/// Checks COPY FROM into these columns.
pub(crate) fn require_copy(
    catalog: &Catalog,
    settings: &Settings,
    table: &Table,
    positions: &[usize],
) -> Result<(), PgError> {
    let authority = catalog.authority(settings.current_role());
    authority.require(table.schema, Privileges::USAGE)?;
    if let Some(object) = catalog.securable(table.descriptor.oid) {
        let may_insert =
            |column| authority.privileges(&object, column).contains(Privileges::INSERT);
        if !may_insert(None)
            && (positions.is_empty() || !positions.iter().all(|it| may_insert(Some(*it))))
        {
            return Err(object.denied().into());
        }
    }
    table
        .called_routines(true)
        .into_iter()
        .try_for_each(|it| authority.require(it, Privileges::EXECUTE))?;
    match authority.is_under_policies(table) {
        false => Ok(()),
        true if settings.principal().row_security => Err(PgError::unsupported(
            "COPY FROM not supported with row-level security",
            "Use INSERT statements instead.",
        )),
        true => Err(denied(format!(
            "query would be affected by row-level security policy for table \"{}\"",
            table.descriptor.name
        ))
        .into()),
    }
}

/// Returns a constraint violation in the form that the role may see.
pub(crate) fn shown_error(error: PgError, catalog: &Catalog, role: Oid) -> PgError {
    hide_values(crate::write::cascade::name_declared_key(error, catalog), catalog, role)
}

/// Removes the values from the DETAIL of a constraint violation, unless the role may read all rows
/// that they can come from.
fn hide_values(mut error: PgError, catalog: &Catalog, role: Oid) -> PgError {
    let has_values = |detail: &str| {
        ["Key (", "Failing row", "Partition key"].iter().any(|it| detail.starts_with(it))
    };
    if !error.detail.as_deref().is_some_and(has_values) {
        return error;
    }
    let authority = catalog.authority(role);
    let is_named = |it: &&std::sync::Arc<Table>| {
        error.table.as_deref() == Some(&*it.descriptor.name)
            && error.schema.as_deref().is_none_or(|schema| schema == it.descriptor.schema)
    };
    let mut sources: Vec<_> = catalog.tables.values().filter(is_named).collect();
    let is_reference = error.code == SqlState::FOREIGN_KEY_VIOLATION;
    let cause = ["is still referenced from table", "is not present in table"].into_iter().find_map(
        |words| {
            let detail = error.detail.as_deref().filter(|_| is_reference)?;
            // The name of the table has at most 63 bytes, so a value cannot pose as the end.
            detail
                .rfind(words)
                .map(|at| &detail[at..])
                .filter(|it| it.len() <= words.len() + 67 && it.matches('"').count() == 2)
        },
    );
    if cause.is_some_and(|it| it.starts_with("is still")) {
        let keys = sources.iter().flat_map(|it| &it.descriptor.foreign_keys);
        let keys =
            keys.filter(|key| error.constraint.as_deref().is_none_or(|name| name == key.name));
        sources = keys.filter_map(|key| catalog.tables.get(&key.parent)).collect();
    }
    if !authority.is_superuser
        && (sources.is_empty() || !sources.iter().all(|it| authority.sees_all(it, None)))
    {
        error.detail = cause.map(|cause| format!("Key {cause}"));
    }
    error
}
