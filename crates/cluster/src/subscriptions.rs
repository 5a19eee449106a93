//! Stores subscriptions and their progress in the meta shard (docs/adr/0056).
//!
//! A subscription has four entries. Its `Progress` guards the writes of all four, so a worker that
//! has been replaced can change none. `cortex_session` runs the statements and the workers.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use cortex_catalog::format::encode;
use cortex_errors::PgError;
use cortex_shard_api::{
    Datum, Oid, ShardId,
    advisory::AdvisoryLock,
    client::{MetaWrite, ShardClient},
    descriptor::Placement,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{catalog::objects, meta_keys};

/// First protocol version with subscriptions.
pub const SINCE: u32 = 14;

const DEFINITION: u8 = 0;
const PROGRESS: u8 = 1;
const TABLES: u8 = 2;
const PLACEMENTS: u8 = 3;

/// The state that CREATE and ALTER SUBSCRIPTION set.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Definition {
    pub oid: Oid,
    pub database: Oid,
    pub name: String,
    pub owner: Oid,
    /// May contain a password.
    pub connection: String,
    pub publications: Vec<String>,
    pub slot: Option<String>,
    pub is_enabled: bool,
    pub is_streaming: bool,
    pub disables_on_error: bool,
    pub synchronous_commit: String,
    /// The commit LSN of the transaction to skip, or 0.
    pub skip_lsn: u64,
    /// The slot that a restored subscription had, until its worker streams again.
    pub restored_slot: Option<String>,
    /// Set for `sync = true`. Such a subscription has no slot, and its progress is in tables.
    #[serde(default)]
    pub sync: Option<SyncOptions>,
}

/// The options of a device's subscription (docs/adr/0064).
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct SyncOptions {
    pub interval: Duration,
    pub device_name: String,
}

/// A point in the publisher's stream. A change is at its transaction's commit LSN and its own LSN.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    pub commit_lsn: u64,
    /// 0 between two transactions.
    pub change_lsn: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum TableState {
    AwaitsCopy,
    /// Only some shards have committed the copy, with this many rows.
    PartlyCopied(u64),
    /// The table has the transactions that commit before this LSN from its copy. 0 without a copy.
    Ready(u64),
}

pub type Tables = BTreeMap<Oid, TableState>;

pub type Placements = BTreeMap<Oid, Placement>;

/// For each update that moves a row to another shard, the values that the publisher does not send.
pub type CarriedValues = Vec<(Position, Vec<(usize, Datum)>)>;

/// A commit that has begun. Its receipts on the shards have `Progress::serial`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Intent {
    /// The changes up to `end`, under the stored `Placements`.
    Batch { end: Position, shards: BTreeSet<ShardId>, carried: CarriedValues },
    /// The initial copy of a table, with the number of rows on each shard.
    Copy { table: Oid, lsn: u64, shards: BTreeMap<ShardId, u64> },
}

/// A batch that only some shards have committed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PartialBatch {
    pub end: Position,
    /// The rows that these shards owned under `placements` have all changes up to `end`.
    pub committed: BTreeSet<ShardId>,
    pub placements: Placements,
    pub carried: CarriedValues,
}

/// The error with which a worker has last stopped.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Failure {
    pub code: String,
    /// The message with its detail, which may show values.
    pub message: String,
    pub table: Option<String>,
    /// The commit LSN of the transaction that could not be applied.
    pub lsn: Option<u64>,
    pub is_in_copy: bool,
}

/// The last report of a running worker. Times are microseconds since 1970, or 0.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct WorkerReport {
    pub process_id: i32,
    pub reported_micros: i64,
    /// The table that is being copied.
    pub copied: Option<Oid>,
    pub received_lsn: u64,
    pub sent_micros: i64,
    pub received_micros: i64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Progress {
    /// Increases with each ALTER SUBSCRIPTION and each start of a worker.
    pub revision: u64,
    /// Increases with each `Intent` and each start of a worker.
    pub serial: u64,
    /// All changes before this position are applied.
    pub applied: Position,
    pub intent: Option<Intent>,
    pub partial: Vec<PartialBatch>,
    pub worker: Option<WorkerReport>,
    pub failure: Option<Failure>,
    pub n_apply_errors: u64,
    pub n_copy_errors: u64,
}

/// The entries of one subscription. `save` writes those that are named in `Changed`.
#[derive(Clone, Default)]
pub struct Subscription {
    pub definition: Definition,
    pub progress: Progress,
    pub tables: Tables,
    /// The placements of the tables of `Intent::Batch`. They are large and rarely change.
    pub placements: Placements,
    /// The stored form of `progress`.
    guard: Option<Vec<u8>>,
}

/// The entries that `Subscription::save` writes.
#[derive(Clone, Copy, PartialEq)]
pub enum Changed {
    Progress,
    ProgressAndPlacements,
    All,
}

fn prefix(kind: u8) -> Vec<u8> {
    [&meta_keys::SUBSCRIPTIONS[..], &[kind]].concat()
}

fn key(kind: u8, oid: Oid) -> Vec<u8> {
    [&prefix(kind)[..], &oid.0.to_be_bytes()].concat()
}

