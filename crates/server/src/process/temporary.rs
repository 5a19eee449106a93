//! The gateway's private shard, which stores the temporary tables of its sessions.
//!
//! The shard never syncs to disk, and its data is not read again after the process exits. It is
//! created for the first temporary table. A process that finds an abandoned directory deletes it.

use std::{
    fs::{self, File, TryLockError},
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, Result};
use cortex_cluster::shards::{OpenTemporary, TemporaryShard};
use cortex_shard_api::ShardId;
use cortex_shard_node::{Shard, ShardConfig, StorageKind};
use futures::FutureExt;

/// Prefix of the directory names.
const PREFIX: &str = "cortexdb-temporary-";

/// Lock file of a directory in use. The OS releases the lock when the process exits.
const LOCK: &str = "in-use";

/// Size of the block cache. Most temporary tables never leave the OS page cache.
const CACHE_BYTES: u64 = 16 << 20;

/// A directory of a running process, with the lock that marks it as in use.
struct Folder {
    path: PathBuf,
    _lock: File,
}

impl Drop for Folder {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.path) {
            tracing::debug!(%error, path = %self.path.display(), "could not delete the temporary directory");
        }
    }
}

/// The shard and its directory, which are dropped in this order.
struct Files {
    _shard: Arc<Shard>,
    _folder: Folder,
}

/// Returns an opener that stores temporary tables in a new directory below `parent`.
pub fn below(parent: PathBuf) -> OpenTemporary {
    Box::new(move || {
        let parent = parent.clone();
        async move { tokio::task::spawn_blocking(move || open(&parent)).await? }.boxed()
    })
}

fn open(parent: &Path) -> Result<TemporaryShard> {
    remove_left_behind(parent);
    let path = parent.join(format!("{PREFIX}{:016x}", rand::random::<u64>()));
    fs::create_dir_all(&path).with_context(|| format!("could not create {}", path.display()))?;
    let lock = File::create(path.join(LOCK))?;
    lock.lock()?;
    let folder = Folder { path, _lock: lock };
    let config = ShardConfig {
        storage: StorageKind::Temporary,
        cache_bytes: CACHE_BYTES,
        ..ShardConfig::new(ShardId::TEMPORARY, folder.path.join("shard"))
    };
    let (shard, _) = Shard::open(config)?;
    let files = Files { _shard: shard.clone(), _folder: folder };
    Ok(TemporaryShard { client: shard, files: Box::new(files) })
}

/// Deletes the directories of processes that were killed.
fn remove_left_behind(parent: &Path) {
    let Ok(entries) = fs::read_dir(parent) else { return };
    for entry in entries.flatten() {
        let is_ours = entry.file_name().to_string_lossy().starts_with(PREFIX);
        let Ok(lock) = File::open(entry.path().join(LOCK)) else { continue };
        if is_ours && !matches!(lock.try_lock(), Err(TryLockError::WouldBlock)) {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unused_directories_are_removed() {
        let parent = std::env::temp_dir().join(format!("cortex-folders-{}", std::process::id()));
        let left = parent.join(format!("{PREFIX}left"));
        fs::create_dir_all(&left).expect("a folder");
        File::create(left.join(LOCK)).expect("a file");
        let first = open(&parent).expect("a shard");
        assert!(!left.exists());
        let second = open(&parent).expect("another one");
        let n_folders = || fs::read_dir(&parent).expect("readable").count();
        assert_eq!(n_folders(), 2);
        drop(first);
        assert_eq!(n_folders(), 1);
        drop(second);
        fs::remove_dir(&parent).expect("nothing is left");
    }
}
