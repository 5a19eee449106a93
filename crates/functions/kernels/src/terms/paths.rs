//! The terms of ltree. A path has one term: its labels, each followed by a dot.

use cortex_shard_api::value::ltree::labels;

pub(super) fn of_labels<'a>(labels: impl Iterator<Item = &'a str>) -> Vec<u8> {
    labels.flat_map(|label| label.bytes().chain(*b".")).collect()
}

/// Returns the terms of a path and of its ancestors, or `None` if there are more than `limit`.
pub(super) fn of_ancestors(path: &str, limit: usize) -> Option<Vec<Vec<u8>>> {
    let depth = labels(path).count();
    (depth < limit).then(|| (0..=depth).map(|it| of_labels(labels(path).take(it))).collect())
}
