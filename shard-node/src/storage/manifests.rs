//! Verifies the manifests, which list the SSTables of each keyspace.
//!
//! lsm-tree stores a manifest's checksum in the file `current`, but never compares it. It deletes
//! the files that the manifest does not list, so the check must precede the opening.

use std::{fs, io::ErrorKind, path::Path};

use xxhash_rust::xxh3::xxh3_128;

use super::StorageError;

/// The last byte of `current`, which names the checksum algorithm.
const XXH3: u8 = 0;

/// Fails if a manifest is damaged. The caller decides whether keyspaces may be missing.
pub(super) fn verify(state: &Path) -> Result<(), StorageError> {
    let io_error = |error| StorageError::io("could not list the state's keyspaces", &error);
    let keyspaces = match fs::read_dir(state.join("keyspaces")) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        keyspaces => keyspaces.map_err(io_error)?,
    };
    for keyspace in keyspaces {
        verify_keyspace(&keyspace.map_err(io_error)?.path())?;
    }
    Ok(())
}

fn verify_keyspace(directory: &Path) -> Result<(), StorageError> {
    let pointer = directory.join("current");
    let Some(current) = read(&pointer)? else { return Ok(()) };
    let Some((version, [checksum @ .., XXH3])) = current.split_first_chunk::<8>() else {
        return Err(StorageError::Corrupt(format!("{} is malformed", pointer.display())));
    };
    let manifest = directory.join(format!("v{}", u64::from_le_bytes(*version)));
    let problem = match read(&manifest)? {
        Some(bytes) if xxh3_128(&bytes).to_le_bytes() == *checksum => return Ok(()),
        Some(_) => "does not match the checksum in",
        None => "is missing, but is named in",
    };
    let (manifest, pointer) = (manifest.display(), pointer.display());
    Err(StorageError::Corrupt(format!("manifest {manifest} {problem} {pointer}")))
}

fn read(path: &Path) -> Result<Option<Vec<u8>>, StorageError> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(None)
        }
        Err(error) => Err(StorageError::io(&format!("could not read {}", path.display()), &error)),
    }
}
