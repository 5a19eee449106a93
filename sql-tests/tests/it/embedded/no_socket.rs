//! Runs statements through `SqlSession` alone, without a listener or the wire protocol.

use std::sync::Arc;

use anyhow::{Result, anyhow};
use cortex_cluster::Cluster;
use cortex_errors::PgError;
use cortex_session::{
    catalog::CatalogStore,
    gateway::{Gateway, Service},
};
use cortex_session_api::statement::{Execution, RowSource, SqlService, SqlSession};
use cortex_shard_api::{
    Datum, ShardId,
    client::{Row, ShardClient},
};
use cortex_shard_node::{Shard, ShardConfig};
use tokio::runtime::Handle;

/// Runs a statement and returns its rows, if it reads by key.
async fn run(session: &mut dyn SqlSession, sql: &str) -> Result<Vec<Row>, PgError> {
    session.shield().begin_statement();
    let statements = session.parse(sql)?;
    let prepared = session.prepare(&statements[0], &[]).await?;
    let rows = match session.execute(&prepared, Vec::new(), true).await? {
        Execution::Rows { rows: RowSource::Rows(rows), .. } => rows.collect(),
        _ => Vec::new(),
    };
    session.sync().await?;
    Ok(rows)
}

async fn write_and_read(service: Service) -> Result<Vec<Row>, PgError> {
    let mut session = service.open("postgres", "postgres", 1, &[]).await?;
    for sql in [
        "CREATE TABLE t (k int PRIMARY KEY, v text)",
        "INSERT INTO t VALUES (1, 'committed')",
        "BEGIN",
        "UPDATE t SET v = 'rolled back' WHERE k = 1",
        "ROLLBACK",
    ] {
        run(&mut *session, sql).await?;
    }
    let rows = run(&mut *session, "SELECT v FROM t WHERE k = 1").await?;
    session.close().await;
    Ok(rows)
}

#[test]
fn session_without_a_socket_commits_and_rolls_back() -> Result<()> {
    let data = tempfile::tempdir()?;
    let (runtime, path) = (super::runtime()?, data.path().to_owned());
    // A task runs on a worker thread, which has the server's stack size.
    let task = runtime.spawn(async move {
        let mut shards: Vec<Arc<dyn ShardClient>> = Vec::new();
        for id in 0..=1 {
            shards.push(Shard::open(ShardConfig::new(ShardId(id), path.join(id.to_string())))?.0);
        }
        let cluster = Cluster::embedded(shards).await.map_err(|error| anyhow!("{error}"))?;
        let store = CatalogStore::open(cluster).await.map_err(|error| anyhow!("{error}"))?;
        let service = Service(Arc::new(Gateway::new(store, Handle::current())));
        write_and_read(service).await.map_err(|error| anyhow!("{error:?}"))
    });
    let rows = runtime.block_on(task)??;
    assert!(matches!(&rows.concat()[..], [Datum::Text(v)] if &**v == "committed"), "{rows:?}");
    Ok(())
}
