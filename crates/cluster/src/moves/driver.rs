//! Executes the commands of the move state machine against shards, the catalog and the records.
//!
//! The driver runs one command at a time and reports the result as an event; `machine` decides the
//! order. State cached between commands (a snapshot, a position, the catalog lock) can be lost at
//! any time and is then acquired again.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use cortex_catalog::Catalog;
use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{
    LogIndex, ShardError, ShardId, SnapshotId, StorageId, TableDescriptor,
    client::{RequestContext, SequenceSpec, SequenceState, ShardClient},
    copies::CopyCursor,
    descriptor::Fence,
    moves::{
        ApplyMoving, HoldRanges, MovePosition, MovedRow, MovingFrom, MovingRequest, MovingRows,
        TableRanges,
    },
};
use futures::future::try_join_all;

use super::{
    copies,
    machine::{Command, Event, Failure, Machine, Side},
    record::{Phase, Record, Records},
    subject::{self, TargetKeys},
};
use crate::{
    ClusterGuard,
    catalog::{CatalogGuard, CatalogStore, mirror, missing::first_incomplete},
    clock::now_micros,
    dependencies::{Dependencies, is_followed},
};

/// Timeouts and intervals of a move. Tests shorten them.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// Time for open transactions in the moving ranges to finish, once new writers are blocked.
    pub grace: Duration,
    /// Writers are unblocked after this time, even if the coordinator has failed.
    pub hold_limit: Duration,
    /// Duration of a long poll for the source's log.
    pub follow_wait: Duration,
    /// Pause before a failed step is retried.
    pub pause: Duration,
    /// Timeout for the catalog lock.
    pub lock_wait: Duration,
    /// Timeout for copying the reference tables.
    pub copies_wait: Duration,
    /// Interval between checks whether a range has been deleted.
    pub clean_poll: Duration,
    /// Interval between writes of the record that only report progress.
    pub progress: Duration,
}

impl Default for Timing {
    fn default() -> Timing {
        Timing {
            grace: Duration::from_millis(500),
            hold_limit: Duration::from_secs(10),
            follow_wait: Duration::from_millis(200),
            pause: Duration::from_secs(1),
            lock_wait: Duration::from_secs(10),
            copies_wait: Duration::from_secs(30),
            clean_poll: Duration::from_millis(50),
            progress: Duration::from_secs(1),
        }
    }
}

/// Polls of a shard's clean-up before user requests and the lock are checked again.
const CLEAN_POLLS_MAX: usize = 100;

/// Interval of log reads during the copy. Without them the source would purge the log after the
/// snapshot.
const LOG_TOUCH: Duration = Duration::from_secs(5);

/// Maximum age of the copy's snapshot. The source keeps all later writes in memory while it is
/// open.
const SNAPSHOT_KEPT: Duration = Duration::from_secs(10);

/// Timeout of one log read during the cutover.
const DRAIN_WAIT: Duration = Duration::from_millis(20);

/// After schema changes have invalidated a copy, the next attempt blocks them for this long, which
/// is less than their timeout. A longer copy continues without the lock.
const CALM: Duration = Duration::from_secs(5);

/// Executes one move.
pub struct Driver {
    store: Arc<CatalogStore>,
    records: Records,
    timing: Timing,
    /// The coordinator lock.
    guard: Arc<ClusterGuard>,
    /// The record as it is on the meta shard.
    stored: Record,
    catalog: Option<(CatalogGuard, Arc<Catalog>)>,
    /// Until then the catalog stays locked while rows are copied.
    calm_until: Option<Instant>,
    known: CachedState,
    held: Option<Instant>,
    /// The leaders of source and target at the start of the cutover.
    dependencies: Dependencies,
    /// When the record was last written.
    saved: Instant,
    log_touched: Instant,
}

/// State cached between commands, and acquired again after a failure.
#[derive(Default)]
struct CachedState {
    copying: Option<Snapshot>,
    /// Cached per catalog version, so that an unchanged descriptor is sent only once.
    sides: Option<(u64, Sides)>,
    position: Option<MovePosition>,
    /// The position read in the log. The target may learn it later, with the next changes.
    cursor: Option<CopyCursor>,
}

