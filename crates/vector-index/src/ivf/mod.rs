//! An inverted-file index on disk, for the l2, inner product and cosine distances of dense vectors.
//! Format: docs/format/vector-lists.md.
//!
//! ```text
//!  key ──versions──► slot ──► record, 16 bits per value     segment, in slot order
//!                      ▲
//!  centroid ──► list: entries, 1 bit per value              segment, one extent for each list
//! ```
//!
//! A new vector is searchable as soon as it has a record. `Ivf::maintain` later puts it into two
//! lists. One thread appends, one maintains, and any number search. After a failed change the index
//! must be discarded.

mod block;
mod centroids;
mod lists;
mod record;
mod scan;
mod search;
mod segment;
mod shared;
mod train;
mod versions;
mod writer;

use std::{
    io::{Read, Write},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use self::{
    lists::Lists,
    record::{Record, Space},
    segment::{CHECKSUM_BYTES, Segment},
    shared::Sharing,
    versions::{NONE, Versions},
    writer::{Members, Writer},
};
pub use self::{
    search::Search,
    segment::{Cache, Store},
    shared::CentroidSet,
};
use crate::{Counts, Error, Metric, Result, Vector};

/// The start of a snapshot. The last byte is the format version.
pub const MAGIC: &[u8; 8] = b"CXVECIV3";

/// Records that are written together. Every search compares those of an incomplete chunk.
const CHUNK_SLOTS: usize = 16;

/// A smaller index has no lists, so one on an empty table needs no training.
const TRAINED_SLOTS_MIN: usize = 2_048;

#[derive(Default, Serialize, Deserialize)]
struct State {
    versions: Versions,
    /// The slots whose records are in the segment, a multiple of `CHUNK_SLOTS`.
    n_stored: usize,
    /// The records of the other slots.
    recent: Vec<Bytes>,
}

/// The dimensions and the metric, both segments, and everything that is in memory.
type Snapshot = ((usize, u8), [(u64, u64); 2], State, Lists, Members);

pub struct Ivf {
    space: Space,
    store: Arc<dyn Store>,
    state: RwLock<State>,
    records: Arc<Segment>,
    published: RwLock<(Arc<Lists>, Arc<Segment>)>,
    members: Mutex<Members>,
    /// Lists with new centroids, until they have all vectors. Locked after `members`.
    successor: Mutex<Option<(Members, Lists, Arc<Segment>)>>,
    sharing: Mutex<Sharing>,
    has_work: AtomicBool,
}

fn short_key(key: u64) -> Result<u32> {
    u32::try_from(key).ok().filter(|it| *it != NONE).ok_or(Error::Full { slots: NONE as usize })
}

impl Ivf {
    pub fn new(dim: usize, metric: Metric, store: Arc<dyn Store>) -> Ivf {
        let [records, lists] = [(); 2].map(|()| Segment::new(&*store, store.new_segment()));
        let (state, members, successor, sharing, has_work) = Default::default();
        Ivf {
            space: Space { dim, metric },
            store,
            state,
            records,
            published: RwLock::new((Arc::default(), lists)),
            members,
            successor,
            sharing,
            has_work,
        }
    }

    pub fn open(
        dim: usize,
        metric: Metric,
        store: Arc<dyn Store>,
        from: &mut dyn Read,
    ) -> Result<Ivf> {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes)?;
        let parts = bytes.strip_prefix(MAGIC).and_then(|it| it.split_last_chunk());
        let body = parts.filter(|(body, checksum)| xxh3_64(body).to_le_bytes() == **checksum);
        let decoded = body.and_then(|it| postcard::from_bytes::<Snapshot>(it.0).ok());
        let (space, [records, segment], mut state, lists, members) =
            decoded.ok_or(Error::Damaged { what: "wrong checksum or format" })?;
        if space != (dim, metric as u8) {
            return Err(Error::Foreign { what: "dimensions or metric" });
        }
        state.versions.count_aligned();
        Ok(Ivf {
            space: Space { dim, metric },
            state: RwLock::new(state),
            records: Segment::open(&*store, records)?,
            published: RwLock::new((Arc::new(lists), Segment::open(&*store, segment)?)),
            members: Mutex::new(members),
            successor: Mutex::default(),
            sharing: Mutex::default(),
            has_work: AtomicBool::new(true),
            store,
        })
    }

    /// Syncs the segments and writes everything else. No change may run meanwhile. From now on, the
    /// caller deletes the files of `segments`.
    pub fn snapshot(&self, to: &mut dyn Write) -> Result<()> {
        let (lists, segment) = self.published.read().clone();
        let (space, segments) =
            ((self.space.dim, self.space.metric as u8), [self.records.save()?, segment.save()?]);
        let body = postcard::to_vec(&(
            space,
            segments,
            &*self.state.read(),
            &*lists,
            &*self.members.lock(),
        ));
        let body = body.map_err(std::io::Error::other)?;
        Ok([MAGIC, &body[..], &xxh3_64(&body).to_le_bytes()]
            .iter()
            .try_for_each(|it| to.write_all(it))?)
    }

    /// Returns the numbers of the segments in use.
    pub fn segments(&self) -> Vec<u64> {
        let next = self.successor.lock().as_ref().map(|it| it.2.number);
        [self.records.number, self.published.read().1.number].into_iter().chain(next).collect()
    }

    /// Adds a new key, visible from log index `at` on. Keys must be dense. If `previous` has the
    /// same vector, it ends and the key takes its place.
    pub fn append(
        &self,
        key: u64,
        at: u64,
        vector: Vector<'_>,
        previous: Option<u64>,
    ) -> Result<()> {
        let key = short_key(key)?;
        let record = Bytes::from(self.space.encode(vector)?);
        let slot = previous.and_then(|it| self.state.read().versions.slot_of(it));
        let is_same = slot.map(|it| self.record(it)).transpose()?.is_some_and(|it| it == record);
        let mut state = self.state.write();
        if state.versions.add(key, at, previous.filter(|_| is_same)) {
            state.recent.push(record);
        }
        if state.recent.len() == CHUNK_SLOTS {
            let chunk = state.recent.concat();
            drop(state);
            self.records.append(&chunk, self.space.record_bytes())?;
            let mut state = self.state.write();
            state.recent.clear();
            state.n_stored += CHUNK_SLOTS;
            self.has_work.store(true, Relaxed);
        }
        Ok(())
    }

    /// Records a hash of the values from which the caller computed a key's vector.
    pub fn set_source(&self, key: u64, source: u64) {
        self.state.write().versions.set_source(key, source);
    }

    /// Returns that hash, unless the key's vector was collected or passed on.
    pub fn source_of(&self, key: u64) -> Option<u64> {
        self.state.read().versions.source_of(key)
    }

    /// Like `append` with the vector of `previous`, which must have a source.
    pub fn repeat(&self, key: u64, at: u64, previous: u64) -> Result<()> {
        let versions = &mut self.state.write().versions;
        versions.source_of(previous).ok_or(Error::Damaged { what: "a repeated vector is gone" })?;
        versions.add(short_key(key)?, at, Some(previous));
        Ok(())
    }

    /// Puts the newest records into the cache, if `key` has just completed their chunk.
    pub fn cache_chunk_of(&self, key: u64) -> Result<()> {
        let (n_stored, slot) = (self.n_stored(), self.state.read().versions.slot_of(key));
        if slot.is_some_and(|it| it as usize + 1 == n_stored) {
            let offset = self.offset_of(n_stored - CHUNK_SLOTS);
            self.records.cache_each(offset, self.space.record_bytes(), CHUNK_SLOTS)?;
        }
        Ok(())
    }

    pub fn remove(&self, key: u64, at: u64) {
        self.state.write().versions.end(key, at);
    }

    /// Frees the vectors that ended at or before `oldest`, and returns their number. Their records
    /// stay in the segment.
    pub fn collect(&self, oldest: u64) -> usize {
        let mut members = self.members.lock();
        let freed = self.state.write().versions.collect(oldest);
        for members in self.successor.lock().iter_mut().map(|it| &mut it.0).chain([&mut *members]) {
            freed.iter().for_each(|slot| members.remove(*slot));
        }
        self.has_work.fetch_or(!freed.is_empty(), Relaxed);
        freed.len()
    }

    /// True if `maintain` should be called.
    pub fn has_work(&self) -> bool {
        self.has_work.load(Relaxed)
    }

    /// Does one step of work on the lists. The table's rows are spread over `n_shards` indexes.
    pub fn maintain(&self, n_shards: usize, is_stopping: &(dyn Fn() -> bool + Sync)) -> Result<()> {
        let members = &mut *self.members.lock();
        self.has_work.store(false, Relaxed);
        self.consider_offer(members, n_shards)?;
        let (lists, segment) = self.published.read().clone();
        let mut writer = Writer { index: self, members, lists: Lists::clone(&lists), segment };
        let has_worked = writer.step(n_shards, is_stopping)?;
        *self.published.write() = (Arc::new(writer.lists), writer.segment);
        let mut successor = self.successor.lock();
        if successor.is_none() && !has_worked && members.is_outdated(self.counts().n_open) {
            *successor = Some((
                Members::default(),
                Lists::default(),
                Segment::new(&*self.store, self.store.new_segment()),
            ));
        }
        self.has_work.fetch_or(has_worked || successor.is_some(), Relaxed);
        if let Some((mut next, lists, segment)) = successor.take() {
            let mut writer = Writer { index: self, members: &mut next, lists, segment };
            writer.step(n_shards, is_stopping)?;
            let Writer { lists, segment, .. } = writer;
            if lists.n_listed < self.n_listed() {
                *successor = Some((next, lists, segment));
            } else {
                (*members, *self.published.write()) = (next, (Arc::new(lists), segment));
            }
        }
        Ok(())
    }

    /// Starts lists for offered centroids that fit. Searches keep any older lists meanwhile.
    fn consider_offer(&self, current: &mut Members, n_shards: usize) -> Result<()> {
        let Some(set) = self.sharing.lock().offered.take() else { return Ok(()) };
        let (mut members, lists) = Default::default();
        let segment = Segment::new(&*self.store, self.store.new_segment());
        let mut writer = Writer { index: self, members: &mut members, lists, segment };
        if writer.adopt(set, n_shards)? {
            let Writer { lists, segment, .. } = writer;
            *self.successor.lock() = if self.n_listed() == 0 {
                (*current, *self.published.write()) = (members, (Arc::new(lists), segment));
                None
            } else {
                Some((members, lists, segment))
            };
        }
        Ok(())
    }

    /// Returns the number of vectors that wait for `maintain`.
    pub fn n_unlisted(&self) -> usize {
        let n_listed = self.n_listed();
        Some(self.n_stored()).filter(|it| *it >= TRAINED_SLOTS_MIN).map_or(0, |it| it - n_listed)
    }

    pub fn n_listed(&self) -> usize {
        self.published.read().0.n_listed
    }

    pub fn n_lists(&self) -> usize {
        let centroids = self.published.read().0.centroids.clone();
        (0..centroids.len()).filter(|it| centroids.has(*it)).count()
    }

    pub fn counts(&self) -> Counts {
        self.state.read().versions.counts()
    }

    /// Excludes the cache.
    pub fn memory_bytes(&self) -> usize {
        let lists = self.published.read().0.clone();
        let listed = lists.memory_bytes() + lists.n_listed * size_of::<[u32; 2]>();
        let state = self.state.read();
        listed + state.versions.memory_bytes() + state.recent.len() * self.space.record_bytes()
    }

    pub fn disk_bytes(&self) -> u64 {
        self.records.len() + self.published.read().1.len()
    }

    fn n_stored(&self) -> usize {
        self.state.read().n_stored
    }

    fn offset_of(&self, slot: usize) -> u64 {
        slot as u64 * (self.space.record_bytes() + CHECKSUM_BYTES) as u64
    }

    fn read_record(&self, slot: u32, is_cached: bool) -> Result<Bytes> {
        let (state, size) = (self.state.read(), self.space.record_bytes());
        if let Some(at) = (slot as usize).checked_sub(state.n_stored) {
            return Ok(state.recent[at].clone());
        }
        drop(state);
        let read = if is_cached { Segment::read_cached } else { Segment::read };
        let mut record = read(&self.records, self.offset_of(slot as usize), size, 1)?;
        record.truncate(size);
        Ok(record)
    }

    /// Bypasses the cache, which belongs to the searches.
    fn record(&self, slot: u32) -> Result<Bytes> {
        self.read_record(slot, false)
    }

    /// Returns `None` for an irregular vector.
    fn values(&self, slot: u32) -> Result<Option<Vec<f32>>> {
        let record = self.record(slot)?;
        Ok(Record(&record).irregularity().is_none().then(|| Record(&record).values()))
    }
}
