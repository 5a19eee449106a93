//! Runs the gateway and the shards in one process.
//!
//! Only this module knows that the shards are local; all other code uses `ShardClient`. Shard 0 is
//! the meta shard, and the other shards hold rows. Each shard has a subdirectory of the data
//! directory.

use std::{path::Path, sync::Arc};

use anyhow::{Context, Result, anyhow, bail};
use cortex_cluster::{Cluster, catalog::CatalogStore};
use cortex_server::{
    open_files::tables_of_each_shard,
    process::{control, control::Subject, temporary},
    query_runtime::query_runtime,
    run::{OpenRequest, Opened},
};
use cortex_session::gateway::{DATABASE, Gateway, Service};
use cortex_session_api::statement::SqlService;
use cortex_shard_api::{ShardId, client::ShardClient};
use cortex_shard_node::{Follower, Shard, ShardConfig, Sweeper};
use cortex_telemetry::say;
use futures::FutureExt;

/// Minimum number of replayed entries that is reported.
const REPLAY_WORTH_SAYING: u64 = 1;

/// Opens every shard and the catalog.
pub async fn open(request: OpenRequest) -> Result<Opened> {
    let n_shards = request.data_dir.shards;
    let ids = request.data_dir.shard_ids.clone();
    let directory = request.data_dir.path.clone();
    let tables_max = tables_of_each_shard(request.config.connections_max, n_shards + 1);
    let shards = tokio::task::spawn_blocking(move || open_shards(&directory, &ids, tables_max))
        .await
        .context("could not open the shards")??;
    let clients = shards.iter().map(|shard| shard.clone() as Arc<dyn ShardClient>).collect();
    let cluster = Cluster::embedded(clients).await.map_err(|error| anyhow!("{error}"))?;
    cluster.follow(|_, _| {});
    let temp_dir = control::temp_dir().unwrap_or_else(|| request.data_dir.path.join("temporary"));
    cluster.shards.set_temporary(temporary::below(temp_dir));
    let store = CatalogStore::open(cluster).await.map_err(|error| anyhow!("{error}"))?;
    let queries = query_runtime()?;
    let gateway = Arc::new(Gateway::new(store, queries.handle.clone()));
    let followers = follow(&shards);
    let sweepers: Vec<Sweeper> = data_shards(&shards).map(|shard| shard.sweep()).collect();
    let service = Service(gateway);
    if let Some(password) = &request.initial_verifier {
        set_initial_password(&service, password).await?;
    }
    control::report_health(Subject::Gateway(service.0.monitoring.clone()));
    let data_dir = request.data_dir;
    let close = move || {
        async move {
            queries.end();
            drop((followers, sweepers));
            for shard in shards {
                shard.shutdown().await?;
            }
            // Unlock the directory only after its shards are closed.
            drop(data_dir);
            Ok(())
        }
        .boxed()
    };
    let stopping = Box::new(|| async {}.boxed());
    Ok(Opened { service: Arc::new(service), stopping, close: Box::new(close) })
}

fn data_shards(shards: &[Arc<Shard>]) -> impl Iterator<Item = &Arc<Shard>> {
    shards.iter().filter(|shard| shard.id() != ShardId::META)
}

/// Makes each data shard follow the reference tables of all other data shards.
fn follow(shards: &[Arc<Shard>]) -> Vec<Follower> {
    let mut followers = Vec::new();
    for copy in data_shards(shards) {
        let sources = data_shards(shards).filter(|source| source.id() != copy.id());
        followers.extend(sources.map(|source| copy.follow(source.clone())));
    }
    followers
}

