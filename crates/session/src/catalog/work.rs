//! Performs the work that a schema change needs on shards, inside the session's transaction.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use cortex_cluster::{
    catalog::{
        CatalogStore,
        changes::{ChangeHandle, Phase, TableChange, kind_of},
    },
    clock::now_micros,
};
use cortex_errors::{PgError, SqlState};
use cortex_functions::scalar;
use cortex_planner::{
    bind::ddl::plan::{Violation, Work, check_counter, columns_of, nextval_sequence},
    catalog::Catalog,
};
use cortex_shard_api::{
    Datum, ScalarExpr, ShardError, ShardId, SqlType, StorageId, TableDescriptor, TypeMod,
    client::{
        Access, OnConflict, Row, SCAN_ROWS_MAX, ScanRowsRequest, ScanSpec, SequenceSpec, StoredRow,
        TableLock, WriteOp, WriteRequest,
    },
    key, row,
};
use futures::future::try_join_all;

use super::DdlContext;
use crate::{
    cross_shard::{directory::Directory, prober::Prober},
    ddl::online_index::as_build_error,
    transaction::deadlocks::DeadlockDetector,
};

/// Rows in the first read from a shard, when the row size is still unknown.
const FIRST_READ_ROWS: usize = 64;

/// Bytes of rows in one read. Their decoded values should stay in the processor's cache.
const READ_BYTES: usize = 256 << 10;

/// Returns the table with the checks that rewritten rows must pass. Rows may be older than a
/// constraint that is NOT VALID, or come from a session with another time zone. So an existing
/// check is repeated only if one of its columns gets new values.
/// `columns` computes the new row; it is empty if rows are copied unchanged.
fn with_valid_checks(
    from: &TableDescriptor,
    to: &TableDescriptor,
    columns: &[ScalarExpr],
    catalog: &Catalog,
) -> TableDescriptor {
    let not_valid = catalog.tables.get(&to.oid).map(|known| &known.not_valid);
    let is_computed = |at: usize| {
        let is_copy =
            |it: &ScalarExpr| matches!(it, ScalarExpr::Column { position, .. } if *position == at);
        columns.get(at).is_some_and(|column| !is_copy(column))
    };
    let mut table = to.clone();
    // Subscribers have these rows, unless `cortex.undrop` adds them from a retained table.
    table.published.take_if(|_| from.oid == to.oid);
    // A stored value may come from an earlier body of a function.
    let computed = Vec::from_iter((0..columns.len()).filter(|at| is_computed(*at)));
    table.generated.retain(|it| {
        it.is_recomputed_by(&computed)
            || from.generation(it.column).is_none_or(|old| !old.is_same(&it.expr))
    });
    table.checks.retain(|check| {
        if not_valid.is_some_and(|not_valid| not_valid.contains(&check.oid)) {
            return false;
        }
        let mut used = BTreeSet::new();
        columns_of(&check.expr, &mut used);
        let mut before = from.checks.iter();
        used.into_iter().any(is_computed) || !before.any(|old| old.expr.is_same(&check.expr))
    });
    table
}