async fn read<T: DeserializeOwned>(
    meta: &dyn ShardClient,
    kind: u8,
    oid: Oid,
) -> Result<Option<T>, PgError> {
    meta_keys::read(meta, &key(kind, oid)).await?.as_deref().map(meta_keys::decode).transpose()
}

/// Returns the subscriptions of all databases.
pub async fn definitions(meta: &dyn ShardClient) -> Result<Vec<Definition>, PgError> {
    let entries = meta.meta_scan(&prefix(DEFINITION)).await?;
    entries.iter().map(|(_, value)| meta_keys::decode(value)).collect()
}

pub async fn progress(meta: &dyn ShardClient, oid: Oid) -> Result<Option<Progress>, PgError> {
    read(meta, PROGRESS, oid).await
}

/// True if a subscription was altered or dropped since this revision, or has a newer worker.
pub async fn is_replaced(meta: &dyn ShardClient, oid: Oid, revision: u64) -> Result<bool, PgError> {
    Ok(progress(meta, oid).await?.is_none_or(|it| it.revision != revision))
}

/// Returns the lock of the gateway that runs a worker. Safety does not depend on it.
pub fn worker_lock(oid: Oid) -> AdvisoryLock {
    objects::name(Oid::INVALID, &format!("subscription worker {}", oid.0))
}

/// Returns the lock that a device holds during a round of sync.
pub fn round_lock(oid: Oid) -> AdvisoryLock {
    objects::name(Oid::INVALID, &format!("sync round {}", oid.0))
}

/// Returns the lock under which a database gets the tables of sync.
pub fn sync_tables_lock(database: Oid) -> AdvisoryLock {
    objects::name(Oid::INVALID, &format!("sync tables {}", database.0))
}

/// Returns the lock that orders the statements about one name.
pub fn name_lock(database: Oid, name: &str) -> AdvisoryLock {
    objects::name(Oid::INVALID, &format!("subscription {} {name}", database.0))
}

impl Subscription {
    pub fn new(definition: Definition) -> Subscription {
        Subscription { definition, ..Subscription::default() }
    }

    /// Reads the guard first, so that `save` fails if the other entries are newer.
    pub async fn read(meta: &dyn ShardClient, oid: Oid) -> Result<Option<Subscription>, PgError> {
        let Some(found) = Subscription::read_for_view(meta, oid).await? else { return Ok(None) };
        let placements = read(meta, PLACEMENTS, oid).await?.unwrap_or_default();
        Ok(Some(Subscription { placements, ..found }))
    }

    /// Like `read`, but without the placements. The result must not be saved.
    pub async fn read_for_view(
        meta: &dyn ShardClient,
        oid: Oid,
    ) -> Result<Option<Subscription>, PgError> {
        let Some(guard) = meta_keys::read(meta, &key(PROGRESS, oid)).await? else {
            return Ok(None);
        };
        let Some(definition) = read(meta, DEFINITION, oid).await? else { return Ok(None) };
        Ok(Some(Subscription {
            definition,
            progress: meta_keys::decode(&guard)?,
            tables: read(meta, TABLES, oid).await?.unwrap_or_default(),
            placements: Placements::new(),
            guard: Some(guard.to_vec()),
        }))
    }

    /// Fails with 40001 if another process has written the subscription since it was read.
    pub async fn save(&mut self, meta: &dyn ShardClient, changed: Changed) -> Result<(), PgError> {
        let (oid, progress) = (self.definition.oid, encode(&self.progress)?);
        let write = |kind, value| MetaWrite { key: key(kind, oid), value: Some(value) };
        let mut writes = vec![write(PROGRESS, progress.clone())];
        if changed != Changed::Progress {
            writes.push(write(PLACEMENTS, encode(&self.placements)?));
        }
        if changed == Changed::All {
            writes.push(write(DEFINITION, encode(&self.definition)?));
            writes.push(write(TABLES, encode(&self.tables)?));
        }
        meta.meta_write((key(PROGRESS, oid), self.guard.clone()), writes).await?;
        self.guard = Some(progress);
        Ok(())
    }

    /// Fails like `save`.
    pub async fn delete(&self, meta: &dyn ShardClient) -> Result<(), PgError> {
        let oid = self.definition.oid;
        let writes = [DEFINITION, PROGRESS, TABLES, PLACEMENTS]
            .map(|kind| MetaWrite { key: key(kind, oid), value: None });
        meta.meta_write((key(PROGRESS, oid), self.guard.clone()), writes.into()).await?;
        Ok(())
    }
}

/// Disables the subscriptions of a restored backup, and takes their slots away. The original
/// cluster may still need those slots, also after DROP SUBSCRIPTION in the copy.
pub(crate) async fn detach_all(meta: &dyn ShardClient) -> Result<(), PgError> {
    for Definition { oid, .. } in definitions(meta).await? {
        let Some(mut subscription) = Subscription::read(meta, oid).await? else { continue };
        let definition = &mut subscription.definition;
        definition.is_enabled = false;
        // The slot name of a device refers to its own tables.
        if definition.sync.is_none() {
            definition.restored_slot = definition.slot.take().or(definition.restored_slot.take());
        }
        (subscription.progress.worker, subscription.progress.failure) = (None, None);
        subscription.save(meta, Changed::All).await?;
    }
    Ok(())
}
