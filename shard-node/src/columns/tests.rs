//! Checks that cached scans and row scans return the same rows in the same order, whatever is
//! written meanwhile.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use arrow::{compute::concat_batches, record_batch::RecordBatch};
use cortex_limits::budget::Cache as _;
use cortex_shard_api::{
    Datum, Oid, ShardId, SnapshotId, SqlType, TableDescriptor,
    client::{Access, RequestContext, ScanSource, ScanSpec, ShardClient, WriteOp},
    descriptor::{Placement, SLOTS, SlotMap},
    expr::ScalarExpr,
    key::is_owned,
    value::arrow::RowBatchBuilder,
};
use futures::TryStreamExt;
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};

use super::{ColumnConfig, ColumnCopies, CopyScan, upkeep};
use crate::{
    Shard, ShardConfig, StorageKind, scan,
    scan::ShardScan,
    tests::{column, insert, key_of, scan_spec, seeds_of, table, write},
    txn::snapshot::ReadView,
};

const IDS: i32 = 1500;

fn open(directory: &std::path::Path, memory_bytes: usize) -> Arc<Shard> {
    open_with(directory, ColumnConfig { memory_bytes, rows_min: 0, has_upkeep: false })
}

fn open_with(directory: &std::path::Path, columns: ColumnConfig) -> Arc<Shard> {
    let config = ShardConfig {
        columns,
        storage: StorageKind::Memory,
        ..ShardConfig::new(ShardId(1), directory)
    };
    Shard::open(config).expect("the shard opens").0
}

/// `id`, `v`, a text, and when the row expires.
fn t() -> TableDescriptor {
    let mut t = table(7);
    t.columns.push(column("name", SqlType::Text, false));
    t.columns.push(column("until", SqlType::Timestamptz, false));
    t.ttl = Some(3);
    t
}

fn row(id: i32, rng: &mut StdRng) -> Vec<Datum> {
    let v = if rng.random_bool(0.1) { Datum::Null } else { Datum::Int4(rng.random_range(0..9)) };
    let name = Datum::Text("x".repeat(rng.random_range(0..5)).into());
    let until = match rng.random_bool(0.7) {
        true => Datum::Null,
        false => Datum::Timestamptz(rng.random_range(0..100)),
    };
    vec![Datum::Int4(id), v, name, until]
}

/// Returns the expected result, read from the rows.
fn by_rows(shard: &Shard, view: &ReadView, spec: &ScanSpec) -> RecordBatch {
    let core = &shard.core;
    let rows = scan::rows(view, spec, false, core.id, &core.fences, &core.dropped).expect("a scan");
    let mut builder = RowBatchBuilder::new(&spec.table, &spec.columns, spec.with_identity, 0);
    for row in rows {
        let row = row.expect("a row");
        builder.push(&row.key, row.version, &row.value).expect("a row of this table");
    }
    builder.finish().expect("a batch")
}

fn context(at_micros: i64, snapshot: Option<SnapshotId>) -> RequestContext {
    RequestContext { statement_micros: at_micros, snapshot, ..RequestContext::default() }
}

/// A scan that goes on while others write, and what it must give.
struct Running {
    scan: CopyScan,
    given: Vec<RecordBatch>,
    expected: RecordBatch,
    /// Rows that it did not read.
    copied: Arc<AtomicU64>,
}

impl Running {
    fn begin(shard: &Shard, view: &ReadView, spec: &ScanSpec) -> Option<Running> {
        let copied = Arc::default();
        let scan = ColumnCopies::scan(&shard.core, view, spec, None, &copied)?;
        let expected = by_rows(shard, view, spec);
        Some(Running { scan, given: Vec::new(), expected, copied })
    }

    /// Takes batches; whether there are more.
    fn go_on(&mut self, n_batches: usize) -> bool {
        let before = self.given.len();
        self.given.extend(self.scan.by_ref().take(n_batches).map(|batch| batch.expect("a batch")));
        self.given.len() == before + n_batches
    }

