//! State that all sessions of a gateway share.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use cortex_cluster::{
    Shards,
    advisory_client::AdvisoryLocks,
    catalog::CatalogStore,
    clock::now_micros,
    followers::Followers,
    late_snapshots::RecentStates,
    moves::{Moves, driver::Timing},
};
use cortex_planner::catalog::Catalog;
use cortex_session_api::statement::Connections;
use cortex_shard_api::{Oid, TxnId, ValueError, ValueErrorKind, client::ShardClient};
use cortex_system_catalog::{
    monitoring::{Monitoring, activity::Activities},
    statistics::StatisticsCache,
};
use parking_lot::Mutex;
use tokio::runtime::Handle;

use crate::{
    catalog::MadeRows,
    cross_shard::{
        directory::Directories, restore::restore_periodically, sweep::sweep_periodically,
    },
    ddl::online_placement::resume::resume_periodically,
    notifications::hub::Hub,
    plans::counters::Counters,
    read::{centroids::SharedCentroids, copies::Copies},
    transaction::{deadlocks::DeadlockDetector, exported::Exported, receipts::Receipts},
};

/// Returns the error for a statement that needs a newer version than `Gateway::supports`.
pub(crate) fn needs_upgrade(statement: &str) -> ValueError {
    let message = format!("cannot run {statement} until the whole cluster is upgraded");
    ValueError::new(ValueErrorKind::NotInPrerequisiteState, message)
        .with_hint("Upgrade the processes that cortex.nodes lists with the earlier release.")
}

/// The gateway as its sessions see it.
#[derive(Debug)]
pub struct Gateway {
    /// The shards on which sessions read, lock and write. A delegate has only one.
    pub(crate) shards: Shards,
    /// True in a shard's process, for the statements of another gateway (docs/adr/0050).
    pub(crate) is_delegate: bool,
    pub(crate) followers: Followers,
    pub store: Arc<CatalogStore>,
    pub(crate) activities: Arc<Activities>,
    pub(crate) copies: Arc<Copies>,
    pub(crate) centroids: Arc<SharedCentroids>,
    pub(crate) deadlocks: Arc<DeadlockDetector>,
    pub(crate) directories: Directories,
    pub(crate) moves: Arc<Moves>,
    pub(crate) advisory: Arc<AdvisoryLocks>,
    /// The runtime for analytic queries, so that a long query does not block connections.
    pub(crate) queries: Handle,
    pub(crate) statistics: Arc<StatisticsCache>,
    pub counters: Arc<Counters>,
    /// When the process began to serve, in microseconds since 1970-01-01 UTC.
    pub(crate) started_micros: i64,
    pub monitoring: Arc<Monitoring>,
    next_txn: AtomicU64,
    pub(crate) receipts: Receipts,
    /// Cached rows of system relations for the published catalog version, by database.
    made: Mutex<(u64, BTreeMap<Oid, Arc<MadeRows>>)>,
    /// The snapshots that transactions have exported.
    pub(crate) snapshots: Exported,
    pub(crate) recent_states: Arc<RecentStates>,
    recovery: std::sync::Once,
    /// Wakes the supervisor and the agents of sync after a change of a subscription.
    pub(crate) subscriptions_changed: tokio::sync::watch::Sender<()>,
    pub(crate) listeners: Arc<Hub>,
    pub(crate) sync: crate::sync::Service,
    /// A catalog version, and the next transaction ID at the time of the first request for it.
    catalog_txn: Mutex<(u64, TxnId)>,
}

impl Gateway {
    pub fn new(store: Arc<CatalogStore>, queries: Handle) -> Gateway {
        Gateway::with_timing(store, queries, Timing::default())
    }

    /// Creates a gateway with custom timing for shard moves.
    pub fn with_timing(store: Arc<CatalogStore>, queries: Handle, timing: Timing) -> Gateway {
        let catalog = store.current();
        let outdated = catalog.outdated_indexes();
        let names: Vec<&str> = outdated
            .map(|(table, position)| table.descriptor.indexes[position].name.as_str())
            .collect();
        if !names.is_empty() {
            tracing::warn!(
                indexes = names.join(", "),
                "indexes use functions whose behavior has changed and are ignored until REINDEX"
            );
        }
        let gateway = Gateway::without_tasks(Moves::start(store.clone(), timing), store, queries);
        tokio::spawn(sweep_periodically(Arc::downgrade(&gateway.store), gateway.next_txn()));
        tokio::spawn(Copies::refresh_periodically(Arc::downgrade(&gateway.copies)));
        gateway
    }

