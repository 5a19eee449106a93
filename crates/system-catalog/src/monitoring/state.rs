//! The statistics and the sessions of one gateway.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, OnceLock},
};

use cortex_cluster::catalog::CatalogStore;
use cortex_session_api::statement::Connections;
use cortex_shard_api::Oid;
use parking_lot::Mutex;

use super::{history::Load, sessions::ActivityRow, statements::Statements, totals::Totals};
use crate::monitoring::activity::{Activities, Activity};

/// The state that a gateway reports about itself.
#[derive(Debug)]
pub struct Monitoring {
    pub store: Arc<CatalogStore>,
    pub statements: Statements,
    pub totals: Totals,
    #[doc(hidden)]
    pub senders: super::senders::Senders,
    pub connections: OnceLock<Arc<dyn Connections>>,
    pub(crate) history: Mutex<VecDeque<Load>>,
    /// The time at which a vector search that reads the table last sorted rows.
    pub(crate) sorted_searches: Mutex<BTreeMap<Oid, i64>>,
    activities: Arc<Activities>,
}

impl Monitoring {
    pub fn new(store: Arc<CatalogStore>, activities: Arc<Activities>) -> Monitoring {
        Monitoring {
            store,
            activities,
            sorted_searches: Mutex::default(),
            history: Mutex::default(),
            statements: Statements::default(),
            totals: Totals::default(),
            senders: Default::default(),
            connections: OnceLock::new(),
        }
    }

    /// Returns the sessions of this gateway.
    pub fn sessions(&self) -> Vec<ActivityRow> {
        let connections = self.connections.get();
        let row = |activity: Activity| ActivityRow {
            process_id: activity.process_id,
            user: activity.user,
            application_name: activity.application_name,
            started_micros: activity.started_micros,
            query_started_micros: activity.query_started_micros,
            database: activity.database,
            txn_started_micros: (activity.state != "idle").then_some(activity.txn_started_micros),
            state_changed_micros: activity.state_changed_micros,
            state: activity.state.to_owned(),
            query: activity.query,
            index: activity.index,
            txn: activity.txn,
            awaits_followers: activity.awaits_followers,
            encryption: connections.and_then(|it| it.encryption(activity.process_id)),
            client: connections.and_then(|it| it.addresses(activity.process_id)).map(|it| it.0),
        };
        self.activities.list().into_iter().map(row).collect()
    }
}
