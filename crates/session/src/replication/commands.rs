//! Runs the commands of a replication connection.

use std::sync::Arc;

use cortex_cluster::changes;
use cortex_errors::{PgError, SqlState};
use cortex_planner::catalog::OutputColumn;
use cortex_session_api::{
    parse::IsolationLevel,
    replication::Reply,
    statement::{Execution, RowSource, RowsTag},
};
use cortex_shard_api::{Datum, SqlType, value::counter};
use cortex_system_catalog::monitoring::senders::SENDERS_MAX;

use super::{
    options::{SnapshotAction, snapshot_action},
    parse::{Command, CommandOption, parse},
    slots::{create_slot, drop_slot},
    stream::SlotStream,
};
use crate::{
    session::Session,
    transaction::snapshots::{keep_snapshot, new_snapshot},
};

/// Admits a replication connection.
pub(crate) fn begin_replication(session: &mut Session) -> Result<(), PgError> {
    let catalog = session.catalog();
    if !catalog.authority(session.settings.session_role()).has_attribute(|it| it.replication) {
        let message = "must be superuser or replication role to start walsender";
        return Err(PgError::fatal(SqlState::INSUFFICIENT_PRIVILEGE, message)
            .with_hint("Grant the attribute with ALTER ROLE ... REPLICATION."));
    }
    let sender = session.gateway.monitoring.senders.register(session.functions.process_id);
    session.replication.sender = Some(Arc::new(sender.ok_or_else(|| {
        let message = format!(
            "number of requested standby connections exceeds max_wal_senders (currently \
             {SENDERS_MAX})"
        );
        PgError::fatal(SqlState::TOO_MANY_CONNECTIONS, message)
            .with_hint("Connect to another gateway.")
    })?));
    Ok(())
}

/// Runs a query if it is a replication command.
pub(crate) async fn run_command(
    session: &mut Session,
    text: &str,
) -> Result<Option<Reply>, PgError> {
    let Some(sender) = session.replication.sender.clone() else { return Ok(None) };
    session.replication.exported = None;
    let Some(command) = parse(text)? else { return Ok(None) };
    session.check_transaction_not_failed()?;
    session.begin_statement(&text.into());
    session.look_at_catalog();
    let execution = match command {
        Command::IdentifySystem => identify_system(session).await?,
        Command::CreateSlot { name, is_temporary, plugin, options } => {
            create(session, &name, &plugin, is_temporary, &options).await?
        }
        Command::DropSlot { name, waits } => {
            drop_slot(session, &name, waits).await?;
            Execution::command("DROP_REPLICATION_SLOT")
        }
        Command::Start { slot, lsn, options } => {
            session.refuse_in_block("START_REPLICATION")?;
            let stream = SlotStream::open(session, sender, &slot, lsn, &options).await?;
            return Ok(Some(Reply::Stream(Box::new(stream))));
        }
    };
    Ok(Some(Reply::Done(execution)))
}

async fn identify_system(session: &mut Session) -> Result<Execution, PgError> {
    cortex_cluster::changes::check_available(&session.gateway.store)?;
    let lsn = changes::current_lsn(&session.gateway.store).await?;
    let identifier = super::position::system_identifier(&session.gateway);
    let catalog = session.catalog();
    let columns = [
        ("systemid", text(&identifier.to_string())),
        ("timeline", Datum::Int4(1)),
        ("xlogpos", counter::lsn(lsn.0)),
        ("dbname", catalog.database_name(session.database).map_or(Datum::Null, text)),
    ];
    Ok(one_row("IDENTIFY_SYSTEM", columns))
}

async fn create(
    session: &mut Session,
    name: &str,
    plugin: &str,
    is_temporary: bool,
    options: &[CommandOption],
) -> Result<Execution, PgError> {
    let action = snapshot_action(options)?;
    check_transaction(session, action)?;
    let (lsn, taken) = create_slot(session, name, plugin, is_temporary).await?;
    let catalog = session.gateway.store.seen_from(session.database, taken.catalog);
    let snapshot = Arc::new(new_snapshot(session, catalog, taken.shards));
    let mut snapshot_name = Datum::Null;
    match action {
        SnapshotAction::Export => {
            snapshot_name = text(&session.gateway.snapshots.export(&snapshot));
            session.replication.exported = Some(snapshot);
        }
        SnapshotAction::Use => keep_snapshot(session, snapshot, None),
        SnapshotAction::Nothing => {}
    }
    let columns = [
        ("slot_name", text(name)),
        ("consistent_point", counter::lsn(lsn.0)),
        ("snapshot_name", snapshot_name),
        ("output_plugin", text(plugin)),
    ];
    Ok(one_row("CREATE_REPLICATION_SLOT", columns))
}

/// Fails unless the session's transaction allows this use of the snapshot.
fn check_transaction(session: &Session, action: SnapshotAction) -> Result<(), PgError> {
    let block = session.transaction.as_ref().filter(|_| session.in_block());
    let rule = match (action, block) {
        (SnapshotAction::Nothing, _) | (SnapshotAction::Export, None) => return Ok(()),
        (SnapshotAction::Export, Some(_)) => "'export') must not be called inside a transaction",
        (SnapshotAction::Use, None) => "'use') must be called inside a transaction",
        _ if session.settings.modes().isolation != IsolationLevel::RepeatableRead => {
            "'use') must be called in REPEATABLE READ isolation mode transaction"
        }
        (_, Some(block)) if block.has_read => "'use') must be called before any query",
        (_, Some(block)) if block.has_savepoint() => {
            "'use') must not be called in a subtransaction"
        }
        _ => return Ok(()),
    };
    let code = match block {
        Some(_) => SqlState::ACTIVE_SQL_TRANSACTION,
        None => SqlState::NO_ACTIVE_SQL_TRANSACTION,
    };
    Err(PgError::new(code, format!("CREATE_REPLICATION_SLOT ... (SNAPSHOT {rule}")))
}

fn text(value: &str) -> Datum {
    Datum::Text(value.into())
}

/// Returns the result of a command. Its columns are integers or text.
fn one_row(tag: &'static str, columns: [(&str, Datum); 4]) -> Execution {
    let column = |(name, value): &(&str, Datum)| {
        let ty = if matches!(value, Datum::Int4(_)) { SqlType::Int4 } else { SqlType::Text };
        OutputColumn { name: (*name).to_owned(), ty: ty.into(), source: (0, 0) }
    };
    Execution::Rows {
        columns: columns.iter().map(column).collect(),
        rows: RowSource::Rows(vec![Vec::from(columns.map(|it| it.1))].into_iter()),
        tag: RowsTag::Word(tag),
    }
}
