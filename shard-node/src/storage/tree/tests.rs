//! Runs flushes and compactions by hand, on files that are a thousandth of their usual size.

use std::{collections::BTreeMap, fs, thread, time::Duration};

use bytes::Bytes;
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::{policy::GARBAGE_SHARE, *};
use crate::storage::{
    Keyspace,
    disk::{Expect, directory},
};

const SIZES: Sizes = Sizes { file: 32 << 10 };
const VALUE_BYTES: usize = 100;

/// A table and a row.
type Key = (u32, u32);

struct Fixture {
    tree: Arc<Tree>,
    model: BTreeMap<Bytes, Bytes>,
    random: SmallRng,
    /// The size of every file that the tree has had.
    written: BTreeMap<u64, u64>,
    highest: usize,
    _directory: tempfile::TempDir,
}

fn open(path: &Path) -> Arc<Tree> {
    Tree::open(path, Arc::new(Caches::new(1 << 20, 100)), SIZES).expect("a tree")
}

fn bytes((table, row): Key) -> Bytes {
    [table, row].map(u32::to_be_bytes).concat().into()
}

fn rows(
    table: u32,
    rows: impl IntoIterator<Item = u32>,
    is_put: bool,
) -> impl Iterator<Item = (Key, bool)> {
    rows.into_iter().map(move |row| ((table, row), is_put))
}

fn contents(sources: &Sources) -> BTreeMap<Bytes, Bytes> {
    let entries = sources.entries((Bytes::new(), bytes((u32::MAX, 0))), false);
    entries.collect::<Result<_, _>>().expect("all entries")
}

impl Fixture {
    fn new(seed: u64) -> Fixture {
        let place = tempfile::tempdir().expect("a directory");
        directory::prepare(place.path(), Expect::Anything).expect("a state");
        let tree = open(&directory::tree_path(place.path(), Keyspace::Rows));
        let (model, written, highest) = Default::default();
        Fixture {
            tree,
            model,
            random: SmallRng::seed_from_u64(seed),
            written,
            highest,
            _directory: place,
        }
    }

    fn add(&mut self, changes: impl Iterator<Item = (Key, bool)>) {
        let changes = BTreeMap::from_iter(changes);
        let files = self.tree.prepare(&mut |sink| {
            changes.iter().try_for_each(|(&key, is_put)| {
                if !is_put {
                    self.model.remove(&bytes(key));
                    return sink(&bytes(key), None);
                }
                let value = Bytes::copy_from_slice(&self.random.random::<[u8; VALUE_BYTES]>());
                self.model.insert(bytes(key), value.clone());
                sink(&bytes(key), Some(&value))
            })
        });
        self.tree.link(files.expect("files")).expect("a run");
        self.tree.save().expect("a manifest");
    }

    fn write(&mut self, changes: impl Iterator<Item = (Key, bool)>) {
        self.add(changes);
        loop {
            self.written.extend(self.tree.runs().concat().iter().map(|it| (it.id(), it.bytes)));
            if !self.tree.compact_once(GARBAGE_SHARE).expect("a compaction") {
                break;
            }
        }
        self.highest = self.highest.max(self.tree.height());
    }

    fn stored(&self) -> u64 {
        bytes_of(&self.tree.runs().concat())
    }

    fn written(&self) -> u64 {
        self.written.values().sum()
    }

    fn check(&self) {
        assert!(contents(&self.tree.sources(1)) == self.model);
    }

    /// Waits until the directory has only this many table files.
    fn await_files(&self, n_files: usize) {
        while fs::read_dir(self.tree.directory.join("tables")).expect("files").count() != n_files {
            thread::sleep(Duration::from_millis(1));
        }
    }
}

