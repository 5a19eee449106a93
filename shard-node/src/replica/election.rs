//! The state that a replica keeps between the elections of `campaign`.

use std::sync::atomic::AtomicU64;

use cortex_shard_api::{client::ShardClient, ids::NodeId};
use parking_lot::Mutex;

/// Election state of a replica.
#[derive(Default)]
pub(crate) struct Election {
    pub node: Mutex<Option<NodeId>>,
    /// The latest term that another replica reported after a failed pre-vote.
    pub(super) later: AtomicU64,
}

/// A voter's client, with its node ID if that is known.
pub(super) type Voter<'a> = (Option<NodeId>, &'a dyn ShardClient);
