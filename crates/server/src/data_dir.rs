//! Creates and locks the data directory, and checks its format version.
//!
//! This module owns the top-level files: the lock file, the format file, marker files and the
//! identity of a cluster process. Shards version the contents of their own directories.

pub(crate) mod node;

use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io::{self, ErrorKind, Write},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, anyhow, bail};
use cortex_shard_api::{
    ShardId,
    cluster::Identity,
    damage::{matches_checksum, with_checksum},
};
use cortex_shard_node::Shard;
use serde::{Deserialize, Serialize};

use crate::config::SHARDS_DEFAULT;

/// The latest version of a directory. Version 2 may hold indexes without slots, and version 3
/// rows whose versions are in a manifest. Earlier releases would misread them.
const FORMAT_VERSION: u32 = 3;
const FORMAT_VERSION_MIN: u32 = 1;
const FORMAT_FILE: &str = "cortexdb.format";
const LOCK_FILE: &str = "cortexdb.lock";
const IDENTITY_FILE: &str = "cortexdb.identity";
/// Marker file that exists while a backup is being restored into the directory.
const RESTORING_FILE: &str = "cortexdb.restoring";
/// Marker file of a meta or shard process whose port has never been open to the network without
/// certificates. Earlier releases did not write it, so their directories keep starting.
const PROTECTED_FILE: &str = "cortexdb.protected";

/// A data directory that this process has locked until the value is dropped.
#[derive(Debug)]
pub struct DataDir {
    pub path: PathBuf,
    /// Number of data shards.
    pub shards: u32,
    /// IDs of the data shards, ascending.
    pub shard_ids: Vec<u32>,
    /// True if the directory was empty.
    pub is_new: bool,
    _lock: File,
}

/// The process type that a data directory belongs to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Owner {
    /// `cortexdb start`: meta shard and data shards.
    #[default]
    Embedded,
    /// `cortexdb meta`
    Meta,
    /// `cortexdb shard`
    Shard,
    /// `cortexdb node`
    Node,
}

impl Owner {
    /// A cluster keeps earlier releases out by its protocol version. Its directories stay at the
    /// first version, so that a process can be rolled back until the upgrade is complete.
    fn format_version(self) -> u32 {
        match self {
            Owner::Embedded | Owner::Node => FORMAT_VERSION,
            Owner::Meta | Owner::Shard => FORMAT_VERSION_MIN,
        }
    }

    fn command(self) -> &'static str {
        match self {
            Owner::Embedded => "cortexdb start",
            Owner::Meta => "cortexdb meta",
            Owner::Shard => "cortexdb shard",
            Owner::Node => "cortexdb node",
        }
    }
}

/// The format file.
#[derive(Debug, Serialize, Deserialize)]
struct Format {
    version: u32,
    #[serde(default)]
    owner: Owner,
    /// Data shards of an embedded database, also after a node has adopted it.
    shards: u32,
    /// Their IDs, unless these count from 1. The shard IDs of a restored cluster can have gaps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    shard_ids: Option<Vec<u32>>,
}

impl Format {
    fn new(owner: Owner, ids: Vec<u32>) -> Format {
        let shards = ids.len() as u32;
        let shard_ids = ids.iter().copied().ne(1..=shards).then_some(ids);
        Format { version: owner.format_version(), owner, shards, shard_ids }
    }

    fn ids(&self) -> Vec<u32> {
        self.shard_ids.clone().unwrap_or_else(|| (1..=self.shards).collect())
    }
}

/// The data directory of one process of a cluster.
#[derive(Debug)]
pub struct NodeDir {
    pub path: PathBuf,
    pub is_new: bool,
    pub identity: NodeIdentity,
    _lock: File,
}

/// Identity of a process. It lasts as long as the data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeIdentity {
    /// Random ID, generated when the directory was created.
    pub node: Identity,
    /// The cluster that it belongs to, once it has joined one.
    pub cluster: Option<Identity>,
    /// The ID that the cluster assigned. It is also the ID of the process's own shard, if any.
    pub shard: Option<u32>,
    /// Whether the process has created a shard, once decided. Otherwise it hosts only replicas.
    pub has_own: Option<bool>,
}

impl NodeIdentity {
    fn random() -> NodeIdentity {
        NodeIdentity { node: Identity(rand::random()), cluster: None, shard: None, has_own: None }
    }
}

/// The identity file.
#[derive(Debug, Serialize, Deserialize)]
struct StoredIdentity {
    node: String,
    cluster: Option<String>,
    shard: Option<u32>,
    /// A missing value means true.
    has_own: Option<bool>,
}

