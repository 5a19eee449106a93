//! Builds cortex.ttl: the tables with a TTL, and each shard's progress in deleting expired rows.

use cortex_cluster::catalog::{CatalogStore, expiring};
use cortex_planner::catalog::Catalog;
use cortex_shard_api::{Datum, ValueError};

use super::rows::{Rows, count, oid, text};

/// Adds a row for each table and each shard that writes its rows. Unreported values are NULL.
pub async fn ttl(
    catalog: &Catalog,
    store: &CatalogStore,
    rows: &mut Rows,
) -> Result<(), ValueError> {
    for expiring in expiring::ask(catalog, store).await {
        let (table, status) = (&expiring.table, expiring.status);
        let column = table.ttl.and_then(|column| table.columns.get(column));
        let time = |micros: Option<i64>| micros.map_or(Datum::Null, Datum::Timestamptz);
        rows.push([
            ("schema_name", text(&table.schema)),
            ("table_name", text(&table.name)),
            ("table_oid", oid(table.oid)),
            ("column_name", column.map_or(Datum::Null, |column| text(&column.name))),
            ("shard_id", Datum::Int4(expiring.shard.0 as i32)),
            ("rows_expiring", status.map_or(Datum::Null, |status| count(status.rows_expiring))),
            ("rows_swept", status.map_or(Datum::Null, |status| count(status.rows_swept))),
            ("last_sweep", time(status.and_then(|status| status.swept_micros))),
            ("earliest_expiry", time(status.and_then(|status| status.earliest_micros))),
        ]);
    }
    Ok(())
}
