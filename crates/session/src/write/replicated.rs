//! Writes the rows that a subscription has computed. No trigger fires.

use std::collections::BTreeMap;

use cortex_errors::PgError;
use cortex_planner::catalog::Table;
use cortex_shard_api::{
    LogIndex, ShardId,
    client::{Key, OnConflict, Row, RowUpdate, WriteOp, WriteOutcome},
    key,
    removals::RemovalKind,
};

use super::{
    Attempt, InsertSender, WriteRun,
    outgoing::{Item, Outgoing},
    request::Part,
    unbound_run, undo_from,
};
use crate::session::Session;

/// The writes to one table. Each stored row occurs once, with the version that was read.
#[derive(Default)]
pub(crate) struct RowWrites {
    pub deletes: Vec<(Key, LogIndex)>,
    pub updates: Vec<RowUpdate>,
    /// The columns that any of the updates changes.
    pub assigned: Vec<usize>,
    pub inserts: Vec<Row>,
    /// The updates that change a key, as deletes and inserts.
    pub replaced: (Vec<(Key, LogIndex)>, Vec<Row>),
}

/// Returns false if a row has changed concurrently. The writes are then undone.
pub(crate) async fn write_rows(
    session: &mut Session,
    table: &Table,
    writes: RowWrites,
) -> Result<bool, PgError> {
    let RowWrites { deletes, updates, assigned, inserts, replaced } = writes;
    let start = session.ensure_transaction().begin_attempt();
    let run = unbound_run(session, &session.catalog(), table);
    // A publication of this table sends both halves as an update.
    let replacing = WriteRun {
        removal: RemovalKind::KeyChanged,
        ..unbound_run(session, &session.catalog(), table)
    };
    let delete = |rows| WriteOp::Delete { rows };
    let update = |rows| WriteOp::Update { rows, assigned: assigned.clone() };
    let is_done = send(session, &run, deletes, delete).await?
        && send(session, &replacing, replaced.0, delete).await?
        && send(session, &run, updates, update).await?
        && insert(session, &replacing, replaced.1).await?
        && insert(session, &run, inserts).await?;
    match is_done {
        true => session.scope().run_remote_checks().await?,
        false => undo_from(&session.gateway, session.transaction.as_mut(), start).await?,
    }
    Ok(is_done)
}

async fn send<T: Item>(
    session: &mut Session,
    run: &WriteRun,
    items: Vec<T>,
    to_op: impl Fn(Vec<T>) -> WriteOp,
) -> Result<bool, PgError> {
    let (mut open, mut full) = (BTreeMap::<ShardId, Outgoing<T>>::new(), Vec::new());
    for item in items {
        let shard = key::shard_of_key(&run.table, item.key().map_or(&[][..], |it| &it[..]));
        let rows = open.entry(shard).or_default();
        rows.push(item, false);
        if rows.is_full() {
            full.extend(open.remove_entry(&shard));
        }
    }
    full.extend(open);
    for (shard, mut rows) in full {
        rows.sort_by_key();
        session.ensure_transaction().next_mark();
        let op = to_op(rows.items);
        let outcome = session.scope().send_request(run, shard, op, Part::Only).await?;
        if !matches!(outcome, WriteOutcome::Done { .. }) {
            return Ok(false);
        }
    }
    Ok(true)
}

async fn insert(session: &mut Session, run: &WriteRun, rows: Vec<Row>) -> Result<bool, PgError> {
    if rows.is_empty() {
        return Ok(true);
    }
    session.ensure_transaction().next_mark();
    let (mut sender, mut scope) = (InsertSender::new(OnConflict::Fail), session.scope());
    for row in rows {
        sender.push(&mut scope, run, row).await?;
    }
    Ok(matches!(sender.finish(&mut scope, run).await?, Attempt::Done(_)))
}
