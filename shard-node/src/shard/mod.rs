//! The facade of a shard: one engine with its log, as the gateway sees it.
//!
//! This module opens and shuts down the shard, resolves a request's transaction and snapshot, and
//! dispatches to `scan`, `write`, `exec` and the sequencer. It contains no SQL rules.

mod activity;
mod client;

mod gate;

mod held_log;

mod locking;

mod markers;

mod outcomes;

mod program;

mod reads;

mod removals;
mod vectors;

mod snapshots;

mod takeover;

mod tenure;

use std::{
    fmt,
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::JoinHandle,
    time::Duration,
};

use cortex_shard_api::{
    LogIndex, Oid, ShardError, SnapshotId, StorageId, TableDescriptor, TxnId,
    client::{RequestContext, WaitPolicy},
    ids::{NodeId, Term},
    replica::ReplicaRole,
    usage::own_txn,
};
use crossbeam_channel::Sender;
use hashbrown::HashMap;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};

use crate::{
    columns::ColumnCopies,
    core::Core,
    exec::FragmentRunner,
    expiry::tables::ExpiringTables,
    fences::{FenceKey, Fences, Raised},
    incarnations::Incarnations,
    index::vector::VectorIndexes,
    log_holds::LogHolds,
    maintenance::{DROPS_MAX, Maintenance, Task},
    moves::Moves,
    recovery::{self, OpenError, OpenReport, Parts, ShardConfig, recover},
    reference_copies::{self, Linked},
    rekeys::{SeenRekeys, queue::RekeyQueue},
    replica::{
        ReplicaState,
        barrier::Barrier,
        election::Election,
        followers::Followers,
        quorum::Quorum,
        tail::{LogEnd, Tail},
    },
    scan::DroppedStorages,
    sequences::{RowIds, Sequences, log},
    simulation,
    space::Space,
    txn::{
        Txn,
        locks::{Granted, LockKey, LockManager, LockMode, LockRequest},
        request::{QUEUE_REQUESTS_MAX, Request, await_reply},
        sequencer::Sequencer,
        snapshot::{Published, ReadView, Readers},
        staging::stages::Stages,
        validated::Affected,
    },
};

/// Maximum open transactions in a shard. Each belongs to a session, and the gateway's session limit
/// is far lower.
const TRANSACTIONS_MAX: usize = 1 << 16;

/// Snapshots leased at a time.
const SNAPSHOTS_MAX: usize = 1 << 16;

/// Maximum fences of one request or transaction: more tables than a schema change or move is
/// designed for.
const FENCES_MAX: usize = 1 << 17;

/// Resources that a shard holds for its clients. None remain once all clients have finished.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OpenWork {
    pub transactions: usize,
    pub snapshots: usize,
    /// Transactions that hold locks.
    pub lock_holders: usize,
}

/// One shard. See `ShardClient` for its operations.
pub struct Shard {
    pub(crate) core: Arc<Core>,
    pub(crate) requests: mpsc::Sender<Request>,
    pub(crate) row_ids: RowIds,
    fragments: FragmentRunner,
    sequences: Sequences,
    transactions: Mutex<HashMap<TxnId, Arc<Txn>>>,
    leases: Mutex<HashMap<SnapshotId, snapshots::Lease>>,
    readers: activity::Readers,
    next_id: AtomicU64,
    /// The state of all tenures before this one has been released.
    released_before: AtomicU64,
    spill_directory: PathBuf,
    write_set_bytes: usize,
    is_closed: AtomicBool,
    pub(crate) tasks: Sender<Task>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl fmt::Debug for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shard").field("id", &self.core.id).finish_non_exhaustive()
    }
}

impl Shard {
    /// Lets shuffles reach the shards of other processes. Only the first call counts.
    pub fn set_peers(&self, peers: Arc<crate::exec::Peers>) {
        self.fragments.peers.get_or_init(|| peers);
    }

    /// Returns true if the directory contains a shard.
    pub fn exists(directory: &Path) -> bool {
        recovery::exists(directory)
    }

    /// Opens the shard in its directory, or creates it there, and starts its threads.
    pub fn open(config: ShardConfig) -> Result<(Arc<Shard>, OpenReport), OpenError> {
        let parts = Parts::on_disk(&config)?;
        Shard::open_parts(config, parts, ReplicaRole::Leader)
    }

