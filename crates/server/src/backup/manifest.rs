//! The manifest `cortexdb.backup`, which lists the files of a backup.
//!
//! It is written last, so a directory without it holds no complete backup.

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use cortex_functions::version;
use cortex_shard_api::ShardId;
use futures::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use super::{
    piece::{MISMATCH, OBJECT_BYTES, Piece, checksum_of},
    store::Store,
};

pub const MANIFEST_FILE: &str = "cortexdb.backup";

/// Format version of the directory and its files. Version 1 has no compression.
const FORMAT: u32 = 2;

/// Prefix of the last line, which holds the checksum of all preceding lines.
const CHECKSUM: &str = "# xxh3 ";

/// Contents of the manifest file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub format: u32,
    /// The version of the program that wrote it.
    pub written_by: String,
    /// Time at which the states were pinned, in RFC 3339 format.
    pub taken_at: String,
    pub shards: Vec<ShardFile>,
}

/// A part of a shard's pages. The manifest lists the parts in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardFile {
    pub shard: ShardId,
    pub file: String,
    /// Index of the last log entry that the file includes.
    pub log_index: u64,
    pub bytes: u64,
    /// XXH3 of the file, 128 bits.
    pub xxh3: String,
}

impl Manifest {
    pub fn new(taken_at: String, shards: Vec<ShardFile>) -> Manifest {
        let written_by = version::program();
        Manifest { format: FORMAT, written_by, taken_at, shards }
    }

    fn print(&self) -> Result<String> {
        let text = toml::to_string(self)?;
        let checksum = checksum_of(text.as_bytes());
        Ok(format!("{text}{CHECKSUM}{checksum}\n"))
    }

    fn parse(text: &str) -> Result<Manifest> {
        let is_whole = text.rsplit_once(CHECKSUM);
        let is_whole =
            is_whole.is_some_and(|(above, it)| checksum_of(above.as_bytes()) == it.trim_end());
        if !is_whole {
            bail!(MISMATCH);
        }
        /// The part of the manifest that all format versions share.
        #[derive(Deserialize)]
        struct Version {
            format: u32,
        }
        let Version { format } = toml::from_str(text)?;
        if !(1..=FORMAT).contains(&format) {
            bail!(
                "the backup has format {format}, but this release reads formats up to {FORMAT}: \
                 use the release that created the backup"
            );
        }
        toml::from_str(text).map_err(|error| anyhow!("{}", error.message()))
    }

    /// Writes the manifest, which completes the backup.
    pub async fn write(&self, store: &Store) -> Result<()> {
        store.create(MANIFEST_FILE, self.print()?.into()).await
    }

    pub async fn read(store: &Store) -> Result<Manifest> {
        let Some(text) = store.get(MANIFEST_FILE, None).await? else {
            bail!(
                "{store} holds no complete backup: {MANIFEST_FILE}, which `cortexdb backup` writes \
                 last, is missing. Was the backup interrupted?"
            );
        };
        Manifest::parse(&String::from_utf8_lossy(&text))
            .with_context(|| format!("{store}/{MANIFEST_FILE}"))
    }

    pub fn n_bytes(&self) -> u64 {
        self.shards.iter().map(|it| it.bytes).sum()
    }

    /// Streams the verified contents of a file.
    pub fn contents(&self, store: &Store, file: &ShardFile) -> BoxStream<'static, Result<Bytes>> {
        let ShardFile { file, bytes, xxh3, .. } = file.clone();
        let (store, piece) = (store.clone(), Piece { file, offset: 0, bytes, xxh3 });
        if self.format > 1 {
            return stream::once(piece.read(store)).boxed();
        }
        // Such a file has a whole shard under one checksum, so it is read twice.
        let verified = async move {
            let (mut checksum, mut parts) = (Xxh3::new(), in_parts(store.clone(), piece.clone()));
            while let Some(part) = parts.try_next().await? {
                checksum.update(&part);
            }
            let found = format!("{:032x}", checksum.digest128());
            ensure!(found == piece.xxh3, "{}: {MISMATCH}", piece.path(&store));
            Ok(in_parts(store, piece))
        };
        stream::once(verified).try_flatten().boxed()
    }
}

fn in_parts(store: Store, piece: Piece) -> BoxStream<'static, Result<Bytes>> {
    let parts = stream::iter((0..piece.bytes).step_by(OBJECT_BYTES)).then(move |offset| {
        let (store, piece) = (store.clone(), piece.clone());
        async move { piece.fetch(&store, offset, OBJECT_BYTES as u64).await }
    });
    parts.boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_manifest_is_noticed() {
        let file = ShardFile {
            shard: ShardId(1),
            file: "shard-1.pages".to_owned(),
            log_index: 77,
            bytes: 5,
            xxh3: checksum_of(b"12345"),
        };
        let manifest = Manifest::new("2026-12-23T00:00:00Z".to_owned(), vec![file]);
        let text = manifest.print().expect("prints");
        assert_eq!(Manifest::parse(&text).expect("whole"), manifest);
        let changed = text.replace("log_index = 77", "log_index = 78");
        assert!(changed != text && Manifest::parse(&changed).is_err());
        assert!(Manifest::parse(&text[..text.len() / 2]).is_err());
        let later = Manifest { format: FORMAT + 1, ..manifest };
        let error = Manifest::parse(&later.print().expect("prints")).expect_err("unknown");
        assert!(error.to_string().contains("use the release"), "{error}");
    }
}
