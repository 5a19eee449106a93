//! The list of transactions that only some of their shards committed (docs/adr/0042).
//!
//! `audit` finds them. The meta shard stores each with names and keys as text, so an entry stays
//! readable after its table has changed.

mod audit;

use std::collections::BTreeMap;

use cortex_catalog::{Catalog, format::encode};
use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{
    Datum, Oid, ShardId, StorageId, TableDescriptor, TxnId,
    commits::{ParticipantRecord, RecordState, RekeyedRow, TableWrites},
    key,
    value::{ValueSettings, text},
};
use serde::{Deserialize, Serialize};

pub use self::audit::audit_now;
pub(crate) use self::audit::audit_periodically;
use crate::{
    catalog::{CatalogStore, head::Head},
    meta_keys::{self, PARTIAL_COMMITS},
    promotion::ANSWER_WAIT,
};

/// A partly committed transaction.
#[derive(Debug, Serialize, Deserialize)]
pub struct PartialCommit {
    pub txn: TxnId,
    pub micros: i64,
    pub parts: Vec<Part>,
    /// True if the transaction had schema changes, which were discarded.
    #[serde(default)]
    pub has_ddl: bool,
    #[serde(default)]
    pub missing: Vec<MissingRow>,
}

/// A row that has left its tenant, and has not arrived at the next.
#[derive(Debug, Serialize, Deserialize)]
pub struct MissingRow {
    /// Identifies the row within its partial commit.
    pub number: usize,
    /// The shard that has deleted it.
    pub shard: ShardId,
    pub table: Oid,
    pub storage: StorageId,
    pub values: Vec<Datum>,
    /// The values for the operator, who may need them after a change of the table.
    pub text: String,
    /// Why the row cannot be restored.
    pub error: Option<String>,
}

