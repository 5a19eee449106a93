//! The service through which nodes find their cluster, and `cortexdb init` creates it.
//!
//! A cluster is created only while every node of `--join` answers and none has a cluster. The node
//! with the lowest identity creates it, so repeated and concurrent commands choose the same node.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use anyhow::{Result, anyhow, bail, ensure};
use cortex_cluster::{
    Cluster,
    topology::{self, Stage},
};
use cortex_shard_api::{cluster::Identity, ids::NodeId};
use cortex_shard_rpc::{CallError, Service, ServiceClient, client::refused};
use cortex_telemetry::say;
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::{
    config::{InitConfig, NodeConfig, NodeTls, addresses},
    process::{client_config, replicas::MembersWatch},
};

pub(in crate::process) const SERVICE: &str = "cortexdb.Node";

/// Longest time by which an unreachable node delays the start of another node.
const ANSWER_WAIT: Duration = Duration::from_secs(2);

const PAUSE: Duration = Duration::from_millis(200);

#[derive(Clone, Serialize, Deserialize)]
pub(in crate::process) struct InitRequest {
    pub replicas: u8,
    pub shards: Option<u32>,
    /// SCRAM verifier for role postgres of a new database.
    pub verifier: Option<String>,
    /// True once the command has received `Progress::Copying`.
    pub has_begun: bool,
}

#[derive(Serialize, Deserialize)]
pub(in crate::process) enum Progress {
    Waiting(String),
    Copying { n_left: usize },
    Initialized(String),
    Refused(String),
}

#[derive(Serialize, Deserialize)]
pub(super) struct Status {
    node: Identity,
    address: String,
    cluster: Option<Identity>,
    is_registered: bool,
    serves_sql: bool,
}

/// The event that ends the wait of an empty node.
pub(super) enum Beginning {
    Join(Identity),
    Create(InitRequest),
}

/// A node's progress from its start to serving SQL, in the order of the public fields.
pub(super) struct Formation {
    node: Identity,
    address: String,
    /// The nodes of `--join`, or only this node.
    seeds: Vec<ServiceClient>,
    tls: Option<NodeTls>,
    creation: watch::Sender<Option<InitRequest>>,
    pub cluster: OnceLock<Identity>,
    pub members: OnceLock<MembersWatch>,
    pub registered: OnceLock<(Arc<Cluster>, NodeId)>,
    pub serves_sql: AtomicBool,
}

pub(in crate::process) fn describe(error: &CallError) -> String {
    match error {
        CallError::Mismatch { address, .. } => format!("{address} does not run \"cortexdb node\""),
        other => other.to_string(),
    }
}

impl Formation {
    pub fn new(config: &NodeConfig, node: Identity, address: &str) -> Result<Arc<Formation>> {
        let client = client_config(config.tls.as_ref());
        let seeds = addresses(config.join.as_deref().unwrap_or(address));
        Ok(Arc::new(Formation {
            node,
            address: address.to_owned(),
            seeds: seeds
                .iter()
                .map(|it| ServiceClient::new(it, &client))
                .collect::<Result<_, _>>()?,
            tls: config.tls.clone(),
            creation: watch::Sender::new(None),
            cluster: OnceLock::new(),
            members: OnceLock::new(),
            registered: OnceLock::new(),
            serves_sql: AtomicBool::new(false),
        }))
    }

    pub fn service(self: &Arc<Formation>) -> Service {
        let (asked, founder, this) = (self.clone(), self.clone(), self.clone());
        Service::new(SERVICE)
            .unary("status", move |(): ()| std::future::ready(asked.status()))
            .unary("create", move |request: InitRequest| {
                founder.creation.send_replace(Some(request));
                std::future::ready(())
            })
            .unary("init", move |request: InitRequest| {
                let this = this.clone();
                async move {
                    this.init(request).await.unwrap_or_else(|it| Progress::Waiting(it.to_string()))
                }
            })
    }

    fn status(&self) -> Status {
        Status {
            node: self.node,
            address: self.address.clone(),
            cluster: self.cluster.get().copied(),
            is_registered: self.registered.get().is_some(),
            serves_sql: self.serves_sql.load(Ordering::Relaxed),
        }
    }

    /// Asks all seeds concurrently.
    pub async fn survey(&self) -> Vec<Result<Status, CallError>> {
        let mut asked = Vec::new();
        for seed in &self.seeds {
            asked.push(async move {
                match seed.address() == self.address {
                    true => Ok(self.status()),
                    false => seed.unary(SERVICE, "status", &(), ANSWER_WAIT).await,
                }
            });
        }
        join_all(asked).await
    }

    /// Returns the cluster of this node and the reachable seeds. Fails if they have several.
    pub fn cluster_of(&self, answers: &[Result<Status, CallError>]) -> Result<Option<Identity>> {
        let own = self.status();
        let mut found = answers.iter().flatten().chain([&own]).filter(|it| it.cluster.is_some());
        let Some(first) = found.next() else { return Ok(None) };
        if let Some(other) = found.find(|it| it.cluster != first.cluster) {
            bail!(
                "{} and {} belong to different clusters: correct --join",
                first.address,
                other.address
            );
        }
        Ok(first.cluster)
    }