/// The moving parts of tables as the source and as the target have them.
#[derive(Clone)]
struct Sides {
    source: Arc<Vec<TableRanges>>,
    target: Arc<Vec<TableRanges>>,
}

/// A snapshot of the source.
struct Snapshot {
    source: Arc<dyn ShardClient>,
    id: SnapshotId,
    opened: Instant,
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        self.source.close_snapshot(self.id);
    }
}

/// Why a driver stops before its move has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stopped {
    /// The state machine has no more commands.
    Ended,
    /// A step failed and the driver has paused. Another move may run meanwhile.
    HadTrouble,
    /// Another gateway has become the coordinator.
    LostLock,
}

type Result<T> = std::result::Result<T, Failure>;

impl From<ShardError> for Failure {
    fn from(error: ShardError) -> Failure {
        let is_transient = error.is_retryable()
            || matches!(
                error,
                ShardError::Unavailable { .. }
                    | ShardError::OutcomeUnknown { .. }
                    | ShardError::LockNotAvailable { .. }
                    | ShardError::Poisoned { .. }
            );
        Failure { message: error.to_string(), is_transient }
    }
}

impl From<PgError> for Failure {
    fn from(error: PgError) -> Failure {
        let transient = [
            SqlState::SYSTEM_ERROR,
            SqlState::SERIALIZATION_FAILURE,
            SqlState::STATEMENT_COMPLETION_UNKNOWN,
            SqlState::LOCK_NOT_AVAILABLE,
            SqlState::DEADLOCK_DETECTED,
        ];
        Failure { is_transient: transient.contains(&error.code), message: error.message.clone() }
    }
}

/// Fails if the source has lost data, because the target would serve the rest as complete.
async fn check_complete(source: &dyn ShardClient, tables: &[Arc<TableDescriptor>]) -> Result<()> {
    let Some(table) = first_incomplete(source, tables).await? else { return Ok(()) };
    let message = format!(
        "shard {} has lost data of table \"{}\"; call cortex.confirm_recovery() first",
        source.id(),
        table.name
    );
    Err(Failure { message, is_transient: false })
}

impl Driver {
    pub fn new(
        store: Arc<CatalogStore>,
        records: Records,
        timing: Timing,
        guard: Arc<ClusterGuard>,
        record: Record,
    ) -> Driver {
        Driver {
            store,
            records,
            timing,
            guard,
            stored: record,
            catalog: None,
            calm_until: None,
            known: CachedState::default(),
            held: None,
            dependencies: Dependencies::default(),
            saved: Instant::now(),
            log_touched: Instant::now(),
        }
    }

    /// Drives the move until there is nothing more to do for it.
    pub async fn run(mut self) -> Stopped {
        let mut machine = Machine::new(self.stored.clone());
        let mut command = machine.begin();
        loop {
            if machine.takes_wishes()
                && let Ok(Some(wish)) = self.records.take_wish(self.stored.id).await
            {
                tracing::info!(id = %self.stored.id, ?wish, "received a user request for a shard move");
                command = machine.next(Event::Wished(wish));
                continue;
            }
            match command {
                Command::End => return Stopped::Ended,
                Command::Wait | Command::Reload if !self.guard.is_held().await.unwrap_or(true) => {
                    return Stopped::LostLock;
                }
                _ => {}
            }
            let has_waited = command == Command::Wait && machine.record.fenced.is_empty();
            let event = self.carry_out(&command, &mut machine.record).await;
            let event = event.unwrap_or_else(|failure| {
                tracing::debug!(id = %self.stored.id, ?command, message = failure.message, "a shard move step failed");
                self.known = CachedState::default();
                Event::Failed(failure)
            });
            command = machine.next(event);
            if has_waited && machine.takes_wishes() {
                return Stopped::HadTrouble;
            }
        }
    }