/// Performs one work item. `catalog` is the version that the command produces. `shards` collects
/// the shards that the transaction touched, and `fresh` the storage that it may have filled.
pub async fn run(
    work: &Work,
    store: &Arc<CatalogStore>,
    catalog: &Catalog,
    context: &DdlContext<'_>,
    shards: &mut BTreeSet<ShardId>,
    fresh: &mut BTreeSet<StorageId>,
    progress: Option<&ChangeHandle>,
) -> Result<(), PgError> {
    match work {
        Work::Lock(table) => {
            // Few schema changes wait at once, so they need not share their searches.
            let deadlocks = DeadlockDetector::new(store.clone());
            deadlocks.watch_table(lock(table, store, context, shards)).await
        }
        Work::BuildIndex { table, index } => {
            fresh.insert(table.indexes[*index].storage);
            for id in table.written_shards() {
                shards.insert(id);
                let shard = store.shard(id)?;
                let built = shard.build_index(&context.request, table.clone(), *index).await;
                built.map_err(write_error)?;
            }
            fill_directories(table, Some(*index), store, context, shards).await
        }
        Work::Rewrite { from, to } => {
            note_storages(to, fresh);
            let to = Arc::new(with_valid_checks(from, to, &[], catalog));
            for id in from.written_shards() {
                shards.insert(id);
                store.shard(id)?.rewrite_table(&context.request, from.clone(), to.clone()).await?;
            }
            fill_directories(&to, None, store, context, shards).await
        }
        Work::Convert { from, to, columns } => {
            note_storages(to, fresh);
            // The foreign keys are still satisfied, so their other tables need no check.
            let mut target = with_valid_checks(from, to, columns, catalog);
            target.foreign_keys.clear();
            target.referenced_by.clear();
            let to = Arc::new(target);
            let conversion = Conversion { from, to, columns, store, catalog, context, progress };
            conversion.run(shards).await?;
            fill_directories(&conversion.to, None, store, context, shards).await
        }
        Work::Verify { catalog, sql, violation } => {
            match context.host.first_row(catalog, sql).await? {
                None => Ok(()),
                Some(row) => Err(violation_error(violation, &row)),
            }
        }
        Work::CheckSequence { shard, spec } => check_sequence(store, *shard, spec).await,
        Work::SetSequence { shard, spec, state } => {
            Ok(store.led_shard(*shard).await?.sequence_set(spec, *state).await?)
        }
    }
}

async fn check_sequence(
    store: &CatalogStore,
    home: ShardId,
    spec: &SequenceSpec,
) -> Result<(), PgError> {
    let state = store.led_shard(home).await?.sequence_get(spec).await?;
    Ok(check_counter(spec, state.map_or(spec.start, |state| state.last_value))?)
}

/// Repeats `Work::CheckSequence` at the commit, because other sessions have taken values meanwhile.
pub(super) async fn check_narrowed_sequences(
    store: &CatalogStore,
    base: &Catalog,
    next: &Catalog,
) -> Result<(), PgError> {
    let narrowed = base.sequences.changes(&next.sequences).filter_map(|(_, old, new)| {
        let (old, new) = (&old?.spec, new?);
        let is_narrower = new.spec.min > old.min || new.spec.max < old.max;
        (is_narrower && new.spec.storage == old.storage).then(|| new.clone())
    });
    for sequence in Vec::from_iter(narrowed) {
        check_sequence(store, sequence.home, &sequence.spec).await?;
    }
    Ok(())
}

/// Fills the directory of a new global index, or of all those of a new storage.
async fn fill_directories(
    table: &Arc<TableDescriptor>,
    only: Option<usize>,
    store: &Arc<CatalogStore>,
    context: &DdlContext<'_>,
    shards: &mut BTreeSet<ShardId>,
) -> Result<(), PgError> {
    let positions = table.global_indexes().filter(|at| only.is_none_or(|only| only == *at));
    for position in Vec::from_iter(positions) {
        let txn = context.request.txn;
        let txn = txn.ok_or_else(|| PgError::internal("a schema change needs a transaction"))?;
        shards.extend(table.shards());
        let prober = Prober::new(store.clone(), context.request.clone(), (txn, shards.clone()));
        Directory::new(table, position, true)?.fill(&prober).await.map_err(as_build_error)?;
    }
    Ok(())
}

/// Checks that the shards of new tables are reachable. An error that gives the cause is more useful
/// than a table that cannot store rows.
pub async fn expect_new_tables(
    before: &Catalog,
    after: &Catalog,
    store: &CatalogStore,
) -> Result<(), PgError> {
    let changes = before.tables.changes(&after.tables);
    let created = changes.filter_map(|(_, old, new)| new.filter(|_| old.is_none()));
    let shards: BTreeSet<ShardId> =
        created.flat_map(|table| table.descriptor.written_shards()).collect();
    let asked = shards.into_iter().map(|id| async move {
        match store.led_shard(id).await?.status().await?.poisoned {
            Some(reason) => Err(PgError::from(ShardError::Poisoned { shard: id, reason })),
            None => Ok(()),
        }
    });
    try_join_all(asked).await.map(drop)
}

