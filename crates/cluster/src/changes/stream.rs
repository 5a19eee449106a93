//! Merges the transactions of all shards by stamp, shard and log position.
//!
//! A transaction is returned once every other shard has shown a later stamp. The order depends only
//! on the logs, so every gateway computes the same LSNs.

use std::{
    collections::{BTreeMap, HashMap, hash_map::Entry},
    sync::Arc,
    time::Duration,
};

use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{
    LogIndex, Oid, ShardId,
    changes::{
        self, Piece, Pieces, Relation, RelationId, RowChange, RowChanges, RowChangesRequest,
    },
    ids::Lsn,
    log_holds::{LogChange, LogHold},
};
use futures::future::join_all;
use tokio::{
    task::JoinHandle,
    time::{Instant, timeout},
};

use super::{
    Position,
    events::CatalogEvent,
    fetch::{Answers, Round},
    lost,
    slots::Record,
    source::{Body, Part, Source, is_worth_saving},
};
use crate::{catalog::CatalogStore, meta_keys, promotion::ANSWER_WAIT};

/// The time between two rounds of a stream that keeps up. Each costs idle shards a heartbeat.
const ROUND_INTERVAL: Duration = Duration::from_millis(20);

/// The pause after a round in which a shard has failed.
const FAILURE_PAUSE: Duration = Duration::from_millis(100);

/// The longest poll. An idle stream finds the changes of a new shard within this time.
const POLL_MAX: Duration = Duration::from_secs(1);

/// The cache of decoded definitions is emptied at this size.
const RELATIONS_MAX: usize = 16_384;

/// The buffer of a transaction shrinks to this size after a large row.
const BUFFER_BYTES: usize = 4 << 20;

/// One shard's commit. Its rows have distinct LSNs from `first_lsn` on, and below `commit_lsn`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transaction {
    pub first_lsn: Lsn,
    pub commit_lsn: Lsn,
    pub end_lsn: Lsn,
    /// The stamp, in microseconds since 1970.
    pub micros: i64,
    pub xid: u32,
}

#[derive(Debug)]
pub enum Event {
    Begin(Transaction),
    /// `is_truncated` marks a change that preceded a TRUNCATE of its transaction. It follows that
    /// event, so only a client that does not receive TRUNCATE may receive it.
    Row {
        lsn: Lsn,
        relation: Arc<Relation>,
        change: RowChange,
        is_truncated: bool,
    },
    Truncate {
        lsn: Lsn,
        relations: Vec<Arc<Relation>>,
    },
    Commit(Transaction),
}

/// The transaction whose events are being returned.
#[derive(Debug)]
struct Open {
    shard: ShardId,
    transaction: Transaction,
    /// False if the client has it already, or if it belongs to another database.
    is_sent: bool,
    truncated: Vec<Arc<Relation>>,
    /// By the position in the records, each with `is_truncated`. `None` if its rows are not sent.
    relations: Vec<Option<(Arc<Relation>, bool)>>,
    /// The bytes that are still in the source.
    n_missing: u64,
    next_lsn: Lsn,
}

/// The pending commit whose rows are being merged.
#[derive(Debug)]
struct Pending {
    is_committed: bool,
    /// The generation of each of its tables that remains.
    generations: HashMap<Oid, Option<u32>>,
}

impl Pending {
    fn discards(&self, relation: &Relation) -> bool {
        let remaining = self.generations.get(&relation.oid);
        remaining.is_some_and(|it| *it != Some(relation.published.generation))
    }
}

/// The changes of one database, from the position of a slot on.
#[derive(Debug)]
pub struct ChangeStream {
    store: Arc<CatalogStore>,
    slot: Record,
    sources: BTreeMap<ShardId, Source>,
    n_retired_bytes: u64,
    /// The end of the last merged transaction.
    merged: Lsn,
    /// Transactions up to this LSN are not sent.
    start: Lsn,
    confirmed: Lsn,
    saved: Lsn,
    open: Option<Open>,
    /// Records of the open transaction, of which `n_decoded` bytes are returned.
    records: Vec<u8>,
    n_decoded: usize,
    pending: Option<Pending>,
    relations: HashMap<RelationId, Arc<Relation>>,
    meta_changed: Option<LogIndex>,
    round: Option<JoinHandle<Result<Answers, PgError>>>,
    next_round: Instant,
}