    async fn carry_out(&mut self, command: &Command, record: &mut Record) -> Result<Event> {
        self.let_catalog_go(command);
        Ok(match command {
            Command::AddCopies => {
                copies::add(&self.store, record.to, self.timing).await?;
                Event::CopiesAdded
            }
            Command::LockCatalog => self.look_at_catalog(record).await?,
            Command::Save => {
                self.stamp(record).await;
                self.save(record).await?;
                Event::Saved
            }
            Command::Fence(side) => Event::Fenced(self.fence(*side, record).await?),
            Command::PublishOldOwners => {
                let base = self.locked()?;
                let next = subject::with_old_owners(&base, record);
                self.publish(&base, &next, record).await?;
                Event::Published
            }
            Command::PublishNewOwners => {
                self.secure(record).await?;
                let base = self.locked()?;
                let next = subject::with_new_owners(&base, record);
                let moved = Record { phase: Phase::Cleaning, ..record.clone() };
                self.publish(&base, &next, &moved).await?;
                Event::Published
            }
            Command::Copy => self.copy(record).await?,
            Command::Follow => self.follow(record).await?,
            Command::Hold => self.hold(record).await?,
            Command::Drain(to) => {
                self.drain(*to, record).await?;
                Event::Drained
            }
            Command::MoveSequences => {
                self.move_sequences(record).await?;
                Event::SequencesMoved
            }
            Command::ReturnSequences => {
                self.return_sequences(record).await?;
                Event::SequencesMoved
            }
            Command::CloseSequences => {
                self.close_sequences(record).await?;
                Event::SequencesClosed
            }
            Command::Release => self.release(record).await?,
            Command::Clean(side) => {
                self.clean(*side, record).await?;
                if *side == Side::Target {
                    // The shard has permanently ended this attempt.
                    record.attempt = self.records.number().await?;
                }
                Event::Cleaned
            }
            Command::Reload => self.reload(record).await?,
            Command::Wait => {
                self.save_error(record).await;
                tokio::time::sleep(self.timing.pause).await;
                Event::Waited
            }
            Command::End => Event::Waited,
        })
    }

    /// Unlocks the catalog unless the command needs it. The catalog must not change between its
    /// inspection and the publication, because a schema without tables has no fences.
    fn let_catalog_go(&mut self, command: &Command) {
        let keeps_lock = matches!(
            command,
            Command::Save
                | Command::Fence(_)
                | Command::Hold
                | Command::Drain(_)
                | Command::MoveSequences
                | Command::ReturnSequences
                | Command::PublishOldOwners
                | Command::PublishNewOwners
                | Command::Release
        );
        let is_calm = matches!(command, Command::Copy | Command::Follow | Command::LockCatalog)
            && self.calm_until.is_some_and(|until| Instant::now() < until);
        if !keeps_lock && !is_calm {
            self.catalog = None;
        }
    }

    /// Locks the catalog and reports the move's layout in the current version.
    async fn look_at_catalog(&mut self, record: &Record) -> Result<Event> {
        let guard = self.lock_catalog().await?;
        let catalog = self.store.current();
        if self.is_overtaken().await? {
            return Ok(Event::Overtaken);
        }
        // A failure of this step ends the move, whereas a cutover is retried.
        if matches!(record.phase, Phase::Planned | Phase::Following) && record.fenced.is_empty() {
            check_complete(&*self.shard(record.from)?, &record.subject.tables(&catalog)).await?;
        }
        let mut layout = subject::layout(&catalog, record);
        if record.phase == Phase::Planned {
            if record.began_micros != 0 {
                self.calm_until = Some(Instant::now() + CALM);
            }
            for _ in &layout.storages {
                self.store.reserve_ids(&catalog.ids).await?;
                layout.fresh.push(catalog.ids.storage().map_err(PgError::from)?);
            }
        }
        self.catalog = Some((guard, catalog));
        Ok(Event::Locked(layout))
    }

