use std::{cell::Cell, collections::BTreeMap, fs};

use parking_lot::RwLock;
use rand::prelude::*;

use super::*;

thread_local! {
    pub(super) static BYTES_READ: Cell<u64> = const { Cell::new(0) };
}

const ROWS: Keyspace = Keyspace::Rows;

type Final = (Bytes, Option<Bytes>, Option<u64>);

fn final_writes(set: &mut WriteSet) -> Result<Vec<Final>, StorageError> {
    let (mut walk, mut all) = (set.final_writes()?, Vec::new());
    let mut add = |it: FinalWrite<'_>| {
        all.push((Bytes::copy_from_slice(it.key), it.value.map(Bytes::copy_from_slice), it.base));
        ControlFlow::Break(())
    };
    while walk.resume(set, &mut add)? {}
    Ok(all)
}

/// The keys are in three storages. Those of the last differ only after their heads.
fn key(n: u16) -> Bytes {
    let storage = usize::from(n / 100);
    [&[0, 0, 0, storage as u8][..], &vec![0; 10 * storage], &n.to_be_bytes()].concat().into()
}

#[derive(Default)]
struct Model(Vec<(Bytes, Option<Bytes>, Origin)>);

impl Model {
    fn visible(&self, visibility: Visibility) -> BTreeMap<Bytes, Option<Bytes>> {
        let mut all = BTreeMap::new();
        for (key, value, _) in self.0.iter().filter(|it| visibility.shows(it.2)) {
            all.insert(key.clone(), value.clone());
        }
        all
    }

    fn first_since(&self, key: &Bytes, mark: u32) -> Option<Origin> {
        self.0.iter().find(|it| it.0 == key && it.2.mark >= mark).map(|it| it.2)
    }
}

fn compare_with_model(seed: u64) -> Result<(), StorageError> {
    let (mut random, directory) =
        (StdRng::seed_from_u64(seed), tempfile::tempdir().expect("space"));
    let budget = [1_000, 20_000, usize::MAX][seed as usize % 3];
    let shared = Arc::new(RwLock::new(WriteSet::new(directory.path().into(), budget)));
    let (mut model, mut pins, mut n) = (Model::default(), vec![NEWEST], 0);
    let mut cursors = Vec::new();
    for mark in 0..80_u32 {
        let mut set = shared.write();
        for _ in 0..random.random_range(0..30) {
            n = if seed.is_multiple_of(4) {
                n + 1
            } else {
                n + random.random_range(0..2) * n * 7 + mark as u16 % 3
            } % 300;
            let len = [0, 3, 9, 20, 300, 700][random.random_range(0..6)];
            let value = random.random_bool(0.8).then(|| Bytes::from(vec![random.random(); len]));
            let origin = Origin { epoch: set.epoch, mark, base: random.random_range(0..3) };
            set.put(ROWS, &key(n), value.as_ref(), mark, Some(origin.base.into()));
            model.0.push((key(n), value, origin));
        }
        set.maybe_spill()?;
        let earlier = mark.saturating_sub(random.random_range(0..4));
        if random.random_bool(0.15) {
            set.rollback_to(earlier);
            model.0.retain(|it| it.2.mark < earlier);
            cursors.clear();
        }
        pins.push(set.pin().before(random.random_bool(0.3).then_some(earlier)));
        let pin = pins[random.random_range(0..pins.len())];
        let (visible, first) = (model.visible(pin), random.random_range(0..300));
        for key in (first..first + 10).chain([n]).map(key) {
            assert_eq!(set.get(ROWS, &key, pin)?.as_ref(), visible.get(&key), "seed {seed}");
            let expected = model.first_since(&key, earlier).map(|it| it.mark);
            assert_eq!(set.first_mark_since(ROWS, &key, earlier)?, expected, "seed {seed}");
            assert!(!set.is_free(ROWS, &key, &key) || model.first_since(&key, 0).is_none());
        }
        drop(set);
        let end = random.random_bool(0.8).then(|| key(random.random_range(0..300)));
        let (range, reverse) = (KeyRange { start: key(first / 2), end }, random.random_bool(0.5));
        let mut left: Vec<_> = visible.into_iter().filter(|it| range.contains(&it.0)).collect();
        if !reverse {
            left.reverse();
        }
        let step = if pin.epoch == u64::MAX { 400 } else { 30 };
        cursors.push((WriteCursor::new(shared.clone(), pin, ROWS, range, reverse), left, step));
        cursors.retain_mut(|(cursor, left, step)| {
            (0..*step).all(|_| {
                assert_eq!(cursor.peek().expect("a read"), left.pop().as_ref(), "seed {seed}");
                cursor.take().is_some()
            })
        });
    }
    let expected = model.visible(NEWEST).into_iter().filter_map(|(key, value)| {
        let base = Some(u64::from(model.first_since(&key, 0)?.base)).filter(|it| *it > 0);
        (value.is_some() || base.is_some()).then_some((key, value, base))
    });
    let mut set = shared.write();
    assert_eq!(final_writes(&mut set)?, expected.collect::<Vec<_>>(), "seed {seed}");
    drop(cursors);
    set.rollback_to(0);
    assert_eq!((set.bytes, fs::read_dir(&directory).expect("a list").count()), (0, 0));
    Ok(())
}

