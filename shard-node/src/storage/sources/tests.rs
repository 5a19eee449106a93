use std::{ops::ControlFlow, sync::Arc, thread, time::Duration};

use bytes::Bytes;
use proptest::prelude::*;

use crate::storage::{
    KeyRange, Keyspace, Op, Storage, StorageSnapshot,
    disk::{DiskOptions, DiskStorage, Expect},
    memory::MemoryStorage,
};

/// Neighbors, one whose successor has a shorter bound, one that shares a place, and the last one.
const STORAGES: [u32; 6] = [1, 2, 255, 256, 1_025, u32::MAX];

#[derive(Clone, Debug)]
enum Step {
    Write(Vec<(Bytes, bool)>),
    Ingest(Vec<(Bytes, bool)>),
    Flush { waits: bool },
    Compact,
}

fn key(storage: u32, n: u8) -> Bytes {
    [&storage.to_be_bytes()[..], &[n]].concat().into()
}

fn step() -> impl Strategy<Value = Step> {
    let change = (prop::sample::select(&STORAGES[..]), 0..12u8, prop::bool::weighted(0.7));
    let change = change.prop_map(|(storage, n, is_put)| (key(storage, n), is_put));
    let changes = prop::collection::vec(change, 1..12).prop_map(|mut changes| {
        changes.sort();
        changes.dedup_by(|next, kept| next.0 == kept.0);
        changes
    });
    prop_oneof![
        8 => changes.clone().prop_map(Step::Write),
        1 => changes.prop_map(Step::Ingest),
        3 => any::<bool>().prop_map(|waits| Step::Flush { waits }),
        1 => Just(Step::Compact),
    ]
}

fn open(directory: &tempfile::TempDir) -> DiskStorage {
    let options =
        DiskOptions { cache_bytes: 1 << 20, open_tables_max: 10, expect: Expect::Anything };
    DiskStorage::open(directory.path(), options).expect("a storage")
}

fn flush(storage: &dyn Storage) {
    let token = storage.begin_flush().expect("a flush");
    while !storage.is_flushed(&token) {
        thread::sleep(Duration::from_millis(1));
    }
}

fn perform(storage: &dyn Storage, step: &Step, number: u8) {
    // Large values spread the versions of a key over several blocks.
    let value = Bytes::from(vec![number; 1_500]);
    let op = |(key, is_put): &(Bytes, bool)| Op {
        keyspace: Keyspace::Index,
        key: key.clone(),
        value: is_put.then(|| value.clone()),
    };
    match step {
        Step::Write(changes) => storage.apply(changes.iter().map(op).collect()).expect("a write"),
        Step::Ingest(changes) => {
            storage.ingest(Keyspace::Index, &mut changes.iter().map(op).map(Ok)).expect("a file");
        }
        Step::Flush { waits: true } => flush(storage),
        Step::Flush { waits: false } => drop(storage.begin_flush().expect("a flush")),
        Step::Compact => while storage.compact().expect("a compaction") {},
    }
}

/// Returns the answers to many reads, with each value as its first byte.
fn answers(snapshot: &Arc<dyn StorageSnapshot>) -> Vec<Vec<(Bytes, u8)>> {
    let scan = |range: &KeyRange, reverse| -> Vec<(Bytes, u8)> {
        let entries = snapshot.range(Keyspace::Index, range.clone(), reverse);
        entries.map(|entry| entry.expect("an entry")).map(|(key, value)| (key, value[0])).collect()
    };
    let mut answers = Vec::new();
    for storage in STORAGES {
        let part =
            |start, end| KeyRange { start: key(storage, start), end: Some(key(storage, end)) };
        let below = KeyRange { start: Bytes::new(), end: Some(key(storage, 6)) };
        let whole = KeyRange::prefix(&storage.to_be_bytes());
        for range in [below, whole, part(0, 1), part(3, 8), part(11, 12)] {
            let mut visited = Vec::new();
            let mut visitor = |key: &[u8], value: &[u8]| {
                visited.push((Bytes::copy_from_slice(key), value[0]));
                ControlFlow::Continue(())
            };
            snapshot.visit(Keyspace::Index, range.clone(), &mut visitor).expect("a scan");
            answers.extend([scan(&range, false), scan(&range, true), visited]);
        }
        let get = |key: Bytes| {
            snapshot.get(Keyspace::Index, &key).expect("a read").map(|value| (key, value[0]))
        };
        answers.push((0..12).filter_map(|n| get(key(storage, n))).collect());
        for other in [storage, 2] {
            let keys = Vec::from_iter((0..12).map(|n| key(storage, n)).chain([key(other, 3)]));
            let values = snapshot.get_many(Keyspace::Index, &keys).expect("a read");
            answers.push(
                keys.into_iter().zip(values).filter_map(|it| Some((it.0, it.1?[0]))).collect(),
            );
        }
    }
    answers
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn each_snapshot_reads_what_a_map_has(steps in prop::collection::vec(step(), 1..40)) {
        let directory = tempfile::tempdir().expect("a directory");
        let (disk, model) = (open(&directory), MemoryStorage::default());
        let mut snapshots = Vec::new();
        for (step, number) in steps.iter().zip(0..) {
            perform(&disk, step, number);
            perform(&model, step, number);
            snapshots.push((disk.snapshot(), model.snapshot()));
        }
        for (snapshot, expected) in &snapshots {
            prop_assert_eq!(answers(snapshot), answers(expected));
        }
    }
}

