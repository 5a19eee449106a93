//! Rejects the updates and deletes of a published table that a subscriber could not apply.

use cortex_errors::PgError;
use cortex_planner::bind::write::{BoundConflict, BoundWrite, merge::MergeChange};
use cortex_shard_api::{ShardError, TableDescriptor};

/// As in PostgreSQL, the statement fails even if it finds no row. Shards check the rows of
/// referential actions.
pub(super) fn require_identity(write: &BoundWrite, table: &TableDescriptor) -> Result<(), PgError> {
    let Some(published) = &table.published else { return Ok(()) };
    let check = |is_delete: bool| {
        let refusal = if is_delete { published.delete_refusal } else { published.update_refusal };
        refusal.map_or(Ok(()), |refusal| {
            Err(ShardError::Unidentified { table: table.name.clone(), is_delete, refusal }.into())
        })
    };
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
