//! The interface through which system relations and functions access their session.

use std::{fmt, sync::Arc};

use cortex_cluster::catalog::CatalogStore;
use cortex_planner::catalog::Catalog;
use cortex_session_api::names::Names;
use cortex_shard_api::{Oid, ValueError, advisory::AdvisoryEntry, value::ValueSettings};
use futures::future::BoxFuture;

pub use crate::monitoring::sessions::ActivityRow;
use crate::{monitoring::Monitoring, statistics::StatisticsCache};

/// The session state that `pg_settings`, `pg_stat_activity` and functions read. The session
/// implements it. Running plans call it, so no method may wait for the session itself.
pub trait SessionInfo: Send + Sync + fmt::Debug {
    /// The catalog as the session sees it now: its transaction's own version if there is one.
    fn catalog(&self) -> Arc<Catalog>;

    fn store(&self) -> &Arc<CatalogStore>;

    /// Returns the cache of table statistics. The default is a new, empty cache.
    fn statistics(&self) -> Arc<StatisticsCache> {
        StatisticsCache::new(self.store().cluster().shards.clone())
    }

    /// Returns the OID of the current role. The default looks `current_user` up.
    fn current_role(&self) -> Oid {
        self.catalog().role_by_name(&self.current_user()).map_or(Oid::INVALID, |role| role.oid)
    }

    fn current_user(&self) -> String;

    fn session_user(&self) -> String;

    /// Schemas in search order, as `Namespace::search_path`.
    fn search_path(&self) -> Vec<String>;

    /// Returns the position of `pg_temp` in the setting `search_path`; `None` if it is implied.
    fn temporary_schema_position(&self) -> Option<usize> {
        None
    }

    fn process_id(&self) -> i32;

    fn value_settings(&self) -> ValueSettings;

    /// Returns the value that SHOW prints, or `None` for an unknown setting.
    fn setting(&self, name: &str) -> Option<String>;

    /// Implements `set_config`. Returns the new value.
    fn set_setting(&self, name: &str, value: &str, local: bool) -> Result<String, ValueError>;

    fn settings(&self) -> Vec<SettingRow>;

    fn activities(&self) -> Vec<ActivityRow>;

    /// Returns the statistics of the session's gateway, if it has one.
    fn monitoring(&self) -> Option<&Arc<Monitoring>> {
        None
    }

    /// Sends a WARNING to the client.
    fn warn(&self, _message: String) {}

    /// Prepared statements and portals.
    fn names(&self) -> &Names;

    /// The value that `nextval` last gave this session for a sequence.
    fn last_value(&self, sequence: Oid) -> Option<i64>;

    /// The sequence that `nextval` was last called for in this session.
    fn last_sequence(&self) -> Option<Oid>;

    fn remember_value(&self, sequence: Oid, value: i64);

    /// Keeps values for the session's next calls of `nextval`.
    fn cache_values(
        &self,
        _sequence: &cortex_planner::catalog::Sequence,
        _values: cortex_shard_api::client::SequenceValues,
    ) {
    }

    /// Returns the followers that the session's commits wait for.
    fn standbys(&self) -> Option<Arc<cortex_cluster::standby_names::Standbys>> {
        None
    }

    /// Advisory locks of all gateways.
    fn advisory_locks(&self) -> BoxFuture<'_, Vec<AdvisoryEntry>> {
        Box::pin(std::future::ready(Vec::new()))
    }

    /// Executes functions that need other session state, such as cancelling backends and
    /// `current_query`. Returns `None` for an unknown signature.
    fn call_other(
        &self,
        signature: &str,
        args: &[cortex_shard_api::Datum],
    ) -> Option<Result<cortex_shard_api::Datum, ValueError>>;
}

/// A row of `pg_settings`.
#[derive(Clone, Debug, Default)]
pub struct SettingRow {
    pub name: String,
    pub setting: String,
    pub unit: Option<String>,
    pub category: String,
    pub description: String,
    /// `user`, `postmaster`, `internal`, ...
    pub context: String,
    /// `bool`, `integer`, `real`, `string`, `enum`
    pub kind: String,
    /// `default`, `session`, `client`, ...
    pub source: String,
    pub min: Option<String>,
    pub max: Option<String>,
    pub choices: Option<Vec<String>>,
    pub boot: Option<String>,
    pub reset: Option<String>,
}
