//! `cortexdb restore`: creates a new cluster from a backup.
//!
//! The new cluster has its own identities, so it and the processes and replicas of the original
//! cluster reject each other. Each shard continues its log in a later term, unrelated to anything
//! that the original shard has written since.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::Path,
    time::Instant,
};

use anyhow::{Context, Result, bail, ensure};
use cortex_catalog::{Catalog, format};
use cortex_cluster::{
    moves::copies::held_by,
    renewed::{Renewed, is_ahead_of_catalog, registered_shards, renew},
};
use cortex_import::progress::{Progress, Unit};
use cortex_shard_api::{ShardId, client::ShardClient, cluster::Identity};
use cortex_shard_node::release_shard;
use cortex_telemetry::say;

use super::{
    divided::Records,
    manifest::MANIFEST_FILE,
    plan::{Goal, Plan},
    shard::{self, Restored},
    store::Store,
};
use crate::{
    config::{RestoreConfig, SHARDS_MAX, s3_location},
    data_dir::{NodeIdentity, Owner, Restoring, make_durably, refuse_full, shard_name},
};

/// Creates the data directories and prints the commands that start them.
pub async fn run(config: RestoreConfig) -> Result<()> {
    run_to(config, None).await
}

/// Like `run`, up to a time or a restore point.
#[doc(hidden)]
pub async fn run_to(config: RestoreConfig, moment: Option<String>) -> Result<()> {
    let (since, folder) = (Instant::now(), &config.folder);
    let store = if s3_location(folder).is_some() && folder.join(MANIFEST_FILE).is_file() {
        tracing::warn!("restoring the local directory that an earlier release wrote for this URL");
        Store::local(folder)?
    } else {
        Store::open(folder)?
    };
    let Some(goal) = Goal::find(&store, moment.as_deref()).await? else {
        return run_plan(&config, &Plan::of_full(store).await?, since).await;
    };
    let mut bases = goal.bases.iter().rev().peekable();
    while let Some(base) = bases.next() {
        let restored = async { run_plan(&config, &goal.plan(&store, base).await?, since).await };
        match restored.await {
            // Every error of an object names its path.
            Err(error) if bases.peek().is_some() && format!("{error:#}").contains(&base.folder) => {
                tracing::warn!("{error:#}; starting again from an older full backup");
            }
            result => return result,
        }
    }
    bail!("{store} holds no full backup")
}

async fn run_plan(config: &RestoreConfig, plan: &Plan, since: Instant) -> Result<()> {
    let (folder, target) = (&config.folder, &config.data_dir);
    let (existed, _lock) = (target.exists(), lock(target)?);
    refuse_full(target, "restore into a new directory")?;
    let progress = Progress::new("restore", Unit::Bytes, Some(plan.n_bytes()));
    let (directories, records) = Default::default();
    let mut restore = Restore { config, plan, progress, directories, records };
    let restored = restore.all_shards().await;
    restore.progress.finish();
    let shards = restored.inspect_err(|_| {
        if let Err(error) = discard(target, existed) {
            tracing::warn!(%error, "could not delete the incomplete restore in {}", target.display());
        }
    })?;

    let divided = restore.records.divided();
    if !divided.is_empty() {
        say(
            "this moment divides transactions; cortex.partial_commits will list the rows that stay:",
        );
        divided.iter().for_each(|it| say(format_args!("  {it}")));
    }
    let (seconds, shown) = (since.elapsed().as_secs_f64(), target.display());
    say(format_args!("restored {} as of {} in {seconds:.1} s:\n", folder.display(), plan.time()));
    if !config.as_cluster {
        say(format_args!("  cortexdb start --data-dir {shown}\n"));
        return Ok(());
    }
    say(format_args!("  cortexdb meta --data-dir {shown}/meta"));
    for name in shards.into_iter().map(shard_name) {
        say(format_args!("  cortexdb shard --data-dir {shown}/{name} --join META"));
    }
    say("  cortexdb gateway --join META\n");
    Ok(())
}

/// Creates the target, and excludes other restores while the file is open.
fn lock(target: &Path) -> Result<fs::File> {
    let shown = target.display();
    make_durably(target).with_context(|| format!("could not create {shown}"))?;
    let directory = fs::File::open(target).with_context(|| format!("could not open {shown}"))?;
    match directory.try_lock() {
        Ok(()) => {}
        Err(fs::TryLockError::WouldBlock) => bail!("another restore is writing to {shown}"),
        // NFS cannot lock a directory.
        Err(error) => tracing::warn!(%error, "could not lock {shown}"),
    }
    Ok(directory)
}

