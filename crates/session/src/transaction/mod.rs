//! The state of a session's transaction: its shards, marks and savepoints.
//!
//! A transaction exists on a shard from its first write or lock there. Reads need none.

pub(crate) mod block;

pub(crate) mod commit;

pub(crate) mod constraints;

pub(crate) mod deadlocks;

pub(crate) mod delegated;

mod participants;

pub(crate) mod receipts;

pub(crate) mod serializable;

mod shard_commits;

pub(crate) mod snapshots;

pub(crate) mod standbys;

pub(crate) mod exported;
pub(crate) mod lock_table;
mod undo;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use cortex_cluster::{
    Shards,
    dependencies::{Dependencies, reverses_commit_order},
};
use cortex_errors::{PgError, SqlState};
use cortex_planner::catalog::Deferral;
use cortex_shard_api::{
    Oid, ShardId, StorageId, TableDescriptor, TxnId,
    client::{OnConflict, ShardClient, WriteOp},
    commits::{CommitNote, RekeyedRow},
    isolation::Base,
    rekeys::RekeyCheck,
};
use futures::future::join_all;
use tokio::task::JoinHandle;

pub(crate) use self::undo::UndoPoint;
use self::{delegated::BeforeReturn, exported::Snapshot, serializable::Footprint};
use super::settings::Mark;
use crate::{
    catalog::{CatalogSavepoint, temporary::TemporarySavepoint},
    cross_shard::{
        PendingChecks,
        order::{CommitOrder, Hub, Place},
    },
    write::cursor_moves::CursorMoves,
};

const STREAM_HINT: &str = "Commit the changes of one shard key at a time. The subscribers of a \
                           published table would stop with a duplicate key.";

/// Maximum time that a session waits for shards to acknowledge a rollback.
const ROLLBACK_WAIT_MAX: Duration = Duration::from_secs(1);

/// Maximum number of nested savepoints in a transaction.
const SAVEPOINTS_MAX: usize = 10_000;

/// How a transaction began, which decides how it ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Block {
    /// One statement, or the statements up to Sync.
    Implicit,
    /// BEGIN ... COMMIT.
    Explicit,
}

/// The open transaction of a session.
#[derive(Debug)]
pub(crate) struct Transaction {
    pub id: TxnId,
    pub block: Block,
    pub failed: bool,
    /// `now()`: microseconds since 1970-01-01 UTC.
    pub started_micros: i64,
    /// Counts statements and savepoints; shards tag what they write with it.
    pub mark: u32,
    /// Shards that know the transaction, because it wrote or locked there.
    touched: BTreeSet<ShardId>,
    /// For each shard, the number of write requests that may have changed rows.
    writes: BTreeMap<ShardId, u64>,
    /// Shards on which the transaction wrote primary copies of reference tables.
    references: BTreeSet<ShardId>,
    savepoints: Vec<Savepoint>,
    /// The rollback to the last savepoint that an error started.
    undoing: Option<JoinHandle<()>>,
    /// The modes set by SET CONSTRAINTS.
    pub constraints: ConstraintModes,
    /// Tables that may have pending foreign key checks, and the tables that those keys connect.
    pub put_off: BTreeSet<Oid>,
    /// The deferred constraint triggers, in the order of their events.
    pub triggers: Vec<super::routines::triggers::DeferredTrigger>,
    /// True after the first statement that reads. The isolation level is then fixed.
    pub has_read: bool,
    /// The snapshot that all statements read, above READ COMMITTED.
    pub snapshot: Option<Arc<Snapshot>>,
    /// Set if the transaction is SERIALIZABLE and may write.
    pub footprint: Option<Arc<Footprint>>,
    /// The last shard on which it wrote rows, other than temporary ones.
    last_written: Option<ShardId>,
    /// The base for the savepoints that a delegate has passed.
    before_return: Option<BeforeReturn>,
    /// The shards and tables in which it updated rows.
    updated_on: BTreeSet<(ShardId, StorageId)>,
    /// The shards and tables in which it deleted rows.
    deleted_on: BTreeSet<(ShardId, StorageId)>,
    /// The shard that logs its notifications.
    carrier: Option<ShardId>,
    /// A vector index that the transaction created. The shards build it after the commit.
    pub created_index: Option<Oid>,
    pub checks: PendingChecks,
    /// True once writes were undone. Their locks may have stayed.
    pub has_undone: bool,
    /// The shards whose state has decided a remote check.
    pub relied_on: Dependencies,
    /// The order that constraints and moved rows need.
    order: CommitOrder,
    /// Like `order`, but with the insert first even for saved rows, so that none is ever missing.
    preferred_order: CommitOrder,
    /// The part of `order` for the moved rows that are not saved, and for `order_of_stream`.
    order_of_moves: CommitOrder,
    /// The part of `order` for the unique keys of published tables, which subscribers check too.
    order_of_stream: CommitOrder,
    /// The rows of `save_row`, each with its mark and with the total size up to it.
    saved_rows: Vec<(u32, usize, RekeyedRow)>,
    /// The tables in which rows have changed shards, each with the mark of the first such write.
    rekeyed: BTreeMap<Oid, u32>,
    /// In a delegate, the check that the parts on other shards use too.
    pub lent_rekey_check: Option<RekeyCheck>,
    pub cursor_moves: CursorMoves,
    /// The command of each further mark that a command has used under an open cursor.
    pub commands_of_marks: BTreeMap<u32, u32>,
    /// True once a request that was sent beside others has met a concurrent writer.
    pub has_met_lock: bool,
    /// True during an attempt that fails at the first lock of another transaction.
    pub never_waits: bool,
    /// True if it restores the row of a partial commit, whose keys are reserved for it.
    pub is_restore: bool,
    /// Set in a delegate that runs beside others.
    pub part: Option<delegated::Part>,
    /// Set by `choose_order`.
    hub: Option<Hub>,
    /// In a delegate, true if the gateway has also written or locked on other shards.
    pub has_other_shards: bool,
    /// The receipt for the commit, from a delegate's gateway or from a subscription. Either finds
    /// the outcome itself, so the shards log no participant record.
    pub note: Option<CommitNote>,
    /// True if the shards log the participant record despite `note`.
    pub keeps_record: bool,
    /// See `RequestContext::edited_micros`.
    pub edited_micros: Option<i64>,
    /// True if reads must see the commits to reference tables that are not acknowledged yet.
    pub reads_primary_copies: bool,
}