    /// Blocks writers of the moving rows.
    async fn hold(&mut self, record: &Record) -> Result<Event> {
        let (source, moving) = (self.shard(record.from)?, record.subject.tables(&*self.locked()?));
        check_complete(&*source, &moving).await?;
        self.held = Some(Instant::now());
        self.dependencies = Dependencies::on(self.store.cluster(), [record.from, record.to]);
        let tables = subject::parts(&*self.locked()?, record, Side::Source, false);
        let (grace, limit) = (self.timing.grace, self.timing.hold_limit);
        let request = HoldRanges { id: record.attempt, tables, grace, limit };
        let held = source.hold_ranges(request).await?;
        // The target would show the source's half of a rekey, and reject no read.
        if let Some(table) = moving.into_iter().find(|it| !it.shard_key().is_empty()) {
            self.store.cluster().await_rekeys(&*source, table).await;
        }
        Ok(Event::Held(held))
    }

    /// Ensures that the moved rows and the fences would survive a promotion.
    async fn secure(&self, record: &Record) -> Result<()> {
        // A leader that was promoted before the cutover may lack the last rows.
        if self.shard(record.to)?.move_position(record.attempt).await? != self.known.position {
            let message = format!("shard {} has lost some of the moved rows", record.to);
            return Err(Failure { message, is_transient: true });
        }
        self.await_target_follower(record).await?;
        Ok(self.dependencies.secure(&self.store).await?)
    }

    /// Fails while only the target's leader has the rows, which the source deletes after the move.
    async fn await_target_follower(&self, record: &Record) -> Result<()> {
        if is_followed(self.store.cluster(), record.to).await? {
            return Ok(());
        }
        let message = format!("no follower of shard {} has the moved rows yet", record.to);
        Err(Failure { message, is_transient: true })
    }

    /// Unblocks the writers and records how long they waited.
    async fn release(&mut self, record: &mut Record) -> Result<Event> {
        self.shard(record.from)?.release_ranges(record.attempt).await?;
        if let Some(held) = self.held.take() {
            let micros = held.elapsed().as_micros() as u64;
            // Keep the longest stall of all attempts.
            record.stall_micros = Some(record.stall_micros.unwrap_or(0).max(micros));
        }
        Ok(Event::Released)
    }

    /// Reads the stored record, which another gateway may have written.
    async fn reload(&mut self, record: &Record) -> Result<Event> {
        let stored = self.records.get(record.id).await?;
        if let Some(stored) = &stored {
            self.stored = stored.clone();
        }
        let stall = record.stall_micros;
        Ok(Event::Reloaded(stored.map(|mut stored| {
            stored.stall_micros = stored.stall_micros.max(stall);
            Box::new(stored)
        })))
    }

    /// Saves the last error, so that other sessions can see it.
    async fn save_error(&mut self, record: &Record) {
        if record.trouble != self.stored.trouble && record.fenced == self.stored.fenced {
            let updated = Record { trouble: record.trouble.clone(), ..self.stored.clone() };
            if self.save(&updated).await.is_err() {
                tracing::debug!(id = %record.id, "could not save the error of the shard move");
            }
        }
    }

    fn shard(&self, id: ShardId) -> Result<Arc<dyn ShardClient>> {
        Ok(self.store.cluster().shards.client(id)?)
    }

    /// The lock that is held already, or a new one.
    async fn lock_catalog(&mut self) -> Result<CatalogGuard> {
        if let Some((guard, _)) = self.catalog.take()
            && guard.is_held().await.unwrap_or(false)
        {
            return Ok(guard);
        }
        Ok(self.store.lock_catalog(self.timing.lock_wait).await?)
    }

    /// Returns true if another gateway has written the record.
    ///
    /// A publication overwrites the record, guarded only by the catalog version. So the record must
    /// be read after the catalog. A record from before another gateway's cutover, with a catalog
    /// from after it, would undo the completed move.
    async fn is_overtaken(&self) -> Result<bool> {
        Ok(self.records.get(self.stored.id).await?.as_ref() != Some(&self.stored))
    }

    /// The version of the catalog that is locked.
    fn locked(&self) -> Result<Arc<Catalog>> {
        let missing =
            || Failure { message: "the catalog lock was lost".to_owned(), is_transient: true };
        self.catalog.as_ref().map(|(_, catalog)| catalog.clone()).ok_or_else(missing)
    }

