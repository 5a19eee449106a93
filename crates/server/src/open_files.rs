//! Divides the file descriptors among connections, logs and the table files of the shards.
//!
//! Shells and service managers limit a process to 1,024 descriptors by default. A shard that has
//! none left for a flush or a compaction stops accepting writes. The process therefore raises its
//! limit, and each shard caps its open table files so that enough descriptors remain.

/// The requested limit. The OS may allow less.
const WANTED: u64 = 1 << 16;

/// The assumed limit if the OS does not report one.
const ASSUMED: u64 = 1024;

/// Descriptors of a shard other than table files: log segments and files being written.
const OF_SHARD: u64 = 64;

/// Descriptors of the process itself.
const OF_PROCESS: u64 = 64;

/// Range of open table files per shard. A few hundred keep it fast, and more than it has are
/// useless.
const TABLES_MIN: u64 = 32;
const TABLES_MAX: u64 = 8192;

/// Raises the limit of open files as far as the OS allows. Returns the number of table files that
/// each shard may keep open.
pub fn tables_of_each_shard(connections_max: usize, n_shards: u32) -> usize {
    let files = rlimit::increase_nofile_limit(WANTED).unwrap_or(ASSUMED);
    share(files, connections_max as u64, u64::from(n_shards.max(1)))
}

fn share(files: u64, connections_max: u64, n_shards: u64) -> usize {
    let taken = connections_max + OF_PROCESS + n_shards * OF_SHARD;
    let left = files.saturating_sub(taken) / n_shards;
    if left < TABLES_MIN {
        tracing::warn!(
            files,
            connections_max,
            n_shards,
            "the limit of open files is low: raise it (ulimit -n, LimitNOFILE) or allow fewer \
             connections"
        );
    }
    left.clamp(TABLES_MIN, TABLES_MAX) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_share_what_connections_leave() {
        assert_eq!(share(1024, 500, 5), 32);
        assert_eq!(share(4096, 500, 5), 642);
        assert_eq!(share(1 << 16, 500, 1), 8192);
        assert_eq!(share(256, 500, 5), 32);
    }
}
