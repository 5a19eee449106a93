//! Replaces damaged files where that loses nothing (docs/adr/0035).

use std::sync::{Arc, atomic::Ordering};

use lsm_tree::{Checksum, TableId};

use super::{
    Tree,
    manifest::Manifest,
    remains::Remains,
    runs::{Run, stack},
};
use crate::storage::{
    StorageError,
    sources::{File, FileOpener},
};

/// Opens the files of a manifest. A file with damaged metadata is rebuilt from its data blocks.
pub(super) fn open_files(
    opener: &Arc<FileOpener>,
    manifest: &mut Manifest,
    listed: &[(TableId, Checksum)],
) -> Result<Vec<Run>, StorageError> {
    let (mut files, mut is_changed) = (Vec::new(), false);
    for &(id, checksum) in listed {
        let set_commit = |file: &Arc<File>| file.set_commit(manifest.commits.get(&id));
        match File::open(opener, id, checksum).inspect(set_commit) {
            // Intact metadata with another ID belongs to another file.
            Err(error @ StorageError::Corrupt(_)) if opener.table(id, checksum).is_err() => {
                let remains = Remains::of(opener, id, None)?;
                if !remains.holes.is_empty() || remains.n_entries == 0 {
                    return Err(error);
                }
                let rebuilt = remains.write(opener, opener.unused_id(listed)?)?;
                // After an error, the next open deletes the file that its manifest does not list.
                files.extend(rebuilt.inspect(set_commit).inspect(|it| it.set_listed(true)));
                tracing::warn!(%error, "rebuilt a damaged storage file without loss");
                is_changed = true;
            }
            file => files.push(file?),
        }
    }
    let runs = stack(files);
    if is_changed {
        manifest.write(&runs)?;
    }
    Ok(runs)
}

impl Tree {
    /// Rebuilds one file whose damage is outside its data blocks. Returns false if there is none.
    pub(super) fn repair_once(&self) -> Result<bool, StorageError> {
        let _replacing = self.replacing.lock();
        for file in self.runs().iter().flatten().filter(|it| it.may_be_repairable()) {
            if self.rebuild(file, None)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Rebuilds the files whose unreadable keys all have this prefix, without those keys.
    pub(in crate::storage) fn drop_damage(&self, prefix: &[u8]) -> Result<bool, StorageError> {
        let is_affected = |file: &&Arc<File>| file.damage().is_some() && file.overlaps(prefix);
        if !self.runs().iter().flatten().any(|file| is_affected(&file)) {
            return Ok(false);
        }
        let (_replacing, mut is_changed) = (self.replacing.lock(), false);
        for file in self.runs().iter().flatten().filter(is_affected) {
            is_changed |= self.rebuild(file, Some(prefix))?;
        }
        Ok(is_changed)
    }

    fn rebuild(&self, file: &File, dropped: Option<&[u8]>) -> Result<bool, StorageError> {
        self.check_open()?;
        let Some(_space) = self.reserve(file.bytes) else { return Ok(false) };
        let remains = Remains::of(&self.opener, file.id(), Some(&file.table))?;
        if !remains.holes.iter().all(|hole| dropped.is_some_and(|prefix| hole.is_within(prefix))) {
            file.give_up_repair();
            return Ok(false);
        }
        let rebuilt =
            remains.write(&self.opener, self.next_file.fetch_add(1, Ordering::Relaxed))?;
        let replace = |files: &mut Vec<Arc<File>>| {
            if let Some(at) = files.iter().position(|it| it.id() == file.id()) {
                files.splice(at..=at, rebuilt.inspect(|it| it.set_commit(file.commit.get())));
            }
        };
        self.install(replace, None)?;
        tracing::warn!(error = file.damage(), "rebuilt a damaged storage file without loss");
        Ok(true)
    }
}
