//! The numbered manifests of a continuous backup. Creating one commits the objects that it names.

use std::{collections::BTreeMap, ops::RangeInclusive};

use anyhow::{Context, Result, anyhow, ensure};
use chrono::DateTime;
use cortex_shard_api::{
    LogIndex, ShardId, copies::CopyCursor, hybrid_clock::Stamp, log_holds::RestorePoint,
};
use futures::{Stream, StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use super::{
    piece::{MISMATCH, MISSING, Piece},
    store::Store,
};

/// The folders of the manifests, the logs and the full backups.
pub const INCREMENTS: &str = "increments";
pub const LOGS: &str = "logs";
pub const BASES: &str = "full";

/// Has the number of the newest increment, so that the loss of that increment is noticed.
const LATEST: &str = "cortexdb.latest";

const MAGIC: &[u8; 8] = b"CXINCR01";

/// The manifests that a reader fetches at once.
const READS_AHEAD: usize = 32;

/// The context of the error of a missing or damaged manifest, as opposed to a failed request.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Unusable(String);

/// One step of a continuous backup, and the state of the whole backup after it.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Increment {
    pub number: u64,
    /// Distinguishes the increments of concurrent writers.
    pub nonce: u64,
    /// By the writer's clock, in microseconds since 1970.
    pub written_at: i64,
    /// True if the writer is taking a full backup, which another writer would abort.
    pub is_copying: bool,
    pub cluster: String,
    /// The log hold. The increments with the same hold have no gap.
    pub hold: String,
    pub log_bytes_max: u64,
    /// All entries up to this stamp are saved.
    pub until: Stamp,
    /// The ends of the saved logs. It is empty in the first increment of a hold.
    pub ends: BTreeMap<ShardId, CopyCursor>,
    /// The retained full backups, oldest first.
    pub bases: Vec<Base>,
    /// The last earlier increment with restore points, or 0.
    pub previous_points: u64,
    pub points: Vec<RestorePoint>,
    pub segments: Vec<Segment>,
}

/// A full backup, and the moments that a restore from it can reach.
#[derive(Clone, Serialize, Deserialize)]
pub struct Base {
    pub folder: String,
    pub hold: String,
    /// Like `from`, but not ahead of the writer's clock.
    pub taken_at: i64,
    pub from: Stamp,
    pub until: Stamp,
    /// The first and the last increment that such restores read.
    pub first: u64,
    pub last: u64,
}

/// Consecutive log entries of one shard.
#[derive(Clone, Serialize, Deserialize)]
pub struct Segment {
    pub shard: ShardId,
    pub first: LogIndex,
    pub piece: Piece,
}

/// Returns the start of the names of an increment's objects in a folder.
pub fn name_in(folder: &str, number: u64) -> String {
    format!("{folder}/{number:012}")
}

/// Returns the number in a name that begins with `name_in`.
pub fn number_of(name: &str) -> Option<u64> {
    name.split_once('/')?.1.get(..12)?.parse().ok()
}

/// Formats a stamp as `--to` reads it.
pub fn time_of(stamp: Stamp) -> String {
    let time = DateTime::from_timestamp_micros(stamp).unwrap_or_default();
    time.format("%Y-%m-%d %H:%M:%S%.6f+00").to_string()
}

impl Increment {
    /// Returns `None` if the location has no continuous backup.
    pub async fn last_number(store: &Store) -> Result<Option<u64>> {
        let latest = store.get(LATEST, None).await?;
        let mut last = latest.and_then(|it| str::from_utf8(&it).ok()?.trim().parse().ok());
        let after = last.map(|it| name_in(INCREMENTS, it)).unwrap_or_default();
        let mut later = std::pin::pin!(store.list(INCREMENTS, &after)?);
        while let Some(name) = later.try_next().await? {
            last = last.max(number_of(&name).filter(|it| name == name_in(INCREMENTS, *it)));
        }
        Ok(last)
    }

    pub async fn read(store: &Store, number: u64) -> Result<Increment> {
        let name = name_in(INCREMENTS, number);
        let bytes = store.get(&name, None).await?.context(MISSING);
        bytes
            .and_then(|it| Increment::decode(&it, number))
            .with_context(|| Unusable(format!("{store}/{name}")))
    }

    pub fn read_all(
        store: &Store,
        numbers: RangeInclusive<u64>,
    ) -> impl Stream<Item = Result<Increment>> {
        stream::iter(numbers).map(|number| Increment::read(store, number)).buffered(READS_AHEAD)
    }

    fn decode(bytes: &[u8], number: u64) -> Result<Increment> {
        let whole =
            bytes.split_last_chunk().filter(|(body, sum)| xxh3_128(body).to_be_bytes() == **sum);
        let body = whole.context(MISMATCH)?.0.strip_prefix(MAGIC);
        let body =
            body.context("the file has a later format: use the release that created the backup")?;
        let increment: Increment =
            ciborium::from_reader(body).map_err(|error| anyhow!("{error}"))?;
        ensure!(increment.number == number, "the file is a copy of increment {}", increment.number);
        Ok(increment)
    }

    /// Fails if another writer has used the number.
    pub async fn write(&self, store: &Store) -> Result<()> {
        let mut bytes = MAGIC.to_vec();
        ciborium::into_writer(self, &mut bytes)?;
        bytes.extend(xxh3_128(&bytes).to_be_bytes());
        store.create(&name_in(INCREMENTS, self.number), bytes.into()).await?;
        store.replace(LATEST, format!("{}\n", self.number).into()).await
    }

    /// Returns the next increment, still without changes.
    pub fn successor(&self) -> Increment {
        Increment {
            number: self.number + 1,
            nonce: rand::random(),
            previous_points: if self.points.is_empty() {
                self.previous_points
            } else {
                self.number
            },
            points: Vec::new(),
            segments: Vec::new(),
            ..self.clone()
        }
    }

    /// Returns a start of names that no other writer uses.
    pub fn prefix_in(&self, folder: &str) -> String {
        format!("{}-{:016x}", name_in(folder, self.number), self.nonce)
    }

    pub fn restorable_until(&self) -> Option<Stamp> {
        self.bases.last().map(|it| it.until)
    }

    pub fn first_retained(&self) -> u64 {
        self.bases.iter().map(|it| it.first).min().unwrap_or(1)
    }

    /// Returns the full backups from which a restore reaches a stamp.
    pub fn bases_for(&self, stamp: Stamp) -> impl Iterator<Item = &Base> {
        self.bases.iter().filter(move |it| (it.from..=it.until).contains(&stamp))
    }

    /// Describes each span of restorable time.
    pub fn spans(&self) -> Vec<String> {
        let spans = self.bases.chunk_by(|one, next| one.hold == next.hold);
        spans
            .map(|it| format!("from {} to {}", time_of(it[0].from), time_of(it[0].until)))
            .collect()
    }

    /// Returns the restore points that a restore can reach, oldest first.
    pub async fn restore_points(&self, store: &Store) -> Result<Vec<RestorePoint>> {
        let (mut points, mut previous) = (self.points.clone(), self.previous_points);
        while previous >= self.first_retained() {
            let increment = Increment::read(store, previous).await?;
            points.extend(increment.points);
            previous = increment.previous_points;
        }
        points.retain(|it| self.bases_for(it.stamp).next().is_some());
        points.sort_by_key(|it| it.stamp);
        Ok(points)
    }
}