#[test]
fn partitioned_filter_admits_every_key() {
    let directory = tempfile::tempdir().expect("a directory");
    let storage = open(&directory);
    let key = |n: u32| Bytes::from([1, n].map(u32::to_be_bytes).concat());
    // Each key has a block of its own, so each read asks the filter. A partition has about 6,500 keys.
    let (n_keys, value) = (7_000, Some(Bytes::from(vec![0; 4 << 10])));
    let op = |n: u32| Ok(Op { keyspace: Keyspace::Index, key: key(2 * n), value: value.clone() });
    storage.ingest(Keyspace::Index, &mut (0..n_keys).map(op)).expect("a file");
    let snapshot = storage.snapshot();
    for n in 0..2 * n_keys {
        assert_eq!(
            snapshot.get(Keyspace::Index, &key(n)).expect("a read").is_some(),
            n % 2 == 0,
            "{n}"
        );
    }
}

#[test]
fn a_flush_asks_for_a_new_snapshot_and_a_write_does_not() {
    let directory = tempfile::tempdir().expect("a directory");
    let storage = open(&directory);
    drop(storage.snapshot());
    perform(&storage, &Step::Write(vec![(key(1, 0), true)]), 0);
    assert!(!storage.has_new_layout());
    flush(&storage);
    assert!(storage.has_new_layout());
}

#[test]
fn old_and_new_snapshots_find_their_version_of_a_counter() {
    let directory = tempfile::tempdir().expect("a directory");
    let (disk, model) = (open(&directory), MemoryStorage::default());
    let mut snapshots = Vec::new();
    for number in 0..60 {
        let step = Step::Write(vec![(key(1, number % 2 * 4), true), (key(1, 5), number % 7 != 0)]);
        perform(&disk, &step, number);
        perform(&model, &step, number);
        snapshots.push((disk.snapshot(), model.snapshot()));
    }
    flush(&disk);
    snapshots.push((disk.snapshot(), model.snapshot()));
    for (snapshot, expected) in &snapshots {
        assert_eq!(answers(snapshot), answers(expected));
    }
}

#[test]
fn scan_of_a_counter_does_not_visit_its_old_versions() {
    let directory = tempfile::tempdir().expect("a directory");
    let disk = open(&directory);
    for number in 0..2_000_u32 {
        perform(&disk, &Step::Write(vec![(key(1, 4), true)]), number as u8);
    }
    for reverse in [false, true] {
        super::memtable::N_VISITED.set(0);
        let range = KeyRange::prefix(&1_u32.to_be_bytes());
        assert_eq!(disk.snapshot().range(Keyspace::Index, range, reverse).count(), 1);
        assert!((1..20).contains(&super::memtable::N_VISITED.get()));
    }
}

#[test]
fn large_files_are_read_in_both_directions() {
    let directory = tempfile::tempdir().expect("a directory");
    let storage = open(&directory);
    let key = |n: u32| Bytes::from([&[0, 0, 0, 1][..], &n.to_be_bytes(), &[7; 200]].concat());
    let put = |n| Op { keyspace: Keyspace::Index, key: key(n), value: Some(key(n).slice(4..8)) };
    for first in [0, 2] {
        let mut ops = (first..20_000).step_by(4).map(put).map(Ok);
        storage.ingest(Keyspace::Index, &mut ops).expect("a file");
    }
    storage.compact().expect("a compaction");
    let snapshot = storage.snapshot();
    let scan = |start, end, reverse| {
        let range = KeyRange { start: key(start), end: Some(key(end)) };
        snapshot.range(Keyspace::Index, range, reverse).map(|entry| entry.expect("an entry").0)
    };
    for n in (0..20_000).rev() {
        let found = snapshot.get(Keyspace::Index, &key(n)).expect("a read");
        assert_eq!(found, put(n).value.filter(|_| n % 2 == 0));
        assert_eq!(scan(0, n + 1, true).next(), Some(key(n / 2 * 2)));
    }
    assert!(scan(1, 20_000, false).eq((2..20_000).step_by(2).map(key)));
    assert!(scan(0, 20_000, true).eq((0..20_000).step_by(2).rev().map(key)));
}

#[test]
fn memtable_does_not_keep_the_log_entry_of_a_small_write() {
    let directory = tempfile::tempdir().expect("a directory");
    let (storage, entry) = (open(&directory), Bytes::from(vec![1; 1 << 20]));
    let (key, value) = (entry.slice(..20), Some(entry.slice(20..30)));
    storage.apply(vec![Op { keyspace: Keyspace::Index, key, value }]).expect("a write");
    assert!(entry.is_unique());
}
