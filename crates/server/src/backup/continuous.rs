//! Writes a continuous backup: increments of the logs, and a full backup whenever one is due.
//!
//! An increment is stored before the log hold advances, so an interruption at any point loses
//! nothing. Increments continue during a full backup.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use cortex_cluster::{
    backup::log::{Chunk, Request},
    clock::now_micros,
    log_holds::Moment,
};
use cortex_import::progress::{Progress, Unit};
use cortex_shard_api::{
    LogIndex, ShardId,
    copies::CopyCursor,
    log_holds::{BYTES_DEFAULT, LogHold},
};
use cortex_telemetry::say;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{
    full,
    increment::{BASES, Base, INCREMENTS, Increment, LOGS, Segment, time_of},
    manifest::MANIFEST_FILE,
    piece::{OBJECT_BYTES, Piece, compress},
    retention,
    source::Source,
    store::Store,
};
use crate::{
    config::{BackupModeFlags, Reached},
    run::Signals,
};

const INTERVAL_DEFAULT: Duration = Duration::from_secs(10);
const FULL_EVERY_DEFAULT: Duration = Duration::from_secs(7 * 24 * 3600);
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// The pause after a failed full backup doubles up to this limit. Increments continue meanwhile.
const FULL_PAUSE_MAX: Duration = Duration::from_secs(1800);

/// A writer that takes a full backup, and writes no increment for this long, has ended.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// How long `--follow` works on its last increment after a signal.
const STOP_WAIT: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
#[error(
    "shard {0} no longer has the log after the last increment: its hold was released or exceeded \
     --max-log, its disk was nearly full, or a promotion has lost commits"
)]
struct Gap(ShardId);

/// One run of the command.
struct Job<'a> {
    store: &'a Store,
    mode: &'a BackupModeFlags,
    stop: CancellationToken,
    /// The nonce of the run's last increment. An error before the first increment ends the run.
    written: Option<u64>,
    /// The end and the length of the pause after a failed full backup.
    full_pause: Option<(Instant, Duration)>,
}

pub async fn run(from: &Reached, store: &Store, mode: &BackupModeFlags) -> Result<()> {
    let stop = CancellationToken::new();
    let mut job = Job { store, mode, stop: stop.clone(), written: None, full_pause: None };
    if !mode.follow {
        return job.attempt(from).await;
    }
    let mut signals = Signals::new()?;
    let stopped = async {
        signals.next().await;
        stop.cancel();
        let _ = timeout(STOP_WAIT, signals.next()).await;
    };
    tokio::select! {
        result = job.follow(from) => result,
        () = stopped => bail!("the backup was stopped before its last increment; the next run continues it"),
    }
}

impl Job<'_> {
    async fn follow(&mut self, from: &Reached) -> Result<()> {
        loop {
            let is_last = self.stop.is_cancelled();
            match self.attempt(from).await {
                Err(error) if self.written.is_some() && !is_last => {
                    tracing::warn!("could not continue the backup; retrying: {error:#}");
                    sleep(RETRY_PAUSE).await;
                }
                result => return result,
            }
        }
    }

    async fn attempt(&mut self, from: &Reached) -> Result<()> {
        let source = Source::connect(from).await?;
        let result = self.write_from(&source).await;
        source.leave().await;
        result
    }

    async fn write_from(&mut self, source: &Source) -> Result<()> {
        let (store, mode) = (self.store, self.mode);
        let mut last = load(store, source.ask(Request::Identify).await?).await?;
        if last.is_copying && self.written != Some(last.nonce) {
            await_silence(store, &last).await?;
        }
        last.log_bytes_max = mode.max_log.unwrap_or(last.log_bytes_max);
        let first = last.number;
        let mut writer =
            Writer { source, store, mode, last, has_cleaned: false, is_copying: false };
        let result = writer.write_until(self).await;
        if writer.last.number > first {
            self.written = Some(writer.last.nonce);
        }
        result
    }
}

