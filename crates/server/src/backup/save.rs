//! `cortexdb backup`: chooses between a full backup, a continuous backup and a check.

use anyhow::{Result, ensure};

use super::{continuous, full, increment::Increment, source::Source, store::Store, verify};
use crate::config::{BackupConfig, BackupModeFlags};

/// Writes a full backup and prints a summary.
pub async fn run(config: BackupConfig) -> Result<()> {
    run_in_mode(config, BackupModeFlags::default()).await
}

#[doc(hidden)]
pub async fn run_in_mode(config: BackupConfig, mode: BackupModeFlags) -> Result<()> {
    let store = Store::open(&config.folder)?;
    if mode.list || mode.verify {
        return verify::run(&store, mode.verify).await;
    }
    if mode.incremental || mode.follow || Increment::last_number(&store).await?.is_some() {
        return continuous::run(&config.from, &store, &mode).await;
    }
    ensure!(
        mode.keep.or(mode.full_every).or(mode.interval).is_none() && mode.max_log.is_none(),
        "--interval, --keep, --full-every and --max-log need --incremental or --follow"
    );
    store.refuse_full("the backup directory must be empty").await?;
    let source = Source::connect(&config.from).await?;
    let saved = async { full::save(&source, &source.begin().await?, &store).await }.await;
    source.leave().await;
    saved
}
