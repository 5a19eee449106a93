//! `cortexdb check`: verifies a data directory, and salvages it into a new one.

use std::{fs, io::Write, os::unix::fs::FileExt, path::Path};

use anyhow::{Context, Result, anyhow, bail, ensure};
use cortex_catalog::{Catalog, format};
use cortex_shard_api::{ShardId, client::ShardClient};
use cortex_shard_node::{Shard, ShardConfig, salvage};
use cortex_telemetry::say;

use crate::{
    config::CheckFlags,
    data_dir::{Restoring, StoppedDir, refuse_full},
};

/// A part of this size that the disk cannot read is copied as zeros.
const SECTOR_BYTES: u64 = 4 << 10;

/// Reports all damage. Fails if there is any, unless it is salvaged.
pub async fn run(flags: CheckFlags) -> Result<()> {
    let (from, shown) = (&flags.data_dir, flags.data_dir.display());
    let directory = StoppedDir::open(from)?;
    if let Some(to) = &flags.salvage {
        refuse_full(to, "salvage into a new directory")?;
        let existing = std::path::absolute(to)?.ancestors().find_map(|it| it.canonicalize().ok());
        ensure!(
            !existing.unwrap_or_default().starts_with(from.canonicalize()?),
            "could not salvage into \"{}\": it is inside \"{shown}\"",
            to.display()
        );
    }
    // Without a readable catalog, the findings have storage IDs instead of names.
    let catalog = read_catalog(from).await.unwrap_or_default();
    let report = |id: ShardId, findings: &[String]| {
        findings
            .iter()
            .for_each(|it| say(format_args!("shard {id}: {}", catalog.name_storages(it))));
    };
    let mut damaged = Vec::new();
    for (id, name) in &directory.shards {
        let checked = match from.join(name) {
            path if path.exists() => salvage::check(&ShardConfig::new(*id, path)),
            path => Ok(vec![format!("{} is missing", path.display())]),
        };
        let findings = checked.unwrap_or_else(|error| vec![error.to_string()]);
        report(*id, &findings);
        match findings.is_empty() {
            true => say(format_args!("shard {id}: intact")),
            false => damaged.push((*id, name)),
        }
    }
    let Some(to) = &flags.salvage else {
        if damaged.is_empty() {
            return Ok(());
        }
        bail!(
            "\"{shown}\" is damaged. If no replica or backup has the data, run this command with \
             --salvage and a new directory"
        );
    };
    let copy = Restoring::begin(to)?;
    copy_directory(from, to)?;
    for (id, name) in &damaged {
        let findings = salvage::salvage(&ShardConfig::new(*id, to.join(name)));
        report(*id, &findings.map_err(|error| anyhow!("could not salvage shard {id}: {error}"))?);
    }
    directory.finish_copy(copy)?;
    say(format_args!("salvaged into \"{}\"; \"{shown}\" is unchanged", to.display()));
    if !damaged.is_empty() {
        say("copy each table with lost entries into a new table, which rebuilds its indexes");
    }
    if !damaged.is_empty() && !directory.is_embedded() {
        say("a salvaged replica differs from the other replicas: remove those, and add them again");
    }
    Ok(())
}

/// Opens a copy of the meta shard, because a replay changes files.
async fn read_catalog(data_dir: &Path) -> Result<Catalog> {
    let copy = tempfile::tempdir()?;
    copy_directory(&data_dir.join("meta"), copy.path())?;
    let (shard, _) = Shard::open(ShardConfig::new(ShardId::META, copy.path()))?;
    format::load(&shard.meta_scan(&[format::PREFIX]).await?)?.context("no catalog")
}

/// Copies a directory durably. The files of LSM trees never change, so they are linked if possible.
fn copy_directory(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from).with_context(|| format!("could not read {}", from.display()))? {
        let name = entry?.file_name();
        let (source, target) = (from.join(&name), to.join(&name));
        if source.is_dir() && name != "lost+found" {
            copy_directory(&source, &target)?;
        } else if source.is_file()
            && !(from.ends_with("tables") && fs::hard_link(&source, &target).is_ok())
        {
            copy_file(&source, &target)
                .with_context(|| format!("could not copy {}", source.display()))?;
        }
    }
    Ok(fs::File::open(to)?.sync_all()?)
}

fn copy_file(from: &Path, to: &Path) -> Result<()> {
    if fs::copy(from, to).is_err() {
        let (source, mut target) = (fs::File::open(from)?, fs::File::create(to)?);
        let length = source.metadata()?.len();
        for at in (0..length).step_by(SECTOR_BYTES as usize) {
            let mut sector = vec![0; SECTOR_BYTES.min(length - at) as usize];
            if let Err(error) = source.read_exact_at(&mut sector, at) {
                say(format_args!("could not read {} at offset {at}: {error}", from.display()));
            }
            target.write_all(&sector)?;
        }
    }
    Ok(fs::File::open(to)?.sync_all()?)
}
