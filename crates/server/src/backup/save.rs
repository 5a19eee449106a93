//! `cortexdb backup`: copies every shard of a running cluster into a directory, each as of one log
//! position.

use std::{fs::File, io::Write, path::Path, time::Instant};

use anyhow::{Context, Result};
use chrono::{SecondsFormat, Utc};
use cortex_cluster::backup::pages;
use cortex_import::progress::{Progress, Unit};
use cortex_shard_api::ShardId;
use cortex_telemetry::say;
use futures::future::try_join_all;
use xxhash_rust::xxh3::Xxh3;

use super::{
    manifest::{Manifest, ShardFile, shown},
    source::{PinnedState, Source},
};
use crate::{
    config::BackupConfig,
    data_dir::{make_durably, refuse_full},
};

/// Writes a backup and prints a summary.
pub async fn run(config: BackupConfig) -> Result<()> {
    let since = Instant::now();
    let folder = &config.folder;
    refuse_full(folder, "the backup directory must be empty")?;
    let source = Source::connect(&config.from).await?;
    let begun = source.begin().await?;
    let taken_at = Utc::now().to_rfc3339_opts(SecondsFormat::Secs, true);
    make_durably(folder).with_context(|| format!("could not create {}", folder.display()))?;
    // Copy concurrently: a state stays pinned only while it is being read.
    let progress = Progress::new("backup", Unit::Bytes, None);
    let files =
        try_join_all(begun.iter().map(|begun| save(&source, begun, folder, &progress))).await;
    progress.finish();
    let files = files?;
    let n_bytes: u64 = files.iter().map(|file| file.bytes).sum();
    let n_shards = files.len() - 1;
    Manifest::new(taken_at, files).write(folder)?;
    source.leave().await;
    say(format_args!(
        "{n_shards} {} and the catalog in {}: {:.1} MB in {:.1} s",
        if n_shards == 1 { "shard" } else { "shards" },
        folder.display(),
        n_bytes as f64 / 1e6,
        since.elapsed().as_secs_f64()
    ));
    Ok(())
}

async fn save(
    source: &Source,
    begun: &PinnedState,
    folder: &Path,
    progress: &Progress,
) -> Result<ShardFile> {
    let shard = begun.shard;
    let name = match shard {
        ShardId::META => "meta.pages".to_owned(),
        shard => format!("shard-{shard}.pages"),
    };
    let path = folder.join(&name);
    let describe = || format!("could not write {}", path.display());
    let mut file = ChecksumWriter::create(&path).with_context(describe)?;
    file.write(pages::MAGIC).with_context(describe)?;
    file.write(&(begun.start.len() as u32).to_be_bytes()).with_context(describe)?;
    file.write(&begun.start).with_context(describe)?;
    let mut next = Some(Vec::new());
    while let Some(from) = next {
        let read = source.read(begun, &from).await;
        let (pages, behind) = read.with_context(|| format!("could not copy shard {shard}"))?;
        file.write(&pages).with_context(describe)?;
        progress.advance(pages.len() as u64);
        next = behind;
    }
    file.write(&[pages::END]).with_context(describe)?;
    file.file.sync_all().with_context(describe)?;
    let (bytes, xxh3) = (file.n_bytes, shown(&file.checksum));
    Ok(ShardFile { shard, file: name, log_index: begun.log_index, bytes, xxh3 })
}

/// A file writer that computes the checksum of the file.
struct ChecksumWriter {
    file: File,
    checksum: Xxh3,
    n_bytes: u64,
}

impl ChecksumWriter {
    fn create(path: &Path) -> std::io::Result<ChecksumWriter> {
        Ok(ChecksumWriter { file: File::create_new(path)?, checksum: Xxh3::new(), n_bytes: 0 })
    }

    fn write(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        self.file.write_all(bytes)?;
        cortex_limits::spill::write_behind(
            &self.file,
            self.n_bytes..self.n_bytes + bytes.len() as u64,
        );
        self.checksum.update(bytes);
        self.n_bytes += bytes.len() as u64;
        Ok(())
    }
}