    fn finish(mut self) -> u64 {
        self.go_on(usize::MAX - self.given.len());
        let given = concat_batches(self.expected.schema_ref(), &self.given).expect("one schema");
        assert_eq!(given, self.expected);
        self.copied.load(Ordering::Relaxed)
    }
}

fn random_spec(t: &Arc<TableDescriptor>, rng: &mut StdRng) -> ScanSpec {
    let columns = (0..t.columns.len()).filter(|_| rng.random_bool(0.5)).collect();
    let batch_rows = rng.random_range(1..100);
    let with_identity = rng.random_bool(0.3);
    let access = if rng.random_bool(0.7) { Access::Full } else { random_ranges(t, rng) };
    ScanSpec { columns, with_identity, batch_rows, ..scan_spec(t, access) }
}

fn random_ranges(t: &TableDescriptor, rng: &mut StdRng) -> Access {
    let n_keys = 2 * rng.random_range(1..5);
    let mut keys: Vec<_> = (0..n_keys).map(|_| key_of(t, rng.random_range(0..IDS))).collect();
    keys.sort();
    Access::KeyRanges(keys.chunks(2).map(|ends| (ends[0].clone(), ends[1].clone())).collect())
}

/// The table after a move: other slots than before are another shard's, and their rows still here.
fn moved(t: &TableDescriptor, rng: &mut StdRng) -> TableDescriptor {
    let owner = (0..SLOTS).map(|_| ShardId(if rng.random_bool(0.9) { 1 } else { 2 })).collect();
    let map = Arc::new(SlotMap { group: Oid(7), epoch: t.epoch() + 1, owner });
    TableDescriptor { placement: Placement::Hash { key: vec![0], map }, ..t.clone() }
}

fn update(t: &TableDescriptor, id: i32, column: usize, value: Datum) -> WriteOp {
    WriteOp::UpdateByKey {
        key: key_of(t, id),
        predicate: None,
        assignments: vec![(column, ScalarExpr::literal(value, t.columns[column].ty.ty))],
        parameters: Arc::from([]),
    }
}

/// Rows without a text that never expire.
async fn fill(shard: &Shard, t: &Arc<TableDescriptor>, ids: std::ops::Range<i32>) {
    let rows = ids.map(|id| vec![Datum::Int4(id), Datum::Int4(id), Datum::Null, Datum::Null]);
    write(shard, RequestContext::default(), t, insert(rows.collect())).await.expect("rows");
}

fn newest(shard: &Shard) -> ReadView {
    shard.view(&context(0, None)).expect("a view")
}

/// Compares a whole scan with the rows; how many of them it did not read.
fn scan_all(shard: &Shard, view: &ReadView, t: &Arc<TableDescriptor>) -> u64 {
    Running::begin(shard, view, &scan_spec(t, Access::Full)).expect("a copy").finish()
}

fn source(shard: &Shard) -> ShardScan {
    ShardScan {
        view: newest(shard),
        shard: shard.core.id,
        fences: shard.core.fences.clone(),
        dropped: shard.core.dropped.clone(),
        core: Arc::downgrade(&shard.core),
        column_memory: None,
    }
}

async fn random_write(shard: &Shard, t: &Arc<TableDescriptor>, rng: &mut StdRng) {
    let auto = RequestContext::default();
    // A few rows change again and again.
    let id = if rng.random_bool(0.3) { rng.random_range(0..2) } else { rng.random_range(0..IDS) };
    let op = match rng.random_range(0..10) {
        0..4 => {
            let n = *[1, 1, 10, 200].choose(rng).expect("there are some");
            let ids = (id..id + n).filter(|id| is_owned(t, &key_of(t, *id), ShardId(1)));
            insert(ids.map(|id| row(id, rng)).collect())
        }
        4..8 => {
            let column = rng.random_range(1..4);
            update(t, id, column, row(id, rng).swap_remove(column))
        }
        _ => {
            WriteOp::DeleteByKey { key: key_of(t, id), predicate: None, parameters: Arc::from([]) }
        }
    };
    // Some of the keys may be taken.
    let _ = write(shard, auto, t, op).await;
}

