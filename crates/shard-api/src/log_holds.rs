//! Log holds, which make all replicas of a shard retain its log for a consumer (docs/adr/0054).

use serde::{Deserialize, Serialize};

use crate::{
    LogIndex,
    copies::CopyCursor,
    hybrid_clock::Stamp,
    ids::Lsn,
    replica::{LogRecord, Place},
};

/// First protocol version with log holds and with the clock in messages.
pub const SINCE: u32 = 14;

/// The name of a new shard's hold, until the shard inherits the holds of the cluster.
pub const PROVISIONAL: &str = "";

/// The prefix of the holds of replication slots. The name of a backup's hold has no colon.
pub const SLOT_PREFIX: &str = "slot:";

/// Ends the name of a hold whose consumer orders only row changes, and reads no snapshot.
pub const CHANGES_ONLY_SUFFIX: &str = ":changes";

/// The limit of the provisional hold, and the default of others. A restart reads the retained log.
pub const BYTES_DEFAULT: u64 = 4 << 30;

/// One consumer's hold on one shard. It is stored in this form.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogHold {
    pub name: String,
    /// The consumer needs the entries after this one.
    pub after: Place,
    pub bytes_max: u64,
    /// A backup has the changes of all shards up to this stamp. 0 for a replication slot.
    pub confirmed: Stamp,
    /// True if a shard has purged entries that the consumer needs.
    pub is_invalid: bool,
}

impl LogHold {
    /// Returns the name of the replication slot that owns the hold.
    pub fn slot(&self) -> Option<&str> {
        self.name.strip_prefix(SLOT_PREFIX)?.split(':').next()
    }

    /// True if the consumer needs a stamp before an entry with or without row changes.
    pub fn needs_stamp(&self, has_changes: bool) -> bool {
        !self.is_invalid && (has_changes || !self.name.ends_with(CHANGES_ONLY_SUFFIX))
    }

    /// Returns the bytes that the hold retains of a log with this end.
    pub fn n_bytes(&self, end: Lsn) -> u64 {
        if self.is_invalid { 0 } else { end.0.saturating_sub(self.after.lsn.0) }
    }
}

/// A named moment, to which a backup can be restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestorePoint {
    pub name: String,
    pub stamp: Stamp,
}

/// A request to log a stamp, and with it a change. Each can be repeated.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum LogChange {
    /// Proves that no later entry has a lower stamp.
    Heartbeat,
    /// Adds a hold unless it exists. The shard chooses its position.
    Create(LogHold),
    /// Replaces the provisional hold with these, if the shard has it.
    Inherit(Vec<LogHold>),
    /// Replaces a valid hold whose position is not later.
    Advance(LogHold),
    Invalidate(String),
    Release(String),
    Mark(RestorePoint),
}

/// The end of a leader's applied log, and its holds.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LogStatus {
    pub end: Place,
    /// The leader incarnation that wrote the last entry.
    pub opening: u64,
    /// No later commit has chunks up to this entry.
    pub replay_after: LogIndex,
    pub holds: Vec<LogHold>,
    /// The bytes of all row changes of published tables that the shard has logged.
    pub n_change_bytes: u64,
}

impl LogStatus {
    pub fn hold(&self, name: &str) -> Option<&LogHold> {
        self.holds.iter().find(|it| it.name == name)
    }

    /// Returns the cursor of a consumer that has read all entries.
    pub fn cursor(&self) -> CopyCursor {
        CopyCursor { opening: self.opening, ..CopyCursor::behind(self.end.index) }
    }
}

/// Consecutive entries, and the cursor after them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HeldEntries {
    pub entries: Vec<LogRecord>,
    pub next: CopyCursor,
}
