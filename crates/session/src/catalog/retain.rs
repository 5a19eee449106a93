//! Records the tables that a command drops or truncates, which retains their storage.

use std::{sync::Arc, time::Duration};

use cortex_cluster::{catalog::CatalogStore, clock::now_micros};
use cortex_errors::PgError;
use cortex_planner::{
    bind::ddl::{DdlCommand, plan::DdlNotice},
    catalog::{Catalog, dropped::DroppedTable},
};
use cortex_shard_api::version::is_spoken_by_all;

/// First protocol version whose gateways can load the records.
const RECORDS_SINCE: u32 = 14;

/// Adds the records to `after`. The tables must be locked, so that no row has a sequence value
/// above the recorded one. Returns a warning if the tables cannot be retained.
pub(super) async fn retain_tables(
    store: &CatalogStore,
    command: &DdlCommand,
    before: &Catalog,
    after: &mut Arc<Catalog>,
    retention: Duration,
) -> Result<Option<DdlNotice>, PgError> {
    let is_truncated = matches!(command, DdlCommand::Truncate { .. });
    let changes = before.tables.changes(&after.tables);
    let tables = Vec::from_iter(changes.filter_map(|(oid, old, new)| {
        old.filter(|_| (is_truncated || new.is_none()) && before.materialized(*oid).is_none())
            .cloned()
    }));
    let now = now_micros();
    for table in tables {
        let (oid, after) = (table.descriptor.oid, Arc::make_mut(after));
        if !is_truncated {
            after.reassign_dropped(|it| it.table == oid, table.owner);
        }
        if retention.is_zero() {
            continue;
        }
        if !is_spoken_by_all(RECORDS_SINCE) {
            let message =
                "no table is retained for cortex.undrop until the whole cluster is upgraded"
                    .to_owned();
            return Ok(Some(DdlNotice { code: "01000", message, detail: None, hint: None }));
        }
        let times = (now, now + retention.as_micros() as i64);
        let mut record = DroppedTable::new(before, &table, is_truncated, times)?;
        let owned = Vec::from_iter(before.sequences_of(oid));
        for sequence in owned {
            let state = store.led_shard(sequence.home).await?.sequence_get(&sequence.spec).await?;
            record.counters.extend(state.map(|it| (sequence.oid, it)));
        }
        after.dropped.insert(record.id, Arc::new(record));
    }
    Ok(None)
}
