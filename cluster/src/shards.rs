//! Clients of the shards, as they come and go.
//!
//! One registry for everybody in a process. A shard keeps its client for as long as it is a member, also when it comes back at
//! another address: the client knows which transactions began on which connection. Not here: who is a member (`membership`).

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

/// Every shard by id, the meta shard included, and the gateway's own for temporary tables.
#[derive(Clone, Debug)]
pub struct Shards {
    clients: Arc<ArcSwap<Clients>>,
    temporary: Arc<TemporarySlot>,
}

/// The shard of temporary tables, which is there from the first such table on.
#[derive(Default)]
struct TemporarySlot {
    open: OnceLock<OpenTemporary>,
    shard: OnceCell<TemporaryShard>,
}

/// Makes the shard of temporary tables.
pub type OpenTemporary =
    Box<dyn Fn() -> BoxFuture<'static, anyhow::Result<TemporaryShard>> + Send + Sync>;

/// A shard that nothing outlives.
pub struct TemporaryShard {
    pub client: Arc<dyn ShardClient>,
    /// Takes its files away when it is dropped.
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

    /// Other clients of the same shards, with the same temporary tables.
    pub fn reached_by(&self, clients: impl IntoIterator<Item = Arc<dyn ShardClient>>) -> Shards {
        Shards { temporary: self.temporary.clone(), ..Shards::new(clients) }
    }

    /// Says how the shard of temporary tables is made. The first one counts.
    pub fn set_temporary(&self, open: OpenTemporary) {
        let _ = self.temporary.open.set(open);
    }

    /// From now on `ShardId::TEMPORARY` is there.
    pub async fn open_temporary(&self) -> Result<(), PgError> {
        let slot = &self.temporary;
        let Some(open) = slot.open.get() else {
            return Err(PgError::new(
                SqlState::FEATURE_NOT_SUPPORTED,
                "this process has no place for temporary tables",
            ));
        };
        let opened = slot.shard.get_or_try_init(|| async {
            open().await.map_err(|error| {
                PgError::new(
                    SqlState::IO_ERROR,
                    format!("the place for temporary tables cannot be opened: {error:#}"),
                )
                .with_hint("Is there room in the folder for temporary files (TMPDIR)?")
            })
        });
        opened.await.map(drop)
    }

    /// 58000 for a shard that is not there.
    pub fn get(&self, shard: ShardId) -> Result<Arc<dyn ShardClient>, PgError> {
        Ok(self.client(shard)?)
    }

    /// `ShardError::Unavailable` for a shard that is not there.
    pub fn client(&self, shard: ShardId) -> Result<Arc<dyn ShardClient>, ShardError> {
        let missing =
            || ShardError::Unavailable { shard, reason: "it is not registered".to_owned() };
        if shard == ShardId::TEMPORARY {
            return self.temporary.shard.get().map(|it| it.client.clone()).ok_or_else(missing);
        }
        self.clients.load().get(&shard).cloned().ok_or_else(missing)
    }

    /// Ids of the shards that hold rows, ascending.
    pub fn data(&self) -> Vec<ShardId> {
        self.clients.load().keys().copied().filter(|shard| *shard != ShardId::META).collect()
    }

    /// All of them as they are now.
    pub fn all(&self) -> Arc<Clients> {
        self.clients.load_full()
    }

    /// Makes the shards these, of the ones there are. `add` makes clients of new ones.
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
