//! Opens the directory of a replica, unless it is missing or outdated.
//!
//! Such a replica has lost entries that it acknowledged. It is *stopped*: it does not serve, vote
//! or lead until an operator acts.

use std::{path::Path, sync::Arc};

use anyhow::{Context, Result};
use cortex_shard_api::{
    ShardId, client::ShardClient, cluster::Replica, ids::Term, position::LogPosition,
};
use cortex_shard_node::{
    OpenError, OpenReport, Shard, ShardConfig, blocking, log::LogError, put_in_place,
    release_shard, simulation::Protection,
};
use cortex_telemetry::say;
use futures::future::join_all;

use super::Host;
use crate::data_dir::shard_name;

/// The names of the replicas' directories.
#[derive(Clone, Copy)]
pub(in crate::process) enum Layout {
    /// `has_own`: the process has created the shard that has its ID.
    Process { has_own: bool },
    /// The names of `cortexdb start`.
    Node,
}

/// Reason why a replica is stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::process) enum Fault {
    Missing,
    /// The directory lacks this entry.
    Outdated(LogPosition),
    /// The shard does not open, with this error.
    Unreadable(String),
    /// Like `Unreadable`, because a file is damaged.
    Damaged(String),
}

/// Reports an open replica as stopped until this is dropped. It neither follows nor leads, because
/// its log and that of another replica conflict.
pub(super) struct Parked<'a>(&'a Host, ShardId);

impl Drop for Parked<'_> {
    fn drop(&mut self) {
        self.0.parked.lock().remove(&self.1);
    }
}

/// State of a replica after `Host::prepare`.
pub(in crate::process) enum Prepared {
    Open(Arc<Shard>, Option<OpenReport>),
    /// The replica is new and has to be copied.
    New,
    Stopped(Fault),
}

impl Host {
    pub(super) fn config(&self, shard: ShardId) -> ShardConfig {
        let directory = match self.layout {
            Layout::Process { has_own: true } if shard.0 == self.node.0 => {
                self.data_dir.join("shard")
            }
            Layout::Process { .. } => self.data_dir.join("replicas").join(shard.to_string()),
            Layout::Node => self.data_dir.join(shard_name(shard)),
        };
        let open_tables_max = self.open_tables_max;
        ShardConfig { open_tables_max, ..ShardConfig::new(shard, directory) }
    }

    /// Returns the meta service's record of this process's replica.
    pub(super) fn record(&self, shard: ShardId) -> Option<Replica> {
        self.members.borrow().replicas_of(shard).find(|it| it.node == self.node).cloned()
    }

    /// Creates the process's own shard at its first start. The shard leads in the first term.
    pub(in crate::process) async fn create(&self, id: ShardId) -> Result<Prepared> {
        let is_used = |it: Replica| it.position.is_some() || it.term > Term(1);
        if self.record(id).is_some_and(is_used) {
            return self.prepare(id).await;
        }
        let (shard, report) = self.open_directory(id).await?;
        self.serve(&shard, Term(0));
        Ok(Prepared::Open(shard, Some(report)))
    }

    /// Opens a replica as a follower, if it is not open and its directory is current.
    pub(in crate::process) async fn prepare(&self, id: ShardId) -> Result<Prepared> {
        if let Some(shard) = self.open.lock().get(&id) {
            return Ok(Prepared::Open(shard.clone(), None));
        }
        let record = self.record(id);
        let position = record.as_ref().and_then(|it| it.position);
        if let Some(fault @ Fault::Outdated(lacked)) = self.stopped.lock().get(&id)
            && position == Some(*lacked)
        {
            return Ok(Prepared::Stopped(fault.clone()));
        }
        if !self.has_directory(id).await? {
            if record.is_some_and(|it| it.position.is_some() || it.leads || it.votes) {
                return Ok(self.stop(id, Fault::Missing));
            }
            self.stopped.lock().remove(&id);
            return Ok(Prepared::New);
        }
        let (shard, report) = match self.open_directory(id).await {
            Ok(opened) => opened,
            Err(error) => {
                // A copy would hide that the volume of the state is not mounted.
                let has_state = self.config(id).directory.join("state/keyspaces").exists();
                let fault = match error.downcast_ref().filter(|_| has_state) {
                    Some(OpenError::Corrupt { .. } | OpenError::Log(LogError::Corrupt { .. })) => {
                        Fault::Damaged
                    }
                    _ => Fault::Unreadable,
                };
                return Ok(self.stop(id, fault(format!("{error:#}"))));
            }
        };
        let status = shard.replica_status().await?;
        if let Some(lacked) = position.filter(|position| !position.is_in(&status))
            && !Protection::DirectoryCheck.is_off()
        {
            release_shard(shard).await?;
            return Ok(self.stop(id, Fault::Outdated(lacked)));
        }
        self.serve(&shard, record.map_or(status.term, |it| it.term.max(status.term)));
        Ok(Prepared::Open(shard, Some(report)))
    }