    async fn save(&mut self, record: &Record) -> Result<()> {
        if *record != self.stored {
            self.records.replace(&self.stored, record).await?;
            self.stored = record.clone();
        }
        self.saved = Instant::now();
        Ok(())
    }

    /// Sets the timestamps and the size estimate.
    async fn stamp(&mut self, record: &mut Record) {
        if record.began_micros == 0 && !record.copied.is_empty() {
            record.began_micros = now_micros();
            if let Ok(bytes) = self.estimate(record).await {
                record.bytes_total = bytes;
            }
        }
        if record.phase.has_ended() && record.ended_micros == 0 {
            record.ended_micros = now_micros();
        }
    }

    /// Estimates the bytes to move: each table's size on the source, scaled by the share of its
    /// slots or ranges.
    async fn estimate(&self, record: &Record) -> Result<u64> {
        let catalog = self.store.current();
        let source = self.shard(record.from)?;
        let mut bytes = 0;
        for table in record.subject.tables(&catalog) {
            let stats = source.storage_stats(table.storage).await?;
            bytes += super::plan::share(&record.subject, &table, record.from, stats.bytes);
        }
        Ok(bytes)
    }

    async fn publish(&mut self, base: &Catalog, next: &Catalog, record: &Record) -> Result<()> {
        let record = Record { fenced: Vec::new(), ..record.clone() };
        let published = self.store.publish_with(base, next, vec![record.write()?]).await?;
        self.stored = record;
        self.catalog = None;
        let store = self.store.clone();
        // Do not wait here: a gateway that has not loaded the version learns of it from the shards.
        tokio::spawn(async move { store.await_gateways(published.version).await });
        Ok(())
    }

    async fn fence(&self, side: Side, record: &Record) -> Result<LogIndex> {
        let shard = match side {
            Side::Source => record.from,
            Side::Target => record.to,
        };
        let fences =
            record.fenced.iter().map(|(id, epoch)| Fence::Placement { id: *id, epoch: *epoch });
        let fences: Vec<Fence> = fences.collect();
        let context = RequestContext { now_micros: now_micros(), ..RequestContext::default() };
        if side == Side::Target {
            // Readers of the old copies would not know which position to wait for.
            let catalog = self.locked()?;
            let of_references: Vec<Fence> = record
                .subject
                .tables(&catalog)
                .iter()
                .filter(|table| table.primary_copy().is_some())
                .filter_map(|table| {
                    let (id, epoch) = record.fenced.iter().find(|(id, _)| *id == table.oid)?;
                    Some(Fence::Placement { id: *id, epoch: *epoch })
                })
                .collect();
            let copies = subject::other_copies(&catalog, record);
            let mut others = Vec::new();
            if !of_references.is_empty() {
                others = self.store.data_shards();
                others.retain(|other| *other != record.from && *other != record.to);
            }
            let fenced = others.into_iter().map(|other| {
                let (context, fences, copies) = (&context, of_references.clone(), &copies);
                async move {
                    match self.shard(other)?.fence(context, fences).await {
                        // The shard has already dropped its copies, so they cannot be read.
                        Err(ShardError::Unavailable { .. }) if !copies.contains(&other) => Ok(()),
                        fenced => fenced.map(drop).map_err(Failure::from),
                    }
                }
            });
            try_join_all(fenced).await?;
        }
        Ok(self.shard(shard)?.fence(&context, fences).await?)
    }

    /// Whether the tables are still those that are copied.
    fn is_current(&self, catalog: &Catalog, record: &Record) -> bool {
        subject::layout(catalog, record).tables == record.copied
            && subject::has_storages(catalog, record)
    }

    /// The tables as source and target have them.
    fn sides(&mut self, catalog: &Arc<Catalog>, record: &Record) -> Sides {
        match &self.known.sides {
            Some((version, sides)) if *version == catalog.version => sides.clone(),
            Some(_) | None => {
                let of = |side| Arc::new(subject::parts(catalog, record, side, false));
                let sides = Sides { source: of(Side::Source), target: of(Side::Target) };
                self.known.sides = Some((catalog.version, sides.clone()));
                sides
            }
        }
    }

