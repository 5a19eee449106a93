//! The shard on a real disk: checkpoints, damage, dropped storages, versions of the format.

use std::{fs, path::Path, sync::Arc, time::Duration};

use cortex_shard_api::{
    ShardError, ShardId, StorageId, TxnId,
    client::{Access, RequestContext, ScanRowsRequest, ShardClient},
};

use super::{in_txn, index, insert, int_row, open, rows, scan_spec, table, write};
use crate::{
    OpenError, Shard, ShardConfig, StorageKind,
    storage::{KeyRange, Keyspace},
};

#[tokio::test]
async fn a_checkpoint_shortens_the_replay_and_purges_the_log() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut t = table(100);
    t.indexes = vec![index(101, 1, false)];
    let t = Arc::new(t);
    let shard = open(directory.path(), StorageKind::Disk);
    let auto = RequestContext::default();
    for id in 0..50 {
        write(&shard, auto.clone(), &t, insert(vec![int_row(id, id)])).await.expect("row");
    }
    // A big one, by way of chunks and tables of its own.
    let big = (1000..9000).map(|id| int_row(id, id)).collect();
    write(&shard, in_txn(1, 1), &t, insert(big)).await.expect("rows");
    shard.commit(TxnId(1)).await.expect("commit");
    shard.checkpoint().await.expect("checkpoint");
    let at = shard.core.published.load().applied;
    assert_eq!(shard.core.log.purge_point().index, at);
    for id in 50..60 {
        write(&shard, auto.clone(), &t, insert(vec![int_row(id, id)])).await.expect("row");
    }
    drop(shard);
    let config = ShardConfig::new(ShardId(1), directory.path());
    let (shard, report) = Shard::open(config).expect("the shard opens");
    assert_eq!((report.checkpoint, report.n_replayed), (at, 10));
    for storage in [100, 101] {
        let stats = shard.storage_stats(StorageId(storage)).await.expect("stats");
        assert_eq!(stats.rows, 8060);
    }
    assert_eq!(rows(&shard, auto, &t).await.len(), 1000);
}

#[tokio::test]
async fn journal_of_an_earlier_release_is_removed_unread() {
    let directory = tempfile::tempdir().expect("a directory");
    let t = Arc::new(table(100));
    let auto = RequestContext::default();
    let shard = open(directory.path(), StorageKind::Disk);
    for id in 0..10 {
        write(&shard, auto.clone(), &t, insert(vec![int_row(id, id)])).await.expect("row");
    }
    shard.checkpoint().await.expect("checkpoint");
    for id in 10..200 {
        write(&shard, auto.clone(), &t, insert(vec![int_row(id, id)])).await.expect("row");
    }
    drop(shard);
    let journal = directory.path().join("state/7.jnl");
    fs::write(&journal, "damaged").expect("a journal");
    assert_eq!(rows(&open(directory.path(), StorageKind::Disk), auto, &t).await.len(), 200);
    assert!(!journal.exists());
}

