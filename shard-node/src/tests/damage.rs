//! Flips bits in the files of a shard, and checks, scrubs and salvages it.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use cortex_shard_api::{
    ShardId, TxnId,
    client::{RequestContext, ShardClient},
};

use super::{disk::copy, in_txn, index, insert, int_row, open, table, write};
use crate::{
    OpenError, Shard, ShardConfig, StorageKind,
    log::LogError,
    salvage,
    scrub::Scrub,
    storage::{KeyRange, Keyspace, StorageError},
};

/// Returns a shard with 600 indexed rows in its files, and 200 more in its log.
async fn filled(directory: &Path) -> Arc<Shard> {
    let (shard, mut t) = (open(directory, StorageKind::Disk), table(100));
    t.indexes.push(index(101, 1, false));
    let t = Arc::new(t);
    for start in (0..800).step_by(100) {
        if start == 600 {
            shard.checkpoint().await.expect("a checkpoint");
        }
        let rows = insert((start..start + 100).map(|id| int_row(id, id)).collect());
        write(&shard, RequestContext::default(), &t, rows).await.expect("rows");
    }
    shard
}

fn entries(shard: &Shard) -> Result<Vec<(Bytes, Bytes)>, StorageError> {
    let snapshot = shard.core.storage.snapshot();
    [Keyspace::Rows, Keyspace::Index]
        .into_iter()
        .flat_map(|it| snapshot.range(it, KeyRange::prefix(&[]), false))
        .collect()
}

fn files(path: &Path) -> Vec<PathBuf> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|it| files(&it.expect("an entry").path())).collect(),
        Err(_) => vec![path.to_owned()],
    }
}

/// Flips a bit at a percentage of the written part. Returns false for an empty file.
fn flip(path: &Path, percent: usize) -> bool {
    let mut bytes = fs::read(path).expect("a file");
    let Some(last) = bytes.iter().rposition(|it| *it != 0) else { return false };
    bytes[last * percent / 100] ^= 1;
    fs::write(path, bytes).is_ok()
}

#[tokio::test]
async fn flipped_bit_in_any_file_gives_correct_rows_or_an_error_and_is_salvaged() {
    let original = tempfile::tempdir().expect("a directory");
    let expected = entries(&*filled(original.path()).await).expect("entries");
    let intact = salvage::check(&ShardConfig::new(ShardId(1), original.path()));
    assert_eq!(intact.expect("a check"), [""; 0]);
    let mut n_lossy = 0;
    for (file, percent) in files(original.path()).iter().flat_map(|it| [(it, 30), (it, 90)]) {
        let name = file.strip_prefix(original.path()).expect("a file of the shard");
        let directory = tempfile::tempdir().expect("a directory");
        copy(original.path(), directory.path());
        if !flip(&directory.path().join(name), percent) {
            continue;
        }
        let config = ShardConfig::new(ShardId(1), directory.path());
        let findings = salvage::check(&config);
        match Shard::open(config.clone()).map(|(shard, _)| entries(&shard)) {
            Ok(Ok(found)) => {
                assert!(found == expected, "{name:?}");
                continue;
            }
            Err(OpenError::Foreign { .. }) if name == "FORMAT" && findings.is_err() => continue,
            Ok(Err(StorageError::Corrupt(_)))
            | Err(OpenError::Corrupt { .. } | OpenError::Log(LogError::Corrupt { .. })) => {}
            other => panic!("{name:?}: {other:?}"),
        }
        let mut findings = findings.expect("a check");
        assert!(!findings.is_empty(), "{name:?}");
        findings.extend(salvage::salvage(&config).expect("a salvage"));
        assert_eq!(salvage::check(&config).expect("a check"), [""; 0], "{name:?}");
        let shard = open(directory.path(), StorageKind::Disk);
        let found = entries(&shard).expect("entries");
        assert!(found.iter().all(|it| expected.binary_search(it).is_ok()), "{name:?}");
        let n_counted: u64 = shard.core.counters.lock().iter().map(|it| it.1.rows).sum();
        assert_eq!(n_counted, found.len() as u64);
        if found != expected {
            n_lossy += 1;
            assert!(found.len() >= 1_200 && findings.concat().contains("are lost"), "{findings:?}");
        }
    }
    // The rows, the index entries and the end of the log.
    assert!((3..=5).contains(&n_lossy), "{n_lossy}");
}

#[tokio::test]
async fn repair_and_salvage_keep_a_staged_transaction() {
    for (damaged, is_checkpointed) in [("log", false), ("state/keyspaces/1/tables", true)] {
        let directory = tempfile::tempdir().expect("a directory");
        let shard = open(directory.path(), StorageKind::Disk);
        let rows = insert((0..3_000).map(|id| int_row(id, id)).collect());
        write(&shard, in_txn(1, 1), &Arc::new(table(100)), rows).await.expect("rows");
        shard.validate(TxnId(1)).await.expect("a stage");
        shard.checkpoint().await.expect("a checkpoint");
        shard.commit(TxnId(1)).await.expect("a commit");
        if is_checkpointed {
            shard.checkpoint().await.expect("a checkpoint");
        }
        let expected = entries(&shard).expect("entries");
        drop(shard);
        // The header of a segment, or the trailer of a table file.
        let files = files(&directory.path().join(damaged));
        let file = files.iter().filter(|it| !it.ends_with("meta")).min().expect("a file");
        assert!(flip(file, if is_checkpointed { 100 } else { 0 }));
        let config = ShardConfig::new(ShardId(1), directory.path());
        assert!(!salvage::check(&config).expect("a check").is_empty(), "{file:?}");
        if !is_checkpointed {
            salvage::salvage(&config).expect("a salvage");
        }
        assert!(entries(&open(directory.path(), StorageKind::Disk)).expect("entries") == expected);
    }
}

#[tokio::test]
async fn scrub_keeps_its_rate_and_finds_damage_in_unread_rows_and_in_the_log() {
    let directory = tempfile::tempdir().expect("a directory");
    let shard = filled(directory.path()).await;
    flip(&directory.path().join("state/keyspaces/1/tables/0"), 30);
    files(&directory.path().join("log")).iter().for_each(|it| _ = flip(it, 90));
    let (mut scrub, later) = (Scrub::new(), Instant::now() + Duration::from_secs(3_600));
    assert!(!scrub.advance(&shard.core, Instant::now()));
    assert!(scrub.advance(&shard.core, later));
    assert_eq!(shard.storage_health().await.expect("health").n_damaged_files, 2);
    assert!((0..64).any(|_| !Scrub::new().advance(&shard.core, later)), "no limit");
}
