//! The manifest, which lists the files of a tree, in lsm-tree's format (docs/format/entries.md).

use std::{
    fs,
    io::{self, Cursor, Write},
    path::{Path, PathBuf},
};

use bytes::{Buf, BufMut};
use cortex_shard_api::LogIndex;
use hashbrown::{HashMap, HashSet};
use lsm_tree::{Checksum, TableId};
use xxhash_rust::xxh3::xxh3_128;

use super::runs::Run;
use crate::storage::{StorageError, archive::verify_contents};

/// The file that names the manifest, and its next version.
const CURRENT: &str = "current";
const NEXT: &str = "current.new";

/// Names the checksum algorithm.
const XXH3: u8 = 0;

/// The levels of the format that hold one run each. Level 0 has all newer runs.
const SORTED_LEVELS: usize = 6;

/// The files that a manifest lists, the oldest first.
pub(super) type Listed = Vec<(TableId, Checksum)>;

pub(super) struct Manifest {
    directory: PathBuf,
    /// The newest version that `current` may name.
    version: u64,
    /// The oldest version that it may name after a crash.
    pub durable: u64,
    /// `File::commit` of the files that were listed at the open.
    pub commits: HashMap<TableId, LogIndex>,
    /// Files that only a failed commit lists. A restart may find them, so they stay until the next
    /// commit.
    unconfirmed: Run,
}

impl Manifest {
    pub(super) fn open(directory: &Path) -> Result<(Manifest, Listed), StorageError> {
        let read = |path: &Path| {
            fs::read(path).map_err(|error| StorageError::reading(path.display(), error.into()))
        };
        let malformed =
            |path: &Path| StorageError::Corrupt(format!("{} is malformed", path.display()));
        let pointer = directory.join(CURRENT);
        let current = read(&pointer)?;
        let Some((version, [checksum @ .., XXH3])) = current.split_first_chunk::<8>() else {
            return Err(malformed(&pointer));
        };
        let version = u64::from_le_bytes(*version);
        let mut manifest = Manifest {
            directory: directory.to_owned(),
            version,
            durable: version,
            commits: HashMap::new(),
            unconfirmed: Run::new(),
        };
        let path = manifest.path_of(manifest.version);
        let bytes = read(&path)?;
        if xxh3_128(&bytes).to_le_bytes() != *checksum {
            let (path, pointer) = (path.display(), pointer.display());
            return Err(StorageError::Corrupt(format!(
                "manifest {path} does not match the checksum in {pointer}"
            )));
        }
        manifest.commits = decode_commits(&bytes).ok_or_else(|| malformed(&path))?;
        Ok((manifest, decode(&bytes).ok_or_else(|| malformed(&path))?))
    }

    /// Reads a damaged manifest. Returns the list of files if it can be proven: it is one bit
    /// away from its checksum, or it names exactly the `stored` files.
    pub(super) fn salvage(
        directory: &Path,
        stored: &[TableId],
    ) -> io::Result<(Manifest, Option<Listed>)> {
        let current = fs::read(directory.join(CURRENT)).unwrap_or_default();
        let checksum = current.get(8..).and_then(|mut it| it.try_get_u128_le().ok());
        let mut manifest = Manifest {
            directory: directory.to_owned(),
            version: 0,
            durable: 0,
            commits: HashMap::new(),
            unconfirmed: Run::new(),
        };
        let (mut exact, mut complete) = (None, None);
        for entry in fs::read_dir(directory)? {
            let name = entry?.file_name();
            let version = name.to_str().and_then(|it| it.strip_prefix('v')?.parse().ok());
            let Some(version) = version else { continue };
            manifest.version = manifest.version.max(version);
            let bytes = fs::read(manifest.path_of(version)).unwrap_or_default();
            complete = complete.or(decode(&bytes).filter(|listed| {
                let ids: HashSet<_> = listed.iter().map(|it| it.0).collect();
                ids == stored.iter().copied().collect()
            }));
            exact = exact.or_else(|| decode(&correct_one_bit(bytes, checksum?)?));
        }
        manifest.durable = manifest.version;
        Ok((manifest, exact.or(complete)))
    }

    fn path_of(&self, version: u64) -> PathBuf {
        self.directory.join(format!("v{version}"))
    }

    /// Removes the manifests that a crash or an earlier release has left.
    pub(super) fn remove_others(&self) -> io::Result<()> {
        // The last process may have ended before its change of `current` was durable.
        self.sync_directory()?;
        for entry in fs::read_dir(&self.directory)? {
            let name = entry?.file_name();
            let version = name.to_str().and_then(|it| it.strip_prefix('v')?.parse().ok());
            if let Some(version) = version.filter(|it| *it != self.version) {
                fs::remove_file(self.path_of(version))?;
            }
        }
        Ok(())
    }

    /// True if a restart may find other files than those of the last successful `write`.
    pub(super) fn is_uncertain(&self) -> bool {
        self.durable < self.version
    }

    /// Replaces the list of files durably.
    pub(super) fn write(&mut self, runs: &[Run]) -> Result<(), StorageError> {
        let failed = |error| StorageError::io("could not write a manifest", &error);
        self.prepare(runs).map_err(failed)?;
        let added = runs.iter().flatten().filter(|file| !file.is_listed());
        self.unconfirmed.extend(added.cloned());
        self.unconfirmed.iter().for_each(|file| file.set_listed(true));
        self.commit().map_err(failed)?;
        let ids: HashSet<_> = runs.iter().flatten().map(|file| file.id()).collect();
        self.unconfirmed.drain(..).for_each(|file| file.set_listed(ids.contains(&file.id())));
        Ok(())
    }

