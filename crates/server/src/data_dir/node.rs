//! The data directory of a node, which may come from `cortexdb start`.
//!
//! The identity file names a cluster only after the creation or the adoption is complete. Until
//! then, a restart discards a creation and repeats an adoption.

use std::{fs, io::ErrorKind, path::Path};

use anyhow::{Context, Result, anyhow, bail};
use cortex_shard_api::{ShardId, cluster::Identity, damage::with_checksum};
use cortex_shard_node::Shard;

use super::{
    Format, NodeDir, NodeIdentity, Owner, claim, owner_of, shard_name, verify_text, write_durably,
    write_format, write_protected,
};

/// Identity of the meta replica. The file exists while the node has a complete one.
const META_IDENTITY_FILE: &str = "cortexdb.meta-identity";
/// Marker file that exists while the node creates the shards of a new cluster.
const CREATING_FILE: &str = "cortexdb.creating";
/// The last meta replica that the node has given up. A recovery may still need it.
const REMOVED_META: &str = "meta.removed";

impl NodeDir {
    /// Opens or creates the directory. Also returns the shards that `cortexdb start` had in it.
    pub(crate) fn open_node(path: &Path) -> Result<(NodeDir, Vec<ShardId>)> {
        let (format, is_new, lock) = claim(path, Owner::Node, 0)?;
        let directory = match format.owner {
            Owner::Embedded => NodeDir {
                path: path.to_owned(),
                is_new,
                identity: NodeIdentity::random(),
                _lock: lock,
            },
            _ => NodeDir::claimed(path, &format, is_new, lock)?,
        };
        directory.end_creation()?;
        Ok((directory, format.ids().into_iter().map(ShardId).collect()))
    }

    /// Opens the directory of a meta process, or that of a node with its meta replica's identity.
    pub(crate) fn open_meta(path: &Path) -> Result<NodeDir> {
        if owner_of(path) != Some(Owner::Node) {
            return NodeDir::open(path, Owner::Meta);
        }
        let mut directory = NodeDir::open(path, Owner::Node)?;
        directory.identity.node = meta_identity(path)?.context("the node has no meta replica")?;
        Ok(directory)
    }

    /// Takes the directory from `cortexdb start`, which cannot open it afterwards.
    pub(crate) fn adopt(&self, shards: &[ShardId]) -> Result<()> {
        for shard in shards.iter().chain([&ShardId::META]) {
            let path = self.path.join(shard_name(*shard));
            if !Shard::exists(&path) {
                bail!(
                    "{} is missing or empty. Put the directory back (is a volume not mounted?)",
                    path.display()
                );
            }
        }
        self.write_identity()?;
        write_protected(&self.path)?;
        write_format(&self.path, &Format::new(Owner::Node, shards.iter().map(|it| it.0).collect()))
    }

    pub(crate) fn begin_creation(&self) -> Result<()> {
        if let Some(shard) = stored_shards(&self.path)?.first() {
            let path = self.path.join(shard_name(*shard));
            bail!("could not create the cluster: {} already exists", path.display());
        }
        write_durably(&self.path.join(CREATING_FILE), "")
    }

    /// Removes the marker of a creation, and the empty shards of an interrupted creation.
    pub(crate) fn end_creation(&self) -> Result<()> {
        let marker = self.path.join(CREATING_FILE);
        if marker.exists() && self.identity.cluster.is_none() {
            remove(&self.path.join(META_IDENTITY_FILE))?;
            for shard in stored_shards(&self.path)? {
                remove(&self.path.join(shard_name(shard)))?;
            }
        }
        remove(&marker)
    }
}

/// Returns the shards that have a directory, in ascending order.
pub(super) fn stored_shards(path: &Path) -> Result<Vec<ShardId>> {
    let mut shards = Vec::new();
    for entry in fs::read_dir(path).with_context(|| format!("could not read {}", path.display()))? {
        shards.extend(match entry?.file_name().to_str() {
            Some("meta") => Some(ShardId::META),
            name => name.and_then(|it| it.strip_prefix("shard-")?.parse().ok()).map(ShardId),
        });
    }
    shards.sort();
    Ok(shards)
}

pub(crate) fn meta_identity(path: &Path) -> Result<Option<Identity>> {
    let path = path.join(META_IDENTITY_FILE);
    let read = || {
        let text = match fs::read_to_string(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            text => text?,
        };
        verify_text(&text)?;
        text.lines()
            .next()
            .unwrap_or_default()
            .parse::<Identity>()
            .map(Some)
            .map_err(|it| anyhow!(it))
    };
    read().with_context(|| format!("could not read {}", path.display()))
}

pub(crate) fn write_meta_identity(path: &Path, identity: Identity) -> Result<()> {
    let path = path.join(META_IDENTITY_FILE);
    write_durably(&path, &with_checksum(&format!("{identity}\n")))
        .with_context(|| format!("could not write {}", path.display()))
}

/// Sets the directory of the meta replica aside.
pub(crate) fn retire_meta(path: &Path) -> Result<()> {
    let (meta, removed) = (path.join(shard_name(ShardId::META)), path.join(REMOVED_META));
    if meta.exists() {
        remove(&removed)?;
        fs::rename(&meta, removed)
            .with_context(|| format!("could not rename {}", meta.display()))?;
    }
    remove(&path.join(META_IDENTITY_FILE))
}

fn remove(path: &Path) -> Result<()> {
    match if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) } {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.with_context(|| format!("could not remove {}", path.display())),
    }
}