/// Opens the meta shard and the data shards sequentially, because opening is disk-bound.
fn open_shards(directory: &Path, ids: &[u32], tables_max: usize) -> Result<Vec<Arc<Shard>>> {
    let mut shards = Vec::new();
    let name = |id| if id == 0 { "meta".to_owned() } else { format!("shard-{id}") };
    let (known, new): (Vec<u32>, Vec<u32>) = std::iter::once(0)
        .chain(ids.iter().copied())
        .partition(|id| Shard::exists(&directory.join(name(*id))));
    let mut holds_data = false;
    for id in known.into_iter().chain(new.iter().copied()) {
        let name = name(id);
        // No data is stored until all shards exist, so a missing shard was lost with its rows.
        if holds_data && new.contains(&id) {
            bail!(
                "{} is missing, but other shards hold data. Put the directory back (is a volume \
                 not mounted?) or restore the whole data directory from one backup",
                directory.join(name).display()
            );
        }
        let config = ShardConfig {
            open_tables_max: tables_max,
            ..ShardConfig::new(ShardId(id), directory.join(&name))
        };
        let (shard, report) =
            Shard::open(config).with_context(|| format!("could not open {name}"))?;
        if report.n_replayed >= REPLAY_WORTH_SAYING {
            say(format_args!(
                "  {name}: {} log entries replayed in {:.1} s",
                report.n_replayed, report.seconds
            ));
        }
        holds_data |= report.checkpoint.0 + report.n_replayed > 0;
        shards.push(shard);
    }
    shards.sort_by_key(|shard| shard.id());
    Ok(shards)
}

/// Sets the password of role postgres from `POSTGRES_PASSWORD`, if the database is new.
///
/// Service managers pass the variable at every start. The catalog decides whether the database is
/// new, not the directory, so a first start that is killed early still gets its password.
pub(crate) async fn set_initial_password(service: &Service, password: &str) -> Result<()> {
    let store = &service.0.store;
    if store.version() > 1 {
        if store.current().role_by_name("postgres").is_some_and(|role| role.password.is_none()) {
            tracing::warn!(
                "POSTGRES_PASSWORD is ignored because the database already exists, and role \
                 postgres has no password; set one with ALTER ROLE postgres PASSWORD"
            );
        }
        return Ok(());
    }
    let mut session = service
        .open("postgres", DATABASE, 0, &[])
        .await
        .map_err(|error| anyhow!("could not set the password: {error}"))?;
    let sql = format!("ALTER ROLE postgres PASSWORD '{}'", password.replace('\'', "''"));
    let result = async {
        for statement in session.parse(&sql)? {
            let prepared = session.prepare(&statement, &[]).await?;
            session.execute(&prepared, Vec::new(), true).await?;
        }
        session.sync().await
    };
    let result: Result<(), cortex_errors::PgError> = result.await;
    result.map_err(|error| anyhow!("could not set the password: {error}"))
}

#[cfg(test)]
mod tests {
    use cortex_shard_api::{StorageId, client::SequenceSpec};

    use super::*;

    #[tokio::test]
    async fn lost_shard_is_not_recreated() {
        let directory = std::env::temp_dir().join(format!("cortex-lost-{}", std::process::id()));
        let _ = std::fs::remove_dir_all(&directory);
        let open = || open_shards(&directory, &[1, 2], 100);
        drop(open().expect("new ones"));
        // An interrupted first start resumes.
        std::fs::remove_dir_all(directory.join("shard-2")).expect("not made yet");
        let shards = open().expect("nothing was stored");
        let (start, increment, min, max, cycle) = (1, 1, 1, i64::MAX, false);
        let sequence = SequenceSpec { storage: StorageId(9), start, increment, min, max, cycle };
        shards[1].sequence_next(&sequence, 1).await.expect("a number");
        drop(shards);
        for lost in ["shard-2", "meta"] {
            let (path, kept) = (directory.join(lost), directory.join("kept"));
            std::fs::rename(&path, &kept).expect("lost");
            let error = open().expect_err("a shard is missing").to_string();
            assert!(error.contains(lost) && !path.exists(), "{error}");
            std::fs::rename(&kept, &path).expect("found");
        }
        assert_eq!(open().expect("whole again").len(), 3);
        std::fs::remove_dir_all(&directory).expect("clean up");
    }
}
