//! Keeps a copy of the catalog on every data shard, for the loss of meta replicas (docs/adr/0038).
//!
//! A mirror has the same keys as the meta shard. A shard's mirror is updated before the shard
//! deletes storage, so the shard never keeps rows without the definition that reads them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use cortex_catalog::{
    Catalog,
    format::{self, Intent},
};
use cortex_errors::PgError;
use cortex_shard_api::{
    ShardError, ShardId,
    client::{MetaWrite, ShardClient},
    version::is_spoken_by_all,
};
use futures::future::{join_all, try_join_all};
use tokio::time::timeout;

use super::{
    CatalogStore,
    head::{Head, LOCKS_SINCE},
    lost_intents,
    pending::{self, blocked},
    storage_hold::StorageHold,
    store::VERSIONS_SKIPPED,
};
use crate::{
    meta_keys::{self, HANDED_OVER, PENDING_COMMIT, TRIES_MAX},
    moves::record::{Phase, Record, Records},
    promotion::ANSWER_WAIT,
    recovery::OBJECT_IDS_SKIPPED,
};

/// How long a publication waits for the mirrors. Slower shards are updated in the background.
const PUBLISH_WAIT: Duration = Duration::from_millis(200);

/// Time limit of a background update, so that a frozen shard does not collect tasks.
const UPDATE_WAIT: Duration = Duration::from_secs(30);

/// Pause between two searches for shards without a mirror.
const CREATE_PAUSE: Duration = Duration::from_secs(10);

/// The catalog entries of one shard.
struct Entries {
    head: Head,
    others: BTreeMap<Bytes, Bytes>,
}

impl Entries {
    async fn read(shard: &dyn ShardClient) -> Result<Entries, ShardError> {
        let mut others = BTreeMap::from_iter(shard.meta_scan(&[format::PREFIX]).await?);
        let head = Head::decode(shard, others.remove(&Head::key()[..]).as_deref())?;
        others.retain(|key, _| is_mirrored(key));
        Ok(Entries { head, others })
    }

    /// Returns the writes that turn these entries into `new`.
    fn difference(&self, new: &Entries) -> Vec<MetaWrite> {
        let deleted = self.others.keys().filter(|key| !new.others.contains_key(*key));
        let changed = new.others.keys().filter(|key| self.others.get(*key) != new.others.get(*key));
        let write = |key: &Bytes| MetaWrite {
            key: key.to_vec(),
            value: new.others.get(key).map(|it| it.to_vec()),
        };
        deleted.chain(changed).map(write).collect()
    }

    fn reserved_ids(&self) -> Result<u32, PgError> {
        self.others.get(&format::ids(0).0[..]).map_or(Ok(0), |it| format::read_ids(it))
    }
}

fn is_mirrored(key: &[u8]) -> bool {
    key.first() == Some(&format::PREFIX)
        && !key.starts_with(&Intent::prefix())
        && key != Head::key()
}

/// Embedded shards share the directory of the meta shard, and need no mirror.
fn has_mirror(shard: &dyn ShardClient) -> bool {
    shard.is_remote() && shard.id() != ShardId::META && is_spoken_by_all(LOCKS_SINCE)
}

/// Copies the writes that published `version` to all mirrors.
pub(super) async fn publish(store: &CatalogStore, version: u64, mut writes: Vec<MetaWrite>) {
    writes.retain(|write| is_mirrored(&write.key));
    let mut updates = Vec::new();
    for shard in store.cluster().shards.all().values().filter(|it| has_mirror(&***it)) {
        let (meta, shard, writes) = (store.meta().clone(), shard.clone(), writes.clone());
        updates.push(tokio::spawn(timeout(UPDATE_WAIT, async move {
            let (before, after) = (Head::unlocked(version - 1), Head::unlocked(version));
            let updated = match before.replace(&*shard, after, writes).await {
                Err(ShardError::MetaConflict) => catch_up(&*meta, &*shard, version).await,
                updated => updated,
            };
            if let Err(error) = updated {
                tracing::debug!(shard = %shard.id(), %error, "could not update the catalog mirror");
            }
        })));
    }
    // The next publication or deletion repairs a mirror that misses this version.
    let _ = timeout(PUBLISH_WAIT, join_all(updates)).await;
}

