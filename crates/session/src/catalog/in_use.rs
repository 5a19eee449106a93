//! Rejects schema changes of tables that a running statement uses, or that have pending checks.

use cortex_errors::{PgError, SqlState};
use cortex_planner::{
    bind::ddl::{
        AlterAction, DdlCommand,
        plan::{DdlPlan, Work},
    },
    catalog::Catalog,
};
use cortex_shard_api::Oid;

use super::DdlContext;

/// Fails with 55006 if the command changes such a table, other than by renaming.
pub fn refuse_in_use(
    command: &DdlCommand,
    before: &Catalog,
    plan: &DdlPlan,
    context: &DdlContext<'_>,
) -> Result<(), PgError> {
    let (waiting, active) = (context.waiting, context.host.active_tables());
    if waiting.is_empty() && active.is_empty() {
        return Ok(());
    }
    let renames = |action: &AlterAction| {
        matches!(
            action,
            AlterAction::RenameTo(_)
                | AlterAction::RenameColumn { .. }
                | AlterAction::RenameConstraint { .. }
                | AlterAction::SetSchema(_)
        )
    };
    // The table that such a command names is locked first.
    let is_named = match command {
        DdlCommand::AlterTable(alter) => !alter.actions.iter().all(renames),
        DdlCommand::CreateIndex(_) => true,
        _ => false,
    };
    let named = plan.work.iter().find_map(|work| match work {
        Work::Lock(table) if is_named => Some(table.oid),
        _ => None,
    });
    let loses_key = |parent: Oid| {
        let mut children = before.tables.values().filter_map(|child| {
            let after = plan.catalog.tables.get(&child.descriptor.oid)?;
            Some((&child.descriptor.foreign_keys, &after.descriptor.foreign_keys))
        });
        children.any(|(before, after)| {
            let mut of_parent = before.iter().filter(|key| key.parent == parent);
            of_parent.any(|key| !after.iter().any(|other| other.oid == key.oid))
        })
    };
    // A running statement cannot route rows to a partition that it does not know.
    let has_other_partitions = |table: Oid| {
        let [old, new] = [before, &plan.catalog].map(|it| it.descendants(table).len());
        old != new
    };
    let what = match command {
        DdlCommand::Truncate { .. } => "TRUNCATE",
        other => other.tag(),
    };
    for oid in active.union(waiting) {
        let Some(table) = before.tables.get(oid) else { continue };
        let storage = plan.catalog.tables.get(oid).map(|table| table.descriptor.storage);
        if named == Some(*oid)
            || storage != Some(table.descriptor.storage)
            || is_named && loses_key(*oid)
            || active.contains(oid) && table.is_partitioned() && has_other_partitions(*oid)
        {
            let (cause, hint) = match active.contains(oid) {
                true => (
                    "is being used by active queries in this session",
                    "Change the table in a statement that does not read or write it.",
                ),
                false => ("has pending trigger events", "Run SET CONSTRAINTS ALL IMMEDIATE first."),
            };
            let message = format!("cannot {what} \"{}\" because it {cause}", table.descriptor.name);
            return Err(PgError::new(SqlState::OBJECT_IN_USE, message).with_hint(hint));
        }
    }
    Ok(())
}