    /// Opens a replica that follows a leader (`replicate`). It serves reads, and rejects writes
    /// until it leads.
    pub fn open_follower(config: ShardConfig) -> Result<(Arc<Shard>, OpenReport), OpenError> {
        let parts = Parts::on_disk(&config)?;
        Shard::open_parts(config, parts, ReplicaRole::Follower)
    }

    pub(crate) fn open_parts(
        config: ShardConfig,
        parts: Parts,
        role: ReplicaRole,
    ) -> Result<(Arc<Shard>, OpenReport), OpenError> {
        let (id, clock) = (config.id, parts.clock.clone());
        let recovered = recover(&config, parts, role)?;
        let snapshot = recovered.storage.snapshot();
        let corrupt = |error: crate::storage::StorageError| OpenError::Corrupt {
            shard: id,
            what: error.to_string(),
        };
        let linked = Linked::load(&*snapshot).map_err(corrupt)?;
        let stages = Stages::load(&*snapshot).map_err(corrupt)?;
        let incarnations = Incarnations::load(&*snapshot).map_err(corrupt)?;
        recovered.suffix.incarnations.iter().for_each(|opening| incarnations.begin(*opening));
        let fences = Fences::load(&*snapshot).map_err(corrupt)?;
        let log_holds = LogHolds::load(&*snapshot).map_err(corrupt)?;
        let moves = Moves::load(&*snapshot).map_err(corrupt)?;
        let copies = reference_copies::positions(id, &*snapshot).map_err(corrupt)?;
        let fragments =
            FragmentRunner::new(config.fragment_memory_bytes).map_err(|error| OpenError::Io {
                shard: id,
                context: "preparing to run fragments".to_owned(),
                error: error.to_string(),
            })?;
        let applied = recovered.end.applied;
        let rekeys = SeenRekeys::load(&*snapshot).map_err(corrupt)?;
        let published = Published { snapshot, applied, lsn: recovered.end.applied_lsn, rekeys };
        let vote = recovered.log.vote().unwrap_or_default().term;
        let last = recovered.log.last_point();
        let term = vote.max(last.term);
        let end = LogEnd {
            place: recovered.suffix.end,
            term: last.term,
            opening: incarnations.of(last.index),
        };
        let core = Arc::new(Core {
            id,
            replica_state: ReplicaState::new(role == ReplicaRole::Follower, term),
            quorum: Quorum::new(clock.clone(), role == ReplicaRole::Leader),
            election: Election::default(),
            barrier: Barrier::new(clock.clone()),
            followers: Followers::new(clock, recovered.start),
            tail: Tail::new(end, recovered.end.replayed.index, vote, recovered.commit_file),
            storage: recovered.storage,
            log: recovered.log,
            log_holds,
            published: Readers::new(published),
            locks: LockManager::new(id, config.directory.join("spill")),
            validated: Default::default(),
            history: Default::default(),
            removals: Default::default(),
            // A shard that opens as the leader is no part of a cluster.
            rekey_queue: RekeyQueue::new(role != ReplicaRole::Leader),
            is_upgraded: AtomicBool::new(role == ReplicaRole::Leader || cfg!(test)),
            notified: watch::Sender::new(()),
            rows_changed: watch::Sender::new(()),
            definitions: Default::default(),
            counters: Mutex::new(recovered.counters),
            samples: Default::default(),
            usage: Arc::default(),
            fences,
            dropped: DroppedStorages::default(),
            incarnations,
            leader: Mutex::default(),
            moves,
            vectors: VectorIndexes::new(id, &config.directory),
            postings: crate::index::bm25::PostingCaches::new(),
            columns: ColumnCopies::open(config.columns, &config.directory, id, applied),
            expiring: ExpiringTables::default(),
            space: Space::new(id, &config.directory),
            applied: watch::Sender::new(applied),
            copies: watch::Sender::new(copies),
            awaited_sources: watch::Sender::default(),
            purged_link: AtomicU64::new(recovered.linked.0),
            meta_changed: watch::Sender::new(applied),
            poison: OnceLock::new(),
            // A process that is killed repeatedly must still reach a checkpoint.
            log_bytes: AtomicU64::new(recovered.replayed_bytes),
            is_stopping: AtomicBool::new(false),
        });
        let (requests, queue) = mpsc::channel(QUEUE_REQUESTS_MAX);
        let (tasks, task_queue) = crossbeam_channel::bounded(DROPS_MAX);
        let sequencer =
            Sequencer::new(core.clone(), queue, tasks.clone(), linked, stages, recovered.end);
        let maintenance = Maintenance {
            core: core.clone(),
            requests: requests.clone(),
            tasks: task_queue,
            files: recovered.files,
            checkpoint_log_bytes: config.checkpoint_log_bytes,
            checkpointed: Mutex::default(),
        };
        let spawn = |name: &str, run: Box<dyn FnOnce() + Send>| {
            std::thread::Builder::new().name(format!("shard-{id}-{name}")).spawn(run).map_err(
                |error| OpenError::Io {
                    shard: id,
                    context: "starting a thread".to_owned(),
                    error: error.to_string(),
                },
            )
        };
        let mut threads = Vec::new();
        if let Some(host) = simulation::host() {
            let checkpoint_log_bytes = host.checkpoint_log_bytes();
            tokio::spawn(Maintenance { checkpoint_log_bytes, ..maintenance }.run_as_task());
            tokio::spawn(sequencer.run());
        } else {
            threads.push(spawn("maintenance", Box::new(move || maintenance.run()))?);
            threads.push(spawn("sequencer", Box::new(move || sequencer.run_on_thread()))?);
        }
        // Open them before any cleanup, which removes the dropped ones.
        core.vectors.open(&core);
        for storage in &recovered.dropping {
            // The queue is as long as the list may be; what does not fit waits for the next open.
            let _ = tasks.try_send(Task::Clean(*storage));
        }
        if role == ReplicaRole::Leader {
            for id in core.moves.dropping() {
                let _ = tasks.try_send(Task::CleanRanges(id));
            }
        }
        for storage in recovered.dropping {
            core.dropped.insert(storage, LogIndex(0));
        }
        let shard = Shard {
            core,
            requests,
            row_ids: RowIds::default(),
            fragments,
            sequences: Sequences::default(),
            transactions: Mutex::default(),
            leases: Mutex::default(),
            readers: Default::default(),
            next_id: AtomicU64::new(1),
            released_before: AtomicU64::new(0),
            spill_directory: config.directory.join("spill"),
            write_set_bytes: config.write_set_bytes,
            is_closed: AtomicBool::new(false),
            tasks,
            threads: Mutex::new(threads),
        };
        let shard = Arc::new(shard);
        simulation::host().inspect(|host| host.shard_opened(&shard));
        Ok((shard, recovered.report))
    }

