//! Finds the shards of a lookup by a global key, and notices if its row has changed shards meanwhile.
//!
//! Such a row leaves one shard before it arrives at the next, so a lookup can miss it on both.

use std::time::Duration;

use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{
    LogIndex, ShardId,
    client::{Arbiter, Key, RowLock},
};

use super::{directory::Directory, prober::Prober};

/// Covers the second commit of a move. A lock that lasts longer belongs to an open transaction.
pub(crate) const ARRIVAL_WAIT: Duration = Duration::from_secs(10);

/// The lookups of a statement without rows that are checked for a moved row.
pub(crate) const RECHECKED_MAX: usize = 4;

/// A key with an entry in its directory.
#[derive(Debug)]
pub(crate) struct Lookup {
    pub directory: Directory,
    pub key: Key,
    /// The version of the entry. Its shards alone would hide a move away and back.
    pub version: LogIndex,
}

impl Directory {
    /// Like `locate`, and returns the lookups of the keys that have an entry.
    pub async fn look_up(
        &self,
        prober: &Prober,
        keys: &[Key],
    ) -> Result<(Vec<Vec<ShardId>>, Vec<Lookup>), PgError> {
        let entries = self.read(prober, keys).await?;
        let shards = entries.iter().map(|it| it.as_ref().map_or(Vec::new(), |it| self.owners(it)));
        let lookups = entries.iter().flatten().take(RECHECKED_MAX).map(|it| Lookup {
            directory: self.clone(),
            key: it.key.clone(),
            version: it.version,
        });
        Ok((shards.collect(), lookups.collect()))
    }
}

impl Lookup {
    /// Returns the row key and the version of its entry, unless the row cannot have moved since the
    /// lookup. Waits for a row that is between two shards.
    pub async fn find_moved(&self, prober: &Prober) -> Result<Option<(Key, LogIndex)>, PgError> {
        let (directory, mut probed_version) = (&self.directory, None);
        let index = (&directory.table, Arbiter::Index(directory.position));
        // Each move changes the entry first, so probes under one version cannot all miss the row.
        while let Some(entry) =
            directory.read(prober, std::slice::from_ref(&self.key)).await?.pop().flatten()
            && probed_version.replace(entry.version) != Some(entry.version)
        {
            let shards = directory.owners(&entry);
            // After a move, the entry lists both shards until the next sweep.
            if shards.len() == 1 && entry.version == self.version {
                break;
            }
            let wanted = Vec::from_iter(shards.into_iter().map(|shard| (shard, self.key.clone())));
            for waits in [false, true] {
                let found = match prober.find_rows(index, &wanted, (RowLock::Share, waits)).await {
                    Err(error) if error.code == SqlState::LOCK_NOT_AVAILABLE => return Ok(None),
                    found => found?,
                };
                match found.iter().find_map(|it| it.row.as_ref()) {
                    Some(row) => return Ok(Some((row.key.clone(), entry.version))),
                    None if found.iter().any(|it| it.is_locked) => {}
                    None => break,
                }
            }
        }
        Ok(None)
    }
}
