//! One run of a subscription's worker: reads the stream, and decides when to commit and to confirm.
//!
//! After any error the run ends. The next one starts from the stored progress.

use std::{collections::HashMap, sync::Arc, time::Duration};

use bytes::Bytes;
use cortex_cluster::{
    clock::now_micros,
    subscriptions::{Changed, Definition, Position, WorkerReport},
};
use cortex_errors::{PgError, SqlState};
use cortex_pg_client::{
    Connection, Streamed, format_lsn,
    pgoutput::{self, Message, Relation},
};
use cortex_session_api::statement::{Execution, SqlSession};
use futures::FutureExt;
use tokio::time::{Instant, sleep_until, timeout};

use super::{
    batch::{Batch, applies},
    initial_copy::quoted_name,
    ledger::Ledger,
    publisher::{Publisher, failed},
    target::{refuse_triggers, require_table},
};
use crate::{
    session::{Session, shared::Gateway},
    transaction::Block,
};

/// Least time between two commits of batches that are not full. It trades lag for CPU time.
const BATCH_INTERVAL: Duration = Duration::from_millis(40);

/// Interval between two saves of a position that no intent has stored.
const SAVE_INTERVAL: Duration = Duration::from_millis(200);

/// The defaults of PostgreSQL's `wal_receiver_status_interval` and `wal_receiver_timeout`.
const STATUS_INTERVAL: Duration = Duration::from_secs(10);
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// Further settings of a worker's session.
const SETTINGS: [(&str, &str); 5] = [
    ("session_replication_role", "replica"),
    ("search_path", ""),
    ("default_transaction_read_only", "off"),
    ("cortex.multi_shard_reads", "allow"),
    // The next worker completes a partial commit.
    ("cortex.multi_shard_writes", "unordered"),
];

/// The work in progress, for the report of an error.
#[derive(Default)]
pub(super) struct Place {
    pub table: Option<String>,
    /// The commit LSNs of the transactions that have changes in the batch.
    pub lsns: Vec<u64>,
    pub is_in_copy: bool,
}

pub(super) struct Worker<'w> {
    pub session: &'w mut Session,
    pub ledger: &'w mut Ledger,
    pub place: &'w mut Place,
    /// Each transaction up to this commit LSN is a batch of its own.
    single_until: u64,
    relations: HashMap<u32, Arc<Relation>>,
    batch: Batch,
    /// The commit LSN of the transaction that is being received.
    open: Option<u64>,
    /// The position of the last change, or the end of the last transaction.
    received: Position,
    committed_at: Instant,
    /// The last LSN that was confirmed, and when.
    confirmed: (u64, Instant),
}

fn open_session(gateway: &Arc<Gateway>, definition: &Definition) -> Result<Session, PgError> {
    let catalog = gateway.catalog_of(definition.database);
    let Some(role) = catalog.role(definition.owner).filter(|it| it.superuser) else {
        let message = "the owner of the subscription is not a superuser";
        return Err(PgError::new(SqlState::INSUFFICIENT_PRIVILEGE, message)
            .with_hint("Use ALTER SUBSCRIPTION ... OWNER TO."));
    };
    let own = [
        ("synchronous_commit", definition.synchronous_commit.as_str()),
        ("application_name", definition.name.as_str()),
    ];
    let process_id = definition.oid.0.cast_signed().wrapping_neg();
    Session::internal(gateway, &catalog, role, process_id, SETTINGS.iter().chain(&own))
}

/// Runs one SQL statement in the session's transaction block.
pub(super) async fn execute(session: &mut Session, sql: &str) -> Result<Execution, PgError> {
    let statement = session.parse(sql)?.pop().ok_or_else(|| PgError::internal("no statement"))?;
    let prepared = session.prepare(&statement, &[]).await?;
    session.execute(&prepared, Vec::new(), false).await
}

