//! Records which edits of a device are applied, so that each takes effect once.
//!
//! As for subscriptions, an `Intent` is stored before a commit, and each shard stores a receipt
//! with its rows. Asking for a receipt also aborts a late commit, so the answers are final.

use std::collections::{BTreeMap, BTreeSet};

use cortex_cluster::{clock::now_micros, dependencies::Dependencies};
use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{
    ShardId,
    commits::{CommitNote, Receipt, Resolution},
};
use cortex_sync::protocol::{Conflict, Device};
use serde::{Deserialize, Serialize};

use super::Caller;
use crate::sync::{
    connection::{Connection, number, value},
    from_json,
    storage::{self, Origin},
    to_json,
};

/// A copy of a data directory repeats its edits if the original has pushed from more starts since.
const STREAMS_MAX: usize = 256;

/// The conflicts that the cluster keeps for each device, which has its own list. One push has
/// fewer.
const CONFLICTS_MAX: i64 = 20_000;

#[derive(Default, Serialize, Deserialize)]
struct Progress {
    /// The serial of the last receipt.
    serial: u64,
    intent: Option<Intent>,
    /// The stream that was used last comes last.
    streams: Vec<Stream>,
}

#[derive(Default, Serialize, Deserialize)]
struct Stream {
    id: i64,
    /// All edits up to this ID are finished.
    last: i64,
    /// The later edits that a partial commit has finished, or left in doubt.
    partial: BTreeMap<i64, Fate>,
}

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) enum Fate {
    Open,
    Finished,
    /// The edit may have taken effect in part, so it can only be listed.
    InDoubt,
}

/// The edits of one transaction of the cluster.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Intent {
    pub stream: i64,
    /// The shards on whose commits each edit depends, by its ID.
    pub edits: BTreeMap<i64, BTreeSet<ShardId>>,
    pub conflicts: Vec<Conflict>,
}

impl Intent {
    fn shards(&self) -> BTreeSet<ShardId> {
        self.edits.values().flatten().copied().collect()
    }
}

pub(super) struct Ledger<'l> {
    caller: &'l Caller,
    device: &'l Device,
    own: &'l mut Connection,
    receipt_slot: u64,
    /// Guards each write, so that only one of two concurrent requests of a device goes on.
    revision: i64,
    n_conflicts: i64,
    progress: Progress,
}

pub(super) async fn note_contact(caller: &Caller, device: &Device) -> Result<(), PgError> {
    let mut own = Connection::own(&caller.gateway, caller.database)?;
    let noted = async { Ledger::open(caller, device, &mut own).await?.save(0, &[]).await }.await;
    own.close().await;
    noted
}

