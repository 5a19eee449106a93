//! Locks the tables of a statement for publications.

use cortex_errors::PgError;
use cortex_planner::bind::ddl::{
    DdlCommand,
    plan::{self, Work},
};

use super::{environment::EnvironmentValues, table_locks::lock_together};
use crate::session::Session;

/// Takes the locks before the command does. The command would take them one by one, and deadlock
/// with transactions that write several of the tables.
pub(super) async fn lock_tables(
    session: &mut Session,
    command: &DdlCommand,
) -> Result<(), PgError> {
    let catalog = session.catalog();
    session.gateway.store.reserve_ids(&catalog.ids).await?;
    let values = EnvironmentValues::of(session);
    // The command reports its errors, against the newest catalog.
    let Ok(planned) = plan::plan(command, &catalog, &values.environment(&values.binder())) else {
        return Ok(());
    };
    let tables = Vec::from_iter(planned.work.into_iter().filter_map(|it| match it {
        Work::Lock(table) => Some(table),
        _ => None,
    }));
    // A transaction block cannot give way, and may hold some of the locks.
    if tables.len() < 2 || !session.is_alone_in_transaction() {
        return Ok(());
    }
    lock_together(session, tables).await
}