impl NodeDir {
    /// Opens or creates the data directory of a meta or shard process.
    pub fn open(path: &Path, owner: Owner) -> Result<NodeDir> {
        let (format, is_new, lock) = claim(path, owner, 0)?;
        NodeDir::claimed(path, &format, is_new, lock)
    }

    fn claimed(path: &Path, format: &Format, is_new: bool, lock: File) -> Result<NodeDir> {
        let identity_path = path.join(IDENTITY_FILE);
        let identity = match fs::read_to_string(&identity_path) {
            Ok(text) => read_identity(&text)
                .with_context(|| format!("could not read {}", identity_path.display()))?,
            // Nothing else has been written yet: the format file follows the identity file.
            Err(error) if error.kind() == ErrorKind::NotFound && is_new => NodeIdentity::random(),
            Err(error) => {
                let context = format!("could not read {}", identity_path.display());
                return Err(error).context(context);
            }
        };
        let dir = NodeDir { path: path.to_owned(), is_new, identity, _lock: lock };
        if is_new {
            dir.write_identity()?;
            write_protected(path)?;
            write_format(path, format)?;
        }
        Ok(dir)
    }

    /// Returns the directory of a shard.
    pub fn shard_directory(&self, name: &str) -> Result<PathBuf> {
        self.check_shard(name)?;
        Ok(self.path.join(name))
    }

    /// Fails if the shard's directory was lost. The identity names a cluster only after the shard
    /// was created, so the directory must exist then.
    pub fn check_shard(&self, name: &str) -> Result<()> {
        let path = self.path.join(name);
        if self.identity.cluster.is_some() && !Shard::exists(&path) {
            bail!(
                "{} is missing or empty, but it held a shard. Put the directory back (is a volume \
                 not mounted?). If another meta process leads, run cortex.remove_replica(0, node) \
                 for this one and start it with --join on an empty directory. Otherwise restore a \
                 backup",
                path.display()
            );
        }
        Ok(())
    }

    /// Stores the IDs that the cluster assigned. Call it after creating the own shard, if any.
    pub fn joined(&mut self, cluster: Identity, shard: Option<u32>, has_own: bool) -> Result<()> {
        let (node, cluster, has_own) = (self.identity.node, Some(cluster), Some(has_own));
        let identity = NodeIdentity { node, cluster, shard, has_own };
        if identity != self.identity {
            self.identity = identity;
            self.write_identity()?;
        }
        Ok(())
    }

    /// Records that the process serves on a non-loopback address without certificates.
    pub(crate) fn record_open_port(&self) -> Result<()> {
        let path = self.path.join(PROTECTED_FILE);
        match fs::remove_file(&path).and_then(|()| File::open(&self.path)?.sync_all()) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.with_context(|| format!("could not remove {}", path.display())),
        }
    }

    fn write_identity(&self) -> Result<()> {
        write_identity(&self.path, &self.identity)
    }
}

/// Returns true if the directory's process may have served on a non-loopback address without
/// certificates.
pub(crate) fn may_have_run_open(path: &Path) -> Result<bool> {
    let exists = |name| {
        path.join(name).try_exists().with_context(|| format!("could not read {}", path.display()))
    };
    Ok(exists(FORMAT_FILE)? && !exists(PROTECTED_FILE)? && owner_of(path) != Some(Owner::Embedded))
}

/// Returns `None` if the format file is unreadable, which `claim` reports.
fn owner_of(path: &Path) -> Option<Owner> {
    Some(read_format(&fs::read_to_string(path.join(FORMAT_FILE)).ok()?, path).ok()?.owner)
}

/// Returns the name of a shard's directory under `cortexdb start` and `cortexdb node`.
pub(crate) fn shard_name(shard: ShardId) -> String {
    match shard {
        ShardId::META => "meta".to_owned(),
        shard => format!("shard-{shard}"),
    }
}

/// Must precede the format file, or a crash would leave what looks like an earlier release's
/// directory.
fn write_protected(path: &Path) -> Result<()> {
    let path = path.join(PROTECTED_FILE);
    write_durably(&path, "").with_context(|| format!("could not write {}", path.display()))
}

fn write_identity(path: &Path, identity: &NodeIdentity) -> Result<()> {
    let stored = StoredIdentity {
        node: identity.node.to_string(),
        cluster: identity.cluster.map(|it| it.to_string()),
        shard: identity.shard,
        has_own: identity.has_own,
    };
    let path = path.join(IDENTITY_FILE);
    write_durably(&path, &with_checksum(&toml::to_string(&stored)?))
        .with_context(|| format!("could not write {}", path.display()))
}

