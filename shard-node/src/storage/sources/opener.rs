//! Opens and deletes the files of a tree.

use std::{
    fs, io,
    path::PathBuf,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use cortex_shard_api::{damage::with_storages, ids::NodeId};
use hashbrown::HashSet;
use lsm_tree::{Checksum, DescriptorTable, GlobalTableId, Table, TableId, TreeId};
use parking_lot::RwLock;

use super::cache::PageCache;
use crate::{
    stats::storage_of,
    storage::{Keyspace, archive::verify_contents, workers::FLUSHES},
};

/// What the trees of one shard share.
pub(in crate::storage) struct Caches {
    pages: PageCache,
    descriptors: Arc<DescriptorTable>,
    /// lsm-tree requires its block cache, which stays empty.
    blocks: Arc<lsm_tree::Cache>,
    n_trees: AtomicU64,
}

impl Caches {
    pub(in crate::storage) fn new(page_bytes: u64, open_files_max: usize) -> Caches {
        Caches {
            pages: PageCache::new(page_bytes),
            descriptors: Arc::new(DescriptorTable::new(open_files_max)),
            blocks: Arc::new(lsm_tree::Cache::with_capacity_bytes(0)),
            n_trees: AtomicU64::new(0),
        }
    }
}

/// What the files of one tree share.
pub(in crate::storage) struct FileOpener {
    directory: PathBuf,
    tree: TreeId,
    caches: Arc<Caches>,
    /// A snapshot can outlive its tree. By then, the names of its files may belong to other files.
    is_open: RwLock<bool>,
    /// The node and the keyspace of the files, for error messages.
    pub node: OnceLock<NodeId>,
    pub keyspace: OnceLock<Keyspace>,
}

impl FileOpener {
    pub(in crate::storage) fn new(directory: PathBuf, caches: Arc<Caches>) -> FileOpener {
        let tree = caches.n_trees.fetch_add(1, Ordering::Relaxed);
        let (node, keyspace) = Default::default();
        FileOpener { directory, tree, caches, is_open: RwLock::new(true), node, keyspace }
    }

    pub(in crate::storage) fn path_of(&self, id: TableId) -> PathBuf {
        self.directory.join(id.to_string())
    }

    /// Returns the path of a file with its node.
    pub(super) fn location_of(&self, id: TableId) -> String {
        let node = self.node.get().map(|node| format!(" on node {node}")).unwrap_or_default();
        format!("{}{node}", self.path_of(id).display())
    }

    /// Adds the storages from the first to the last key to a message.
    pub(in crate::storage) fn naming(
        &self,
        message: &str,
        (first, last): (&[u8], &[u8]),
    ) -> String {
        match self.keyspace.get() {
            None | Some(Keyspace::Kv | Keyspace::Meta) => message.to_owned(),
            Some(_) => with_storages(message, storage_of(first)..=storage_of(last)),
        }
    }

    pub(super) fn pages(&self) -> &PageCache {
        &self.caches.pages
    }

    /// Reads a file's metadata.
    pub(in crate::storage) fn table(
        &self,
        id: TableId,
        checksum: Checksum,
    ) -> lsm_tree::Result<Table> {
        verify_contents(&mut fs::File::open(self.path_of(id))?)?;
        let (blocks, descriptors) =
            (self.caches.blocks.clone(), Some(self.caches.descriptors.clone()));
        Table::recover(self.path_of(id), checksum, 0, self.tree, blocks, descriptors, false, false)
    }

    pub(super) fn descriptor(&self, id: TableId) -> io::Result<Arc<fs::File>> {
        let key = GlobalTableId::from((self.tree, id));
        if let Some(file) = self.caches.descriptors.access_for_table(&key) {
            return Ok(file);
        }
        let is_open = self.is_open.read();
        if !*is_open {
            return Err(io::Error::other("the storage is closed"));
        }
        let file = Arc::new(fs::File::open(self.path_of(id))?);
        self.caches.descriptors.insert_for_table(key, file.clone());
        Ok(file)
    }

    /// Deletes a file in the background, because its last reader may be a commit.
    pub(in crate::storage) fn delete(self: &Arc<FileOpener>, id: TableId) {
        self.caches.descriptors.remove_for_table(&(self.tree, id).into());
        let opener = self.clone();
        FLUSHES.run(move || {
            let (is_open, path) = (opener.is_open.read(), opener.path_of(id));
            if *is_open
                && let Err(error) = fs::remove_file(&path)
                && error.kind() != io::ErrorKind::NotFound
            {
                tracing::warn!(path = %path.display(), %error, "could not delete a replaced file");
            }
        });
    }

    /// Returns the IDs of all files in the directory, ascending.
    pub(in crate::storage) fn stored_ids(&self) -> io::Result<Vec<TableId>> {
        let mut ids = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            ids.extend(entry?.file_name().to_str().and_then(|name| name.parse::<TableId>().ok()));
        }
        ids.sort_unstable();
        Ok(ids)
    }

    /// Returns an ID for a new file of a tree that is not open.
    pub(in crate::storage) fn unused_id(
        &self,
        listed: &[(TableId, Checksum)],
    ) -> lsm_tree::Result<TableId> {
        let used = self.stored_ids()?.into_iter().chain(listed.iter().map(|it| it.0));
        Ok(used.max().map_or(0, |id| id + 1))
    }

    pub(in crate::storage) fn delete_all_but(&self, listed: &HashSet<TableId>) -> io::Result<()> {
        let mut others = self.stored_ids()?.into_iter().filter(|id| !listed.contains(id));
        others.try_for_each(|id| fs::remove_file(self.path_of(id)))
    }

    /// Leaves all further deletions to the next open.
    pub(in crate::storage) fn close(&self) {
        *self.is_open.write() = false;
    }
}
