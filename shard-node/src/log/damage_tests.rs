//! Checks that after file corruption an acknowledged entry is read back exactly, or the log refuses
//! to open. No loss is silent.
//!
//! Each trial writes a history and ends it with a close, or a kill after the last commit was
//! acknowledged. It then damages one location in one file and opens the log. Other disk faults are
//! in `crash_tests`.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::crash_files::CrashDisk;
use super::*;

const PAGE_BYTES: usize = 4096;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Damage {
    FlippedBit,
    ZeroedSector,
    ZeroedPage,
    GarbagePage,
    /// A write that the disk put in the wrong place.
    MisplacedPage,
    CutOff,
    Deleted,
}

const DAMAGES: [Damage; 7] = [
    Damage::FlippedBit,
    Damage::ZeroedSector,
    Damage::ZeroedPage,
    Damage::GarbagePage,
    Damage::MisplacedPage,
    Damage::CutOff,
    Damage::Deleted,
];

/// An acknowledged history: the entries from `first` on.
struct History {
    disk: CrashDisk,
    entries: Vec<Entry>,
    vote: Vote,
}

fn history(random: &mut StdRng, is_closed: bool) -> History {
    let disk = CrashDisk::new();
    let options = LogOptions {
        segment_bytes: [12 << 10, 20 << 10, 64 << 10][random.random_range(0..3)],
        prefill: [Prefill::Inline, Prefill::Off][random.random_range(0..2)],
        ..LogOptions::default()
    };
    let (log, _) = SegmentedLog::open(disk.directory("log"), options).expect("open");
    let vote = Vote { term: Term(3), node: None, is_committed: true };
    log.set_vote(vote).expect("vote");
    let mut entries: Vec<Entry> = Vec::new();
    let mut last = 0;
    for _ in 0..random.random_range(1..50) {
        match random.random_range(0..20) {
            0 if !entries.is_empty() => {
                let n = random.random_range(0..entries.len());
                log.purge_to(entries[n].index).unwrap_or_else(|_| {
                    log.sync().expect("sync");
                    log.purge_to(entries[n].index).expect("what is durable can be purged");
                });
                entries.drain(..=n);
            }
            1 if !entries.is_empty() => {
                let n = random.random_range(0..entries.len());
                last = entries[n].index.0 - 1;
                log.truncate_from(entries[n].index).expect("truncate");
                entries.truncate(n);
            }
            _ => {
                let n = random.random_range(1..20);
                let bytes = random.random_range(1..600);
                let batch = (1..=n).map(|i| {
                    let payload = random.random::<u64>().to_le_bytes().repeat(bytes / 8 + 1);
                    Entry { term: Term(3), index: LogIndex(last + i), payload: payload.into() }
                });
                let batch: Vec<Entry> = batch.collect();
                last += n;
                entries.extend(batch.iter().cloned());
                let ticket = log.append(batch).expect("append");
                if random.random_range(0..3) == 0 {
                    log.wait(ticket).expect("wait");
                }
            }
        }
    }
    log.sync().expect("sync");
    let disk = if is_closed {
        drop(log);
        disk
    } else {
        disk.image_after_kill()
    };
    History { disk, entries, vote }
}

/// Damages one place of one file. `None` if nothing would change.
fn damage(disk: &CrashDisk, damage: Damage, random: &mut StdRng) -> Option<String> {
    let names = disk.names("log");
    let names: Vec<_> = names.iter().filter(|n| n.ends_with(".seg") || *n == "meta").collect();
    let name = names[random.random_range(0..names.len())];
    let mut what = None;
    let files = disk.directory("log");
    if damage == Damage::Deleted {
        files.remove(name).expect("remove");
        files.sync_dir().expect("sync");
        return Some(name.clone());
    }
    disk.damage("log", name, |bytes| {
        let before = bytes.clone();
        let at = random.random_range(0..bytes.len());
        let page = at - at % PAGE_BYTES;
        let page_end = bytes.len().min(page + PAGE_BYTES);
        match damage {
            Damage::FlippedBit => bytes[at] ^= 1 << random.random_range(0..8),
            Damage::ZeroedSector => {
                let (start, end) = (at - at % 512, bytes.len().min(at - at % 512 + 512));
                bytes[start..end].fill(0);
            }
            Damage::ZeroedPage => bytes[page..page_end].fill(0),
            Damage::GarbagePage => random.fill(&mut bytes[page..page_end]),
            Damage::MisplacedPage => {
                let n_pages = bytes.len() / PAGE_BYTES;
                let from = random.random_range(0..n_pages.max(1)) * PAGE_BYTES;
                let copy: Vec<u8> = before.iter().skip(from).take(PAGE_BYTES).copied().collect();
                let n = copy.len().min(page_end - page);
                bytes[page..page + n].copy_from_slice(&copy[..n]);
            }
            Damage::CutOff => bytes.truncate(at),
            Damage::Deleted => {}
        }
        if *bytes != before {
            what = Some(format!("{name} of {} bytes at {at}", before.len()));
        }
    });
    what
}