async fn run(seed: u64, memory_bytes: usize, steps: usize) {
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open(directory.path(), memory_bytes);
    let mut rng = StdRng::seed_from_u64(seed);
    let is_sharded = seed % 2 == 1;
    let mut t = Arc::new(if is_sharded { moved(&t(), &mut rng) } else { t() });
    let mut running: Vec<Running> = Vec::new();
    let mut snapshots: Vec<SnapshotId> = Vec::new();
    let mut by_columns = 0;
    for _ in 0..steps {
        match rng.random_range(0..20) {
            0..12 => random_write(&shard, &t, &mut rng).await,
            12 => {
                let context = context(rng.random_range(0..100), None);
                snapshots.push(shard.open_snapshot(&context, &[t.clone()]).await.expect("one"));
            }
            13 if snapshots.len() > 2 => shard.close_snapshot(snapshots.swap_remove(0)),
            13 if rng.random_bool(0.3) => _ = shard.core.columns.shrink(rng.random_range(0..9_000)),
            14 if rng.random_bool(0.2) => {
                let mut next = (*t).clone();
                next.version += 1;
                let mut added = column("more", SqlType::Int4, false);
                (added.added_in, added.missing) = (next.version, Datum::Int4(rng.random()));
                next.columns.push(added);
                let next = Arc::new(next);
                if rng.random_bool(0.5) {
                    t = next;
                    continue;
                }
                // The transaction that altered the table scans it, and rolls back.
                let view = shard.view(&context(0, None)).expect("a view");
                let spec = scan_spec(&next, Access::Full);
                Running::begin(&shard, &view, &spec).map(Running::finish);
            }
            14 if is_sharded && rng.random_bool(0.2) => t = Arc::new(moved(&t, &mut rng)),
            14 => {
                let copy = shard.core.columns.copies.read().get(&t.storage).cloned();
                let Some((wanted, copy)) = copy.and_then(|it| Some((it.wanted()?, it))) else {
                    continue;
                };
                // No fence tells this shard that the table was altered.
                if Arc::ptr_eq(&wanted.table, &t) {
                    upkeep::refresh(&shard.core, &copy, wanted, newest(&shard), || true)
                        .expect("rows");
                }
            }
            15..17 if !running.is_empty() => {
                let at = rng.random_range(0..running.len());
                if !running[at].go_on(rng.random_range(1..30)) {
                    running.swap_remove(at).finish();
                }
            }
            _ => {
                let snapshot = snapshots.choose(&mut rng).copied().filter(|_| rng.random_bool(0.3));
                let view =
                    shard.view(&context(rng.random_range(0..100), snapshot)).expect("a view");
                let spec = random_spec(&t, &mut rng);
                let Some(scan) = Running::begin(&shard, &view, &spec) else { continue };
                by_columns += 1;
                if rng.random_bool(0.5) {
                    scan.finish();
                } else {
                    running.push(scan);
                }
            }
        }
    }
    for scan in running {
        scan.finish();
    }
    assert!(by_columns > 0, "no scan went by way of a copy");
    assert!(shard.core.columns.bytes.load(Ordering::Relaxed) <= memory_bytes);
}

#[tokio::test]
async fn column_cache_matches_the_rows() {
    for seed in 0..60 {
        run(seed, 1 << 30, 400).await;
    }
}

#[tokio::test]
async fn column_cache_matches_the_rows_when_memory_is_short() {
    for seed in 0..20 {
        run(seed, 40_000, 300).await;
    }
}

#[tokio::test]
#[ignore = "the nightly length of the same: CORTEX_COLUMN_SEEDS=from..to"]
async fn column_cache_matches_the_rows_over_many_seeds() {
    for seed in seeds_of("CORTEX_COLUMN_SEEDS", 100..5100) {
        println!("seed {seed}");
        run(seed, if seed % 5 == 0 { 40_000 } else { 1 << 30 }, 400).await;
    }
}