fn write_format(path: &Path, format: &Format) -> Result<()> {
    let path = path.join(FORMAT_FILE);
    write_durably(&path, &with_checksum(&toml::to_string(format)?))
        .with_context(|| format!("could not write {}", path.display()))
}

/// A data directory into which a backup is being restored. It cannot be opened until complete.
pub(crate) struct Restoring {
    path: PathBuf,
}

impl Restoring {
    /// Creates the directory, or uses an empty one.
    pub fn begin(path: &Path) -> Result<Restoring> {
        make_durably(path).with_context(|| format!("could not create {}", path.display()))?;
        let file = path.join(RESTORING_FILE);
        write_durably(&file, "").with_context(|| format!("could not write {}", file.display()))?;
        Ok(Restoring { path: path.to_owned() })
    }

    /// Completes the restore as a data directory of `cortexdb start`.
    pub fn finish(self, shards: Vec<u32>) -> Result<()> {
        self.end(Owner::Embedded, shards)
    }

    /// Completes the restore as the data directory of one cluster process.
    pub fn finish_process(self, owner: Owner, identity: &NodeIdentity) -> Result<()> {
        write_identity(&self.path, identity)?;
        write_protected(&self.path)?;
        self.end(owner, Vec::new())
    }

    fn end(self, owner: Owner, shards: Vec<u32>) -> Result<()> {
        write_format(&self.path, &Format::new(owner, shards))?;
        fs::remove_file(self.path.join(RESTORING_FILE))?;
        File::open(&self.path)?.sync_all()?;
        Ok(())
    }
}

/// Fails if the directory is not empty.
pub(crate) fn refuse_full(path: &Path, hint: &str) -> Result<()> {
    let entries = match fs::read_dir(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries.with_context(|| format!("could not read {}", path.display()))?,
    };
    for entry in entries {
        let name = entry?.file_name();
        if name != "lost+found" {
            bail!("{} is not empty (it holds {}): {hint}", path.display(), name.display());
        }
    }
    Ok(())
}

/// Fails if a text file of the data directory is damaged.
pub(crate) fn verify_text(text: &str) -> Result<()> {
    if !matches_checksum(text) {
        bail!("the file does not match its checksum: correct its values and delete its last line");
    }
    Ok(())
}

fn read_identity(text: &str) -> Result<NodeIdentity> {
    verify_text(text)?;
    let stored: StoredIdentity =
        toml::from_str(text).map_err(|error| anyhow!("{}", error.message()))?;
    let parse = |text: &str| text.parse::<Identity>().map_err(|error| anyhow!(error));
    Ok(NodeIdentity {
        node: parse(&stored.node)?,
        cluster: stored.cluster.as_deref().map(parse).transpose()?,
        shard: stored.shard,
        has_own: stored.has_own.or(stored.shard.map(|_| true)),
    })
}

impl DataDir {
    /// Opens or creates the data directory of an embedded database. `shards` is the requested
    /// number of shards, if any.
    pub fn open(path: &Path, shards: Option<u32>) -> Result<DataDir> {
        let (format, is_new, lock) =
            claim(path, Owner::Embedded, shards.unwrap_or(SHARDS_DEFAULT))?;
        if let Some(asked) = shards.filter(|asked| *asked != format.shards) {
            bail!(
                "data directory {} has {} shards, not {asked}: omit --shards, or use \
                 another --data-dir",
                path.display(),
                format.shards
            );
        }
        let shard_ids = format.ids();
        if is_new || format.version < FORMAT_VERSION {
            write_format(path, &Format { version: FORMAT_VERSION, ..format })?;
        }
        Ok(DataDir { path: path.to_owned(), shards: format.shards, shard_ids, is_new, _lock: lock })
    }
}

/// The data directory of any stopped process, locked until the value is dropped.
pub(crate) struct StoppedDir {
    /// The shards with their relative paths.
    pub shards: Vec<(ShardId, PathBuf)>,
    format: Format,
    _lock: File,
}

