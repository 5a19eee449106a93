//! Converts the indexes of a hash table to the current format, while the table is read and written.
//!
//! 1. A schema change adds the new indexes, which all writers maintain from then on.
//! 2. Small transactions add the entries of the rows that were there before.
//! 3. A second schema change lets queries use the new indexes, and drops the old ones.
//!
//! An interrupted conversion leaves the new indexes hidden, and the next one completes them.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use cortex_errors::PgError;
use cortex_planner::bind::ddl::{
    ConversionStep, DdlCommand, QualifiedName, plan::needs_conversion,
};
use cortex_shard_api::{
    Datum, Oid, ShardError, TableDescriptor,
    client::{
        Access, Key, RequestContext, ScanRowsRequest, ScanSpec, ShardClient, WriteOp, WriteOutcome,
        WriteRequest,
    },
    descriptor::IndexState,
    key,
};

use super::change_schema;
use crate::{
    cross_shard::{directory::Directory, prober::Prober},
    session::{Session, environment::Environment, shared::Gateway},
};

/// Rows of one transaction. Their writers wait for a few milliseconds.
const BATCH_ROWS: usize = 1_024;

/// Each schema change or move of the table during the backfill starts another round.
const ROUNDS_MAX: usize = 16;

/// How long a round waits for the catalog version that a shard already demands.
const CATALOG_WAIT: Duration = Duration::from_secs(1);

/// Commits several transactions, so the session must not be in one.
pub(crate) async fn convert_indexes(session: &mut Session, oid: Oid) -> Result<(), PgError> {
    for _ in 0..ROUNDS_MAX {
        let Some(table) = unconverted(&session.environment(), oid) else { return Ok(()) };
        conversion_step(session, &table, ConversionStep::Begin).await?;
        let version = session.gateway.store.version();
        let Some(table) = unconverted(&session.environment(), oid) else { return Ok(()) };
        match fill_indexes(&session.gateway, session.request_base(), &table).await {
            Ok(()) => {
                let pending = table.indexes.iter().filter(|it| it.state != IndexState::Public);
                let filled = pending.map(|index| index.storage).collect();
                let step = ConversionStep::Finish { filled, epoch: table.epoch() };
                conversion_step(session, &table, step).await?;
            }
            Err(error) if error.is_stale => {
                session.gateway.store.changed(version, CATALOG_WAIT).await;
            }
            Err(error) => return Err(error),
        }
    }
    if unconverted(&session.environment(), oid).is_none() {
        return Ok(());
    }
    Err(PgError::schema_changed("The table kept changing while its indexes were converted."))
}

fn unconverted(env: &Environment<'_>, oid: Oid) -> Option<Arc<TableDescriptor>> {
    env.look_at_catalog();
    let table = env.catalog().tables.get(&oid)?.descriptor.clone();
    needs_conversion(&table).then_some(table)
}

async fn conversion_step(
    session: &mut Session,
    table: &TableDescriptor,
    step: ConversionStep,
) -> Result<(), PgError> {
    let schema = Some(table.schema.clone());
    let name = QualifiedName { schema, name: table.name.clone(), position: None };
    change_schema(session, &DdlCommand::ConvertIndexes { name, step }).await?;
    session.commit().await?;
    // A commit disables cancellation, but the rest of the conversion must stay cancellable.
    session.shield.begin_statement();
    Ok(())
}

pub(super) async fn fill_indexes(
    gateway: &Gateway,
    base: RequestContext,
    table: &Arc<TableDescriptor>,
) -> Result<(), PgError> {
    let filler = Filler { table, base };
    for shard in table.written_shards() {
        filler.fill_shard(&*gateway.shards.get(shard)?).await?;
    }
    let is_pending = |at: &usize| table.indexes[*at].state == IndexState::WriteOnly;
    for position in Vec::from_iter(table.global_indexes().filter(is_pending)) {
        let txn = (gateway.next_txn(), BTreeSet::new());
        let prober = Prober::new(gateway.store.clone(), filler.base.clone(), txn);
        Directory::new(table, position, false)?.fill(&prober).await?;
    }
    Ok(())
}

struct Filler<'a> {
    table: &'a Arc<TableDescriptor>,
    base: RequestContext,
}

impl Filler<'_> {
    async fn fill_shard(&self, shard: &dyn ShardClient) -> Result<(), PgError> {
        let prefix = key::storage_prefix(self.table.storage);
        let end = key::prefix_end(&prefix)
            .ok_or_else(|| PgError::internal("storage IDs are exhausted"))?;
        let mut start = Bytes::copy_from_slice(&prefix);
        loop {
            let keys = self.next_keys(shard, (start, end.clone())).await?;
            let Some(last) = keys.last() else { return Ok(()) };
            start = [last, &[0][..]].concat().into();
            for locked in self.fill(shard, keys).await? {
                self.fill(shard, vec![locked]).await?;
            }
            // Shards in this process never yield, and a cancellation needs that.
            tokio::task::yield_now().await;
        }
    }

    async fn next_keys(
        &self,
        shard: &dyn ShardClient,
        range: (Bytes, Bytes),
    ) -> Result<Vec<Key>, ShardError> {
        // At this timestamp no row has expired. Shard moves expect index entries for expired rows
        // too.
        let context = RequestContext { statement_micros: i64::MIN, ..self.base.clone() };
        let mut limit = BATCH_ROWS;
        loop {
            let spec = ScanSpec {
                table: self.table.clone(),
                columns: Vec::new(),
                with_identity: true,
                access: Access::KeyRanges(vec![range.clone()]),
                limit: Some(limit),
                batch_rows: limit,
            };
            let request = ScanRowsRequest { context: context.clone(), spec, reverse: false };
            match shard.scan_rows(request).await {
                Err(ShardError::LimitExceeded { .. }) if limit > 1 => limit = limit.div_ceil(8),
                rows => return Ok(rows?.into_iter().map(|row| row.key).collect()),
            }
        }
    }

    /// Returns the keys that were skipped because other transactions have locked them.
    async fn fill(&self, shard: &dyn ShardClient, keys: Vec<Key>) -> Result<Vec<Key>, PgError> {
        let request = WriteRequest {
            context: self.base.clone(),
            table: self.table.clone(),
            related: Arc::from([]),
            op: WriteOp::FillIndexes { keys },
            commit: true,
            returning: true,
            more: false,
            deferred: Arc::default(),
        };
        let invalid = || PgError::internal("invalid shard response to an index backfill");
        let WriteOutcome::Done { rows, .. } = shard.write(request).await? else {
            return Err(invalid());
        };
        let key_of = |row: Vec<Datum>| match &row[..] {
            [Datum::Bytea(key)] => Ok(Key::copy_from_slice(key)),
            _ => Err(invalid()),
        };
        rows.into_iter().map(key_of).collect()
    }
}