/// A scan of a state between two changes of a key must not make the copy forget the second one.
#[tokio::test]
async fn a_late_scan_leaves_the_later_changes_of_a_key() {
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open(directory.path(), 1 << 30);
    let t = Arc::new(t());
    fill(&shard, &t, 0..10).await;
    scan_all(&shard, &newest(&shard), &t);
    let set =
        |id, v| write(&shard, RequestContext::default(), &t, update(&t, id, 1, Datum::Int4(v)));
    set(1, 100).await.expect("a change");
    let between = newest(&shard);
    set(1, 200).await.expect("a change");
    for v in 0..20 {
        set(2, v).await.expect("a change");
    }
    scan_all(&shard, &between, &t);
    scan_all(&shard, &newest(&shard), &t);
}

#[tokio::test]
async fn changed_rows_that_fill_more_than_a_batch_all_stay() {
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open(directory.path(), 1 << 30);
    let t = Arc::new(t());
    fill(&shard, &t, 0..10).await;
    scan_all(&shard, &newest(&shard), &t);
    for id in 0..7 {
        let long = Datum::Text("x".repeat((cortex_limits::process::batch_bytes() - 1) / 5).into());
        write(&shard, RequestContext::default(), &t, update(&t, id, 2, long))
            .await
            .expect("a text");
    }
    let spec = scan_spec(&t, Access::Full);
    for column_memory in [None, Some(0)] {
        let batches = ShardScan { column_memory, ..source(&shard) }.scan(&spec).expect("a scan");
        let lengths: Vec<_> = batches.map_ok(|it| it.num_rows()).try_collect().await.expect("rows");
        assert_eq!(lengths, [6, 4]);
    }
}

#[tokio::test]
async fn copies_follow_their_tables_between_scans() {
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open_with(directory.path(), ColumnConfig { rows_min: 0, ..Default::default() });
    let t = Arc::new(t());
    fill(&shard, &t, 0..1000).await;
    scan_all(&shard, &newest(&shard), &t);
    let change = update(&t, 5, 1, Datum::Null);
    write(&shard, RequestContext::default(), &t, change).await.expect("a change");
    fill(&shard, &t, 1000..1100).await;
    await_copy(&shard, 1100).await;
    assert_eq!(scan_all(&shard, &newest(&shard), &t), 1100);
}

