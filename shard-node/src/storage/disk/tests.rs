use std::{collections::BTreeMap, fs, thread};

use bytes::Bytes;

use super::*;
use crate::{
    apply::next_deletes,
    storage::{KEY_BYTES_MAX, KeyRange},
};

const SMALL: DiskOptions =
    DiskOptions { cache_bytes: 1 << 20, open_tables_max: 10, expect: Expect::Anything };

fn flush(storage: &DiskStorage) {
    let token = storage.begin_flush().expect("a flush");
    while !storage.is_flushed(&token) {
        thread::sleep(Duration::from_millis(1));
    }
}

fn put(key: &[u8], value: &[u8]) -> Op {
    Op { keyspace: Keyspace::Rows, key: key.to_vec().into(), value: Some(value.to_vec().into()) }
}

#[test]
fn background_failure_is_reported_and_not_awaited() {
    let directory = tempfile::tempdir().expect("a directory");
    let storage = DiskStorage::open(directory.path(), SMALL);
    let storage = Arc::new(storage.expect("a storage"));
    let tables = directory.path().join("keyspaces/1/tables");
    fs::rename(&tables, directory.path().join("away")).expect("nothing can be flushed");
    let (sender, failed) = std::sync::mpsc::channel();
    let writer = storage.clone();
    thread::spawn(move || {
        for n in 0..400u32 {
            let key = Bytes::copy_from_slice(&n.to_be_bytes());
            let value = Some(Bytes::from(vec![n as u8; 1 << 20]));
            let op = Op { keyspace: Keyspace::Rows, key, value };
            if let Err(error) = writer.apply(vec![op]) {
                let _ = sender.send(error);
                return;
            }
        }
    });
    let error = failed.recv_timeout(Duration::from_secs(60)).expect("an answer");
    assert!(matches!(&error, StorageError::Io(what) if what.contains("disk")), "{error:?}");
    assert!(storage.check().is_err());
    let health = storage.health();
    assert!(health.is_stalled && health.failure.is_some(), "{health:?}");
    fs::rename(directory.path().join("away"), tables).expect("a repair");
    while storage.check().is_err() {
        storage.tick();
        thread::sleep(Duration::from_millis(10));
    }
    flush(&storage);
    assert!(storage.snapshot().get(Keyspace::Rows, &[0; 4]).expect("a read").is_some());
}

/// Opens the rows of a state as release 0.3 does.
fn with_fjall(state: &Path, work: impl FnOnce(&fjall::Keyspace)) {
    fs::File::create(state.join("0.jnl")).expect("an empty journal");
    let database = fjall::Database::builder(state).open().expect("fjall opens the state");
    assert!(Keyspace::ALL.iter().all(|it| database.keyspace_exists(it.name())));
    work(&database.keyspace("rows", Default::default).expect("the rows"));
}

/// Release 0.3 can leave such a state, on which its own writers wait forever.
#[test]
fn write_to_a_full_level_0_proceeds_without_a_requested_compaction() {
    let directory = tempfile::tempdir().expect("a directory");
    drop(DiskStorage::open(directory.path(), SMALL).expect("a storage"));
    with_fjall(directory.path(), |rows| {
        for n in 0..30 {
            let mut file = rows.tree.ingestion().expect("an ingestion");
            file.write("key", n.to_string()).expect("a row");
            file.finish().expect("a file");
        }
    });
    let storage = DiskStorage::open(directory.path(), SMALL).expect("a storage");
    let before = storage.snapshot();
    storage.apply(vec![Op { value: None, ..put(b"key", b"") }]).expect("written");
    assert!(storage.trees[0].height() < 24);
    let found =
        [before, storage.snapshot()].map(|it| it.get(Keyspace::Rows, b"key").expect("a read"));
    assert_eq!(found, [Some(Bytes::from("29")), None]);
}

