//! Stores moves in the meta shard: `[0x03][kind u8][id u32 BE]` → CBOR. Format:
//! docs/format/moves.md.
//!
//! Each move has one record, which the coordinator writes with compare-and-swap. User requests
//! (abort, retry) are separate entries, so they never conflict with that write. The order of steps
//! is in `machine`.

use bytes::Bytes;
use cortex_catalog::placement::SlotRun;
use cortex_shard_api::{
    Oid, ShardError, ShardId, StorageId,
    client::{MetaWrite, ShardClient},
    ids::MoveId,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

/// Key prefix of all entries.
const PREFIX: u8 = 3;

/// Version of this format. Other versions are rejected.
const FORMAT: u16 = 1;

const HEAD: u8 = 0;
const RECORD: u8 = 1;
const REQUEST: u8 = 2;

/// Limit on retries when another gateway allocates the same move ID.
const TRIES_MAX: usize = 100;

/// Number of ended moves that are kept for display.
const ENDED_MAX: usize = 200;

/// The data that a move transfers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Subject {
    /// Slots of a co-location group, in all its tables.
    Slots { group: Oid, runs: Vec<SlotRun> },
    /// Keys in `[start, end)` of a range table.
    Range { table: Oid, start: Option<Vec<u8>>, end: Option<Vec<u8>> },
    /// The home tables, primary copies of reference tables and sequences of schemas, and the home
    /// shard for new ones.
    Schemas { schemas: Vec<Oid> },
}

/// The phase of a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// Nothing has been done.
    Planned,
    /// Tables changed during the attempt. Its rows are deleted from the target, and the move
    /// restarts.
    Clearing,
    /// Pages of a snapshot go to the target.
    Copying,
    /// The target follows the source's log.
    Following,
    /// Writers are blocked, and shards reject the old map or are about to.
    Cutover,
    /// The new map is in force; the source's rows are deleted.
    Cleaning,
    Done,
    /// The copied rows are deleted from the target.
    Aborting,
    Aborted,
}

impl Phase {
    pub fn name(self) -> &'static str {
        match self {
            Phase::Planned => "planned",
            Phase::Clearing => "clearing",
            Phase::Copying => "copying",
            Phase::Following => "following",
            Phase::Cutover => "cutover",
            Phase::Cleaning => "cleaning",
            Phase::Done => "done",
            Phase::Aborting => "aborting",
            Phase::Aborted => "aborted",
        }
    }

    pub fn has_ended(self) -> bool {
        matches!(self, Phase::Done | Phase::Aborted)
    }
}

/// One move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub id: MoveId,
    /// The ID that shards know the move by. Each attempt has a new one.
    pub attempt: MoveId,
    pub subject: Subject,
    pub from: ShardId,
    pub to: ShardId,
    /// The user's request or the planner's reason.
    pub reason: String,
    pub phase: Phase,
    /// The tables of this attempt with their versions. The target's rows match them, and the target
    /// is empty until they are set.
    pub copied: Vec<(Oid, u32)>,
    /// Storage IDs of reference tables: the ID on the source, and the new ID on the target and
    /// later on all shards. Copies of the old storages keep following the source and cannot affect
    /// the new ones.
    #[serde(default)]
    pub storages: Vec<(StorageId, StorageId)>,
    /// Fences that shards may have and that no published map has passed: (placement, epoch). Until
    /// a map does, those shards reject all requests for the placement.
    pub fenced: Vec<(Oid, u64)>,
    /// The error that stopped the move. It then waits for `retry` or `abort`.
    pub failed: Option<String>,
    /// The last transient error, which is being retried.
    pub trouble: Option<String>,
    pub rows: u64,
    pub bytes: u64,
    /// The estimated size on the source at the start.
    pub bytes_total: u64,
    /// Log of the source that is not applied yet, as of the last round.
    pub behind_bytes: u64,
    /// How long writers waited in the cutover.
    pub stall_micros: Option<u64>,
    /// Microseconds since 1970-01-01 UTC, or 0 if not set yet.
    pub created_micros: i64,
    pub began_micros: i64,
    pub ended_micros: i64,
    /// True if `rebalance_start` created the move. `rebalance_stop` cancels it if it has not begun.
    pub is_of_plan: bool,
}