/// Until the copy has so many rows and lacks no change.
async fn await_copy(shard: &Shard, n_rows: u64) {
    let status = || shard.core.columns.status(&shard.core);
    let since = Instant::now();
    while status().first().is_none_or(|copy| (copy.rows, copy.rows_changed) != (n_rows, 0)) {
        assert!(since.elapsed() < Duration::from_secs(60), "{:?}", status());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn long_ranges_of_keys_go_on_in_columns() {
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open_with(directory.path(), ColumnConfig { rows_min: 100, ..Default::default() });
    let t = Arc::new(t());
    fill(&shard, &t, 0..1000).await;
    let scan = async |ids: &[(i32, i32)]| {
        let ranges = ids.iter().map(|(from, to)| (key_of(&t, *from), key_of(&t, *to)));
        let spec =
            ScanSpec { batch_rows: 50, ..scan_spec(&t, Access::KeyRanges(ranges.collect())) };
        let copied = Arc::default();
        let batches = source(&shard).scan_counted(&spec, &copied).expect("a scan");
        let batches: Vec<_> = batches.try_collect().await.expect("rows");
        let expected = by_rows(&shard, &newest(&shard), &spec);
        assert_eq!(concat_batches(expected.schema_ref(), &batches).expect("one schema"), expected);
        copied.load(Ordering::Relaxed)
    };
    let points: Vec<_> = (0..400).map(|id| (2 * id, 2 * id + 1)).collect();
    assert_eq!((scan(&[(0, 99)]).await, scan(&points).await), (0, 0));
    assert!(!shard.core.columns.feed().has_followers());
    let long = [(10, 80), (300, 700), (900, 2000)];
    scan(&long).await;
    await_copy(&shard, 1000).await;
    assert_eq!(scan(&long).await, 570 - 100);
}

#[tokio::test]
async fn second_scans_read_no_rows() {
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open(directory.path(), 1 << 30);
    let t = Arc::new(t());
    fill(&shard, &t, 0..1000).await;
    let spec = scan_spec(&t, Access::Full);
    let view = || shard.view(&context(0, None)).expect("a view");
    let scan = || Running::begin(&shard, &view(), &spec).expect("a copy").finish();
    assert_eq!((scan(), scan()), (0, 1000));
    let bytes = shard.core.columns.bytes.load(Ordering::Relaxed);
    assert!(bytes > 1000 * 8, "{bytes}");
    // Only what has changed since is read again.
    let op =
        WriteOp::DeleteByKey { key: key_of(&t, 5), predicate: None, parameters: Arc::from([]) };
    write(&shard, RequestContext::default(), &t, op).await.expect("a row less");
    assert!((990..999).contains(&scan()));
    assert_eq!(scan(), 999);
    // A dropped table gives its memory back.
    shard.core.columns.drop_storage(t.storage);
    assert_eq!(shard.core.columns.bytes.load(Ordering::Relaxed), 0);
}

#[tokio::test]
async fn columns_that_come_later_take_no_more_memory() {
    let mut bytes = Vec::new();
    for scans in [&[&[0, 1, 2][..]][..], &[&[], &[1], &[0, 1, 2]]] {
        let directory = tempfile::tempdir().expect("a directory");
        let shard = open(directory.path(), 1 << 30);
        let t = Arc::new(t());
        let mut rng = StdRng::seed_from_u64(1);
        let rows = (0..IDS).map(|id| row(id, &mut rng)).collect();
        write(&shard, RequestContext::default(), &t, insert(rows)).await.expect("new rows");
        for columns in scans {
            let spec = ScanSpec { columns: columns.to_vec(), ..scan_spec(&t, Access::Full) };
            let view = ReadView::of_state(shard.core.published.load_full());
            Running::begin(&shard, &view, &spec).expect("a copy").finish();
        }
        bytes.push(shard.core.columns.status(&shard.core)[0].bytes);
    }
    assert_eq!(bytes[0], bytes[1]);
}

/// The sequencer tells of changes while scans are anywhere in the copy.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn scans_match_the_rows_under_concurrent_writes() {
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open(directory.path(), 1 << 30);
    let t = Arc::new(t());
    let n_written = Arc::new(AtomicU64::new(0));
    let writer = tokio::spawn({
        let (shard, t, n_written) = (shard.clone(), t.clone(), n_written.clone());
        async move {
            let mut rng = StdRng::seed_from_u64(1);
            for _ in 0..3000 {
                random_write(&shard, &t, &mut rng).await;
                n_written.fetch_add(1, Ordering::Relaxed);
            }
        }
    });
    let scans = (0..2).map(|seed| {
        let (shard, t, n_written) = (shard.clone(), t.clone(), n_written.clone());
        std::thread::spawn(move || {
            let mut rng = StdRng::seed_from_u64(seed);
            let mut copied = 0;
            for n_scans in 0..300 {
                // Scans of the empty table are so fast that all could end before the first write.
                while n_written.load(Ordering::Relaxed) < 10 * n_scans {
                    std::thread::sleep(Duration::from_millis(1));
                }
                let view = shard.view(&context(0, None)).expect("a view");
                let spec = random_spec(&t, &mut rng);
                copied += Running::begin(&shard, &view, &spec).map_or(0, Running::finish);
            }
            copied
        })
    });
    let scans: Vec<_> = scans.collect();
    writer.await.expect("the writer ends");
    let copied: Vec<u64> = scans.into_iter().map(|scan| scan.join().expect("equal")).collect();
    assert!(copied.iter().all(|copied| *copied > 0), "{copied:?}");
}

#[tokio::test]
async fn only_full_scans_build_a_column_cache() {
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open(directory.path(), 1 << 30);
    let t = Arc::new(t());
    let source = source(&shard);
    let first = ScanSpec { limit: Some(1), ..scan_spec(&t, Access::Full) };
    drop(source.scan(&first).expect("a scan"));
    assert!(!shard.core.columns.feed().has_followers());
    drop(source.scan(&scan_spec(&t, Access::Full)).expect("a scan"));
    assert!(shard.core.columns.feed().has_followers());
}

/// Opens a shard that keeps its state.
fn reopen(directory: &std::path::Path) -> Arc<Shard> {
    let columns = ColumnConfig { memory_bytes: 1 << 30, rows_min: 0, has_upkeep: false };
    let config = ShardConfig { columns, ..ShardConfig::new(ShardId(1), directory) };
    Shard::open(config).expect("the shard opens").0
}

#[tokio::test]
async fn restart_reuses_the_saved_column_cache() {
    let directory = tempfile::tempdir().expect("a directory");
    let t = Arc::new(t());
    let spec = scan_spec(&t, Access::Full);
    let scan = |shard: &Shard| {
        let view = shard.view(&context(0, None)).expect("a view");
        Running::begin(shard, &view, &spec).expect("a copy").finish()
    };
    let shard = reopen(directory.path());
    fill(&shard, &t, 0..1000).await;
    assert_eq!(scan(&shard), 0);
    // Changes before the stop are in the file, and changes after the start are not.
    let delete = |id| {
        let key = key_of(&t, id);
        WriteOp::DeleteByKey { key, predicate: None, parameters: Arc::from([]) }
    };
    write(&shard, RequestContext::default(), &t, delete(5)).await.expect("a row less");
    let bytes = |shard: &Shard| shard.core.columns.status(&shard.core)[0].bytes;
    let bytes_before = bytes(&shard);
    shard.shutdown().await.expect("it stops");
    drop(shard);
    let shard = reopen(directory.path());
    write(&shard, RequestContext::default(), &t, delete(900)).await.expect("a row less");
    assert!((990..998).contains(&scan(&shard)));
    // They use the same memory as before, except for the padding between arrays in a file.
    assert!(bytes(&shard) < 2 * bytes_before, "{} of {bytes_before}", bytes(&shard));
    assert_eq!(scan(&shard), 998);
    shard.shutdown().await.expect("it stops");
    drop(shard);

    // A damaged file is used up to the damage.
    let files = std::fs::read_dir(directory.path().join("columns")).expect("a folder");
    let file = files.map(|file| file.expect("a file").path()).next().expect("the table's");
    let mut bytes = std::fs::read(&file).expect("its bytes");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&file, bytes).expect("it is written");
    let shard = reopen(directory.path());
    assert!(!file.exists(), "the next start could take it for the newest");
    assert!((100..900).contains(&scan(&shard)));
    assert_eq!(scan(&shard), 998);
    // A killed shard leaves no file.
    drop(shard);
    let shard = reopen(directory.path());
    assert_eq!(scan(&shard), 0);
}

