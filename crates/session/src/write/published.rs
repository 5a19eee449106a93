//! Rejects the updates and deletes of a published table that a subscriber could not apply.

use cortex_errors::PgError;
use cortex_planner::bind::write::{BoundConflict, BoundWrite, merge::MergeChange};
use cortex_shard_api::{ShardError, TableDescriptor};

/// As in PostgreSQL, the statement fails even if it finds no row. Shards check the rows of
/// referential actions.
pub(super) fn require_identity(write: &BoundWrite, table: &TableDescriptor) -> Result<(), PgError> {
    let check = |is_delete: bool| require_change(table, is_delete);
    match write {
        BoundWrite::Insert(insert) => match insert.on_conflict {
            BoundConflict::DoUpdate { .. } => check(false),
            _ => Ok(()),
        },
        BoundWrite::Update(_) | BoundWrite::UpdateByKey(_) => check(false),
        BoundWrite::Delete(_) | BoundWrite::DeleteByKey(_) => check(true),
        BoundWrite::Merge(merge) => merge.actions.iter().try_for_each(|it| match it.change {
            MergeChange::Insert(_) => Ok(()),
            MergeChange::Update { .. } => check(false),
            MergeChange::Delete => check(true),
        }),
    }
}

/// Fails if the table is published, and its deletes or updates cannot be sent.
pub(super) fn require_change(table: &TableDescriptor, is_delete: bool) -> Result<(), PgError> {
    let Some(published) = &table.published else { return Ok(()) };
    let refusal = if is_delete { published.delete_refusal } else { published.update_refusal };
    refusal.map_or(Ok(()), |refusal| {
        Err(ShardError::Unidentified { table: table.name.clone(), is_delete, refusal }.into())
    })
}
