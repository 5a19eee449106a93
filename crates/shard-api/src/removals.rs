//! The ways in which a row leaves its key. A cursor without locks names its row by that key.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// First protocol version with `ShardClient::removal_ages`.
pub const SINCE: u32 = 14;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum RemovalKind {
    #[default]
    Deleted,
    /// An update has changed the key that identifies the row.
    KeyChanged,
    /// An update has changed the shard key, and kept the primary key.
    Moved,
}

impl RemovalKind {
    pub const ALL: [RemovalKind; 3] =
        [RemovalKind::Deleted, RemovalKind::KeyChanged, RemovalKind::Moved];
}

/// For each of `RemovalKind::ALL`, a lower bound on the time since the last such commit.
pub type RemovalAges = [Duration; 3];