    async fn position(&mut self, record: &Record) -> Result<Option<MovePosition>> {
        if self.known.position.is_none() {
            self.known.position = self.shard(record.to)?.move_position(record.attempt).await?;
        }
        Ok(self.known.position.clone())
    }

    async fn apply(
        &mut self,
        record: &Record,
        tables: Vec<TableRanges>,
        page: Option<(bytes::Bytes, bytes::Bytes)>,
        rows: Vec<MovedRow>,
        to: MovePosition,
    ) -> Result<()> {
        let keys = TargetKeys::new(record);
        let rows = rows
            .into_iter()
            .map(|row| MovedRow { key: keys.of(row.key), value: row.value })
            .collect();
        let from = self.known.position.clone();
        let request = ApplyMoving { id: record.attempt, tables, page, rows, from, to: to.clone() };
        self.shard(record.to)?.apply_moving(request).await?;
        self.known.position = Some(to);
        Ok(())
    }

    async fn copy(&mut self, record: &mut Record) -> Result<Event> {
        let catalog = self.store.current();
        if !self.is_current(&catalog, record) {
            return Ok(Event::Outdated);
        }
        let (start, log) = match self.position(record).await? {
            Some(MovePosition::Copying { next: Some(next), log }) => (Some(next), Some(log)),
            Some(MovePosition::Copying { next: None, .. } | MovePosition::Following { .. }) => {
                return Ok(Event::Copied { is_last: true });
            }
            None => (None, None),
        };
        let source = self.shard(record.from)?;
        // A newer snapshot is fine, because the log is applied from the first one on.
        if self.known.copying.as_ref().is_some_and(|it| it.opened.elapsed() > SNAPSHOT_KEPT) {
            self.known.copying = None;
        }
        if self.known.copying.is_none() {
            let context = RequestContext { now_micros: now_micros(), ..RequestContext::default() };
            let id = source.open_snapshot(&context, &[]).await?;
            self.known.copying =
                Some(Snapshot { source: source.clone(), id, opened: Instant::now() });
        }
        let Some(snapshot) = self.known.copying.as_ref().map(|it| it.id) else {
            return Ok(Event::Copied { is_last: false });
        };
        let sides = self.sides(&catalog, record);
        if sides.source.is_empty() {
            return self.nothing_to_copy(record).await;
        }
        let from = MovingFrom::Snapshot { snapshot, start };
        let request = MovingRequest { id: record.attempt, tables: sides.source.to_vec(), from };
        let MovingRows::Page { start, end, rows, next, log: from } =
            source.read_moving(request).await?
        else {
            return Err(unexpected());
        };
        let log = log.unwrap_or(from);
        let is_last = next.is_none();
        let to = match &next {
            Some(_) => MovePosition::Copying { next, log },
            None => MovePosition::Following { log },
        };
        count(record, &rows);
        let page = TargetKeys::new(record).of_page(start, end);
        self.apply(record, sides.target.to_vec(), Some(page), rows, to).await?;
        if is_last {
            self.known.copying = None;
        } else {
            self.touch_log(record, log).await?;
            self.save_progress(record).await?;
        }
        Ok(Event::Copied { is_last })
    }

    /// Handles a schema without tables, where only the sequences and the home shard move.
    async fn nothing_to_copy(&mut self, record: &Record) -> Result<Event> {
        let status = self.shard(record.from)?.status().await?;
        let log = CopyCursor::behind(status.applied);
        self.known.copying = None;
        self.apply(record, Vec::new(), None, Vec::new(), MovePosition::Following { log }).await?;
        Ok(Event::Copied { is_last: true })
    }

    /// Keeps the source from purging the log after the snapshot.
    async fn touch_log(&mut self, record: &Record, cursor: CopyCursor) -> Result<()> {
        if self.log_touched.elapsed() < LOG_TOUCH {
            return Ok(());
        }
        self.log_touched = Instant::now();
        let from = MovingFrom::Log { cursor, wait: Duration::ZERO };
        let request = MovingRequest { id: record.attempt, tables: Vec::new(), from };
        self.shard(record.from)?.read_moving(request).await?;
        Ok(())
    }

