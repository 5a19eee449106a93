//! The catalog's head with its locks.
//!
//! Every ordinary publication is guarded by a head without locks. So a locked head freezes the
//! catalog durably, whichever gateway holds the DDL lock (docs/adr/0038).

use cortex_catalog::format;
use cortex_shard_api::{
    ShardError, TxnId,
    client::{MetaWrite, ShardClient},
};

use crate::meta_keys;

/// First protocol version whose processes read a locked head.
pub(crate) const LOCKS_SINCE: u32 = 14;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Head {
    /// 0 if there is no catalog.
    pub version: u64,
    /// The transaction whose `pending` commit decides the next version.
    pub pending: Option<TxnId>,
    /// The version before a loss of meta replicas, until newer versions have been searched for.
    pub survived: Option<u64>,
}

impl Head {
    pub fn unlocked(version: u64) -> Head {
        Head { version, pending: None, survived: None }
    }

    pub fn is_locked(self) -> bool {
        self != Head::unlocked(self.version)
    }

    pub fn key() -> Vec<u8> {
        format::head(0).0
    }

    pub async fn read(shard: &dyn ShardClient) -> Result<Head, ShardError> {
        Head::decode(shard, meta_keys::read(shard, &Head::key()).await?.as_deref())
    }

    pub fn decode(shard: &dyn ShardClient, value: Option<&[u8]>) -> Result<Head, ShardError> {
        let Some(value) = value else { return Ok(Head::default()) };
        let version = format::read_head(value).map_err(|error| ShardError::Corrupt {
            shard: shard.id(),
            what: error.message.clone(),
        })?;
        let (locks, _) = value[format::head(0).1.len()..].as_chunks::<8>();
        let lock =
            |at: usize| locks.get(at).map(|it| u64::from_be_bytes(*it)).filter(|it| *it != 0);
        Ok(Head { version, pending: lock(0).map(TxnId), survived: lock(1) })
    }

    fn encode(self) -> Option<Vec<u8>> {
        let (_, mut value) = format::head(self.version);
        if self.is_locked() {
            value.extend(self.pending.map_or(0, |txn| txn.0).to_be_bytes());
            value.extend(self.survived.unwrap_or(0).to_be_bytes());
        }
        (self.version > 0).then_some(value)
    }

    /// Stores `next` and `writes` atomically. Fails with `MetaConflict` unless this head is stored.
    pub async fn replace(
        self,
        shard: &dyn ShardClient,
        next: Head,
        mut writes: Vec<MetaWrite>,
    ) -> Result<(), ShardError> {
        writes.push(MetaWrite { key: Head::key(), value: next.encode() });
        shard.meta_write((Head::key(), self.encode()), writes).await.map(drop)
    }
}