    /// Becomes the leader in a term that no other leader has had. Does nothing for the leader of
    /// that term.
    ///
    /// Under Raft, call `set_voters` first: without voters the whole log counts as committed.
    pub async fn lead(&self, term: Term) -> Result<(), ShardError> {
        if term < self.core.replica_state.term() {
            return Err(ShardError::NotLeader { shard: self.core.id });
        }
        let (reply, answer) = oneshot::channel();
        let request = Request::Lead { term, reply };
        self.requests.send(request).await.map_err(|_closed| self.stopped())?;
        await_reply(&self.requests, answer).await.map_err(|_closed| self.stopped())?
    }

    /// Sets the nodes that hold the shard's other replicas. The log is not retained for any other
    /// node.
    pub fn keep_followers(&self, nodes: &[NodeId]) {
        self.core.followers.keep(nodes);
    }

    /// Waits for the multi-shard commits in progress, and rejects new ones. A process calls this
    /// before it closes its connections.
    pub async fn finish_commits(&self) {
        self.core.validated.close().await;
    }

    /// Finishes work in progress, takes a checkpoint so that the next open is quick, and stops the
    /// threads. Later requests fail. Open transactions are lost.
    pub async fn shutdown(&self) -> Result<(), ShardError> {
        self.is_closed.store(true, Ordering::Release);
        self.core.is_stopping.store(true, Ordering::Release);
        let mut result = Ok(());
        if self.core.poison.get().is_none() {
            let tenure = self.core.replica_state.tenure();
            let exact = self.sequences.exact(tenure).await;
            // Followers cannot reach a closed shard, so a quorum would never confirm the entry.
            // The next leader continues after the reserved values.
            let commits_alone = self.core.replica_state.role() == ReplicaRole::Leader
                && self.core.quorum.request().is_none();
            if !exact.is_empty() && commits_alone {
                result = log(self.core.id, tenure, &self.requests, exact).await;
            }
            if self.core.storage.is_persistent() && result.is_ok() {
                result = self.checkpoint().await;
            }
        }
        self.stop_threads();
        let core = self.core.clone();
        let saved = crate::blocking(move || {
            core.vectors.save(&core);
            if core.storage.is_persistent() {
                ColumnCopies::save(&core);
            }
        });
        let saved = saved.await;
        result.and(saved.map_err(|_| self.stopped()))
    }

