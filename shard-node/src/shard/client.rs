//! Handlers of the requests to a shard. `gate` calls them after it has checked the lease.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use cortex_shard_api::{
    LogIndex, MoveId, Oid, ShardError, ShardId, SnapshotId, StorageId, TableDescriptor, TxnId,
    client::{
        BatchStream, CheckDeferredRequest, FragmentRequest, GetRequest, MetaWrite, ProgramOutcome,
        ProgramRequest, RequestContext, ScanRowsRequest, SequenceSpec, SequenceState,
        SequenceValues, ShardStatus, StorageStats, StoredRow, WriteOutcome, WriteRequest,
    },
    columns::ColumnCopyStatus,
    copies::{Changes, ChangesRequest},
    cross_shard::{CheckAnswer, CheckStep, ProbeRequest, Probed, RemoteChecks},
    delegation::{DelegateAnswer, DelegateRequest},
    descriptor::Fence,
    expiry::{EXPIRING_TABLES_MAX, ExpiryStatus},
    ids::{NodeId, Term},
    isolation::CopyVersion,
    isolation::{RecentSnapshot, RecentState},
    moves::{
        ApplyMoving, HoldRanges, MovePosition, MovingRequest, MovingRows, RangeChecksum,
        TableRanges,
    },
    notifications::{Notification, QueuePage, QueuePosition, TRANSACTION_BYTES_MAX},
    replica::{
        ConfirmRequest, CopyStart, LogAnswer, LogRequest, Page, PageRequest, ReplicaRole,
        ReplicaStatus, StateChecksum, VoteRequest,
    },
    statistics::{SampleRequest, TableSample},
    trace::request_span,
    usage::{LockWait, ShardUsage, StorageHealth, StorageUsage},
    vector::{NearestRequest, NearestRows},
};
use futures::StreamExt;

use super::{FENCES_MAX, Shard, gate::Admitted, program, reads};
use crate::{
    core::Core,
    exec,
    fences::FenceKey,
    moves, reference_copies,
    replica::{barrier, source},
    scan::ShardScan,
    simulation::Protection,
    statistics,
    storage::{KeyRange, Keyspace, Op},
    txn::{
        history::check_current,
        marker,
        request::{Guard, Request},
        validated::Affected,
    },
};

/// How long a change of the meta shard waits for a recently active follower.
const META_CONFIRM_WAIT: Duration = Duration::from_secs(5);

/// A paused leader resumes if it is not replaced within this time.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// A longer delay of commits would outlast their validations.
const DELAY_MAX: Duration = Duration::from_secs(1);

