//! Versions of the shard protocol: which there are, and how a value looks in each.
//!
//! Releases that follow each other serve in one cluster while it is upgraded. Bytes say nothing of
//! their fields, so both sides agree on a version first, and a value is written and read as that
//! version has it. Lives here: the version of this release, and what a type says of fields that
//! came later. Not here: how two sides agree (`shard_rpc`), and how the cluster does (`cluster`).
//! docs/format/wire.md has the rule for whoever changes a type that travels.

use std::{
    cell::Cell,
    fmt,
    sync::atomic::{AtomicU32, Ordering},
};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The newest version that this release speaks. It counts up when a type of this crate or a message
/// changes.
pub const VERSION: u32 = 13;

/// The oldest version that this release speaks.
pub const VERSION_MIN: u32 = 9;

/// The last version whose processes do not say what they speak: it is that one alone.
pub const VERSION_UNSAID: u32 = 9;

/// What a process speaks: these versions and all between.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versions {
    pub oldest: u32,
    pub newest: u32,
}

impl Versions {
    /// Of this release.
    pub const OURS: Versions = Versions { oldest: VERSION_MIN, newest: VERSION };

    pub fn has(self, version: u32) -> bool {
        (self.oldest..=self.newest).contains(&version)
    }
}

impl Default for Versions {
    /// Of a process that does not say it.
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

/// What all processes of this one's cluster speak, as far as it has heard; 0: it is not in one.
static OF_CLUSTER: AtomicU32 = AtomicU32::new(0);

/// Remembers `Members::version`, which never falls.
pub fn hear_of_cluster(version: u32) {
    // The meta process of the release before does not say it.
    OF_CLUSTER.fetch_max(version.max(VERSION_UNSAID), Ordering::Relaxed);
}

/// Whether values that came with a version may be made, sent and stored: for functions, which have
/// nobody to ask. Others look at `Members::version`.
pub fn is_spoken_by_all(version: u32) -> bool {
    let spoken = OF_CLUSTER.load(Ordering::Relaxed);
    spoken == 0 || spoken >= version
}

thread_local! {
    /// The version in which values are written and read now.
    static CURRENT: Cell<u32> = const { Cell::new(VERSION) };
}

/// Writes or reads values as a version has them. Outside of it they are as in the newest one.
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

/// For a field that came with a version: `#[serde(with = "Since::<11>")]`. Earlier versions do not
/// have it; there it is written as nothing and read as its default, which must mean what was so
/// before there was the field.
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
