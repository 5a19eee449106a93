//! The directory of a state. Release 0.3 opens it with fjall, so it keeps fjall's layout.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use fjall::{Database, KeyspaceCreateOptions};

use super::Expect;
use crate::storage::{Keyspace, StorageError};

/// fjall numbers the directories of the trees in the order of their creation.
pub(super) fn tree_name(keyspace: Keyspace) -> String {
    (keyspace as u8).to_string()
}

pub(in crate::storage) fn tree_path(state: &Path, keyspace: Keyspace) -> PathBuf {
    state.join("keyspaces").join(tree_name(keyspace))
}

/// Creates the directory if that is allowed, and checks that no part of it is missing.
pub(in crate::storage) fn prepare(state: &Path, expect: Expect) -> Result<(), StorageError> {
    let failed = |error| StorageError::io(&state.display().to_string(), &error);
    let marker = state.join("version");
    if expect == Expect::Anything && !marker.try_exists().map_err(failed)? {
        create(state).map_err(|error| match error {
            fjall::Error::Io(error) | fjall::Error::Storage(lsm_tree::Error::Io(error)) => {
                failed(error)
            }
            other => failed(io::Error::other(other)),
        })?;
    }
    let tables = Keyspace::ALL.map(|keyspace| tree_path(state, keyspace).join("tables"));
    for needed in [marker, state.join("keyspaces/0")].iter().chain(&tables) {
        if !needed.try_exists().map_err(failed)? {
            return Err(StorageError::Corrupt(format!("{} is missing", needed.display())));
        }
    }
    remove_journals(state).map_err(failed)
}

fn create(state: &Path) -> fjall::Result<()> {
    let database = Database::builder(state).worker_threads(1).open()?;
    for keyspace in Keyspace::ALL {
        let options = || KeyspaceCreateOptions::default().manual_journal_persist(true);
        database.keyspace(keyspace.name(), options)?;
    }
    Ok(())
}

/// No release reads fjall's journals, because the shard's log has the same writes.
fn remove_journals(state: &Path) -> io::Result<()> {
    for entry in fs::read_dir(state)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "jnl") {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}
