//! Builds cortex.column_copies, which shows the column caches of the shards at the time of the
//! scan.

use std::collections::HashMap;

use cortex_cluster::{catalog::CatalogStore, clock::ANSWER_WAIT};
use cortex_planner::catalog::Catalog;
use cortex_shard_api::{Datum, ValueError};
use futures::future::join_all;

use super::rows::{Rows, count, oid, text, text_array};

/// Adds a row for each table and shard with cached columns. Unreachable shards are omitted.
pub async fn column_copies(
    catalog: &Catalog,
    store: &CatalogStore,
    rows: &mut Rows,
) -> Result<(), ValueError> {
    let tables = catalog.tables.values().map(|table| &table.descriptor);
    let tables: HashMap<_, _> = tables.map(|table| (table.storage, table)).collect();
    let asked = store.data_shards().into_iter().map(|shard| async move {
        let answer = async { store.shard(shard).ok()?.column_copies().await.ok() };
        let answer = tokio::time::timeout(ANSWER_WAIT, answer).await.ok().flatten();
        (shard, answer.unwrap_or_default())
    });
    for (shard, copies) in join_all(asked).await {
        for copy in copies {
            // The table is being dropped, or belongs to another database.
            let Some(table) = tables.get(&copy.storage) else { continue };
            let columns = copy.columns.iter().filter_map(|at| table.columns.get(*at));
            let coverage = copy.rows.min(copy.rows_total) as f64 / copy.rows_total.max(1) as f64;
            rows.push([
                ("schema_name", text(&table.schema)),
                ("table_name", text(&table.name)),
                ("table_oid", oid(table.oid)),
                ("shard_id", Datum::Int4(shard.0 as i32)),
                ("column_names", text_array(columns.map(|column| column.name.clone()))),
                ("rows", count(copy.rows)),
                ("rows_changed", count(copy.rows_changed)),
                ("coverage", Datum::Float8(coverage)),
                ("bytes", count(copy.bytes)),
                ("last_scan", copy.scanned_micros.map_or(Datum::Null, Datum::Timestamptz)),
            ]);
        }
    }
    Ok(())
}
