//! Replication slots: a record in the meta shard, a log hold on every shard, and a lock while in use.
//!
//! The record is written first and deleted last. So any gateway can remove the remains of a slot
//! whose creator or whose temporary owner has failed.

use std::{sync::Arc, time::Duration};

use cortex_catalog::{Catalog, format::encode};
use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{
    Oid, ShardId,
    client::RequestContext,
    hybrid_clock,
    ids::Lsn,
    log_holds::{CHANGES_ONLY_SUFFIX, LogHold, LogStatus, SLOT_PREFIX},
    published::SINCE,
    value::counter::format_lsn,
};
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::{ChangeStream, Position, SlotSnapshot, current_lsn, cut, lost};
use crate::{
    advisory_client::objects::ObjectsHeld,
    backup::log::NAME_BYTES_MAX,
    catalog::{CatalogStore, objects::replication_slot},
    log_holds, meta_keys,
    promotion::ANSWER_WAIT,
};

/// Half of the log holds that a shard allows. The others are for backups.
pub const SLOTS_MAX: usize = 128;

/// A slot whose user has just disconnected is free within this time.
const RELEASE_WAIT: Duration = Duration::from_millis(500);

/// The time between two searches of one gateway for abandoned slots.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

/// The stored form of a slot.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Record {
    pub name: String,
    plugin: String,
    pub database: Oid,
    is_temporary: bool,
    /// The name of its log hold, which no other slot ever has.
    pub hold: String,
    pub bytes_max: u64,
    /// `None` while the slot is being created.
    pub position: Option<Position>,
}

impl Record {
    /// True if the slot ends with the session that has its lock.
    fn needs_owner(&self) -> bool {
        self.is_temporary || self.position.is_none()
    }

    fn has_database(&self, catalog: &Catalog) -> bool {
        catalog.database_name(self.database).is_some()
    }

    fn is_valid_on(&self, meta: &LogStatus) -> bool {
        meta.hold(&self.hold).is_some_and(|it| !it.is_invalid)
    }

    async fn read(store: &CatalogStore, name: &str) -> Result<Option<Record>, PgError> {
        let stored = meta_keys::read(&**store.meta(), &meta_keys::slot(name)).await?;
        stored.as_deref().map(meta_keys::decode).transpose()
    }

    async fn all(store: &CatalogStore) -> Result<Vec<Record>, PgError> {
        let stored = store.meta().meta_scan(&meta_keys::SLOTS).await?;
        stored.iter().map(|(_, value)| meta_keys::decode(value)).collect()
    }

    /// Stores a position, unless a later one is stored.
    pub(super) async fn save(&self, store: &CatalogStore, new: &Position) -> Result<(), PgError> {
        meta_keys::update(&**store.meta(), &meta_keys::slot(&self.name), |stored| {
            let stored = stored.map(meta_keys::decode::<Record>).transpose()?;
            let stored = stored.filter(|it| it.hold == self.hold);
            let mut record = stored.ok_or_else(|| undefined(&self.name))?;
            // A session that has lost its lock may still run.
            if record.position.as_ref().is_some_and(|it| it.confirmed > new.confirmed) {
                return Err(active(&self.name, None));
            }
            record.position = Some(new.clone());
            encode(&record).map(Some)
        })
        .await
    }

    async fn remove(&self, store: &CatalogStore) -> Result<(), PgError> {
        log_holds::release(store.cluster(), &self.hold).await?;
        meta_keys::update(&**store.meta(), &meta_keys::slot(&self.name), |stored| {
            let record = stored.map(meta_keys::decode::<Record>).transpose()?;
            Ok(record.filter(|it| it.hold != self.hold).and(stored).map(Vec::from))
        })
        .await
    }
}

/// A row of `pg_replication_slots`.
#[derive(Clone, Debug)]
pub struct SlotInfo {
    pub name: String,
    pub plugin: String,
    pub database: Oid,
    pub is_temporary: bool,
    pub active_pid: Option<i32>,
    pub restart_lsn: Lsn,
    pub confirmed_lsn: Lsn,
    pub is_lost: bool,
    /// On the shard that retains the most.
    pub n_retained_bytes: u64,
    pub bytes_max: u64,
}