impl Record {
    pub fn new(subject: Subject, from: ShardId, to: ShardId, reason: String) -> Record {
        Record {
            id: MoveId(0),
            attempt: MoveId(0),
            subject,
            from,
            to,
            reason,
            phase: Phase::Planned,
            copied: Vec::new(),
            storages: Vec::new(),
            fenced: Vec::new(),
            failed: None,
            trouble: None,
            rows: 0,
            bytes: 0,
            bytes_total: 0,
            behind_bytes: 0,
            stall_micros: None,
            created_micros: 0,
            began_micros: 0,
            ended_micros: 0,
            is_of_plan: false,
        }
    }

    /// Returns true if the move still needs action by the coordinator or a user.
    pub fn is_open(&self) -> bool {
        !self.phase.has_ended()
    }

    /// Returns true if the move's subject overlaps `other`.
    pub fn overlaps(&self, other: &Subject) -> bool {
        match (&self.subject, other) {
            (Subject::Slots { group, runs }, Subject::Slots { group: of, runs: others }) => {
                let meet = |a: &SlotRun, b: &SlotRun| a.0 <= b.1 && b.0 <= a.1;
                group == of && runs.iter().any(|run| others.iter().any(|it| meet(run, it)))
            }
            (
                Subject::Range { table, start, end },
                Subject::Range { table: of, start: from, end: to },
            ) => {
                let begins_below =
                    |start: &Option<Vec<u8>>, end: &Option<Vec<u8>>| match (start, end) {
                        (Some(start), Some(end)) => start < end,
                        (None, _) | (_, None) => true,
                    };
                table == of && begins_below(start, to) && begins_below(from, end)
            }
            (Subject::Schemas { schemas }, Subject::Schemas { schemas: others }) => {
                schemas.iter().any(|schema| others.contains(schema))
            }
            _ => false,
        }
    }

    fn key(id: MoveId) -> Vec<u8> {
        key(RECORD, id)
    }

    /// Returns an unconditional write of the record, for a batch that has another guard.
    pub fn write(&self) -> Result<MetaWrite, ShardError> {
        Ok(MetaWrite { key: Record::key(self.id), value: Some(encode(self)?) })
    }
}

/// A user's request for a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveRequest {
    Abort,
    Retry,
}

#[doc(hidden)]
pub use crate::deprecated::Wish;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Head {
    format: u16,
    next: u32,
}

fn key(kind: u8, id: MoveId) -> Vec<u8> {
    [&[PREFIX, kind][..], &id.0.to_be_bytes()].concat()
}

fn head_key() -> Vec<u8> {
    vec![PREFIX, HEAD]
}

/// The records of the meta shard.
#[derive(Clone, Debug)]
pub struct Records(pub std::sync::Arc<dyn ShardClient>);

impl Records {
    /// Returns all moves in ID order.
    pub async fn all(&self) -> Result<Vec<Record>, ShardError> {
        let entries = self.0.meta_scan(&[PREFIX, RECORD]).await?;
        entries.iter().map(|(_, value)| decode(value)).collect()
    }

    pub async fn get(&self, id: MoveId) -> Result<Option<Record>, ShardError> {
        let entries = self.0.meta_scan(&Record::key(id)).await?;
        entries.first().map(|(_, value)| decode(value)).transpose()
    }

    /// Skips `count` move IDs, which a lost leader of the meta shard may have allocated.
    pub async fn skip_numbers(&self, count: u32) -> Result<(), ShardError> {
        let old = self.0.meta_scan(&head_key()).await?.first().map(|(_, old)| old.clone());
        let next = old.as_deref().map(decode::<Head>).transpose()?.map_or(1, |head| head.next);
        let head = Head { next: next + count, format: FORMAT };
        let write = MetaWrite { key: head_key(), value: Some(encode(&head)?) };
        self.0.meta_write((head_key(), old.map(|old| old.to_vec())), vec![write]).await.map(drop)
    }

    /// Allocates a move ID.
    pub async fn number(&self) -> Result<MoveId, ShardError> {
        for _ in 0..TRIES_MAX {
            let stored = self.0.meta_scan(&head_key()).await?;
            let old = stored.first().map(|(_, old)| old.to_vec());
            let head = old.as_deref().map_or(Ok(Head { format: FORMAT, next: 1 }), decode)?;
            let next = Head { next: head.next + 1, format: head.format };
            let write = MetaWrite { key: head_key(), value: Some(encode(&next)?) };
            match self.0.meta_write((head_key(), old), vec![write]).await {
                Ok(_) => return Ok(MoveId(head.next)),
                Err(ShardError::MetaConflict) => {}
                Err(error) => return Err(error),
            }
        }
        Err(ShardError::MetaConflict)
    }