/// The writes of a partial commit to one table on one shard.
#[derive(Debug, Serialize, Deserialize)]
pub struct Part {
    pub shard: ShardId,
    pub is_committed: bool,
    /// `None` for notifications, and for storage that the catalog no longer had.
    pub table: Option<TableName>,
    pub n_writes: u64,
    pub keys: Vec<String>,
    pub has_all_keys: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct TableName {
    pub oid: Oid,
    pub database: String,
    pub schema: String,
    pub name: String,
}

fn key_of(txn: TxnId) -> Vec<u8> {
    [&PARTIAL_COMMITS[..], &txn.0.to_be_bytes()].concat()
}

/// Returns the partial commits that have been found and not cleared.
pub async fn list(store: &CatalogStore) -> Result<Vec<PartialCommit>, PgError> {
    let entries = store.meta().meta_scan(&PARTIAL_COMMITS).await?;
    entries.iter().map(|(_, value)| meta_keys::decode(value)).collect()
}

/// Returns the rows that await their restore. Fails unless all shards have confirmed the list.
pub async fn rows_to_restore(store: &CatalogStore) -> Result<Vec<MissingRow>, PgError> {
    audit_now(store).await?;
    let listed = tokio::time::timeout(ANSWER_WAIT, list(store)).await;
    let commits = listed.map_err(|_| audit::no_answer(ShardId::META))??;
    Ok(commits.into_iter().flat_map(|it| it.missing).filter(|it| it.error.is_none()).collect())
}

/// Removes a partial commit from the list. Fails with 42704 if it is not listed, and with 55000
/// while it has the only copy of a row that awaits its restore.
pub async fn clear(store: &CatalogStore, id: i64) -> Result<(), PgError> {
    let key = key_of(TxnId(id.cast_unsigned()));
    let Some(stored) = meta_keys::read(&**store.meta(), &key).await? else {
        return Err(PgError::new(
            SqlState::UNDEFINED_OBJECT,
            format!("partial commit {id} does not exist"),
        )
        .with_hint("Query cortex.partial_commits for the transaction IDs."));
    };
    let commit: PartialCommit = meta_keys::decode(&stored)?;
    if commit.missing.iter().any(|it| it.error.is_none()) {
        store.found_missing_rows.notify_one();
        return Err(PgError::new(
            SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE,
            format!("could not clear partial commit {id}: its missing rows are being restored"),
        )
        .with_hint("Retry in a few seconds. Query cortex.lock_waits if the error persists."));
    }
    Ok(meta_keys::delete(&**store.meta(), &key).await?)
}

/// Records the outcomes of restores: the number of each row, with its error if it stays missing.
pub async fn settle_rows(
    store: &CatalogStore,
    txn: TxnId,
    outcomes: &[(usize, Option<String>)],
) -> Result<(), PgError> {
    let outcomes = BTreeMap::from_iter(outcomes.iter().cloned());
    meta_keys::update(&**store.meta(), &key_of(txn), |stored| {
        let Some(stored) = stored else { return Ok(None) };
        let mut commit: PartialCommit = meta_keys::decode(stored)?;
        commit.missing.retain_mut(|row| {
            let Some(error) = outcomes.get(&row.number) else { return true };
            row.error.clone_from(error);
            error.is_some()
        });
        encode(&commit).map(Some)
    })
    .await
}

/// Adds a partial commit. Returns false if its schema changes have no outcome yet.
async fn add(
    store: &CatalogStore,
    txn: TxnId,
    record: &ParticipantRecord,
    states: &[(ShardId, RecordState)],
) -> Result<bool, PgError> {
    if Head::read(&**store.meta()).await?.pending == Some(txn) {
        return Ok(false);
    }
    let (catalog, mut parts) = (store.refresh().await?, Vec::new());
    for (shard, tables) in &record.participants {
        let (shard, is_committed) = (*shard, !states.contains(&(*shard, RecordState::Absent)));
        let empty = || Part {
            shard,
            is_committed,
            table: None,
            n_writes: 0,
            keys: Vec::new(),
            has_all_keys: true,
        };
        parts.extend(tables.iter().map(|writes| describe(&catalog, writes, empty())));
        parts.extend(tables.is_empty().then(empty));
    }
    // The committed rows were discarded with their new tables.
    if record.has_ddl && !parts.iter().any(|part| part.is_committed && part.table.is_some()) {
        return Ok(true);
    }
    tracing::warn!(txn = txn.0, "found a partial commit; see cortex.partial_commits");
    let is_absent = |shard: ShardId| states.contains(&(shard, RecordState::Absent));
    let moved =
        record.moved.iter().enumerate().filter(|(_, it)| !is_absent(it.from) && is_absent(it.to));
    let missing = moved.map(|(number, row)| missing_row(&catalog, number, row)).collect();
    let value = encode(&PartialCommit {
        txn,
        micros: record.micros,
        parts,
        has_ddl: record.has_ddl,
        missing,
    })?;
    // Another gateway may have listed the commit, and restored its rows since.
    let listed = |old: Option<&[u8]>| Ok(Some(old.map_or_else(|| value.clone(), Vec::from)));
    meta_keys::update::<PgError>(&**store.meta(), &key_of(txn), listed).await?;
    if !record.moved.is_empty() {
        store.found_missing_rows.notify_one();
    }
    Ok(true)
}

fn missing_row(catalog: &Catalog, number: usize, row: &RekeyedRow) -> MissingRow {
    let settings = ValueSettings { enums: catalog.enums.clone(), ..ValueSettings::default() };
    let table = catalog
        .tables
        .get(&row.table)
        .map(|it| &it.descriptor)
        .filter(|it| it.storage == row.storage);
    let shown = |(at, value): (usize, &Datum)| match table.and_then(|it| it.columns.get(at)) {
        Some(column) if column.dropped => None,
        _ if value.is_null() => Some("NULL".to_owned()),
        Some(column) => {
            let mut shown = String::new();
            text::format(value, column.ty.ty, &settings, &mut shown);
            Some(format!("'{}'", shown.replace('\'', "''")))
        }
        None => Some(format!("{value:?}")),
    };
    let text =
        format!("({})", Vec::from_iter(row.values.iter().enumerate().filter_map(shown)).join(", "));
    let RekeyedRow { table, storage, from, .. } = *row;
    MissingRow {
        number,
        shard: from,
        table,
        storage,
        values: row.values.clone(),
        text,
        error: None,
    }
}

fn describe(catalog: &Catalog, writes: &TableWrites, mut part: Part) -> Part {
    if let Some(table) = catalog.tables.values().find(|it| it.descriptor.storage == writes.storage)
    {
        let database =
            catalog.schemas.get(&table.schema).and_then(|it| catalog.database_name(it.database));
        let (table, database) = (&table.descriptor, database.unwrap_or_default().to_owned());
        let settings = ValueSettings { enums: catalog.enums.clone(), ..ValueSettings::default() };
        part.keys = writes.keys.iter().filter_map(|key| key_text(table, key, &settings)).collect();
        part.table = Some(TableName {
            oid: table.oid,
            database,
            schema: table.schema.clone(),
            name: table.name.clone(),
        });
    }
    let has_all_keys = writes.has_all_keys && part.keys.len() == writes.keys.len();
    Part { n_writes: writes.n_writes, has_all_keys, ..part }
}

/// Returns a key such as `(tenant, id)=(7, 1)`, or `None` for a table without a primary key.
fn key_text(table: &TableDescriptor, key: &[u8], settings: &ValueSettings) -> Option<String> {
    let mut row = vec![Datum::Null; table.columns.len()];
    key::decode_row_key(table, key, &key::row_key_columns(table), |_| true, &mut row).ok()?;
    let (mut names, mut values) = (Vec::new(), Vec::new());
    for at in &table.primary_key {
        let (column, mut value) = (&table.columns[*at], String::new());
        text::format(&row[*at], column.ty.ty, settings, &mut value);
        names.push(column.name.as_str());
        values.push(value);
    }
    (!names.is_empty()).then(|| format!("({})=({})", names.join(", "), values.join(", ")))
}