    /// Writes the next version. It has no effect until `commit`.
    fn prepare(&self, runs: &[Run]) -> io::Result<()> {
        let (version, bytes) = (self.version + 1, encode(runs)?);
        let pointer =
            [&version.to_le_bytes()[..], &xxh3_128(&bytes).to_le_bytes(), &[XXH3]].concat();
        for (path, bytes) in [(self.path_of(version), bytes), (self.directory.join(NEXT), pointer)]
        {
            let mut file = fs::File::create(path)?;
            file.write_all(&bytes)?;
            file.sync_all()?;
        }
        self.sync_directory()
    }

    /// Switches to the prepared version. After an error, a restart may find either version.
    fn commit(&mut self) -> io::Result<()> {
        self.version += 1;
        fs::rename(self.directory.join(NEXT), self.directory.join(CURRENT))?;
        self.sync_directory()?;
        for version in std::mem::replace(&mut self.durable, self.version)..self.version {
            // The next open removes a file that remains.
            let _ = fs::remove_file(self.path_of(version));
        }
        Ok(())
    }

    fn sync_directory(&self) -> io::Result<()> {
        fs::File::open(&self.directory)?.sync_all()
    }
}

/// Returns the bytes that were written, if at most one bit of them or of the checksum has flipped.
fn correct_one_bit(mut bytes: Vec<u8>, checksum: u128) -> Option<Vec<u8>> {
    if (xxh3_128(&bytes) ^ checksum).count_ones() <= 1 {
        return Some(bytes);
    }
    for bit in 0..8 * bytes.len() {
        bytes[bit / 8] ^= 1 << (bit % 8);
        if xxh3_128(&bytes) == checksum {
            return Some(bytes);
        }
        bytes[bit / 8] ^= 1 << (bit % 8);
    }
    None
}

fn decode(bytes: &[u8]) -> Option<Listed> {
    verify_contents(&mut Cursor::new(bytes)).ok()?;
    let archive = sfa::Reader::from_reader(&mut Cursor::new(bytes)).ok()?;
    let mut section = bytes.get(archive.toc().section(b"tables")?.pos() as usize..)?;
    let mut runs = Vec::new();
    for _level in 0..section.try_get_u8().ok()? {
        for _run in 0..section.try_get_u8().ok()? {
            let mut files = Listed::new();
            for _file in 0..section.try_get_u32_le().ok()? {
                let id = section.try_get_u64_le().ok()?;
                section.try_get_u8().ok().filter(|it| *it == XXH3)?;
                files.push((id, Checksum::from_raw(section.try_get_u128_le().ok()?)));
                let _first_seqno = section.try_get_u64_le().ok()?;
            }
            runs.push(files);
        }
    }
    Some(runs.into_iter().rev().flatten().collect())
}

fn decode_commits(bytes: &[u8]) -> Option<HashMap<TableId, LogIndex>> {
    let archive = sfa::Reader::from_reader(&mut Cursor::new(bytes)).ok()?;
    let Some(section) = archive.toc().section(b"commits") else { return Some(HashMap::new()) };
    let pairs = bytes.get(section.pos() as usize..)?.get(..section.len() as usize)?;
    let read = |mut pair: &[u8]| (pair.get_u64_le(), LogIndex(pair.get_u64_le()));
    Some(pairs.as_chunks::<16>().0.iter().map(|pair| read(pair)).collect())
}

fn encode(runs: &[Run]) -> io::Result<Vec<u8>> {
    // Release 0.3 orders versions by sequence number, and adds this offset to those in a file.
    let (mut first_seqno, mut encoded) = (0, Vec::new());
    for run in runs {
        let mut bytes = (run.len() as u32).to_le_bytes().to_vec();
        for file in run {
            bytes.put_u64_le(file.id());
            bytes.put_u8(XXH3);
            bytes.put_u128_le(file.table.checksum().into_u128());
            bytes.put_u64_le(first_seqno);
        }
        first_seqno += 1 + run.iter().map(|it| it.table.get_highest_seqno()).max().unwrap_or(0);
        encoded.push(bytes);
    }
    let (sorted, newer) = encoded.split_at(encoded.len().min(SORTED_LEVELS));
    let n_levels = SORTED_LEVELS as u8 + 1;
    let n_newer = u8::try_from(newer.len()).map_err(|_| io::Error::other("too many runs"))?;
    let mut tables = vec![n_levels, n_newer];
    tables.extend(newer.iter().rev().flatten());
    for run in (0..SORTED_LEVELS).rev().map(|at| sorted.get(at)) {
        tables.put_u8(run.is_some().into());
        tables.extend(run.into_iter().flatten());
    }
    let commits = runs.iter().flatten().filter_map(|file| Some([file.id(), file.commit.get()?.0]));
    let commits: Vec<u8> = commits.flatten().flat_map(u64::to_le_bytes).collect();
    let sections: [(&str, &[u8]); 8] = [
        ("format_version", &[3]),
        ("tree_type", &[0]),
        ("level_count", &[n_levels]),
        ("filter_hash_type", &[XXH3]),
        ("tables", &tables),
        ("commits", &commits),
        ("blob_files", &[0; 4]),
        ("blob_gc_stats", &[0; 4]),
    ];
    let mut archive = sfa::Writer::from_writer(Cursor::new(Vec::new()));
    for (name, bytes) in sections {
        archive.start(name)?;
        archive.write_all(bytes)?;
    }
    Ok(archive.into_inner().map_err(io::Error::other)?.into_inner())
}
