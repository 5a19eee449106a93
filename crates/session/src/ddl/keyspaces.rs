//! CortexQL keyspaces: selects the session's keyspace, and creates the default keyspace on demand.

use cortex_errors::PgError;
use cortex_planner::{
    bind::ddl::DdlCommand,
    cortexql::{self, Context},
};
use cortex_session_api::{
    parse::{Ast, CopySource, Parsed},
    statement::Execution,
};

use super::change_schema;
use crate::session::Session;

/// Runs USE.
pub(crate) fn run_use(session: &mut Session, keyspace: &str) -> Result<Execution, PgError> {
    session.set("cortex.keyspace", Some(keyspace), false)?;
    session.sync_settings();
    Ok(Execution::Command("USE".to_owned()))
}

/// Creates the default keyspace if the statement uses it and it does not exist. Returns true if
/// it was created. The creation is part of the open transaction, or else commits immediately.
pub(crate) async fn ensure_default_keyspace(
    session: &mut Session,
    parsed: &Parsed,
) -> Result<bool, PgError> {
    let namespace = session.namespace();
    let keyspace = session.settings.keyspace();
    let context = Context { namespace: &namespace, keyspace, parameters: &[], source: &parsed.sql };
    let is_failed = session.transaction.as_ref().is_some_and(|transaction| transaction.failed);
    // If writes are not allowed, the statement itself reports the missing keyspace.
    if is_failed
        || !wants_default_keyspace(&parsed.ast, &context)
        || session.refuse_in_read_only("CREATE KEYSPACE").is_err()
    {
        return Ok(false);
    }
    let stands_alone = session.transaction.is_none();
    let made = change_schema(session, &cortexql::default_keyspace()?).await;
    match made {
        Ok(_) if stands_alone => session.commit().await?,
        Err(error) => {
            if stands_alone {
                session.rollback().await;
            }
            return Err(error);
        }
        Ok(_) => {}
    }
    Ok(true)
}

/// Whether a statement, or a nested statement, uses the default keyspace before it exists.
fn wants_default_keyspace(ast: &Ast, context: &Context<'_>) -> bool {
    match ast {
        Ast::CortexQl(parsed) => cortexql::wants_default_keyspace(&parsed.statement.node, context),
        Ast::Sql(statement) => cortexql::lacks_default_keyspace(&**statement, context),
        Ast::Explain { statement, .. } => wants_default_keyspace(statement, context),
        Ast::Prepare { statement, .. } => wants_default_keyspace(&statement.ast, context),
        Ast::DeclareCursor { query, .. } => wants_default_keyspace(&query.ast, context),
        Ast::Copy(copy) => match &copy.source {
            CopySource::Query(query) => wants_default_keyspace(query, context),
            CopySource::Table { .. } => false,
        },
        Ast::Ddl(command) => {
            let query = match &**command {
                DdlCommand::CreateView(view) => Some(&view.query),
                DdlCommand::CreateTable(table) => table.as_query.as_ref().map(|it| &it.query),
                _ => None,
            };
            query.is_some_and(|query| cortexql::lacks_default_keyspace(&**query, context))
        }
        _ => false,
    }
}
