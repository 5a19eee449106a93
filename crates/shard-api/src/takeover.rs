//! The state that a follower needs if it becomes leader without the newest entries (docs/adr/0038).

use serde::{Deserialize, Serialize};

use crate::{StorageId, position::LogPosition};

/// Changes that a follower logs before it serves as leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Takeover {
    /// The tables and indexes whose data the follower lacks.
    pub missing: Vec<StorageId>,
    /// The reservations that the follower lacks.
    pub reservations: Vec<Reservation>,
}

/// A log entry that reserves the values of a sequence up to `last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reservation {
    pub storage: StorageId,
    pub last: i64,
    pub is_ascending: bool,
    pub position: LogPosition,
}