#[test]
fn previous_release_and_this_one_take_turns_on_a_state() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut model = BTreeMap::new();
    let changes = |turn: u8| {
        (0..=u8::MAX)
            .step_by(usize::from(turn % 5 + 1))
            .map(move |key| (key, (key % 3 != turn % 3).then_some(turn)))
    };
    let live = |model: &BTreeMap<u8, Option<u8>>| {
        Vec::from_iter(model.iter().filter_map(|(key, value)| Some((*key, (*value)?))))
    };
    for round in (0..80).step_by(20) {
        let storage = DiskStorage::open(directory.path(), SMALL).expect("a storage");
        let found = storage.snapshot().range(Keyspace::Rows, KeyRange::prefix(&[]), false);
        let found = found.map(|it| it.expect("an entry")).map(|(key, value)| (key[0], value[0]));
        assert_eq!(Vec::from_iter(found), live(&model));
        // The tree starts no compaction for these runs, so they also fill level 0.
        for turn in round..round + 9 {
            let op = |(key, value): (u8, Option<u8>)| Op {
                value: value.map(|it| vec![it].into()),
                ..put(&[key], b"")
            };
            let files = storage.trees[0].prepare(&mut |sink| {
                changes(turn).map(op).try_for_each(|it| sink(&it.key, it.value.as_deref()))
            });
            storage.trees[0].link(files.expect("files")).expect("a run");
            model.extend(changes(turn));
        }
        storage.trees[0].save().expect("a manifest");
        drop(storage);
        with_fjall(directory.path(), |rows| {
            for turn in round + 9..round + 12 {
                let found = rows.iter().map(|it| it.into_inner().expect("an entry"));
                assert_eq!(
                    Vec::from_iter(found.map(|(key, value)| (key[0], value[0]))),
                    live(&model)
                );
                for (key, value) in changes(turn) {
                    let old = rows.get([key]).expect("a read").map(|it| it[0]);
                    assert_eq!(old, model.insert(key, value).flatten());
                    value
                        .map_or_else(|| rows.remove([key]), |it| rows.insert([key], [it]))
                        .expect("a write");
                }
                rows.rotate_memtable_and_wait().expect("a flush");
            }
            if round == 40 {
                rows.major_compact().expect("a compaction");
            }
        });
    }
}

#[test]
fn damaged_block_is_reported_with_its_file_and_offset() {
    let directory = tempfile::tempdir().expect("a directory");
    let storage = DiskStorage::open(directory.path(), SMALL).expect("a storage");
    storage.apply(vec![put(b"key", b"0123456789abcdefghijklmnopqrstuvwxyz")]).expect("a row");
    flush(&storage);
    let path = directory.path().join("keyspaces/1/tables/0");
    let mut bytes = fs::read(&path).expect("a file");
    // The first block is the data block, and its header is shorter than this.
    bytes[50] ^= 1;
    fs::write(path, bytes).expect("a file");
    let error = storage.snapshot().get(Keyspace::Rows, b"key").expect_err("damage").to_string();
    assert!(error.starts_with("could not read the block at offset 0 of /"), "{error}");
    assert!(error.contains(": the data does not match its checksum (storage "), "{error}");
}

#[test]
fn open_snapshot_keeps_no_later_memtables() {
    let directory = tempfile::tempdir().expect("a directory");
    let storage = DiskStorage::open(directory.path(), SMALL);
    let storage = storage.expect("a storage");
    let key = |n: u32| Bytes::copy_from_slice(&n.to_be_bytes());
    let mut rows = (0..300_000).map(|n| {
        Ok(Op { keyspace: Keyspace::Rows, key: key(n), value: Some(Bytes::from_static(b"row")) })
    });
    storage.ingest(Keyspace::Rows, &mut rows).expect("rows");
    let mut left = KeyRange { start: Bytes::new(), end: None };
    let (mut most, _open) = (0, storage.snapshot());
    while let Some(ops) =
        next_deletes(&*storage.snapshot(), Keyspace::Rows, &mut left).expect("a read")
    {
        storage.apply(ops).expect("deleted");
        flush(&storage);
        most = most.max(storage.bytes_kept());
    }
    assert!(most < 8 << 20, "{most} bytes of memtables");
    let snapshot = storage.snapshot();
    assert!(snapshot.range(Keyspace::Rows, KeyRange::prefix(&[]), false).next().is_none());
}

#[test]
fn compaction_keeps_the_versions_of_linked_rows() {
    let directory = tempfile::tempdir().expect("a directory");
    let storage = DiskStorage::open(directory.path(), SMALL).expect("a storage");
    for n in 1..=8 {
        let rows = [put(&[n], &[0; 9]), put(b"copied", &[7; 9])];
        let prepared = storage.prepare(Keyspace::Rows, &mut |sink| {
            rows.iter().try_for_each(|it| sink(&it.key, it.value.as_deref()))
        });
        storage.link(prepared.expect("a file"), LogIndex(n.into())).expect("a link");
    }
    while storage.compact().expect("a compaction") {}
    assert!(storage.trees[0].height() < 5);
    let get =
        |key: &[u8]| storage.snapshot().get(Keyspace::Rows, key).expect("a read").expect("a row");
    (1..=8).for_each(|n| assert_eq!(get(&[n])[..], [0, 0, 0, 0, 0, 0, 0, n, 0]));
    assert_eq!(get(b"copied")[..], [7; 9]);
}

