//! Stores the addresses of the meta processes, so that a shard process restarts while the
//! processes of `--join` are down.

use std::path::{Path, PathBuf};

use cortex_shard_api::{ShardId, cluster::Members};
use cortex_shard_node::blocking;

use super::replicas::MembersWatch;
use crate::data_dir::write_durably;

/// A comma-separated list. It needs no checksum, because a wrong address is only skipped.
const FILE: &str = "cortexdb.meta-addresses";

/// Returns the addresses of the meta processes, sorted.
pub(super) fn of(members: &Members) -> Vec<String> {
    let mut all: Vec<_> = members.replicas_of(ShardId::META).map(|it| it.address.clone()).collect();
    all.sort();
    all
}

/// Returns the stored list, which is empty if the file is missing or unreadable.
pub(super) fn read(data_dir: &Path) -> String {
    std::fs::read_to_string(data_dir.join(FILE)).unwrap_or_default()
}

/// Keeps the file up to date. `stored` is its current text.
pub(super) async fn maintain(data_dir: PathBuf, mut stored: String, mut members: MembersWatch) {
    loop {
        let list = of(&members.borrow_and_update()).join(",");
        if list != stored {
            let (path, text) = (data_dir.join(FILE), list.clone());
            match blocking(move || write_durably(&path, &text)).await {
                Ok(Ok(())) => stored = list,
                error => tracing::warn!(?error, "could not store the meta addresses"),
            }
        }
        if members.changed().await.is_err() {
            return;
        }
    }
}
