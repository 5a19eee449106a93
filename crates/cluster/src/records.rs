//! Stores the cluster's membership in the meta shard: `[0x02][kind u8]...` → CBOR. Format:
//! docs/format/catalog.md.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cortex_shard_api::{
    ShardError, ShardId,
    client::{MetaWrite, ShardClient},
    cluster::Identity,
    ids::NodeId,
    position::LogPosition,
    version::{VERSION, VERSION_UNSAID},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::redundancy::Redundancy;

/// Key prefix of all entries.
pub(super) const PREFIX: u8 = 2;

/// Version of this format. Other versions are rejected.
const FORMAT: u16 = 1;

const HEAD: u8 = 0;
const SHARD: u8 = 1;
const NODE: u8 = 2;

/// The cluster-wide record, which guards every change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Head {
    pub format: u16,
    pub cluster: Identity,
    /// The next shard or node ID to allocate.
    pub next_shard: u32,
    /// The next gateway ID to allocate.
    pub next_gateway: u32,
    /// True if the last meta process shut down while no advisory lock was held.
    #[serde(default)]
    pub is_unlocked: bool,
    /// Meta processes that elect their leader; empty without elections.
    #[serde(default)]
    pub meta_voters: BTreeSet<NodeId>,
    /// `Members::version`
    #[serde(default = "unsaid")]
    pub version: u32,
    /// Duration of a gateway's lease; `None` for `LEASE`. It never changes, because a new meta
    /// leader must wait for the leases of all its predecessors.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_seconds: Option<u64>,
    /// True in a cluster of `cortexdb node` processes, where a shard ID names no process.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_nodes: bool,
}

/// Returns the version of clusters that stored none.
fn unsaid() -> u32 {
    VERSION_UNSAID
}

/// A registered shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ShardRecord {
    pub node: Identity,
    pub address: String,
    pub is_draining: bool,
    /// True while a new shard lacks replicas. `is_draining` is set too, so that gateways of every
    /// release place no rows on the shard.
    #[serde(default)]
    pub is_joining: bool,
    /// True if the shard was removed. Its process may not rejoin.
    pub is_removed: bool,
    /// The node that leads the shard; `None` for the process that created it.
    #[serde(default)]
    pub leader: Option<NodeId>,
    /// The leader's term; 0 in records from before replication.
    #[serde(default)]
    pub term: u64,
    #[serde(default)]
    pub followers: Vec<NodeId>,
    /// Replicas that elect the leader; empty without elections.
    #[serde(default)]
    pub voters: BTreeSet<NodeId>,
    /// `Replica::lossless_since`; `None`: the current term.
    #[serde(default)]
    pub lossless_since: Option<u64>,
    /// `Replica::position` of each replica that has reported one.
    #[serde(default)]
    pub positions: BTreeMap<NodeId, LogPosition>,
    /// The shard's number in `Members::removals`.
    #[serde(default)]
    pub n_removals: u64,
}

impl ShardRecord {
    fn redundancy(&self) -> Redundancy {
        Redundancy { n_replicas: self.followers.len() + 1, n_voters: self.voters.len() }
    }

    /// Keeps rows off a new shard until it is replicated like the shards that take rows.
    pub fn update_joining(&mut self, records: &Records) {
        let others = records.shards.values().filter(|it| !it.is_removed && !it.is_draining);
        let required = Redundancy::least(others.map(ShardRecord::redundancy));
        self.is_joining = !self.redundancy().meets(required);
        self.is_draining = self.is_joining;
    }

    /// Returns the record of a shard without followers.
    pub fn new(node: Identity, address: String) -> ShardRecord {
        ShardRecord {
            node,
            address,
            is_draining: false,
            is_joining: false,
            is_removed: false,
            leader: None,
            term: 0,
            followers: Vec::new(),
            voters: BTreeSet::new(),
            lossless_since: None,
            n_removals: 0,
            positions: BTreeMap::new(),
        }
    }
}

/// A process that only holds replicas, or a meta process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NodeRecord {
    pub node: Identity,
    pub address: String,
    #[serde(default)]
    pub is_meta: bool,
    /// `Replica::position` of a meta process.
    #[serde(default)]
    pub position: Option<LogPosition>,
}

/// An entry that changes with the head.
pub(super) enum Change {
    Shard(ShardId, ShardRecord),
    Node(NodeId, NodeRecord),
    /// Removes the node.
    NoNode(NodeId),
}

/// The decoded entries.
#[derive(Clone, Debug)]
pub(super) struct Records {
    pub head: Head,
    /// The stored bytes of the head, which guard a change. An earlier release may have written
    /// fewer fields.
    pub stored: Vec<u8>,
    pub shards: BTreeMap<ShardId, ShardRecord>,
    pub nodes: BTreeMap<NodeId, NodeRecord>,
}

impl Records {
    /// Reads the records, or creates a new cluster.
    pub async fn open(meta: &dyn ShardClient) -> Result<Records, ShardError> {
        Records::open_with_lease(meta, None).await
    }

