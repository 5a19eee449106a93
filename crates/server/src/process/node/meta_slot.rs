//! Runs a meta replica for as long as the topology assigns one to the node.

use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use cortex_cluster::topology::{Node, Topology};
use cortex_shard_api::{
    ShardId,
    cluster::{Identity, Members},
    ids::NodeId,
};
use cortex_shard_node::{Shard, put_in_place};
use cortex_telemetry::say;

use crate::{
    data_dir::node::{meta_identity, retire_meta, write_meta_identity},
    process::{
        meta::{MetaReplica, MetaSetup, open_shard},
        meta_addresses,
    },
};

/// Pause before a replica that could not be opened is tried again.
const REOPEN_PAUSE: Duration = Duration::from_secs(5);

pub(super) struct MetaSlot {
    setup: MetaSetup,
    data_dir: PathBuf,
    /// Identity of the replica in the data directory.
    stored: Option<Identity>,
    /// `None` also while the stored replica is missing, unreadable or outdated.
    pub running: Option<MetaReplica>,
    /// The time of the last start, if it failed.
    failed_at: Option<Instant>,
}

impl MetaSlot {
    /// Starts the stored replica. The cluster may need its vote before the node can join.
    pub async fn open(setup: MetaSetup, data_dir: PathBuf) -> Result<MetaSlot> {
        let has_others = meta_addresses::read(&data_dir).contains(',');
        let mut slot = MetaSlot {
            setup,
            stored: meta_identity(&data_dir)?,
            data_dir,
            running: None,
            failed_at: None,
        };
        match slot.start().await {
            Err(error) if has_others => log_stopped(&error),
            started => started?,
        }
        Ok(slot)
    }

    async fn start(&mut self) -> Result<()> {
        let Some(identity) = self.stored else { return Ok(()) };
        self.failed_at = Some(Instant::now());
        let directory = &self.setup.config.directory;
        put_in_place(directory)?;
        ensure!(
            Shard::exists(directory),
            "{} is missing or empty (is a volume not mounted?)",
            directory.display()
        );
        let shard = open_shard(&self.setup.config).await?;
        self.running = Some(MetaReplica::start(self.setup.clone(), identity, false, shard).await?);
        self.failed_at = None;
        Ok(())
    }

    /// Repeats a failed start, whose cause may have ended. The cluster may need this vote.
    pub async fn retry_start(&mut self) {
        if self.failed_at.is_some_and(|it| it.elapsed() >= REOPEN_PAUSE)
            && let Err(error) = self.start().await
        {
            tracing::debug!(%error, "could not open the meta replica; retrying");
        }
    }

    /// Returns when the replica has failed. The caller must then call `close`.
    pub async fn await_failure(&mut self) {
        match &mut self.running {
            Some(replica) => log_stopped(&replica.failure().await),
            None => std::future::pending().await,
        }
    }

    /// Gives up a replica that the cluster has removed, and copies a newly assigned replica.
    pub async fn apply(
        &mut self,
        topology: &Topology,
        members: &Members,
        node: NodeId,
    ) -> Result<()> {
        let assigned = topology.nodes.get(&node).and_then(Node::assigned_meta);
        if let Some(stored) = self.stored {
            if topology.metas.contains_key(&stored)
                || assigned == Some(stored) && self.running.is_some()
            {
                return Ok(());
            }
            if let Some(replica) = self.running.take() {
                replica.release().await?;
            }
            retire_meta(&self.data_dir)?;
            self.stored = None;
            say("the meta replica of this node is removed");
        }
        // A voter that has lost its files must not vote again under the same ID.
        let has_voted = topology.replica(members, ShardId::META, node).is_some_and(|it| it.votes);
        let Some(identity) = assigned.filter(|_| !has_voted) else { return Ok(()) };
        retire_meta(&self.data_dir)?;
        self.setup.copy(identity, &meta_addresses::of(members).join(",")).await?;
        write_meta_identity(&self.data_dir, identity)?;
        self.stored = Some(identity);
        self.start().await
    }

    pub async fn close(&mut self) -> Result<()> {
        match self.running.take() {
            Some(replica) => replica.close().await,
            None => Ok(()),
        }
    }
}

fn log_stopped(error: &anyhow::Error) {
    say(format_args!(
        "the meta replica is stopped: {error:#}. This node keeps running with its data directory, \
         and copies the replica again after the removal that cortex.problems shows"
    ));
}
