//! Every request to a shard, in one table.
//!
//! `shard_requests!(m)` hands the table to a macro `m`. Made of it are the trait `ShardClient`, and
//! of its second part also the messages of `shard-rpc` and both of their ends. So a new request
//! that names no transaction and no snapshot is a row here, and a method of `shard_node::Shard`.
//! Where a macro takes the table, the types in it must be in scope.
//!
//! Rows of the second part say what the message is called, and whether it may be answered in the
//! task that serves a whole connection (`quick`) or would hold up others (`long`). Their order is
//! part of the protocol.

/// See the module.
#[macro_export]
macro_rules! shard_requests {
    ($m:ident) => {
        $m! {
            /// Pins the newest published state and the transaction's own writes so far, until
            /// `close_snapshot`. Refuses tables whose versions it does not serve, as every read
            /// does (`ShardError::StaleEpoch`): what a snapshot takes it takes until it is closed.
            fn open_snapshot(context: &RequestContext, tables: &[Arc<TableDescriptor>]) -> SnapshotId;

            fn get(request: GetRequest) -> Vec<Option<StoredRow>>;

            /// At most `spec.limit` rows (bounded by `SCAN_ROWS_MAX`), whole stored rows whatever
            /// `spec.columns` says. `LimitExceeded` if they are larger than `SCAN_BYTES_MAX`; one
            /// row is given whatever its size.
            fn scan_rows(request: ScanRowsRequest) -> Vec<StoredRow>;

            /// Runs a fragment. All of it reads one view: the context's snapshot, or what
            /// `open_snapshot` would pin now, held until the batches are dropped. Returns when
            /// every table's version has been taken, so that none is stale behind that.
            fn execute(request: FragmentRequest) -> BatchStream;

            /// Runs a plan of the row executor on one view, as `execute` runs a fragment.
            fn run_program(request: ProgramRequest) -> ProgramOutcome;

            /// The rows nearest to each query vector, in the order of the queries.
            fn nearest(request: NearestRequest) -> Vec<NearestRows>;

            /// How far the shard is with a vector index. It begins to make one that it does not
            /// have; the answer does not wait for that.
            fn vector_index(table: Arc<TableDescriptor>, index: usize) -> VectorIndexStatus;

            /// `None` for a row that is gone, skipped, or whose version is not the one seen
            /// (`LockedRow::Changed`).
            fn lock_rows(request: LockRowsRequest) -> Vec<LockedRow>;

            fn lock_table(context: &RequestContext, table: Oid, lock: TableLock) -> ();

            fn write(request: WriteRequest) -> WriteOutcome;

            /// Checks what was put off, against the transaction's state now, and keeps the locks
            /// that make it stay right until the commit. Returns the tables whose changes still
            /// wait for a check. `ShardError::ForeignKeyViolation`, `UniqueViolation`: nothing is
            /// changed.
            fn check_deferred(request: CheckDeferredRequest) -> Vec<Oid>;

            /// Undoes everything the transaction wrote here with a mark of `mark` or higher. Locks
            /// stay.
            fn rollback_to(txn: TxnId, mark: u32) -> ();

            /// Whether `commit` would be accepted: the transaction is alive here and the shard
            /// takes writes.
            fn validate(txn: TxnId) -> ();

            /// Returns after the commit is durable and visible. `ShardError::OutcomeUnknown` when
            /// the answer was lost. What was put off must have been checked.
            fn commit(txn: TxnId) -> LogIndex;

            fn rollback(txn: TxnId) -> ();

            /// Refuses, from now on and for good, requests that were made with an older version of
            /// a table or of a shard map (`ShardError::StaleEpoch`), unless their snapshot is from
            /// before. With a transaction it takes effect with its commit, and then makes it a
            /// writing one; without, it is durable and in force on return. Never goes back: an
            /// older fence is no change.
            fn fence(context: &RequestContext, fences: Vec<Fence>) -> LogIndex;

            /// Fills an index of a table that the transaction holds exclusively; the entries belong
            /// to the transaction. A duplicate in a unique index is `UniqueViolation`.
            fn build_index(context: &RequestContext, table: Arc<TableDescriptor>, index: usize) -> ();

            /// Writes every row of `from` under the key, shape and indexes of `to` (another storage
            /// id), inside the transaction, which holds the table exclusively. `from` stays as it
            /// is.
            fn rewrite_table(context: &RequestContext, from: Arc<TableDescriptor>, to: Arc<TableDescriptor>) -> u64;

            /// Changes of the reference tables whose primary copies are here: what a copy on
            /// another shard applies.
            fn read_changes(request: ChangesRequest) -> Changes;

            /// Source of a move: rows of the moving ranges, a page of a snapshot or what the log
            /// has behind a place.
            fn read_moving(request: MovingRequest) -> MovingRows;

            /// Target of a move: stores rows and their index entries, or deletes them, and
            /// remembers how far it is, all in one entry of its log. Rows in the pages' ranges that
            /// are not in the page are deleted. Repeating a request changes nothing. What it stores
            /// is not visible before a map says that it is this shard's.
            ///
            /// `ShardError::StaleEpoch`: a table's version or epoch is behind a fence here (so what
            /// comes after the target's fence is sent with the new epoch, and who does not know of
            /// it is kept out), or a row was written with a newer version. `ShardError::Conflict`:
            /// the move is at another place or has ended here, or the ranges are still being
            /// cleaned up.
            fn apply_moving(request: ApplyMoving) -> ();

            /// Rows in the ranges of each table, with a checksum that does not depend on where they
            /// are stored, as of the context's snapshot (or the newest state). Index entries are
            /// checked against the rows: `ShardError::Corrupt` when they differ.
            fn checksum_ranges(context: &RequestContext, tables: Vec<TableRanges>) -> Vec<RangeChecksum>;

            /// Reserves `count` values, durably ahead of use; never rolled back.
            fn sequence_next(spec: &SequenceSpec, count: u32) -> SequenceValues;

            fn sequence_set(spec: &SequenceSpec, state: SequenceState) -> ();

            /// `None`: never used.
            fn sequence_get(spec: &SequenceSpec) -> Option<SequenceState>;

            /// Meta shard: all entries whose key begins with the prefix, in key order.
            fn meta_scan(prefix: &[u8]) -> Vec<(Bytes, Bytes)>;

            /// Meta shard: atomically and durably writes all, provided that the entry at `guard.0`
            /// still is `guard.1` (`ShardError::MetaConflict` otherwise).
            fn meta_write(guard: (Vec<u8>, Option<Vec<u8>>), writes: Vec<MetaWrite>) -> LogIndex;

            plain {
                Status = quick fn status() -> ShardStatus;

                /// Tells the shard of tables whose rows expire (at most `EXPIRING_TABLES_MAX`): it
                /// deletes such rows in the background. It forgets them when it is restarted, and
                /// leaves a table alone that has changed until it is told of the change. Answers
                /// how far it is, in the order of the tables.
                Expiry = quick fn expiry(tables: Vec<Arc<TableDescriptor>>) -> Vec<ExpiryStatus>;

                /// Deletes all keys of these storage ids in the background. Durable: continues
                /// after a restart.
                DropStorage = long fn drop_storage(storages: Vec<StorageId>) -> ();

                StorageStats = quick fn storage_stats(storage: StorageId) -> StorageStats;

                /// Storage ids that have keys here: to find those that no catalog entry refers to
                /// after a crash.
                Storages = long fn storages() -> Vec<StorageId>;

                /// How far this shard's copies of the reference tables of shard `source` are, as an
                /// index of that shard's log. On `source` itself: the newest change. Waits up to
                /// `wait` until that is `at_least`, and answers with what it is then.
                CopyPosition = quick fn copy_position(source: ShardId, at_least: LogIndex, wait: Duration) -> LogIndex;

                /// Target of a move: how far it is; `None` if it has nothing of it.
                MovePosition = long fn move_position(id: MoveId) -> Option<MovePosition>;

                /// Source of a move, before the cutover: writes to the moving ranges wait from now
                /// on. Transactions that have written or locked there may end within `grace`; then
                /// they can only be rolled back (40001). Returns, when none is left, the entry of
                /// the log behind which nothing in the ranges changes while it lasts. Ends with
                /// `release_ranges` and `drop_ranges`, and by itself after `limit` (at most 30 s),
                /// counted from the request's arrival. The fence is what keeps old writers out for
                /// good: nothing changes behind its index, however long it took.
                HoldRanges = long fn hold_ranges(request: HoldRanges) -> LogIndex;

                /// Ends a hold: who waited goes on, and is refused if a fence was set meanwhile. No
                /// hold is no error.
                ReleaseRanges = long fn release_ranges(id: MoveId) -> ();

                /// Deletes what is in the ranges, index entries too, in the background; durable:
                /// continues after a restart. Ends the move here for good: no `apply_moving` with
                /// its id is taken any more. The descriptors must be the newest, with a map by
                /// which the ranges are another shard's; rows that would be this shard's are
                /// refused. Snapshots that are open go on seeing what they see. `is_range_clean`
                /// tells when it is done. Repeating it changes nothing.
                DropRanges = long fn drop_ranges(id: MoveId, tables: Vec<TableRanges>) -> ();

                IsRangeClean = long fn is_range_clean(id: MoveId) -> bool;

                /// Meta shard: returns when an entry behind `after` changed anything that
                /// `meta_write` writes, or after `wait`, with the index of the newest such entry
                /// known.
                MetaWatch = quick fn meta_watch(after: LogIndex, wait: Duration) -> LogIndex;

                /// Leader: what its log has behind a follower's. `ShardError::NotLeader` elsewhere.
                ReadLog = quick fn read_log(request: LogRequest) -> LogAnswer;

                /// Leader: pins its state for a whole copy, and keeps the log behind it until the
                /// follower comes for that.
                BeginCopy = long fn begin_copy(follower: NodeId) -> CopyStart;

                ReadPage = long fn read_page(request: PageRequest) -> Page;

                ReplicaStatus = quick fn replica_status() -> ReplicaStatus;

                /// Takes nothing any more from a leader of an earlier term than this, durably.
                /// Whoever makes another one lead asks enough replicas for it first, and then knows
                /// who has most: no commit that one of them has confirmed is missing there.
                Pledge = long fn pledge(term: Term) -> ReplicaStatus;

                /// Whether this replica votes for a candidate, durably: not while it hears of a
                /// leader, not for one that has less than itself, and once in a term.
                Vote = long fn vote(request: VoteRequest) -> bool;

                /// Leader: takes no more writes, and answers when all that it has taken are
                /// durable, for another one to lead. Goes on by itself after `limit`.
                PauseWrites = long fn pause_writes(limit: Duration) -> ReplicaStatus;

                /// Leader: whether followers have what it has committed by now, as soon as they do.
                /// False when the time is up.
                Confirm = quick fn confirm(request: ConfirmRequest) -> bool;

                /// A checksum over the whole state as of this entry, which must be the newest one
                /// within `wait`. `ShardError::Conflict`: it was not.
                ChecksumState = long fn checksum_state(at: LogIndex, wait: Duration) -> StateChecksum;

                /// The vector indexes that this replica has: a follower makes the same.
                VectorIndexes = quick fn vector_indexes() -> Vec<(Arc<TableDescriptor>, usize)>;

                /// Leads from now on, in this term. For the meta shard: who leads the others stands
                /// there.
                TakeLead = long fn take_lead(term: Term) -> ReplicaStatus;

                /// Leader: whether more than half of the replicas have said that they follow it,
                /// after this was asked. False when the time is up.
                ConfirmLead = quick fn confirm_lead(wait: Duration) -> bool;

                /// The tables of which this replica keeps columns.
                ColumnCopies = quick fn column_copies() -> Vec<ColumnCopyStatus>;

                /// Returns the summary of a sample of the table, or `None` if the caller has it
                /// already. The shard reads a new sample if its cached one is outdated.
                TableSample = long fn table_sample(table: Arc<TableDescriptor>, request: SampleRequest) -> Option<TableSample>;
            }
        }
    };
}