/// Creates the mirrors of upgraded and restored shards, which may see no publication for a long
/// time. A forced promotion would report all tables of such a shard as missing.
pub(super) fn create_absent(store: &Arc<CatalogStore>) {
    let (store, mut created) = (Arc::downgrade(store), BTreeSet::new());
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(CREATE_PAUSE).await;
            let Some(store) = store.upgrade() else { return };
            for (id, shard) in store.cluster().shards.all().iter() {
                if has_mirror(&**shard)
                    && !created.contains(id)
                    && !store.cluster().is_standby()
                    && let Ok(Ok(())) =
                        timeout(UPDATE_WAIT, catch_up(&**store.meta(), &**shard, 1)).await
                {
                    created.insert(*id);
                }
            }
        }
    });
}

/// Ensures that a shard's mirror has at least this version.
pub(crate) async fn catch_up(
    meta: &dyn ShardClient,
    shard: &dyn ShardClient,
    version: u64,
) -> Result<(), ShardError> {
    for _ in 0..TRIES_MAX {
        if !has_mirror(shard) || Head::read(shard).await?.version >= version {
            return Ok(());
        }
        let (old, new) = (Entries::read(shard).await?, Entries::read(meta).await?);
        // The version of a locked head may be ahead of its contents.
        if new.head.is_locked() || new.head.version <= old.head.version {
            tokio::time::sleep(PUBLISH_WAIT).await;
            continue;
        }
        match old.head.replace(shard, new.head, old.difference(&new)).await {
            Ok(()) | Err(ShardError::MetaConflict) => {}
            Err(error) => return Err(error),
        }
    }
    Err(ShardError::MetaConflict)
}

/// Stores a copy of a pending commit beside the mirror of its base version.
pub(super) async fn attach(
    meta: &dyn ShardClient,
    shard: &dyn ShardClient,
    base: Head,
    pending: MetaWrite,
) -> Result<(), ShardError> {
    if !has_mirror(shard) {
        return Ok(());
    }
    catch_up(meta, shard, base.version).await?;
    base.replace(shard, base, vec![pending]).await
}

/// After a loss of meta replicas, restores the newest mirror if the meta shard lacks its version.
/// Returns the head afterwards. `is_forced` gives up on unreachable shards.
pub(super) async fn restore(store: &CatalogStore, is_forced: bool) -> Result<Head, PgError> {
    let meta = &**store.meta();
    for _ in 0..TRIES_MAX {
        let head = Head::read(meta).await?;
        let Some(survived) = head.survived else { return Ok(head) };
        // Any shard may have the only newer mirror, unless the old leader has handed over.
        let handed_over = meta_keys::read(meta, &HANDED_OVER).await?;
        let is_complete = handed_over.is_some_and(|it| it[..] == survived.to_be_bytes());
        let (mut newest, mut has_skipped) = ((survived, None), false);
        let members = store.cluster().fresh_members().await?;
        let shards: Vec<_> =
            members.shards().filter(|_| !is_complete).map(|it| ShardId(it.id)).collect();
        let mirrors = join_all(shards.into_iter().map(|it| find(store, it))).await;
        let reached: Vec<_> = mirrors.iter().flatten().map(|it| it.1.clone()).collect();
        for found in mirrors {
            match found {
                Ok((version, shard)) if version > newest.0 => newest = (version, Some(shard)),
                Ok(_) => {}
                Err(error) if is_forced => {
                    tracing::warn!(%error, "skipping the catalog mirror of an unreachable shard");
                    has_skipped = true;
                }
                Err(error) => return Err(blocked("finish the recovery of the catalog", &error)),
            }
        }
        let mut moves = Records(store.meta().clone()).all().await?;
        moves.retain(Record::is_open);
        let mut has_gap = newest.1.is_some() || has_skipped;
        let (mut next, catalog, mut writes) = match newest.1 {
            Some(shard) => restoration(store, head, &*shard, &mut moves).await?,
            None => {
                let catalog = format::load(&meta.meta_scan(&[format::PREFIX]).await?)?;
                (Head { survived: None, ..head }, catalog.unwrap_or_default(), Vec::new())
            }
        };
        let mut fences = Vec::new();
        for shard in reached {
            fences.extend(shard.fences().await?);
            if let Some((txn, write)) = pending::find_copy(store, &*shard, newest.0).await? {
                has_gap |= next.pending.replace(txn) != Some(txn);
                writes.push(write);
            }
        }
        writes.extend(lost_intents::writes(&catalog, &fences, &moves)?);
        if has_skipped {
            writes.push(StorageHold { version: next.version }.write()?);
        }
        // The lost versions may have truncated published tables.
        if has_gap {
            crate::changes::invalidate_slots(meta).await?;
        }
        // The last write of each key counts.
        let writes = BTreeMap::from_iter(writes.into_iter().map(|it| (it.key.clone(), it)));
        match head.replace(meta, next, writes.into_values().collect()).await {
            Err(ShardError::MetaConflict | ShardError::OutcomeUnknown { .. }) => {}
            written => return Ok(written.map(|()| next)?),
        }
    }
    Err(ShardError::MetaConflict.into())
}

