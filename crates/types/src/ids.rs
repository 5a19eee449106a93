//! Identifier types. Each is a newtype, so that a slot cannot be passed in place of a shard.

use std::{fmt, ops::Range};

use serde::{Deserialize, Serialize};

macro_rules! id {
    ($(#[$doc:meta])* $name:ident, $int:ty) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub $int);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), self.0)
            }
        }
    };
}

id!(
    /// One engine with its log. 0 is the meta shard, data shards count from 1.
    ShardId,
    u32
);
id!(
    /// A persistent object identifier, as `pg_class.oid` shows it. User objects start at 16384.
    Oid,
    u32
);
id!(
    /// The prefix of a table's or an index's keys. Not the OID: TRUNCATE and rewrites switch it, so that
    /// old and new contents never mix and the old ones are deleted in the background.
    StorageId,
    u32
);
id!(
    /// A transaction ID, unique over the cluster's lifetime. It consists of the ID that the meta
    /// shard assigned to this start of the gateway, and a counter.
    TxnId,
    u64
);
id!(
    /// Position in a shard's log, counting from 1. 0 means "before the first entry".
    LogIndex,
    u64
);
id!(
    /// Log sequence number: the bytes of a shard's log up to an entry. The difference of two LSNs
    /// of one log is their distance in bytes.
    Lsn,
    u64
);
id!(
    /// Leadership period of a shard.
    Term,
    u64
);
id!(
    /// ID of a process that holds replicas, never reused. The process that created a shard has the
    /// shard's ID.
    NodeId,
    u32
);
id!(
    /// Version of a co-location group's shard map.
    Epoch,
    u64
);
id!(
    /// Unit of placement of a hash table, `0..SLOTS`.
    Slot,
    u16
);
id!(
    /// ID of a shard move, never reused. A move transfers part of a co-location group, a table or a
    /// schema.
    MoveId,
    u32
);
id!(
    /// A consistent view of one shard, leased to one statement.
    SnapshotId,
    u64
);

impl ShardId {
    /// The meta shard, which owns the catalog and holds no user rows.
    pub const META: ShardId = ShardId(0);
    /// The default shard for unsharded tables.
    pub const HOME: ShardId = ShardId(1);
    /// Each gateway's own shard, which has the temporary tables of its sessions.
    pub const TEMPORARY: ShardId = ShardId(u32::MAX);
}

impl Oid {
    /// The first OID given to objects that users create; smaller ones belong to PostgreSQL's own catalog.
    pub const FIRST_USER: Oid = Oid(16384);
    /// OIDs of the types, functions and operators of extensions that are built in: the same in every database, and never a
    /// user's.
    pub const EXTENSIONS: Range<u32> = 9_000_000..9_100_000;
    /// OIDs of the range types of users. They contain the subtype, and are not allocated in order.
    pub const RANGE_TYPES: Range<u32> = 0x3000_0000..0x4000_0000;
    /// "No object".
    pub const INVALID: Oid = Oid(0);
}