fn note_storages(table: &TableDescriptor, fresh: &mut BTreeSet<StorageId>) {
    fresh.insert(table.storage);
    fresh.extend(table.indexes.iter().map(|index| index.storage));
}

/// Locks the table exclusively: in this gateway until the catalog is published, and on its shards
/// until they commit.
async fn lock(
    table: &Arc<TableDescriptor>,
    store: &CatalogStore,
    context: &DdlContext<'_>,
    shards: &mut BTreeSet<ShardId>,
) -> Result<(), PgError> {
    let request = &context.request;
    let txn =
        request.txn.ok_or_else(|| PgError::internal("a schema change needs a transaction"))?;
    store.locks().lock(txn, table.oid, TableLock::Exclusive, request.lock_timeout).await?;
    for id in table.shards() {
        let shard = store.led_shard(id).await?;
        shards.insert(id);
        shard.lock_table(request, table.oid, TableLock::Exclusive).await?;
    }
    Ok(())
}

/// Registers a change that moves rows, for progress views and waiting sessions. Returns `None` for
/// other work.
pub fn announce(
    work: &Work,
    store: &CatalogStore,
    context: &DdlContext<'_>,
) -> Option<ChangeHandle> {
    let (Work::Convert { from, to, .. }, Some(txn)) = (work, context.request.txn) else {
        return None;
    };
    Some(store.locks().changes().begin(TableChange {
        txn,
        process_id: context.process_id,
        schema: to.schema.clone(),
        table: to.name.clone(),
        oid: to.oid,
        from: kind_of(from),
        to: kind_of(to),
        phase: Phase::Waiting,
        rows_done: 0,
        rows_total: None,
        started_micros: now_micros(),
    }))
}

/// Copies the rows of `from` to `to`. Reads one shard after another in key order, in bounded
/// batches, and writes each batch to its target shards in parallel.
struct Conversion<'a> {
    from: &'a Arc<TableDescriptor>,
    to: Arc<TableDescriptor>,
    columns: &'a [ScalarExpr],
    store: &'a CatalogStore,
    catalog: &'a Catalog,
    context: &'a DdlContext<'a>,
    progress: Option<&'a ChangeHandle>,
}

