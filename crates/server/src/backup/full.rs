//! Writes a full backup: every shard as of one log position.

use std::time::Instant;

use anyhow::{Context, Result};
use chrono::{SecondsFormat, Utc};
use cortex_cluster::backup::pages;
use cortex_import::progress::{Progress, Unit};
use cortex_shard_api::{ShardId, replica::COPY_PAUSE_MAX};
use cortex_telemetry::say;
use futures::future::try_join_all;

use super::{
    manifest::{Manifest, ShardFile},
    piece::{OBJECT_BYTES, checksum_of, compress},
    source::{PinnedState, Source},
    store::Store,
};

/// Copies states that were just pinned, and prints a summary.
pub async fn save(source: &Source, states: &[PinnedState], store: &Store) -> Result<()> {
    let (since, taken_at) = (Instant::now(), Utc::now().to_rfc3339_opts(SecondsFormat::Secs, true));
    // Copy concurrently: a state stays pinned only while it is being read.
    let progress = Progress::new("backup", Unit::Bytes, None);
    let files =
        try_join_all(states.iter().map(|it| save_shard(source, it, store, &progress))).await;
    progress.finish();
    let (manifest, n_shards) = (Manifest::new(taken_at, files?.concat()), states.len() - 1);
    manifest.write(store).await?;
    say(format_args!(
        "{n_shards} {} and the catalog in {store}: {:.1} MB in {:.1} s",
        if n_shards == 1 { "shard" } else { "shards" },
        manifest.n_bytes() as f64 / 1e6,
        since.elapsed().as_secs_f64()
    ));
    Ok(())
}

async fn save_shard(
    source: &Source,
    state: &PinnedState,
    store: &Store,
    progress: &Progress,
) -> Result<Vec<ShardFile>> {
    let PinnedState { shard, log_index, ref start, .. } = *state;
    let name = match shard {
        ShardId::META => "meta.pages".to_owned(),
        shard => format!("shard-{shard}.pages"),
    };
    let mut pending = [&pages::MAGIC[..], &(start.len() as u32).to_be_bytes(), start].concat();
    let (mut next, mut files) = (Some(Vec::new()), Vec::new());
    while let Some(from) = next {
        let read = source.read(state, &from).await;
        let (pages, after) = read.with_context(|| format!("could not copy shard {shard}"))?;
        progress.advance(pages.len() as u64);
        pending.extend(pages);
        next = after;
        pending.extend(next.is_none().then_some(pages::END));
        if next.is_none() || pending.len() >= OBJECT_BYTES {
            let file =
                if files.is_empty() { name.clone() } else { format!("{name}.{}", files.len()) };
            let stored = compress(std::mem::take(&mut pending).into()).await?;
            let (bytes, xxh3) = (stored.len() as u64, checksum_of(&stored));
            tokio::select! {
                created = store.create(&file, stored) => created?,
                failed = keep_pinned(source, state), if next.is_some() => failed?,
            }
            files.push(ShardFile { shard, file, log_index, bytes, xxh3 });
        }
    }
    Ok(files)
}

/// Keeps a state from expiring during a slow upload. It returns only errors.
async fn keep_pinned(source: &Source, state: &PinnedState) -> Result<()> {
    /// A position after all keys of the catalog's part.
    const EMPTY_PAGE: [u8; 2] = [3, u8::MAX];
    loop {
        tokio::time::sleep(COPY_PAUSE_MAX / 3).await;
        source.read(state, &EMPTY_PAGE).await?;
    }
}