#[test]
fn writes_undos_and_spills_agree_with_a_list() -> Result<(), StorageError> {
    crate::tests::seeds_of("CORTEX_TEST_SEEDS", 0..48).try_for_each(compare_with_model)
}

/// Returns the bytes that a load reads for each key, if it looks each up before it writes it.
fn bytes_read_by_load(n_keys: u64, factor: u64) -> Result<u64, StorageError> {
    let directory = tempfile::tempdir().expect("a directory");
    let (mut set, before) = (WriteSet::new(directory.path().into(), 50_000), BYTES_READ.get());
    let key = |n: u64| [&[0; 4][..], &n.wrapping_mul(factor).to_be_bytes()].concat();
    for key in (0..n_keys).map(key) {
        assert_eq!(set.get(ROWS, &key, NEWEST)?, None);
        set.put(ROWS, &key, Some(&Bytes::new()), 0, None);
        set.maybe_spill()?;
    }
    let read = BYTES_READ.get() - before;
    for key in (0..n_keys).step_by(37).map(key) {
        assert!(set.get(ROWS, &key, NEWEST)?.is_some());
    }
    Ok(read / n_keys)
}

#[test]
fn load_reads_little_however_many_runs_it_has() -> Result<(), StorageError> {
    assert_eq!(bytes_read_by_load(20_000, 1)?, 0);
    // Asking each of the 370 runs would take 50,000 bytes for each key.
    let read = bytes_read_by_load(200_000, 0x9e37_79b9_7f4a_7c15)?;
    assert!(read < 400, "{read} bytes for each key");
    Ok(())
}

#[test]
fn flipped_bit_in_a_run_is_an_error() -> Result<(), Box<dyn std::error::Error>> {
    let directory = tempfile::tempdir()?;
    let mut set = WriteSet::new(directory.path().into(), 0);
    set.put(ROWS, &key(1), Some(&vec![7; 600].into()), 1, None);
    set.maybe_spill()?;
    let path = fs::read_dir(&directory)?.next().ok_or("no file")??.path();
    let mut bytes = fs::read(&path)?;
    for at in 0..bytes.len() {
        bytes[at] ^= 1;
        fs::write(&path, &bytes)?;
        assert!(matches!(final_writes(&mut set), Err(StorageError::Corrupt(_))), "byte {at}");
        bytes[at] ^= 1;
    }
    fs::write(&path, &bytes)?;
    assert_eq!(final_writes(&mut set)?.len(), 1);
    Ok(())
}