    async fn save_progress(&mut self, record: &Record) -> Result<()> {
        if self.saved.elapsed() >= self.timing.progress {
            self.save(record).await?;
        }
        Ok(())
    }

    /// Reads and applies one batch of the log after the cursor. Returns `None` if that part has
    /// been purged.
    async fn read_log(
        &mut self,
        record: &mut Record,
        tables: (Vec<TableRanges>, Vec<TableRanges>),
        wait: Duration,
    ) -> Result<Option<(CopyCursor, u64)>> {
        let Some(MovePosition::Following { log }) = self.position(record).await? else {
            return Ok(None);
        };
        let cursor = self.known.cursor.unwrap_or(log);
        let (read, stored) = tables;
        let from = MovingFrom::Log { cursor, wait };
        let request = MovingRequest { id: record.attempt, tables: read, from };
        match self.shard(record.from)?.read_moving(request).await? {
            MovingRows::Log { rows, next, behind_bytes } => {
                if !rows.is_empty() {
                    count(record, &rows);
                    let to = MovePosition::Following { log: next };
                    self.apply(record, stored, None, rows, to).await?;
                }
                self.known.cursor = Some(next);
                Ok(Some((next, behind_bytes)))
            }
            MovingRows::Behind => Ok(None),
            MovingRows::Page { .. } => Err(unexpected()),
        }
    }

    async fn follow(&mut self, record: &mut Record) -> Result<Event> {
        let catalog = self.store.current();
        if !self.is_current(&catalog, record) {
            return Ok(Event::Outdated);
        }
        let sides = self.sides(&catalog, record);
        let tables = (sides.source.to_vec(), sides.target.to_vec());
        let wait = self.timing.follow_wait;
        let Some((next, behind_bytes)) = self.read_log(record, tables, wait).await? else {
            return Ok(Event::Outdated);
        };
        record.behind_bytes = behind_bytes;
        self.await_target_follower(record).await?;
        let behind = self.copy_behind(&catalog, record).await?;
        if let Some(copy) = behind {
            let message = format!("shard {copy} has not copied the reference tables yet");
            record.trouble = Some(message);
        }
        self.save_progress(record).await?;
        // In the middle of a transaction, more entries always follow.
        let has_more = next.part.is_some() || next.n_passed_ops > 0 || behind.is_some();
        let behind_bytes = if has_more { u64::MAX } else { behind_bytes };
        Ok(Event::Followed { behind_bytes })
    }

    /// Returns a shard whose copies of the moving reference tables lag behind the target. These
    /// copies are read after the cutover.
    async fn copy_behind(&self, catalog: &Catalog, record: &Record) -> Result<Option<ShardId>> {
        if record.storages.is_empty() {
            return Ok(None);
        }
        let newest = self.store.cluster().newest_reference_change(record.to).await?;
        for copy in subject::other_copies(catalog, record).into_iter().chain([record.from]) {
            let client = self.shard(copy)?;
            let wait = self.timing.follow_wait;
            if client.copy_position(record.to, newest, wait).await? < newest {
                return Ok(Some(copy));
            }
        }
        Ok(None)
    }

    async fn drain(&mut self, to: LogIndex, record: &mut Record) -> Result<()> {
        let catalog = self.locked()?;
        let read = subject::parts(&catalog, record, Side::Source, false);
        let stored = subject::parts(&catalog, record, Side::Target, true);
        loop {
            let tables = (read.clone(), stored.clone());
            let Some((next, _)) = self.read_log(record, tables, DRAIN_WAIT).await? else {
                let message = "the source has purged log entries that the target needs".to_owned();
                return Err(Failure { message, is_transient: true });
            };
            if next.after >= to && next.part.is_none() {
                return Ok(());
            }
        }
    }

