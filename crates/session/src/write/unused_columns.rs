//! Finds the columns whose old values the gateway does not need when it writes row by row.

use cortex_planner::{bind::write::BoundWrite, catalog::Catalog};
use cortex_shard_api::row::{apart::SkippedColumns, fixed_width};

use super::{WriteRun, row_wise::statement_events};
use crate::routines::trigger_columns::used_columns;

/// Returns only columns of variable width.
pub(super) fn unused_columns(
    catalog: &Catalog,
    write: &BoundWrite,
    run: &WriteRun,
) -> SkippedColumns {
    let (table, events) = (write.table(), statement_events(write));
    let mut skipped = match write {
        BoundWrite::Update(update) => run
            .unreturned
            .except_inputs(update.deferred.iter().map(|it| &it.1))
            .except_inputs(update.policy_check.iter().flat_map(|it| &it.exprs)),
        BoundWrite::Merge(merge) => {
            let checks = merge.actions.iter().flat_map(|it| &it.policy_check);
            run.unreturned.except_inputs(checks.flat_map(|it| &it.exprs))
        }
        _ => run.unreturned,
    };
    for trigger in &table.triggers {
        if events.iter().any(|event| trigger.events.contains(&event.kind)) {
            let used = used_columns(catalog, table, trigger);
            skipped = used.map_or(SkippedColumns::NONE, |used| skipped.except(used));
        }
    }
    let stored = &table.descriptor;
    // A trigger sees NULL for an unread value, which a domain may reject.
    let in_domains = table.columns.iter().enumerate().filter(|(_, it)| it.domain.is_some());
    let small = stored.columns.iter().enumerate().filter(|(_, it)| fixed_width(it.ty.ty).is_some());
    let referencing = stored.foreign_keys.iter().flat_map(|it| &it.columns);
    skipped
        .except(in_domains.map(|it| it.0).chain(small.map(|it| it.0)))
        .except(events.iter().flat_map(|it| it.assigned.iter().copied()))
        .except(referencing.chain(&stored.primary_key).chain(stored.shard_key()).copied())
        .except(stored.indexes.iter().filter(|it| it.unique).flat_map(|it| it.input_columns()))
        .except(stored.generated.iter().map(|it| it.column))
        .except_inputs(stored.generated.iter().map(|it| &it.expr))
        .except_inputs(stored.checks.iter().map(|it| &it.expr))
        .except_inputs(stored.bound_exprs())
}