/// Returns the last increment, or number 0 for a new location.
async fn load(store: &Store, cluster: String) -> Result<Increment> {
    let Some(number) = Increment::last_number(store).await? else {
        ensure!(
            store.size(MANIFEST_FILE).await?.is_none(),
            "{store} holds a full backup without a log, which cannot be continued: run \
             --incremental or --follow on an empty location"
        );
        if !store.has_folder(INCREMENTS) {
            store.refuse_full("a backup must start in an empty location").await?;
        }
        return Ok(Increment { cluster, log_bytes_max: BYTES_DEFAULT, ..Increment::default() });
    };
    let last = Increment::read(store, number).await;
    let last =
        last.context("could not continue the backup; repair it, or choose a new location")?;
    ensure!(
        last.cluster == cluster,
        "{store} holds the backup of another cluster: choose a new location"
    );
    Ok(last)
}

/// Waits until the writer of an unfinished full backup has certainly ended.
async fn await_silence(store: &Store, last: &Increment) -> Result<()> {
    let age = Duration::from_micros((now_micros() - last.written_at).max(0) as u64);
    let end = Instant::now() + SILENCE_MAX.saturating_sub(age);
    if age < SILENCE_MAX {
        say(format_args!("{store} has an unfinished full backup; checking whether it still runs"));
    }
    while Instant::now() < end {
        sleep(RETRY_PAUSE).await;
        refuse_other_writer(store, last).await?;
    }
    Ok(())
}

async fn refuse_other_writer(store: &Store, last: &Increment) -> Result<()> {
    ensure!(
        Increment::last_number(store).await? == Some(last.number),
        "another backup is writing to {store}"
    );
    Ok(())
}

struct Writer<'a> {
    source: &'a Source,
    store: &'a Store,
    mode: &'a BackupModeFlags,
    last: Increment,
    /// False until the remains of an interrupted run are deleted.
    has_cleaned: bool,
    is_copying: bool,
}

