//! Runs CREATE, ALTER and DROP DATABASE, which cannot be rolled back, and handles the sessions that
//! block them.
//!
//! `cortex_cluster::catalog::databases` changes the catalog.

use std::time::{Duration, Instant};

use cortex_cluster::catalog::{database_options::DatabaseOptions, databases::authorize};
use cortex_errors::{PgError, SqlState};
use cortex_planner::{
    bind::ddl::DatabaseCommand,
    catalog::{Catalog, edit::DATABASE},
};
use cortex_shard_api::Oid;

use crate::{
    session::{Session, environment::Environment, notices::Notices, shared::Gateway},
    settings::Settings,
};

/// Time to wait for other sessions to exit, as in PostgreSQL. A client does not wait for a closed
/// session to end, so test runners drop a database while its last sessions still exist.
const LEAVE_WAIT: Duration = Duration::from_secs(5);
const LEAVE_STEP: Duration = Duration::from_millis(5);

/// Replaces a keyword such as CURRENT_USER by the name of its role. The meta process does not know
/// the session.
pub(super) fn with_named_owner(
    catalog: &Catalog,
    settings: &Settings,
    command: &DatabaseCommand,
) -> DatabaseCommand {
    let mut command = command.clone();
    if let DatabaseCommand::Owner { owner, .. } = &mut command {
        let role = match owner.as_str() {
            "current_user" | "current_role" => settings.current_role(),
            "session_user" => settings.session_role(),
            _ => return command,
        };
        if let Some(role) = catalog.role(role) {
            owner.clone_from(&role.name);
        }
    }
    command
}

/// Returns true for a command that the open transaction can hold. Its catalog has only the schemas
/// of the session's database.
pub(super) fn is_transactional(env: &Environment<'_>, command: &DatabaseCommand) -> bool {
    let is_own = |name| env.catalog().database_by_name(name) == Some(env.database);
    matches!(command, DatabaseCommand::Options { .. })
        || env.reads.transaction.is_some()
            && env.database != DATABASE
            && matches!(command, DatabaseCommand::Owner { name, .. } if is_own(name))
}

pub(crate) async fn change_databases(
    session: &mut Session,
    command: &DatabaseCommand,
    tag: &str,
) -> Result<(), PgError> {
    if session.in_block() {
        let message = format!("{tag} cannot run inside a transaction block");
        return Err(PgError::new(SqlState::ACTIVE_SQL_TRANSACTION, message)
            .with_hint("Run the statement by itself, outside BEGIN and COMMIT."));
    }
    let role = session.settings.current_role();
    // The check must precede FORCE, which terminates sessions.
    authorize(&session.gateway.catalog(), command, role)?;
    match command {
        DatabaseCommand::Drop { name, force, .. } => {
            crate::subscriptions::refuse_database(&session.gateway.store, name).await?;
            await_unused(&session.gateway, &session.settings, session.database, name, *force).await
        }
        DatabaseCommand::Rename { name, .. } => {
            await_unused(&session.gateway, &session.settings, session.database, name, false).await
        }
        DatabaseCommand::Create { .. }
        | DatabaseCommand::Owner { .. }
        | DatabaseCommand::Options { .. } => {}
    }

    let in_use = |database| sessions_in(&session.gateway, database).len();
    session.gateway.store.change_databases(command, session.database, role, in_use).await?;
    Ok(())
}

/// Sends a NOTICE for each option of the command that has no effect.
pub(super) fn report_options(
    notices: &mut Notices,
    command: &DatabaseCommand,
) -> Result<(), PgError> {
    if let DatabaseCommand::Create { options, .. } | DatabaseCommand::Options { options, .. } =
        command
    {
        for (message, detail) in DatabaseOptions::read(options)?.notices {
            notices.notice(message, detail, None);
        }
    }
    Ok(())
}

/// Waits up to `LEAVE_WAIT` until the sessions of a database have ended. `force` terminates
/// them.
async fn await_unused(
    gateway: &Gateway,
    settings: &Settings,
    current: Oid,
    name: &str,
    force: bool,
) {
    let database = gateway.store.current().database_by_name(name);
    // The current and the default database cannot be dropped, so there is no reason to wait.
    let Some(database) = database.filter(|it| ![current, DATABASE].contains(it)) else {
        return;
    };
    let since = Instant::now();
    loop {
        let sessions = sessions_in(gateway, database);
        if sessions.is_empty() || since.elapsed() >= LEAVE_WAIT {
            return;
        }
        if force && let Some(connections) = gateway.connections() {
            for process_id in sessions {
                if gateway.may_signal(settings.current_role(), process_id) {
                    connections.terminate(process_id);
                }
            }
        }
        tokio::time::sleep(LEAVE_STEP).await;
    }
}

/// Returns the process IDs of this gateway's sessions in the database.
fn sessions_in(gateway: &Gateway, database: Oid) -> Vec<i32> {
    let sessions = gateway.activities.list().into_iter();
    sessions.filter(|it| it.database == database).map(|it| it.process_id).collect()
}