impl Conversion<'_> {
    async fn run(&self, shards: &mut BTreeSet<ShardId>) -> Result<(), PgError> {
        let sources = self.from.written_shards();
        let total = self.expect_all(&sources, shards).await?;
        if let Some(progress) = self.progress {
            progress.copying(total);
        }
        for source in sources {
            shards.insert(source);
            let mut rest = Some(Bytes::copy_from_slice(&key::storage_prefix(self.from.storage)));
            let mut limit = FIRST_READ_ROWS;
            while let Some(start) = rest {
                let (rows, read) = self.read(source, &start, limit).await?;
                limit = read;
                let bytes: usize = rows.iter().map(|row| row.key.len() + row.value.len()).sum();
                // The smallest key after the last key read.
                rest = (rows.len() == limit)
                    .then(|| rows.last().map(|last| [last.key.as_ref(), &[0]].concat().into()))
                    .flatten();
                limit = (READ_BYTES / (bytes / rows.len().max(1)).max(1)).clamp(1, SCAN_ROWS_MAX);
                let n_rows = rows.len() as u64;
                self.write(self.converted(rows).await?, shards).await?;
                if let Some(progress) = self.progress {
                    progress.copied_rows(n_rows);
                }
                // Shards in this process never yield, so yield here to allow cancellation.
                tokio::task::yield_now().await;
            }
        }
        if let Some(progress) = self.progress {
            progress.copied();
        }
        Ok(())
    }

    /// Checks that every required shard is reachable before the first row is written. Returns the
    /// number of rows.
    async fn expect_all(
        &self,
        sources: &[ShardId],
        shards: &mut BTreeSet<ShardId>,
    ) -> Result<u64, PgError> {
        let mut total = 0;
        let targets = self.to.written_shards();
        for id in self.to.shards().into_iter().chain(sources.iter().copied()) {
            let client = self.store.led_shard(id).await?;
            if let Some(reason) = client.status().await?.poisoned {
                return Err(ShardError::Poisoned { shard: id, reason }.into());
            }
            if targets.contains(&id) {
                // No other transaction uses the table there, so the lock does not wait. Its rows
                // need no row locks.
                shards.insert(id);
                let (request, exclusive) = (&self.context.request, TableLock::Exclusive);
                client.lock_table(request, self.to.oid, exclusive).await?;
            }
        }
        for source in sources {
            total += self.store.shard(*source)?.storage_stats(self.from.storage).await?.rows;
        }
        Ok(total)
    }

    /// Returns the next rows and the limit of the final request. Large rows are read one at a time.
    async fn read(
        &self,
        source: ShardId,
        start: &Bytes,
        mut limit: usize,
    ) -> Result<(Vec<StoredRow>, usize), PgError> {
        let end = key::prefix_end(&key::storage_prefix(self.from.storage))
            .ok_or_else(|| PgError::internal("storage IDs are exhausted"))?;
        let client = self.store.shard(source)?;
        loop {
            let request = ScanRowsRequest {
                context: self.context.request.clone(),
                spec: ScanSpec {
                    table: self.from.clone(),
                    columns: (0..self.from.columns.len()).collect(),
                    with_identity: false,
                    access: Access::KeyRanges(vec![(start.clone(), end.clone())]),
                    limit: Some(limit),
                    batch_rows: limit,
                },
                reverse: false,
            };
            match client.scan_rows(request).await {
                Err(ShardError::LimitExceeded { .. }) if limit > 1 => limit = limit.div_ceil(8),
                rows => return Ok((rows?, limit)),
            }
        }
    }

    async fn converted(&self, rows: Vec<StoredRow>) -> Result<Vec<Row>, PgError> {
        let mut reserved = reserve(self.columns, rows.len(), self.store, self.catalog).await?;
        let mut converted = Vec::with_capacity(rows.len());
        // A value that is only copied, and only once, can move to the new row.
        let mut n_uses = vec![0; self.from.columns.len()];
        self.columns.iter().flat_map(scalar::columns_of).for_each(|position| n_uses[position] += 1);
        for stored in &rows {
            let mut old = row::decode(self.from, &stored.value)?;
            let mut new: Row = Vec::with_capacity(self.columns.len());
            for (column, reserved) in self.columns.iter().zip(&mut reserved) {
                let eval = self.context.environment.eval;
                new.push(match reserved.as_mut().and_then(Iterator::next) {
                    Some(value) => {
                        let from = TypeMod::plain(SqlType::Int8);
                        scalar::cast(Datum::Int8(value), from, column.ty(), false, eval)?
                    }
                    None => match column {
                        ScalarExpr::Column { position, .. } if n_uses[*position] == 1 => {
                            std::mem::take(&mut old[*position])
                        }
                        _ => scalar::evaluate(column, &old, &[], eval)?,
                    },
                });
            }
            converted.push(new);
        }
        Ok(converted)
    }

    async fn write(&self, rows: Vec<Row>, shards: &mut BTreeSet<ShardId>) -> Result<(), PgError> {
        let mut routed: BTreeMap<ShardId, Vec<Row>> = BTreeMap::new();
        for row in rows {
            routed.entry(key::shard_of_row(&self.to, &row)).or_default().push(row);
        }
        shards.extend(routed.keys().copied());
        let written = routed.into_iter().map(|(shard, rows)| async move {
            let request = WriteRequest {
                context: self.context.request.clone(),
                table: self.to.clone(),
                related: Arc::from([]),
                op: WriteOp::Insert { rows, on_conflict: OnConflict::Fail },
                commit: false,
                returning: false,
                more: false,
                deferred: Arc::default(),
            };
            self.store.shard(shard)?.write(request).await.map_err(write_error)
        });
        try_join_all(written).await.map(drop)
    }
}