fn trial(kind: Damage, seed: u64, is_closed: bool) -> Option<bool> {
    let mut random = StdRng::seed_from_u64(seed);
    let History { disk, entries, vote } = history(&mut random, is_closed);
    let place = damage(&disk, kind, &mut random)?;
    let context = format!("{kind:?} in {place}, seed {seed}, closed: {is_closed}");
    match SegmentedLog::open(disk.directory("log"), LogOptions::default()) {
        Ok((log, report)) => {
            let log: &dyn ShardLog = &log;
            let found: Result<Vec<Entry>, LogError> =
                log.replay(log.first_index()..LogIndex(u64::MAX)).collect();
            let found = found.unwrap_or_else(|error| panic!("{context}: {error}"));
            assert!(found == entries, "{context}: {report:?}, {} expected", entries.len());
            assert_eq!(log.vote(), Some(vote), "{context}");
            Some(false)
        }
        Err(LogError::Corrupt { .. } | LogError::Version { .. } | LogError::Foreign { .. }) => {
            Some(true)
        }
        Err(error) => panic!("{context}: {error}"),
    }
}

#[test]
fn damage_is_refused_or_harmless_but_never_a_silent_loss() {
    const N_TRIALS: u64 = 100;
    let mut n_refused: BTreeMap<Damage, u64> = BTreeMap::new();
    for kind in DAMAGES {
        for seed in 0..N_TRIALS {
            let is_refused = trial(kind, seed, seed % 2 == 0) == Some(true);
            *n_refused.entry(kind).or_default() += u64::from(is_refused);
        }
    }
    // The rest hit places that hold nothing: prefill, marks, what was truncated.
    println!("refused of {N_TRIALS}: {n_refused:?}");
    assert!(n_refused.values().all(|n| *n > 10), "{n_refused:?}");
    assert!(n_refused[&Damage::Deleted] > N_TRIALS * 9 / 10, "{n_refused:?}");
}

#[test]
#[ignore = "the nightly length of the same: CORTEX_LOG_SEEDS=from..to"]
fn damage_is_never_a_silent_loss_over_many_seeds() {
    for kind in DAMAGES {
        for seed in super::crash_tests::many_seeds() {
            trial(kind, seed, seed % 2 == 0);
        }
    }
}

#[test]
fn damage_and_a_crash_together_invent_nothing() {
    for seed in 0..200 {
        let mut random = StdRng::seed_from_u64(seed);
        let History { disk, entries, .. } = history(&mut random, false);
        let disk = disk.image(seed);
        for _ in 0..3 {
            let kind = DAMAGES[random.random_range(0..DAMAGES.len() - 1)];
            damage(&disk, kind, &mut random);
        }
        if let Ok((log, _)) = SegmentedLog::open(disk.directory("log"), LogOptions::default()) {
            for found in (&log as &dyn ShardLog).replay(log.first_index()..LogIndex(u64::MAX)) {
                let found = found.expect("what was accepted is readable");
                assert!(entries.contains(&found), "seed {seed}: {}", found.index);
            }
        }
    }
}