impl Admitted<'_> {
    /// A shard knows no SQL, so it declines.
    pub(super) async fn delegate(
        &self,
        request: DelegateRequest,
    ) -> Result<DelegateAnswer, ShardError> {
        Ok(request.declined())
    }

    pub(super) async fn status(&self) -> Result<ShardStatus, ShardError> {
        let counters = self.core.counters.lock();
        let sum = counters.iter().fold(StorageStats::default(), |sum, (_, stats)| StorageStats {
            rows: sum.rows + stats.rows,
            bytes: sum.bytes + stats.bytes,
        });
        Ok(ShardStatus {
            applied: self.core.published.load().applied,
            rows: sum.rows,
            bytes: sum.bytes,
            log_bytes: self.core.log_bytes.load(Ordering::Relaxed),
            poisoned: self.core.poison.get().cloned(),
            kept_bytes: self.core.storage.bytes_kept(),
            oldest_read_micros: self.core.published.read_since(),
        })
    }

    pub(super) async fn fence(
        &self,
        context: &RequestContext,
        fences: Vec<Fence>,
    ) -> Result<LogIndex, ShardError> {
        self.check_open()?;
        self.core.check_writable()?;
        if fences.len() > FENCES_MAX {
            return Err(Shard::limit("number of fences", FENCES_MAX));
        }
        if let Some(id) = context.txn {
            let txn = self.transaction(id)?;
            let mut state = txn.state.lock();
            if state.is_over {
                return Err(ShardError::TransactionLost { shard: self.core.id });
            }
            if state.fences.len() + fences.len() > FENCES_MAX {
                return Err(Shard::limit("number of fences", FENCES_MAX));
            }
            state.fences.extend(fences.into_iter().map(|fence| (context.mark, fence)));
            return Ok(self.core.published.load().applied);
        }
        let mut raised = BTreeMap::new();
        for (key, version) in fences.into_iter().map(FenceKey::of) {
            let highest = raised.entry(key).or_insert(version);
            *highest = version.max(*highest);
        }
        let writers = Affected::Writers(raised.keys().copied().collect());
        let _drain = self.core.validated.drain(writers, None).await;
        self.ask(|reply| Request::Fence { fences: raised, reply }).await
    }

    pub(super) async fn read_moving(
        &self,
        request: MovingRequest,
    ) -> Result<MovingRows, ShardError> {
        self.check_open()?;
        moves::source::read(self, request).await
    }

    pub(super) async fn apply_moving(&self, request: ApplyMoving) -> Result<(), ShardError> {
        self.check_open()?;
        self.core.check_writable()?;
        moves::target::apply(self, request).await
    }

    pub(super) async fn move_position(
        &self,
        id: MoveId,
    ) -> Result<Option<MovePosition>, ShardError> {
        self.check_open()?;
        Ok(self.core.moves.position(id))
    }

    pub(super) async fn hold_ranges(&self, request: HoldRanges) -> Result<LogIndex, ShardError> {
        self.check_open()?;
        let (core, barrier) = (&self.core, self.ask(|reply| Request::Barrier { reply }));
        let tenure = core.replica_state.tenure();
        moves::hold::hold(core, tenure, request, barrier).await
    }

    pub(super) async fn release_ranges(&self, id: MoveId) -> Result<(), ShardError> {
        self.core.moves.holds.release(id);
        Ok(())
    }

    pub(super) async fn drop_ranges(
        &self,
        id: MoveId,
        tables: Vec<TableRanges>,
    ) -> Result<(), ShardError> {
        self.check_open()?;
        self.core.check_writable()?;
        moves::clean::drop_ranges(self, id, tables).await
    }

    pub(super) async fn is_range_clean(&self, id: MoveId) -> Result<bool, ShardError> {
        self.check_open()?;
        Ok(self.core.moves.is_clean(id))
    }

    pub(super) async fn checksum_ranges(
        &self,
        context: &RequestContext,
        tables: Vec<TableRanges>,
    ) -> Result<Vec<RangeChecksum>, ShardError> {
        moves::checksum::checksum(self, context, tables).await
    }

    pub(super) async fn meta_watch(
        &self,
        after: LogIndex,
        wait: Duration,
    ) -> Result<LogIndex, ShardError> {
        self.check_open()?;
        let mut changed = self.core.meta_changed.subscribe();
        let newer = changed.wait_for(|index| *index > after);
        match tokio::time::timeout(wait, newer).await {
            Ok(Ok(index)) => Ok(*index),
            // The wait timed out, or the shard is shutting down.
            Ok(Err(_)) | Err(_) => Ok(*self.core.meta_changed.borrow()),
        }
    }

    pub(super) async fn read_log(&self, request: LogRequest) -> Result<LogAnswer, ShardError> {
        self.check_open()?;
        source::read_log(self, request).await
    }

    pub(super) async fn begin_copy(&self, follower: NodeId) -> Result<CopyStart, ShardError> {
        self.check_open()?;
        source::begin_copy(self, follower, Duration::ZERO).await
    }

    pub(super) async fn pin_state(&self, pause: Duration) -> Result<CopyStart, ShardError> {
        self.check_open()?;
        source::begin_copy(self, cortex_shard_api::replica::BACKUP, pause.min(DELAY_MAX)).await
    }

    pub(super) async fn read_page(&self, request: PageRequest) -> Result<Page, ShardError> {
        self.check_open()?;
        let core = self.core.clone();
        let read = move || source::read_page(&core, &request);
        crate::blocking(read).await.map_err(|_| self.stopped())?
    }

    pub(super) async fn replica_status(&self) -> Result<ReplicaStatus, ShardError> {
        Ok(source::status(&self.core))
    }

    pub(super) async fn vote(&self, request: VoteRequest) -> Result<bool, ShardError> {
        self.check_open()?;
        self.vote_for(request).await
    }

    pub(super) async fn pledge(&self, term: Term) -> Result<ReplicaStatus, ShardError> {
        self.check_open()?;
        self.promise_term(term).await?;
        Ok(source::status(&self.core))
    }

    pub(super) async fn pause_writes(&self, limit: Duration) -> Result<ReplicaStatus, ShardError> {
        self.check_open()?;
        if self.core.replica_state.role() == ReplicaRole::Follower {
            return Err(ShardError::NotLeader { shard: self.core.id });
        }
        let drain = self.core.validated.drain(Affected::All, None).await;
        self.core.replica_state.pause(limit.min(PAUSE_MAX));
        drop(drain);
        self.ask(|reply| Request::Barrier { reply }).await?;
        Ok(source::status(&self.core))
    }

    pub(super) async fn delay_commits(&self, time: Duration) -> Result<LogIndex, ShardError> {
        self.ask(|reply| Request::Delay { time: time.min(DELAY_MAX), reply }).await
    }

    pub(super) async fn confirm(&self, request: ConfirmRequest) -> Result<bool, ShardError> {
        self.check_open()?;
        source::confirm(&self.core, request).await
    }

    pub(super) async fn confirm_lead(&self, wait: Duration) -> Result<bool, ShardError> {
        self.check_open()?;
        if wait.is_zero() {
            // The caller only wants the lease checked, so followers are not woken.
            return Ok(self.core.quorum.request().is_none());
        }
        barrier::confirm_lead(&self.core, wait).await
    }

    pub(super) async fn take_lead(&self, term: Term) -> Result<ReplicaStatus, ShardError> {
        self.check_open()?;
        self.lead(term).await?;
        Ok(source::status(&self.core))
    }

    pub(super) async fn checksum_state(
        &self,
        at: LogIndex,
        wait: Duration,
    ) -> Result<StateChecksum, ShardError> {
        self.check_open()?;
        source::checksum_state(self, at, wait).await
    }

    pub(super) async fn vector_indexes(
        &self,
    ) -> Result<Vec<(Arc<TableDescriptor>, usize)>, ShardError> {
        Ok(self.core.vectors.all())
    }

    pub(super) async fn usage(&self) -> Result<ShardUsage, ShardError> {
        let Core { usage, locks, space, storage, .. } = &*self.core;
        let (n_waiting, n_waits) = locks.wait_counts();
        Ok(ShardUsage {
            total: usage.total(),
            n_waiting,
            n_waits,
            commit_times: usage.commit_times.read(),
            disk: space.fullest_volume(),
            has_room: space.has_room(&**storage),
        })
    }

    pub(super) async fn offer_space(&self) -> Result<u64, ShardError> {
        Ok(self.core.space.offer(&*self.core.storage))
    }

    pub(super) async fn storage_health(&self) -> Result<StorageHealth, ShardError> {
        let mut health = self.core.storage.health();
        if let Some(damage) = self.core.log.damage() {
            health.n_damaged_files += 1;
            health.damage.get_or_insert(damage);
        }
        Ok(health)
    }

    pub(super) async fn vacuum(&self, mut storages: Vec<StorageId>) -> Result<(), ShardError> {
        self.check_open()?;
        storages.sort_unstable();
        // A cancelled statement drops this future, and with it the last strong reference.
        let (core, caller) = (self.core.clone(), Arc::new(()));
        let waiting = Arc::downgrade(&caller);
        let done = crate::blocking(move || {
            let continues = || {
                waiting.strong_count() > 0
                    && !core.is_stopping.load(std::sync::atomic::Ordering::Acquire)
            };
            core.storage.vacuum(&storages, &continues).map_err(|error| core.storage_error(error))
        });
        done.await.map_err(|_| self.stopped())?
    }

    pub(super) async fn storage_usage(&self) -> Result<Vec<(StorageId, StorageUsage)>, ShardError> {
        Ok(self.core.usage.by_storage())
    }

    pub(super) async fn tenant_usage(
        &self,
    ) -> Result<Vec<cortex_shard_api::usage::TenantUsage>, ShardError> {
        Ok(self.core.usage.tenants.report())
    }

    pub(super) async fn reset_usage(&self, storages: Vec<StorageId>) -> Result<(), ShardError> {
        self.core.usage.reset(&storages);
        Ok(())
    }

    pub(super) async fn lock_waits(&self) -> Result<Vec<LockWait>, ShardError> {
        Ok(self.core.locks.waits(false))
    }

    pub(super) async fn firm_lock_waits(&self) -> Result<Vec<LockWait>, ShardError> {
        Ok(self.core.locks.waits(true))
    }

    pub(super) async fn end_deadlock(
        &self,
        cycle: Vec<TxnId>,
        since_micros: i64,
    ) -> Result<(), ShardError> {
        self.core.locks.end_deadlock(&cycle, since_micros);
        Ok(())
    }

    pub(super) async fn column_copies(&self) -> Result<Vec<ColumnCopyStatus>, ShardError> {
        Ok(self.core.columns.status(&self.core))
    }

    pub(super) async fn open_snapshot(
        &self,
        context: &RequestContext,
        tables: &[Arc<TableDescriptor>],
    ) -> Result<SnapshotId, ShardError> {
        self.open_lease(context, tables)
    }

    pub(super) async fn open_recent(
        &self,
        context: &RequestContext,
        state: RecentState,
    ) -> Result<RecentSnapshot, ShardError> {
        self.open_recent_lease(context, state)
    }

    pub(super) async fn read_copies(
        &self,
        snapshot: SnapshotId,
        source: ShardId,
        tables: Vec<Arc<TableDescriptor>>,
    ) -> Result<CopyVersion, ShardError> {
        self.copy_version(snapshot, source, &tables)
    }

    pub(super) async fn notify(
        &self,
        context: &RequestContext,
        notifications: Vec<Notification>,
    ) -> Result<(), ShardError> {
        self.check_open()?;
        self.core.check_writable()?;
        let Some(id) = context.txn else {
            let what = "notifications are sent outside of a transaction".to_owned();
            return Err(ShardError::Internal { shard: self.core.id, what });
        };
        let txn = self.transaction(id)?;
        let mut state = txn.state.lock();
        let all = state.notifications.iter().chain(&notifications);
        if all.map(Notification::size).sum::<usize>() > TRANSACTION_BYTES_MAX {
            return Err(Shard::limit(
                "size of a transaction's notifications",
                TRANSACTION_BYTES_MAX,
            ));
        }
        state.notifications.extend(notifications);
        Ok(())
    }

    pub(super) async fn read_notifications(
        &self,
        after: Option<QueuePosition>,
        wait: Duration,
    ) -> Result<QueuePage, ShardError> {
        self.check_open()?;
        crate::notifications::read(&self.core, after, wait).await
    }

    pub(super) async fn get(
        &self,
        request: GetRequest,
    ) -> Result<Vec<Option<StoredRow>>, ShardError> {
        reads::get(&self.core, &self.view(&request.context)?, &request)
    }

    pub(super) async fn scan_rows(
        &self,
        request: ScanRowsRequest,
    ) -> Result<Vec<StoredRow>, ShardError> {
        reads::scan_rows(&self.core, &self.view(&request.context)?, &request)
    }

    pub(super) async fn read_all(
        &self,
        request: cortex_shard_api::row_reads::ReadAllRequest,
    ) -> Result<Vec<Vec<StoredRow>>, ShardError> {
        reads::read_all(&self.core, &self.view(&request.context)?, request).await
    }

    pub(super) async fn run_program(
        &self,
        request: ProgramRequest,
    ) -> Result<ProgramOutcome, ShardError> {
        let view = self.view(&request.context)?;
        program::run(self.core.clone(), view, request).await
    }

    pub(super) async fn execute(
        &self,
        request: FragmentRequest,
    ) -> Result<BatchStream, ShardError> {
        let view = self.view(&request.context)?;
        let source = Arc::new(ShardScan {
            view,
            shard: self.core.id,
            fences: self.core.fences.clone(),
            dropped: self.core.dropped.clone(),
            core: Arc::downgrade(&self.core),
            column_memory: request.column_memory.and_then(|bytes| usize::try_from(bytes).ok()),
        });
        let plan = exec::plan_of(&request.fragment)?;
        // Check all scans now: a plan may reach a scan only after it has returned rows.
        exec::each_scan(&plan, &mut |spec| source.check(spec))?;
        let batches = self.fragments.serve(self.core.id, plan, source, request.report).await?;
        // The span of the request ends here, but the fragment runs while its batches are read.
        let span = request_span("shard", "fragment", self.core.id, request.context.sent_trace());
        let reader = self.readers.begin();
        Ok(Box::pin(batches.inspect(move |_| {
            let _ = (&span, &reader);
        })))
    }

    pub(super) async fn nearest(
        &self,
        request: NearestRequest,
    ) -> Result<Vec<NearestRows>, ShardError> {
        self.check_open()?;
        crate::index::nearest(self, request).await
    }

    pub(super) async fn expiry(
        &self,
        tables: Vec<Arc<TableDescriptor>>,
    ) -> Result<Vec<ExpiryStatus>, ShardError> {
        self.check_open()?;
        if tables.len() > EXPIRING_TABLES_MAX {
            return Err(Shard::limit("number of tables in one request", EXPIRING_TABLES_MAX));
        }
        let mut all = self.core.expiring.tell(&tables);
        let counters = self.core.counters.lock();
        for (status, table) in all.iter_mut().zip(&tables) {
            let index = table.expiry_index();
            status.rows_expiring = index.map_or(0, |index| counters.get(index.storage).rows);
        }
        Ok(all)
    }

    pub(super) async fn write(&self, request: WriteRequest) -> Result<WriteOutcome, ShardError> {
        self.check_open()?;
        self.core.check_writable()?;
        crate::index::vector::throttle(self, &request).await?;
        crate::write::run(self, self.tenure, request).await
    }

    pub(super) async fn write_all(
        &self,
        requests: Vec<WriteRequest>,
    ) -> Result<Vec<WriteOutcome>, ShardError> {
        if requests.iter().any(|it| it.commit) {
            let what = "one of several writes commits".to_owned();
            return Err(ShardError::Internal { shard: self.core.id, what });
        }
        let mut outcomes = Vec::with_capacity(requests.len());
        for request in requests {
            outcomes.push(self.write(request).await?);
            if let Some(WriteOutcome::Retry) = outcomes.last() {
                break;
            }
            tokio::task::coop::consume_budget().await;
        }
        Ok(outcomes)
    }

    pub(super) async fn check_deferred(
        &self,
        mut request: CheckDeferredRequest,
    ) -> Result<Vec<Oid>, ShardError> {
        self.check_open()?;
        request.context.checks_remotely = false;
        Ok(crate::write::check_deferred(self, request).await?.0)
    }

    pub(super) async fn check_deferred_locally(
        &self,
        mut request: CheckDeferredRequest,
    ) -> Result<(Vec<Oid>, RemoteChecks), ShardError> {
        self.check_open()?;
        request.context.checks_remotely = true;
        crate::write::check_deferred(self, request).await
    }

    pub(super) async fn probe(&self, request: ProbeRequest) -> Result<Vec<Probed>, ShardError> {
        self.check_open()?;
        crate::write::probe(self, request).await
    }

    pub(super) async fn check_all(
        &self,
        steps: Vec<CheckStep>,
    ) -> Result<Vec<CheckAnswer>, ShardError> {
        let commits = |it: &CheckStep| matches!(it, CheckStep::Write(it) if it.commit);
        let (own, others): (Vec<_>, Vec<_>) =
            steps.into_iter().enumerate().partition(|it| commits(&it.1));
        let shard: &Shard = self;
        // Concurrent commits share their log writes. A transaction waits for one lock at a time.
        let commit = |(at, step): (usize, CheckStep)| async move { (at, step.send(shard).await) };
        let mut answers =
            futures::future::join_all(Vec::from_iter(own.into_iter().map(commit))).await;
        for (at, step) in others {
            answers.push((at, Ok(step.send(shard).await?)));
            tokio::task::coop::consume_budget().await;
        }
        answers.sort_by_key(|it| it.0);
        answers.into_iter().map(|it| it.1).collect()
    }

    pub(super) async fn rollback_to(&self, txn: TxnId, mark: u32) -> Result<(), ShardError> {
        let transaction = self.transactions.lock().get(&txn).cloned();
        if let Some(transaction) = transaction {
            transaction.writes.write().rollback_to(mark);
            let mut state = transaction.state.lock();
            let deferred = &mut state.deferred;
            if deferred.as_ref().is_some_and(|deferred| deferred.mark() >= mark) {
                *deferred = None;
            }
            state.put_off.rollback_to(mark);
            state.fences.retain(|(raised_by, _)| *raised_by < mark);
            // The version of an undone schema change would make the committed version stale.
            state.versions.retain(|_, written_by| *written_by < mark);
            // A statement that is retried keeps its locks: they carry `mark` itself. A savepoint
            // has a mark that no statement shares.
            self.core.locks.release_after(txn, mark, |table, left| state.weaken(table, left));
        }
        Ok(())
    }

    pub(super) async fn validate(&self, txn: TxnId) -> Result<(), ShardError> {
        self.check_open()?;
        let transaction = self.transactions.lock().get(&txn).cloned();
        let transaction = transaction.ok_or(ShardError::TransactionLost { shard: self.core.id })?;
        transaction.check_tenure(&self.core)?;
        self.core.locks.check_doomed(txn)?;
        if !transaction.is_writing() {
            return Ok(());
        }
        // The commits of all shards are then short, and unlikely to fail.
        let n_bytes = transaction.writes.read().log_bytes();
        self.core.space.reserve(&*self.core.storage, &transaction.space, n_bytes).await?;
        self.stage(&transaction).await?;
        self.core.validated.register(&transaction).await?;
        if transaction.state.lock().has_marker && marker::read(&self.core, txn)?.is_some() {
            return Err(ShardError::TransactionLost { shard: self.core.id });
        }
        self.core.locks.check_doomed(txn)?;
        self.core.check_writable()?;
        if let Some(reads) = transaction.validated_reads() {
            check_current(&self.core, reads)?;
        }
        self.core.fences.check_used(&transaction.state.lock().used)
    }

    pub(super) async fn commit(&self, txn: TxnId) -> Result<LogIndex, ShardError> {
        let transaction =
            self.forget(txn).ok_or(ShardError::TransactionLost { shard: self.core.id })?;
        self.commit_txn(transaction, &RequestContext::default()).await
    }

    pub(super) async fn rollback(&self, txn: TxnId) -> Result<(), ShardError> {
        if let Some(transaction) = self.forget(txn) {
            self.abandon(&transaction);
        }
        Ok(())
    }

    pub(super) async fn build_index(
        &self,
        context: &RequestContext,
        table: Arc<TableDescriptor>,
        index: usize,
    ) -> Result<(), ShardError> {
        self.check_open()?;
        crate::write::build_index(self, context, &table, index).await
    }

    pub(super) async fn rewrite_table(
        &self,
        context: &RequestContext,
        from: Arc<TableDescriptor>,
        to: Arc<TableDescriptor>,
    ) -> Result<u64, ShardError> {
        self.check_open()?;
        crate::write::rewrite_table(self, context, &from, &to).await
    }

    pub(super) async fn drop_storage(&self, storages: Vec<StorageId>) -> Result<(), ShardError> {
        if storages.is_empty() {
            return Ok(());
        }
        for storage in &storages {
            // No more writes; reads go on until the deletion is certain.
            self.core.dropped.insert(*storage, LogIndex(u64::MAX));
        }
        let to_log = storages.clone();
        self.ask(|reply| Request::Drop { storages: to_log, reply }).await?;
        self.core.usage.reset(&storages);
        storages.into_iter().for_each(|storage| self.sequences.forget(storage));
        Ok(())
    }

    pub(super) async fn storage_stats(
        &self,
        storage: StorageId,
    ) -> Result<StorageStats, ShardError> {
        Ok(self.core.counters.lock().get(storage))
    }

    pub(super) async fn table_sample(
        &self,
        table: Arc<TableDescriptor>,
        request: SampleRequest,
    ) -> Result<Option<TableSample>, ShardError> {
        self.check_open()?;
        statistics::table_sample(self.core.clone(), table, request).await
    }

    pub(super) async fn storages(&self) -> Result<Vec<StorageId>, ShardError> {
        let with_keys: Vec<_> = self.core.counters.lock().iter().map(|(it, _)| it).collect();
        Ok(with_keys.into_iter().chain(self.core.vectors.storages()).collect())
    }

    pub(super) async fn read_changes(
        &self,
        request: ChangesRequest,
    ) -> Result<Changes, ShardError> {
        self.check_open()?;
        match request {
            ChangesRequest::Log { cursor, wait } => {
                if cursor.part.is_none() {
                    let newer = LogIndex(cursor.after.0.saturating_add(1));
                    reference_copies::follow::wait_for(self, self.core.id, newer, wait).await;
                    self.check_open()?;
                }
                let core = self.core.clone();
                let read = move || reference_copies::changes::of_log(&core, cursor);
                crate::blocking(read).await.map_err(|_| self.stopped())?
            }
            ChangesRequest::Snapshot { snapshot, start } => {
                let context =
                    RequestContext { snapshot: Some(snapshot), ..RequestContext::default() };
                let page = reference_copies::changes::page(
                    &self.view(&context)?,
                    &self.core.incarnations,
                    start,
                );
                page.map_err(|error| self.core.storage_error(error))
            }
        }
    }

    pub(super) async fn copy_position(
        &self,
        source: ShardId,
        at_least: LogIndex,
        wait: Duration,
    ) -> Result<LogIndex, ShardError> {
        self.check_open()?;
        Ok(reference_copies::follow::wait_for(self, source, at_least, wait).await)
    }

    pub(super) async fn sequence_next(
        &self,
        spec: &SequenceSpec,
        count: u32,
    ) -> Result<SequenceValues, ShardError> {
        self.check_open()?;
        self.core.check_writable()?;
        Ok(self.sequences.next(self, self.tenure, spec, count).await?.0)
    }

    pub(super) async fn sequence_next_confirmed(
        &self,
        spec: SequenceSpec,
        count: u32,
        confirm: ConfirmRequest,
    ) -> Result<Option<SequenceValues>, ShardError> {
        self.check_open()?;
        self.core.check_writable()?;
        // Unconfirmed values are discarded, so retries must not take more of them.
        let previous = self.sequences.last_reservation(self, self.tenure, spec.storage).await?;
        if !source::confirm_entry(&self.core, previous, confirm.clone()).await? {
            return Ok(None);
        }
        let (values, reserved_by) = self.sequences.next(self, self.tenure, &spec, count).await?;
        Ok(source::confirm_entry(&self.core, reserved_by.position.index, confirm)
            .await?
            .then_some(values))
    }

    pub(super) async fn sequence_set(
        &self,
        spec: &SequenceSpec,
        state: SequenceState,
    ) -> Result<(), ShardError> {
        self.check_open()?;
        self.core.check_writable()?;
        self.sequences.set(self, self.tenure, spec, state).await
    }

    pub(super) async fn sequence_get(
        &self,
        spec: &SequenceSpec,
    ) -> Result<Option<SequenceState>, ShardError> {
        self.sequences.get(self, self.tenure, spec.storage).await
    }

    pub(super) async fn meta_scan(&self, prefix: &[u8]) -> Result<Vec<(Bytes, Bytes)>, ShardError> {
        let snapshot = self.core.published.load().snapshot.clone();
        let entries = snapshot.range(Keyspace::Kv, KeyRange::prefix(prefix), false);
        entries.map(|entry| entry.map_err(|error| self.core.storage_error(error))).collect()
    }

    pub(super) async fn meta_write(
        &self,
        guard: (Vec<u8>, Option<Vec<u8>>),
        writes: Vec<MetaWrite>,
    ) -> Result<LogIndex, ShardError> {
        let op = |write: MetaWrite| Op {
            keyspace: Keyspace::Kv,
            key: Bytes::from(write.key),
            value: write.value.map(Bytes::from),
        };
        let ops = writes.into_iter().map(op).collect();
        let guard = Some(Guard { key: guard.0, value: guard.1 });
        let tenure = self.tenure;
        let write = |reply| Request::Write { tenure, guard, ops, reply };
        let index = self.ask(write).await?;
        // A change that the next leader lacks would be allocated or decided a second time. An
        // unreachable follower does not delay the request.
        if let Some(request) = self.core.followers.any_near(META_CONFIRM_WAIT)
            && !Protection::CommitIndex(self.core.id).is_off()
        {
            let confirmed = source::confirm(&self.core, request).await;
            // Another replica leads now, and may lack the change.
            confirmed.map_err(|_| ShardError::OutcomeUnknown { shard: self.core.id })?;
        }
        Ok(index)
    }
}