/// Returns all slots. A shard that does not answer in time is left out of their figures.
pub async fn list(store: &Arc<CatalogStore>) -> Result<Vec<SlotInfo>, PgError> {
    let mut records = Record::all(store).await?;
    records.retain(|it| it.has_database(&store.current()));
    if records.is_empty() {
        return Ok(Vec::new());
    }
    let (shards, mut requests) = (store.cluster().shards.all(), Vec::new());
    for client in shards.values() {
        requests.push(async move {
            Some((client.id(), timeout(ANSWER_WAIT, client.log_status()).await.ok()?.ok()?))
        });
    }
    let statuses = Vec::from_iter(join_all(requests).await.into_iter().flatten());
    let locks = store.advisory().entries(ANSWER_WAIT).await;
    let info = |record: Record| {
        let lock = replication_slot(&record.name);
        let owner = locks.iter().find(|it| it.is_granted && it.request.lock == lock);
        let position =
            record.position.as_ref().filter(|_| owner.is_some() || !record.is_temporary)?;
        let holds = statuses.iter().filter_map(|(_, it)| Some((it.hold(&record.hold)?, it.end)));
        let is_released =
            |it: &(ShardId, LogStatus)| it.0 == ShardId::META && !record.is_valid_on(&it.1);
        Some(SlotInfo {
            active_pid: owner.map(|it| it.request.process_id),
            restart_lsn: position.restart_lsn(),
            confirmed_lsn: position.confirmed,
            is_lost: holds.clone().any(|it| it.0.is_invalid) || statuses.iter().any(is_released),
            n_retained_bytes: holds.map(|(hold, end)| hold.n_bytes(end.lsn)).max().unwrap_or(0),
            name: record.name,
            plugin: record.plugin,
            database: record.database,
            is_temporary: record.is_temporary,
            bytes_max: record.bytes_max,
        })
    };
    Ok(records.into_iter().filter_map(info).collect())
}

/// Returns true if a database has a slot. Unlike `list`, it asks only the meta shard.
pub async fn has_slot(store: &CatalogStore, database: Oid) -> Result<bool, PgError> {
    Ok(Record::all(store).await?.iter().any(|it| it.database == database))
}

/// Returns a valid slot that has not confirmed all `n_bytes` of a shard's changes.
pub(super) async fn lagging(
    store: &CatalogStore,
    shard: ShardId,
    n_bytes: u64,
) -> Result<Option<Record>, PgError> {
    let (records, meta) = (Record::all(store).await?, store.meta().log_status().await?);
    let lags = |it: &Position| it.cursors.get(&shard).map_or(0, |it| it.n_bytes) < n_bytes;
    Ok(records
        .into_iter()
        .find(|it| it.is_valid_on(&meta) && it.position.as_ref().is_some_and(lags)))
}

#[derive(Debug)]
pub struct NewSlot {
    pub name: String,
    pub plugin: String,
    pub database: Oid,
    pub is_temporary: bool,
    /// If false, shards stamp only row changes for the slot, and its snapshot must not be read.
    pub needs_snapshot: bool,
    /// The log that the slot may retain on each shard.
    pub bytes_max: u64,
}

/// The exclusive use of a slot. Dropping it releases the slot, and removes a temporary one.
#[derive(Debug)]
pub struct Slot {
    store: Arc<CatalogStore>,
    record: Record,
    /// `None` once the slot is released.
    lock: Option<ObjectsHeld>,
}

