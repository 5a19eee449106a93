//! Checks the files of a tree that is not open, and removes their unreadable parts.

use std::{fs, path::Path, sync::Arc};

use cortex_shard_api::LogIndex;
use lsm_tree::{Checksum, TableId, UserKey};

use super::{
    manifest::{Listed, Manifest},
    remains::{Hole, Remains},
    runs::stack,
    scrub::Digest,
};
use crate::storage::{
    Keyspace, StorageError,
    disk::directory::tree_path,
    sources::{Caches, File, FileOpener},
};

/// Bytes of a key that a finding shows.
const SHOWN_BYTES_MAX: usize = 32;

/// Returns the damage of one keyspace and its consequences. Changes files only with `salvages`.
pub(crate) fn check_tree(
    state: &Path,
    keyspace: Keyspace,
    salvages: bool,
) -> Result<Vec<String>, StorageError> {
    let (directory, mut findings) = (tree_path(state, keyspace), Vec::new());
    let failed = |error| StorageError::io(&directory.display().to_string(), &error);
    let opener = Arc::new(FileOpener::new(directory.join("tables"), Arc::new(Caches::new(0, 10))));
    let _ = opener.keyspace.set(keyspace);
    let (mut manifest, listed) = match Manifest::open(&directory) {
        Err(StorageError::Corrupt(error)) => {
            let stored = opener.stored_ids().map_err(failed)?;
            let (manifest, listed) = Manifest::salvage(&directory, &stored).map_err(failed)?;
            findings.push(match listed {
                Some(_) => format!("{error}; the list of files is recoverable"),
                None => format!(
                    "{error}; the order of {} files is lost, so any key of this directory may \
                     return to an older version, or show a write that was not committed",
                    stored.len()
                ),
            });
            (manifest, listed.unwrap_or_else(|| unverified(&stored)))
        }
        opened => opened?,
    };
    let (mut files, is_lost) = (Vec::new(), keyspace == Keyspace::Rows && !findings.is_empty());
    for &(id, checksum) in &listed {
        // If the manifest is lost, any version but 0 serves: no snapshot outlasts a salvage.
        let commit = manifest.commits.get(&id).or(is_lost.then_some(&LogIndex(1)));
        let set_commit = |file: &Arc<File>| file.set_commit(commit);
        let (path, mut digest) = (opener.path_of(id), Digest::default());
        let mut read = std::iter::repeat_with(|| digest.advance(&path, checksum));
        if read.find(|it| !matches!(it, Ok(1..))).is_some_and(|it| it.is_ok()) {
            files.push(File::open(&opener, id, checksum).inspect(set_commit)?);
            continue;
        }
        let table = opener.table(id, checksum).ok();
        if table.as_ref().is_some_and(|it| it.id() != id) || fs::exists(&path).is_ok_and(|it| !it) {
            findings.push(format!(
                "{} is missing or replaced; all its entries are lost",
                path.display()
            ));
            findings.push(consequence(keyspace).to_owned());
            continue;
        }
        let remains = Remains::of(&opener, id, table.as_ref())?;
        let (path, n_read) = (path.display(), remains.n_entries);
        if !remains.holes.is_empty() {
            findings.push(match table.map(|it| it.metadata.item_count) {
                Some(n) => format!(
                    "{path} is damaged: {} of {n} entries are lost",
                    n.saturating_sub(n_read)
                ),
                None => format!("{path} is damaged: all but {n_read} entries are lost"),
            });
            findings.extend(remains.holes.iter().map(|hole| describe(&opener, hole)));
            findings.push(consequence(keyspace).to_owned());
        } else if checksum.into_u128() != 0 {
            findings.push(format!("{path} is damaged, but all its {n_read} entries are intact"));
        }
        if salvages {
            files.extend(remains.write(&opener, opener.unused_id(&listed)?)?.inspect(set_commit));
        }
    }
    if salvages && !findings.is_empty() {
        manifest.write(&stack(files))?;
    }
    Ok(findings)
}

/// Lists files in the order of their creation. Without a checksum, each block is verified.
fn unverified(stored: &[TableId]) -> Listed {
    stored.iter().map(|id| (*id, Checksum::from_raw(0))).collect()
}

fn describe(opener: &FileOpener, Hole { first, last }: &Hole) -> String {
    let shown = |key: &Option<UserKey>| match key {
        Some(key) => {
            Vec::from_iter(key.iter().take(SHOWN_BYTES_MAX).map(|it| format!("{it:02x}"))).concat()
        }
        None => "an unknown key".to_owned(),
    };
    let message = format!("the lost keys are between {} and {}", shown(first), shown(last));
    opener.naming(
        &message,
        (first.as_deref().unwrap_or_default(), last.as_deref().unwrap_or(&[u8::MAX; 4])),
    )
}

fn consequence(keyspace: Keyspace) -> &'static str {
    match keyspace {
        Keyspace::Rows => {
            "after a salvage, such a row is missing or has an older version, and a deleted row may \
             return; index entries and foreign keys may refer to lost rows"
        }
        Keyspace::Index => {
            "after a salvage, an affected index misses rows or has older entries, and does not enforce \
             uniqueness for them; a lost large value of a table fails with XX001 until it is replaced"
        }
        Keyspace::Kv => {
            "after a salvage, tables, roles and members may be missing or have older definitions"
        }
        Keyspace::Meta => {
            "after a salvage, sequences and hidden row IDs may repeat values, and shard moves may \
             lose their progress"
        }
    }
}
