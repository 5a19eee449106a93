//! Reports the log positions of a process's replicas to the meta service, and stores a position of
//! the meta shard in return.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result};
use cortex_cluster::metas::epoch_of;
use cortex_shard_api::{
    LogIndex, ShardId,
    client::ShardClient,
    cluster::ClusterError,
    damage::with_checksum,
    ids::Term,
    position::{LogPosition, POSITIONS_SINCE, PositionReport},
};
use cortex_shard_node::blocking;
use tokio::time::Instant;

use super::Host;
use crate::data_dir::{verify_text, write_durably};

/// File in the data directory: term, index and opening as decimal numbers.
const META_POSITION_FILE: &str = "cortexdb.meta-position";

/// The interval between reports grows with the cluster up to `WRITE_COST`, because the meta process
/// answers them all.
const INTERVAL_MIN: Duration = Duration::from_millis(200);
const INTERVAL_PER_PROCESS: Duration = Duration::from_millis(60);

/// Each report with new positions costs a write of the meta shard. Under constant load a process
/// sends one per `WRITE_COST`; after an idle period it may be `WRITE_CREDIT` ahead of that rate.
const WRITE_COST: Duration = Duration::from_secs(1);
const WRITE_CREDIT: Duration = Duration::from_secs(20);

/// State of the reports of one process.
pub(in crate::process) struct Reporter {
    path: PathBuf,
    /// Contents of the file.
    meta: Option<LogPosition>,
    /// Positions that the meta service has received since the members had this revision.
    reported: (u64, BTreeMap<ShardId, LogPosition>),
    /// Time until which earlier writes use up the rate.
    busy_until: Instant,
}

impl Reporter {
    /// Reads the stored position of the meta shard from a data directory.
    pub fn open(data_dir: &Path) -> Result<Reporter> {
        let path = data_dir.join(META_POSITION_FILE);
        let failed = || format!("could not read \"{}\"", path.display());
        let meta = match std::fs::read_to_string(&path) {
            Ok(text) => {
                verify_text(&text).with_context(failed)?;
                Some(parse(&text).with_context(failed)?)
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
            Err(error) => return Err(error).with_context(failed),
        };
        Ok(Reporter { path, meta, reported: Default::default(), busy_until: Instant::now() })
    }

    /// Returns the newest term of the meta shard that the process has stored.
    pub fn meta_term(&self) -> Term {
        self.meta.map_or(Term(0), |position| position.term)
    }

    /// Reports until it is dropped.
    pub async fn run(&mut self, host: &Host) -> std::convert::Infallible {
        loop {
            let interval = INTERVAL_PER_PROCESS * host.members.borrow().processes.len() as u32;
            tokio::time::sleep(interval.clamp(INTERVAL_MIN, WRITE_COST)).await;
            let has_credit = self.busy_until < Instant::now() + WRITE_CREDIT;
            if let Err(error) = self.report(host, has_credit).await {
                tracing::debug!(%error, "could not report the positions of the replicas");
            }
        }
    }

    /// Sends one report. It fails if the meta shard is outdated.
    pub async fn report(&mut self, host: &Host, with_positions: bool) -> Result<(), ClusterError> {
        let members = host.members.borrow().clone();
        // A stored position proves that the cluster's version had risen.
        if members.version < POSITIONS_SINCE && self.meta.is_none() {
            return Ok(());
        }
        if self.reported.0 != members.revision {
            self.reported = (members.revision, BTreeMap::new());
        }
        let mut positions = BTreeMap::new();
        let open = host.open.lock().clone();
        for (id, shard) in open {
            if with_positions && host.record(id).is_some() && members.version >= POSITIONS_SINCE {
                positions.insert(id, LogPosition::of(&shard.replica_status().await?));
            }
        }
        positions.retain(|id, position| self.reported.1.get(id) != Some(position));
        let mut stopped = host.parked.lock().clone();
        stopped.extend(host.stopped.lock().keys());
        let report = PositionReport {
            node: host.node,
            positions: positions.clone(),
            stopped,
            meta: self.meta,
        };
        let meta = host.meta.record_positions(report).await?;
        if !positions.is_empty() {
            self.busy_until = self.busy_until.max(Instant::now()) + WRITE_COST;
        }
        self.reported.1.extend(positions);
        let rank = |position: LogPosition| (epoch_of(position.term), position.index);
        if let Some(meta) = meta.filter(|meta| Some(rank(*meta)) > self.meta.map(rank)) {
            let text = format!("{} {} {}\n", meta.term, meta.index, meta.opening);
            let path = self.path.clone();
            match blocking(move || write_durably(&path, &with_checksum(&text))).await {
                Ok(Ok(())) => {}
                // A full disk must not end the reports.
                error => tracing::warn!(?error, "could not store the position of the meta shard"),
            }
            self.meta = Some(meta);
        }
        Ok(())
    }
}

fn parse(text: &str) -> Option<LogPosition> {
    let mut numbers = text.split_whitespace().map(|word| word.parse::<u64>().ok());
    let mut next = || numbers.next().flatten();
    Some(LogPosition { term: Term(next()?), index: LogIndex(next()?), opening: next()? })
}
