//! The snapshot that a statement shares with its parts, subplans and STABLE functions.
//!
//! A shard's snapshot is opened by its first use. The command number hides the statement's own
//! writes from it, however late that is.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use cortex_cluster::statement_reads::StatementReads;
use cortex_errors::PgError;
use cortex_shard_api::{ShardError, client::RequestContext, rekeys::Ticket};
use futures::future::join_all;

use super::CommandState;
use crate::session::{Session, reads::Reads};

/// Maximum wait for snapshots that are opened in advance. The statement may not need a slow shard.
const OPEN_WAIT_MAX: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(crate) struct StatementSnapshot {
    /// The first mark whose writes are hidden.
    pub command: u32,
    reads: OnceLock<Arc<StatementReads>>,
    is_open_everywhere: AtomicBool,
    met_rekey: OnceLock<Ticket>,
}

impl StatementSnapshot {
    fn before(command: u32) -> Arc<StatementSnapshot> {
        Arc::new(StatementSnapshot {
            command,
            reads: OnceLock::new(),
            is_open_everywhere: AtomicBool::new(false),
            met_rekey: OnceLock::new(),
        })
    }

    /// Returns the snapshot of the calling code, or else one with all writes so far.
    pub fn current(session: &mut Session) -> Arc<StatementSnapshot> {
        let inherited = session.command.snapshot.clone();
        inherited
            .unwrap_or_else(|| StatementSnapshot::before(session.ensure_transaction().mark + 1))
    }

    pub fn reads(&self, reads: &Reads<'_>) -> &Arc<StatementReads> {
        self.reads.get_or_init(|| {
            let txn = reads.transaction.map(|it| it.id);
            let context = RequestContext { txn, command: Some(self.command), ..reads.read_base() };
            Arc::new(StatementReads::new(reads.unpinned_readers(), &context))
        })
    }
}

impl CommandState {
    /// Returns the state for the body of a routine. Each statement of a volatile routine has a
    /// snapshot of its own.
    pub fn of_routine(session: &mut Session, is_volatile: bool) -> CommandState {
        let snapshot = (!is_volatile).then(|| StatementSnapshot::current(session));
        CommandState { running: None, snapshot, is_pinned: !is_volatile }
    }

    /// Replaces the snapshot after a schema change or a shard move, which it cannot show.
    pub fn renew_snapshot(&mut self) {
        self.snapshot = self.snapshot.as_ref().map(|it| StatementSnapshot::before(it.command));
    }

    /// Tells the owner of the snapshot that a read has met a rekey. Only the owner can retry.
    pub fn report_rekey(&self, error: &PgError) {
        if let Some((snapshot, ticket)) = self.snapshot.as_ref().zip(error.rekey) {
            snapshot.met_rekey.get_or_init(|| ticket);
        }
    }

    /// Fails after `report_rekey`, also if a handler has caught the error.
    pub fn check_rekeys(&self) -> Result<(), PgError> {
        match self.snapshot.as_ref().and_then(|it| it.met_rekey.get()) {
            Some(&ticket) => Err(ShardError::Rekeyed { ticket }.into()),
            None => Ok(()),
        }
    }

    /// Returns the snapshot that queries read.
    pub fn pinned(&self) -> Option<&StatementSnapshot> {
        self.snapshot.as_deref().filter(|_| self.is_pinned)
    }
}

/// Opens the snapshot on all shards before a call with effects. The call may wait for another
/// session, whose commit the rest of the statement must not see.
pub(crate) async fn open_everywhere(reads: &Reads<'_>) {
    if reads.command.is_pinned {
        open_snapshot(reads).await;
    }
}

/// Like `open_everywhere`, also if only STABLE functions read the snapshot.
pub(crate) async fn open_snapshot(reads: &Reads<'_>) {
    let is_needed = reads.snapshot().is_none() && !reads.settings.reads_one_shard();
    let Some(snapshot) = reads.command.snapshot.as_ref().filter(|_| is_needed) else { return };
    if snapshot.is_open_everywhere.swap(true, Ordering::Relaxed) {
        return;
    }
    let (pinned, shards) = (snapshot.reads(reads).clone(), reads.gateway.shards.data());
    // A shard that fails here reports its error when it is read.
    let opening = tokio::spawn(async move {
        join_all(shards.into_iter().map(|shard| pinned.pin(shard))).await;
    });
    let _ = tokio::time::timeout(OPEN_WAIT_MAX, opening).await;
}
