//! Keeps the log holds of all shards in step (docs/adr/0054).
//!
//! The meta shard's holds are the list for the cluster. A hold is created and released there first,
//! and its name is never used again. So any gateway can complete a change that was interrupted.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use cortex_catalog::format::encode;
use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{
    ShardId,
    hybrid_clock::{self, Stamp},
    ids::Lsn,
    log_holds::{LogChange, LogHold, LogStatus, PROVISIONAL, RestorePoint},
};
use futures::future::{join_all, try_join_all};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use crate::{Cluster, meta_keys, promotion::ANSWER_WAIT};

/// The time between two comparisons by one gateway.
const INTERVAL: Duration = Duration::from_secs(10);

/// How long the removal of a shard waits for consumers: three default intervals of a backup.
pub(crate) const REMOVAL_WAIT: Duration = Duration::from_secs(30);
pub(crate) const REMOVAL_POLL: Duration = Duration::from_millis(200);

/// A stamp after all earlier commits and before all later ones.
#[derive(Debug, Serialize, Deserialize)]
pub struct Moment {
    pub stamp: Stamp,
    /// Each of these logs has a higher stamp before its end.
    pub shards: BTreeMap<ShardId, LogStatus>,
}

pub(crate) async fn change(
    cluster: &Cluster,
    shard: ShardId,
    change: LogChange,
) -> Result<LogStatus, PgError> {
    Ok(cluster.led_shard(shard).await?.change_log(change).await?)
}

async fn status(cluster: &Cluster, shard: ShardId) -> Result<LogStatus, PgError> {
    Ok(cluster.led_shard(shard).await?.log_status().await?)
}

/// Runs a request for the meta shard and for every data shard.
async fn on_all<F: Future<Output = Result<LogStatus, PgError>>>(
    cluster: &Cluster,
    request: impl Fn(ShardId) -> F,
) -> Result<BTreeMap<ShardId, LogStatus>, PgError> {
    let mut shards = vec![ShardId::META];
    let members = cluster.fresh_members().await?;
    shards.extend(members.shards().map(|it| ShardId(it.id)));
    let answers = try_join_all(shards.clone().into_iter().map(request)).await?;
    Ok(shards.into_iter().zip(answers).collect())
}

/// Returns the status of the meta shard and of every data shard.
pub(crate) async fn statuses(cluster: &Cluster) -> Result<BTreeMap<ShardId, LogStatus>, PgError> {
    on_all(cluster, |shard| status(cluster, shard)).await
}

/// Returns the holds of the cluster, as the meta shard has them.
pub async fn list(cluster: &Cluster) -> Result<Vec<LogHold>, PgError> {
    if !cluster.supports(cortex_shard_api::log_holds::SINCE) {
        return Ok(Vec::new());
    }
    Ok(status(cluster, ShardId::META).await?.holds)
}

/// Creates a hold on all shards. A shard that joins meanwhile inherits it.
pub(crate) async fn create(cluster: &Cluster, hold: LogHold) -> Result<(), PgError> {
    let create = |shard| change(cluster, shard, LogChange::Create(hold.clone()));
    create(ShardId::META).await?;
    on_all(cluster, create).await.map(drop)
}

/// Releases a hold. A shard that is down follows when it returns.
pub async fn release(cluster: &Cluster, name: &str) -> Result<(), PgError> {
    change(cluster, ShardId::META, LogChange::Release(name.to_owned())).await?;
    align_reachable(cluster).await;
    Ok(())
}

/// Returns the current moment. All shards must answer.
pub(crate) async fn moment(cluster: &Cluster) -> Result<Moment, PgError> {
    // The answers bring the clocks of the shards.
    statuses(cluster).await?;
    let stamp = hybrid_clock::tick();
    let heartbeat = |shard| async move {
        let status = change(cluster, shard, LogChange::Heartbeat).await?;
        if status.hold(PROVISIONAL).is_some() {
            align(cluster, shard, status).await
        } else {
            Ok(status)
        }
    };
    Ok(Moment { stamp, shards: on_all(cluster, heartbeat).await? })
}