impl StoppedDir {
    pub fn open(path: &Path) -> Result<StoppedDir> {
        let failed = |name| format!("could not read {}", path.join(name).display());
        let read = |name| fs::read_to_string(path.join(name)).with_context(|| failed(name));
        let (format, lock) = (read_format(&read(FORMAT_FILE)?, path)?, lock(path)?);
        if format.owner == Owner::Node {
            let shards =
                node::stored_shards(path)?.into_iter().map(|id| (id, shard_name(id).into()));
            return Ok(StoppedDir { shards: shards.collect(), format, _lock: lock });
        }
        let mut shards =
            Vec::from_iter((format.owner != Owner::Shard).then(|| (ShardId::META, "meta".into())));
        shards
            .extend(format.ids().into_iter().map(|id| (ShardId(id), format!("shard-{id}").into())));
        if format.owner != Owner::Embedded {
            let identity =
                read_identity(&read(IDENTITY_FILE)?).with_context(|| failed(IDENTITY_FILE))?;
            let own = identity.shard.filter(|_| path.join("shard").exists());
            shards.extend(own.map(|id| (ShardId(id), "shard".into())));
        }
        if path.join("replicas").exists() {
            for entry in fs::read_dir(path.join("replicas")).with_context(|| failed("replicas"))? {
                let name = entry?.file_name();
                let id = name.to_str().and_then(|it| it.parse().ok());
                shards.extend(id.map(|id| (ShardId(id), Path::new("replicas").join(name))));
            }
        }
        Ok(StoppedDir { shards, format, _lock: lock })
    }

    pub fn is_embedded(&self) -> bool {
        self.format.owner == Owner::Embedded
    }

    /// Completes a copy of this directory.
    pub fn finish_copy(&self, copy: Restoring) -> Result<()> {
        copy.end(self.format.owner, self.format.ids())
    }
}

/// Locks a directory, creating it if needed, and reads its format. For a new directory, returns a
/// format built from the arguments, which is not written yet.
fn claim(path: &Path, owner: Owner, shards: u32) -> Result<(Format, bool, File)> {
    let shown = path.display();
    make_durably(path).with_context(|| format!("could not create data directory {shown}"))?;
    if path.join(RESTORING_FILE).exists() {
        bail!(
            "{shown} holds an incomplete restore: `cortexdb restore` is still running or was \
             interrupted. Empty the directory and restore again"
        );
    }
    let lock = lock(path)?;
    let format_path = path.join(FORMAT_FILE);
    let (format, is_new) = match fs::read_to_string(&format_path) {
        Ok(text) => (read_format(&text, path)?, false),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            refuse_foreign(path)?;
            (Format::new(owner, (1..=shards).collect()), true)
        }
        Err(error) => {
            let context = format!("could not read {}", format_path.display());
            return Err(error).context(context);
        }
    };
    if format.owner != owner && (format.owner, owner) != (Owner::Embedded, Owner::Node) {
        bail!(
            "data directory {shown} was created by `{}`: use another --data-dir for `{}`",
            format.owner.command(),
            owner.command()
        );
    }
    Ok((format, is_new, lock))
}

/// Creates the directory if needed and syncs its parent, which makes the name durable. The parent
/// of an existing directory may never have been synced.
pub(crate) fn make_durably(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let n_missing = path.ancestors().take_while(|it| !it.exists()).count();
    // Only the owner may read it, as in PostgreSQL.
    DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
    for parent in path.ancestors().skip(1).take(n_missing.max(1)) {
        match File::open(parent).and_then(|parent| parent.sync_all()) {
            // A directory can be searchable without being readable.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
            synced => synced?,
        }
    }
    Ok(())
}

/// Locks the directory. The lock is released when the process exits, even after a crash.
fn lock(path: &Path) -> Result<File> {
    let lock_path = path.join(LOCK_FILE);
    let mut file = OpenOptions::new()
        .create(true)
        .truncate(false)
        .read(true)
        .write(true)
        .open(&lock_path)
        .with_context(|| format!("could not open {}", lock_path.display()))?;
    match file.try_lock() {
        Ok(()) => {}
        Err(fs::TryLockError::WouldBlock) => {
            let owner = fs::read_to_string(&lock_path).unwrap_or_default();
            let owner = owner.trim();
            let owner =
                if owner.is_empty() { String::new() } else { format!(" (process {owner})") };
            bail!("data directory {} is in use by another cortexdb{owner}", path.display());
        }
        Err(fs::TryLockError::Error(error)) => {
            return Err(error).with_context(|| format!("could not lock {}", lock_path.display()));
        }
    }
    // The contents only inform a process that finds the file locked. The OS holds the lock.
    file.set_len(0)?;
    writeln!(file, "{}", std::process::id())?;
    Ok(file)
}

fn read_format(text: &str, path: &Path) -> Result<Format> {
    let format: Format = toml::from_str(text).map_err(|error| {
        let shown = path.join(FORMAT_FILE);
        anyhow!("{} is not a format file of CortexDB: {}", shown.display(), error.message())
    })?;
    if !(FORMAT_VERSION_MIN..=FORMAT_VERSION).contains(&format.version) {
        bail!(
            "data directory {} has format version {}, but this release reads versions up to \
             {FORMAT_VERSION}: use the release that created it",
            path.display(),
            format.version
        );
    }
    verify_text(text)
        .with_context(|| format!("could not read {}", path.join(FORMAT_FILE).display()))?;
    Ok(format)
}

