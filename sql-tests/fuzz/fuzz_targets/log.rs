//! A log with any damage fails to open or returns only entries that were written, without gaps.
//! Without damage it returns all of them.

#![no_main]

// The shard's crate would add DataFusion to the instrumented build.
#[allow(dead_code, unused_imports, reason = "the shard uses the rest")]
#[path = "../../../shard-node/src/log/mod.rs"]
mod log;
#[allow(dead_code, reason = "the shard uses the rest")]
#[path = "../../../shard-node/src/release.rs"]
mod release;

use cortex_shard_api::ids::{LogIndex, Term};
use log::{Entry, LogOptions, Prefill, SegmentedLog, ShardLog, crash_files::CrashDisk};

/// The file, the offset, the new bytes, and true if the file ends after them.
type Damage = (u8, u16, Vec<u8>, bool);

/// Appends entries of these sizes, and returns the disk after a close or a kill.
fn write(sizes: &[u16], is_closed: bool, is_prefilled: bool) -> (CrashDisk, Vec<Entry>) {
    let disk = CrashDisk::new();
    let prefill = if is_prefilled { Prefill::Inline } else { Prefill::Off };
    let options = LogOptions { segment_bytes: 12 << 10, prefill, ..LogOptions::default() };
    let (log, _) = SegmentedLog::open(disk.directory("log"), options).expect("an empty log opens");
    let entry = |(index, size): (u8, &u16)| Entry {
        term: Term(1),
        index: LogIndex(index.into()),
        payload: vec![index; usize::from(*size) % 3000].into(),
    };
    let entries: Vec<Entry> = (1..=32).zip(sizes).map(entry).collect();
    for batch in entries.chunks(2) {
        log.append(batch.to_vec()).and_then(|ticket| log.wait(ticket)).expect("a healthy disk");
    }
    (if is_closed { disk } else { disk.image_after_kill() }, entries)
}

libfuzzer_sys::fuzz_target!(|input: (bool, bool, Vec<u16>, Vec<Damage>)| {
    let (is_closed, is_prefilled, sizes, damages) = input;
    let (disk, written) = write(&sizes, is_closed, is_prefilled);
    let names = disk.names("log");
    for (file, at, new, is_cut) in &damages {
        disk.damage("log", &names[usize::from(*file) % names.len()], |bytes| {
            let at = usize::from(*at) % (bytes.len() + 1);
            let end = if *is_cut { bytes.len() } else { bytes.len().min(at + new.len()) };
            bytes.splice(at..end, new.iter().copied());
        });
    }
    let options = LogOptions { prefill: Prefill::Off, ..LogOptions::default() };
    let log = match SegmentedLog::open(disk.directory("log"), options) {
        Ok((log, _)) => log,
        Err(error) => return assert!(!damages.is_empty(), "{error}"),
    };
    let log: &dyn ShardLog = &log;
    let found: Result<Vec<Entry>, _> = log.replay(log.first_index()..LogIndex(u64::MAX)).collect();
    let found = found.expect("a log that opens can be read");
    assert!(written.starts_with(&found), "an entry is invented or missing in the middle");
    assert!(!damages.is_empty() || found.len() == written.len(), "an entry is lost");
});
