//! Tests full disks: new rows are rejected early, deletes are accepted, and the freed space is
//! reused. Each disk is a small file system that the test mounts. If mounting fails, the tests
//! report that and return.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    time::{Duration, Instant},
};

use cortex_shard_api::{
    Datum, ShardError, ShardId, SqlType, TableDescriptor, TxnId,
    client::{GetRequest, RequestContext, ShardClient, WriteOp},
};
use rand::{Rng, SeedableRng, rngs::SmallRng};

use super::{column, in_txn, insert, int_row, key_of, table, write};
use crate::{Shard, ShardConfig};

const BATCH_ROWS: i32 = 100;
const ROW_BYTES: usize = 8_000;

/// How long a shard may take to reclaim space automatically.
const PATIENCE: Duration = Duration::from_secs(60);

struct Volume(PathBuf);

impl Volume {
    fn mount(path: PathBuf, megabytes: u32) -> Option<Volume> {
        fs::create_dir_all(&path).expect("a mount point");
        let size = format!("size={megabytes}m");
        let mut mount = Command::new("mount");
        let mounted = mount.args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(&path).output();
        if mounted.is_ok_and(|mounted| mounted.status.success()) {
            return Some(Volume(path));
        }
        cortex_test_support::note_skip("only root can mount a file system");
        None
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(&self.0).status();
    }
}

fn wide() -> Arc<TableDescriptor> {
    let mut t = table(100);
    t.columns.push(column("text", SqlType::Text, false));
    Arc::new(t)
}

/// Rows that no compression makes smaller.
fn batch(n: i32) -> WriteOp {
    let row = |id: i32| {
        let mut random = SmallRng::seed_from_u64(id as u64);
        let mut next = || char::from(b' ' + (random.next_u64() >> 58) as u8);
        let text: String = (0..ROW_BYTES).map(|_| next()).collect();
        let mut row = int_row(id, n);
        row.push(Datum::Text(text.into()));
        row
    };
    insert((n * BATCH_ROWS..(n + 1) * BATCH_ROWS).map(row).collect())
}

async fn delete(shard: &Shard, t: &Arc<TableDescriptor>, n: i32) {
    let keys = (n * BATCH_ROWS..(n + 1) * BATCH_ROWS).map(|id| key_of(t, id)).collect();
    let request = GetRequest { context: RequestContext::default(), table: t.clone(), keys };
    let found = shard.get(request).await.expect("reads go on");
    let rows = found.into_iter().flatten().map(|row| (row.key, row.version)).collect();
    let deleted = write(shard, RequestContext::default(), t, WriteOp::Delete { rows }).await;
    assert_eq!(deleted.expect("a delete gets in"), BATCH_ROWS as u64);
}

fn open(directory: &Path) -> Arc<Shard> {
    let config =
        ShardConfig { write_set_bytes: 8 << 20, ..ShardConfig::new(ShardId(1), directory) };
    Shard::open(config).expect("the shard opens").0
}

/// Writes until it is refused; returns how many batches got in.
async fn fill(shard: &Shard, t: &Arc<TableDescriptor>, first: i32) -> i32 {
    for n in first.. {
        match write(shard, RequestContext::default(), t, batch(n)).await {
            Ok(_) => {}
            Err(ShardError::DiskFull { shard }) => {
                assert_eq!(shard, ShardId(1));
                return n;
            }
            Err(error) => panic!("batch {n}: {error}"),
        }
    }
    unreachable!("no disk is so large")
}

