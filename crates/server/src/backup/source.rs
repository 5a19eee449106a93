//! Connects `cortexdb backup` to a cluster.
//!
//! The command is either a client of a gateway, with user and password, or a process of the
//! cluster, with cluster certificates. Both read the same data (`copy`).

use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use cortex_cluster::backup::{
    copy,
    log::{self, Request},
};
use cortex_import::Target;
use cortex_shard_api::{ShardId, cluster::Report};
use serde::de::DeserializeOwned;
use tokio_postgres::{Client, Config, Statement, error::SqlState, types::Type};

use crate::{
    config::{Login, NodeTls, Reached},
    process::visitor::Visitor,
};

/// A cluster that accepts no connection within this time is unreachable.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Longer than any wait of a gateway for a lock or an election.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(360);

/// A shard state that is pinned for reading.
pub struct PinnedState {
    pub shard: ShardId,
    pub copy: u64,
    pub log_index: u64,
    pub start: Vec<u8>,
}

/// A connection to the cluster that is backed up.
pub enum Source {
    Gateway { client: Client, read: Statement },
    Cluster(Visitor),
}

impl Source {
    pub async fn connect(to: &Reached) -> Result<Source> {
        match to {
            Reached::Gateway(login) => Source::log_in(login).await,
            Reached::Cluster { meta, tls } => Source::join(meta, tls.as_ref()).await,
        }
    }

    async fn join(address: &str, tls: Option<&NodeTls>) -> Result<Source> {
        let joining = Visitor::join(address, tls, "cortexdb backup");
        let joined = tokio::time::timeout(CONNECT_TIMEOUT, joining).await;
        let joined = joined.unwrap_or_else(|_| Err(anyhow!("the connection timed out")));
        joined.map(Source::Cluster).with_context(|| format!("could not connect to {address}"))
    }

    async fn log_in(login: &Login) -> Result<Source> {
        let mut config = Config::new();
        config.user(&login.user).dbname("postgres").application_name("cortexdb backup");
        if let Some(password) = &login.password {
            config.password(password);
        }
        let target = Target::at(login.address.clone(), config, login.tls_ca.clone())?;
        let client = target.connect().await?;
        let types = [Type::INT4, Type::INT8, Type::BYTEA];
        let read = "SELECT pages, next FROM cortex.backup_read($1, $2, $3)";
        let read = client.prepare_typed(read, &types).await.map_err(said);
        let read = read.with_context(|| format!("could not back up {}", login.address))?;
        Ok(Source::Gateway { client, read })
    }

    /// Asks the cluster to pin the state of every shard.
    pub async fn begin(&self) -> Result<Vec<PinnedState>> {
        match self {
            Source::Gateway { client, .. } => {
                let sql = "SELECT shard, copy, log_index, start FROM cortex.backup_begin()";
                let rows = in_time(client.query(sql, &[])).await?.map_err(said)?;
                let begun = |row: &tokio_postgres::Row| {
                    let (shard, copy): (i32, i64) = (row.try_get(0)?, row.try_get(1)?);
                    let (log_index, start): (i64, _) = (row.try_get(2)?, row.try_get(3)?);
                    let shard = ShardId(shard as u32);
                    Ok(PinnedState { shard, copy: copy as u64, log_index: log_index as u64, start })
                };
                rows.iter().map(begun).collect()
            }
            Source::Cluster(visitor) => {
                let begun = copy::begin(&visitor.cluster).await;
                let begun = begun.map_err(|error| anyhow!("{error}"))?.into_iter().map(|it| {
                    let (shard, copy, log_index) = (it.shard, it.copy, it.start.index.0);
                    let start = it.start.encode().map_err(|error| anyhow!(error))?;
                    Ok(PinnedState { shard, copy, log_index, start })
                });
                begun.collect()
            }
        }
    }

    /// Returns a chunk of pages of a state, and the start of the next chunk.
    pub async fn read(&self, of: &PinnedState, from: &[u8]) -> Result<(Vec<u8>, Option<Vec<u8>>)> {
        match self {
            Source::Gateway { client, read } => {
                let (shard, copy) = (of.shard.0 as i32, of.copy as i64);
                let row = in_time(client.query_one(read, &[&shard, &copy, &from]))
                    .await?
                    .map_err(said)?;
                Ok((row.try_get(0)?, row.try_get(1)?))
            }
            Source::Cluster(visitor) => {
                let shard = visitor.cluster.shards.client(of.shard)?;
                let piece = copy::read(&*shard, of.copy, from).await?;
                Ok((piece.pages, piece.next))
            }
        }
    }

    /// Sends a request of a continuous backup.
    pub async fn ask<T: DeserializeOwned>(&self, request: Request) -> Result<T> {
        let mut bytes = Vec::new();
        ciborium::into_writer(&request, &mut bytes)?;
        let answer: Vec<u8> = match self {
            Source::Gateway { client, .. } => {
                let sql = "SELECT cortex.backup_log($1)";
                let rows = in_time(client.query_typed(sql, &[(&bytes, Type::BYTEA)])).await?;
                let rows = rows.map_err(|error| {
                    match error.code() == Some(&SqlState::UNDEFINED_FUNCTION) {
                        true => {
                            anyhow!("a continuous backup needs a server of version 0.4 or later")
                        }
                        false => said(error),
                    }
                })?;
                rows.first().context("the gateway returned no row")?.try_get(0)?
            }
            Source::Cluster(visitor) => log::serve(&visitor.cluster, &bytes).await?,
        };
        Ok(ciborium::from_reader(&answer[..])?)
    }

    pub async fn leave(self) {
        if let Source::Cluster(visitor) = self {
            // If this fails, the membership expires a little later.
            let _ = visitor.cluster.report(Report::Leaving).await;
        }
    }
}

async fn in_time<T>(answer: impl Future<Output = T>) -> Result<T> {
    tokio::time::timeout(ANSWER_TIMEOUT, answer).await.context("the gateway does not answer")
}

/// Converts an error, keeping the server's message.
fn said(error: tokio_postgres::Error) -> anyhow::Error {
    match error.as_db_error() {
        Some(said) => match said.hint() {
            Some(hint) => anyhow!("{} ({hint})", said.message()),
            None => anyhow!("{}", said.message()),
        },
        None => error.into(),
    }
}