impl Drop for ChangeStream {
    fn drop(&mut self) {
        self.round.iter().for_each(JoinHandle::abort);
    }
}

impl ChangeStream {
    pub(super) fn new(
        store: Arc<CatalogStore>,
        slot: Record,
        position: Position,
        start: Lsn,
    ) -> ChangeStream {
        ChangeStream {
            store,
            slot,
            merged: position.restart_lsn(),
            sources: position.cursors.into_iter().map(|(id, it)| (id, Source::at(it))).collect(),
            n_retired_bytes: position.n_retired_bytes,
            start: start.max(position.confirmed),
            confirmed: position.confirmed,
            saved: position.confirmed,
            open: None,
            records: Vec::new(),
            n_decoded: 0,
            pending: None,
            relations: HashMap::new(),
            meta_changed: None,
            round: None,
            next_round: Instant::now(),
        }
    }

    /// Returns the LSN up to which all transactions have been returned whole.
    pub fn lsn(&self) -> Lsn {
        self.merged.max(self.saved)
    }

    /// Returns the next event that needs no request. After `None`, call `fill`.
    #[expect(clippy::should_implement_trait, reason = "`None` does not end the stream")]
    pub fn next(&mut self) -> Result<Option<Event>, PgError> {
        loop {
            let Some(open) = &mut self.open else {
                match self.begin()? {
                    Some(open) if open.is_sent => return Ok(Some(Event::Begin(open.transaction))),
                    Some(_) => continue,
                    None => return Ok(None),
                }
            };
            if !open.truncated.is_empty() {
                let relations = std::mem::take(&mut open.truncated);
                return Ok(Some(Event::Truncate { lsn: open.next_lsn, relations }));
            }
            let mut unread = &self.records[self.n_decoded..];
            if let Some(record) = changes::Record::take(&mut unread) {
                let (lsn, length) =
                    (open.next_lsn, self.records.len() - self.n_decoded - unread.len());
                self.n_decoded += length;
                open.next_lsn.0 += length as u64;
                let sent = open.relations.get(record.relation).ok_or_else(malformed)?;
                if let Some((relation, is_truncated)) = sent.clone() {
                    let change = record.decode(&relation)?;
                    return Ok(Some(Event::Row { lsn, relation, change, is_truncated }));
                }
                continue;
            }
            self.records.drain(..std::mem::take(&mut self.n_decoded));
            if open.n_missing > 0 {
                let source = self.sources.get_mut(&open.shard).ok_or_else(malformed)?;
                let Some(part) = source.take() else { return Ok(None) };
                let Body::Rows { records, .. } = part.body else { return Err(malformed()) };
                let n_missing = open.n_missing.checked_sub(records.len() as u64);
                open.n_missing = n_missing.ok_or_else(malformed)?;
                if open.is_sent {
                    self.records.extend_from_slice(&records);
                }
                continue;
            }
            if !self.records.is_empty() {
                return Err(malformed());
            }
            self.records.shrink_to(BUFFER_BYTES);
            let (transaction, is_sent) = (open.transaction, open.is_sent);
            (self.merged, self.open) = (transaction.end_lsn, None);
            self.note_passed();
            if is_sent {
                return Ok(Some(Event::Commit(transaction)));
            }
        }
    }

    fn note_passed(&mut self) {
        for (shard, source) in &mut self.sources {
            // A restart within a pending commit must see its start again.
            if *shard != ShardId::META || self.pending.is_none() {
                source.note_passed(self.merged);
            }
        }
    }

