//! The state of a session's transaction: its shards, marks and savepoints, and its commit.
//!
//! A transaction exists on a shard from its first write or lock there. Reads need none. Each shard
//! commits independently, without two-phase commit. The client gets one of four outcomes: all
//! shards committed (success), none did (the first error), some did (CX001), or unknown (40003).
//! Only shards with writes count for the last two.

pub(crate) mod block;

pub(crate) mod commit;

pub(crate) mod constraints;

pub(crate) mod delegated;

mod participants;

pub(crate) mod receipts;

pub(crate) mod serializable;

pub(crate) mod snapshots;

pub(crate) mod standbys;

pub(crate) mod exported;
pub(crate) mod lock_table;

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
    Oid, ShardError, ShardId, StorageId, TableDescriptor, TxnId,
    client::{OnConflict, ShardClient, WriteOp},
    commits::{CommitNote, ParticipantRecord, RekeyedRow},
    isolation::Base,
    rekeys::{Rekey, RekeyCheck},
};
use futures::future::join_all;
use tokio::task::JoinHandle;

use self::{exported::Snapshot, serializable::Footprint};
use super::{session::shared::Gateway, settings::Mark};
use crate::{
    catalog::{CatalogSavepoint, CatalogTransaction, temporary::TemporarySavepoint},
    cross_shard::{
        PendingChecks,
        order::{CommitOrder, Hub, Place},
    },
    write::cursor_moves::CursorMoves,
};

/// How long a shard may be silent while it validates a multi-shard commit. Then no shard commits.
const VALIDATE_WAIT_MAX: Duration = Duration::from_secs(10);

/// A slower validation is repeated: while one shard wrote its rows, another may have failed. The
/// limits of the later rounds are below the 3 s for which a validation holds off a switchover.
const VALIDATION_AGES_MAX: [Duration; 3] =
    [RENEWAL_INTERVAL, Duration::from_secs(2), Duration::from_secs(2)];

/// Interval between the validations of a shard that waits for an earlier stage of the commit.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);

/// Two commits with fences can wait for each other until a validation expires.
const RENEWALS_MAX: usize = 30;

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
    /// The order that the moved rows alone need, unless they are saved.
    order_of_moves: CommitOrder,
    /// The rows of `save_row`, each with its mark and with the total size up to it.
    saved_rows: Vec<(u32, usize, RekeyedRow)>,
    /// The tables in which rows have changed shards, each with the mark of the first such write.
    rekeyed: BTreeMap<Oid, u32>,
    /// In a delegate, the check that the parts on other shards use too.
    pub lent_rekey_check: Option<RekeyCheck>,
    pub cursor_moves: CursorMoves,
    /// True once a request that was sent beside others has met a concurrent writer.
    pub has_met_lock: bool,
    /// Set in a delegate that runs beside others.
    pub part: Option<delegated::Part>,
    /// Set by `choose_order`.
    hub: Option<Hub>,
    /// In a delegate, true if the gateway has also written or locked on other shards.
    pub has_other_shards: bool,
    /// In a delegate, the gateway's receipt for the commit.
    pub note: Option<CommitNote>,
}

