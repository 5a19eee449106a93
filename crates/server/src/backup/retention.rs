//! Expires full backups, and deletes the objects that no restore needs.

use std::time::Duration;

use anyhow::Result;
use cortex_cluster::clock::now_micros;
use cortex_shard_api::hybrid_clock::Stamp;
use futures::TryStreamExt;

use super::{
    increment::{BASES, INCREMENTS, Increment, LOGS, name_in, number_of},
    store::Store,
};

/// Returns the stamp so long before an increment. One wrong clock does not make it later.
pub fn before(increment: &Increment, time: Duration) -> Stamp {
    increment
        .until
        .min(now_micros())
        .saturating_sub(time.as_micros().try_into().unwrap_or(Stamp::MAX))
}

/// Removes the full backups that no moment within `keep` needs. The newest always stays.
pub fn expire(increment: &mut Increment, keep: Duration) {
    let oldest = before(increment, keep);
    let n_expired = increment.bases.iter().rposition(|it| it.taken_at <= oldest).unwrap_or(0);
    increment.bases.drain(..n_expired);
}

async fn delete_where(
    store: &Store,
    (folder, after): (&str, &str),
    is_garbage: impl Fn(u64, &str) -> bool,
) -> Result<()> {
    let mut names: Vec<String> = store.list(folder, after)?.try_collect().await?;
    names.retain(|name| number_of(name).is_some_and(|number| is_garbage(number, name)));
    store.delete(&names).await
}

/// Deletes the objects of a failed attempt at once, because they may have filled the volume.
pub async fn delete_own(store: &Store, prefix: &str) {
    let folder = prefix.split('/').next().unwrap_or_default();
    // A later increment deletes the objects that remain.
    let _ = delete_where(store, (folder, prefix), |_, name| name.starts_with(prefix)).await;
}

/// Deletes the logs of interrupted attempts to write this increment.
pub async fn delete_attempts(store: &Store, written: &Increment) -> Result<()> {
    let is_listed = |name: &str| written.segments.iter().any(|it| it.piece.file == name);
    let start = name_in(LOGS, written.number);
    delete_where(store, (LOGS, &start), |number, name| number == written.number && !is_listed(name))
        .await
}

/// Deletes expired objects and interrupted full backups, after the caller has written an increment.
/// A writer that began a full backup earlier can no longer commit it.
pub async fn delete_expired(store: &Store, written: &Increment) -> Result<()> {
    let is_listed = |name: &str| written.bases.iter().any(|it| name.starts_with(&it.folder));
    delete_where(store, (BASES, ""), |number, name| number < written.number && !is_listed(name))
        .await?;
    let first = written.first_retained();
    // The last expired increment is deleted last. Its absence then spares the long listings.
    let marker = name_in(INCREMENTS, first - 1);
    if store.size(&marker).await?.is_some() {
        for folder in [LOGS, INCREMENTS] {
            delete_where(store, (folder, ""), |number, name| number < first && name != marker)
                .await?;
        }
        store.delete(&[marker]).await?;
    }
    Ok(())
}