#[tokio::test]
async fn dropped_storages_disappear_also_after_a_restart() {
    let directory = tempfile::tempdir().expect("a directory");
    let (t, other) = (Arc::new(table(100)), Arc::new(table(200)));
    let auto = RequestContext::default();
    let shard = open(directory.path(), StorageKind::Disk);
    let many = |from: i32| insert((from..from + 3000).map(|id| int_row(id, id)).collect());
    for t in [&t, &other] {
        write(&shard, auto.clone(), t, many(0)).await.expect("rows");
    }
    shard.drop_storage(vec![t.storage]).await.expect("drop");
    assert_eq!(shard.storages().await.expect("storages"), [other.storage]);
    let late = write(&shard, auto.clone(), &t, many(5000)).await;
    assert!(matches!(late, Err(ShardError::StaleEpoch { .. })), "{late:?}");
    // A read that was planned before the drop fails instead of returning half of the rows.
    let stale = RequestContext::default();
    let request =
        ScanRowsRequest { context: stale, spec: scan_spec(&t, Access::Full), reverse: false };
    let late = shard.scan_rows(request).await;
    assert!(matches!(late, Err(ShardError::StaleEpoch { .. })), "{late:?}");
    drop(shard);
    let shard = open(directory.path(), StorageKind::Disk);
    let snapshot = || shard.core.published.load().snapshot.clone();
    let prefix = KeyRange::prefix(&t.storage.0.to_be_bytes());
    for _ in 0..6_000 {
        // The deletion ends with a log entry, some time after its last row.
        if crate::apply::dropping(&*snapshot()).expect("storages").is_empty() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(snapshot().range(Keyspace::Rows, prefix, false).next().is_none());
    assert_eq!(rows(&shard, auto.clone(), &other).await.len(), 1000);
    shard.shutdown().await.expect("shutdown");
    drop(shard);
    let shard = open(directory.path(), StorageKind::Disk);
    assert!(rows(&shard, auto.clone(), &t).await.is_empty());
    assert_eq!(shard.storages().await.expect("storages"), [other.storage]);
}

/// A shard that opened with a missing or partial state would silently lose data.
#[tokio::test]
async fn a_state_that_lacks_a_part_or_is_old_is_refused() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut t = table(100);
    t.indexes = vec![index(101, 1, false)];
    let t = Arc::new(t);
    let auto = RequestContext::default();
    let path = directory.path();
    let state = path.join("state");
    let fill = async |ids: std::ops::Range<i32>| {
        let shard = open(path, StorageKind::Disk);
        let rows = insert(ids.map(|id| int_row(id, id)).collect());
        write(&shard, auto.clone(), &t, rows).await.expect("rows");
        shard.shutdown().await.expect("shutdown");
    };
    fill(0..100).await;
    copy(&state, &path.join("old"));
    fill(100..200).await;
    copy(&state, &path.join("kept"));
    let restore = |from: &str| {
        let _ = fs::remove_dir_all(&state);
        copy(&path.join(from), &state);
    };
    let try_open = || Shard::open(ShardConfig::new(ShardId(1), path)).map(|(shard, _)| shard);
    restore("old");
    let error = try_open().expect_err("an old state").to_string();
    assert!(error.contains("older than its checkpoint") && error.contains("backup"), "{error}");
    restore("kept");
    let mut n_older = 0;
    for part in fs::read_dir(path.join("old/keyspaces")).expect("keyspaces") {
        let part = part.expect("a keyspace");
        let (place, current) = (state.join("keyspaces").join(part.file_name()), "current");
        if fs::read(part.path().join(current)).ok() == fs::read(place.join(current)).ok() {
            continue;
        }
        fs::remove_dir_all(&place).expect("removed");
        copy(&part.path(), &place);
        let error = try_open().expect_err("a part of an old state").to_string();
        assert!(error.contains("older than its checkpoint") && error.contains("backup"), "{error}");
        restore("kept");
        n_older += 1;
    }
    assert!(n_older >= 3, "rows, an index and the log index have changed");
    let mut parts = vec![state.clone()];
    let mut position = 0;
    while let Some(part) = parts.get(position) {
        if part.is_dir() {
            parts.extend(fs::read_dir(part).expect("a folder").map(|it| it.expect("it").path()));
        }
        position += 1;
    }
    let mut refused = Vec::new();
    for part in parts {
        for is_cut in [false, true] {
            match (part.is_dir(), is_cut) {
                (true, true) => continue,
                (true, false) => fs::remove_dir_all(&part).expect("removed"),
                (false, false) => fs::remove_file(&part).expect("removed"),
                (false, true) => {
                    let length = fs::metadata(&part).expect("a file").len();
                    let file = fs::File::options().write(true).open(&part).expect("a file");
                    file.set_len(length / 2).expect("cut");
                }
            }
            let name = part.strip_prefix(&state).expect("a part").display().to_string();
            let opened = std::panic::catch_unwind(try_open);
            match opened.unwrap_or_else(|_| panic!("{name}, cut: {is_cut}: a panic")) {
                Ok(shard) => {
                    let found = rows(&shard, auto.clone(), &t).await.len();
                    assert_eq!(found, 200, "{name}, cut: {is_cut}");
                }
                Err(error) => {
                    let error = error.to_string();
                    assert!(error.contains("backup"), "{name}, cut: {is_cut}: {error}");
                    refused.push(name);
                }
            }
            restore("kept");
        }
    }
    for needed in ["", "version", "keyspaces", "keyspaces/0", "keyspaces/1", "keyspaces/4/current"]
    {
        assert!(refused.iter().any(|it| it == needed), "{needed} is not missed: {refused:?}");
    }
    assert_eq!(rows(&try_open().expect("whole"), auto.clone(), &t).await.len(), 200);
}

