//! Statements that a gateway runs in the process of a shard (docs/adr/0050).
//!
//! Only the session layer reads the bodies, and only between processes of the same release.

use std::{fmt, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    ShardError,
    client::{RequestContext, ShardClient},
};

/// First protocol version with `ShardClient::delegate`.
pub const SINCE: u32 = 14;

/// The largest answer that a receipt can store with its commit.
pub const STORED_ANSWER_MAX: usize = 4000;

#[derive(Debug)]
pub struct DelegateRequest {
    /// Names the transaction. With a receipt, the statements may commit it.
    pub context: RequestContext,
    /// True if the shard already knows the transaction.
    pub is_open: bool,
    /// The memory budget in bytes.
    pub query_memory: u64,
    pub body: Bytes,
}

impl DelegateRequest {
    /// Returns the answer of a process that runs none of the statements.
    pub fn declined(&self) -> DelegateAnswer {
        DelegateAnswer { is_open: self.is_open, body: Bytes::new() }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DelegateAnswer {
    /// False if the shard has ended the transaction, or has never begun it.
    pub is_open: bool,
    /// Empty if nothing has run.
    pub body: Bytes,
}

/// Runs the statements of one connection on one shard.
#[async_trait]
pub trait Delegate: Send + Sync {
    async fn run(&self, request: DelegateRequest) -> Result<DelegateAnswer, ShardError>;
}

/// Creates the delegates of a process.
pub trait Delegates: Send + Sync + fmt::Debug {
    fn open(self: Arc<Self>, shard: Arc<dyn ShardClient>) -> Arc<dyn Delegate>;
}