impl Worker<'_> {
    /// Runs until an error. Returns none if the subscription is disabled.
    pub async fn run(
        gateway: &Arc<Gateway>,
        mut ledger: Ledger,
        single_until: u64,
    ) -> (Ledger, Option<PgError>, Place) {
        let mut place = Place::default();
        let run = async {
            ledger.take_over().await?;
            if !ledger.stored.definition.is_enabled {
                return Ok(());
            }
            let mut session = open_session(gateway, &ledger.stored.definition)?;
            let progress = &ledger.stored.progress;
            let failed_lsn = progress.failure.as_ref().and_then(|it| it.lsn);
            let mut worker = Worker {
                single_until: single_until.max(failed_lsn.unwrap_or(0)),
                received: progress.applied,
                session: &mut session,
                ledger: &mut ledger,
                place: &mut place,
                relations: HashMap::new(),
                batch: Batch::default(),
                open: None,
                committed_at: Instant::now(),
                confirmed: (0, Instant::now()),
            };
            let result = worker.work().await;
            session.close().await;
            result
        };
        let error = run.await.err();
        (ledger, error, place)
    }

    pub fn report(&mut self) -> &mut WorkerReport {
        let process_id = self.ledger.stored.definition.oid.0.cast_signed().wrapping_neg();
        let report = &mut self.ledger.stored.progress.worker;
        report.get_or_insert(WorkerReport { process_id, ..WorkerReport::default() })
    }

    async fn work(&mut self) -> Result<(), PgError> {
        Box::pin(self.copy_tables()).await?;
        let definition = self.ledger.stored.definition.clone();
        let (slot, start) =
            (definition.slot.as_deref().unwrap_or_default(), self.received.commit_lsn);
        let mut publisher = Publisher::connect(&definition).await?;
        let starting = async {
            if definition.restored_slot.is_some()
                && let Some(lsn) = publisher.confirmed_lsn(slot).await?.filter(|it| *it > start)
            {
                let (lsn, start) = (format_lsn(lsn), format_lsn(start));
                let message =
                    format!("slot \"{slot}\" is at {lsn}, but the restored backup ends at {start}");
                return Err(PgError::new(SqlState::DATA_EXCEPTION, message)
                    .with_hint("Drop the subscription, empty its tables, and create it again."));
            }
            publisher.start_stream(slot, start).await
        };
        self.ledger.watching(starting, false).await?;
        self.report();
        self.ledger.stored.definition.restored_slot = None;
        self.ledger.stored.progress.failure.take_if(|it| it.lsn.is_none());
        self.ledger.save(Changed::All).await?;
        let result = self.stream(&mut publisher.connection).await;
        publisher.connection.close().await;
        result
    }

    async fn stream(&mut self, connection: &mut Connection) -> Result<(), PgError> {
        let lost = failed("receive data from WAL stream");
        let mut heard_at = Instant::now();
        loop {
            let (mut wants_reply, mut last) = (false, None);
            while let Some(message) = connection.streamed().map_err(&lost)? {
                match message {
                    Streamed::Data { lsn, sent_micros, data } => {
                        self.take(lsn, data).await?;
                        last = Some((lsn, sent_micros));
                    }
                    Streamed::Keepalive { lsn, sent_micros, wants_reply: wants } => {
                        if self.open.is_none() {
                            self.reach(lsn);
                        }
                        (wants_reply, last) = (wants_reply || wants, Some((lsn, sent_micros)));
                    }
                }
            }
            if let Some((lsn, sent_micros)) = last {
                let report = self.report();
                report.received_lsn = report.received_lsn.max(lsn);
                (report.sent_micros, report.received_micros) = (sent_micros, now_micros());
            }
            self.confirm(connection, wants_reply, heard_at.elapsed() > SILENCE_MAX / 2).await?;
            // A backlog must not keep the runtime's thread.
            tokio::task::yield_now().await;
            let due = self.committed_at + BATCH_INTERVAL;
            let filled = match connection.fill().now_or_never() {
                Some(filled) => Some(filled),
                None if !self.can_commit() => timeout(SAVE_INTERVAL, connection.fill()).await.ok(),
                None if Instant::now() < due => {
                    sleep_until(due).await;
                    continue;
                }
                None => {
                    self.commit(self.received).await?;
                    continue;
                }
            };
            if filled.transpose().map_err(&lost)?.is_some() {
                heard_at = Instant::now();
            } else if heard_at.elapsed() > SILENCE_MAX {
                let message = "terminating logical replication worker due to timeout";
                return Err(PgError::new(SqlState::CONNECTION_FAILURE, message));
            }
        }
    }

    /// True between two transactions. A batch that completes a partial commit must reach its end,
    /// because the rows before it could collide with the unique keys on the committed shards.
    fn can_commit(&self) -> bool {
        let partial = &self.ledger.stored.progress.partial;
        self.open.is_none()
            && !self.batch.is_empty()
            && partial.iter().all(|it| it.end <= self.received)
    }

    /// Records that all transactions before this LSN have been received.
    fn reach(&mut self, commit_lsn: u64) {
        self.received = self.received.max(Position { commit_lsn, change_lsn: 0 });
        if self.batch.is_empty() {
            self.ledger.advance(self.received);
        }
    }

    /// Saves the progress and reports it to the publisher, if that is due.
    async fn confirm(
        &mut self,
        connection: &mut Connection,
        is_requested: bool,
        wants_reply: bool,
    ) -> Result<(), PgError> {
        let ledger = &mut *self.ledger;
        if ledger.saved != ledger.stored.progress.applied
            && ledger.saved_at.elapsed() >= SAVE_INTERVAL
        {
            ledger.save(Changed::Progress).await?;
        }
        ledger.check(true).await?;
        let (lsn, (last, at)) = (ledger.saved.commit_lsn, self.confirmed);
        if is_requested || lsn != last || at.elapsed() >= STATUS_INTERVAL {
            connection
                .confirm(lsn, wants_reply)
                .await
                .map_err(failed("send data to WAL stream"))?;
            self.confirmed = (lsn, Instant::now());
        }
        Ok(())
    }

    async fn commit(&mut self, end: Position) -> Result<(), PgError> {
        self.committed_at = Instant::now();
        Box::pin(self.batch.commit(self.session, self.ledger, self.place, end)).await?;
        self.place.lsns.clear();
        self.session.take_notices();
        self.session.show(|activity| activity.state = "idle");
        Ok(())
    }

    async fn write(&mut self) -> Result<(), PgError> {
        Box::pin(self.batch.write(self.session, &self.ledger.stored, self.place)).await
    }

    /// Returns the position of a change, unless it is applied or skipped.
    async fn admit(&mut self, change_lsn: u64) -> Result<Option<Position>, PgError> {
        let Some(commit_lsn) = self.open else {
            return Err(PgError::protocol("the publisher has sent a change outside a transaction"));
        };
        let (at, stored) = (Position { commit_lsn, change_lsn }, &self.ledger.stored);
        if at < stored.progress.applied || commit_lsn == stored.definition.skip_lsn {
            return Ok(None);
        }
        // The rows of one COPY can share an LSN.
        if self.batch.must_commit() && at > self.received {
            self.commit(at).await?;
        }
        self.received = at;
        self.note(commit_lsn);
        Ok(Some(at))
    }

    fn note(&mut self, commit_lsn: u64) {
        if self.place.lsns.last() != Some(&commit_lsn) {
            self.place.lsns.push(commit_lsn);
        }
    }

    fn relation(&self, id: u32) -> Result<Arc<Relation>, PgError> {
        let missing =
            || PgError::protocol(format!("no relation map entry for remote relation ID {id}"));
        self.relations.get(&id).cloned().ok_or_else(missing)
    }

    async fn take(&mut self, lsn: u64, data: Bytes) -> Result<(), PgError> {
        let n_bytes = data.len();
        match pgoutput::decode(data).map_err(failed("decode the WAL stream"))? {
            Message::Begin { commit_lsn } => self.open = Some(commit_lsn),
            Message::Commit { end_lsn } => {
                let is_single = self.open.take().is_some_and(|it| it <= self.single_until);
                self.reach(end_lsn);
                if is_single && !self.batch.is_empty() || self.batch.is_full() && self.can_commit()
                {
                    self.commit(self.received).await?;
                }
            }
            Message::Relation(relation) => {
                if self.batch.conflicts_with(&relation) {
                    self.write().await?;
                }
                self.relations.insert(relation.id, Arc::new(relation));
            }
            Message::Row(change) => {
                if let Some(at) = self.admit(lsn).await? {
                    let relation = self.relation(change.relation)?;
                    self.batch.push(&relation, (at, change), n_bytes);
                    if self.batch.must_write() {
                        self.write().await?;
                    }
                }
            }
            Message::Truncate { relations, restarts_identity } => {
                if let Some(at) = self.admit(lsn).await? {
                    Box::pin(self.truncate(at, &relations, restarts_identity)).await?;
                }
            }
            Message::Description => {}
        }
        Ok(())
    }

    /// Commits a TRUNCATE alone. Until later changes commit, a repetition of it is harmless.
    async fn truncate(&mut self, at: Position, ids: &[u32], restarts: bool) -> Result<(), PgError> {
        self.commit(at).await?;
        self.note(at.commit_lsn);
        let (catalog, mut targets) = (self.session.shared_catalog(), Vec::new());
        for id in ids {
            let relation = self.relation(*id)?;
            let table = require_table(&catalog, &relation)?;
            if applies(&self.ledger.stored, &table, at) {
                targets.push((quoted_name(&table), relation));
            }
        }
        if !targets.is_empty() {
            let names = Vec::from_iter(targets.iter().map(|it| it.0.as_str())).join(", ");
            self.place.table = Some(names);
            // The publisher names each child that it emptied.
            let names =
                Vec::from_iter(targets.iter().map(|it| format!("ONLY {}", it.0))).join(", ");
            let option = if restarts { " RESTART IDENTITY" } else { "" };
            self.session.begin(Block::Explicit);
            // A trigger would run as the superuser. The lock keeps an owner from enabling one.
            execute(self.session, &format!("LOCK TABLE {names}")).await?;
            let catalog = self.session.shared_catalog();
            for (_, relation) in &targets {
                refuse_triggers(&*require_table(&catalog, relation)?)?;
            }
            execute(self.session, &format!("TRUNCATE {names}{option}")).await?;
            // The tables are locked now. A replaced worker must not empty them.
            self.ledger.save(Changed::Progress).await?;
            self.session.commit().await?;
        }
        *self.place = Place::default();
        self.received = Position { change_lsn: at.change_lsn + 1, ..at };
        self.ledger.advance(self.received);
        Ok(())
    }
}