    /// Opens the next transaction of the merge, unless a shard may have an earlier one.
    fn begin(&mut self) -> Result<Option<&Open>, PgError> {
        self.note_passed();
        let first = self.sources.iter_mut().min_by_key(|(shard, it)| (it.lowest_stamp(), **shard));
        let Some((&shard, source)) = first else { return Ok(None) };
        let Some(&Part { stamp, n_bytes, ref body, .. }) = source.parts().front() else {
            return Ok(None);
        };
        let (first_lsn, end_lsn) = (Lsn(self.merged.0 + 1), Lsn(self.merged.0 + n_bytes));
        // 0 to 2 are reserved transaction IDs.
        let (commit_lsn, xid) = (Lsn(end_lsn.0 - 1), (end_lsn.0 as u32).max(3));
        let mut open = Open {
            shard,
            transaction: Transaction { first_lsn, commit_lsn, end_lsn, micros: stamp, xid },
            is_sent: false,
            truncated: Vec::new(),
            relations: Vec::new(),
            n_missing: 0,
            next_lsn: first_lsn,
        };
        let is_new = end_lsn > self.start;
        let is_own = |it: &Relation| is_new && it.published.database == self.slot.database;
        let own =
            |all: &[Relation]| all.iter().filter(|it| is_own(it)).cloned().map(Arc::new).collect();
        match body {
            Body::Rows { relations, .. } => {
                let sent = relations.iter().map(|it| {
                    let discarding = self.pending.as_ref().filter(|pending| pending.discards(it));
                    let is_sent = is_own(it) && discarding.is_none_or(|it| it.is_committed);
                    is_sent.then(|| (it.clone(), discarding.is_some()))
                });
                (open.relations, open.n_missing) = (sent.collect(), n_bytes);
            }
            Body::Catalog(CatalogEvent::Truncated(relations)) => open.truncated = own(relations),
            Body::Catalog(CatalogEvent::Pending { truncated, generations }) => {
                let is_committed = match source.parts().get(1).map(|it| &it.body) {
                    Some(Body::Catalog(CatalogEvent::Resolved { is_committed })) => *is_committed,
                    // A recovery of the meta shard has lost the outcome.
                    Some(_) => return Err(lost(&self.slot.name)),
                    None => return Ok(None),
                };
                let only = generations
                    .iter()
                    .map(|it| (it.table, if is_committed { Some(it.new) } else { it.old }));
                self.pending = Some(Pending { is_committed, generations: only.collect() });
                open.truncated = own(if is_committed { truncated } else { &[] });
            }
            Body::Catalog(CatalogEvent::Resolved { .. }) => self.pending = None,
        }
        if open.n_missing == 0 {
            source.take();
        }
        open.is_sent = !open.truncated.is_empty() || open.relations.iter().any(Option::is_some);
        Ok(Some(self.open.insert(open)))
    }

    /// Reads more changes, and waits up to `wait` for some. It is cancel safe. A shard without a
    /// leader pauses the stream, and is no error.
    pub async fn fill(&mut self, wait: Duration) -> Result<(), PgError> {
        let round = match self.round.take() {
            Some(round) => round,
            None => tokio::spawn(self.plan_round(wait.min(POLL_MAX)).run(self.store.clone())),
        };
        let Ok(answers) = timeout(wait + POLL_MAX, self.round.insert(round)).await else {
            return Ok(());
        };
        self.round = None;
        let failed = |error| PgError::internal(format!("could not read row changes: {error}"));
        let Answers { changes, members, has_failed } = answers.map_err(failed)??;
        for (shard, changes) in changes {
            match changes {
                RowChanges::Found(found) => self.add(shard, found)?,
                RowChanges::PositionLost | RowChanges::HoldInvalid => {
                    let invalidation = LogChange::Invalidate(self.slot.hold.clone());
                    self.store.meta().change_log(invalidation).await?;
                    return Err(lost(&self.slot.name));
                }
            }
        }
        if let Some((index, members)) = members {
            self.meta_changed = Some(index);
            // A shard is removed only after the slot has confirmed all its changes.
            let removed = self.sources.extract_if(.., |shard, _| !members.contains(shard));
            self.n_retired_bytes += removed.map(|(_, it)| it.confirmed.n_bytes).sum::<u64>();
            members.into_iter().for_each(|shard| _ = self.sources.entry(shard).or_default());
        }
        if has_failed {
            (self.meta_changed, self.next_round) = (None, Instant::now() + FAILURE_PAUSE);
        } else if self.sources.values().any(|it| it.has_more) {
            self.next_round = Instant::now();
        }
        Ok(())
    }