#[test]
fn snapshots_and_restarts_match_a_map_under_concurrent_compactions() {
    for seed in 0..8 {
        let (mut it, mut random) = (Fixture::new(seed), SmallRng::seed_from_u64(seed));
        let mut snapshots = Vec::new();
        for turn in 1..=120 {
            let mut changes = Vec::new();
            for _ in 0..random.random_range(1..4) {
                let (start, step) =
                    (random.random_range(0..3_000), 1 << random.random_range(0..10));
                let keys = (start..3_000).step_by(step).take(1 << random.random_range(0..12));
                changes.extend(rows(random.random_range(0..3), keys, random.random_bool(0.7)));
            }
            if seed % 2 == 0 {
                it.write(changes.into_iter());
            } else {
                it.add(changes.into_iter());
                it.tree.wake();
            }
            if turn % 5 == 0 {
                snapshots.push((it.tree.sources(1), it.model.clone()));
            }
            if turn % 30 == 0 {
                assert!(snapshots.drain(..).all(|(old, model)| contents(&old) == model), "{seed}");
                it.tree.close();
                it.tree = open(&it.tree.directory);
                it.check();
                it.await_files(it.tree.runs().concat().len());
            }
        }
    }
}

#[test]
fn rows_in_key_order_are_written_once() {
    let mut it = Fixture::new(0);
    for start in (0..10_000).step_by(200) {
        it.write(rows(1, start..start + 200, true).chain(rows(2, start..start + 200, true)));
    }
    assert_eq!((it.written(), it.highest), (it.stored(), 1));
}

#[test]
fn random_inserts_keep_rewrites_and_height_low() {
    let (mut it, mut random) = (Fixture::new(0), SmallRng::seed_from_u64(0));
    for _ in 0..500 {
        it.write(rows(1, (0..75).map(|_| random.random()), true));
    }
    it.check();
    let found = (it.written() / it.stored(), it.highest);
    assert!(found.0 < 10 && found.1 <= 7, "{found:?}");
}

#[test]
fn queue_and_counter_do_not_rewrite_a_table_between_them() {
    let mut it = Fixture::new(0);
    it.write(rows(2, 0..5_000, true));
    let loaded = it.tree.runs().concat();
    for turn in 0..100 {
        let jobs = rows(3, turn..turn + 1, false).chain(rows(3, turn + 1..turn + 3, true));
        it.write(rows(1, [0], true).chain(jobs));
    }
    let files = it.tree.runs().concat();
    assert!(loaded.iter().all(|old| files.iter().any(|it| it.id() == old.id())));
    assert!(files.len() < loaded.len() + 20, "{}", files.len());
}

#[test]
fn space_returns_after_updates_and_deletes_although_sparse_runs_lie_between() {
    let mut it = Fixture::new(0);
    let sparse = || rows(1, (0..30_000).step_by(1_999), true);
    it.write(sparse());
    it.write(rows(1, 0..30_000, true));
    let loaded = it.stored();
    assert!(it.written() < loaded * 11 / 10, "the load is rewritten");
    it.write(sparse());
    it.write(rows(1, 0..30_000, true));
    assert!(it.stored() < loaded * 11 / 10, "{} of {loaded}", it.stored());
    assert!(it.written() < loaded * 4, "{} for {loaded}", it.written());
    it.write(sparse());
    it.write(rows(1, (0..30_000).step_by(2), false));
    assert!(it.stored() < loaded * 6 / 10, "{} of {loaded}", it.stored());
    for start in (0..27_000).step_by(100) {
        it.write(rows(1, start..start + 100, false));
    }
    assert!(it.stored() < loaded / 10, "{} of {loaded}", it.stored());
    it.check();
}

#[test]
fn one_file_of_tombstones_frees_more_than_one_compaction_can_read() {
    let mut it = Fixture::new(0);
    it.write(rows(1, 0..10_000, true));
    let runs = it.tree.runs();
    let mut output = Output::new(&it.tree, &runs, 1);
    output.keep_in_one_file();
    for key in std::mem::take(&mut it.model).into_keys() {
        output.push(&key, None).expect("a tombstone");
    }
    let added = output.finish().expect("a file");
    it.tree.install(|files| files.extend(added), None).expect("a manifest");
    it.write(std::iter::empty());
    assert_eq!(it.stored(), 0);
}

#[test]
fn small_appends_to_many_tables_are_joined() {
    let mut it = Fixture::new(0);
    for row in (0..1_000).step_by(5) {
        it.write((0..5).flat_map(|table| rows(table, row..row + 5, true)));
    }
    it.check();
    let found = (it.tree.runs().concat().len(), it.written() / it.stored());
    assert!(found.0 < 300 && found.1 < 4, "{found:?} after 1,000 appends");
}