/// Returns the target to its state before the restore. The file that marks it as incomplete is
/// deleted last.
fn discard(target: &Path, existed: bool) -> io::Result<()> {
    let mut paths =
        fs::read_dir(target)?.map(|it| Ok(it?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.retain(|it| !it.ends_with("lost+found"));
    let (directories, files): (Vec<_>, Vec<_>) = paths.iter().partition(|it| it.is_dir());
    directories.into_iter().try_for_each(fs::remove_dir_all)?;
    files.into_iter().try_for_each(fs::remove_file)?;
    if existed { Ok(()) } else { fs::remove_dir(target) }
}

struct Restore<'a> {
    config: &'a RestoreConfig,
    plan: &'a Plan,
    progress: Progress,
    /// The unfinished data directories of processes.
    directories: Vec<(ShardId, Restoring)>,
    records: Records,
}

impl Restore<'_> {
    /// Returns the IDs of the data shards.
    async fn all_shards(&mut self) -> Result<Vec<ShardId>> {
        let RestoreConfig { data_dir, as_cluster, .. } = self.config;
        let whole = (!as_cluster).then(|| Restoring::begin(data_dir)).transpose()?;
        // The meta shard names the data shards of that moment, and then records their identities.
        let meta = self.shard(ShardId::META).await?;
        let renewed = self.data_shards(&meta).await;
        let closed = release_shard(meta.shard).await;
        let (Renewed { cluster, shards }, ()) = (renewed?, closed?);
        if let Some(whole) = whole {
            whole.finish(shards.keys().map(|id| id.0).collect())?;
        }
        for (shard, directory) in self.directories.drain(..).rev() {
            let (owner, node, shard) = match shards.get(&shard) {
                Some((node, _)) => (Owner::Shard, *node, Some(shard.0)),
                None => (Owner::Meta, Identity(rand::random()), None),
            };
            let identity =
                NodeIdentity { node, cluster: Some(cluster), shard, has_own: Some(true) };
            directory.finish_process(owner, &identity)?;
        }
        Ok(shards.into_keys().collect())
    }

    async fn data_shards(&mut self, meta: &Restored) -> Result<Renewed> {
        let mut ids = BTreeSet::from_iter(self.plan.manifest.shards.iter().map(|it| it.shard));
        ensure!(ids.remove(&ShardId::META) && !meta.ends_early, "the backup has no catalog");
        if self.plan.replay.is_some() {
            for (id, is_removed) in registered_shards(&*meta.shard).await? {
                if is_removed {
                    ids.remove(&id)
                } else {
                    ids.insert(id)
                };
            }
        }
        ensure!(!ids.is_empty(), "the backup has no shards");
        ensure!(
            self.config.as_cluster || ids.len() <= SHARDS_MAX as usize,
            "the backup has {} shards, which do not fit into one process: restore it with --cluster",
            ids.len()
        );
        let mut renewed = Renewed { cluster: Identity(rand::random()), shards: BTreeMap::new() };
        for id in ids {
            let Restored { shard, ends_early } = self.shard(id).await?;
            ensure!(
                self.plan.replay.is_none() || !is_ahead_of_catalog(&*shard, &*meta.shard).await?,
                "a failover of the meta shard has lost the catalog of this moment: restore an \
                 earlier or a later moment"
            );
            if ends_early {
                let catalog = format::load(&meta.shard.meta_scan(&[format::PREFIX]).await?)?;
                refuse_used(&catalog.unwrap_or_default(), id)?;
            } else {
                self.records.add(&*shard).await?;
            }
            renewed.shards.insert(id, (Identity(rand::random()), shard.term()));
            release_shard(shard).await?;
        }
        renew(meta.shard.clone(), &renewed).await.context("could not restore the catalog")?;
        Ok(renewed)
    }

    async fn shard(&mut self, id: ShardId) -> Result<Restored> {
        let mut directory = self.config.data_dir.join(shard_name(id));
        if self.config.as_cluster {
            self.directories.push((id, Restoring::begin(&directory)?));
            directory.push(if id == ShardId::META { "meta" } else { "shard" });
        }
        let restored = shard::restore(self.plan, id, &directory, &self.progress).await;
        restored.with_context(|| format!("could not restore shard {id}"))
    }
}

/// Fails if the catalog needs a shard whose log ends early.
fn refuse_used(catalog: &Catalog, shard: ShardId) -> Result<()> {
    let is_retained = catalog.dropped.values().any(|it| it.sources.contains(&shard));
    match held_by(catalog, shard).or(is_retained.then(|| "a dropped table".to_owned())) {
        Some(what) => bail!(
            "the backup lacks the last changes of shard {shard}, which held {what} and was later \
             removed by force: restore an earlier moment"
        ),
        None => Ok(()),
    }
}