#[test]
fn dropping_files_spares_other_prefixes_and_open_snapshots() {
    let directory = tempfile::tempdir().expect("a directory");
    let storage = DiskStorage::open(directory.path(), SMALL).expect("a storage");
    for prefix in *b"abc" {
        let put = |n: u8| Op {
            keyspace: Keyspace::Rows,
            key: Bytes::from(vec![prefix, n]),
            value: Some(Bytes::from_static(b"row")),
        };
        storage.ingest(Keyspace::Rows, &mut (0..100).map(put).map(Ok)).expect("a file");
    }
    let before = storage.snapshot();
    assert!(storage.drop_files(Keyspace::Rows, b"b").expect("dropped"));
    assert!(!storage.drop_files(Keyspace::Rows, b"b").expect("nothing to drop"));
    let counts = |snapshot: Arc<dyn StorageSnapshot>| {
        [b"a", b"b", b"c"]
            .map(|it| snapshot.range(Keyspace::Rows, KeyRange::prefix(it), false).count())
    };
    assert_eq!(counts(storage.snapshot()), [100, 0, 100]);
    assert_eq!(counts(before), [100, 100, 100]);
}

#[test]
fn deleted_jobs_of_a_queue_do_not_pile_up() {
    let directory = tempfile::tempdir().expect("a directory");
    let storage = DiskStorage::open(directory.path(), SMALL).expect("a storage");
    let op = |n: u32, is_put: bool| Op {
        keyspace: Keyspace::Rows,
        key: Bytes::copy_from_slice(&u64::from(n).to_be_bytes()),
        value: is_put.then(|| Bytes::from_static(b"job")),
    };
    for n in 0..50_000 {
        storage.apply(vec![op(n, false), op(n + 1, true)]).expect("written");
    }
    let n_entries = storage.trees[0].active().entries().count();
    assert!(n_entries < 10_000, "{n_entries}");
    let jobs = storage.snapshot().range(Keyspace::Rows, KeyRange::prefix(&[0; 4]), false);
    assert_eq!(jobs.map(|job| job.expect("a job").0).collect::<Vec<_>>(), [op(50_000, true).key]);
}

#[test]
fn lookups_of_oversized_keys_find_nothing() {
    let directory = tempfile::tempdir().expect("a directory");
    let storage = DiskStorage::open(directory.path(), SMALL).expect("a storage");
    let key = |byte: u8, length: usize| Bytes::from(vec![byte; length]);
    let keys = [key(b'a', 1), key(b'b', KEY_BYTES_MAX), key(b'c', 1)];
    let put = |key: &Bytes| Op {
        keyspace: Keyspace::Rows,
        key: key.clone(),
        value: Some(Bytes::from_static(b"v")),
    };
    storage.apply(keys.iter().map(put).collect()).expect("three rows");
    let snapshot = storage.snapshot();
    let long = key(b'b', KEY_BYTES_MAX + 1);
    assert_eq!(snapshot.get(Keyspace::Rows, &long).expect("a read"), None);
    let within = |start: &Bytes, end: Option<&Bytes>| -> Vec<Bytes> {
        let range = KeyRange { start: start.clone(), end: end.cloned() };
        let found = snapshot.range(Keyspace::Rows, range, false);
        found.map(|entry| entry.expect("an entry").0).collect()
    };
    assert_eq!(within(&long, None), keys[2..]);
    assert_eq!(within(&keys[0], Some(&long)), keys[..2]);
    assert_eq!(within(&keys[1], Some(&long)), keys[1..2]);
    assert!(within(&long, Some(&key(b'b', KEY_BYTES_MAX + 2))).is_empty());
}

#[test]
fn new_rows_are_rejected_while_too_many_runs_are_not_compacted() {
    let directory = tempfile::tempdir().expect("a directory");
    let storage = DiskStorage::open(directory.path(), SMALL).expect("a storage");
    let check = || {
        futures::executor::block_on(
            crate::space::Space::new(cortex_shard_api::ShardId(1), directory.path())
                .check(&storage),
        )
    };
    for _ in 0..64 {
        check().expect("few runs");
        let files = storage.trees[0].prepare(&mut |sink| sink(b"key", Some(b"row")));
        storage.trees[0].link(files.expect("files")).expect("a run");
    }
    check().expect_err("too many runs");
    storage.compact().expect("a compaction");
    check().expect("few runs");
}