#[tokio::test]
async fn scan_of_columns_that_cannot_fit_leaves_the_cache_to_narrow_scans() {
    // The wide scan would cache a third of its rows, or almost none.
    for width in [250, 2_000] {
        let directory = tempfile::tempdir().expect("a directory");
        let (shard, t) = (open(directory.path(), 100_000), Arc::new(t()));
        let text = Datum::Text("x".repeat(width).into());
        let rows =
            (0..1_000).map(|id| vec![Datum::Int4(id), Datum::Null, text.clone(), Datum::Null]);
        write(&shard, RequestContext::default(), &t, insert(rows.collect())).await.expect("rows");
        let narrow = ScanSpec { columns: vec![1], ..scan_spec(&t, Access::Full) };
        let n_cached =
            || Running::begin(&shard, &newest(&shard), &narrow).expect("a scan").finish();
        scan_all(&shard, &newest(&shard), &t);
        assert_eq!(shard.core.columns.n_rows(t.storage), 0);
        for expected in [0, 1_000, 1_000] {
            assert_eq!(scan_all(&shard, &newest(&shard), &t), 0);
            assert_eq!(n_cached(), expected);
        }
        assert!(shard.core.columns.shrink(1) > 0);
        assert_eq!([n_cached(), n_cached()], [992, 1_000]);
    }
}