impl Slot {
    /// Creates a slot, and returns the snapshot that shows exactly the changes before it.
    pub async fn create(
        store: &Arc<CatalogStore>,
        NewSlot { name, plugin, database, is_temporary, needs_snapshot, bytes_max }: NewSlot,
        process_id: i32,
        context: &RequestContext,
    ) -> Result<(Slot, SlotSnapshot), PgError> {
        check_slot_name(&name)?;
        let exists = || {
            let message = format!("replication slot \"{name}\" already exists");
            PgError::new(SqlState::DUPLICATE_OBJECT, message)
        };
        let lock = lock(store, &name, process_id).await?.ok_or_else(exists)?;
        if read_locked(store, &name).await?.is_some() {
            return Err(exists());
        }
        if Record::all(store).await?.len() >= SLOTS_MAX {
            let message = "all replication slots are in use";
            return Err(PgError::new(SqlState::CONFIGURATION_LIMIT_EXCEEDED, message)
                .with_hint(format!("Drop a slot. A cluster can have {SLOTS_MAX}.")));
        }
        let suffix = if needs_snapshot { "" } else { CHANGES_ONLY_SUFFIX };
        let hold = format!("{SLOT_PREFIX}{name}:{:016x}{suffix}", rand::random::<u64>());
        let record = Record {
            name: name.clone(),
            plugin,
            database,
            is_temporary,
            hold,
            bytes_max,
            position: None,
        };
        // From here on, a failure or a cancellation removes the slot.
        let mut slot = Slot { store: store.clone(), record, lock: Some(lock) };
        let value = encode(&slot.record)?;
        meta_keys::update(&**store.meta(), &meta_keys::slot(&name), |stored| match stored {
            Some(stored) if stored != value => Err(exists()),
            _ => Ok(Some(value.clone())),
        })
        .await?;
        let hold = LogHold { name: slot.record.hold.clone(), bytes_max, ..LogHold::default() };
        log_holds::create(store.cluster(), hold).await?;
        let (position, snapshot) = cut::take(store, context).await?;
        slot.record.save(store, &position).await?;
        slot.record.position = Some(position);
        Ok((slot, snapshot))
    }

    /// Fails with 55006 if another session uses the slot for longer than `RELEASE_WAIT`.
    pub async fn acquire(
        store: &Arc<CatalogStore>,
        name: &str,
        process_id: i32,
    ) -> Result<Slot, PgError> {
        check_slot_name(name).map_err(|_| undefined(name))?;
        let Some(lock) = lock(store, name, process_id).await? else {
            let owners = store.advisory().entries(ANSWER_WAIT).await;
            let owner =
                owners.iter().find(|it| it.is_granted && it.request.lock == replication_slot(name));
            return Err(active(name, owner.map(|it| it.request.process_id)));
        };
        let record = read_locked(store, name).await?.ok_or_else(|| undefined(name))?;
        Ok(Slot { store: store.clone(), record, lock: Some(lock) })
    }

    pub fn name(&self) -> &str {
        &self.record.name
    }

    pub fn plugin(&self) -> &str {
        &self.record.plugin
    }

    pub fn database(&self) -> Oid {
        self.record.database
    }

    pub fn is_temporary(&self) -> bool {
        self.record.is_temporary
    }

    /// Returns the confirmed position at the time that the slot was created or acquired.
    pub fn confirmed_lsn(&self) -> Lsn {
        self.record.position.as_ref().map_or(Lsn(0), |it| it.confirmed)
    }

    pub async fn remove(mut self) -> Result<(), PgError> {
        self.record.remove(&self.store).await?;
        if let Some(lock) = self.lock.take() {
            lock.release().await;
        }
        Ok(())
    }

    /// Like a drop, but returns when the slot is free.
    pub async fn release(mut self) {
        if let Some(lock) = self.lock.take() {
            end_use(&self.store, &self.record, lock).await;
        }
    }

    /// Streams the transactions that end after `start` and after the confirmed position.
    pub async fn stream(&self, start: Lsn) -> Result<ChangeStream, PgError> {
        let (store, name) = (&self.store, self.name());
        let mut record = Record::read(store, name).await?.ok_or_else(|| undefined(name))?;
        let position = record.position.take().ok_or_else(|| undefined(name))?;
        if !record.is_valid_on(&store.meta().log_status().await?) {
            return Err(lost(name));
        }
        // Such a client has seen another history, and would silently skip transactions.
        if start > position.confirmed && start > current_lsn(store).await? {
            let start = format_lsn(start.0);
            let message =
                format!("requested starting point {start} is ahead of the changes of this cluster");
            return Err(PgError::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, message)
                .with_hint("Reset the consumer's stored position, and copy the tables again."));
        }
        Ok(ChangeStream::new(store.clone(), record, position, start))
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        if let Some(lock) = self.lock.take().filter(|_| self.record.needs_owner())
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let (store, record) = (self.store.clone(), self.record.clone());
            runtime.spawn(async move { end_use(&store, &record, lock).await });
        }
    }
}

