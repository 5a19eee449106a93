//! Keeps the entries that the last catalog versions have changed, so that other gateways need not
//! load the whole catalog. A gateway that misses an entry still does.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use cortex_catalog::{Catalog, format};
use cortex_errors::PgError;
use cortex_shard_api::{
    client::{MetaWrite, ShardClient},
    version::is_spoken_by_all,
};
use futures::future::try_join_all;
use serde::{Deserialize, Serialize};

use super::{CatalogStore, head::LOCKS_SINCE};
use crate::meta_keys::{self, JOURNAL_LEN};

/// A larger change is not recorded, which bounds the size of the journal.
const ENTRY_BYTES_MAX: usize = 1 << 20;

static N_WHOLE_LOADS: AtomicU64 = AtomicU64::new(0);

#[derive(Serialize, Deserialize)]
struct Entry {
    version: u64,
    writes: Vec<(Bytes, Option<Bytes>)>,
}

/// Returns how often this process has loaded the whole catalog.
#[doc(hidden)]
pub fn n_whole_loads() -> u64 {
    N_WHOLE_LOADS.load(Ordering::Relaxed)
}

/// Adds the entry for the writes that publish `version`.
pub(super) fn record(
    store: &CatalogStore,
    version: u64,
    writes: &mut Vec<MetaWrite>,
) -> Result<(), PgError> {
    let size = |it: &MetaWrite| it.key.len() + it.value.as_ref().map_or(0, Vec::len);
    let is_read = store.cluster().has_other_gateways() && is_spoken_by_all(LOCKS_SINCE);
    if is_read && writes.iter().map(size).sum::<usize>() <= ENTRY_BYTES_MAX {
        let of_catalog =
            writes.iter().filter(|it| it.key.first() == Some(&format::PREFIX)).cloned();
        let entry = Entry {
            version,
            writes: of_catalog.map(|it| (it.key.into(), it.value.map(Bytes::from))).collect(),
        };
        writes.push(MetaWrite {
            key: meta_keys::journal(version),
            value: Some(format::encode(&entry)?),
        });
    }
    Ok(())
}

/// Returns `version` or a later one. `known` is an earlier version.
pub(super) async fn load(
    meta: &dyn ShardClient,
    known: &Catalog,
    version: u64,
) -> Result<Option<Catalog>, PgError> {
    if (1..=JOURNAL_LEN).contains(&version.saturating_sub(known.version)) {
        let read = |version| async move {
            let stored = meta_keys::read(meta, &meta_keys::journal(version)).await?;
            let entry = stored.as_deref().map(meta_keys::decode::<Entry>).transpose()?;
            Ok::<_, PgError>(entry.filter(|it| it.version == version))
        };
        let entries = try_join_all((known.version + 1..=version).map(read)).await?;
        if let Some(entries) = entries.into_iter().collect::<Option<Vec<_>>>() {
            let writes = Vec::from_iter(entries.into_iter().flat_map(|it| it.writes));
            return Ok(Some(Catalog { version, ..format::with_writes(known, &writes)? }));
        }
    }
    N_WHOLE_LOADS.fetch_add(1, Ordering::Relaxed);
    format::load(&meta.meta_scan(&[format::PREFIX]).await?)
}
