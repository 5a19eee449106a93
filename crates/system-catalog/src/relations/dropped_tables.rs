//! Builds cortex.dropped_tables: the tables that `cortex.undrop` can restore.

use cortex_cluster::{catalog::CatalogStore, clock::ANSWER_WAIT};
use cortex_planner::catalog::{dropped::DroppedTable, security::predefined};
use cortex_shard_api::{Datum, client::StorageStats};
use futures::future::join_all;
use tokio::time::timeout;

use super::{
    Source,
    rows::{Rows, text},
    table_sizes::rows_and_bytes,
};

pub(super) async fn dropped_tables(source: &Source<'_>, rows: &mut Rows) {
    let (catalog, authority) = (source.catalog, source.authority());
    let monitors = authority.acts_as(predefined::READ_ALL_STATS);
    let mut records = Vec::from_iter(catalog.dropped_tables());
    records.retain(|it| monitors || authority.acts_as(it.owner(catalog)));
    records.sort_by_key(|it| it.order());
    let sizes = Vec::from_iter(
        records.iter().map(|it| timeout(ANSWER_WAIT, size(source.session.store(), it))),
    );
    let sizes = join_all(sizes).await;
    for (record, size) in records.into_iter().zip(sizes) {
        let (n_rows, bytes) = rows_and_bytes(size.ok().flatten());
        rows.push([
            ("id", Datum::Int8(record.id.0.into())),
            ("schema_name", text(record.schema_name(catalog))),
            ("table_name", text(&record.name)),
            ("owner", catalog.role(record.owner(catalog)).map_or(Datum::Null, |it| text(&it.name))),
            ("operation", text(if record.is_truncated { "TRUNCATE" } else { "DROP" })),
            ("dropped_at", Datum::Timestamptz(record.dropped_micros)),
            ("expires_at", Datum::Timestamptz(record.expires_micros)),
            ("rows", n_rows),
            ("bytes", bytes),
        ]);
    }
}

async fn size(store: &CatalogStore, record: &DroppedTable) -> Option<StorageStats> {
    let mut sum = StorageStats::default();
    for shard in &record.sources {
        for (position, storage) in record.storages.iter().enumerate() {
            let part = store.shard(*shard).ok()?.storage_stats(*storage).await.ok()?;
            sum.bytes += part.bytes;
            sum.rows += if position == 0 { part.rows } else { 0 };
        }
    }
    Some(sum)
}