#[derive(Debug)]
struct Savepoint {
    name: String,
    point: UndoPoint,
    saved: SavepointState,
}

/// What ROLLBACK TO SAVEPOINT restores besides rows.
#[derive(Clone, Debug)]
pub(crate) struct SavepointState {
    pub settings: Mark,
    pub constraints: ConstraintModes,
    pub ddl: Option<CatalogSavepoint>,
    pub temporary: TemporarySavepoint,
    /// Portals that were open: later ones are closed.
    pub portals: u64,
    /// The length of the outbox of notifications.
    pub notifications: usize,
    /// The result of `TableLocks::savepoint`.
    pub table_locks: usize,
}

/// The modes that SET CONSTRAINTS has set in a transaction.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct ConstraintModes {
    /// The mode from SET CONSTRAINTS ALL. True means deferred.
    all: Option<bool>,
    /// The modes of constraints that were named after that.
    named: BTreeMap<Oid, bool>,
}

impl ConstraintModes {
    pub fn is_deferred(&self, constraint: Oid, deferral: Deferral) -> bool {
        let said = self.named.get(&constraint).copied().or(self.all);
        said.unwrap_or(deferral == Deferral::InitiallyDeferred)
    }

    /// Sets the mode of the constraints. `None` means ALL.
    pub fn set(&mut self, constraints: Option<&[Oid]>, deferred: bool) {
        match constraints {
            Some(constraints) => self.named.extend(constraints.iter().map(|it| (*it, deferred))),
            None => *self = ConstraintModes { all: Some(deferred), named: BTreeMap::new() },
        }
    }
}

impl Transaction {
    pub fn new(id: TxnId, block: Block, started_micros: i64) -> Transaction {
        Transaction {
            id,
            block,
            failed: false,
            started_micros,
            mark: 0,
            touched: BTreeSet::new(),
            writes: BTreeMap::new(),
            references: BTreeSet::new(),
            savepoints: Vec::new(),
            undoing: None,
            constraints: ConstraintModes::default(),
            put_off: BTreeSet::new(),
            triggers: Vec::new(),
            has_read: false,
            snapshot: None,
            footprint: None,
            last_written: None,
            before_return: None,
            updated_on: BTreeSet::new(),
            deleted_on: BTreeSet::new(),
            carrier: None,
            created_index: None,
            checks: PendingChecks::default(),
            has_undone: false,
            relied_on: Dependencies::default(),
            order: CommitOrder::default(),
            preferred_order: CommitOrder::default(),
            order_of_moves: CommitOrder::default(),
            order_of_stream: CommitOrder::default(),
            saved_rows: Vec::new(),
            rekeyed: BTreeMap::new(),
            lent_rekey_check: None,
            cursor_moves: CursorMoves::default(),
            commands_of_marks: BTreeMap::new(),
            has_met_lock: false,
            never_waits: false,
            is_restore: false,
            part: None,
            hub: None,
            has_other_shards: false,
            note: None,
            keeps_record: false,
            edited_micros: None,
            reads_primary_copies: false,
        }
    }