#[test]
fn damage_under_an_open_log_fails_the_read_that_meets_it() {
    let disk = CrashDisk::new();
    let options = LogOptions { prefill: Prefill::Off, ..LogOptions::default() };
    let (log, _) = SegmentedLog::open(disk.directory("log"), options).expect("open");
    let entry = |index| Entry {
        term: Term(1),
        index: LogIndex(index),
        payload: Bytes::from(vec![index as u8; 1000]),
    };
    for index in 1..200 {
        log.append(vec![entry(index)]).expect("append");
    }
    log.sync().expect("sync");
    disk.damage("log", "0000000000000001.seg", |bytes| bytes[100_000] ^= 1);
    let all: Result<Vec<_>, _> =
        (&log as &dyn ShardLog).replay(LogIndex(1)..LogIndex(200)).collect();
    assert!(matches!(all, Err(LogError::Corrupt { .. })), "{all:?}");
    let others = log.read(LogIndex(1)..LogIndex(20), 1 << 20).expect("far from the damage");
    assert_eq!(others, (1..20).map(entry).collect::<Vec<_>>());
}

#[test]
fn the_mark_behind_the_last_batch_and_the_mark_page_each_prove_it() {
    let name = "0000000000000001.seg";
    let payload = Bytes::from(vec![7; 100]);
    let entry = Entry { term: Term(1), index: LogIndex(1), payload };
    let open = |disk: &CrashDisk| {
        SegmentedLog::open(disk.directory("log"), LogOptions::default()).map(|_| ())
    };
    let disk = CrashDisk::new();
    let (log, _) = SegmentedLog::open(disk.directory("log"), LogOptions::default()).expect("open");
    log.wait(log.append(vec![entry]).expect("append")).expect("wait");
    let damaged = |change: &dyn Fn(&mut Vec<u8>)| {
        let image = disk.image_after_kill();
        assert!(image.damage("log", name, change));
        open(&image)
    };
    // The page with the batch and the mark after it.
    let refused = damaged(&|bytes| bytes[8192..12288].fill(0));
    assert!(matches!(refused, Err(LogError::Corrupt { .. })), "{refused:?}");
    // The mark page, and a bit of the batch.
    let refused = damaged(&|bytes| {
        bytes[4096..8192].fill(0);
        bytes[8192 + 70] ^= 1;
    });
    assert!(matches!(refused, Err(LogError::Corrupt { .. })), "{refused:?}");
    // Both marks and the batch: this is what only the shard's own state can notice.
    assert!(damaged(&|bytes| bytes[4096..12288].fill(0)).is_ok());
}

#[test]
fn a_torn_tail_is_zeroed_and_reported() {
    let disk = CrashDisk::new();
    let (log, _) = SegmentedLog::open(disk.directory("log"), LogOptions::default()).expect("open");
    let entry = |index, fill| Entry {
        term: Term(1),
        index: LogIndex(index),
        payload: Bytes::from(vec![fill; 3000]),
    };
    log.wait(log.append(vec![entry(1, 1)]).expect("append")).expect("wait");
    log.append(vec![entry(2, 2)]).expect("append");
    log.append(vec![entry(3, 3)]).expect("append");
    // Batch 2 lost its middle. Batch 3 is intact, but was never acknowledged.
    let disk = disk.image_after_kill();
    disk.damage("log", "0000000000000001.seg", |bytes| {
        let at = bytes.windows(9).position(|w| w == [2; 9]).expect("the payload is there");
        bytes[at + 1500..at + 2000].fill(0);
    });
    let (log, report) =
        SegmentedLog::open(disk.directory("log"), LogOptions::default()).expect("open");
    assert_eq!(report.last_index, LogIndex(1));
    assert!(report.torn_bytes > 6000, "{report:?}");
    // The new batch 2 has the old one's length. The old batch 3 must not reappear after it.
    log.wait(log.append(vec![entry(2, 9)]).expect("append")).expect("wait");
    drop(log);
    let (log, report) =
        SegmentedLog::open(disk.directory("log"), LogOptions::default()).expect("open");
    assert_eq!((report.last_index, report.torn_bytes), (LogIndex(2), 0));
    assert_eq!(log.read(LogIndex(2)..LogIndex(9), 0).expect("read"), vec![entry(2, 9)]);
}