#[test]
fn snapshot_keeps_only_its_own_files() {
    let mut it = Fixture::new(0);
    it.write(rows(1, 0..100, true));
    let (old, expected) = (it.tree.sources(1), it.model.clone());
    (0..20).for_each(|_| it.write(rows(1, 0..100, true)));
    it.await_files(2);
    assert_eq!(contents(&old), expected);
    drop(old);
    it.await_files(1);
}

#[test]
fn compactions_continue_around_a_damaged_file() {
    let mut it = Fixture::new(0);
    it.write(rows(1, 0..200, true));
    let path = it.tree.opener.path_of(0);
    let mut file = fs::read(&path).expect("a file");
    file[10_000] ^= 1;
    fs::write(&path, file).expect("damage");
    it.add(rows(1, 0..200, true).step_by(2));
    let error = it.tree.compact_once(GARBAGE_SHARE).expect_err("damage");
    assert!(matches!(&error, StorageError::Corrupt(it) if it.contains("tables/0")), "{error}");
    it.await_files(2);
    (0..30).for_each(|_| it.write(rows(1, 0..200, true).step_by(2)));
    assert!(it.highest <= 5, "{}", it.highest);
    let sources = it.tree.sources(1);
    let found = it.model.iter().filter_map(|(key, value)| Some((sources.get(key).ok()?, value)));
    let n_read = found.inspect(|(found, value)| assert_eq!(found.as_ref(), Some(*value))).count();
    assert!((175..200).contains(&n_read), "{n_read}");
}

#[test]
fn failed_manifest_changes_nothing() {
    let mut it = Fixture::new(0);
    (0..2).for_each(|_| it.add(rows(1, 0..100, true)));
    let obstacle = it.tree.directory.join("current.new");
    fs::create_dir(&obstacle).expect("an obstacle");
    it.tree.compact_once(GARBAGE_SHARE).expect_err("no manifest");
    it.await_files(2);
    fs::remove_dir(obstacle).expect("a repair");
    it.tree.close();
    it.tree = open(&it.tree.directory);
    assert!(it.tree.compact_once(GARBAGE_SHARE).expect("a compaction"));
    it.check();
}

fn flip(path: &Path, offset: usize) {
    let mut file = fs::read(path).expect("a file");
    file[offset] ^= 0x80;
    fs::write(path, file).expect("damage");
}

#[test]
fn failed_manifest_commits_leak_no_files() {
    let mut it = Fixture::new(0);
    (0..2).for_each(|_| it.add(rows(1, 0..100, true)));
    let current = it.tree.directory.join("current");
    fs::remove_file(&current).and_then(|()| fs::create_dir(&current)).expect("an obstacle");
    (0..5).for_each(|_| drop(it.tree.compact_once(GARBAGE_SHARE).expect_err("no commit")));
    it.await_files(3);
    fs::remove_dir(current).expect("a repair");
    it.write(std::iter::empty());
    it.await_files(1);
    assert_eq!(fs::read_dir(&it.tree.directory).expect("files").count(), 3);
    it.check();
}

#[test]
fn compaction_that_panics_is_not_chosen_again() {
    let mut it = Fixture::new(0);
    (0..2).for_each(|_| it.add(rows(1, 0..100, true)));
    let runs = it.tree.runs();
    let inputs = policy::choose(&runs, SIZES, u64::MAX, GARBAGE_SHARE, None).expect("a compaction");
    compaction::guarded::<()>(&inputs, || panic!("a bug")).expect_err("a panic");
    let mut health = Default::default();
    it.tree.report(&mut health);
    assert!(health.failure.is_some() && health.damage.is_none());
    assert!(!it.tree.repair_once().expect("no repair"));
    assert!(!it.tree.compact_once(GARBAGE_SHARE).expect("no compaction"));
    it.check();
}

#[test]
fn queue_above_a_damaged_file_stays_small() {
    let mut it = Fixture::new(0);
    it.write(rows(1, 0..10, true).chain(rows(3, 0..150, true)));
    flip(&it.tree.opener.path_of(0), 10_000);
    let sources = it.tree.sources(1);
    assert!(it.model.keys().any(|key| sources.get(key).is_err()));
    for start in (0..10_000).step_by(100) {
        it.write(rows(2, start..start + 100, true));
        it.write(rows(2, start..start + 100, false));
    }
    assert!(it.highest <= 6 && it.stored() < 100_000, "{} runs, {}", it.highest, it.stored());
}