    /// Fails if a seed runs but rejects this node. It may have a cluster.
    pub async fn check_refusals(
        &self,
        answers: Vec<Result<Status, CallError>>,
        checks_certificates: bool,
    ) -> Result<()> {
        for (seed, answer) in self.seeds.iter().zip(answers) {
            let cause = match answer {
                Err(CallError::Unavailable { .. }) if checks_certificates => {
                    refused(seed.address(), self.tls.as_ref()).await
                }
                Ok(_) | Err(CallError::Unavailable { .. }) => None,
                Err(error) => Some(describe(&error)),
            };
            if let Some(cause) = cause {
                bail!("could not join {}: {cause}", seed.address());
            }
        }
        Ok(())
    }

    /// Waits until a seed has a cluster, or until this node is chosen to create the cluster.
    pub async fn await_beginning(&self) -> Result<Beginning> {
        let mut is_first = true;
        loop {
            let answers = self.survey().await;
            if let Some(cluster) = self.cluster_of(&answers)? {
                return Ok(Beginning::Join(cluster));
            }
            if let Some(request) = self.creation.borrow().clone() {
                return Ok(Beginning::Create(request));
            }
            self.check_refusals(answers, is_first).await?;
            if std::mem::take(&mut is_first) {
                say(format_args!(
                    "waiting for a cluster. To create one, run: cortexdb init --connect {}",
                    self.address
                ));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Takes the next step of `cortexdb init`. An error is a reason to wait.
    async fn init(&self, request: InitRequest) -> Result<Progress> {
        let answers = self.survey().await;
        let checked = InitConfig::check(request.replicas, request.shards);
        let existing = match checked.and_then(|()| self.cluster_of(&answers)) {
            Ok(existing) => existing,
            Err(error) => return Ok(Progress::Refused(error.to_string())),
        };
        if let Some((cluster, _)) = self.registered.get() {
            return self.replicate(cluster, &request, answers).await;
        }
        if existing.is_none() {
            let seeds = all_answered(answers)?.into_iter().zip(&self.seeds);
            if let Some((_, founder)) = seeds.min_by_key(|(status, _)| status.node) {
                founder.unary::<_, ()>(SERVICE, "create", &request, ANSWER_WAIT).await?;
            }
        }
        bail!("{} has not joined the cluster yet", self.address)
    }

    /// Declares the replication factor once all nodes have joined, and then reports the copies.
    async fn replicate(
        &self,
        cluster: &Arc<Cluster>,
        request: &InitRequest,
        answers: Vec<Result<Status, CallError>>,
    ) -> Result<Progress> {
        let (topology, members) = (cluster.fresh_topology().await?, cluster.fresh_members().await?);
        let n_nodes = topology.nodes.keys().filter(|it| topology::is_up(&members, **it)).count();
        let (n_shards, factor) =
            (members.shards().count(), topology.replication_factor.unwrap_or(1));
        if topology.stage == Stage::Initialized {
            for it in answers.iter().flatten().chain([&self.status()]) {
                ensure!(it.serves_sql || !request.has_begun, "{} is starting", it.address);
            }
            let layout =
                format!("nodes: {n_nodes}, shards: {n_shards}, replicas of each shard: {factor}");
            return Ok(Progress::Initialized(layout));
        }
        if request.has_begun {
            if let Some(error) = topology.moves.iter().find_map(|it| it.error.as_ref()) {
                bail!("{error}");
            }
            if let Some(shard) = topology.lacking_voters(&members) {
                ensure!(
                    topology.moves.iter().any(|it| it.is_open()),
                    "shard {shard} has too few voters"
                );
            }
        } else if let Some(asked) = request.shards.filter(|it| *it as usize != n_shards) {
            let cause = format!("the database has {n_shards} shards, not {asked}: omit --shards");
            return Ok(Progress::Refused(cause));
        } else {
            for it in all_answered(answers)? {
                let is_known = members.processes().any(|known| {
                    known.address == it.address && topology::is_up(&members, known.node)
                });
                ensure!(
                    it.is_registered && is_known,
                    "{} has not joined the cluster yet",
                    it.address
                );
            }
            let n_needed = usize::from(request.replicas);
            ensure!(n_nodes >= n_needed, "only {n_nodes} of {n_needed} nodes are up");
            topology::declare(cluster, request.replicas).await?;
        }
        Ok(Progress::Copying { n_left: topology.moves.iter().filter(|it| it.is_open()).count() })
    }
}

fn all_answered(answers: Vec<Result<Status, CallError>>) -> Result<Vec<Status>> {
    answers.into_iter().map(|it| it.map_err(|error| anyhow!(describe(&error)))).collect()
}
