//! Restores one shard from the objects of a plan.

use std::{
    io::{self, Read},
    path::Path,
    sync::Arc,
};

use anyhow::{Result, ensure};
use bytes::{Buf, Bytes};
use cortex_cluster::backup::{log::take_entry, pages::Reader};
use cortex_import::progress::Progress;
use cortex_shard_api::{
    LogIndex, ShardError, ShardId,
    client::{SequenceState, ShardClient},
    hybrid_clock::Stamp,
    ids::Term,
    replica::CopyStart,
};
use cortex_shard_node::{
    Shard, ShardConfig, log::Entry, restore_shard, roll_forward, stamps::stamp_of,
};
use futures::{Stream, StreamExt, TryStreamExt, stream};
use tokio::sync::mpsc::{self, Receiver};

use super::{
    piece::{OBJECT_BYTES, READS_AHEAD},
    plan::{Plan, Replay},
};

/// A restored shard that leads in a new term.
pub struct Restored {
    pub shard: Arc<Shard>,
    /// True if its log ends before the plan's moment, because it has left the cluster.
    pub ends_early: bool,
}

/// Fetches a stream's items while a thread stores the earlier ones.
fn prefetch<T: Send + 'static>(items: impl Stream<Item = T> + Send + 'static) -> Receiver<T> {
    let (sender, receiver) = mpsc::channel(1);
    tokio::spawn(async move {
        let mut items = std::pin::pin!(items);
        while let Some(item) = items.next().await
            && sender.send(item).await.is_ok()
        {}
    });
    receiver
}

fn io_error(error: anyhow::Error) -> io::Error {
    io::Error::other(format!("{error:#}"))
}

/// The files of a shard's full backup, joined.
struct Pages {
    parts: Receiver<Result<Bytes>>,
    current: Bytes,
}

impl Pages {
    /// Returns `None` for a shard that has joined after the full backup.
    fn new(plan: &Plan, shard: ShardId, progress: &Progress) -> Option<Pages> {
        let files = Vec::from_iter(plan.manifest.shards.iter().filter(|it| it.shard == shard).map(
            |file| {
                let (progress, stored) =
                    (progress.clone(), (plan.manifest.format > 1).then_some(file.bytes));
                let advance =
                    move |part: &Bytes| progress.advance(stored.unwrap_or(part.len() as u64));
                plan.manifest.contents(&plan.base, file).inspect_ok(advance).boxed()
            },
        ));
        (!files.is_empty()).then(|| Pages {
            parts: prefetch(stream::iter(files).flatten()),
            current: Bytes::new(),
        })
    }
}

impl Read for Pages {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.current.is_empty()
            && let Some(part) = self.parts.blocking_recv()
        {
            self.current = part.map_err(io_error)?;
        }
        (&mut self.current).reader().read(into)
    }
}

/// A shard's log up to a stamp, in batches.
struct Log {
    segments: Receiver<Result<(LogIndex, Bytes)>>,
    until: Stamp,
    /// True after a higher stamp, which proves that no entry is missing at the end.
    is_complete: bool,
}

impl Log {
    fn new(replay: &Replay, shard: ShardId, progress: Progress) -> Log {
        let (store, segments) =
            (replay.store.clone(), replay.segments.get(&shard).cloned().unwrap_or_default());
        let reads = stream::iter(segments).map(move |segment| {
            progress.advance(segment.piece.bytes);
            // In a task, the request does not time out while the consumer is busy.
            let read = tokio::spawn(segment.piece.read(store.clone()));
            async move { Ok((segment.first, read.await??)) }
        });
        Log {
            segments: prefetch(reads.buffered(READS_AHEAD)),
            until: replay.until,
            is_complete: false,
        }
    }

    fn next_batch(&mut self) -> io::Result<Option<Vec<Entry>>> {
        let (mut batch, mut n_bytes) = (Vec::new(), 0);
        while !self.is_complete
            && n_bytes < OBJECT_BYTES
            && let Some(segment) = self.segments.blocking_recv()
        {
            let (first, mut bytes) = segment.map_err(io_error)?;
            n_bytes += bytes.len();
            for (index, entry) in (first.0..).zip(std::iter::from_fn(|| take_entry(&mut bytes))) {
                if stamp_of(&entry.payload).is_some_and(|it| it > self.until) {
                    self.is_complete = true;
                    break;
                }
                batch.push(Entry {
                    term: entry.term,
                    index: LogIndex(index),
                    payload: entry.payload,
                });
            }
        }
        Ok((!batch.is_empty()).then_some(batch))
    }
}

pub async fn restore(
    plan: &Plan,
    shard: ShardId,
    directory: &Path,
    progress: &Progress,
) -> Result<Restored> {
    let (config, pages) = (ShardConfig::new(shard, directory), Pages::new(plan, shard, progress));
    let mut log = plan.replay.as_ref().map(|it| Log::new(it, shard, progress.clone()));
    let opening = tokio::task::spawn_blocking(move || {
        let mut reader = pages.map(Reader::new).transpose()?;
        let start = reader.as_ref().map_or_else(CopyStart::default, |it| it.start.copy());
        let next_page = &mut |part| reader.as_mut().map_or(Ok(None), |it| it.next_page(part));
        match &mut log {
            Some(log) => {
                let batches = &mut std::iter::from_fn(|| log.next_batch().transpose());
                roll_forward(&config, (&start, next_page), batches)?;
            }
            None => restore_shard(&config, &start, next_page)?,
        }
        ensure!(
            reader.as_ref().is_none_or(Reader::is_at_end),
            "the backup has parts that this release cannot read"
        );
        // The log has newer values.
        let sequences = reader.filter(|_| log.is_none()).map(|it| it.start.sequences);
        Ok((Shard::open_follower(config)?.0, sequences, log.is_some_and(|it| !it.is_complete)))
    });
    let (shard, sequences, ends_early) = opening.await??;
    shard.lead(Term(shard.term().0 + 1)).await?;
    // Records the change of leader in the log.
    shard.settle().await?;
    for (spec, state) in sequences.unwrap_or_default() {
        match shard.sequence_set(&spec, SequenceState { turn: 0, ..state }).await {
            // An unfinished move has stopped the sequence, so its stored value is final.
            Ok(()) | Err(ShardError::StaleEpoch { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(Restored { shard, ends_early })
}
