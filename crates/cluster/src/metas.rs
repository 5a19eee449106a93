//! The meta processes, as each of them knows the others: from its replica of the meta shard.
//!
//! No other shard can record who leads the meta shard, so its terms carry that information. An
//! *epoch* is a range of terms. Elections and restarts stay within the epoch and lose no entry. A
//! recovery or a promotion without a quorum may lose entries, and begins the next epoch. A leader
//! that it replaced can therefore never reach its terms.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cortex_shard_api::{
    ShardError,
    client::ShardClient,
    cluster::{ClusterError, Identity},
    ids::{NodeId, Term},
    position::LogPosition,
    version::{VERSION_MIN, Versions},
};
use cortex_shard_node::Shard;

use super::{
    records::{PREFIX, Records},
    replica_set::refused,
};

/// Terms of one epoch: an election every second for 30 years.
pub(super) const EPOCH_TERMS: u64 = 1_000_000_000;

/// Returns the first term of the epoch that contains `term`.
pub fn epoch_of(term: Term) -> Term {
    Term(term.0 - term.0 % EPOCH_TERMS)
}

/// Returns the first term of the epoch after that of `term`.
pub fn next_epoch(term: Term) -> Term {
    Term(epoch_of(term).0 + EPOCH_TERMS)
}

/// Returns the first term after a recovery. An older copy does not know the epochs that began after
/// it, so the epoch is at least the number of seconds since November 2023.
pub fn recovery_epoch(term: Term) -> Term {
    let seconds = super::clock::now_micros().unsigned_abs() / 1_000_000;
    next_epoch(term).max(Term(seconds.saturating_sub(1_700_000_000) * EPOCH_TERMS))
}

/// The meta processes, as recorded in a replica of the meta shard.
#[derive(Clone, Debug, Default)]
pub struct MetaProcesses {
    /// Processes that elect the leader; empty without elections.
    pub voters: BTreeSet<NodeId>,
    pub all: Vec<(NodeId, String)>,
    pub identities: BTreeMap<Identity, NodeId>,
    /// Entries that the directories must contain, by node. Those of earlier epochs are left out.
    pub positions: BTreeMap<NodeId, LogPosition>,
    /// `Members::version`
    pub version: u32,
}

/// Cache of `MetaProcesses::logged`. A meta process reads the members many times per second.
#[derive(Default)]
pub struct LoggedMetas {
    entries: Option<Vec<(Bytes, Bytes)>>,
    decoded: MetaProcesses,
}

impl LoggedMetas {
    pub fn read(&mut self, shard: &Shard) -> Result<MetaProcesses, ShardError> {
        let entries = shard.logged_meta(&[PREFIX])?;
        if self.entries.as_ref() != Some(&entries) {
            self.decoded = MetaProcesses::of(Records::parse(&entries)?);
            self.entries = Some(entries);
        }
        let mut known = self.decoded.clone();
        known.positions.retain(|_, position| position.term >= epoch_of(shard.term()));
        Ok(known)
    }
}

impl MetaProcesses {
    /// Reads the members from a replica's log, including uncommitted changes, as Raft requires.
    pub fn logged(shard: &Shard) -> Result<MetaProcesses, ShardError> {
        LoggedMetas::default().read(shard)
    }

    /// Reads the members from a replica's state, without uncommitted changes.
    pub fn applied(shard: &Shard) -> Result<MetaProcesses, ShardError> {
        Ok(MetaProcesses::of(Records::parse(&shard.applied_meta(&[PREFIX])?)?))
    }

    fn of(Records { head, nodes, .. }: Records) -> MetaProcesses {
        let (voters, version) = (head.meta_voters, head.version);
        let mut known = MetaProcesses { voters, version, ..MetaProcesses::default() };
        for (node, record) in nodes.into_iter().filter(|(_, record)| record.is_meta) {
            known.identities.insert(record.node, node);
            known.positions.extend(record.position.map(|position| (node, position)));
            known.all.push((node, record.address));
        }
        known
    }

    /// Fails if this release does not speak the cluster's version.
    pub fn check_own_release(&self) -> Result<(), ClusterError> {
        check_release(self.version.max(VERSION_MIN), Versions::OURS)
    }

    /// Reads the committed members from the leader of the meta shard.
    pub async fn known_to(meta: &dyn ShardClient) -> MetaProcesses {
        match Records::open(meta).await {
            Ok(records) => MetaProcesses::of(records),
            Err(error) => {
                tracing::warn!(%error, "could not read the addresses of the other meta processes");
                MetaProcesses::default()
            }
        }
    }

    /// Returns the ID of the process at an address.
    pub fn at(&self, address: &str) -> Option<NodeId> {
        self.all.iter().find(|(_, it)| it == address).map(|(node, _)| *node)
    }

    /// Returns the voters other than the one at `address`; `None` without elections.
    pub fn voters_besides(&self, address: &str) -> Option<Vec<(NodeId, &str)>> {
        let others = self.all.iter().filter(|(_, it)| it != address);
        let others = others.filter(|(node, _)| self.voters.contains(node));
        (!self.voters.is_empty()).then(|| others.map(|(node, it)| (*node, &**it)).collect())
    }

    /// Returns the followers that are not voters yet.
    pub fn newcomers(&self) -> impl Iterator<Item = NodeId> {
        let all = self.all.iter().map(|(node, _)| *node);
        all.filter(|node| !self.voters.is_empty() && !self.voters.contains(node))
    }
}

/// Fails if a process does not support the cluster's protocol version.
pub(super) fn check_release(version: u32, speaks: Versions) -> Result<(), ClusterError> {
    let advice = if speaks.newest < version {
        "the cluster may store data of that version; start a release that supports it"
    } else if speaks.oldest > version {
        "upgrade all processes to the intermediate release first; see cortex.nodes"
    } else {
        return Ok(());
    };
    Err(refused(format!(
        "the cluster is at version {version} of the shard protocol, and this process speaks \
         {speaks}: {advice}"
    )))
}

/// Checks the release of a starting meta process, which no other process may be there to check. A
/// cluster that was stopped completely may restart with any later release.
pub async fn check_own_release(meta: &dyn ShardClient) -> Result<(), ClusterError> {
    MetaProcesses::of(Records::open(meta).await?).check_own_release()
}