    /// Like `open`. The lease applies only to a new cluster.
    pub async fn open_with_lease(
        meta: &dyn ShardClient,
        lease_seconds: Option<u64>,
    ) -> Result<Records, ShardError> {
        let entries = meta.meta_scan(&[PREFIX]).await?;
        if entries.is_empty() {
            let cluster = Identity(rand::random());
            let (next_shard, next_gateway) = (ShardId::HOME.0, 1);
            let head = Head {
                format: FORMAT,
                cluster,
                next_shard,
                next_gateway,
                is_unlocked: false,
                meta_voters: BTreeSet::new(),
                version: VERSION,
                lease_seconds,
                has_nodes: false,
            };
            let stored = encode(&head)?;
            let write = MetaWrite { key: head_key(), value: Some(stored.clone()) };
            meta.meta_write((head_key(), None), vec![write]).await?;
            return Ok(Records { head, stored, shards: BTreeMap::new(), nodes: BTreeMap::new() });
        }
        Records::parse(&entries)
    }

    /// Decodes the entries under `PREFIX`.
    pub fn parse(entries: &[(Bytes, Bytes)]) -> Result<Records, ShardError> {
        let mut head = None;
        let (mut shards, mut nodes) = (BTreeMap::new(), BTreeMap::new());
        let number = |id: &[u8]| {
            let id = <[u8; 4]>::try_from(id).map_err(|_| corrupt("a member's key"))?;
            Ok::<_, ShardError>(u32::from_be_bytes(id))
        };
        for (key, value) in entries {
            match key.get(1..) {
                Some([HEAD]) => head = Some((decode::<Head>(value)?, value.to_vec())),
                Some([SHARD, id @ ..]) => {
                    shards.insert(ShardId(number(id)?), decode(value)?);
                }
                Some([NODE, id @ ..]) => {
                    nodes.insert(NodeId(number(id)?), decode(value)?);
                }
                Some(_) | None => return Err(corrupt("an entry of an unknown kind")),
            }
        }
        let (head, stored) = head.ok_or_else(|| corrupt("the cluster record is missing"))?;
        if head.format != FORMAT {
            return Err(corrupt(&format!(
                "format {} of the cluster's entries; this program reads format {FORMAT}",
                head.format
            )));
        }
        Ok(Records { head, stored, shards, nodes })
    }

    /// Reads the IDs of the meta replicas, without the frequently changing records of shards.
    pub async fn meta_ids(
        meta: &dyn ShardClient,
    ) -> Result<BTreeMap<Identity, NodeId>, ShardError> {
        let mut ids = BTreeMap::new();
        for (key, value) in meta.meta_scan(&[PREFIX, NODE]).await? {
            let id = key.last_chunk().ok_or_else(|| corrupt("a member's key"))?;
            let record: NodeRecord = decode(&value)?;
            ids.extend(record.is_meta.then_some((record.node, NodeId(u32::from_be_bytes(*id)))));
        }
        Ok(ids)
    }

    /// True if the stored head is the cached one. It is not after a write whose caller went away.
    pub async fn is_current(&self, meta: &dyn ShardClient) -> Result<bool, ShardError> {
        let stored = meta.meta_scan(&head_key()).await?;
        Ok(stored.first().is_some_and(|(_, head)| head[..] == self.stored[..]))
    }

    /// Writes a new head together with a member's record. There is one writer, so the guard only
    /// fails if two processes serve one meta shard.
    pub async fn change(
        &mut self,
        meta: &dyn ShardClient,
        head: Head,
        change: Option<Change>,
    ) -> Result<(), ShardError> {
        self.change_all(meta, head, change.into_iter().collect()).await
    }

    /// Writes a head and any number of records atomically.
    pub async fn change_all(
        &mut self,
        meta: &dyn ShardClient,
        head: Head,
        changes: Vec<Change>,
    ) -> Result<(), ShardError> {
        let stored = encode(&head)?;
        let guard = (head_key(), Some(self.stored.clone()));
        let mut writes = vec![MetaWrite { key: head_key(), value: Some(stored.clone()) }];
        for change in &changes {
            let (kind, id, value) = match change {
                Change::Shard(id, record) => (SHARD, id.0, Some(encode(record)?)),
                Change::Node(id, record) => (NODE, id.0, Some(encode(record)?)),
                Change::NoNode(id) => (NODE, id.0, None),
            };
            let key = [&[PREFIX, kind][..], &id.to_be_bytes()].concat();
            writes.push(MetaWrite { key, value });
        }
        meta.meta_write(guard, writes).await?;
        (self.head, self.stored) = (head, stored);
        for change in changes {
            match change {
                Change::Shard(id, record) => drop(self.shards.insert(id, record)),
                Change::Node(id, record) => drop(self.nodes.insert(id, record)),
                Change::NoNode(id) => drop(self.nodes.remove(&id)),
            }
        }
        Ok(())
    }
}

fn head_key() -> Vec<u8> {
    vec![PREFIX, HEAD]
}

#[inline(never)] // Shares the instances with the crates that poll the callers.
pub(super) fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, ShardError> {
    let mut bytes = Vec::new();
    ciborium::into_writer(value, &mut bytes).map_err(|error| ShardError::Internal {
        shard: ShardId::META,
        what: format!("could not encode a membership record: {error}"),
    })?;
    Ok(bytes)
}

#[inline(never)] // Shares the instances with the crates that poll the callers.
fn decode<T: DeserializeOwned>(bytes: &Bytes) -> Result<T, ShardError> {
    ciborium::from_reader(&bytes[..]).map_err(|error| corrupt(&error.to_string()))
}

fn corrupt(what: &str) -> ShardError {
    let what = format!("could not read the membership records: {what}");
    ShardError::Corrupt { shard: ShardId::META, what }
}