    /// Creates the gateway of the delegates on one shard.
    pub(crate) fn of_delegate(
        store: Arc<CatalogStore>,
        shard: Arc<dyn ShardClient>,
        queries: Handle,
    ) -> Gateway {
        Gateway {
            copies: Arc::new(Copies::of_delegate(store.clone(), shard.id())),
            statistics: StatisticsCache::of_shard(shard.clone()),
            shards: Shards::new([shard]),
            is_delegate: true,
            ..Gateway::without_tasks(
                Moves::passive(store.clone(), Timing::default()),
                store,
                queries,
            )
        }
    }

    fn without_tasks(moves: Arc<Moves>, store: Arc<CatalogStore>, queries: Handle) -> Gateway {
        let (cluster, activities) = (store.cluster(), Arc::<Activities>::default());
        Gateway {
            is_delegate: false,
            centroids: SharedCentroids::new(&store),
            deadlocks: DeadlockDetector::new(store.clone()),
            directories: Directories::default(),
            monitoring: Arc::new(Monitoring::new(store.clone(), activities.clone())),
            moves,
            copies: Arc::new(Copies::new(store.clone())),
            advisory: store.advisory().clone(),
            shards: cluster.shards.clone(),
            listeners: Arc::new(Hub::new(cluster.shards.clone())),
            followers: Followers::default(),
            statistics: StatisticsCache::new(cluster.shards.clone()),
            // These IDs are unique across gateways and restarts.
            next_txn: AtomicU64::new(cluster.first_txn()),
            receipts: Receipts::new(cluster.first_txn()),
            store,
            activities,
            queries,
            counters: Arc::default(),
            made: Mutex::default(),
            snapshots: Exported::default(),
            recent_states: Arc::default(),
            recovery: std::sync::Once::new(),
            subscriptions_changed: Default::default(),
            sync: Default::default(),
            catalog_txn: Mutex::default(),
            started_micros: now_micros(),
        }
    }

    /// Starts the tasks that finish the work of failed gateways, unless they run.
    pub(crate) fn start_recovery(self: &Arc<Self>) {
        self.recovery.call_once(|| {
            tokio::spawn(restore_periodically(Arc::downgrade(self)));
            tokio::spawn(resume_periodically(Arc::downgrade(self)));
            tokio::spawn(crate::subscriptions::supervise(Arc::downgrade(self)));
        });
    }

    /// Registers the connections of the server. A gateway has only one server.
    pub(crate) fn attach(&self, connections: Arc<dyn Connections>) {
        if self.monitoring.connections.set(connections).is_ok() {
            self.monitoring.record_history();
        }
    }

    /// Returns the server's connections, or `None` if no server is attached.
    pub(crate) fn connections(&self) -> Option<&Arc<dyn Connections>> {
        self.monitoring.connections.get()
    }

    /// Returns the cached system relation rows of a catalog version. A transaction's own version
    /// has the same number as the published one, so it gets separate rows.
    pub(crate) fn made_rows(&self, catalog: &Arc<Catalog>) -> Arc<MadeRows> {
        let database = catalog.current_database();
        if !Arc::ptr_eq(catalog, &self.catalog_of(database)) {
            return Arc::default();
        }
        let mut made = self.made.lock();
        if made.0 != catalog.version {
            *made = (catalog.version, BTreeMap::new());
        }
        made.1.entry(database).or_default().clone()
    }

    /// Returns a transaction ID that grows with each catalog version. It is at least as high as any
    /// ID that was assigned while the previous version was current.
    pub(crate) fn catalog_txn(&self) -> TxnId {
        let version = self.store.version();
        let mut known = self.catalog_txn.lock();
        if known.0 != version {
            *known = (version, TxnId(self.next_txn.load(Ordering::Relaxed)));
        }
        known.1
    }

    /// True if every process of the cluster supports this protocol version.
    pub(crate) fn supports(&self, version: u32) -> bool {
        self.store.cluster().supports(version)
    }

    pub(crate) fn next_txn(&self) -> TxnId {
        TxnId(self.next_txn.fetch_add(1, Ordering::Relaxed))
    }

    pub(crate) fn catalog(&self) -> Arc<Catalog> {
        self.store.current()
    }

    /// Returns the catalog as the sessions of one database see it.
    pub(crate) fn catalog_of(&self, database: Oid) -> Arc<Catalog> {
        self.store.seen_from(database, self.store.current())
    }
}