#[tokio::test]
async fn flipped_bit_in_a_manifest_prevents_opening_and_deletes_no_rows() {
    let directory = tempfile::tempdir().expect("a directory");
    let (t, auto) = (Arc::new(table(100)), RequestContext::default);
    let shard = open(directory.path(), StorageKind::Disk);
    for id in 0..2 {
        write(&shard, auto(), &t, insert(vec![int_row(id, id)])).await.expect("row");
        shard.checkpoint().await.expect("checkpoint");
    }
    shard.shutdown().await.expect("shutdown");
    drop(shard);
    for keyspace in 1..=4 {
        let pointer = directory.path().join(format!("state/keyspaces/{keyspace}/current"));
        let current = fs::read(&pointer).expect("a file");
        let version = u64::from_le_bytes(*current.first_chunk().expect("a version"));
        for file in [pointer.with_file_name(format!("v{version}")), pointer] {
            let intact = fs::read(&file).expect("a file");
            for at in (0..intact.len()).step_by(12) {
                let mut damaged = intact.clone();
                damaged[at] ^= 1;
                fs::write(&file, damaged).expect("damaged");
                let opened = Shard::open(ShardConfig::new(ShardId(1), directory.path()));
                let error = opened.expect_err("damage").to_string();
                assert!(error.contains("keyspaces") && error.contains("backup"), "{error}");
            }
            fs::write(&file, intact).expect("repaired");
        }
    }
    assert_eq!(rows(&open(directory.path(), StorageKind::Disk), auto(), &t).await.len(), 2);
}

pub(super) fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a folder");
    for entry in fs::read_dir(from).expect("a folder") {
        let entry = entry.expect("an entry");
        let to = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy(&entry.path(), &to);
        } else {
            fs::copy(entry.path(), to).expect("a copy");
        }
    }
}

#[tokio::test]
async fn another_format_another_shard_and_a_lost_log_are_refused() {
    let directory = tempfile::tempdir().expect("a directory");
    let t = Arc::new(table(100));
    let shard = open(directory.path(), StorageKind::Disk);
    write(&shard, RequestContext::default(), &t, insert(vec![int_row(1, 1)])).await.expect("row");
    shard.shutdown().await.expect("shutdown");
    drop(shard);
    let config = ShardConfig::new(ShardId(1), directory.path());
    let other = ShardConfig::new(ShardId(2), directory.path());
    assert!(matches!(Shard::open(other), Err(OpenError::Foreign { .. })));
    let format = directory.path().join("FORMAT");
    let text = fs::read_to_string(&format).expect("the format");
    fs::write(&format, "cortexdb shard, format 99, id 1\n").expect("another");
    match Shard::open(config.clone()) {
        Err(OpenError::Version { found, .. }) => assert_eq!(found, "99"),
        other => panic!("{other:?}"),
    }
    fs::write(&format, text).expect("the right one");
    fs::remove_dir_all(directory.path().join("log")).expect("the log is lost");
    let error = Shard::open(config).expect_err("a lost log");
    assert!(error.to_string().contains("no log"), "{error}");
}