/// Converts a write error. A unique violation here means that existing rows contain duplicates.
fn write_error(error: ShardError) -> PgError {
    match error {
        ShardError::UniqueViolation { constraint, detail, .. } => PgError::new(
            SqlState::UNIQUE_VIOLATION,
            format!("could not create unique index \"{constraint}\""),
        )
        .with_detail(detail.replace("already exists", "is duplicated")),
        ShardError::ExclusionViolation { constraint, detail, .. } => PgError::new(
            SqlState::EXCLUSION_VIOLATION,
            format!("could not create exclusion constraint \"{constraint}\""),
        )
        .with_detail(detail.replace("with existing key", "with key")),
        other => other.into(),
    }
}

/// Reserves `count` values for every column that takes them from a sequence. The sequence may be
/// as new as the column, so `nextval` cannot find it yet.
async fn reserve(
    columns: &[ScalarExpr],
    count: usize,
    store: &CatalogStore,
    catalog: &Catalog,
) -> Result<Vec<Option<std::vec::IntoIter<i64>>>, PgError> {
    let mut reserved = Vec::with_capacity(columns.len());
    for column in columns {
        let Some(sequence) = nextval_sequence(column).and_then(|oid| catalog.sequences.get(&oid))
        else {
            reserved.push(None);
            continue;
        };
        let (shard, spec) = (store.led_shard(sequence.home).await?, &sequence.spec);
        let mut values = Vec::with_capacity(count);
        // A reservation ends at the limit of the sequence; the next one cycles or fails.
        while values.len() < count {
            let run = shard.sequence_next(spec, (count - values.len()) as u32).await?;
            let next = |value: &i64| value.checked_add(spec.increment);
            values.extend(std::iter::successors(Some(run.first), next).take(run.count as usize));
        }
        reserved.push(Some(values.into_iter()));
    }
    Ok(reserved)
}

fn violation_error(violation: &Violation, row: &[Option<String>]) -> PgError {
    match violation {
        Violation::Check { table, constraint } => {
            let mut error = PgError::new(
                SqlState::CHECK_VIOLATION,
                format!(
                    "check constraint \"{constraint}\" of relation \"{table}\" is violated \
                     by some row"
                ),
            );
            error.table = Some(table.clone());
            error.constraint = Some(constraint.clone());
            error
        }
        Violation::NotNull { table, column } => {
            let mut error = PgError::new(
                SqlState::NOT_NULL_VIOLATION,
                format!("column \"{column}\" of relation \"{table}\" contains null values"),
            );
            error.table = Some(table.clone());
            error.column = Some(column.clone());
            error
        }
        Violation::ForeignKey { table, constraint, columns, parent } => {
            let values: Vec<&str> =
                row.iter().map(|value| value.as_deref().unwrap_or("null")).collect();
            let mut error = PgError::new(
                SqlState::FOREIGN_KEY_VIOLATION,
                format!(
                    "insert or update on table \"{table}\" violates foreign key constraint \
                     \"{constraint}\""
                ),
            )
            .with_detail(format!(
                "Key ({})=({}) is not present in table \"{parent}\".",
                columns.join(", "),
                values.join(", ")
            ));
            error.table = Some(table.clone());
            error.constraint = Some(constraint.clone());
            error
        }
        Violation::Domain { table, column } => {
            let mut error = PgError::new(
                SqlState::CHECK_VIOLATION,
                format!(
                    "column \"{column}\" of table \"{table}\" contains values that violate the \
                     new constraint"
                ),
            );
            error.table = Some(table.clone());
            error.column = Some(column.clone());
            error
        }
        Violation::Bound { table, is_default } => {
            let message = match is_default {
                true => format!(
                    "updated partition constraint for default partition \"{table}\" would be violated by some row"
                ),
                false => {
                    format!("partition constraint of relation \"{table}\" is violated by some row")
                }
            };
            let mut error = PgError::new(SqlState::CHECK_VIOLATION, message);
            error.table = Some(table.clone());
            error
        }
        Violation::TooLong { ty } => PgError::new(
            SqlState::STRING_DATA_RIGHT_TRUNCATION,
            format!("value too long for type {ty}"),
        ),
    }
}