async fn writes_go_on(shard: &Shard, t: &Arc<TableDescriptor>, n: i32) {
    let begun = Instant::now();
    while let Err(error) = write(shard, RequestContext::default(), t, batch(n)).await {
        assert!(matches!(error, ShardError::DiskFull { .. }), "{error}");
        assert!(begun.elapsed() < PATIENCE, "no room comes back");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn a_full_disk_of_the_state_takes_deletes_and_then_rows_again() {
    let directory = tempfile::tempdir().expect("a directory");
    let Some(_volume) = Volume::mount(directory.path().join("state"), 256) else { return };
    let t = wide();
    let shard = open(directory.path());
    let n = fill(&shard, &t, 0).await;
    assert!(n > 20, "refused after {n} batches");
    for n in 1..n {
        delete(&shard, &t, n).await;
    }
    writes_go_on(&shard, &t, n).await;
    shard.shutdown().await.expect("shutdown");
    drop(shard);
    let shard = open(directory.path());
    let stats = shard.storage_stats(t.storage).await.expect("stats");
    assert_eq!(stats.rows, 2 * BATCH_ROWS as u64);
    shard.shutdown().await.expect("shutdown");
}

#[tokio::test]
async fn a_full_disk_of_the_log_is_emptied_by_a_checkpoint() {
    let directory = tempfile::tempdir().expect("a directory");
    let Some(_volume) = Volume::mount(directory.path().join("log"), 128) else { return };
    let t = wide();
    let shard = open(directory.path());
    let n = fill(&shard, &t, 0).await;
    writes_go_on(&shard, &t, n).await;
    shard.shutdown().await.expect("shutdown");
}

#[tokio::test]
async fn a_spill_that_fails_leaves_nothing_behind() {
    let directory = tempfile::tempdir().expect("a directory");
    let spill = directory.path().join("spill");
    let Some(_volume) = Volume::mount(spill.clone(), 20) else { return };
    let t = wide();
    let shard = open(directory.path());
    let files = || fs::read_dir(&spill).expect("the folder").count();
    let size = |file: fs::DirEntry| file.metadata().expect("its size").len();
    let bytes = || fs::read_dir(&spill).expect("the folder").flatten().map(size).sum::<u64>();
    let mut error = None;
    for n in 0..100 {
        match write(&shard, in_txn(1, n as u32 + 1), &t, batch(n)).await {
            Ok(_) => {}
            Err(refused) => {
                error = Some(refused);
                break;
            }
        }
    }
    assert!(matches!(error, Some(ShardError::DiskFull { .. })), "{error:?}");
    assert_eq!(bytes() >> 21, 8, "two runs fit");
    shard.rollback(TxnId(1)).await.expect("rolled back");
    assert_eq!(files(), 0);
    write(&shard, RequestContext::default(), &t, batch(0)).await.expect("a small write");
    shard.shutdown().await.expect("shutdown");
}

#[tokio::test]
async fn shards_on_one_volume_reject_a_load_before_its_commits() {
    let directory = tempfile::tempdir().expect("a directory");
    let Some(volume) = Volume::mount(directory.path().join("volume"), 32) else { return };
    let (t, shards) = (wide(), ["a", "b"].map(|name| open(&volume.0.join(name))));
    let mut n_batches = 0;
    let error = loop {
        let (shard, context) = (&shards[n_batches as usize % 2], in_txn(1, n_batches as u32 + 1));
        match write(shard, context, &t, batch(n_batches)).await {
            Ok(_) => n_batches += 1,
            Err(error) => break error,
        }
    };
    assert!(matches!(error, ShardError::DiskFull { .. }), "{error}");
    assert!((10..20).contains(&n_batches), "{n_batches}");
    shards[0].rollback(TxnId(1)).await.expect("rolled back");
    shards[1].commit(TxnId(1)).await.expect("the reserved space");
}

#[tokio::test]
async fn quiet_shard_truncates_its_log() {
    let directory = tempfile::tempdir().expect("a directory");
    let (shard, t, begun) = (open(directory.path()), wide(), Instant::now());
    let mut row = int_row(1, 1);
    row.push(Datum::Text("x".repeat(1 << 20).into()));
    for id in 0..17 {
        row[0] = Datum::Int4(id);
        write(&shard, RequestContext::default(), &t, insert(vec![row.clone()]))
            .await
            .expect("a row");
    }
    while shard.core.log.first_index().0 < 16 {
        assert!(begun.elapsed() < PATIENCE, "the log stays");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
