//! Conventions for damaged files that shards, processes and gateways share.

use std::ops::RangeInclusive;

use xxhash_rust::xxh3::xxh3_64;

use crate::StorageId;

const STORAGES_MARK: &str = " (storage ";

/// Begins the last line of a small text file. Release 0.3 ignores that line.
const CHECKSUM_MARK: &str = "# checksum ";

/// Appends a line with the checksum of the text.
pub fn with_checksum(text: &str) -> String {
    format!("{text}{CHECKSUM_MARK}{:016x}\n", xxh3_64(text.as_bytes()))
}

/// Returns false if the text has a checksum line that does not match.
pub fn matches_checksum(text: &str) -> bool {
    text.rsplit_once(CHECKSUM_MARK).is_none_or(|(content, _)| with_checksum(content) == text)
}

/// Appends the affected storages to a message. Shards do not store the names of tables, so a
/// gateway replaces this note.
pub fn with_storages(message: &str, storages: RangeInclusive<StorageId>) -> String {
    match (storages.start().0, storages.end().0) {
        (first, last) if first == last => format!("{message}{STORAGES_MARK}{first})"),
        (first, last) => format!("{message}{STORAGES_MARK}{first} to {last})"),
    }
}

/// Returns the arguments of `with_storages`.
pub fn split_storages(text: &str) -> Option<(&str, RangeInclusive<StorageId>)> {
    let (message, note) = text.strip_suffix(')')?.rsplit_once(STORAGES_MARK)?;
    let (first, last) = note.split_once(" to ").unwrap_or((note, note));
    Some((message, StorageId(first.parse().ok()?)..=StorageId(last.parse().ok()?)))
}
