//! The state that a follower needs if it becomes leader without the newest entries (docs/adr/0038).

use serde::{Deserialize, Serialize};

use crate::StorageId;

/// Changes that a follower logs before it serves as leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Takeover {
    /// The tables and indexes whose data the follower lacks.
    pub missing: Vec<StorageId>,
}
