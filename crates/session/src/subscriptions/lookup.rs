//! Finds the local rows that updates and deletes name by their replica identity.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use cortex_errors::{PgError, SqlState};
use cortex_functions::row_checks::{describe_key, unique_violation};
use cortex_pg_client::pgoutput::Relation;
use cortex_shard_api::{
    Datum, ShardError, ShardId, TableDescriptor,
    client::{
        Access, GetRequest, Key, RequestContext, SCAN_ROWS_MAX, ScanRowsRequest, ScanSpec,
        StoredRow,
    },
    descriptor::IndexDescriptor,
    key,
    row::{
        self,
        apart::{self, SkippedColumns},
    },
};

use super::target::Target;
use crate::{cross_shard::fill::after, session::Session};

/// Keys in one request. An index scan must have room for a second row of each key, which a partial
/// commit can leave.
const KEYS_PER_REQUEST: usize = SCAN_ROWS_MAX / 4;

/// The shard and the number of changes of each identity. Without a shard, any may have the row.
pub(super) type Wanted = HashMap<Bytes, (Option<ShardId>, usize)>;

#[derive(Clone, Copy)]
enum Method {
    RowKey,
    Index(usize),
    /// One scan of the table for all changes of a chunk.
    Scan,
}

/// The columns by which rows are matched.
pub(super) struct Identity<'t> {
    target: &'t Target,
    method: Method,
    pub columns: Vec<usize>,
}

impl<'t> Identity<'t> {
    pub fn new(target: &'t Target, from: &Relation) -> Result<Identity<'t>, PgError> {
        let table = target.descriptor();
        let sent = from.columns.iter().zip(&target.positions);
        let sent = sent.filter(|it| it.0.is_key || from.has_full_identity).map(|it| *it.1);
        let sent = Vec::from_iter(sent);
        if !table.primary_key.is_empty() && table.locating_columns().all(|it| sent.contains(&it)) {
            let columns = table.locating_columns().collect();
            return Ok(Identity { target, method: Method::RowKey, columns });
        }
        let unique = table.ordered_indexes().filter(|it| it.1.unique);
        for (at, index) in table.key_order_index().into_iter().chain(unique) {
            let Some(columns) = index.plain_columns() else { continue };
            if columns.iter().all(|it| sent.contains(it) && table.columns[*it].not_null)
                && (!index.has_slot(table) || has_shard_key(table, &columns))
            {
                return Ok(Identity { target, method: Method::Index(at), columns });
            }
        }
        if from.has_full_identity {
            return Ok(Identity { target, method: Method::Scan, columns: sent });
        }
        let message = format!(
            "logical replication target relation \"{}\" has neither REPLICA IDENTITY index nor \
             PRIMARY KEY and published relation does not have REPLICA IDENTITY FULL",
            table.qualified_name()
        );
        Err(PgError::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, message)
            .with_hint("Create the publisher's key on this table."))
    }

    /// Returns bytes that are equal for two rows if and only if their identities are.
    pub fn of(&self, row: &[Datum]) -> Result<Bytes, PgError> {
        let table = self.target.descriptor();
        Ok(match self.method {
            Method::RowKey => key::row_key(table, row, None)?,
            Method::Index(at) => entry_prefix(table, &table.indexes[at], &self.columns, row),
            Method::Scan => {
                let mut masked = vec![Datum::Null; row.len()];
                self.columns.iter().for_each(|at| masked[*at] = row[*at].clone());
                row::encode(table, &masked).into()
            }
        })
    }

    pub fn shard_of(&self, row: &[Datum]) -> Option<ShardId> {
        let table = self.target.descriptor();
        has_shard_key(table, &self.columns).then(|| key::shard_of_row(table, row))
    }

    /// Returns the error for a second row with this identity, unless there may be several.
    pub fn duplicate(&self, row: &[Datum]) -> Option<PgError> {
        let table = self.target.descriptor();
        let name = match self.method {
            Method::Scan => return None,
            Method::Index(at) if !table.indexes[at].is_key_order() => {
                table.indexes[at].name.clone()
            }
            Method::Index(_) | Method::RowKey => table.primary_key_name.clone().unwrap_or_default(),
        };
        let detail = format!("{} already exists.", describe_key(table, &self.columns, row));
        Some(unique_violation(table, name, detail).into())
    }

    /// Returns the wanted rows without the large values of other columns.
    pub async fn find(
        &self,
        session: &Session,
        wanted: &Wanted,
    ) -> Result<Vec<StoredRow>, PgError> {
        let table = self.target.descriptor();
        let skipped =
            SkippedColumns::ALL.except(self.columns.iter().chain(table.shard_key()).copied());
        let (all, mut by_shard) = (table.written_shards(), BTreeMap::<_, Vec<Key>>::new());
        for (identity, (shard, _)) in wanted {
            for shard in shard.as_ref().map_or(&all[..], std::slice::from_ref) {
                by_shard.entry(*shard).or_default().push(identity.clone());
            }
        }
        let (reader, mut found) = (Reader { session, target: self.target, skipped }, Vec::new());
        for (shard, mut keys) in by_shard {
            keys.sort_unstable();
            if let Method::Scan = self.method {
                self.scan(&reader, shard, wanted, &mut found).await?;
                continue;
            }
            for keys in keys.chunks(KEYS_PER_REQUEST) {
                let Method::Index(index) = self.method else {
                    found.extend(reader.get(shard, keys.to_vec()).await?.into_iter().flatten());
                    continue;
                };
                let ranges = keys.iter().filter_map(|it| Some((it.clone(), key::prefix_end(it)?)));
                let access = Access::IndexRanges { index, ranges: ranges.collect() };
                let rows = reader.scan(shard, access, SCAN_ROWS_MAX).await?;
                found.extend(rows.into_iter().filter(|it| key::is_owned(table, &it.key, shard)));
            }
        }
        Ok(found)
    }