    /// Opens the replicas of other shards than `own`. A process that is ready without them would
    /// neither vote nor accept a promotion, so a rolling restart could take the quorum away.
    pub(in crate::process) async fn prepare_others(&self, own: ShardId) {
        let members = self.members.borrow().clone();
        let others = members.replicas.iter().filter(|it| it.node == self.node && it.shard != own);
        let prepare = async |shard: ShardId| {
            if let Err(error) = self.prepare(shard).await {
                let error = format!("{error:#}");
                tracing::warn!(%shard, error, "could not open a replica; retrying");
            }
        };
        join_all(others.map(|it| prepare(it.shard))).await;
    }

    /// True if the replica has a directory. Completes an interrupted replacement first.
    pub(super) async fn has_directory(&self, id: ShardId) -> Result<bool> {
        let directory = self.config(id).directory;
        let shown = directory.display().to_string();
        let exists = move || {
            super::damaged::finish_repair(&directory)?;
            put_in_place(&directory).map(|()| Shard::exists(&directory))
        };
        blocking(exists).await?.with_context(|| format!("could not read \"{shown}\""))
    }

    /// Opens the directory, or creates it. Other processes cannot reach the shard yet.
    pub(super) async fn open_directory(&self, id: ShardId) -> Result<(Arc<Shard>, OpenReport)> {
        let config = self.config(id);
        let (shard, report) = blocking(move || Shard::open_follower(config)).await??;
        shard.set_node(self.node);
        shard.set_peers(self.shuffle_peers());
        Ok((shard, report))
    }

    /// Makes an open replica reachable. It will only lead in terms after `used_term`.
    fn serve(&self, shard: &Arc<Shard>, used_term: Term) {
        let id = shard.id();
        self.used_terms.lock().insert(id, used_term);
        self.stopped.lock().remove(&id);
        self.open.lock().insert(id, shard.clone());
        self.server.add(shard.clone());
    }

    pub(super) fn park(&self, id: ShardId) -> Parked<'_> {
        self.parked.lock().insert(id);
        Parked(self, id)
    }

    /// Marks a replica as stopped, and logs each new reason once.
    fn stop(&self, id: ShardId, fault: Fault) -> Prepared {
        if self.stopped.lock().insert(id, fault.clone()).as_ref() != Some(&fault) {
            say(self.describe(id, &fault));
        }
        Prepared::Stopped(fault)
    }

    /// Returns the cause of a fault and the steps that repair it.
    fn describe(&self, id: ShardId, fault: &Fault) -> String {
        let (node, directory) = (self.node, self.config(id).directory);
        let directory = directory.display();
        let (cause, first) = match fault {
            Fault::Missing => ("is missing or empty (is a volume not mounted?)".to_owned(), ""),
            Fault::Outdated(lacked) => {
                let index = lacked.index;
                (format!("is outdated: it lacks log entry {index}, which this replica had"), "")
            }
            Fault::Damaged(error) => {
                return format!(
                    "the replica of shard {id} is stopped: \"{directory}\" could not be opened: \
                     {error}. It is copied again once another replica leads; without Raft, run \
                     cortex.promote({id}) if it was the leader. Without another replica, restore a \
                     backup or run \"cortexdb check\""
                );
            }
            Fault::Unreadable(error) => {
                (format!("could not be opened: {error}"), "move the directory away, ")
            }
        };
        let members = self.members.borrow();
        let repair = if members.replicas_of(id).count() > 1 {
            let promote = match members.replicas_of(id).next() {
                Some(leader) if leader.node == node && !leader.votes => {
                    format!("cortex.promote({id}), ")
                }
                _ => String::new(),
            };
            format!(
                "To copy the replica again instead, {first}run {promote}\
                 cortex.remove_replica({id}, {node}) and cortex.add_replica({id}, {node})"
            )
        } else if matches!(fault, Fault::Outdated(_)) {
            format!(
                "To give up the missing commits instead, run \
                 cortex.promote({id}, {node}, force => true)"
            )
        } else {
            "The shard has no other replica: without the directory, restore a backup".to_owned()
        };
        format!(
            "the replica of shard {id} is stopped: \"{directory}\" {cause}. Put the current \
             directory back and restart the process. {repair}"
        )
    }
}

/// Deletes the directory of a replica.
pub(super) fn remove(directory: &Path) -> std::io::Result<()> {
    // By another name first: half of a replica must not look like one.
    let gone = directory.with_extension("gone");
    std::fs::rename(directory, &gone)?;
    std::fs::remove_dir_all(gone)
}