    /// Takes a checkpoint: the next open replays from here.
    pub(crate) async fn checkpoint(&self) -> Result<(), ShardError> {
        let (reply, answer) = oneshot::channel();
        self.tasks.send(Task::Checkpoint(reply)).map_err(|_closed| self.stopped())?;
        answer.await.map_err(|_closed| self.stopped())?
    }

    /// Returns the resources that are currently open.
    pub fn open_work(&self) -> OpenWork {
        OpenWork {
            transactions: self.transactions.lock().len(),
            snapshots: self.leases.lock().len(),
            lock_holders: self.core.locks.n_holders(),
        }
    }

    fn stop_threads(&self) {
        let threads = std::mem::take(&mut *self.threads.lock());
        if threads.is_empty() && simulation::host().is_none() {
            return;
        }
        self.core.is_stopping.store(true, Ordering::Release);
        let _ = self.tasks.send(Task::Stop);
        let mut stop = Request::Stop;
        // This may run where blocking is not allowed. The queue drains on its own.
        while let Err(mpsc::error::TrySendError::Full(request)) = self.requests.try_send(stop) {
            stop = request;
            std::thread::sleep(Duration::from_millis(1));
        }
        for thread in threads {
            if thread.join().is_err() {
                tracing::error!(shard = %self.core.id, "a thread of the shard panicked");
            }
        }
        self.core.vectors.stop();
    }

    pub(crate) fn stopped(&self) -> ShardError {
        ShardError::Unavailable { shard: self.core.id, reason: "it is shut down".to_owned() }
    }

    fn check_open(&self) -> Result<(), ShardError> {
        if self.is_closed.load(Ordering::Acquire) { Err(self.stopped()) } else { Ok(()) }
    }

    /// Returns true if the shard has been shut down.
    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    /// Refuses a write to a table that was dropped.
    pub(crate) fn check_dropped(&self, table: &TableDescriptor) -> Result<(), ShardError> {
        if self.core.dropped.contains(table.storage) {
            return Err(ShardError::StaleEpoch { shard: self.core.id, current: table.epoch() });
        }
        Ok(())
    }

    /// Whether a storage is dropped, as far as this is known since the shard was opened.
    pub(crate) fn is_dropped(&self, storage: StorageId) -> bool {
        self.core.dropped.contains(storage)
    }

    fn limit(what: &str, limit: usize) -> ShardError {
        ShardError::LimitExceeded { what: what.to_owned(), limit: limit.to_string() }
    }

    /// The transaction of a request; it begins here with its first request.
    pub(crate) fn transaction(&self, id: TxnId) -> Result<Arc<Txn>, ShardError> {
        if self.core.replica_state.role() == ReplicaRole::Follower {
            return Err(ShardError::NotLeader { shard: self.core.id });
        }
        self.core.locks.check_doomed(id)?;
        let mut transactions = self.transactions.lock();
        if let Some(txn) = transactions.get(&id) {
            txn.check_tenure(&self.core)?;
            return Ok(txn.clone());
        }
        if transactions.len() >= TRANSACTIONS_MAX {
            return Err(Shard::limit("number of open transactions", TRANSACTIONS_MAX));
        }
        let txn = Arc::new(self.new_txn(id));
        transactions.insert(id, txn.clone());
        Ok(txn)
    }