/// Returns true if every data shard has a mirror, and none is newer than the cached catalog.
pub(super) async fn confirms_cache(store: &CatalogStore) -> Result<bool, PgError> {
    // Followers do not serve their mirrors.
    if store.cluster().is_standby() {
        return Ok(false);
    }
    let mirrors = try_join_all(store.data_shards().into_iter().map(|it| find(store, it))).await?;
    Ok(mirrors.iter().all(|(version, shard)| has_mirror(&**shard) && *version <= store.version()))
}

/// Returns the version of a shard's mirror.
async fn find(
    store: &CatalogStore,
    shard: ShardId,
) -> Result<(u64, Arc<dyn ShardClient>), PgError> {
    let client = store.led_shard(shard).await?;
    let silent = |_| ShardError::Unavailable { shard, reason: "it does not answer".to_owned() };
    let head = timeout(ANSWER_WAIT, Head::read(&*client)).await.map_err(silent)??;
    Ok((head.version, client))
}

/// Returns the head and the catalog of a shard's mirror, and the writes that restore them.
async fn restoration(
    store: &CatalogStore,
    head: Head,
    shard: &dyn ShardClient,
    open_moves: &mut [Record],
) -> Result<(Head, Catalog, Vec<MetaWrite>), PgError> {
    let (old, mut new) = (Entries::read(&**store.meta()).await?, Entries::read(shard).await?);
    tracing::warn!(shard = %shard.id(), version = new.head.version, "restoring a newer catalog");
    // Mirrors miss most reservations of IDs, and gateways may be reserving more right now.
    let reserved = old.reserved_ids()?.max(new.reserved_ids()?);
    let (key, value) = format::ids(reserved.saturating_add(OBJECT_IDS_SKIPPED));
    new.others.insert(key.into(), value.into());
    let mut writes = old.difference(&new);
    // A mirror is never copied from a locked head, so it includes the outcome of this commit.
    writes.push(MetaWrite { key: PENDING_COMMIT.to_vec(), value: None });

    let version = head.version.max(new.head.version) + VERSIONS_SKIPPED;
    let (key, value) = format::head(version);
    new.others.insert(key.into(), value.into());
    let catalog = format::load(&Vec::from_iter(new.others))?.unwrap_or_default();
    for record in open_moves {
        *record = reconcile(record.clone(), &catalog);
        writes.push(record.write()?);
    }
    Ok((Head::unlocked(version), catalog, writes))
}

/// Ends an open move according to the owners in a catalog that is newer than its record.
fn reconcile(record: Record, catalog: &Catalog) -> Record {
    let owners = record.subject.owners(catalog);
    let has_moved = record.phase == Phase::Cleaning || owners.contains(&record.to);
    match (has_moved, owners.contains(&record.from)) {
        (false, _) => Record { phase: Phase::Aborting, ..record },
        (true, false) => Record { phase: Phase::Cleaning, fenced: Vec::new(), ..record },
        // A later move has brought rows back.
        (true, true) => Record { phase: Phase::Done, fenced: Vec::new(), ..record },
    }
}
