//! Answers requests for stored rows from one view.

use cortex_shard_api::{
    ShardError,
    client::{Access, GetRequest, SCAN_BYTES_MAX, SCAN_ROWS_MAX, ScanRowsRequest, StoredRow},
    key::is_owned,
    row_reads::{ReadAllRequest, RowRead},
};

use super::Shard;
use crate::{core::Core, scan, tenant_usage::Use, txn::snapshot::ReadView};

pub(super) fn get(
    core: &Core,
    view: &ReadView,
    GetRequest { context, table, keys }: &GetRequest,
) -> Result<Vec<Option<StoredRow>>, ShardError> {
    core.fences.check_view(core.id, view.applied(), table)?;
    core.dropped.check(view, table, table.storage, core.id)?;
    view.begin_reading(table)?;
    let view = view.clone().skipping(context.skipped_columns);
    let mut rows = Vec::with_capacity(keys.len());
    for key in keys {
        let row = if is_owned(table, key, core.id) { view.row(table, key) } else { Ok(None) };
        rows.push(row.map_err(|error| core.storage_error(error))?);
    }
    core.usage.count_lookups(table.storage, keys.len(), rows.iter().flatten().count());
    rows.iter().flatten().for_each(|row| core.usage.tenants.count_stored(table, Use::Read, row));
    Ok(rows)
}

pub(super) fn scan_rows(
    core: &Core,
    view: &ReadView,
    ScanRowsRequest { context, spec, reverse }: &ScanRowsRequest,
) -> Result<Vec<StoredRow>, ShardError> {
    let view = view.clone().skipping(context.skipped_columns);
    let rows = scan::rows(&view, spec, *reverse, core.id, &core.fences, &core.dropped)?;
    let (mut found, mut bytes) = (Vec::new(), 0);
    for row in rows.take(SCAN_ROWS_MAX) {
        let row = row?;
        bytes += row.key.len() + row.value.len();
        if bytes > SCAN_BYTES_MAX && !found.is_empty() {
            return Err(Shard::limit("size of the rows of a scan", SCAN_BYTES_MAX));
        }
        found.push(row);
    }
    core.usage.count_scan(spec, found.len());
    if !matches!(spec.access, Access::IndexEntries { .. } | Access::Count { .. }) {
        found.iter().for_each(|row| core.usage.tenants.count_stored(&spec.table, Use::Read, row));
    }
    Ok(found)
}

pub(super) async fn read_all(
    core: &Core,
    view: &ReadView,
    ReadAllRequest { context, reads }: ReadAllRequest,
) -> Result<Vec<Vec<StoredRow>>, ShardError> {
    let (mut answers, mut bytes) = (Vec::with_capacity(reads.len()), 0);
    for read in reads {
        let context = context.clone();
        let rows = match read {
            RowRead::Get { table, keys } => {
                let found = get(core, view, &GetRequest { context, table, keys })?;
                found.into_iter().flatten().collect()
            }
            RowRead::Scan { spec, reverse } => {
                scan_rows(core, view, &ScanRowsRequest { context, spec, reverse })?
            }
        };
        bytes += rows.iter().map(|it| it.key.len() + it.value.len()).sum::<usize>();
        if bytes > SCAN_BYTES_MAX {
            return Err(Shard::limit("size of the rows of a scan", SCAN_BYTES_MAX));
        }
        answers.push(rows);
        tokio::task::coop::consume_budget().await;
    }
    Ok(answers)
}
