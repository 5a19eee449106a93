//! Checks that each keyspace's directory is at least as new as at the last checkpoint.
//!
//! The log index in the state gives the age of the state as a whole. It does not reveal that one
//! directory was restored from an older backup. Every flush and compaction increases a keyspace's
//! version, and the first 8 bytes of the file `current` hold the newest one. The
//! versions at a checkpoint are stored beside the checkpoint.

use std::{
    collections::BTreeMap,
    fmt::{self, Display},
    fs, io,
    path::Path,
};

/// Versions by directory name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Versions(pub(super) BTreeMap<String, u64>);

impl Versions {
    /// Reads the versions from disk. Directories without a version are skipped; opening the state
    /// detects missing parts.
    pub(crate) fn of(state: &Path) -> io::Result<Versions> {
        let mut versions = BTreeMap::new();
        for entry in fs::read_dir(state.join("keyspaces"))? {
            let entry = entry?;
            let current = match fs::read(entry.path().join("current")) {
                Ok(current) => current,
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => return Err(error),
            };
            if let (Some(version), Ok(name)) =
                (current.first_chunk::<8>(), entry.file_name().into_string())
            {
                versions.insert(name, u64::from_le_bytes(*version));
            }
        }
        Ok(Versions(versions))
    }

    /// Parses the output of `Display`. Other lines are ignored.
    pub(crate) fn parse(text: &str) -> Versions {
        let versions = text.lines().filter_map(|line| {
            let (name, version) = line.split_once(' ')?;
            Some((name.to_owned(), version.parse().ok()?))
        });
        Versions(versions.collect())
    }

    /// A folder that is older than it was, with both versions.
    pub(crate) fn find_older(&self, now: &Versions) -> Option<(&str, u64, u64)> {
        self.0.iter().find_map(|(name, before)| {
            let found = now.0.get(name)?;
            (found < before).then_some((name.as_str(), *before, *found))
        })
    }
}

impl Display for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(name, version)| writeln!(f, "{name} {version}"))
    }
}