    async fn clean(&mut self, side: Side, record: &Record) -> Result<()> {
        let shard = match side {
            Side::Source => record.from,
            Side::Target => record.to,
        };
        self.known = CachedState::default();
        let catalog = self.store.refresh().await?;
        if record.subject.owners(&catalog).contains(&shard) {
            let message = format!("shard {shard} owns some of the rows to be deleted from it");
            return Err(Failure { message, is_transient: false });
        }
        let mut tables = subject::parts(&catalog, record, side, false);
        // Storages of reference tables go as a whole, on all shards.
        tables.retain(|part| part.table.primary_copy().is_none());
        let client = self.shard(shard)?;
        mirror::catch_up(&**self.store.meta(), &*client, catalog.version).await?;
        client.drop_ranges(record.attempt, tables).await?;
        for _ in 0..CLEAN_POLLS_MAX {
            if client.is_range_clean(record.attempt).await? {
                let of_side = |(old, new): &(StorageId, StorageId)| match side {
                    Side::Source => *old,
                    Side::Target => *new,
                };
                let storages = record.storages.iter().map(of_side);
                self.store.drop_storages(storages.collect());
                return Ok(());
            }
            tokio::time::sleep(self.timing.clean_poll).await;
        }
        let message = format!("shard {shard} is still deleting the moved rows");
        Err(Failure { message, is_transient: true })
    }

    /// Stops the sequences on the source and transfers their counters to the target.
    async fn move_sequences(&self, record: &Record) -> Result<()> {
        let catalog = self.locked()?;
        for sequence in record.subject.sequences(&catalog) {
            let spec = &sequence.spec;
            let (source, target) = (self.shard(record.from)?, self.shard(record.to)?);
            // Read first, so that this coordinator cannot undo later steps of another one.
            let turn = turn_after(target.sequence_get(spec).await?);
            let state = end_sequence(&*source, spec).await?;
            target.sequence_set(spec, SequenceState { is_gone: false, turn, ..state }).await?;
        }
        Ok(())
    }

    /// Resumes the sequences on the source where they stopped.
    async fn return_sequences(&self, record: &Record) -> Result<()> {
        let catalog = self.locked()?;
        for sequence in record.subject.sequences(&catalog) {
            let source = self.shard(record.from)?;
            // Include running sequences, so that a stop request still in flight is rejected.
            let state = end_sequence(&*source, &sequence.spec).await?;
            let turn = turn_after(Some(state));
            let state = SequenceState { is_gone: false, turn, ..state };
            source.sequence_set(&sequence.spec, state).await?;
        }
        Ok(())
    }

    /// Stops the source's sequences after the publication. A coordinator that believed the move
    /// could still be undone may have resumed them.
    async fn close_sequences(&self, record: &Record) -> Result<()> {
        let catalog = self.store.current();
        let source = self.shard(record.from)?;
        for sequence in record.subject.sequences(&catalog) {
            if sequence.home != record.from {
                end_sequence(&*source, &sequence.spec).await?;
            }
        }
        Ok(())
    }
}

/// Returns the turn number that follows a sequence's state.
fn turn_after(state: Option<SequenceState>) -> u64 {
    state.map_or(0, |state| state.turn).saturating_add(1)
}

/// Stops a sequence on a shard and returns its final state.
async fn end_sequence(shard: &dyn ShardClient, spec: &SequenceSpec) -> Result<SequenceState> {
    let turn = turn_after(shard.sequence_get(spec).await?);
    let gone = SequenceState { is_gone: true, turn, ..SequenceState::default() };
    shard.sequence_set(spec, gone).await?;
    let state = shard.sequence_get(spec).await?.ok_or_else(unexpected)?;
    if state.turn != turn {
        let message = "another coordinator is moving the sequence".to_owned();
        return Err(Failure { message, is_transient: true });
    }
    Ok(state)
}

fn count(record: &mut Record, rows: &[MovedRow]) {
    record.rows += rows.len() as u64;
    let bytes = |row: &MovedRow| row.key.len() + row.value.as_ref().map_or(0, bytes::Bytes::len);
    record.bytes += rows.iter().map(bytes).sum::<usize>() as u64;
}

fn unexpected() -> Failure {
    let message = "the moved rows do not have the requested format".to_owned();
    Failure { message, is_transient: false }
}