async fn end_use(store: &CatalogStore, record: &Record, lock: ObjectsHeld) {
    if record.needs_owner()
        && let Err(error) = record.remove(store).await
    {
        tracing::debug!(slot = record.name, %error, "could not remove a slot yet");
    }
    lock.release().await;
}

/// Fails on a standby, and during a rolling upgrade.
pub fn check_available(store: &CatalogStore) -> Result<(), PgError> {
    if store.cluster().is_standby() {
        return Err(PgError::unsupported(
            "logical decoding cannot be used on a read-only gateway",
            "Connect to a gateway that accepts writes.",
        ));
    }
    if !store.cluster().supports(SINCE) {
        let message = "replication slots cannot be used until the whole cluster is upgraded";
        return Err(PgError::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, message)
            .with_hint("Upgrade the processes that cortex.nodes lists with the earlier release."));
    }
    Ok(())
}

async fn lock(
    store: &CatalogStore,
    name: &str,
    process_id: i32,
) -> Result<Option<ObjectsHeld>, PgError> {
    check_available(store)?;
    store.advisory().hold_objects_as(process_id, [replication_slot(name)], RELEASE_WAIT).await
}

/// Reads a slot whose lock the caller has just taken. An abandoned slot is removed instead.
async fn read_locked(store: &CatalogStore, name: &str) -> Result<Option<Record>, PgError> {
    let Some(record) = Record::read(store, name).await? else { return Ok(None) };
    if !record.needs_owner() && record.has_database(&*store.refresh().await?) {
        return Ok(Some(record));
    }
    record.remove(store).await.map(|()| None)
}

/// Starts a task that removes the slots of failed gateways and of dropped databases.
pub(crate) fn remove_abandoned_periodically(store: &Arc<CatalogStore>) {
    let store = Arc::downgrade(store);
    tokio::spawn(async move {
        loop {
            sleep(SWEEP_INTERVAL).await;
            let Some(store) = store.upgrade() else { return };
            if hybrid_clock::is_started()
                && !store.cluster().is_standby()
                && let Err(error) = remove_abandoned(&store).await
            {
                tracing::debug!(%error, "could not remove abandoned replication slots");
            }
        }
    });
}

async fn remove_abandoned(store: &CatalogStore) -> Result<(), PgError> {
    for record in Record::all(store).await? {
        if (record.needs_owner() || !record.has_database(&store.current()))
            && let Some(_lock) = store
                .advisory()
                .hold_objects([replication_slot(&record.name)], Duration::ZERO)
                .await?
        {
            read_locked(store, &record.name).await?;
        }
    }
    Ok(())
}

pub fn check_slot_name(name: &str) -> Result<(), PgError> {
    let is_allowed = |it: u8| it.is_ascii_lowercase() || it.is_ascii_digit() || it == b'_';
    let (code, fault) = match name.len() {
        0 => (SqlState::INVALID_NAME, "is too short"),
        length if length > NAME_BYTES_MAX => (SqlState("42622"), "is too long"),
        _ if !name.bytes().all(is_allowed) => {
            (SqlState::INVALID_NAME, "contains invalid character")
        }
        _ => return Ok(()),
    };
    Err(PgError::new(code, format!("replication slot name \"{name}\" {fault}")).with_hint(
        "Replication slot names may only contain lower case letters, numbers, and the underscore \
         character.",
    ))
}

fn undefined(name: &str) -> PgError {
    PgError::new(SqlState::UNDEFINED_OBJECT, format!("replication slot \"{name}\" does not exist"))
}

fn active(name: &str, process_id: Option<i32>) -> PgError {
    let owner = process_id.map_or_else(|| "another session".to_owned(), |it| format!("PID {it}"));
    let message = format!("replication slot \"{name}\" is active for {owner}");
    PgError::new(SqlState::OBJECT_IN_USE, message)
}
