//! The SQL functions on replication slots. `crate::administration` binds and calls them.

use std::time::Duration;

use cortex_cluster::changes::{self, ChangeStream, Event};
use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{Datum, client::Row, ids::Lsn, value::counter};
use cortex_system_catalog::{administration::Administration, relations::replicas::lsn_text};
use tokio::time::Instant;

use super::{
    options::{invalid, refuse_two_phase},
    parse::CommandOption,
    pgoutput::Output,
    slots::{HeldSlot, create_slot, drop_slot},
};
use crate::{administration::Arguments, session::Session};

/// The longest single wait for changes that are known to exist.
const FILL_WAIT: Duration = Duration::from_millis(20);

/// A call fails if it receives nothing for this long. A failover takes less time.
const STALL_MAX: Duration = Duration::from_secs(30);

/// The result of one call is in memory, for a short time in three copies.
const RESULT_BYTES_MAX: usize = 128 << 20;

/// The memory of a result row without its message.
const ROW_BYTES: usize = 192;

/// Runs a function for which `Administration::uses_slot` is true.
pub(crate) async fn call(
    session: &mut Session,
    function: Administration,
    arguments: &Arguments,
) -> Result<Vec<Row>, PgError> {
    let catalog = session.catalog();
    if !catalog.authority(session.settings.current_role()).has_attribute(|it| it.replication) {
        let message = "must be superuser or replication role to use replication slots";
        return Err(PgError::new(SqlState::INSUFFICIENT_PRIVILEGE, message)
            .with_hint("Grant the attribute with ALTER ROLE ... REPLICATION."));
    }
    let name = arguments.text(0)?;
    let lsn = match function {
        Administration::CreateSlot => {
            refuse_two_phase(arguments.boolean(3)?)?;
            create_slot(session, name, arguments.text(1)?, arguments.boolean(2)?).await?.0
        }
        Administration::DropSlot => {
            drop_slot(session, name, false).await?;
            return Ok(vec![vec![Datum::Text("".into())]]);
        }
        Administration::AdvanceSlot => {
            let slot = HeldSlot::acquire(session, name).await?;
            let lsn = advance(session, &slot, Lsn(counter::parse_lsn(arguments.text(1)?)?)).await;
            slot.release().await;
            lsn?
        }
        _ => {
            let slot = HeldSlot::acquire(session, name).await?;
            let consumes = function == Administration::GetChanges;
            let rows = read_changes(session, &slot, arguments, consumes).await;
            slot.release().await;
            return rows;
        }
    };
    Ok(vec![vec![Datum::Text(name.into()), counter::lsn(lsn.0)]])
}

async fn advance(session: &mut Session, slot: &HeldSlot, to: Lsn) -> Result<Lsn, PgError> {
    if to == Lsn(0) {
        return Err(invalid("invalid target WAL LSN"));
    }
    let mut reader = Reader::open(session, slot, Some(to)).await?;
    if to < reader.position {
        let (to, minimum) = (lsn_text(to), lsn_text(reader.position));
        let message = format!("cannot advance replication slot to {to}, minimum is {minimum}");
        return Err(PgError::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, message));
    }
    while reader.next().await?.is_some() {}
    reader.consume().await
}

