//! Suspends the deletion of unreferenced storage after a log may have lost entries.
//!
//! The catalog and the shards may disagree then, so such storage can be the only copy of a table.

use cortex_catalog::format;
use cortex_errors::PgError;
use cortex_shard_api::client::{MetaWrite, ShardClient};
use serde::{Deserialize, Serialize};

use super::{CatalogStore, head::Head};
use crate::meta_keys::{self, STORAGE_HOLD};

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct StorageHold {
    /// The catalog version at the loss. Storage that later versions drop is deleted as usual.
    pub version: u64,
}

impl StorageHold {
    pub async fn read(meta: &dyn ShardClient) -> Result<Option<StorageHold>, PgError> {
        meta_keys::read(meta, &STORAGE_HOLD).await?.as_deref().map(meta_keys::decode).transpose()
    }

    pub fn write(self) -> Result<MetaWrite, PgError> {
        Ok(MetaWrite { key: STORAGE_HOLD.to_vec(), value: Some(format::encode(&self)?) })
    }

    /// Begins a hold at the current catalog version.
    pub async fn begin(meta: &dyn ShardClient) -> Result<(), PgError> {
        let version = Head::read(meta).await?.version;
        meta_keys::update(meta, &STORAGE_HOLD, |_| Ok(StorageHold { version }.write()?.value)).await
    }
}

impl CatalogStore {
    /// Returns true while unreferenced storage is kept.
    #[doc(hidden)]
    pub async fn has_storage_hold(&self) -> Result<bool, PgError> {
        Ok(StorageHold::read(&**self.meta()).await?.is_some())
    }
}
