//! Tests how the meta process determines the common protocol version in a cluster with two
//! releases.

use std::{sync::Arc, time::Duration};

use anyhow::{Context, Result, anyhow, ensure};
use cortex_gateway::cluster::{
    MetaService,
    service::{Here, MetaSession, RETURN_WAIT},
};
use cortex_shard_api::{
    ShardId,
    client::{MetaWrite, ShardClient},
    cluster::{Identity, Join, MetaClient, Report, Role},
    ids::Term,
    version::{VERSION, Versions},
};
use cortex_shard_node::{Shard, ShardConfig, StorageKind};

const BEFORE: Versions = Versions { oldest: 9, newest: 9 };
const NEXT: Versions = Versions { oldest: 9, newest: 10 };
const LATER: Versions = Versions { oldest: 13, newest: 14 };

/// Key of the membership header record.
const HEAD: [u8; 2] = [2, 0];

pub(super) async fn serve(meta: &Arc<dyn ShardClient>) -> Result<Arc<MetaService>> {
    let here = Here { node: Identity([1; 16]), address: "meta:1".to_owned(), term: Term(1) };
    MetaService::open_at(meta.clone(), here, false).await.map_err(|error| anyhow!("{error}"))
}

/// Creates a cluster as the previous release would.
async fn make_before(meta: &Arc<dyn ShardClient>) -> Result<()> {
    let field = [b"version".as_slice(), &[u8::try_from(VERSION)?]].concat();
    MetaService::open(meta.clone()).await.map_err(|error| anyhow!("{error}"))?;
    let entries = meta.meta_scan(&HEAD).await?;
    let (_, head) = entries.first().context("there is no head")?;
    let at = head.windows(field.len()).position(|it| it == field);
    let mut older = head.to_vec();
    older[at.context("the head has no version")? + field.len() - 1] = 9;
    let write = MetaWrite { key: HEAD.to_vec(), value: Some(older) };
    meta.meta_write((HEAD.to_vec(), Some(head.to_vec())), vec![write]).await?;
    Ok(())
}

/// Joins a process, which stays a member until the result is dropped.
pub(super) async fn join(
    service: &Arc<MetaService>,
    role: Role,
    node: u8,
    speaks: Versions,
) -> Result<Arc<MetaSession>> {
    let session = service.connect();
    let joined = session.join(Join {
        role,
        node: Identity([node; 16]),
        run: 1,
        cluster: None,
        member: None,
        address: format!("host-{node}:1"),
        meta_term: Term(0),
        speaks,
    });
    joined.await.map_err(|error| anyhow!("{error}"))?;
    Ok(session)
}

async fn version(asked: &MetaSession) -> Result<u32> {
    let members = asked.members(0, Duration::ZERO).await;
    Ok(members.map_err(|error| anyhow!("{error}"))?.version)
}

async fn is_refused(
    service: &Arc<MetaService>,
    role: Role,
    speaks: Versions,
    why: &str,
) -> Result<()> {
    let refusal = join(service, role, 9, speaks).await.err().context("it has joined")?;
    ensure!(refusal.to_string().contains(why), "{refusal}");
    Ok(())
}

#[test]
fn the_version_of_a_cluster_rises_when_all_speak_it_and_never_falls() -> Result<()> {
    super::runtime()?.block_on(async {
        let data = tempfile::tempdir()?;
        let mut config = ShardConfig::new(ShardId::META, data.path().join("meta"));
        config.storage = StorageKind::Memory;
        let meta: Arc<dyn ShardClient> = Shard::open(config)?.0;
        make_before(&meta).await?;
        let service = serve(&meta).await?;
        let shard = join(&service, Role::Shard, 2, BEFORE).await?;
        let leaving = join(&service, Role::Gateway, 3, BEFORE).await?;
        let gateway = join(&service, Role::Gateway, 4, NEXT).await?;
        tokio::time::sleep(RETURN_WAIT).await;
        ensure!(version(&gateway).await? == 9);
        is_refused(&service, Role::Shard, LATER, "the intermediate release").await?;
        // An unreachable shard may return with its old release.
        drop(shard);
        ensure!(version(&gateway).await? == 9);
        let _shard = join(&service, Role::Shard, 2, NEXT).await?;
        ensure!(version(&gateway).await? == 9, "a gateway does not speak more");
        leaving.report(Report::Leaving).await.map_err(|error| anyhow!("{error}"))?;
        drop(leaving);
        ensure!(version(&gateway).await? == 10);
        is_refused(&service, Role::Gateway, BEFORE, "at version 10").await?;
        // The next meta process also has the version, before any process has joined it.
        let service = serve(&meta).await?;
        is_refused(&service, Role::Shard, BEFORE, "at version 10").await?;
        let gateway = join(&service, Role::Gateway, 4, NEXT).await?;
        ensure!(version(&gateway).await? == 10);
        Ok(())
    })
}