async fn read_changes(
    session: &mut Session,
    slot: &HeldSlot,
    arguments: &Arguments,
    consumes: bool,
) -> Result<Vec<Row>, PgError> {
    let upto = arguments.maybe_text(1).map(counter::parse_lsn).transpose()?;
    let n_rows_max = match arguments.value(2) {
        Some(Datum::Int4(n)) if *n != 0 => usize::try_from(*n).unwrap_or_default(),
        _ => usize::MAX,
    };
    let mut output = Output::new(session, &options(arguments.value(3))?).await?;
    let mut reader = Reader::open(session, slot, upto.filter(|it| *it != 0).map(Lsn)).await?;
    let bytes_max = RESULT_BYTES_MAX.min(session.settings.query_memory());
    let (mut rows, mut n_bytes, mut xid) = (Vec::new(), 0, 0);
    while let Some(event) = reader.next().await? {
        if let Event::Begin(transaction) = &event {
            xid = transaction.xid;
        }
        let is_commit = matches!(event, Event::Commit(_));
        output.encode(event, &mut |lsn, message| {
            n_bytes += ROW_BYTES + message.len();
            rows.push(vec![counter::lsn(lsn.0), Datum::Oid(xid), Datum::Bytea(message.into())]);
        })?;
        if n_bytes > bytes_max {
            let name = slot.name();
            let message = format!(
                "changes of replication slot \"{name}\" exceed the limit of {bytes_max} bytes"
            );
            return Err(PgError::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message).with_hint(
                "Pass upto_nchanges, or read a large transaction over a replication connection.",
            ));
        }
        if is_commit && rows.len() >= n_rows_max {
            break;
        }
    }
    if consumes {
        reader.consume().await?;
    }
    Ok(rows)
}

/// Returns the options of an array of alternating names and values.
fn options(array: Option<&Datum>) -> Result<Vec<CommandOption>, PgError> {
    let Some(Datum::Array(array)) = array else {
        let message = "options array must not be null";
        return Err(PgError::new(SqlState::NULL_VALUE_NOT_ALLOWED, message));
    };
    let option = |pair: &[Datum]| match pair {
        [Datum::Text(name), Datum::Text(value)] => Ok((name.to_string(), Some(value.to_string()))),
        [_] => Err(invalid("array must have even number of elements")),
        _ => Err(invalid("array must not contain nulls")),
    };
    array.elements.chunks(2).map(option).collect()
}

/// Reads the transactions that have committed before the call.
struct Reader {
    changes: ChangeStream,
    end: Lsn,
    /// All transactions up to this position have been returned.
    position: Lsn,
    is_in_transaction: bool,
}

impl Reader {
    async fn open(
        session: &mut Session,
        slot: &HeldSlot,
        upto: Option<Lsn>,
    ) -> Result<Reader, PgError> {
        let current = changes::current_lsn(&session.gateway.store).await?;
        let (changes, end) =
            (slot.stream(Lsn(0)).await?, upto.map_or(current, |it| it.min(current)));
        Ok(Reader { position: changes.lsn(), changes, end, is_in_transaction: false })
    }

    /// Returns `None` after the last transaction whose commit begins before `end`.
    async fn next(&mut self) -> Result<Option<Event>, PgError> {
        let mut stalled = None;
        loop {
            let Some(event) = self.changes.next()? else {
                if !self.is_in_transaction && self.changes.lsn() >= self.end {
                    break;
                }
                if stalled.get_or_insert_with(Instant::now).elapsed() > STALL_MAX {
                    let message = "could not read changes: a shard does not answer";
                    return Err(PgError::new(SqlState::CONNECTION_FAILURE, message)
                        .with_hint("Look at cortex.problems, and retry."));
                }
                self.changes.fill(FILL_WAIT).await?;
                continue;
            };
            match &event {
                Event::Begin(it) if it.commit_lsn >= self.end && it.end_lsn > self.end => break,
                Event::Begin(_) => self.is_in_transaction = true,
                Event::Commit(it) => (self.position, self.is_in_transaction) = (it.end_lsn, false),
                Event::Row { .. } | Event::Truncate { .. } => {}
            }
            return Ok(Some(event));
        }
        self.position = self.position.max(self.end);
        Ok(None)
    }

    /// Confirms the transactions that have been returned. Returns the slot's new position.
    async fn consume(mut self) -> Result<Lsn, PgError> {
        // `end` may lie within a transaction that was not returned.
        let position = self.position.min(self.changes.lsn());
        self.changes.confirm(position);
        self.changes.save().await?;
        Ok(position)
    }
}