    fn plan_round(&mut self, wait: Duration) -> Round {
        let pass = self.sources.values().filter_map(|it| Some(it.parts().back()?.stamp)).max();
        let is_idle = pass.is_none() && self.sources.values().all(|it| !it.has_more);
        let start = self.next_round.max(Instant::now());
        // The round after a poll only fetches the heartbeats that the new changes need.
        self.next_round = if is_idle && !wait.is_zero() { start } else { start + ROUND_INTERVAL };
        let wait = if is_idle { wait } else { Duration::ZERO };
        let asked = self.sources.iter().filter(|(_, it)| it.has_room()).map(|(shard, it)| {
            (
                *shard,
                RowChangesRequest { hold: self.slot.hold.clone(), after: it.cursor, pass, wait },
            )
        });
        Round { start, requests: asked.collect(), meta_changed: self.meta_changed }
    }

    fn add(&mut self, shard: ShardId, found: Pieces) -> Result<(), PgError> {
        if self.relations.len() >= RELATIONS_MAX {
            self.relations.clear();
        }
        for (id, stored) in found.relations {
            if let Entry::Vacant(place) = self.relations.entry(id) {
                place.insert(Arc::new(meta_keys::decode(&stored)?));
            }
        }
        let part = |Piece { stamp, start, end, relations, records }| {
            let body = if shard == ShardId::META {
                Body::Catalog(meta_keys::decode(&records)?)
            } else {
                let relations = relations.iter().map(|id| self.relations.get(id).cloned());
                Body::Rows {
                    relations: relations.collect::<Option<_>>().ok_or_else(malformed)?,
                    records,
                }
            };
            Ok(Part { stamp, n_bytes: end - start, body, next: None })
        };
        let parts = found.pieces.into_iter().map(part).collect::<Result<_, PgError>>()?;
        self.sources.entry(shard).or_default().add(parts, found.next, found.has_more);
        Ok(())
    }

    /// Notes that the client has durably processed all changes up to `lsn`.
    pub fn confirm(&mut self, lsn: Lsn) {
        self.confirmed = self.confirmed.max(lsn.min(self.lsn().max(self.start)));
    }

    /// Stores the confirmed position, and lets the shards purge their logs up to it.
    pub async fn save(&mut self) -> Result<(), PgError> {
        if self.open.is_none() {
            self.note_passed();
        }
        self.sources.values_mut().for_each(|it| it.confirm(self.confirmed));
        let has_advanced = |it: &Source| is_worth_saving(&it.saved, &it.confirmed);
        if self.confirmed == self.saved && !self.sources.values().any(has_advanced) {
            return Ok(());
        }
        let cursors = self.sources.iter().map(|(shard, it)| (*shard, it.confirmed)).collect();
        let position =
            Position { confirmed: self.confirmed, n_retired_bytes: self.n_retired_bytes, cursors };
        self.slot.save(&self.store, &position).await?;
        self.saved = position.confirmed;
        let (store, mut advances) = (&self.store, Vec::new());
        for (shard, source) in &mut self.sources {
            source.saved = source.confirmed;
            let (name, bytes_max) = (self.slot.hold.clone(), self.slot.bytes_max);
            let hold = LogHold { name, after: source.saved.held, bytes_max, ..LogHold::default() };
            if let Ok(client) = store.shard(*shard)
                && is_worth_saving(&source.held, &source.saved)
            {
                // After a failure, the shard only retains more log until the next time.
                advances.push(async move {
                    let advance = client.change_log(LogChange::Advance(hold));
                    if matches!(timeout(ANSWER_WAIT, advance).await, Ok(Ok(_))) {
                        source.held = source.saved;
                    }
                });
            }
        }
        join_all(advances).await;
        Ok(())
    }
}

fn malformed() -> PgError {
    PgError::new(SqlState::DATA_CORRUPTED, "could not decode the row changes of a transaction")
}
