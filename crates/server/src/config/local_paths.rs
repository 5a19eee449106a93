//! Rejects URLs in place of paths. The system would read `s3://bucket` as a directory named `s3:`.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use clap::ArgMatches;

/// The argument of `cortexdb import`, which checks its URLs itself.
const IMPORT_SOURCE: &str = "source";

/// The argument of `cortexdb backup` and `cortexdb restore`.
const BACKUP_LOCATION: &str = "folder";

/// Returns the bucket and the prefix of an S3 URL.
pub(crate) fn s3_location(path: &Path) -> Option<&str> {
    let (scheme, rest) = path.to_str()?.split_once("://")?;
    scheme.eq_ignore_ascii_case("s3").then_some(rest)
}

/// Checks every path that a flag, an argument or an environment variable gives.
pub fn reject_url_arguments(matches: &ArgMatches) -> Result<()> {
    for id in matches.ids().map(clap::Id::as_str).filter(|id| *id != IMPORT_SOURCE) {
        let Ok(Some(path)) = matches.try_get_one::<PathBuf>(id) else { continue };
        if id != BACKUP_LOCATION {
            reject_url(path)?;
        } else if s3_location(path).is_none() && reject_url(path).is_err() {
            bail!(
                "a backup needs a local path or s3://BUCKET/PREFIX; other URLs are not supported"
            );
        }
    }
    matches.subcommand().map_or(Ok(()), |(_, matches)| reject_url_arguments(matches))
}

pub(super) fn reject_url(path: &Path) -> Result<()> {
    let text = path.to_string_lossy();
    // One slash suffices: path libraries merge two, and `host:/path` is remote too.
    let is_scheme = |it: &&str| !it.is_empty() && !it.contains('/');
    let Some(scheme) = text.split_once(":/").map(|it| it.0).filter(is_scheme) else {
        return Ok(());
    };
    // Earlier versions wrote such directories, and their data must stay reachable. The rest of a
    // URL may hold a password, so no message shows it.
    if path.is_file() || path.read_dir().is_ok_and(|mut entries| entries.next().is_some()) {
        tracing::warn!("URLs are not supported; using the existing local files in ./{scheme}:");
        return Ok(());
    }
    bail!(
        "could not use \"{scheme}://...\" as a path: URLs are not supported; give a local path, \
         and copy remote files with another tool"
    )
}