impl Writer<'_> {
    /// Writes one increment. With `--follow`, it continues until one has begun after `stop`.
    async fn write_until(&mut self, job: &mut Job<'_>) -> Result<()> {
        let (stop, mut cleaned_for) = (job.stop.clone(), None);
        loop {
            let is_last = !self.mode.follow || stop.is_cancelled();
            let moment = self.continue_or_restart().await?;
            let is_paused = job.full_pause.is_some_and(|it| Instant::now() < it.0);
            if self.is_full_due() && !is_paused && !stop.is_cancelled() {
                self.delete_expired().await;
                let pause =
                    job.full_pause.take().map_or(RETRY_PAUSE, |it| FULL_PAUSE_MAX.min(2 * it.1));
                // After a signal, the last increment matters more.
                let Some(added) = stop.run_until_cancelled(self.add_full(&moment)).await else {
                    bail!("a signal has interrupted the full backup");
                };
                added.inspect_err(|_| job.full_pause = Some((Instant::now() + pause, pause)))?;
            }
            let first = Some(self.last.first_retained());
            if is_last || cleaned_for.is_none() {
                self.last
                    .spans()
                    .last()
                    .inspect(|it| say(format_args!("{} is restorable {it}", self.store)));
            }
            if std::mem::replace(&mut cleaned_for, first) != first {
                self.delete_expired().await;
            }
            if is_last {
                return Ok(());
            }
            stop.run_until_cancelled(sleep(self.interval())).await;
        }
    }

    fn interval(&self) -> Duration {
        self.mode.interval.unwrap_or(INTERVAL_DEFAULT)
    }

    fn is_full_due(&self) -> bool {
        let BackupModeFlags { incremental, follow, keep, full_every, .. } = *self.mode;
        let every = full_every.unwrap_or(FULL_EVERY_DEFAULT.min(keep.unwrap_or(Duration::MAX) / 2));
        let newest = self.last.bases.last().filter(|it| it.hold == self.last.hold);
        !incremental && !follow
            || newest.is_none_or(|it| it.taken_at <= retention::before(&self.last, every))
    }

    /// A bucket may forbid deletions, which must not stop the backup.
    async fn delete_expired(&self) {
        if let Err(error) = retention::delete_expired(self.store, &self.last).await {
            tracing::warn!("could not delete expired parts of the backup: {error:#}");
        }
    }

    /// Writes an increment, under a new hold if the old one cannot continue.
    async fn continue_or_restart(&mut self) -> Result<Moment> {
        if self.last.number > 0 {
            match self.add_current(None).await {
                Err(error) if error.is::<Gap>() => {
                    refuse_other_writer(self.store, &self.last).await?;
                    tracing::warn!(
                        "{error}; the time between {} and the next full backup cannot be restored",
                        time_of(self.last.until)
                    );
                }
                result => return result,
            }
            self.source.ask::<()>(Request::Release(self.last.hold.clone())).await?;
        }
        let mut next = self.last.successor();
        next.hold = format!("backup_{:016x}", next.nonce);
        next.ends.clear();
        // The name is stored first, so that an interruption leaves no unknown hold.
        self.commit(next).await?;
        say(format_args!(
            "the shards retain their logs for {} under the hold {}",
            self.store, self.last.hold
        ));
        self.add_current(None).await
    }

    fn hold(&self) -> LogHold {
        LogHold {
            name: self.last.hold.clone(),
            bytes_max: self.last.log_bytes_max,
            confirmed: self.last.restorable_until().unwrap_or(0),
            ..LogHold::default()
        }
    }

    async fn commit(&mut self, mut next: Increment) -> Result<()> {
        (next.written_at, next.is_copying) = (now_micros(), self.is_copying);
        next.write(self.store).await?;
        self.last = next;
        if !std::mem::replace(&mut self.has_cleaned, true)
            && let Err(error) = retention::delete_attempts(self.store, &self.last).await
        {
            tracing::warn!("could not delete an interrupted increment: {error:#}");
        }
        Ok(())
    }

    async fn add_current(&mut self, base: Option<Base>) -> Result<Moment> {
        if self.last.ends.is_empty() {
            self.source.ask::<()>(Request::Hold(self.hold())).await?;
        }
        let moment = self.source.ask(Request::Moment).await?;
        self.add_increment(&moment, base).await?;
        Ok(moment)
    }

    /// Saves the logs up to a moment, and commits them together with a finished full backup.
    async fn add_increment(&mut self, moment: &Moment, base: Option<Base>) -> Result<()> {
        let mut next = self.last.successor();
        if let Err(error) = self.save_logs(moment, &mut next).await {
            retention::delete_own(self.store, &next.prefix_in(LOGS)).await;
            return Err(error);
        }
        next.until = moment.stamp;
        next.ends = moment.shards.iter().map(|(shard, status)| (*shard, status.cursor())).collect();
        next.bases.extend(base);
        for base in next.bases.iter_mut().filter(|it| it.hold == next.hold) {
            (base.until, base.last) = (next.until, next.number);
        }
        self.mode.keep.inspect(|keep| retention::expire(&mut next, *keep));
        self.commit(next).await?;
        let holds = moment
            .shards
            .iter()
            .map(|(shard, it)| (*shard, LogHold { after: it.end, ..self.hold() }));
        self.source.ask(Request::Advance(holds.collect())).await
    }

    /// All shards share the objects, so a quiet cluster of any size writes one per increment.
    async fn save_logs(&self, moment: &Moment, next: &mut Increment) -> Result<()> {
        let (mut unread, mut n_bytes) = (Vec::new(), 0);
        for (&shard, status) in &moment.shards {
            let hold = status.hold(&next.hold).filter(|it| !it.is_invalid).ok_or(Gap(shard))?;
            let after = match next.ends.get(&shard) {
                Some(end) => *end,
                None if next.ends.is_empty() => CopyCursor::behind(hold.after.index),
                // No full backup has a shard that has just joined.
                None => CopyCursor::default(),
            };
            n_bytes += hold.n_bytes(status.end.lsn);
            unread.push((shard, after, status.cursor()));
        }
        let progress = Progress::new("log", Unit::Bytes, Some(n_bytes));
        let prefix = next.prefix_in(LOGS);
        let name = |n: usize| format!("{prefix}-{n}");
        let (mut object, mut n_objects) = (Vec::new(), 0);
        for (shard, mut after, last) in unread {
            while after != last {
                let chunk: Option<Chunk> =
                    self.source.ask(Request::Read { shard, after, last }).await?;
                let chunk = chunk.filter(|it| it.next.after > after.after).ok_or(Gap(shard))?;
                if object.len() >= OBJECT_BYTES {
                    self.store.create(&name(n_objects), std::mem::take(&mut object).into()).await?;
                    n_objects += 1;
                }
                progress.advance(chunk.entries.len() as u64);
                let stored = compress(chunk.entries).await?;
                let piece = Piece::new(name(n_objects), object.len(), &stored);
                next.segments.push(Segment { shard, first: LogIndex(after.after.0 + 1), piece });
                next.points.extend(chunk.points);
                object.extend_from_slice(&stored);
                after = chunk.next;
            }
        }
        self.store.create(&name(n_objects), object.into()).await
    }

    /// `before` is the moment of the last increment.
    async fn add_full(&mut self, before: &Moment) -> Result<()> {
        let (source, first) = (self.source, self.first_needed(before).await?);
        let folder = self.last.prefix_in(BASES);
        let (store, states) = (self.store.child(&folder)?, source.begin().await?);
        // The states are of different moments, all before this one.
        let pinned: Moment = source.ask(Request::Moment).await?;
        let copied = CancellationToken::new();
        let copy =
            async { full::save(source, &states, &store).await.inspect(|()| copied.cancel()) };
        let (hold, from, taken_at) =
            (self.last.hold.clone(), pinned.stamp, pinned.stamp.min(now_micros()));
        self.is_copying = true;
        let increments = async {
            self.add_increment(&pinned, None).await?;
            let pause = self.interval().min(SILENCE_MAX / 3);
            while copied.run_until_cancelled(sleep(pause)).await.is_some() {
                self.insist(None).await?;
            }
            Ok(())
        };
        if let Err(error) = tokio::try_join!(copy, increments) {
            retention::delete_own(self.store, &folder).await;
            return Err(error);
        }
        self.is_copying = false;
        self.insist(Some(Base { folder, hold, taken_at, from, until: from, first, last: first }))
            .await
    }

    /// Retries an increment for a while, because its failure would discard a full backup.
    async fn insist(&mut self, base: Option<Base>) -> Result<()> {
        let (number, since) = (self.last.number, Instant::now());
        loop {
            let Err(error) = self.add_current(base.clone()).await else { return Ok(()) };
            if self.last.number > number {
                tracing::warn!("could not advance the log hold: {error:#}");
                return Ok(());
            } else if error.is::<Gap>() || since.elapsed() > SILENCE_MAX {
                return Err(error);
            }
            sleep(RETRY_PAUSE).await;
            refuse_other_writer(self.store, &self.last).await.context(error)?;
        }
    }

    /// Returns the first increment that can have chunks of a transaction which commits after the
    /// last increment.
    async fn first_needed(&self, moment: &Moment) -> Result<u64> {
        let has_chunks = |increment: &Increment| {
            let mut ends = increment.ends.iter();
            ends.any(|(shard, end)| {
                moment.shards.get(shard).is_some_and(|it| it.replay_after < end.after)
            })
        };
        let mut first = self.last.number;
        if has_chunks(&self.last) {
            while first > self.last.first_retained()
                && has_chunks(&Increment::read(self.store, first - 1).await?)
            {
                first -= 1;
            }
        }
        Ok(first)
    }
}
