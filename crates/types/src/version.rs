//! Shard protocol versions and version-dependent serialization.
//!
//! Consecutive releases run in one cluster during a rolling upgrade. The encoding is not
//! self-describing, so both sides first agree on a version and then serialize values in that
//! version. This module defines the versions of this release and the marker for fields that were
//! added later. `shard_rpc` negotiates the version of a connection, and `cluster` that of the
//! cluster. See docs/format/wire.md before changing a type that is sent between processes.

use std::{
    cell::Cell,
    fmt,
    sync::atomic::{AtomicU32, Ordering},
};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The newest version that this release supports. It increases when a serialized type or a message
/// changes.
pub const VERSION: u32 = 14;

/// The oldest version that this release supports.
pub const VERSION_MIN: u32 = 9;

/// The last version whose processes do not report their versions. They support only this version.
pub const VERSION_UNSAID: u32 = 9;

/// The inclusive range of versions that a process supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versions {
    pub oldest: u32,
    pub newest: u32,
}

impl Versions {
    /// The versions that this release supports.
    pub const OURS: Versions = Versions { oldest: VERSION_MIN, newest: VERSION };

    pub fn has(self, version: u32) -> bool {
        (self.oldest..=self.newest).contains(&version)
    }
}

impl Default for Versions {
    /// Returns the versions of a process that does not report them.
    fn default() -> Versions {
        Versions { oldest: VERSION_UNSAID, newest: VERSION_UNSAID }
    }
}

impl fmt::Display for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.oldest == self.newest {
            true => write!(f, "version {}", self.newest),
            false => write!(f, "versions {} to {}", self.oldest, self.newest),
        }
    }
}

/// The newest cluster version that this process has seen, or 0 outside a cluster.
static OF_CLUSTER: AtomicU32 = AtomicU32::new(0);

/// Records `Members::version`, which never decreases.
pub fn hear_of_cluster(version: u32) {
    // The meta process of the previous release does not report the version.
    OF_CLUSTER.fetch_max(version.max(VERSION_UNSAID), Ordering::Relaxed);
}

/// Returns true if values introduced in this version may be created, sent and stored. For SQL
/// functions, which have no access to `Members::version`.
pub fn is_spoken_by_all(version: u32) -> bool {
    let spoken = OF_CLUSTER.load(Ordering::Relaxed);
    spoken == 0 || spoken >= version
}

thread_local! {
    /// The version in which values are written and read now.
    static CURRENT: Cell<u32> = const { Cell::new(VERSION) };
}

/// Runs `work` with serialization set to this version. The default is the newest version.
pub fn in_version<T>(version: u32, work: impl FnOnce() -> T) -> T {
    struct Before(u32);
    impl Drop for Before {
        fn drop(&mut self) {
            CURRENT.set(self.0);
        }
    }
    let _before = Before(CURRENT.replace(version));
    work()
}

/// Marks a field that was added in a version: `#[serde(with = "Since::<11>")]`. In earlier versions
/// the field is not written and reads as its default, which must represent the behavior before the
/// field existed.
#[derive(Debug)]
pub struct Since<const VERSION: u32>;

impl<const VERSION: u32> Since<VERSION> {
    pub fn serialize<T: Serialize, S: Serializer>(
        value: &T,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        // A unit has no bytes.
        if CURRENT.get() < VERSION {
            serializer.serialize_unit()
        } else {
            value.serialize(serializer)
        }
    }

    pub fn deserialize<'de, T, D>(deserializer: D) -> Result<T, D::Error>
    where
        T: Deserialize<'de> + Default,
        D: Deserializer<'de>,
    {
        if CURRENT.get() < VERSION { Ok(T::default()) } else { T::deserialize(deserializer) }
    }
}
