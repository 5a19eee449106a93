//! The messages by which the shards of an IVF index come to share centroids (docs/adr/0053).

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// First protocol version with `ShardClient::share_centroids`.
pub const SINCE: u32 = 14;

/// `SearchStatistics::strategy` of a search that used centroids.
pub const LISTS_STRATEGY: &str = "lists";

/// The nearest lists of a query with their scores, as the gateway has ranked them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RankedLists {
    pub set: u64,
    pub lists: Arc<[(u32, f32)]>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum CentroidRequest {
    Status,
    /// Postpones a first training for a few seconds, because another shard is training.
    Wait,
    /// Asks for `CentroidStatus::encoded`.
    Export,
    Offer(Bytes),
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct CentroidStatus {
    /// True while the shard reads its rows.
    pub is_loading: bool,
    /// True if the shard has lists, or enough rows for them.
    pub needs_set: bool,
    /// The set that its searches use.
    pub set: Option<u64>,
    /// Differs from `set` during an adoption.
    pub next_set: Option<u64>,
    /// The sets whose offer would have no effect.
    pub declined: Vec<u64>,
    /// `None` unless it was requested, or if the set is too large to share.
    pub encoded: Option<Bytes>,
}
