//! The description of a session that gateways exchange.

use std::net::SocketAddr;

use cortex_shard_api::{Oid, TxnId};
use serde::{Deserialize, Serialize};

/// A row of `pg_stat_activity`. Times are microseconds since 1970-01-01 UTC.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ActivityRow {
    pub process_id: i32,
    pub user: String,
    pub application_name: String,
    pub started_micros: i64,
    pub query_started_micros: i64,
    pub database: Oid,
    /// `None` between transactions.
    pub txn_started_micros: Option<i64>,
    pub state_changed_micros: i64,
    pub state: String,
    pub query: String,
    /// The vector index that the session is waiting for.
    pub index: Option<Oid>,
    /// The current or most recent transaction.
    pub txn: Option<TxnId>,
    /// True while the session waits for followers to receive its commit.
    pub awaits_followers: bool,
    /// The client's address, or `None` on a Unix socket.
    pub client: Option<SocketAddr>,
    #[serde(skip)]
    pub encryption: Option<cortex_session_api::statement::Encryption>,
}