/// Rejects a directory with unrelated files, which usually means a mistyped path.
fn refuse_foreign(path: &Path) -> Result<()> {
    let entries =
        fs::read_dir(path).with_context(|| format!("could not read {}", path.display()))?;
    for entry in entries {
        let name = entry?.file_name();
        let is_ours = name.to_str().is_some_and(|name| name.starts_with("cortexdb."));
        if !is_ours && name != "lost+found" {
            bail!(
                "{} is not empty and not a data directory of CortexDB (it holds {})",
                path.display(),
                name.display()
            );
        }
    }
    Ok(())
}

/// Writes a file durably. The format file must be durable before the first shard writes, or the
/// directory would not be recognized.
pub(crate) fn write_durably(path: &Path, text: &str) -> Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".new");
    let mut file = File::create(&temporary)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(&temporary, path)?;
    if let Some(parent) = path.parent() {
        File::open(parent)?.sync_all()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fresh(name: &str) -> PathBuf {
        let path = std::env::temp_dir().join(format!("cortex-{name}-{}", std::process::id()));
        let _ = fs::remove_dir_all(&path);
        path
    }

    #[test]
    fn a_directory_belongs_to_one_process() {
        let path = fresh("lock");
        let first = DataDir::open(&path, None).expect("a new directory");
        assert!((first.is_new, first.shards) == (true, SHARDS_DEFAULT));
        let error = DataDir::open(&path, None).expect_err("in use");
        assert!(error.to_string().contains("in use by another cortexdb"), "{error}");
        drop(first);
        let again = DataDir::open(&path, None).expect("free again");
        assert!(!again.is_new);
        drop(again);
        let error = DataDir::open(&path, Some(7)).expect_err("other number of shards");
        assert!(error.to_string().contains("has 4 shards, not 7"), "{error}");
        fs::remove_dir_all(&path).expect("clean up");
    }

    #[test]
    fn other_formats_and_other_things_are_refused() {
        let path = fresh("format");
        fs::create_dir_all(&path).expect("directory");
        fs::write(path.join(FORMAT_FILE), "version = 99\nshards = 4\n").expect("write");
        let error = DataDir::open(&path, None).expect_err("from the future");
        assert!(error.to_string().contains("has format version 99"), "{error}");
        fs::remove_file(path.join(FORMAT_FILE)).expect("remove");
        fs::write(path.join("thesis.tex"), "x").expect("write");
        let error = DataDir::open(&path, None).expect_err("not ours");
        assert!(error.to_string().contains("thesis.tex"), "{error}");
        fs::remove_dir_all(&path).expect("clean up");
    }

    #[test]
    fn opening_an_embedded_directory_locks_out_earlier_releases() {
        let path = fresh("upgrade");
        fs::create_dir_all(&path).expect("directory");
        fs::write(path.join(FORMAT_FILE), "version = 1\nshards = 3\n").expect("write");
        let opened = DataDir::open(&path, None).expect("an earlier version");
        assert_eq!((opened.is_new, opened.shards), (false, 3));
        let text = fs::read_to_string(path.join(FORMAT_FILE)).expect("read");
        let format = read_format(&text, &path).expect("a format");
        assert_eq!((format.version, format.shards), (3, 3));
        fs::remove_dir_all(&path).expect("clean up");
    }

    #[test]
    fn a_node_keeps_its_identity_and_its_role() {
        let path = fresh("node");
        let mut first = NodeDir::open(&path, Owner::Shard).expect("a new directory");
        assert!(first.is_new && first.identity.cluster.is_none());
        let cluster = Identity([7; 16]);
        first.joined(cluster, Some(3), true).expect("writes");
        let identity = first.identity.clone();
        drop(first);
        let error = DataDir::open(&path, None).expect_err("not an embedded database");
        assert!(error.to_string().contains("was created by `cortexdb shard`"), "{error}");
        let error = NodeDir::open(&path, Owner::Meta).expect_err("not a meta directory");
        assert!(error.to_string().contains("another --data-dir"), "{error}");
        let again = NodeDir::open(&path, Owner::Shard).expect("the same");
        assert_eq!((again.is_new, &again.identity), (false, &identity));
        assert_eq!(identity.shard, Some(3));
        let error = again.shard_directory("shard").expect_err("it was made once");
        assert!(error.to_string().contains("not mounted"), "{error}");
        let _ = fs::remove_dir_all(&path);
    }
}