    /// Requires one tenant to commit before another.
    pub fn commit_before(&mut self, first: Place, then: Place, reason: impl Fn() -> String) {
        self.preferred_order.add(self.mark, first.clone(), then.clone(), &reason);
        self.order.add(self.mark, first, then, reason);
    }

    /// Like `commit_before`, for an order that the session cannot waive.
    pub fn stream_before(&mut self, first: Place, then: Place, reason: impl Fn() -> String) {
        for order in [&mut self.order_of_moves, &mut self.order_of_stream] {
            order.add(self.mark, first.clone(), then.clone(), &reason);
        }
        self.commit_before(first, then, reason);
    }

    /// Requires a moved row to commit in its new tenant before it is deleted from the old one. For a
    /// row of `save_row`, that is only preferred.
    pub fn note_move(&mut self, [old, new]: [Place; 2], table: &TableDescriptor, is_saved: bool) {
        if old.shard != new.shard {
            self.rekeyed.entry(table.oid).or_insert(self.mark);
        }
        let reason = || format!("rows of table \"{}\" that change their shard key", table.name);
        if is_saved {
            return self.preferred_order.add(self.mark, new, old, reason);
        }
        self.order_of_moves.add(self.mark, new.clone(), old.clone(), reason);
        self.commit_before(new, old, reason);
    }

    /// Records that rows of a table have changed shards, in no particular order.
    pub fn note_rekey(&mut self, table: Oid) {
        self.rekeyed.entry(table).or_insert(self.mark);
    }

    pub fn needs_order(&self) -> bool {
        !self.preferred_order.is_empty()
    }

    /// Decides the order of the commits. Fails with 0A000 if there is none, unless `allows_any`.
    pub fn choose_order(&mut self, allows_any: bool) -> Result<(), PgError> {
        self.hub = match (self.preferred_order.hub(), self.order.hub()) {
            (Ok(hub), _) => {
                self.saved_rows.clear();
                hub
            }
            (_, Err(_)) if allows_any => {
                let hub = self.order_of_moves.hub().or_else(|_| self.order_of_stream.hub());
                hub.map_err(|error| error.with_hint(STREAM_HINT))?
            }
            (_, hub) => hub?,
        };
        Ok(())
    }

    /// True if a shard commits in the second stage of that order.
    fn is_late(&self, shard: ShardId) -> bool {
        self.hub.is_some_and(|hub| hub.is_late(shard) != reverses_commit_order())
    }

    /// Starts a statement and returns its new mark.
    pub fn next_mark(&mut self) -> u32 {
        self.mark += 1;
        self.mark
    }

    /// Whether the transaction wrote or locked on another shard. Temporary tables do not count,
    /// because no other session waits for them.
    pub fn touches_another(&self, shard: ShardId) -> bool {
        let is_other = |touched: &ShardId| *touched != shard && *touched != ShardId::TEMPORARY;
        shard != ShardId::TEMPORARY && (self.has_other_shards || self.touched.iter().any(is_other))
    }

    /// Registers a shard. Called before the first write or lock on it.
    pub fn touch(&mut self, shard: ShardId) {
        self.touched.insert(shard);
    }

    /// Registers a write of rows. Fails if the isolation level forbids the shard.
    pub fn write_on(&mut self, shard: ShardId) -> Result<(), PgError> {
        if shard != ShardId::TEMPORARY {
            self.footprint.as_ref().map_or(Ok(()), |it| it.before_write(shard))?;
            self.last_written = Some(shard);
        }
        *self.writes.entry(shard).or_default() += 1;
        Ok(())
    }

    /// Returns the number of requests that may have changed rows.
    pub fn n_writes(&self) -> u64 {
        self.writes.values().sum()
    }

    /// Like `n_writes`, for each shard.
    pub fn write_counts(&self) -> &BTreeMap<ShardId, u64> {
        &self.writes
    }

    /// Records whether a write removes old values, for the order of `commit_in_stages`.
    pub(crate) fn note_removal(&mut self, shard: ShardId, table: StorageId, op: &WriteOp) {
        let shards = match op {
            WriteOp::Insert { on_conflict: OnConflict::DoUpdate { .. }, .. } => {
                &mut self.updated_on
            }
            WriteOp::Insert { .. } | WriteOp::FillIndexes { .. } => return,
            WriteOp::Update { .. } | WriteOp::UpdateByKey { .. } => &mut self.updated_on,
            WriteOp::Delete { .. } | WriteOp::DeleteByKey { .. } | WriteOp::DeleteRanges { .. } => {
                &mut self.deleted_on
            }
        };
        if shard != ShardId::TEMPORARY {
            shards.insert((shard, table));
        }
    }