impl<'l> Ledger<'l> {
    pub async fn open(
        caller: &'l Caller,
        device: &'l Device,
        own: &'l mut Connection,
    ) -> Result<Ledger<'l>, PgError> {
        storage::create(own).await?;
        let sql = "SELECT receipt_slot, revision, conflicts, progress FROM cortex_sync.ledgers \
                   WHERE device = $1";
        let row = loop {
            if let Some(row) = own.query(sql, &[value(device.id())]).await?.pop() {
                break row;
            }
            // An OID is unique among the devices and the subscriptions of all databases.
            let receipt_slot = caller.gateway.store.allocate_oid().await?;
            let row = [device.id(), device.name.clone(), caller.role.0.to_string()].map(Some);
            let row = row.into_iter().chain([value(receipt_slot.0)]).collect();
            let head = "INSERT INTO cortex_sync.ledgers (device, name, role, receipt_slot)";
            own.insert(head, &[row], "ON CONFLICT DO NOTHING").await?;
        };
        Ok(Ledger {
            caller,
            device,
            own,
            receipt_slot: Receipt::FIRST_PERMANENT_SLOT | number(&row[0]).cast_unsigned(),
            revision: number(&row[1]),
            n_conflicts: number(&row[2]),
            progress: from_json::<Option<_>>(row[3].as_deref())?.unwrap_or_default(),
        })
    }

    pub fn fate(&self, stream: i64, edit: i64) -> Fate {
        match self.progress.streams.iter().rfind(|it| it.id == stream) {
            Some(stream) if edit <= stream.last => Fate::Finished,
            stream => stream.and_then(|it| it.partial.get(&edit).copied()).unwrap_or(Fate::Open),
        }
    }

    /// Commits the role's transaction, which has written the edits of the intent. Returns the error
    /// of the commit, after which `fate` has its outcome.
    pub async fn commit(
        &mut self,
        role: &mut Connection,
        intent: Intent,
    ) -> Result<Option<PgError>, PgError> {
        let shards = intent.shards();
        if shards.is_empty() {
            return match role.command("COMMIT").await {
                Ok(()) => self.record(intent, &BTreeMap::new()).await.map(|()| None),
                Err(error) => Ok(Some(error)),
            };
        }
        // After a restore, the shards can have newer receipts than the ledger.
        self.progress.serial = now_micros().cast_unsigned().max(self.progress.serial + 1);
        let transaction = role.session.ensure_transaction();
        transaction.note = Some(CommitNote { receipt: Some(self.receipt()), ..Default::default() });
        // Sync cannot complete an edit that spans shards, so `cortex.partial_commits` must list it.
        transaction.keeps_record = intent.edits.values().any(|it| it.len() > 1);
        self.progress.intent = Some(intent);
        self.save(0, &[]).await?;
        // Without Raft, a promotion must not lose rows that the device has taken off its queue.
        let store = &self.caller.gateway.store;
        let written = Dependencies::on(store.cluster(), shards.iter().copied());
        if let Err(error) = role.command("COMMIT").await {
            return self.settle().await.map(|()| Some(error));
        }
        written.secure(store).await?;
        let intent = self.progress.intent.take().unwrap_or_default();
        self.record(intent, &shards.into_iter().map(|it| (it, Fate::Finished)).collect()).await?;
        Ok(None)
    }

    fn receipt(&self) -> Receipt {
        Receipt { slot: self.receipt_slot, serial: self.progress.serial }
    }

    /// Finds the outcome of the last commit, if that is open.
    pub async fn settle(&mut self) -> Result<(), PgError> {
        let Some(shards) = self.progress.intent.as_ref().map(Intent::shards) else { return Ok(()) };
        let (store, mut fates) = (&self.caller.gateway.store, BTreeMap::new());
        for shard in shards {
            let resolution = match store.shard(shard) {
                Ok(_) => store.led_shard(shard).await?.resolve_receipt(self.receipt()).await?,
                // The shard has been removed.
                Err(_) => Resolution::Forgotten,
            };
            let fate = match resolution {
                Resolution::Committed(_) => Fate::Finished,
                Resolution::Aborted => Fate::Open,
                Resolution::Forgotten => Fate::InDoubt,
            };
            fates.insert(shard, fate);
        }
        let intent = self.progress.intent.take().unwrap_or_default();
        self.record(intent, &fates).await
    }

    /// Stores the fates of the edits, which follow from those of their shards.
    pub async fn record(
        &mut self,
        mut intent: Intent,
        shards: &BTreeMap<ShardId, Fate>,
    ) -> Result<(), PgError> {
        let streams = &mut self.progress.streams;
        let known = streams.extract_if(.., |it| it.id == intent.stream).next();
        let mut stream = known.unwrap_or(Stream { id: intent.stream, ..Stream::default() });
        let is_aborted = !shards.is_empty() && shards.values().all(|it| *it == Fate::Open);
        let mut finished = BTreeSet::new();
        for (edit, own) in intent.edits.iter().filter(|_| !is_aborted) {
            let is_all = |fate| own.iter().all(|it| shards.get(it) == Some(&fate));
            if is_all(Fate::Finished) {
                stream.partial.insert(*edit, Fate::Finished);
                finished.insert(*edit);
            } else if !is_all(Fate::Open) {
                stream.partial.insert(*edit, Fate::InDoubt);
            }
        }
        if let Some(last) = finished.last().filter(|_| finished.len() == intent.edits.len()) {
            stream.last = stream.last.max(*last);
            stream.partial.retain(|edit, _| *edit > stream.last);
        }
        streams.push(stream);
        streams.drain(..streams.len().saturating_sub(STREAMS_MAX));
        intent.conflicts.retain(|it| finished.contains(&it.edit));
        self.save(finished.len(), &intent.conflicts).await
    }

    /// Fails with 55006 if another request has written the ledger. The ledger is then useless.
    async fn save(&mut self, n_edits: usize, conflicts: &[Conflict]) -> Result<(), PgError> {
        if conflicts.is_empty() {
            return self.update(n_edits).await;
        }
        self.own.command("BEGIN").await?;
        let saved = async {
            let first = self.n_conflicts;
            self.n_conflicts += conflicts.len() as i64;
            self.update(n_edits).await?;
            let stream = self.progress.streams.last().map_or(0, |it| it.id);
            let origin = Origin { device: self.device, role: self.caller.role, stream };
            storage::insert_conflicts(self.own, origin, first, conflicts).await?;
            if self.n_conflicts > CONFLICTS_MAX && first / 1000 != self.n_conflicts / 1000 {
                let sql = "DELETE FROM cortex_sync.conflicts WHERE device = $1 AND number < $2";
                let oldest = value(self.n_conflicts - CONFLICTS_MAX);
                self.own.execute(sql, &[value(self.device.id()), oldest]).await?;
            }
            Ok(())
        };
        let saved = saved.await;
        self.own.end(saved).await
    }

    async fn update(&mut self, n_edits: usize) -> Result<(), PgError> {
        let sql = "UPDATE cortex_sync.ledgers SET revision = revision + 1, progress = $3, name = $4, \
                   role = $5, pushed_edits = pushed_edits + $6, conflicts = $7, last_contact = now() \
                   WHERE device = $1 AND revision = $2";
        let mut values = vec![value(self.device.id()), value(self.revision)];
        values.extend([Some(to_json(&self.progress)?), value(&self.device.name)]);
        values.extend([value(self.caller.role.0), value(n_edits), value(self.n_conflicts)]);
        if self.own.execute(sql, &values).await? == 0 {
            let message = "another request of the device is being processed";
            return Err(PgError::new(SqlState::OBJECT_IN_USE, message).with_hint("Retry."));
        }
        self.revision += 1;
        Ok(())
    }

    /// Returns the conflicts of the edits between two IDs, also those of earlier requests.
    pub async fn conflicts(
        &mut self,
        stream: i64,
        ids: [i64; 2],
    ) -> Result<Vec<Conflict>, PgError> {
        let origin = Origin { device: self.device, role: self.caller.role, stream };
        storage::read_conflicts(self.own, origin, ids).await
    }
}