    /// Begins a transaction that lives for one request or one step of a background task. Those
    /// tasks do not pass the gate, and must not read the state of a leader that has not settled.
    pub(crate) fn own_transaction(&self) -> Result<Arc<Txn>, ShardError> {
        self.own_transaction_of(0)
    }

    /// Like `own_transaction`, for the session with this process ID.
    pub(crate) fn own_transaction_of(&self, process_id: i32) -> Result<Arc<Txn>, ShardError> {
        let id = own_txn(process_id, self.next_id.fetch_add(1, Ordering::Relaxed));
        let txn = Arc::new(self.new_txn(id));
        self.core.check_readable()?;
        Ok(txn)
    }

    fn new_txn(&self, id: TxnId) -> Txn {
        Txn::new(id, self.core.replica_state.tenure(), &self.spill_directory, self.write_set_bytes)
    }

    pub(crate) fn forget(&self, id: TxnId) -> Option<Arc<Txn>> {
        self.transactions.lock().remove(&id)
    }

    /// Refuses a table that the view does not serve in this version.
    pub(crate) fn check_version(
        &self,
        view: &ReadView,
        table: &TableDescriptor,
    ) -> Result<(), ShardError> {
        self.core.fences.check_view(self.core.id, view.applied(), table)?;
        self.core.dropped.check(view, table, table.storage, self.core.id)
    }

    /// Returns a writer's view: the newest state with its own writes.
    pub(crate) fn live_view(&self, txn: &Txn, context: &RequestContext) -> ReadView {
        ReadView::live(self.core.published.load_full(), &txn.writes, context.statement_micros)
    }

    /// Takes a table lock, once for each transaction and table.
    pub(crate) async fn hold_table(
        &self,
        txn: &Txn,
        table: Oid,
        mode: LockMode,
        context: &RequestContext,
        wait: WaitPolicy,
    ) -> Result<Option<Granted>, ShardError> {
        if mode == LockMode::WRITER && txn.state.lock().tables.contains(&table) {
            return Ok(Some(Granted::default()));
        }
        let request = LockRequest::new(txn.id, mode, wait, context);
        let granted = self.core.locks.acquire(LockKey::Table(table), request).await?;
        // After LOCK TABLE a writer still takes its own lock, because not every mode covers it.
        if granted.is_some() && matches!(mode, LockMode::WRITER | LockMode::Schema) {
            let mut state = txn.state.lock();
            state.tables.insert(table);
            if mode == LockMode::Schema {
                state.exclusive.insert(table);
            }
        }
        Ok(granted)
    }

    /// Takes the shared lock that every writer of a table holds, and refuses a descriptor from before a schema change.
    pub(crate) async fn hold_for_writing(
        &self,
        txn: &Txn,
        table: &TableDescriptor,
        context: &RequestContext,
    ) -> Result<(), ShardError> {
        let wait = WaitPolicy::Wait;
        let granted = self.hold_table(txn, table.oid, LockMode::WRITER, context, wait).await?;
        let stale = |current| ShardError::StaleEpoch { shard: self.core.id, current };
        if granted.is_some_and(|granted| granted.schema_changed) {
            return Err(stale(table.epoch()));
        }
        if self.core.dropped.contains(table.storage) {
            return Err(stale(table.epoch()));
        }
        self.core.fences.check_now(self.core.id, table)?;
        let mut state = txn.state.lock();
        state.note_used(table);
        if state.exclusive.contains(&table.oid) {
            // The transaction may be changing the schema. After it commits, this version applies to
            // other transactions.
            let key = FenceKey::Shape(table.oid);
            state.versions.entry((key, u64::from(table.version))).or_insert(context.mark);
        }
        Ok(())
    }

    /// Notes that the transaction changes a table, which copies follow if it is a reference table.
    pub(crate) fn note_copied(&self, txn: &Txn, table: &TableDescriptor) -> Result<(), ShardError> {
        let Some(primary) = table.primary_copy() else { return Ok(()) };
        if primary != self.core.id {
            let what =
                format!("table {} is written outside its primary copy", table.qualified_name());
            return Err(ShardError::Internal { shard: self.core.id, what });
        }
        let storages = table.indexes.iter().map(|index| index.storage);
        txn.state.lock().copied.extend(storages.chain([table.storage]));
        Ok(())
    }