    /// Takes back one `write_on`, whose request changed no row.
    pub fn wrote_nothing_on(&mut self, shard: ShardId) {
        self.writes.entry(shard).and_modify(|count| *count = count.saturating_sub(1));
    }

    /// Returns true if the commit on a shard stores rows or notifications.
    fn has_writes_on(&self, shard: ShardId) -> bool {
        self.writes.get(&shard).is_some_and(|count| *count > 0) || self.carrier == Some(shard)
    }

    /// Returns the shards whose commits store rows or notifications.
    pub fn written_shards(&self) -> BTreeSet<ShardId> {
        self.touched.iter().copied().filter(|it| self.has_writes_on(*it)).collect()
    }

    /// Returns true if a statement other than DDL wrote rows outside of temporary tables.
    pub fn has_row_writes(&self) -> bool {
        self.writes.iter().any(|(shard, count)| *shard != ShardId::TEMPORARY && *count > 0)
    }

    /// Returns true if a failed commit on a shard loses more than locks.
    fn depends_on(&self, shard: ShardId, has_ddl: bool) -> bool {
        has_ddl
            || self.has_writes_on(shard)
            || self.footprint.as_ref().and_then(|it| it.written()) == Some(shard)
    }

    /// Returns the snapshot that writes and locks on a shard build on. No other transaction changes
    /// temporary tables, so they need none.
    pub async fn base_on(&self, shard: ShardId) -> Result<Option<Base>, PgError> {
        let snapshot =
            self.snapshot.as_ref().filter(|it| it.allows_writes && shard != ShardId::TEMPORARY);
        let validates = self.footprint.as_ref().is_some_and(|it| !it.is_imported);
        let Some(snapshot) = snapshot else { return Ok(None) };
        Ok(Some(Base { snapshot: Box::pin(snapshot.id_on(shard)).await?, validates }))
    }

    /// Chooses and registers the shard that logs the notifications. On a shard that the transaction
    /// wrote, they commit atomically with those rows. That shard must be able to commit last.
    pub fn choose_carrier(
        &mut self,
        has_ddl: bool,
        otherwise: impl FnOnce() -> ShardId,
    ) -> ShardId {
        let touched = self.touched.iter().copied().find(|it| *it != ShardId::TEMPORARY);
        let written = self.written_shards().into_iter().filter(|it| *it != ShardId::TEMPORARY);
        let has_stages = has_ddl || self.hub.is_some();
        // The request to `last_written` may have changed no row.
        let last = written.max_by_key(|&shard| {
            let stage = has_stages.then(|| (self.is_late(shard), self.migration_stage(shard)));
            (stage, Some(shard) == self.last_written)
        });
        let shard = last.or(self.last_written).or(touched).unwrap_or_else(otherwise);
        self.touch(shard);
        *self.carrier.insert(shard)
    }

    /// Returns the sort key of a shard with rows in a commit with schema changes.
    fn migration_stage(&self, shard: ShardId) -> ([bool; 2], bool) {
        let removes =
            [&self.deleted_on, &self.updated_on].map(|it| it.iter().any(|it| it.0 == shard));
        (removes, Some(shard) == self.last_written)
    }

    /// Registers the primary copy's shard. Called before a write to a reference table.
    pub fn write_reference(&mut self, primary: ShardId) {
        self.references.insert(primary);
    }

    /// Whether the transaction wrote reference tables whose primary copies are on this shard. Other
    /// copies do not have these writes yet.
    pub fn wrote_reference(&self, primary: ShardId) -> bool {
        self.references.contains(&primary)
    }

    /// Rolls back on all shards and continues as a transaction without writes. Returns false if a
    /// shard did not acknowledge: its late rollback could undo later writes.
    pub async fn restart(&mut self, shards: &Shards) -> bool {
        let Ok(clients) = self.clients(shards) else { return false };
        let ended = join_all(clients.iter().map(|client| client.rollback(self.id)));
        let ended = tokio::time::timeout(ROLLBACK_WAIT_MAX, ended).await;
        if !ended.is_ok_and(|ended| ended.iter().all(Result::is_ok)) {
            return false;
        }
        self.touched.clear();
        self.writes.clear();
        self.references.clear();
        self.last_written = None;
        self.updated_on.clear();
        self.deleted_on.clear();
        self.put_off.clear();
        self.triggers.clear();
        self.undo_checks(0);
        self.relied_on = Dependencies::default();
        self.snapshot.take_if(|it| it.is_unsettled());
        true
    }

