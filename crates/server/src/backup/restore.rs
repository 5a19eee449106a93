//! `cortexdb restore`: creates a new cluster from a backup.
//!
//! The new cluster has its own identities, so it and the processes and replicas of the original
//! cluster reject each other. Each shard continues its log in a later term, unrelated to anything
//! that the original shard has written since.

use std::{collections::BTreeMap, path::Path, sync::Arc, time::Instant};

use anyhow::{Context, Result, bail};
use cortex_cluster::{
    backup::pages::Reader,
    renewed::{Renewed, renew},
};
use cortex_import::progress::{Progress, Unit};
use cortex_shard_api::{
    ShardError, ShardId,
    client::{SequenceState, ShardClient},
    cluster::Identity,
    ids::Term,
};
use cortex_shard_node::{Shard, ShardConfig, restore_shard};
use cortex_telemetry::say;

use super::manifest::{Manifest, ShardFile};
use crate::{
    config::{RestoreConfig, SHARDS_MAX},
    data_dir::{NodeIdentity, Owner, Restoring, refuse_full, shard_name},
};

/// Creates the data directories and prints the commands that start them.
pub async fn run(config: RestoreConfig) -> Result<()> {
    let since = Instant::now();
    let (folder, target) = (&config.folder, &config.data_dir);
    refuse_full(target, "restore into a new directory")?;
    let mut manifest = Manifest::read(folder)?;
    // The meta shard comes last, because it records the identities of the other shards.
    manifest.shards.sort_by_key(|file| (file.shard == ShardId::META, file.shard));
    check_shards(&manifest.shards, config.as_cluster)?;

    let whole = match config.as_cluster {
        true => None,
        false => Some(Restoring::begin(target)?),
    };
    let mut processes = Vec::new();
    let progress = Progress::new(
        "restore",
        Unit::Bytes,
        Some(manifest.shards.iter().map(|it| it.bytes).sum()),
    );
    let mut renewed = Renewed { cluster: Identity(rand::random()), shards: BTreeMap::new() };
    for file in &manifest.shards {
        let shard = file.shard;
        let home = target.join(shard_name(shard));
        let (owner, inner) = match shard {
            ShardId::META => (Owner::Meta, "meta"),
            _ => (Owner::Shard, "shard"),
        };
        let node = Identity(rand::random());
        let directory = match config.as_cluster {
            true => {
                processes.push((Restoring::begin(&home)?, owner, shard, node));
                home.join(inner)
            }
            false => home,
        };
        let opened = open(shard, &directory, &folder.join(&file.file), progress.clone()).await;
        let opened = opened.with_context(|| format!("could not restore {}", file.file))?;
        if shard == ShardId::META {
            renew(opened.clone(), &renewed).await.context("could not restore the catalog")?;
        } else {
            renewed.shards.insert(shard, (node, opened.term()));
        }
        opened.shutdown().await?;
    }
    progress.finish();
    if let Some(whole) = whole {
        whole.finish(renewed.shards.keys().map(|id| id.0).collect())?;
    }
    for (process, owner, shard, node) in processes {
        let shard = (shard != ShardId::META).then_some(shard.0);
        let (cluster, has_own) = (Some(renewed.cluster), Some(true));
        process.finish_process(owner, &NodeIdentity { node, cluster, shard, has_own })?;
    }

    say(format_args!(
        "restored {} as of {} in {:.1} s:\n",
        folder.display(),
        manifest.taken_at,
        since.elapsed().as_secs_f64()
    ));
    let shown = target.display();
    if !config.as_cluster {
        say(format_args!("  cortexdb start --data-dir {shown}\n"));
        return Ok(());
    }
    say(format_args!("  cortexdb meta --data-dir {shown}/meta"));
    for file in manifest.shards.iter().filter(|file| file.shard != ShardId::META) {
        let name = shard_name(file.shard);
        say(format_args!("  cortexdb shard --data-dir {shown}/{name} --join META"));
    }
    say("  cortexdb gateway --join META\n");
    Ok(())
}

/// Validates the list of shards, which is in ascending order with the meta shard last.
fn check_shards(shards: &[ShardFile], as_cluster: bool) -> Result<()> {
    let Some((meta, data)) = shards.split_last().filter(|(it, _)| it.shard == ShardId::META) else {
        bail!("the backup has no catalog");
    };
    if data.is_empty() || data.first().is_some_and(|file| file.shard == meta.shard) {
        bail!("the backup has no shards");
    }
    if !as_cluster && data.len() > SHARDS_MAX as usize {
        bail!(
            "the backup has {} shards, which do not fit into one process: restore it with --cluster",
            data.len()
        );
    }
    Ok(())
}

/// Creates a shard from its file and opens it as the leader of a new term.
async fn open(
    shard: ShardId,
    directory: &Path,
    file: &Path,
    progress: Progress,
) -> Result<Arc<Shard>> {
    let (config, file) = (ShardConfig::new(shard, directory), file.to_owned());
    let opening = tokio::task::spawn_blocking(move || {
        let mut reader = Reader::open(&file)?;
        let start = reader.start.copy();
        restore_shard(&config, &start, &mut |part| {
            let page = reader.next_page(part)?;
            progress.advance(
                page.iter().flatten().map(|(key, value)| (key.len() + value.len()) as u64).sum(),
            );
            Ok(page)
        })?;
        if !reader.is_at_end() {
            bail!("{} has parts that this release cannot read", file.display());
        }
        anyhow::Ok((Shard::open_follower(config)?.0, reader.start.sequences.clone()))
    });
    let (opened, sequences) = opening.await??;
    opened.lead(Term(opened.term().0 + 1)).await?;
    // Records the change of leader in the log.
    opened.settle().await?;
    for (spec, state) in sequences {
        match opened.sequence_set(&spec, SequenceState { turn: 0, ..state }).await {
            // An unfinished move has stopped the sequence, so its stored value is final.
            Ok(()) | Err(ShardError::StaleEpoch { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(opened)
}
