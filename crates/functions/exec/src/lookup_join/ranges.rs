//! Chooses the key or index for the joined columns, and encodes the join keys as its ranges.

use std::sync::Arc;

use arrow::{array::Array, compute::cast};
use bytes::Bytes;
use cortex_shard_api::{
    Datum, SqlType, TableDescriptor,
    client::Access,
    descriptor::IndexState,
    key::{self, KeyOrder},
    value::arrow::{arrow_type, datum_at},
    version::is_spoken_by_all,
};

use super::{Joined, Site, tap::JoinKeys};
use crate::table_scan::{ScanPartition, TableScanExec};

/// One lookup costs as much as joining this many rows from the column cache.
const ROWS_PER_LOOKUP: usize = 256;

/// Join keys are deduplicated only if each may repeat this often and still stay within the limit.
const REPEATS_MAX: usize = 8;

/// A way to read only the rows of a table that can match a join's keys.
#[derive(Debug)]
pub struct Lookup {
    keys: Arc<JoinKeys>,
    path: Path,
    /// With more distinct keys, the table is scanned.
    n_keys_max: usize,
}

#[derive(Debug)]
struct Path {
    /// `None` for the row key.
    index: Option<usize>,
    /// The leading columns of the key.
    parts: Vec<(Part, KeyOrder)>,
    /// The shard key, if each key begins with its slot.
    slot: Vec<Part>,
    /// True if the only part is `ctid`, the whole row key.
    is_ctid: bool,
}

#[derive(Clone, Copy, Debug)]
struct Part {
    /// Position among the join keys.
    key: usize,
    ty: SqlType,
}

impl Lookup {
    pub(super) fn new(
        scan: &TableScanExec,
        columns: &[Joined],
        keys: &Arc<JoinKeys>,
        site: &dyn Site,
    ) -> Option<Lookup> {
        let spec = &scan.partitions().first().filter(|_| scan.members().is_none())?.spec;
        (matches!(spec.access, Access::Full) && spec.limit.is_none()).then_some(())?;
        let n_keys_max = Some(site.table_rows(scan)? / ROWS_PER_LOOKUP).filter(|n| *n > 0)?;
        let part = |position: usize| {
            let joined =
                columns.iter().find(|it| spec.columns.get(it.column) == Some(&position))?;
            let ty = spec.table.columns[position].ty.ty;
            equals_as_key(ty).then_some(Part { key: joined.key, ty })
        };
        let ctid = columns.iter().find(|it| spec.with_identity && it.column == spec.columns.len());
        let by_ctid = ctid.map(|it| {
            let parts = vec![(Part { key: it.key, ty: SqlType::Tid }, KeyOrder::default())];
            Path { index: None, parts, slot: Vec::new(), is_ctid: true }
        });
        let path = by_ctid.or_else(|| best_path(&spec.table, &part))?;
        Some(Lookup { keys: keys.clone(), path, n_keys_max })
    }

    /// Waits until the join has read its build side, or has found it too large.
    pub async fn wait(&self) {
        self.keys.wait().await;
    }

