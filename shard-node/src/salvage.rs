//! The work of `cortexdb check` on one shard (docs/adr/0035). Findings are lines for the operator.

use std::{collections::BTreeSet, error::Error, fs, io, ops::ControlFlow, sync::Arc};

use bytes::Bytes;
use cortex_shard_api::{LogIndex, damage::with_storages, replica::ReplicaRole};

use crate::{
    apply::APPLIED_KEY,
    checkpoint::{Checkpoint, check_versions},
    entry::{Chunks, Entry, OpWriter},
    log::{self, DiskFiles, LogOptions, SegmentedLog, ShardLog},
    log_holds,
    recovery::{Parts, ShardConfig, find_format, recover},
    replica::{commit_file::CommitFile, install::flush},
    stats::{Change, Counters, DeltaSum, storage_of},
    storage::{KeyRange, Keyspace, Op, Versions, check_tree},
};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// The state of a directory, apart from its trees.
struct Survey {
    /// `None` if the file is damaged or lost.
    checkpoint: Option<Checkpoint>,
    is_log_intact: bool,
    findings: Vec<String>,
}

fn survey(config: &ShardConfig, salvages: bool) -> Result<Survey> {
    let (shown, state) = (config.directory.display(), config.directory.join("state"));
    let (files, mut findings) = (DiskFiles::open(&config.directory)?, Vec::new());
    find_format(config.id, &files)?.ok_or_else(|| format!("{shown}/FORMAT is missing"))?;
    let log = log::salvage::check(Arc::new(DiskFiles::open(config.directory.join("log"))?));
    let checkpoint = Checkpoint::read(&files)?.unwrap_or_else(|| Some(Checkpoint::default()));
    let checkpoint = checkpoint.filter(|it| !log.as_ref().is_ok_and(|log| log.0 > it.index));
    let complete = checkpoint.as_ref().map(|it| it.index);
    match log {
        Ok((_, last)) if Some(last) < complete => {
            findings.push(format!("{shown}/log ends at entry {last}, before its checkpoint"));
        }
        Ok(_) => {}
        Err(error) => findings.push(format!("{shown}/log: {error}")),
    }
    let is_log_intact = findings.is_empty();
    if checkpoint.is_none() {
        findings.push(format!("{shown}/CHECKPOINT is damaged; it holds no rows"));
    }
    // Before the first checkpoint, each start rebuilds the state from the log.
    if complete != Some(LogIndex(0)) {
        findings.extend(check_versions(&files, &state).err().map(|it| it.to_string()));
        for keyspace in Keyspace::ALL {
            findings.extend(check_tree(&state, keyspace, salvages)?);
        }
    }
    Ok(Survey { checkpoint, is_log_intact, findings })
}

/// Verifies the log, the checkpoint and the state, and changes none of them.
pub fn check(config: &ShardConfig) -> Result<Vec<String>> {
    Ok(survey(config, false)?.findings)
}

/// Removes all unreadable data, so the directory must be a copy. Returns the losses that `check`
/// cannot determine.
pub fn salvage(config: &ShardConfig) -> Result<Vec<String>> {
    let Survey { checkpoint, is_log_intact, .. } = survey(config, true)?;
    let (parts, has_counts) = (Parts::on_disk(config)?, checkpoint.is_some());
    // The state is complete at least up to the purge point, and a replay is idempotent.
    let checkpoint = checkpoint.or_else(|| {
        let index = log::salvage::purged(&*parts.log_files)?;
        let index = last_incomplete_commit(&parts).unwrap_or(index);
        Some(Checkpoint { index, linked: index, ..Checkpoint::default() })
    });
    let checkpoint = checkpoint.ok_or("CHECKPOINT and log/meta are both damaged")?;
    checkpoint.write(&*parts.files, &Versions::default())?;
    let storage = (parts.storage)(Some(checkpoint.index))?;
    let applied = storage.snapshot().get(Keyspace::Meta, APPLIED_KEY)?;
    let applied = applied.and_then(|it| it.first_chunk().copied()).map_or(0, u64::from_be_bytes);
    let applied = checkpoint.index.max(LogIndex(applied));
    let value = Some(Bytes::copy_from_slice(&applied.0.to_be_bytes()));
    storage.apply(vec![Op { keyspace: Keyspace::Meta, key: APPLIED_KEY.into(), value }])?;
    flush(&*storage)?;
    drop(storage);
    let mut findings = Vec::new();
    if !is_log_intact {
        let committed = CommitFile::open(parts.files)?.1.unwrap_or_default();
        findings.push(rebuild_log(config, checkpoint.index, applied.max(committed))?);
    }
    for derived in ["columns", "vectors"] {
        match fs::remove_dir_all(config.directory.join(derived)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            removed => removed?,
        }
    }
    findings.extend(recount(config)?.into_iter().filter(|_| has_counts));
    Ok(findings)
}

