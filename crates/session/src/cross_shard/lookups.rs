//! Finds the shards of a lookup by a global key, and notices if its row has changed shards meanwhile.
//!
//! Such a row leaves one shard before it arrives at the next, so a lookup can miss it on both.

use std::time::Duration;

use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{
    ShardId,
    client::{Arbiter, Key, RowLock},
};

use super::{directory::Directory, prober::Prober};

/// Covers the second commit of a move. A lock that lasts longer belongs to an open transaction.
pub(crate) const ARRIVAL_WAIT: Duration = Duration::from_secs(10);

/// A key with an entry in its directory.
#[derive(Debug)]
pub(crate) struct Lookup {
    pub directory: Directory,
    pub key: Key,
    pub shards: Vec<ShardId>,
}

impl Lookup {
    /// Returns the row key, unless the row cannot have moved since the lookup. Waits for a row that
    /// is between two shards.
    pub async fn find_moved(&self, prober: &Prober) -> Result<Option<Key>, PgError> {
        let (directory, mut probed_version) = (&self.directory, None);
        let index = (&directory.table, Arbiter::Index(directory.position));
        // Each move changes the entry first, so probes under one version cannot all miss the row.
        while let Some(entry) =
            directory.read(prober, std::slice::from_ref(&self.key)).await?.pop().flatten()
            && probed_version.replace(entry.version) != Some(entry.version)
        {
            let shards = directory.owners(&entry);
            // After a move, the entry lists both shards until the next sweep.
            if shards.len() == 1 && shards == self.shards {
                break;
            }
            let wanted = Vec::from_iter(shards.into_iter().map(|shard| (shard, self.key.clone())));
            for waits in [false, true] {
                let found = match prober.find_rows(index, &wanted, (RowLock::Share, waits)).await {
                    Err(error) if error.code == SqlState::LOCK_NOT_AVAILABLE => return Ok(None),
                    found => found?,
                };
                match found.iter().find_map(|it| it.row.as_ref()) {
                    Some(row) => return Ok(Some(row.key.clone())),
                    None if found.iter().any(|it| it.is_locked) => {}
                    None => break,
                }
            }
        }
        Ok(None)
    }
}
