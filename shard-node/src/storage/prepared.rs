//! Changes that are ready to become part of the state in one short step.

use std::sync::Arc;

use bytes::Bytes;
use cortex_shard_api::LogIndex;

use super::{Keyspace, Op, sources::File};

pub(crate) struct Prepared {
    pub(super) keyspace: Keyspace,
    /// They are deleted unless they are linked.
    pub(super) files: Vec<Arc<File>>,
    /// The changes, for a storage without files.
    pub(super) ops: Vec<Op>,
}

impl Prepared {
    /// The version of a row whose commit is not known yet. A reader gets that of the link instead.
    pub(crate) const NO_VERSION: LogIndex = LogIndex(0);
}

/// Gives a stored row this version, unless it has one.
pub(super) fn set_version(row: &mut [u8], commit: LogIndex) {
    let unknown = Prepared::NO_VERSION.0.to_be_bytes();
    if let Some(version) = row.first_chunk_mut().filter(|version| **version == unknown) {
        *version = commit.0.to_be_bytes();
    }
}

pub(super) fn with_version(row: &[u8], commit: LogIndex) -> Bytes {
    let mut row = row.to_vec();
    set_version(&mut row, commit);
    row.into()
}
