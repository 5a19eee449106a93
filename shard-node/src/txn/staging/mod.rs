//! Staging: a large transaction logs its rows before its commit, between other commits
//! (docs/adr/0033).
//!
//! ```text
//!  log:   start ·· chunk ·· chunk ·· end ···· commit
//!                    └────────┴───────┴─► files ──┘ links them
//! ```
//!
//! This file is the transaction's side. `stages` is the sequencer's, on leaders and followers, and
//! `builder` turns the chunks into files.

pub(crate) mod builder;
pub(crate) mod stages;

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use cortex_shard_api::{LogIndex, ShardError};
use tokio::sync::watch;

use super::{Txn, commit_entry::CommitRows, request::Request};
use crate::{
    entry::{self, CHUNK_BYTES, OpWriter},
    shard::Shard,
    simulation,
    stats::Delta,
    storage::StorageError,
};

/// The first protocol version whose replicas read these entries.
const SINCE: u32 = 14;

/// A smaller transaction delays the others only briefly, and is not worth files of its own.
const CHUNKS_MIN: u64 = 8;
const WRITES_MIN: usize = 16_000;

/// Another commit waits for the sync of so many chunks.
const CHUNKS_PER_GROUP: usize = 2;

const PAUSE_POLL: Duration = Duration::from_millis(10);

/// The result of building a transaction's files, once it is known.
type Outcome = Option<Result<(), StorageError>>;

/// The sequencer's link to a staging transaction. It is closed when the transaction ends.
pub(crate) type Owner = watch::Sender<Outcome>;

/// The rows of a transaction, logged and in files. Dropping it discards them.
pub(crate) struct Staged {
    pub first: LogIndex,
    pub n_chunks: u64,
    pub deltas: Vec<Delta>,
    /// The revision of the write set that was logged.
    revision: u64,
    _owner: watch::Receiver<Outcome>,
}

/// Encodes the next chunks. Returns the rows again, and true if the chunks end with the empty one.
fn encode(
    mut rows: CommitRows,
    first: LogIndex,
    chunk_bytes: usize,
) -> Result<(CommitRows, Vec<Bytes>, bool), StorageError> {
    let (mut chunks, mut is_last) = (Vec::new(), false);
    while chunks.iter().map(Bytes::len).sum::<usize>() < CHUNKS_PER_GROUP * chunk_bytes && !is_last
    {
        let mut writer = OpWriter::staged_chunk(first);
        rows.fill(&mut writer, chunk_bytes)?;
        if writer.is_empty() {
            rows.fill_changes(&mut writer)?;
        }
        is_last = writer.is_empty();
        chunks.push(writer.finish());
    }
    Ok((rows, chunks, is_last))
}

impl Shard {
    /// Sets the protocol version that all processes of the cluster support. Until then, a shard
    /// that was opened as a follower writes only log entries that the previous release reads.
    pub fn set_cluster_version(&self, version: u32) {
        self.core.is_upgraded.store(version >= SINCE, Ordering::Relaxed);
    }

    /// Does the long part of a large commit. It has no effect unless the commit follows, so it can
    /// fail or be dropped at any time.
    pub(crate) async fn stage(&self, txn: &Arc<Txn>) -> Result<(), ShardError> {
        let (revision, n_bytes, n_writes) = {
            let writes = txn.writes.read();
            (writes.revision(), writes.log_bytes(), writes.n_writes())
        };
        {
            let staged = &mut txn.state.lock().staged;
            staged.take_if(|staged| staged.revision != revision);
            if staged.is_some() {
                return Ok(());
            }
        }
        let simulated = simulation::host().and_then(|host| host.staged_chunk_bytes());
        let chunk_bytes = simulated.unwrap_or(CHUNK_BYTES);
        let is_small = n_bytes < CHUNKS_MIN * chunk_bytes as u64 && n_writes < WRITES_MIN;
        if is_small || !self.core.is_upgraded() {
            return Ok(());
        }
        self.core.space.reserve(&*self.core.storage, &txn.space, n_bytes).await?;
        let staging =
            Box::pin(self.core.during_tenure(txn.tenure, self.log_rows(txn, chunk_bytes)));
        let staged = staging.await.map_err(|error| match error {
            // Without a commit record, the outcome is certain.
            ShardError::OutcomeUnknown { shard } | ShardError::NotLeader { shard } => {
                self.core.check_healthy().err().unwrap_or(ShardError::TransactionLost { shard })
            }
            other => other,
        })?;
        txn.state.lock().staged = Some(staged);
        Ok(())
    }

    async fn log_rows(&self, txn: &Arc<Txn>, chunk_bytes: usize) -> Result<Staged, ShardError> {
        let failed = |error| self.core.storage_error(error);
        let (owner, mut outcome) = watch::channel(None);
        let first = self.log_staged(txn, vec![entry::stage()], Some(owner)).await?;
        let shared = txn.clone();
        let mut next =
            crate::blocking(move || encode(CommitRows::new(&shared)?, first, chunk_bytes));
        let mut n_chunks = 0;
        let (rows, last_chunks) = loop {
            let (rows, chunks, is_last) =
                next.await.map_err(|_| self.stopped())?.map_err(failed)?;
            n_chunks += chunks.len() as u64;
            if is_last {
                break (rows, chunks);
            }
            next = crate::blocking(move || encode(rows, first, chunk_bytes));
            self.log_staged(txn, chunks, None).await?;
            outcome.borrow().clone().transpose().map_err(failed)?;
        };
        self.log_staged(txn, last_chunks, None).await?;
        let built = outcome.wait_for(Option::is_some).await.map_err(|_| self.stopped())?.clone();
        built.transpose().map_err(failed)?;
        let (revision, deltas) = (rows.revision(), rows.deltas());
        Ok(Staged { first, n_chunks, deltas, revision, _owner: outcome })
    }

    /// Logs entries, and returns the index of the last. Waits while the leader is paused.
    async fn log_staged(
        &self,
        txn: &Txn,
        entries: Vec<Bytes>,
        owner: Option<Owner>,
    ) -> Result<LogIndex, ShardError> {
        loop {
            self.core.locks.check_doomed(txn.id)?;
            let (tenure, entries, owner) = (txn.tenure, entries.clone(), owner.clone());
            match self.ask(|reply| Request::Stage { tenure, entries, owner, reply }).await {
                Err(ShardError::NotLeader { .. }) if self.core.leads_in(tenure) => {
                    tokio::time::sleep(PAUSE_POLL).await;
                }
                result => return result,
            }
        }
    }
}
