//! The table of all shard requests.
//!
//! `shard_requests!(m)` passes the table to a macro `m`. The trait `ShardClient` is generated from
//! it. The second part also generates the messages, client and server of `shard-rpc`. A new request
//! without a transaction or snapshot therefore needs only a row here and a method of
//! `shard_node::Shard`. The types in the table must be in scope where the macro expands.
//!
//! A row of the second part names the message and its kind. A `quick` request may run in the task
//! that serves the whole connection. A `long` request would block other requests there. The order
//! of the rows is part of the protocol.

/// Passes the table of shard requests to the given macro.
#[macro_export]
macro_rules! shard_requests {
    ($m:ident) => {
        $m! {
            /// Pins the newest published state and the transaction's writes so far, until
            /// `close_snapshot`. Like every read, fails with `ShardError::StaleEpoch` for table
            /// versions that the shard does not serve. A version that a snapshot has accepted stays
            /// valid until it is closed.
            fn open_snapshot(context: &RequestContext, tables: &[Arc<TableDescriptor>]) -> SnapshotId;

            /// Like `open_snapshot`, for an earlier state. The leader keeps states only for a while
            /// after this request.
            fn open_recent(context: &RequestContext, state: $crate::isolation::RecentState) -> $crate::isolation::RecentSnapshot;

            fn get(request: GetRequest) -> Vec<Option<StoredRow>>;

            /// Returns at most `spec.limit` and `SCAN_ROWS_MAX` whole stored rows, ignoring
            /// `spec.columns`. Fails with `LimitExceeded` if they exceed `SCAN_BYTES_MAX`. A single
            /// row is returned regardless of its size.
            fn scan_rows(request: ScanRowsRequest) -> Vec<StoredRow>;

            /// Runs several `get` and `scan_rows` on one view, and returns the rows that each has
            /// found. `SCAN_BYTES_MAX` applies to their sum. Since protocol version 14.
            fn read_all(request: $crate::row_reads::ReadAllRequest) -> Vec<Vec<StoredRow>>;

            /// Runs a fragment on one view: the context's snapshot, or the state that
            /// `open_snapshot` would pin now. The view is held until the stream is dropped. Returns
            /// after all table versions are accepted, so none becomes stale later.
            fn execute(request: FragmentRequest) -> BatchStream;

            /// Runs a plan of the row executor on one view, as `execute` runs a fragment.
            fn run_program(request: ProgramRequest) -> ProgramOutcome;

            /// Runs statements in the shard's process. Only a server that has
            /// `delegation::Delegates` runs any.
            fn delegate(request: $crate::delegation::DelegateRequest) -> $crate::delegation::DelegateAnswer;

            /// The rows nearest to each query vector, in the order of the queries.
            fn nearest(request: NearestRequest) -> Vec<NearestRows>;

            /// Returns the build status of a vector index. Starts building a missing index without
            /// waiting for it.
            fn vector_index(table: Arc<TableDescriptor>, index: usize) -> VectorIndexStatus;

            /// Locks rows. The result shows for each row whether it is unchanged, was updated or
            /// deleted (`LockedRow::Changed`), or was skipped.
            fn lock_rows(request: LockRowsRequest) -> Vec<LockedRow>;

            /// Runs `lock_rows` for several tables in one transaction, and joins the results. Under
            /// `WaitPolicy::NoWait`, the result ends before the first table whose rows are not
            /// free. Since protocol version 14.
            fn lock_rows_of_tables(requests: Vec<LockRowsRequest>) -> Vec<LockedRow>;

            fn lock_table(context: &RequestContext, table: Oid, lock: TableLock) -> ();

            fn write(request: WriteRequest) -> WriteOutcome;

            /// Runs writes with one transaction and mark in order, until one fails or returns
            /// `Retry`. None of them may commit. Since protocol version 14.
            fn write_all(requests: Vec<WriteRequest>) -> Vec<WriteOutcome>;

            /// Checks deferred constraints against the transaction's current state, and holds the
            /// locks that keep them valid until the commit. Returns the tables that still have
            /// unchecked changes. Changes nothing if it fails with
            /// `ShardError::ForeignKeyViolation` or `UniqueViolation`.
            fn check_deferred(request: CheckDeferredRequest) -> Vec<Oid>;

            /// Like `check_deferred`, and also returns the checks that need other shards. If they
            /// fail, the caller must roll back to the request's mark.
            fn check_deferred_locally(request: CheckDeferredRequest) -> (Vec<Oid>, $crate::cross_shard::RemoteChecks);

            /// Runs one step of a remote check. Returns a result for each key that it looks for.
            fn probe(request: $crate::cross_shard::ProbeRequest) -> Vec<$crate::cross_shard::Probed>;

            /// Runs steps of several remote checks, which have the same transaction or none. Each
            /// write without a transaction commits alone. Since protocol version 14.
            fn check_all(steps: Vec<$crate::cross_shard::CheckStep>) -> Vec<$crate::cross_shard::CheckAnswer>;

            /// Adds notifications to the transaction, which logs them with its commit.
            fn notify(context: &RequestContext, notifications: Vec<Notification>) -> ();

            /// Undoes everything the transaction wrote here with a mark of `mark` or higher. Locks
            /// stay.
            fn rollback_to(txn: TxnId, mark: u32) -> ();

            /// Checks that `commit` would be accepted: the transaction is active here and the shard
            /// accepts writes. Pauses, fences and shutdowns then wait a few seconds for the commit.
            fn validate(txn: TxnId) -> ();

            /// Returns after the commit is durable and visible. Fails with
            /// `ShardError::OutcomeUnknown` if the response was lost. Deferred constraints must
            /// have been checked.
            fn commit(txn: TxnId) -> LogIndex;

            /// Like `commit`, and logs the note in the same entry.
            fn commit_noted(txn: TxnId, note: $crate::commits::CommitNote) -> LogIndex;

            fn rollback(txn: TxnId) -> ();

            /// Permanently rejects requests with an older version of a table or shard map
            /// (`ShardError::StaleEpoch`), unless their snapshot predates the fence. In a
            /// transaction, the fence counts as a write and takes effect at the commit. Otherwise
            /// it is durable and in effect on return. An older fence has no effect.
            fn fence(context: &RequestContext, fences: Vec<Fence>) -> LogIndex;

            /// Fills an index of a table that the transaction holds exclusively; the entries belong
            /// to the transaction. A duplicate in a unique index is `UniqueViolation`.
            fn build_index(context: &RequestContext, table: Arc<TableDescriptor>, index: usize) -> ();

            /// Writes every row of `from` under the key, shape and indexes of `to` (another storage
            /// id), inside the transaction, which holds the table exclusively. `from` stays as it
            /// is.
            fn rewrite_table(context: &RequestContext, from: Arc<TableDescriptor>, to: Arc<TableDescriptor>) -> u64;

            /// Returns changes of the reference tables whose primary copies are on this shard, for
            /// other copies to apply.
            fn read_changes(request: ChangesRequest) -> Changes;

            /// On the source of a move, returns rows of the moving ranges: a snapshot page, or the
            /// log after a position.
            fn read_moving(request: MovingRequest) -> MovingRows;

            /// On the target of a move, stores or deletes rows and their index entries and records
            /// the progress, all in one log entry. Rows in a page's range that the page lacks are
            /// deleted. The request is idempotent. The rows stay invisible until a shard map
            /// assigns them to this shard.
            ///
            /// Fails with `ShardError::StaleEpoch` if a row was written with a newer version, or a
            /// table's version or epoch is older than a fence here. Requests after the target's
            /// fence must therefore carry the new epoch, which excludes outdated coordinators.
            /// Fails with `ShardError::Conflict` if the move is at another position or has ended
            /// here, or the ranges are still being cleaned up.
            fn apply_moving(request: ApplyMoving) -> ();

            /// Rows in the ranges of each table, with a checksum that does not depend on where they
            /// are stored, as of the context's snapshot (or the newest state). Index entries are
            /// checked against the rows: `ShardError::Corrupt` when they differ.
            fn checksum_ranges(context: &RequestContext, tables: Vec<TableRanges>) -> Vec<RangeChecksum>;

            /// Reserves `count` values, durably ahead of use; never rolled back.
            fn sequence_next(spec: &SequenceSpec, count: u32) -> SequenceValues;

            fn sequence_set(spec: &SequenceSpec, state: SequenceState) -> ();

            /// Returns the state of a sequence, or `None` if it was never used.
            fn sequence_get(spec: &SequenceSpec) -> Option<SequenceState>;

            /// Meta shard: all entries whose key begins with the prefix, in key order.
            fn meta_scan(prefix: &[u8]) -> Vec<(Bytes, Bytes)>;

            /// On the meta shard, applies all writes atomically and durably if the entry at
            /// `guard.0` still equals `guard.1`. Fails with `ShardError::MetaConflict` otherwise.
            fn meta_write(guard: (Vec<u8>, Option<Vec<u8>>), writes: Vec<MetaWrite>) -> LogIndex;

            plain {
                Status = quick fn status() -> ShardStatus;

                /// Registers TTL tables (at most `EXPIRING_TABLES_MAX`), whose expired rows the
                /// shard deletes in the background. The registration is lost on restart. A changed
                /// table is skipped until it is registered again. Returns the progress in the order
                /// of the tables.
                Expiry = quick fn expiry(tables: Vec<Arc<TableDescriptor>>) -> Vec<ExpiryStatus>;

                /// Deletes all keys of these storage ids in the background. Durable: continues
                /// after a restart.
                DropStorage = long fn drop_storage(storages: Vec<StorageId>) -> ();

                StorageStats = quick fn storage_stats(storage: StorageId) -> StorageStats;

                /// Storage ids that have keys here: to find those that no catalog entry refers to
                /// after a crash.
                Storages = long fn storages() -> Vec<StorageId>;

                /// Returns the index in the log of shard `source` up to which this shard has
                /// applied its reference tables. On `source` itself, returns the newest change.
                /// Waits up to `wait` for the index to reach `at_least`.
                CopyPosition = quick fn copy_position(source: ShardId, at_least: LogIndex, wait: Duration) -> LogIndex;

                /// On the target of a move, returns its progress, or `None` if it has no data of
                /// the move.
                MovePosition = long fn move_position(id: MoveId) -> Option<MovePosition>;

                /// On the source of a move, blocks writes to the moving ranges before the cutover.
                /// Transactions that have written or locked rows there may finish within `grace`.
                /// After that they can only roll back (40001). When none is left, returns the log
                /// index after which the ranges do not change during the hold.
                ///
                /// `release_ranges` and `drop_ranges` end the hold. It also expires `limit` (at
                /// most 30 s) after the request arrived. Only the fence excludes old writers
                /// permanently: nothing changes after its index, regardless of timing.
                HoldRanges = long fn hold_ranges(request: HoldRanges) -> LogIndex;

                /// Ends a hold, if there is one. Blocked writers continue, and are rejected if a
                /// fence was set in the meantime.
                ReleaseRanges = long fn release_ranges(id: MoveId) -> ();

                /// Deletes the rows and index entries in the ranges in the background, resuming
                /// after a restart. Permanently ends the move on this shard, which then rejects
                /// `apply_moving` with its ID.
                ///
                /// The descriptors must be current, and their map must assign the ranges to another
                /// shard. Ranges that this shard owns are rejected. Open snapshots are unaffected.
                /// `is_range_clean` reports completion. The request is idempotent.
                DropRanges = long fn drop_ranges(id: MoveId, tables: Vec<TableRanges>) -> ();

                IsRangeClean = long fn is_range_clean(id: MoveId) -> bool;

                /// On the meta shard, waits up to `wait` for an entry after `after` that changes
                /// data of `meta_write`. Returns the index of the newest such entry known.
                MetaWatch = quick fn meta_watch(after: LogIndex, wait: Duration) -> LogIndex;

                /// On the leader, returns the log after a follower's position. Fails with
                /// `ShardError::NotLeader` on other replicas.
                ReadLog = quick fn read_log(request: LogRequest) -> LogAnswer;

                /// On the leader, pins the state for a full copy, and retains the log after it
                /// until the follower requests that log.
                BeginCopy = long fn begin_copy(follower: NodeId) -> CopyStart;

                ReadPage = long fn read_page(request: PageRequest) -> Page;

                ReplicaStatus = quick fn replica_status() -> ReplicaStatus;

                /// Durably promises to reject entries from leaders of earlier terms. Before a
                /// promotion, the caller collects enough promises to find the replica with the
                /// newest log. That log contains every commit that any of those replicas confirmed.
                Pledge = long fn pledge(term: Term) -> ReplicaStatus;

                /// Requests a durable vote for a candidate. A replica votes once per term, and not
                /// while it has contact with a leader or if the candidate's log is older.
                Vote = long fn vote(request: VoteRequest) -> bool;

                /// On the leader, stops accepting writes for a switchover, and returns when all
                /// accepted writes are durable. Writes resume automatically after `limit`.
                PauseWrites = long fn pause_writes(limit: Duration) -> ReplicaStatus;

                /// On the leader, returns true as soon as the followers have all current commits,
                /// or false on timeout.
                Confirm = quick fn confirm(request: ConfirmRequest) -> bool;

                /// Returns a checksum of the whole state at this entry. Fails with
                /// `ShardError::Conflict` unless the entry is or becomes the newest one within
                /// `wait`.
                ChecksumState = long fn checksum_state(at: LogIndex, wait: Duration) -> StateChecksum;

                /// Returns the vector indexes of this replica, so that a follower can build the
                /// same indexes.
                VectorIndexes = quick fn vector_indexes() -> Vec<(Arc<TableDescriptor>, usize)>;

                /// Makes this replica the leader in this term. Used for the meta shard, which
                /// itself records the leaders of the other shards.
                TakeLead = long fn take_lead(term: Term) -> ReplicaStatus;

                /// On the leader, returns true if a majority confirms its leadership after this
                /// request arrived, or false on timeout.
                ConfirmLead = quick fn confirm_lead(wait: Duration) -> bool;

                /// Returns the tables in this replica's column cache.
                ColumnCopies = quick fn column_copies() -> Vec<ColumnCopyStatus>;

                /// Returns the summary of a sample of the table, or `None` if the caller has it
                /// already. The shard reads a new sample if its cached one is outdated.
                TableSample = long fn table_sample(table: Arc<TableDescriptor>, request: SampleRequest) -> Option<TableSample>;

                /// Returns the load of this replica.
                Usage = quick fn usage() -> ShardUsage;

                /// Returns the reads and writes of each table and index that has any.
                StorageUsage = quick fn storage_usage() -> Vec<(StorageId, StorageUsage)>;

                /// Sets the counters of these tables and indexes to zero.
                ResetUsage = quick fn reset_usage(storages: Vec<StorageId>) -> ();

                /// Returns the transactions that wait for a lock.
                LockWaits = quick fn lock_waits() -> Vec<LockWait>;

                /// Returns the version of the reference tables of `source` in a snapshot. If the
                /// snapshot tracks its reads, all rows of `tables` count as read.
                ReadCopies = quick fn read_copies(snapshot: SnapshotId, source: ShardId, tables: Vec<Arc<TableDescriptor>>) -> CopyVersion;

                /// Returns the notifications after a position, and waits up to `wait` if there are
                /// none. Without a position, returns the end of the queue at once.
                ReadNotifications = quick fn read_notifications(after: Option<QueuePosition>, wait: Duration) -> QueuePage;

                /// Returns the backlog and the failures of this replica's flushes and compactions.
                StorageHealth = quick fn storage_health() -> $crate::usage::StorageHealth;

                /// Compacts the key ranges of these tables and indexes that have garbage.
                Vacuum = long fn vacuum(storages: Vec<StorageId>) -> ();

                /// Like `sequence_next`, and waits until the followers have the reservation that
                /// covers the values. Returns `None` on timeout.
                SequenceNextConfirmed = quick fn sequence_next_confirmed(spec: $crate::client::SequenceSpec, count: u32, confirm: ConfirmRequest) -> Option<SequenceValues>;

                /// Makes an open transaction store a commit marker with its commit.
                MarkCommit = quick fn mark_commit(txn: $crate::TxnId) -> ();

                /// Returns whether a transaction with `mark_commit` has committed. An open one gets
                /// a few seconds to end. After `false` it can never commit.
                ResolveCommit = long fn resolve_commit(txn: $crate::TxnId) -> bool;

                /// Deletes the marker of a committed transaction.
                ForgetCommit = long fn forget_commit(txn: $crate::TxnId) -> ();

                /// On the leader, returns the last entry, and makes later commits wait for `time`.
                DelayCommits = long fn delay_commits(time: Duration) -> LogIndex;

                /// Like `meta_scan`, on any replica.
                ReplicaScan = long fn replica_scan(prefix: Vec<u8>) -> Vec<(bytes::Bytes, bytes::Bytes)>;

                /// Stores changes that a follower logs first if it leads with its current log.
                PrepareTakeover = long fn prepare_takeover(takeover: $crate::takeover::Takeover) -> ();

                /// Makes requests for the tables of these storages fail, or succeed again.
                SetMissing = long fn set_missing(storages: Vec<StorageId>, is_missing: bool) -> ();

                MissingStorages = quick fn missing_storages() -> Vec<StorageId>;

                /// Like `sequence_next`. Also returns the reservation if no follower has it.
                SequenceNextReserved = quick fn sequence_next_reserved(spec: $crate::client::SequenceSpec, count: u32) -> (SequenceValues, Option<$crate::takeover::Reservation>);

                /// Returns the current fences.
                Fences = long fn fences() -> Vec<$crate::descriptor::Fence>;

                /// Returns the outcome of a commit. A commit that has not arrived is aborted.
                ResolveReceipt = long fn resolve_receipt(receipt: $crate::commits::Receipt) -> $crate::commits::Resolution;

                /// Summarizes an open transaction's writes, with at most so many bytes of keys.
                DescribeWrites = quick fn describe_writes(txn: $crate::TxnId, key_bytes: u32) -> Vec<$crate::commits::TableWrites>;

                /// Returns a page of participant records, from this transaction on.
                ListRecords = long fn list_records(first: $crate::TxnId) -> Vec<$crate::commits::RecordHead>;

                /// Returns the state of a validated transaction, and its unaudited record.
                ReadRecord = long fn read_record(txn: $crate::TxnId) -> ($crate::commits::RecordState, Option<$crate::commits::ParticipantRecord>);

                /// Marks the records whose state is `Audited`, and deletes the others.
                UpdateRecords = long fn update_records(heads: Vec<$crate::commits::RecordHead>) -> ();

                /// Returns the age of the oldest open transaction, snapshot or fragment.
                LongestActivity = quick fn longest_activity() -> Duration;

                /// Returns the bytes to free for a safe distance from the disk space guard. For some
                /// seconds afterwards, writes wait for the caller to free them instead of failing.
                OfferSpace = quick fn offer_space() -> u64;

                /// Like `begin_copy` for a backup. Later commits wait for `pause`, at most a second.
                PinState = long fn pin_state(pause: Duration) -> $crate::replica::CopyStart;

                /// Returns the busiest shard keys of the last one to two minutes.
                TenantUsage = long fn tenant_usage() -> Vec<$crate::usage::TenantUsage>;

                /// On the meta shard, orders rekeys and their readers. New tickets are at least
                /// `known`, which may come from an earlier leader.
                QueueRekey = quick fn queue_rekey(request: $crate::rekeys::QueueRequest, known: $crate::rekeys::Ticket) -> $crate::rekeys::QueueAnswer;

                /// Returns how long no row has left this row key. An empty key stands for all keys.
                RemovalAges = quick fn removal_ages(storage: StorageId, key: Vec<u8>) -> $crate::removals::RemovalAges;

                /// Starts to build a vector index again beside the one in use. `vector_index` reports
                /// the progress.
                RebuildVectorIndex = long fn rebuild_vector_index(index: StorageId) -> ();

                /// Returns the vector indexes that searches cannot fully use, or have not used.
                VectorProblems = long fn vector_problems() -> Vec<(StorageId, $crate::vector::VectorProblem)>;

                /// Like `lock_waits`, without the waits that are about to give way.
                FirmLockWaits = quick fn firm_lock_waits() -> Vec<LockWait>;

                /// Fails the lock wait of the cycle's first transaction, if it began at that time.
                EndDeadlock = quick fn end_deadlock(cycle: Vec<$crate::TxnId>, since_micros: i64) -> ();

                /// Reads or offers the centroids of an IVF index that the shard has started.
                ShareCentroids = long fn share_centroids(table: StorageId, index: StorageId, request: $crate::centroids::CentroidRequest) -> $crate::centroids::CentroidStatus;

                LogStatus = quick fn log_status() -> $crate::log_holds::LogStatus;

                /// Logs a stamp and a change of the log holds.
                ChangeLog = long fn change_log(change: $crate::log_holds::LogChange) -> $crate::log_holds::LogStatus;

                /// Returns the next entries up to `last`, or `None` if the log lacks either position.
                ReadHeld = long fn read_held(after: $crate::copies::CopyCursor, last: $crate::copies::CopyCursor) -> Option<$crate::log_holds::HeldEntries>;

                /// Returns the next row changes of published tables.
                ReadRowChanges = long fn read_row_changes(request: $crate::changes::RowChangesRequest) -> $crate::changes::RowChanges;
            }
        }
    };
}