/// A savepoint. A rollback to it undoes the writes with its mark or a later one.
#[derive(Debug)]
struct Savepoint {
    name: String,
    mark: u32,
    writes: BTreeMap<ShardId, u64>,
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
            saved_rows: Vec::new(),
            rekeyed: BTreeMap::new(),
            lent_rekey_check: None,
            cursor_moves: CursorMoves::default(),
            has_met_lock: false,
            part: None,
            hub: None,
            has_other_shards: false,
            note: None,
        }
    }

    /// Requires one tenant to commit before another.
    pub fn commit_before(&mut self, first: Place, then: Place, reason: impl Fn() -> String) {
        self.preferred_order.add(self.mark, first.clone(), then.clone(), &reason);
        self.order.add(self.mark, first, then, reason);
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
            (_, Err(_)) if allows_any => self.order_of_moves.hub().unwrap_or_default(),
            (_, hub) => hub?,
        };
        Ok(())
    }

    /// True if a shard commits in the second stage of that order.
    fn is_late(&self, shard: ShardId) -> bool {
        self.hub.is_some_and(|hub| hub.is_late(shard) != reverses_commit_order())
    }

    /// Forgets the remote checks of the writes with this mark or a later one.
    fn undo_checks(&mut self, mark: u32) {
        (self.checks, self.has_undone) = (PendingChecks::default(), true);
        self.order.undo(mark);
        self.preferred_order.undo(mark);
        self.order_of_moves.undo(mark);
        self.cursor_moves.undo(mark);
        self.rekeyed.retain(|_, first| *first < mark);
        self.saved_rows.retain(|it| it.0 < mark);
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
        let written = self
            .touched
            .iter()
            .copied()
            .filter(|it| *it != ShardId::TEMPORARY && self.has_writes_on(*it))
            .filter(|_| has_ddl || self.hub.is_some());
        let last = written.max_by_key(|shard| (self.is_late(*shard), self.migration_stage(*shard)));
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
        if self.savepoints.len() >= SAVEPOINTS_MAX {
            return Err(PgError::new(
                SqlState::PROGRAM_LIMIT_EXCEEDED,
                format!("a transaction can have at most {SAVEPOINTS_MAX} savepoints"),
            ));
        }
        let mark = self.next_mark();
        let writes = self.writes.clone();
        self.savepoints.push(Savepoint { name: name.to_owned(), mark, writes, saved });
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
        let Savepoint { mark, saved, .. } = &self.savepoints[position];
        let (mark, saved) = (*mark, saved.clone());
        self.savepoints.truncate(position + 1);
        // A late request would undo the statements that follow.
        if let Some(undoing) = &mut self.undoing {
            let _ = undoing.await;
            self.undoing = None;
        }
        self.undo(mark, shards).await?;
        self.failed = false;
        self.writes.clone_from(&self.savepoints[position].writes);
        super::routines::triggers::undo_deferred(&mut self.triggers, mark);
        Ok((mark, saved))
    }

    /// After an error, undoes what followed the last savepoint, so that other sessions get its
    /// locks. Returns the savepoint's mark and `table_locks`, or `None` if there is no savepoint.
    pub async fn undo_last_savepoint(&mut self, shards: &Shards) -> Option<(u32, usize)> {
        let last = self.savepoints.last()?;
        let (txn, mark, table_locks) = (self.id, last.mark, last.saved.table_locks);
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

    /// Undoes everything with this mark or a later one, on every shard.
    pub async fn undo(&mut self, mark: u32, shards: &Shards) -> Result<(), PgError> {
        self.undo_checks(mark);
        let undone = self.clients(shards)?;
        let undone = undone.iter().map(|client| client.rollback_to(self.id, mark));
        for result in join_all(undone).await {
            result?;
        }
        Ok(())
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

    /// Like `commit`, for a transaction whose schema changes are published next.
    async fn commit_with(
        &self,
        gateway: &Gateway,
        timeout: Option<Duration>,
        ddl: &mut CatalogTransaction,
    ) -> Result<(), PgError> {
        let is_written = |it: &ShardId| *it != ShardId::TEMPORARY && self.has_writes_on(*it);
        let written = self.touched.iter().copied().filter(is_written).collect();
        let removals = &self.updated_on | &self.deleted_on;
        if let Err(error) = ddl.tie_to_rows(self.id, &self.touched, written, &removals).await {
            self.rollback(&gateway.shards).await;
            return Err(error);
        }
        match self.commit(gateway, timeout, Some(&*ddl)).await {
            Ok(()) => Ok(()),
            Err(error) => ddl.resolve(error).await,
        }
    }

    /// Commits on every shard that it touched. `timeout` is the session's `statement_timeout`.
    pub async fn commit(
        &self,
        gateway: &Gateway,
        timeout: Option<Duration>,
        ddl: Option<&CatalogTransaction>,
    ) -> Result<(), PgError> {
        let (shards, has_ddl) = (&gateway.shards, ddl.is_some());
        let clients = self.clients(shards)?;
        if clients.is_empty() {
            return Ok(());
        }
        if let [client] = &clients[..] {
            return match self.commit_on(gateway, &**client, CommitNote::default(), has_ddl).await {
                Ok(()) => Ok(()),
                Err(error) => {
                    // Best effort. The shard has already rolled back, is unreachable, or never
                    // received the commit and would keep the locks forever. A rollback does not
                    // affect a committed transaction.
                    self.rollback(shards).await;
                    Err(if self.has_writes_on(client.id()) {
                        error.into()
                    } else {
                        without_effect(error)
                    })
                }
            };
        }
        Box::pin(self.commit_several(gateway, clients, timeout, ddl)).await
    }

    /// Validates on every shard before any shard commits, so that a rejection leaves nothing
    /// committed.
    async fn commit_several(
        &self,
        gateway: &Gateway,
        clients: Vec<Arc<dyn ShardClient>>,
        timeout: Option<Duration>,
        ddl: Option<&CatalogTransaction>,
    ) -> Result<(), PgError> {
        let (shards, has_ddl) = (&gateway.shards, ddl.is_some());
        let timeout = timeout.filter(|timeout| *timeout < VALIDATE_WAIT_MAX);
        let validate = || {
            join_all(clients.iter().map(|client| async move {
                let limit = timeout.unwrap_or(VALIDATE_WAIT_MAX);
                tokio::select! {
                    biased;
                    validated = self.validate_on(gateway, &**client) => Ok(validated?),
                    () = silence(&**client, limit) => Err(no_answer(client.id(), timeout)),
                }
            }))
        };
        let (mut age_limits, mut turn) = (VALIDATION_AGES_MAX.into_iter(), None);
        let validated = loop {
            let Some(age_max) = age_limits.next() else {
                let reason = "a validation that expired before the commit".to_owned();
                break vec![Err(ShardError::Conflict { reason }.into())];
            };
            let begun = tokio::time::Instant::now();
            let validated = validate().await;
            // An open ticket delays readers, so it must not wait for a silent shard.
            if turn.is_none() && !self.rekeyed.is_empty() && validated.iter().all(Result::is_ok) {
                match Box::pin(gateway.store.cluster().begin_rekey()).await {
                    Ok(granted) => turn = Some(granted),
                    Err(error) => break vec![Err(error.into())],
                }
            }
            if begun.elapsed() <= age_max || validated.iter().any(Result::is_err) {
                break validated;
            }
        };
        let record = match validated.into_iter().filter_map(Result::transpose).collect() {
            Ok(participants) => self.record(participants, has_ddl),
            Err(error) => {
                self.rollback(shards).await;
                return Err(error);
            }
        };
        let tables = self.rekeyed.keys().copied().collect();
        let rekey = turn.as_ref().map(|it| Rekey { ticket: it.ticket, tables });
        let note = CommitNote { record: record.clone(), rekey, ..CommitNote::default() };
        let commit = self.commit_in_stages(gateway, clients, note, ddl);
        let outcomes = match turn {
            Some(turn) => Box::pin(turn.during(commit)).await,
            None => commit.await,
        };
        let Some(error) = outcomes.iter().find_map(|(_, it)| it.clone().err()) else {
            return Ok(());
        };
        self.rollback(shards).await;
        let is_refusal = |it: &ShardError| !matches!(it, ShardError::OutcomeUnknown { .. });
        let loses_ddl = has_ddl && outcomes.iter().any(|it| it.1.as_ref().is_err_and(is_refusal));
        let discarded =
            record.filter(|_| loses_ddl).map(|it| self.with_only_new_tables(gateway, &it));
        let may_have_stored = outcomes.iter().any(|(shard, outcome)| {
            self.has_writes_on(*shard)
                && discarded.as_ref().is_none_or(|it| !it.contains(shard))
                && matches!(outcome, Ok(()) | Err(ShardError::OutcomeUnknown { .. }))
        });
        if !may_have_stored {
            return Err(without_effect(error));
        }
        // Locks that were held at the validation have protected all reads and writes.
        let is_complete =
            outcomes.iter().all(|(shard, it)| it.is_ok() || !self.depends_on(*shard, has_ddl));
        if is_complete { Ok(()) } else { report(&outcomes) }
    }

    /// Returns the shards whose rows are discarded if the schema changes are.
    fn with_only_new_tables(&self, gateway: &Gateway, record: &ParticipantRecord) -> Vec<ShardId> {
        let catalog = gateway.catalog();
        let published =
            BTreeSet::from_iter(catalog.tables.values().map(|it| it.descriptor.storage));
        let participants = record.participants.iter().filter(|(shard, tables)| {
            self.carrier != Some(*shard) && tables.iter().all(|it| !published.contains(&it.storage))
        });
        participants.map(|it| it.0).collect()
    }

    async fn commit_on(
        &self,
        gateway: &Gateway,
        client: &dyn ShardClient,
        mut note: CommitNote,
        has_ddl: bool,
    ) -> Result<(), ShardError> {
        note.record.take_if(|it| it.participants.iter().all(|it| it.0 != client.id()));
        match (self.depends_on(client.id(), has_ddl), &self.note) {
            (true, Some(note)) => client.commit_noted(self.id, note.clone()).await.map(drop),
            (true, None) => receipts::commit(gateway, client, self.id, note).await,
            (false, _) => client.commit(self.id).await.map(drop),
        }
    }

    /// Returns a shard's sort key for `commit_in_stages`.
    fn stage(&self, shard: ShardId, has_ddl: bool) -> impl Ord + use<> {
        let validator = self.footprint.as_ref().and_then(|it| it.written());
        let has_rows = has_ddl && self.has_writes_on(shard);
        let in_migration = has_rows.then(|| self.migration_stage(shard));
        let is_late = self.is_late(shard);
        (has_rows, Some(shard) != validator, is_late, in_migration, Some(shard) == self.carrier)
    }

    /// Commits on all shards in parallel, with three exceptions. The shard that validates reads may
    /// still refuse, so it goes first. Constraints across shards need their order. Notifications
    /// announce the other shards' rows, so they go last. After a failure, later stages do not
    /// commit.
    ///
    /// With schema changes, the shards without rows go first, because their commits can be undone.
    /// Shards with updates and then deletes go last: a new table may have the rows' only copy.
    async fn commit_in_stages(
        &self,
        gateway: &Gateway,
        mut clients: Vec<Arc<dyn ShardClient>>,
        note: CommitNote,
        ddl: Option<&CatalogTransaction>,
    ) -> Vec<(ShardId, Result<(), ShardError>)> {
        let has_ddl = ddl.is_some();
        let stage = |client: &Arc<dyn ShardClient>| self.stage(client.id(), has_ddl);
        clients.sort_by_key(stage);
        let stages: Vec<_> = clients.chunk_by(|left, right| stage(left) == stage(right)).collect();
        let mut outcomes: Vec<(ShardId, Result<(), ShardError>)> = Vec::new();
        let (mut later, mut is_secured) = (&clients[..], true);
        for clients in stages {
            later = &later[clients.len()..];
            let shards = clients.iter().map(|client| client.id());
            let is_failure =
                |it: &(ShardId, Result<(), _>)| it.1.is_err() && self.depends_on(it.0, has_ddl);
            if !is_secured || outcomes.iter().any(is_failure) {
                outcomes.extend(
                    shards.map(|shard| (shard, Err(ShardError::TransactionLost { shard }))),
                );
                continue;
            }
            let shards: Vec<_> = shards.collect();
            let commits =
                clients.iter().map(|it| self.commit_on(gateway, &**it, note.clone(), has_ddl));
            // Without Raft, a promotion must not lose the first stage and keep the second.
            let is_awaited =
                |it: &&ShardId| self.hub.is_some() && !later.is_empty() && self.has_writes_on(**it);
            let awaited = shards.iter().filter(is_awaited).copied();
            let awaited = Dependencies::on(gateway.store.cluster(), awaited);
            let results = self.renewing(later, join_all(commits)).await;
            is_secured =
                self.renewing(later, Box::pin(awaited.secure(&gateway.store))).await.is_ok();
            if let Some(ddl) = ddl
                && results.iter().all(Result::is_ok)
                && !shards.iter().any(|shard| self.has_writes_on(*shard))
                && let Err(error) =
                    self.renewing(later, Box::pin(ddl.secure_markers(&shards))).await
            {
                tracing::debug!(%error, "could not protect commit markers from a promotion");
                for shard in shards {
                    outcomes.push((shard, Err(ShardError::TransactionLost { shard })));
                }
                continue;
            }
            outcomes.extend(shards.into_iter().zip(results));
        }
        outcomes
    }

    /// Keeps the validations of the `waiting` shards from expiring during `work`.
    async fn renewing<T>(
        &self,
        waiting: &[Arc<dyn ShardClient>],
        work: impl Future<Output = T>,
    ) -> T {
        let mut renewals = Vec::new();
        for client in waiting {
            renewals.push(async move {
                for _ in 0..RENEWALS_MAX {
                    tokio::time::sleep(RENEWAL_INTERVAL).await;
                    // The commit reports a failure.
                    let _ = client.validate(self.id).await;
                }
            });
        }
        tokio::pin!(work);
        tokio::select! {
            biased;
            done = &mut work => done,
            _ = join_all(renewals) => work.await,
        }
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

/// Returns the error of a commit that stored no rows, and that the client can therefore retry.
/// Schema changes take effect only with the later commit of the catalog.
fn without_effect(error: ShardError) -> PgError {
    match error {
        ShardError::OutcomeUnknown { shard } => ShardError::TransactionLost { shard }.into(),
        error => error.into(),
    }
}

/// Returns the error for a shard that did not validate a commit in time. A healthy shard can miss
/// a short `statement_timeout`, so that case does not report the shard as unavailable.
fn no_answer(shard: ShardId, timeout: Option<Duration>) -> PgError {
    if timeout.is_some() {
        let detail = format!("Shard {} had not answered. No shard has committed.", shard.0);
        return PgError::from(cortex_limits::Interrupt::Timeout).with_detail(detail);
    }
    let reason = format!("it did not answer within {} s", VALIDATE_WAIT_MAX.as_secs());
    ShardError::Unavailable { shard, reason }.into()
}

/// Returns once a shard has not answered for `limit`. A large transaction takes longer to validate,
/// because the shard writes its rows first.
async fn silence(shard: &dyn ShardClient, mut limit: Duration) {
    const PROBES: u32 = 4;
    let probe = |pause| async move {
        loop {
            tokio::time::sleep(pause).await;
            if shard.status().await.is_ok() {
                return;
            }
        }
    };
    while tokio::time::timeout(limit, probe(limit / PROBES)).await.is_ok() {
        // As in PostgreSQL, statement_timeout does not limit the work of a commit.
        limit = VALIDATE_WAIT_MAX;
    }
}

/// Combines the shards' outcomes into the result of a multi-shard commit.
///
/// - all committed: success
/// - none committed: the first error, as if one shard had failed
/// - some committed, some failed: CX001 with one DETAIL line per shard
/// - any outcome unknown: 40003 with the same lines
pub(crate) fn report(outcomes: &[(ShardId, Result<(), ShardError>)]) -> Result<(), PgError> {
    let failures: Vec<&ShardError> =
        outcomes.iter().filter_map(|(_, outcome)| outcome.as_ref().err()).collect();
    let Some(first) = failures.first() else { return Ok(()) };
    let is_unknown = |error: &&ShardError| matches!(error, ShardError::OutcomeUnknown { .. });
    let unknown = failures.iter().any(is_unknown);
    if failures.len() == outcomes.len() && !unknown {
        return Err((*first).clone().into());
    }
    let detail: Vec<String> = outcomes
        .iter()
        .map(|(shard, outcome)| match outcome {
            Ok(()) => format!("Shard {shard}: committed."),
            Err(ShardError::OutcomeUnknown { .. }) => format!("Shard {shard}: outcome not known."),
            Err(error) => format!("Shard {shard}: not committed: {error}."),
        })
        .collect();
    let (code, message, hint) = if unknown {
        (
            SqlState::STATEMENT_COMPLETION_UNKNOWN,
            "the outcome of a commit over several shards is not known",
            "Read the rows back before you decide; running the transaction again may \
             apply it twice.",
        )
    } else {
        (
            SqlState::PARTIAL_COMMIT,
            "the transaction was committed on some shards and failed on others",
            "Repair or repeat the failed shards' writes, which cortex.partial_commits lists. \
             SET cortex.multi_shard_writes = 'strict' refuses such transactions beforehand.",
        )
    };
    Err(PgError::new(code, message).with_detail(detail.join("\n")).with_hint(hint))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failed(shard: u32) -> (ShardId, Result<(), ShardError>) {
        let reason = "disk full".to_owned();
        (ShardId(shard), Err(ShardError::Poisoned { shard: ShardId(shard), reason }))
    }

    fn unknown(shard: u32) -> (ShardId, Result<(), ShardError>) {
        (ShardId(shard), Err(ShardError::OutcomeUnknown { shard: ShardId(shard) }))
    }

    fn code(outcomes: &[(ShardId, Result<(), ShardError>)]) -> Option<&'static str> {
        report(outcomes).err().map(|error| error.code.0)
    }

    #[test]
    fn multi_shard_commit_reports_its_outcome() {
        let ok = |shard| (ShardId(shard), Ok(()));
        assert_eq!(code(&[ok(1), ok(2)]), None);
        assert_eq!(code(&[failed(1), failed(2)]), Some("58000"));
        assert_eq!(code(&[ok(1), failed(2)]), Some("CX001"));
        assert_eq!(code(&[ok(1), unknown(2)]), Some("40003"));
        assert_eq!(code(&[unknown(1), failed(2)]), Some("40003"));
        let error = report(&[ok(1), failed(2)]).expect_err("partial");
        assert!(
            error
                .detail
                .as_deref()
                .is_some_and(|it| it.starts_with("Shard 1: committed.\nShard 2: not"))
        );
    }
}