/// Names the current moment, if the cluster has a valid hold. Returns whether a full backup
/// precedes it, and the end of the first data shard's log.
pub async fn create_restore_point(cluster: &Cluster, name: &str) -> Result<(bool, Lsn), PgError> {
    let valid = list(cluster).await?.into_iter().filter(|it| !it.is_invalid);
    let confirmed = valid.map(|it| it.confirmed).max();
    if confirmed.is_some() {
        let point = RestorePoint { name: name.to_owned(), stamp: moment(cluster).await?.stamp };
        change(cluster, ShardId::META, LogChange::Mark(point)).await?;
    }
    let home = cluster.shards.data().first().copied().unwrap_or(ShardId::HOME);
    let end = cluster.shards.get(home)?.replica_status().await?.progress.applied.lsn;
    Ok((confirmed.is_some_and(|it| it > 0), end))
}

/// Waits until all backups have the log of a shard that is empty in this catalog version.
pub async fn await_consumers(
    cluster: &Cluster,
    shard: ShardId,
    version: u64,
) -> Result<(), PgError> {
    let (deadline, mut emptied) = (Instant::now() + REMOVAL_WAIT, None);
    loop {
        let backups = list(cluster).await?.into_iter().filter(|it| it.slot().is_none());
        let valid = backups.filter(|it| !it.is_invalid);
        let Some(slowest) = valid.min_by_key(|it| it.confirmed) else { return Ok(()) };
        match emptied {
            None => emptied = Some(emptied_at(cluster, shard, version).await?),
            Some(stamp) if stamp <= slowest.confirmed => return Ok(()),
            Some(_) if Instant::now() < deadline => sleep(REMOVAL_POLL).await,
            Some(_) => {
                let message = format!(
                    "could not remove shard {shard}: \"{}\" still needs its log",
                    slowest.name
                );
                return Err(PgError::new(SqlState::OBJECT_IN_USE, message).with_hint(
                    "Run cortexdb backup --incremental and retry, or call cortex.release_log_hold.",
                ));
            }
        }
    }
}

/// Returns the stamp of the first attempt to remove a shard, which a later backup can pass.
async fn emptied_at(cluster: &Cluster, shard: ShardId, version: u64) -> Result<Stamp, PgError> {
    let (meta, mut emptied) = (cluster.led_shard(ShardId::META).await?, 0);
    meta_keys::update(&*meta, &meta_keys::emptied(shard), |stored| {
        let stored = stored.map(meta_keys::decode::<(u64, Stamp)>).transpose()?;
        emptied = stored.filter(|it| it.0 == version).map_or_else(hybrid_clock::tick, |it| it.1);
        encode(&(version, emptied)).map(Some)
    })
    .await?;
    Ok(emptied)
}

/// Starts a task that aligns the shards until the cluster is dropped.
pub(crate) fn align_periodically(cluster: &Arc<Cluster>) {
    let cluster = Arc::downgrade(cluster);
    tokio::spawn(async move {
        loop {
            sleep(INTERVAL).await;
            let Some(cluster) = cluster.upgrade() else { return };
            if hybrid_clock::is_started() && !cluster.is_standby() {
                align_reachable(&cluster).await;
            }
        }
    });
}

async fn align_reachable(cluster: &Cluster) {
    let shards = cluster.shards.data().into_iter().map(|shard| {
        timeout(
            ANSWER_WAIT,
            async move { align(cluster, shard, status(cluster, shard).await?).await },
        )
    });
    // A shard that fails is compared again after `INTERVAL`.
    join_all(shards).await;
}

/// Gives a shard the holds of the cluster, and the cluster the invalidations of the shard.
async fn align(
    cluster: &Cluster,
    shard: ShardId,
    mut own: LogStatus,
) -> Result<LogStatus, PgError> {
    // Read after the shard's holds, so a hold that is absent here has been released.
    let listed = status(cluster, ShardId::META).await?;
    for LogHold { name, is_invalid, .. } in own.holds.clone() {
        let needed = match listed.hold(&name) {
            _ if name == PROVISIONAL => LogChange::Inherit(listed.holds.clone()),
            None => LogChange::Release(name),
            Some(it) if it.is_invalid == is_invalid => continue,
            Some(_) => {
                tracing::warn!(hold = name, %shard, "a log hold is invalid; see cortex.problems");
                change(cluster, ShardId::META, LogChange::Invalidate(name.clone())).await?;
                LogChange::Invalidate(name)
            }
        };
        own = change(cluster, shard, needed).await?;
    }
    Ok(own)
}
