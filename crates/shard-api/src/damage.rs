//! Conventions for damaged files that shards, processes and gateways share.

use xxhash_rust::xxh3::xxh3_64;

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