    /// Adds as many rows of each identity as it has changes.
    async fn scan(
        &self,
        reader: &Reader<'_>,
        shard: ShardId,
        wanted: &Wanted,
        found: &mut Vec<StoredRow>,
    ) -> Result<(), PgError> {
        let (table, mut counts) = (self.target.descriptor(), HashMap::<Bytes, usize>::new());
        let (mut ranges, mut limit) = (key::storage_ranges(table.storage), SCAN_ROWS_MAX);
        loop {
            let rows = match reader.scan(shard, Access::KeyRanges(ranges.clone()), limit).await {
                Err(ShardError::LimitExceeded { .. }) if limit > 1 => {
                    limit = limit.div_ceil(8);
                    continue;
                }
                rows => rows?,
            };
            let next = rows.get(limit - 1).map(|last| after(&last.key));
            for row in rows.into_iter().filter(|it| key::is_owned(table, &it.key, shard)) {
                let identity = self.of(&apart::decode(table, &row.value, SkippedColumns::NONE)?)?;
                if let Some((_, n_changes)) = wanted.get(&identity) {
                    let count = counts.entry(identity).or_default();
                    *count += 1;
                    found.extend((*count <= *n_changes).then_some(row));
                }
            }
            let Some(next) = next else { return Ok(()) };
            ranges[0].0 = next;
            // Shards in this process never yield.
            tokio::task::yield_now().await;
        }
    }
}

/// Reads the large values that the rows lack. A row that is gone keeps its outdated version.
pub(super) async fn read_values(
    session: &Session,
    target: &Target,
    rows: &mut [StoredRow],
) -> Result<(), PgError> {
    let reader = Reader { session, target, skipped: SkippedColumns::NONE };
    for row in rows.iter_mut().filter(|it| apart::references(&it.value).next().is_some()) {
        let shard = key::shard_of_key(target.descriptor(), &row.key);
        let whole = reader.get(shard, vec![row.key.clone()]).await?.pop().flatten();
        *row = whole.ok_or_else(crate::write::concurrent_update)?;
    }
    Ok(())
}

fn has_shard_key(table: &TableDescriptor, columns: &[usize]) -> bool {
    table.shard_key().iter().all(|it| columns.contains(it))
}

/// Returns the start of a row's entry in an index, up to the end of the index's columns.
fn entry_prefix(
    table: &TableDescriptor,
    index: &IndexDescriptor,
    columns: &[usize],
    row: &[Datum],
) -> Bytes {
    let typed = |at: &usize| (&row[*at], table.columns[*at].ty.ty);
    let mut prefix = match index.has_slot(table) {
        true => {
            let slot = key::slot(&Vec::from_iter(table.shard_key().iter().map(typed)));
            key::slot_prefix(index.storage, slot).to_vec()
        }
        false => key::storage_prefix(index.storage).to_vec(),
    };
    for ((value, ty), column) in columns.iter().map(typed).zip(&index.columns) {
        key::encode_datum(&mut prefix, value, ty, column.order());
    }
    prefix.into()
}

/// Reads the newest rows of a table, with the writes of the worker's transaction.
struct Reader<'s> {
    session: &'s Session,
    target: &'s Target,
    skipped: SkippedColumns,
}

impl Reader<'_> {
    fn context(&self) -> RequestContext {
        RequestContext {
            skipped_columns: self.skipped,
            ..self.session.reads().unchecked_read_base()
        }
    }

    async fn get(&self, shard: ShardId, keys: Vec<Key>) -> Result<Vec<Option<StoredRow>>, PgError> {
        let table = self.target.descriptor().clone();
        let request = GetRequest { context: self.context(), table, keys };
        Ok(self.session.gateway.shards.get(shard)?.get(request).await?)
    }

    async fn scan(
        &self,
        shard: ShardId,
        access: Access,
        limit: usize,
    ) -> Result<Vec<StoredRow>, ShardError> {
        let table = self.target.descriptor().clone();
        let spec = ScanSpec {
            columns: (0..table.columns.len()).collect(),
            table,
            with_identity: true,
            access,
            limit: Some(limit),
            batch_rows: limit,
        };
        let client = self.session.gateway.shards.get(shard);
        let client =
            client.map_err(|it| ShardError::Unavailable { shard, reason: it.to_string() })?;
        client.scan_rows(ScanRowsRequest { context: self.context(), spec, reverse: false }).await
    }
}
