//! The registry of shard clients, shared by the whole process.
//!
//! A shard keeps its client while it is a member, even if its address changes, because the client
//! tracks which transactions began on which connection. `membership` decides which shards are
//! members.

use std::{
    any::Any,
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use arc_swap::ArcSwap;
use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{ShardError, ShardId, client::ShardClient};
use futures::future::BoxFuture;
use tokio::sync::OnceCell;

type Clients = BTreeMap<ShardId, Arc<dyn ShardClient>>;

/// The clients of all shards by ID, including the meta shard and the gateway's shard for temporary
/// tables.
#[derive(Clone, Debug)]
pub struct Shards {
    clients: Arc<ArcSwap<Clients>>,
    temporary: Arc<TemporarySlot>,
}

/// The shard for temporary tables, created with the first such table.
#[derive(Default)]
struct TemporarySlot {
    open: OnceLock<OpenTemporary>,
    shard: OnceCell<TemporaryShard>,
}

/// Creates the shard for temporary tables.
pub type OpenTemporary =
    Box<dyn Fn() -> BoxFuture<'static, anyhow::Result<TemporaryShard>> + Send + Sync>;

/// A shard whose data ends with the process.
pub struct TemporaryShard {
    pub client: Arc<dyn ShardClient>,
    /// Deletes the shard's files when dropped.
    pub files: Box<dyn Any + Send + Sync>,
}

impl std::fmt::Debug for TemporarySlot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "TemporarySlot(open: {})", self.shard.initialized())
    }
}

impl Shards {
    pub fn new(clients: impl IntoIterator<Item = Arc<dyn ShardClient>>) -> Shards {
        let clients: Clients = clients.into_iter().map(|client| (client.id(), client)).collect();
        Shards { clients: Arc::new(ArcSwap::from_pointee(clients)), temporary: Arc::default() }
    }

    /// Returns a registry with other clients for the same shards, which shares the temporary
    /// tables.
    pub fn reached_by(&self, clients: impl IntoIterator<Item = Arc<dyn ShardClient>>) -> Shards {
        Shards { temporary: self.temporary.clone(), ..Shards::new(clients) }
    }

    /// Sets the function that creates the shard for temporary tables. Only the first call counts.
    pub fn set_temporary(&self, open: OpenTemporary) {
        let _ = self.temporary.open.set(open);
    }

    /// Opens `ShardId::TEMPORARY` unless it is already open.
    pub async fn open_temporary(&self) -> Result<(), PgError> {
        let slot = &self.temporary;
        let Some(open) = slot.open.get() else {
            return Err(PgError::new(
                SqlState::FEATURE_NOT_SUPPORTED,
                "this process has no storage for temporary tables",
            ));
        };
        let opened = slot.shard.get_or_try_init(|| async {
            open().await.map_err(|error| {
                PgError::new(
                    SqlState::IO_ERROR,
                    format!("could not open the storage for temporary tables: {error:#}"),
                )
                .with_hint("Check the free space in the temporary directory (TMPDIR).")
            })
        });
        opened.await.map(drop)
    }

    /// Returns a shard's client. Fails with 58000 if the shard is not registered.
    pub fn get(&self, shard: ShardId) -> Result<Arc<dyn ShardClient>, PgError> {
        Ok(self.client(shard)?)
    }

    /// Returns a shard's client. Fails with `ShardError::Unavailable` if the shard is not
    /// registered.
    pub fn client(&self, shard: ShardId) -> Result<Arc<dyn ShardClient>, ShardError> {
        let missing =
            || ShardError::Unavailable { shard, reason: "it is not registered".to_owned() };
        let temporary = || self.temporary.shard.get().filter(|_| shard == ShardId::TEMPORARY);
        let known = self.clients.load().get(&shard).cloned();
        known.or_else(|| Some(temporary()?.client.clone())).ok_or_else(missing)
    }

    /// Ids of the shards that hold rows, ascending.
    pub fn data(&self) -> Vec<ShardId> {
        self.clients.load().keys().copied().filter(|shard| *shard != ShardId::META).collect()
    }

    /// Returns the current clients of all shards.
    pub fn all(&self) -> Arc<Clients> {
        self.clients.load_full()
    }

    /// Replaces the set of shards, keeping existing clients. `add` creates the clients of new
    /// shards.
    pub fn keep(&self, shards: &[ShardId], mut add: impl FnMut(ShardId) -> Arc<dyn ShardClient>) {
        let old = self.all();
        let is_wanted = |id: &ShardId| *id == ShardId::META || shards.contains(id);
        if old.keys().all(is_wanted) && shards.iter().all(|id| old.contains_key(id)) {
            return;
        }
        let mut clients: Clients =
            old.iter().filter(|(id, _)| is_wanted(id)).map(|(id, it)| (*id, it.clone())).collect();
        for id in shards {
            clients.entry(*id).or_insert_with(|| add(*id));
        }
        self.clients.store(Arc::new(clients));
    }
}
