//! Builds pg_stat_progress_create_index from the vector indexes that shards are still building.

use cortex_cluster::{catalog::vector_indexes::progress, clock::ANSWER_WAIT};
use cortex_planner::catalog::Catalog;
use cortex_shard_api::{Datum, ValueError};

use super::rows::{Rows, count, oid, text};
use crate::session_info::SessionInfo;

/// Adds a row for each index that is not ready. The partition columns count shards.
pub async fn create_index(
    catalog: &Catalog,
    session: &dyn SessionInfo,
    rows: &mut Rows,
) -> Result<(), ValueError> {
    let waiting = session.activities();
    for table in catalog.tables.values() {
        for (position, index) in table.descriptor.indexes.iter().enumerate() {
            if index.vector().is_none() {
                continue;
            }
            let progress =
                progress(session.store(), &table.descriptor, position, ANSWER_WAIT).await;
            if progress.is_ready() {
                continue;
            }
            let phase = match &progress.missing {
                Some((shard, _)) => format!("waiting for shard {shard}"),
                None => progress.phase.name().to_owned(),
            };
            let waits = waiting.iter().find(|activity| activity.index == Some(index.oid));
            rows.push([
                ("pid", waits.map_or(Datum::Null, |activity| Datum::Int4(activity.process_id))),
                ("datid", oid(catalog.current_database())),
                ("datname", rows.database()),
                ("relid", oid(table.descriptor.oid)),
                ("index_relid", oid(index.oid)),
                ("command", text("CREATE INDEX CONCURRENTLY")),
                ("phase", text(phase)),
                ("lockers_total", Datum::Int8(0)),
                ("lockers_done", Datum::Int8(0)),
                ("current_locker_pid", Datum::Int8(0)),
                ("blocks_total", Datum::Int8(0)),
                ("blocks_done", Datum::Int8(0)),
                ("tuples_total", count(progress.rows_total)),
                ("tuples_done", count(progress.rows_done)),
                ("partitions_total", count(progress.shards as u64)),
                ("partitions_done", count(progress.shards_ready as u64)),
            ]);
        }
    }
    Ok(())
}