#[test]
fn damaged_block_is_removed_only_with_its_own_table() {
    let mut it = Fixture::new(0);
    it.write(rows(1, 0..10, true).chain(rows(3, 0..150, true)));
    flip(&it.tree.opener.path_of(0), 10_000);
    let sources = it.tree.sources(1);
    assert!(it.model.keys().any(|key| sources.get(key).is_err()));
    assert!(!it.tree.repair_once().expect("no repair"));
    let dropped =
        [1_u32, 3].map(|table| it.tree.drop_damage(&table.to_be_bytes()).expect("a read"));
    assert_eq!(dropped, [false, true]);
    assert!(contents(&it.tree.sources(1)).iter().take(10).eq(it.model.iter().take(10)));
}

fn scrub(tree: &Tree) {
    tree.scrub().into_iter().for_each(|mut step| while step().is_ok_and(|n| n > 0) {});
}

#[test]
fn flipped_bit_after_the_data_blocks_is_repaired_without_loss() {
    let mut it = Fixture::new(0);
    it.write(rows(1, 0..3, true));
    for distance in (1..200).chain((200..).step_by(7)) {
        let file = it.tree.runs()[0][0].clone();
        let offset = fs::metadata(&*file.table.path).expect("a file").len() - distance;
        if offset < file.table.regions.index.expect("an index").offset().0 {
            return;
        }
        it.tree.close();
        flip(&file.table.path, offset as usize);
        it.tree = open(&it.tree.directory);
        scrub(&it.tree);
        it.tree.repair_once().expect("a repair");
        assert_ne!(it.tree.runs()[0][0].id(), file.id(), "offset {offset}");
        it.check();
    }
}

#[test]
fn scrub_replaces_a_damaged_manifest_and_accepts_intact_files() {
    let mut it = Fixture::new(0);
    it.write(rows(1, 0..1_000, true));
    flip(&it.tree.directory.join("current"), 10);
    scrub(&it.tree);
    assert!(it.tree.runs().concat().iter().all(|it| it.damage().is_none()));
    it.tree.close();
    it.tree = open(&it.tree.directory);
    it.check();
}

#[test]
fn vacuum_reclaims_only_the_garbage_of_its_table() {
    let mut it = Fixture::new(0);
    it.write((1..=2).flat_map(|table| rows(table, 0..5_000, true)));
    it.write((1..=2).flat_map(|table| rows(table, (0..5_000).step_by(10), false)));
    it.tree.vacuum(&[cortex_shard_api::StorageId(2)], &|| true).expect("compactions");
    let n_entries = [1_u32, 2].map(|table| {
        let files =
            it.tree.runs().concat().into_iter().filter(|it| it.overlaps(&table.to_be_bytes()));
        files.map(|it| it.table.metadata.item_count).sum::<u64>()
    });
    assert_eq!(n_entries, [5_500, 4_500]);
    it.check();
}

#[test]
fn link_writes_nothing_unless_a_memtable_would_hide_its_keys() {
    let it = Fixture::new(0);
    let (tree, version) = (&it.tree, it.tree.durable_version());
    let link = |key| {
        let files = tree.prepare(&mut |sink| sink(&bytes(key), Some(b"linked")));
        tree.link(files.expect("files")).expect("a run");
    };
    tree.active().insert(lsm_tree::InternalValue::new_tombstone(bytes((2, 0)), 0));
    tree.seal();
    [(1, 0), (3, 0)].into_iter().for_each(link);
    assert_eq!((tree.durable_version(), tree.n_sealed()), (version, 1));
    link((2, 0));
    assert_eq!((contents(&tree.sources(1)).len(), tree.n_sealed()), (3, 0));
    assert!(!tree.is_flushed_before(1), "a checkpoint must wait for the manifest");
    assert!(tree.save().expect("a manifest") && tree.is_flushed_before(1));
    tree.close();
    assert_eq!(contents(&open(&tree.directory).sources(1)).len(), 3);
}
