//! The state of delegation in a shard's process: one catalog, and the sessions of each connection.

use std::{
    collections::{HashMap, VecDeque},
    fmt,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use cortex_async_impl::async_impl;
use cortex_cluster::{Cluster, Shards, catalog::CatalogStore};
use cortex_errors::PgError;
use cortex_planner::catalog::Catalog;
use cortex_session_api::statement::Prepared;
use cortex_shard_api::{
    Oid, ShardError,
    client::ShardClient,
    cluster::{Joined, Members},
    delegation::{Delegate, DelegateAnswer, DelegateRequest, Delegates},
};
use parking_lot::Mutex;
use tokio::{runtime::Handle, sync::OnceCell};

use super::{
    message::{self, Request},
    serve::serve,
};
use crate::{
    session::{Session, shared::Gateway},
    settings::Settings,
};

/// How long a statement waits for a new catalog version, before its gateway runs it.
const LOAD_WAIT: Duration = Duration::from_millis(250);

/// Unused sessions that a connection keeps for their plans.
const IDLE_SESSIONS_MAX: usize = 64;

/// Runs delegated statements on the shards of one process.
pub struct DelegateHost {
    /// Its owner keeps the members and the clients of all shards up to date.
    cluster: Arc<Cluster>,
    /// Loaded by the first statement, and refreshed when a statement names a newer version.
    store: OnceCell<Arc<CatalogStore>>,
    is_loading: tokio::sync::Mutex<()>,
    queries: Handle,
}

impl fmt::Debug for DelegateHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DelegateHost").finish_non_exhaustive()
    }
}

impl DelegateHost {
    pub fn new(cluster: Arc<Cluster>, queries: Handle) -> Arc<DelegateHost> {
        Arc::new(DelegateHost {
            cluster,
            store: OnceCell::new(),
            is_loading: tokio::sync::Mutex::default(),
            queries,
        })
    }

    fn loaded(&self) -> Option<Arc<Catalog>> {
        self.store.get().map(|it| it.current())
    }

    /// Returns the catalog if it has this version.
    async fn catalog(self: &Arc<Self>, version: u64) -> Option<Arc<Catalog>> {
        let is_older = move |host: &Self| host.loaded().is_none_or(|it| it.version < version);
        if is_older(self) {
            let host = self.clone();
            // A slow load continues for the next statement.
            let loading = self.queries.spawn(async move {
                let Ok(_one) = tokio::time::timeout(LOAD_WAIT, host.is_loading.lock()).await else {
                    return;
                };
                if is_older(&host)
                    && let Err(error) = host.load().await
                {
                    tracing::debug!(%error, "could not load the catalog for delegated statements");
                }
            });
            tokio::time::timeout(LOAD_WAIT, loading).await.ok()?.ok()?;
        }
        self.loaded().filter(|it| it.version == version)
    }

    async fn load(&self) -> Result<(), PgError> {
        match self.store.get() {
            Some(store) => store.refresh().await.map(drop),
            None => {
                let load = || CatalogStore::load_passive(self.cluster.clone());
                self.store.get_or_try_init(load).await.map(drop)
            }
        }
    }
}

impl Delegates for DelegateHost {
    fn open(self: Arc<Self>, shard: Arc<dyn ShardClient>) -> Arc<dyn Delegate> {
        Arc::new(Connection { host: self, shard, state: Mutex::default() })
    }
}

/// The sessions that run the statements of one gateway on one shard.
struct Connection {
    host: Arc<DelegateHost>,
    shard: Arc<dyn ShardClient>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The gateway of the sessions, and the members for which it was made.
    gateway: Option<(Arc<Gateway>, Arc<Members>)>,
    /// The newest one is last.
    idle: VecDeque<Pooled>,
}

/// A session that serves any client with the same database and `SessionSettings::planning`.
pub(super) struct Pooled {
    pub session: Session,
    planning: Bytes,
    /// Plans by their text, with the types of their parameters.
    pub plans: HashMap<Box<str>, (Vec<u32>, Arc<Prepared>)>,
}

impl Connection {
    fn new_gateway(&self, catalog: Arc<Catalog>) -> Result<Arc<Gateway>, PgError> {
        let all = &self.host.cluster;
        let others = all.shards.all();
        let others = others.values().filter(|it| it.id() != self.shard.id()).cloned();
        // Sequences and the probes of constraints may use other shards, because they keep no locks.
        let shards = Shards::new(others.chain([self.shard.clone()]));
        let joined = Joined { cluster: all.identity(), member: 0 };
        let cluster = Cluster::with_members(all.meta().clone(), shards, joined, all.members());
        let store = CatalogStore::passive(cluster, catalog)?;
        Ok(Arc::new(Gateway::of_delegate(store, self.shard.clone(), self.host.queries.clone())))
    }

    fn take_session(
        &self,
        catalog: Arc<Catalog>,
        database: Oid,
        planning: &Bytes,
    ) -> Option<Pooled> {
        let (members, mut state) = (self.host.cluster.members(), self.state.lock());
        let gateway = match &state.gateway {
            Some((gateway, known)) if known.revision == members.revision => gateway.clone(),
            _ => {
                let gateway = self.new_gateway(catalog.clone()).ok()?;
                *state = State {
                    gateway: Some((gateway.clone(), members.clone())),
                    idle: VecDeque::new(),
                };
                gateway
            }
        };
        if gateway.store.version() < catalog.version {
            // Their plans would keep the old version in memory.
            state.idle.clear();
            gateway.store.install(catalog);
        }
        gateway.store.cluster().set_members(members);
        let fits = |it: &Pooled| it.session.database == database && it.planning == *planning;
        if let Some(at) = state.idle.iter().rposition(fits) {
            return state.idle.remove(at);
        }
        drop(state);
        let settings = Settings::of_delegate(planning)?;
        let session = Session::new(gateway, &settings.current_user(), database, 0, settings);
        Some(Pooled { session, planning: planning.clone(), plans: HashMap::new() })
    }

    fn keep_session(&self, pooled: Pooled) {
        let mut state = self.state.lock();
        if state.gateway.as_ref().is_some_and(|it| Arc::ptr_eq(&it.0, &pooled.session.gateway)) {
            if state.idle.len() >= IDLE_SESSIONS_MAX {
                state.idle.pop_front();
            }
            state.idle.push_back(pooled);
        }
    }
}

#[async_impl]
impl Delegate for Connection {
    async fn run(&self, request: DelegateRequest) -> Result<DelegateAnswer, ShardError> {
        let declined = request.declined();
        let DelegateRequest { context, is_open, body, .. } = request;
        let Some(request) = message::decode::<Request<'_>>(&body) else { return Ok(declined) };
        let Some(catalog) = self.host.catalog(request.catalog_version).await else {
            return Ok(declined);
        };
        let Some(mut pooled) =
            self.take_session(catalog, request.database, &request.settings.planning)
        else {
            return Ok(declined);
        };
        let answer = serve(&mut pooled, &*self.shard, (&context, is_open), request).await?;
        // A canceled session can have any state. A plan that has needed the gateway while it was
        // bound would not show that again.
        let session = &pooled.session;
        if !context.cancel.is_some_and(|it| it.is_cancelled())
            && !session.functions.effects.needs_gateway()
        {
            self.keep_session(pooled);
        }
        Ok(answer)
    }
}