/// Returns the last commit record whose chunks are purged. A checkpoint has covered it.
fn last_incomplete_commit(parts: &Parts) -> Option<LogIndex> {
    let options = LogOptions { create: false, ..LogOptions::default() };
    let log: &dyn ShardLog = &SegmentedLog::open(parts.log_files.clone(), options).ok()?.0;
    let is_incomplete = |entry: &log::Entry| match Entry::decode(&entry.payload) {
        Ok(Entry::Commit { chunks: Chunks::Staged(first), .. }) => first < log.first_index(),
        _ => false,
    };
    let entries = log.replay(log.first_index()..LogIndex(log.last_index().0 + 1));
    entries.flatten().filter(is_incomplete).map(|entry| entry.index).max()
}

/// Replaces the log by its readable entries after `start`. Empty entries stand for the lost ones,
/// so that no log index is used twice.
fn rebuild_log(config: &ShardConfig, start: LogIndex, known: LogIndex) -> Result<String> {
    let [old, new] = ["log", "log.new"].map(|name| config.directory.join(name));
    let (log, _) = SegmentedLog::open(Arc::new(DiskFiles::open(&new)?), LogOptions::default())?;
    let end = copy_applicable(&DiskFiles::open(&old)?, start, &log)?.max(known);
    let kept = log.last_point();
    for index in (kept.index.0 + 1..=end.0).map(LogIndex) {
        log.append(vec![log::Entry {
            term: kept.term,
            index,
            payload: OpWriter::batch(&[]).finish(),
        }])?;
    }
    log.sync()?;
    drop(log);
    fs::remove_dir_all(&old)?;
    fs::rename(new, old)?;
    Ok(match kept.index < end {
        true => format!(
            "the commits of log entries {} to {end} are lost; if parts of them were already \
             flushed, rows and index entries may disagree",
            kept.index.0 + 1
        ),
        false => {
            format!("all commits up to log entry {end} are kept; the log shows no later entry")
        }
    })
}

/// Like `log::salvage::copy`. A staged transaction also needs its chunks before `start`.
fn copy_applicable(from: &DiskFiles, start: LogIndex, to: &dyn ShardLog) -> Result<LogIndex> {
    if let Some(purged) = log::salvage::purged(from).filter(|purged| *purged < start) {
        let end = log::salvage::copy(from, purged, to)?;
        if to.last_index() >= start {
            return Ok(end);
        }
    }
    let end = log::salvage::copy(from, start, to)?;
    for entry in to.replay(LogIndex(start.0 + 1)..LogIndex(to.last_index().0 + 1)) {
        let entry = entry?;
        if let Entry::Commit { chunks: Chunks::Staged(first), .. } = Entry::decode(&entry.payload)?
            && first <= start
        {
            to.truncate_from(entry.index)?;
            break;
        }
    }
    Ok(end)
}

/// Replays the log, and stores a checkpoint with the true counts. Returns the counts that differ.
fn recount(config: &ShardConfig) -> Result<Vec<String>> {
    let shard = recover(config, Parts::on_disk(config)?, ReplicaRole::Follower)?;
    let (snapshot, mut sum) = (shard.storage.snapshot(), DeltaSum::default());
    for keyspace in [Keyspace::Rows, Keyspace::Index] {
        snapshot.visit(keyspace, KeyRange::prefix(&[]), &mut |key, value| {
            if !shard.dropping.contains(&storage_of(key)) {
                sum.add((keyspace, key), None, Some((key.len() + value.len()) as u64));
            }
            ControlFlow::Continue(())
        })?;
    }
    let (mut counters, mut findings) = (Counters::default(), Vec::new());
    counters.change(&Change::Add(sum.finish()));
    for storage in BTreeSet::from_iter(counters.iter().chain(shard.counters.iter()).map(|it| it.0))
    {
        let (before, now) = (shard.counters.get(storage).rows, counters.get(storage).rows);
        if before != now {
            findings.push(with_storages(
                &format!("{now} entries remain instead of {before}"),
                storage..=storage,
            ));
        }
    }
    shard.storage.apply(log_holds::invalidations(&*snapshot)?)?;
    flush(&*shard.storage)?;
    let (index, lsn) = (shard.end.applied, shard.end.applied_lsn);
    Checkpoint { index, lsn, linked: index, counters }
        .write(&*shard.files, &shard.storage.versions()?)?;
    Ok(findings)
}
