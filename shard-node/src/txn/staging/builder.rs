//! Builds the files of a staging transaction from the log, on a thread of its own.
//!
//! The files only save time. A commit that has none, as in a recovery, applies the chunks itself.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use bytes::Bytes;
use cortex_shard_api::{LogIndex, StorageId};
use crossbeam_channel::{Receiver, Sender, unbounded};

use super::Owner;
use crate::{
    apply::{Seen, prepare_chunks, read_chunks},
    core::Core,
    entry::Chunks,
    large_values::is_value_key,
    stats::storage_of,
    storage::{Keyspace, Op, Prepared, StorageError},
};

/// The row keys that are kept for column caches, and for vector indexes. After more changes,
/// these are built again anyway.
const KEYS_MAX: usize = if cfg!(test) { 256 } else { 1 << 17 };
const VECTOR_KEYS_MAX: usize = if cfg!(test) { 1_000 } else { 1 << 20 };
const KEY_BYTES_MAX: usize = 32 << 20;

const POLL: Duration = Duration::from_millis(1);

/// The changes of one table or index.
struct Changed {
    keyspace: Keyspace,
    storage: StorageId,
    first: Bytes,
    /// Its first position in `Built::ends`, or `None` if its keys are not kept.
    start: Option<usize>,
    n_keys: usize,
    keys_max: usize,
}

#[derive(Default)]
pub(crate) struct Built {
    pub files: Vec<Prepared>,
    pub n_chunks: u64,
    changed: Vec<Changed>,
    keys: Vec<u8>,
    /// 0, and then the end of each key.
    ends: Vec<u32>,
}

impl Built {
    fn note(&mut self, core: &Core, keyspace: Keyspace, key: &[u8]) {
        let storage = storage_of(key);
        if is_value_key(keyspace, key) {
            return;
        }
        if self.changed.last().is_none_or(|it| (it.keyspace, it.storage) != (keyspace, storage)) {
            let start = (keyspace == Keyspace::Rows).then_some(self.ends.len() - 1);
            let keys_max =
                if core.vectors.is_followed(storage) { VECTOR_KEYS_MAX } else { KEYS_MAX };
            let first = Bytes::copy_from_slice(key);
            self.changed.push(Changed { keyspace, storage, first, start, n_keys: 0, keys_max });
        }
        let Some(changed) = self.changed.last_mut() else { return };
        let Some(start) = changed.start else { return };
        self.keys.extend_from_slice(key);
        self.ends.push(self.keys.len() as u32);
        changed.n_keys += 1;
        if changed.n_keys > changed.keys_max || self.keys.len() > KEY_BYTES_MAX {
            self.keys.truncate(self.ends[start] as usize);
            self.ends.truncate(start + 1);
            changed.start = None;
        }
    }

    /// Reports the changes, without their values.
    pub(crate) fn report(self, mut see: impl FnMut(Seen<'_>)) {
        let keys = Bytes::from(self.keys);
        for Changed { keyspace, first, start, n_keys, .. } in self.changed {
            let Some(start) = start else {
                see(Seen::KeysFrom(&first));
                continue;
            };
            for ends in self.ends[start..=start + n_keys].windows(2) {
                let key = keys.slice(ends[0] as usize..ends[1] as usize);
                see(Seen::Op(&Op { keyspace, key, value: None }));
            }
        }
    }
}

#[derive(Default)]
struct Progress {
    n_chunks: AtomicU64,
    is_canceled: AtomicBool,
}

/// Dropping it stops the thread and deletes the files.
pub(crate) struct Builder {
    /// The parts of the log that have chunks. `None` after the last.
    ranges: Option<Sender<Range<LogIndex>>>,
    progress: Arc<Progress>,
    thread: Option<JoinHandle<Result<Built, StorageError>>>,
}

impl Builder {
    pub(super) fn start(
        core: &Arc<Core>,
        first: LogIndex,
        owner: Option<Owner>,
    ) -> Option<Builder> {
        let ((sender, ranges), progress) = (unbounded(), Arc::<Progress>::default());
        let (shard, core, shared) = (core.id, core.clone(), progress.clone());
        let thread = thread::Builder::new().name(format!("shard-{shard}-build")).spawn(move || {
            let work = std::panic::AssertUnwindSafe(|| build(&core, first, &ranges, &shared));
            let built = std::panic::catch_unwind(work)
                .unwrap_or_else(|_| Err(StorageError::Io("a storage thread panicked".to_owned())));
            if let Some(owner) = owner {
                owner.send_replace(Some(built.as_ref().map(|_| ()).map_err(Clone::clone)));
            }
            built
        });
        let warn = |error: &_| tracing::warn!(%shard, %error, "could not start a storage thread");
        let thread = thread.inspect_err(warn).ok()?;
        Some(Builder { ranges: Some(sender), progress, thread: Some(thread) })
    }

    pub(super) fn add(&mut self, range: Range<LogIndex>, is_last: bool) {
        // A thread that no longer receives has failed, which `finish` reports.
        self.ranges.take_if(|ranges| ranges.send(range).is_err() || is_last);
    }

    /// Waits for the files. Only a follower can reach the commit before they are complete.
    pub(crate) fn finish(mut self, core: &Core) -> Option<Built> {
        self.ranges = None;
        let (thread, mut seen) = (self.thread.take()?, 0);
        while !thread.is_finished() {
            let n_chunks = self.progress.n_chunks.load(Ordering::Relaxed);
            if std::mem::replace(&mut seen, n_chunks) != n_chunks {
                core.quorum.advance_apply();
            }
            thread::sleep(POLL);
        }
        let warn = |error: &StorageError| {
            tracing::warn!(shard = %core.id, %error, "could not build the files of a transaction");
        };
        thread.join().ok()?.inspect_err(warn).ok()
    }
}

impl Drop for Builder {
    fn drop(&mut self) {
        self.progress.is_canceled.store(true, Ordering::Relaxed);
        self.ranges = None;
        // The thread must not write into a directory that is opened again.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

fn build(
    core: &Core,
    first: LogIndex,
    ranges: &Receiver<Range<LogIndex>>,
    progress: &Progress,
) -> Result<Built, StorageError> {
    let (mut built, mut files) = (Built { ends: vec![0], ..Built::default() }, Vec::new());
    let check = || match progress.is_canceled.load(Ordering::Relaxed) {
        true => Err(StorageError::Io("the transaction has ended".to_owned())),
        false => Ok(()),
    };
    let read = |range| read_chunks(&*core.log, range, Chunks::Staged(first));
    let chunks = ranges.iter().flat_map(read).map(|chunk| {
        progress.n_chunks.fetch_add(1, Ordering::Relaxed);
        check().and(chunk)
    });
    // A canceled build must not complete its last file.
    let chunks = chunks.chain(std::iter::from_fn(|| check().err().map(Err)));
    prepare_chunks(
        &*core.storage,
        (chunks, Prepared::NO_VERSION),
        |keyspace, key, _| built.note(core, keyspace, key),
        |prepared| {
            files.push(prepared);
            Ok(())
        },
    )?;
    Ok(Built { files, n_chunks: progress.n_chunks.load(Ordering::Relaxed), ..built })
}