    /// Assigns IDs to new moves and writes them atomically. `check` receives the existing moves.
    pub async fn add<E: From<ShardError>>(
        &self,
        mut new: Vec<Record>,
        check: impl Fn(&[Record]) -> Result<(), E>,
    ) -> Result<Vec<Record>, E> {
        for _ in 0..TRIES_MAX {
            let stored = self.0.meta_scan(&head_key()).await?;
            let old = stored.first().map(|(_, value)| value.to_vec());
            let head = match &old {
                Some(bytes) => decode::<Head>(bytes)?,
                None => Head { format: FORMAT, next: 1 },
            };
            if head.format != FORMAT {
                return Err(corrupt(&format!(
                    "format {}; this program reads format {FORMAT}",
                    head.format
                ))
                .into());
            }
            let existing = self.all().await?;
            check(&existing)?;
            let mut next = head.next;
            let mut writes = Vec::new();
            for record in &mut new {
                record.id = MoveId(next);
                record.attempt = record.id;
                next += 1;
                writes.push(record.write()?);
            }
            let ended: Vec<&Record> = existing.iter().filter(|it| !it.is_open()).collect();
            let surplus = ended.len().saturating_sub(ENDED_MAX);
            for record in ended.into_iter().take(surplus) {
                writes.push(MetaWrite { key: Record::key(record.id), value: None });
            }
            let head = Head { next, ..head };
            writes.push(MetaWrite { key: head_key(), value: Some(encode(&head)?) });
            match self.0.meta_write((head_key(), old), writes).await {
                Ok(_) => return Ok(new),
                Err(ShardError::MetaConflict) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(ShardError::MetaConflict.into())
    }

    /// Replaces a record; `ShardError::MetaConflict` if it is not `old` any more.
    pub async fn replace(&self, old: &Record, new: &Record) -> Result<(), ShardError> {
        let guard = (Record::key(old.id), Some(encode(old)?));
        self.0.meta_write(guard, vec![new.write()?]).await.map(drop)
    }

    /// Stores a user request for the coordinator.
    pub async fn wish(&self, id: MoveId, wish: MoveRequest) -> Result<(), ShardError> {
        let key = key(REQUEST, id);
        for _ in 0..TRIES_MAX {
            let old = self.0.meta_scan(&key).await?;
            let old = old.first().map(|(_, value)| value.to_vec());
            let write = MetaWrite { key: key.clone(), value: Some(encode(&wish)?) };
            match self.0.meta_write((key.clone(), old), vec![write]).await {
                Ok(_) => return Ok(()),
                Err(ShardError::MetaConflict) => {}
                Err(error) => return Err(error),
            }
        }
        Err(ShardError::MetaConflict)
    }

    /// Removes and returns the user request for a move, if there is one.
    pub async fn take_wish(&self, id: MoveId) -> Result<Option<MoveRequest>, ShardError> {
        let key = key(REQUEST, id);
        let found = self.0.meta_scan(&key).await?;
        let Some((_, value)) = found.first() else { return Ok(None) };
        let write = MetaWrite { key: key.clone(), value: None };
        match self.0.meta_write((key, Some(value.to_vec())), vec![write]).await {
            Ok(_) => decode(value).map(Some),
            // The request has just changed; the next call finds it.
            Err(ShardError::MetaConflict) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the moves that have a pending user request.
    pub async fn wishes(&self) -> Result<Vec<MoveId>, ShardError> {
        let entries = self.0.meta_scan(&[PREFIX, REQUEST]).await?;
        let id = |key: &Bytes| key.last_chunk::<4>().map(|id| MoveId(u32::from_be_bytes(*id)));
        Ok(entries.iter().filter_map(|(key, _)| id(key)).collect())
    }
}

#[inline(never)] // Shares the instances with the crates that poll the callers.
fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, ShardError> {
    let mut bytes = Vec::new();
    ciborium::into_writer(value, &mut bytes).map_err(|error| ShardError::Internal {
        shard: ShardId::META,
        what: format!("could not encode a shard move record: {error}"),
    })?;
    Ok(bytes)
}

#[inline(never)] // Shares the instances with the crates that poll the callers.
fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ShardError> {
    ciborium::from_reader(bytes).map_err(|error| corrupt(&error.to_string()))
}

fn corrupt(what: &str) -> ShardError {
    let what = format!("could not read the shard move records: {what}");
    ShardError::Corrupt { shard: ShardId::META, what }
}
