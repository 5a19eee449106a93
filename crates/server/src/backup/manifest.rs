//! The manifest `cortexdb.backup`, which lists the files of a backup.
//!
//! It is written last, so a directory without it holds no complete backup.

use std::{
    fs::File,
    io::{self, ErrorKind, Read},
    path::Path,
};

use anyhow::{Context, Result, anyhow, bail};
use cortex_functions::version;
use cortex_shard_api::ShardId;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use crate::data_dir::write_durably;

pub const MANIFEST_FILE: &str = "cortexdb.backup";

/// Format version of the directory and its files. A release reads only its own version.
const FORMAT: u32 = 1;

/// Prefix of the last line, which holds the checksum of all preceding lines.
const CHECKSUM: &str = "# xxh3 ";

const READ_BYTES: usize = 1 << 20;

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

/// A shard's file.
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

/// Formats a checksum for the manifest.
pub fn shown(checksum: &Xxh3) -> String {
    format!("{:032x}", checksum.digest128())
}

fn checksum_of(text: &str) -> String {
    let mut checksum = Xxh3::new();
    checksum.update(text.as_bytes());
    shown(&checksum)
}

impl Manifest {
    pub fn new(taken_at: String, shards: Vec<ShardFile>) -> Manifest {
        let written_by = version::program();
        Manifest { format: FORMAT, written_by, taken_at, shards }
    }

    fn print(&self) -> Result<String> {
        let text = toml::to_string(self)?;
        let checksum = checksum_of(&text);
        Ok(format!("{text}{CHECKSUM}{checksum}\n"))
    }

    fn parse(text: &str) -> Result<Manifest> {
        let is_whole = text.rsplit_once(CHECKSUM);
        let is_whole = is_whole.is_some_and(|(above, it)| checksum_of(above) == it.trim_end());
        if !is_whole {
            bail!("the file is damaged: checksum mismatch");
        }
        /// The part of the manifest that all format versions share.
        #[derive(Deserialize)]
        struct Version {
            format: u32,
        }
        let Version { format } = toml::from_str(text)?;
        if format != FORMAT {
            bail!(
                "the backup has format {format}, but this release reads format {FORMAT}: use the \
                 release that created the backup"
            );
        }
        toml::from_str(text).map_err(|error| anyhow!("{}", error.message()))
    }

    /// Writes the manifest, which completes the backup.
    pub fn write(&self, folder: &Path) -> Result<()> {
        let path = folder.join(MANIFEST_FILE);
        write_durably(&path, &self.print()?)
            .with_context(|| format!("could not write {}", path.display()))
    }

    /// Reads the manifest of a directory and verifies the checksum of each file.
    pub fn read(folder: &Path) -> Result<Manifest> {
        let path = folder.join(MANIFEST_FILE);
        let text = match std::fs::read_to_string(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => bail!(
                "{} holds no complete backup: {MANIFEST_FILE}, which `cortexdb backup` writes \
                 last, is missing. Was the backup interrupted?",
                folder.display()
            ),
            text => text.with_context(|| format!("could not read {}", path.display()))?,
        };
        let manifest = Manifest::parse(&text).with_context(|| path.display().to_string())?;
        for shard in &manifest.shards {
            let path = folder.join(&shard.file);
            shard.check(&path).with_context(|| path.display().to_string())?;
        }
        Ok(manifest)
    }
}

impl ShardFile {
    fn check(&self, path: &Path) -> Result<()> {
        let mut file = match File::open(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                bail!("the file is missing from the backup")
            }
            file => file?,
        };
        let (mut checksum, mut n_bytes) = (Xxh3::new(), 0);
        let mut read = vec![0; READ_BYTES];
        loop {
            match file.read(&mut read) {
                Ok(0) => break,
                Ok(n) => {
                    checksum.update(read.get(..n).unwrap_or_default());
                    n_bytes += n as u64;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error.into()),
            }
        }
        if n_bytes != self.bytes {
            bail!(
                "the file is damaged: it has {n_bytes} bytes, but was written with {}",
                self.bytes
            );
        }
        if shown(&checksum) != self.xxh3 {
            bail!("the file is damaged: checksum mismatch");
        }
        Ok(())
    }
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
            xxh3: checksum_of("12345"),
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
