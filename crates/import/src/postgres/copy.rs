//! Copies tables in parallel and compares their row counts.
//!
//! Each table is one COPY, so a failure leaves it empty unless the commit itself fails.

use std::{
    pin::pin,
    sync::atomic::{AtomicUsize, Ordering},
};

use anyhow::Result;
use bytes::BytesMut;
use futures::{SinkExt, TryStreamExt, future::join_all};
use parking_lot::Mutex;
use tokio_postgres::Client;

use super::snapshot::Relation;
use crate::{
    counted,
    error::{Failure, describe, server},
    progress::Progress,
};

/// Rows are sent in messages of about this size.
const MESSAGE_BYTES: usize = 256 << 10;

/// The content of a table in CortexDB.
#[derive(Clone, Debug)]
pub enum State {
    NotStarted,
    /// The COPY is running, and cannot commit yet.
    Sending,
    Committing,
    /// The rows are committed, and not yet counted.
    Committed(u64),
    /// Both servers count this many rows.
    Verified(u64),
    Failed(String),
}

impl std::fmt::Display for State {
    fn fmt(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
        match self {
            State::NotStarted | State::Sending => f.write_str("empty, not copied"),
            State::Committing => {
                f.write_str("outcome unknown: it has all, some or none of the rows")
            }
            State::Committed(n) => write!(f, "{}, not compared", counted(*n, "row")),
            State::Verified(n) => write!(f, "{}, as in the source", counted(*n, "row")),
            State::Failed(reason) => f.write_str(reason),
        }
    }
}

pub struct Copies<'a> {
    pub tables: Vec<(&'a Relation, Mutex<State>)>,
    next: AtomicUsize,
}

impl<'a> Copies<'a> {
    pub fn new(tables: impl Iterator<Item = &'a Relation>) -> Copies<'a> {
        let tables = tables.map(|table| (table, Mutex::new(State::NotStarted))).collect();
        Copies { tables, next: AtomicUsize::new(0) }
    }

    /// Copies the tables over pairs of a source and a target connection. No table is started after
    /// a failure.
    pub async fn run(&self, pairs: &[(Client, Client)], progress: &Progress) {
        let work = async |(source, target): &(Client, Client)| {
            while let Some((table, state)) =
                self.tables.get(self.next.fetch_add(1, Ordering::Relaxed))
            {
                if let Err(error) = copy(source, target, table, state, progress).await {
                    let mut state = state.lock();
                    *state = State::Failed(format!("{state}: {error:#}"));
                    self.next.store(self.tables.len(), Ordering::Relaxed);
                }
            }
        };
        join_all(pairs.iter().map(work)).await;
    }

    /// Returns the number of rows, if every table is verified.
    pub fn total(&self) -> Option<u64> {
        let rows = |state: &State| if let State::Verified(n) = state { Some(*n) } else { None };
        self.tables.iter().map(|(_, state)| rows(&state.lock())).sum()
    }
}

async fn copy(
    source: &Client,
    target: &Client,
    table: &Relation,
    state: &Mutex<State>,
    progress: &Progress,
) -> Result<()> {
    *state.lock() = State::Sending;
    let list = if table.columns.is_empty() {
        String::new()
    } else {
        format!("({})", table.columns.join(", "))
    };
    let from = table.source_rows();
    let (read, write) = (
        format!("COPY (SELECT {} FROM {from}) TO STDOUT", table.columns.join(", ")),
        format!("COPY {} {list} FROM STDIN", table.quoted),
    );
    let mut rows = pin!(source.copy_out(&read).await.map_err(server)?);
    // If the source fails, dropping the sink aborts the COPY.
    let mut sink = pin!(target.copy_in(&write).await.map_err(server)?);
    let (mut buffer, mut n_buffered) = (BytesMut::new(), 0);
    loop {
        let row = rows.try_next().await.map_err(server)?;
        if let Some(row) = &row {
            buffer.extend_from_slice(row);
            n_buffered += 1;
        }
        while buffer.len() >= MESSAGE_BYTES || (row.is_none() && !buffer.is_empty()) {
            let message = buffer.split_to(buffer.len().min(MESSAGE_BYTES));
            sink.send(message.freeze()).await.map_err(server)?;
            progress.advance(std::mem::take(&mut n_buffered));
        }
        if row.is_none() {
            break;
        }
    }
    *state.lock() = State::Committing;
    let n_copied = sink.finish().await.map_err(|error| {
        if Failure::of(&error) != Failure::Unknown {
            *state.lock() = State::Sending;
        }
        anyhow::anyhow!(describe(&error))
    })?;
    *state.lock() = State::Committed(n_copied);
    let (theirs, ours) = tokio::try_join!(count(source, &from), count(target, &table.quoted))?;
    *state.lock() = match theirs == ours {
        true => State::Verified(ours),
        false => State::Failed(format!("{}, but the source has {theirs}", counted(ours, "row"))),
    };
    Ok(())
}

async fn count(client: &Client, from: &str) -> Result<u64> {
    let sql = format!("SELECT count(*) FROM {from}");
    Ok(client.query_one(&sql, &[]).await.map_err(server)?.try_get::<_, i64>(0)?.unsigned_abs())
}