    pub fn touched(&self) -> &BTreeSet<ShardId> {
        &self.touched
    }

    /// Runs `SAVEPOINT name`.
    pub fn savepoint(&mut self, name: &str, saved: SavepointState) -> Result<(), PgError> {
        if !self.has_room_for_savepoints(1) {
            return Err(PgError::new(
                SqlState::PROGRAM_LIMIT_EXCEEDED,
                format!("a transaction can have at most {SAVEPOINTS_MAX} savepoints"),
            ));
        }
        let point = self.begin_attempt();
        self.savepoints.push(Savepoint { name: name.to_owned(), point, saved });
        // Shards release only the locks that carry a later mark than the savepoint.
        self.next_mark();
        Ok(())
    }

    /// RELEASE name: forgets it and all savepoints after it. Returns the state that it saved.
    pub fn release(&mut self, name: &str) -> Result<SavepointState, PgError> {
        let position = self.find(name)?;
        self.savepoints.truncate(position + 1);
        Ok(self.savepoints.remove(position).saved)
    }

    pub fn has_room_for_savepoints(&self, count: usize) -> bool {
        self.savepoints.len() + count <= SAVEPOINTS_MAX
    }

    pub fn savepoint_names(&self) -> impl DoubleEndedIterator<Item = &String> {
        self.savepoints.iter().map(|it| &it.name)
    }

    pub fn has_savepoint(&self) -> bool {
        !self.savepoints.is_empty()
    }

    /// ROLLBACK TO name: undoes what came after it on every shard; the savepoint stays. Returns its
    /// mark and what else to restore.
    pub async fn rollback_to(
        &mut self,
        name: &str,
        shards: &Shards,
    ) -> Result<(u32, SavepointState), PgError> {
        let position = self.find(name)?;
        let Savepoint { point, saved, .. } = &self.savepoints[position];
        let (mark, point, saved) = (point.mark, point.clone(), saved.clone());
        self.savepoints.truncate(position + 1);
        // A late request would undo the statements that follow.
        if let Some(undoing) = &mut self.undoing {
            let _ = undoing.await;
            self.undoing = None;
        }
        self.undo(point, shards).await?;
        self.failed = false;
        Ok((mark, saved))
    }

    /// After an error, undoes what followed the last savepoint, so that other sessions get its
    /// locks. Returns the savepoint's mark and `table_locks`, or `None` if there is no savepoint.
    pub async fn undo_last_savepoint(&mut self, shards: &Shards) -> Option<(u32, usize)> {
        let last = self.savepoints.last()?;
        let (txn, mark, table_locks) = (self.id, last.point.mark, last.saved.table_locks);
        let clients = self.clients(shards).unwrap_or_default();
        let mut undoing = tokio::spawn(async move {
            // ROLLBACK TO repeats the request and reports its errors.
            join_all(clients.iter().map(|client| client.rollback_to(txn, mark))).await;
        });
        if tokio::time::timeout(ROLLBACK_WAIT_MAX, &mut undoing).await.is_err() {
            self.undoing = Some(undoing);
        }
        Some((mark, table_locks))
    }

    fn find(&self, name: &str) -> Result<usize, PgError> {
        self.savepoints.iter().rposition(|savepoint| savepoint.name == name).ok_or_else(|| {
            PgError::new(
                SqlState::INVALID_SAVEPOINT,
                format!("savepoint \"{name}\" does not exist"),
            )
        })
    }

    fn clients(&self, shards: &Shards) -> Result<Vec<Arc<dyn ShardClient>>, PgError> {
        self.touched.iter().map(|shard| shards.get(*shard)).collect()
    }

    /// Returns the shards on which the transaction wrote primary copies of reference tables.
    pub fn references(&self) -> &BTreeSet<ShardId> {
        &self.references
    }

    /// Rolls back on all shards. A shard that does not respond discards the transaction, because it
    /// gets no commit. The client does not wait for that shard: the request continues in the
    /// background.
    pub async fn rollback(&self, shards: &Shards) {
        let txn = self.id;
        let sent = self.touched.iter().filter_map(|shard| shards.get(*shard).ok()).map(|client| {
            tokio::spawn(async move {
                if let Err(error) = client.rollback(txn).await {
                    tracing::debug!(shard_id = client.id().0, %error, "rollback was not acknowledged");
                }
            })
        });
        let rollbacks: Vec<_> = sent.collect();
        let _ = tokio::time::timeout(ROLLBACK_WAIT_MAX, join_all(rollbacks)).await;
    }
}
