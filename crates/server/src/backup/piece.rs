//! Compressed and checksummed parts of objects.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use xxhash_rust::xxh3::xxh3_128;

use super::store::Store;

/// An object ends after about this many bytes, so no upload needs several parts.
pub const OBJECT_BYTES: usize = 8 << 20;

/// The pieces that a reader fetches at once.
pub const READS_AHEAD: usize = 8;

/// The fastest regular level of Zstandard.
const LEVEL: i32 = 1;

pub const MISSING: &str = "the file is missing from the backup";
pub const MISMATCH: &str = "the file is damaged: checksum mismatch";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Piece {
    pub file: String,
    #[serde(default)]
    pub offset: u64,
    pub bytes: u64,
    /// The checksum of the stored bytes.
    pub xxh3: String,
}

pub fn checksum_of(bytes: &[u8]) -> String {
    format!("{:032x}", xxh3_128(bytes))
}

pub async fn compress(bytes: Bytes) -> Result<Bytes> {
    Ok(spawn_blocking(move || zstd::bulk::compress(&bytes, LEVEL)).await??.into())
}

impl Piece {
    pub fn new(file: String, offset: usize, stored: &[u8]) -> Piece {
        Piece { file, offset: offset as u64, bytes: stored.len() as u64, xxh3: checksum_of(stored) }
    }

    pub fn path(&self, store: &Store) -> String {
        format!("{store}/{}", self.file)
    }

    /// Returns at most `n_bytes` of the stored bytes from an offset on, without verifying them.
    pub async fn fetch(&self, store: &Store, offset: u64, n_bytes: u64) -> Result<Bytes> {
        let (range, path) = (
            self.offset + offset..self.offset + self.bytes.min(offset + n_bytes),
            self.path(store),
        );
        let read = store.get(&self.file, Some(range.clone())).await;
        if !matches!(&read, Ok(Some(it)) if it.len() as u64 == range.end - range.start) {
            let size =
                store.size(&self.file).await?.with_context(|| format!("{path}: {MISSING}"))?;
            let least = self.offset + self.bytes;
            ensure!(
                size >= least,
                "{path}: the file is damaged: it has {size} bytes, but was written with at least {least}"
            );
        }
        read?.with_context(|| format!("{path}: {MISSING}"))
    }

    /// Returns the verified and decompressed contents.
    pub async fn read(self, store: Store) -> Result<Bytes> {
        let stored = self.fetch(&store, 0, self.bytes).await?;
        ensure!(checksum_of(&stored) == self.xxh3, "{}: {MISMATCH}", self.path(&store));
        let contents = spawn_blocking(move || zstd::decode_all(&stored[..])).await?;
        Ok(contents.with_context(|| self.path(&store))?.into())
    }
}