    /// Commits a transaction that is not in the map. If its request is cancelled while the commit
    /// is still queued, the commit is withdrawn: a large commit may be ahead of it.
    pub(crate) async fn commit_txn(
        &self,
        txn: Arc<Txn>,
        context: &RequestContext,
    ) -> Result<LogIndex, ShardError> {
        let is_writing = txn.is_writing();
        let (_validation, fences) = {
            let mut state = txn.state.lock();
            state.is_over = true;
            let owed = if state.deferred.is_some() {
                Some("a commit before the last request of a statement")
            } else if !state.put_off.tables().is_empty() {
                Some("a commit before the check of deferred constraints")
            } else {
                None
            };
            if let Some(what) = owed {
                drop(state);
                self.abandon(&txn);
                return Err(ShardError::Internal { shard: self.core.id, what: what.to_owned() });
            }
            (state.validation.take(), state.strict_fences())
        };
        let n_bytes = txn.writes.read().log_bytes();
        let checked = txn.check_tenure(&self.core).and(self.core.locks.check_doomed(txn.id));
        // A commit without changes confirms its reads, so the replica must still be the leader.
        let may_end = || if is_writing { Ok(()) } else { self.core.check_readable() };
        if let Err(error) = checked.and_then(|()| may_end()) {
            self.abandon(&txn);
            return Err(error);
        }
        if !is_writing {
            let versions = txn.state.lock().take_versions();
            let applied = self.core.published.load().applied;
            for (key, version) in versions {
                self.core.fences.raise(Raised { key, version, index: applied, excused: None });
            }
            self.core.locks.release_all(txn.id, true);
            return Ok(applied);
        }
        let (reply, answer) = oneshot::channel();
        // This is the last reference to the transaction. Release its locks if this future is
        // dropped before the commit is queued.
        let mut abandon = AbandonOnDrop { shard: self, txn: Some(txn.clone()) };
        let reserved = self.core.space.reserve(&*self.core.storage, &txn.space, n_bytes);
        context.until_canceled(reserved).await??;
        context.until_canceled(self.stage(&txn)).await??;
        let _drain = match fences.is_empty() {
            true => None,
            false => Some(self.core.validated.drain(Affected::Writers(fences), Some(txn.id)).await),
        };
        let place = context.until_canceled(self.requests.reserve()).await?;
        let place = place.map_err(|_closed| self.stopped())?;
        if let Some(txn) = abandon.txn.take() {
            place.send(Request::Commit { txn, reply });
        }
        let mut answer = std::pin::pin!(await_reply(&self.requests, answer));
        let answered = match context.until_canceled(&mut answer).await {
            Ok(answered) => answered,
            Err(canceled) if txn.withdraw_commit() => {
                self.abandon(&txn);
                return Err(canceled);
            }
            Err(_) => answer.await,
        };
        answered.map_err(|_closed| ShardError::OutcomeUnknown { shard: self.core.id })?
    }

    /// Ends a transaction without a trace.
    pub(crate) fn abandon(&self, txn: &Txn) {
        let mut state = txn.state.lock();
        (state.is_over, state.staged, state.validation) = (true, None, None);
        drop(state);
        self.core.locks.release_all(txn.id, false);
    }

    pub(crate) async fn ask(
        &self,
        request: impl FnOnce(oneshot::Sender<Result<LogIndex, ShardError>>) -> Request,
    ) -> Result<LogIndex, ShardError> {
        self.check_open()?;
        let (reply, answer) = oneshot::channel();
        self.requests.send(request(reply)).await.map_err(|_closed| self.stopped())?;
        await_reply(&self.requests, answer)
            .await
            .map_err(|_closed| ShardError::OutcomeUnknown { shard: self.core.id })?
    }
}

/// Ends a transaction that never reached the sequencer.
struct AbandonOnDrop<'a> {
    shard: &'a Shard,
    txn: Option<Arc<Txn>>,
}

impl Drop for AbandonOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(txn) = &self.txn {
            self.shard.abandon(txn);
        }
    }
}

impl Drop for Shard {
    fn drop(&mut self) {
        self.stop_threads();
    }
}
