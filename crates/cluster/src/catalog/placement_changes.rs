//! Stores the online changes of placements in the meta shard (docs/adr/0047).
//!
//! A record keeps the storage that its change fills from being deleted, and lets another gateway
//! resume the change. `cortex_session` runs the changes.

use std::collections::BTreeMap;

use cortex_catalog::format::encode;
use cortex_errors::PgError;
use cortex_shard_api::{
    LogIndex, MoveId, Oid, ShardError, ShardId, StorageId,
    advisory::AdvisoryLock,
    client::{Key, MetaWrite},
    copies::CopyCursor,
    ids::Term,
};
use serde::{Deserialize, Serialize};

use super::{CatalogStore, objects};
use crate::{dependencies::is_asynchronous, meta_keys};

/// A table with its new storage parameters. Without them, the table and all tables that foreign keys
/// connect with it move to their home shard.
pub type Request = (Oid, Option<Vec<(String, String)>>);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PlacementChange {
    /// Shards know the change as a move with this ID.
    pub id: MoveId,
    pub database: Oid,
    pub role: Oid,
    /// The setting, for the table that `colocate_with` names.
    pub search_path: String,
    pub requests: Vec<Request>,
    /// Microseconds since 1970-01-01 UTC.
    pub started_micros: i64,
    /// Increases whenever a gateway begins or resumes the work.
    pub run: u32,
    /// The gateway and the session of that run.
    pub gateway: u32,
    pub process_id: i32,
    pub tables: Vec<TableCopy>,
    pub sources: BTreeMap<ShardId, Source>,
    /// The last step that each target shard has applied.
    pub steps: BTreeMap<ShardId, LogIndex>,
    /// True once the cutover has begun to wait for writers.
    pub is_waiting: bool,
    /// The last error, which is being retried.
    pub error: Option<String>,
    /// The stored form, which guards the next write.
    #[serde(skip)]
    pub stored: Option<Vec<u8>>,
}

/// The new storage of one table.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TableCopy {
    pub table: Oid,
    /// A hash of the old storage and both placements. The copy is valid only under this layout.
    pub layout: u64,
    /// The new placement, in the syntax of `shard_by`.
    pub kind: String,
    /// The storage of the rows, and then that of each index.
    pub storages: Vec<StorageId>,
    /// The storage that maps old row keys to new ones.
    pub origins: StorageId,
    /// The first key that is not copied yet, for each source shard that has such keys.
    pub rest: BTreeMap<ShardId, Key>,
    pub rows_done: u64,
    pub rows_total: u64,
}

/// The progress in the log of a source shard.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Source {
    pub cursor: CopyCursor,
    /// See `CatalogStore::asynchronous_term`.
    pub term: Option<Term>,
}

fn key(id: MoveId) -> Vec<u8> {
    [&meta_keys::PLACEMENT_CHANGES[..], &id.0.to_be_bytes()].concat()
}

fn decode(value: &[u8]) -> Result<PlacementChange, PgError> {
    Ok(PlacementChange { stored: Some(value.to_vec()), ..meta_keys::decode(value)? })
}

impl PlacementChange {
    /// Returns the lock of the gateway that runs the change. Safety does not depend on it.
    pub fn lock(id: MoveId) -> AdvisoryLock {
        objects::name(Oid::INVALID, &format!("placement change {id}"))
    }

    pub async fn all(store: &CatalogStore) -> Result<Vec<PlacementChange>, PgError> {
        let entries = store.meta().meta_scan(&meta_keys::PLACEMENT_CHANGES).await?;
        entries.iter().map(|(_, value)| decode(value)).collect()
    }

    pub async fn read(
        store: &CatalogStore,
        id: MoveId,
    ) -> Result<Option<PlacementChange>, PgError> {
        meta_keys::read(&**store.meta(), &key(id)).await?.as_deref().map(decode).transpose()
    }

    /// Fails with 40001 if the record was changed or deleted since it was read.
    pub async fn save(&mut self, store: &CatalogStore) -> Result<(), PgError> {
        let write = MetaWrite { key: key(self.id), value: Some(encode(self)?) };
        let guard = (key(self.id), self.stored.clone());
        store.meta().meta_write(guard, vec![write.clone()]).await?;
        self.stored = write.value;
        Ok(())
    }

    /// Returns the write that ends the change together with the publication of its tables.
    pub fn deletion(&self) -> MetaWrite {
        MetaWrite { key: key(self.id), value: None }
    }

    /// Ends a change without effect. Its storage is then unreferenced.
    pub async fn delete(store: &CatalogStore, id: MoveId) -> Result<(), ShardError> {
        meta_keys::delete(&**store.meta(), &key(id)).await
    }

    pub fn concerns(&self, table: Oid) -> bool {
        self.requests.iter().any(|it| it.0 == table)
            || self.tables.iter().any(|it| it.table == table)
    }

    pub(super) fn storages(&self) -> impl Iterator<Item = &StorageId> {
        self.tables.iter().flat_map(|it| it.storages.iter().chain([&it.origins]))
    }
}

impl CatalogStore {
    /// Returns the leader's term if a promotion can lose commits of the shard.
    #[doc(hidden)]
    pub async fn asynchronous_term(&self, shard: ShardId) -> Result<Option<Term>, PgError> {
        if !is_asynchronous(self.cluster(), shard) {
            return Ok(None);
        }
        Ok(Some(self.shard(shard)?.replica_status().await?.term))
    }
}
