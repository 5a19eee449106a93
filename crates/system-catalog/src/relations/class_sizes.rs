//! `reltuples` and `relpages` of pg_class, from the counts that shards keep.
//!
//! All other columns depend only on the catalog and are cached with it. Shards are therefore asked
//! only for a query that reads one of these two.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use arrow::{
    array::{ArrayRef, AsArray, Float32Array, Int32Array},
    datatypes::{Float32Type, Int32Type, UInt32Type},
    error::ArrowError,
    record_batch::RecordBatch,
};
use cortex_cluster::catalog::CatalogStore;
use cortex_planner::catalog::{Catalog, Table};
use cortex_shard_api::{Oid, client::StorageStats};

use super::table_sizes::TableSizes;

pub(super) const COLUMNS: [&str; 2] = ["reltuples", "relpages"];

/// PostgreSQL's page size, by which tools multiply `relpages`.
const PAGE_BYTES: u64 = 8192;

/// Fills in the sizes. An empty table keeps -1 rows, as one that PostgreSQL has not analyzed, and so
/// does a table on an unreachable shard.
pub(super) async fn with_sizes(
    classes: RecordBatch,
    catalog: &Catalog,
    store: &CatalogStore,
) -> Result<RecordBatch, ArrowError> {
    let (schema, mut columns) = (classes.schema(), classes.columns().to_vec());
    let oids = classes.column(schema.index_of("oid")?).as_primitive::<UInt32Type>();
    let owner = |oid: &u32| catalog.index_tables.get(&Oid(*oid)).copied().unwrap_or(Oid(*oid));
    let tables = BTreeSet::from_iter(oids.values().iter().map(owner));
    let tables = Vec::from_iter(tables.iter().filter_map(|oid| catalog.tables.get(oid)));
    let held = TableSizes::by(&tables, store).await;
    let sizes: HashMap<_, _> =
        tables.iter().filter_map(|it| sizes_of(it, &held)).flatten().collect();
    let found = || oids.values().iter().map(|oid| sizes.get(oid));

    let column = &mut columns[schema.index_of("reltuples")?];
    let counts = found().zip(column.as_primitive::<Float32Type>());
    let counts = counts.map(|(size, old)| size.map(|size| size.rows as f32).or(old));
    *column = Arc::new(counts.collect::<Float32Array>()) as ArrayRef;

    let column = &mut columns[schema.index_of("relpages")?];
    let pages =
        |size: &StorageStats| size.bytes.div_ceil(PAGE_BYTES).try_into().unwrap_or(i32::MAX);
    let counts = found().zip(column.as_primitive::<Int32Type>());
    *column = Arc::new(counts.map(|(size, old)| size.map(pages).or(old)).collect::<Int32Array>());
    RecordBatch::try_new(schema, columns)
}

/// Returns the sizes of a table and its secondary indexes by OID, without copies.
fn sizes_of(table: &Table, held: &TableSizes) -> Option<Vec<(u32, StorageStats)>> {
    let descriptor = &table.descriptor;
    let size = |part: usize| held.part(descriptor.oid, &descriptor.written_shards(), part);
    let mut sizes = vec![(descriptor.oid.0, size(0).filter(|size| size.rows > 0)?)];
    for (position, index) in descriptor.ordered_indexes() {
        let mut size = size(position + 1)?;
        // The entries of its directory have the same storage ID.
        if descriptor.is_global(index) {
            size.rows = sizes[0].1.rows.min(size.rows / 2);
        }
        sizes.push((index.oid.0, size));
    }
    Some(sizes)
}