    /// Returns the lookups for one shard, or `None` if the table has to be scanned.
    pub(crate) fn access(&self, partition: &ScanPartition) -> Option<Access> {
        let (batches, table) = (self.keys.get()?.as_ref()?, &*partition.spec.table);
        let n_rows: usize = batches.iter().filter_map(|it| it.first()).map(|it| it.len()).sum();
        (n_rows <= self.n_keys_max.saturating_mul(REPEATS_MAX)).then_some(())?;
        let mut prefixes = Vec::with_capacity(n_rows);
        let parts = || self.path.parts.iter().map(|(part, _)| part).chain(&self.path.slot);
        for batch in batches {
            // An integer that is out of the column's range becomes NULL, and matches no row.
            let fitted = parts().map(|part| cast(&batch[part.key], &arrow_type(part.ty)).ok());
            let arrays = fitted.collect::<Option<Vec<_>>>()?;
            for row in 0..arrays.first()?.len() {
                let values =
                    arrays.iter().zip(parts()).map(|(it, part)| datum_at(it, row, part.ty));
                let values = values.collect::<Result<Vec<_>, _>>().ok()?;
                if !values.iter().any(|value| matches!(value, Datum::Null)) {
                    prefixes.push(self.path.prefix(table, &values));
                }
            }
        }
        prefixes.sort_unstable();
        prefixes.dedup();
        (prefixes.len() <= self.n_keys_max).then_some(())?;
        let has_shard_key =
            self.path.index.is_none() && self.path.parts.len() >= table.shard_key().len();
        if self.path.is_ctid {
            let own = key::storage_prefix(table.storage);
            prefixes.retain(|it| it.starts_with(&own) && key::is_owned(table, it, partition.shard));
        } else if !self.path.slot.is_empty() || table.omits_slot && has_shard_key {
            prefixes.retain(|prefix| key::is_owned(table, prefix, partition.shard));
        }
        let range = |prefix: Bytes| key::prefix_end(&prefix).map(|end| (prefix, end));
        let ranges: Vec<_> = prefixes.into_iter().map(range).collect::<Option<_>>()?;
        Some(match self.path.index {
            _ if ranges.is_empty() => Access::Empty,
            Some(index) => Access::IndexLookups { index, ranges },
            None => Access::KeyRanges(ranges),
        })
    }
}

impl Path {
    /// `values` are those of `parts`, followed by those of `slot`.
    fn prefix(&self, table: &TableDescriptor, values: &[Datum]) -> Bytes {
        if let (true, [Datum::Bytea(key)]) = (self.is_ctid, values) {
            return Bytes::copy_from_slice(key);
        }
        let storage = self.index.map_or(table.storage, |index| table.indexes[index].storage);
        let (leading, shard_key) = values.split_at(self.parts.len());
        let mut prefix = key::storage_prefix(storage).to_vec();
        if !self.slot.is_empty() {
            let typed: Vec<_> = shard_key.iter().zip(self.slot.iter().map(|it| it.ty)).collect();
            prefix.extend(key::slot(&typed).0.to_be_bytes());
        }
        for (value, (part, order)) in leading.iter().zip(&self.parts) {
            key::encode_datum(&mut prefix, value, part.ty, *order);
        }
        prefix.into()
    }
}

/// Returns the key that begins with the most joined columns. The row key wins a tie.
fn best_path(table: &TableDescriptor, part: &dyn Fn(usize) -> Option<Part>) -> Option<Path> {
    let path = |index, has_slot: bool, columns: Vec<(Option<usize>, KeyOrder)>| {
        let parts = columns.into_iter().map_while(|(column, order)| Some((part(column?)?, order)));
        let shard_key = if has_slot { table.shard_key() } else { &[] };
        let slot = shard_key.iter().map(|position| part(*position)).collect::<Option<_>>()?;
        Some(Path { index, parts: parts.collect(), slot, is_ctid: false })
            .filter(|path| !path.parts.is_empty())
    };
    let indexes = table.ordered_indexes().filter_map(|(number, index)| {
        let has_all_rows = index.state == IndexState::Public && index.predicate.is_none();
        (has_all_rows && is_spoken_by_all(Access::LATER_VARIANTS_SINCE)).then_some(())?;
        let columns = index.columns.iter().map(|column| (column.column, column.order()));
        path(Some(number), index.has_slot(table), columns.collect())
    });
    let columns = key::row_key_columns(table).into_iter().map(|it| (Some(it), KeyOrder::default()));
    let row_key = path(None, table.has_slot(), columns.collect());
    indexes.chain(row_key).max_by_key(|path| path.parts.len())
}

/// True if two values are equal in Arrow exactly when their key encodings are.
fn equals_as_key(ty: SqlType) -> bool {
    use SqlType::{Bytea, Date, Int2, Int4, Int8, Text, Timestamp, Timestamptz, Uuid, Varchar};
    matches!(
        ty,
        Bytea | Date | Int2 | Int4 | Int8 | Text | Timestamp | Timestamptz | Uuid | Varchar
    )
}
