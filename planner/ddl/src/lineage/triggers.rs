//! Copies the row triggers of a partitioned table to its partitions.

use cortex_query_planner::{
    PlanError, PlanErrorKind,
    catalog::{
        Table,
        lineage::map_columns,
        triggers::{Trigger, TriggerCondition},
    },
};
use cortex_shard_api::ScalarExpr;

use super::{follow::Pair, name};
use crate::Ddl;

fn moved_condition(
    parent: &Table,
    child: &Table,
    condition: &TriggerCondition,
) -> TriggerCondition {
    let (mut expr, old, width) =
        (condition.expr.clone(), condition.width, child.descriptor.columns.len());
    map_columns(&mut expr, &|position, column| {
        let position = match position.checked_sub(2 * old) {
            Some(whole_row) => 2 * width + whole_row,
            None => {
                position / old * width
                    + parent.position_in(child, position % old).unwrap_or_default()
            }
        };
        ScalarExpr::Column { position, ty: column.ty() }
    });
    TriggerCondition { expr, width }
}

impl Ddl<'_> {
    pub(super) fn follow_triggers(&mut self, pair: &Pair<'_>) -> Result<(), PlanError> {
        let parent = &pair.parent;
        for origin in parent.triggers.iter().filter(|it| it.is_for_each_row) {
            let child = self.table_by_oid(pair.child)?;
            let own = child
                .lineage
                .copy_of(origin.oid)
                .and_then(|oid| child.triggers.iter().find(|it| it.oid == oid));
            let is_unchanged = pair.old.is_some_and(|it| it.triggers.contains(origin));
            if let Some(own) =
                own.filter(|_| is_unchanged || self.only == Some(parent.descriptor.oid))
            {
                let form = |it: &Trigger| {
                    (it.name.clone(), it.function, it.timing, it.events.clone(), it.is_for_each_row)
                };
                if form(own) == form(origin) {
                    continue;
                }
                let message = format!(
                    "cannot change trigger \"{}\" of partition \"{}\"",
                    origin.name,
                    name(&child)
                );
                return Err(PlanError::unsupported(
                    message,
                    format!("Change the trigger of \"{}\" instead.", name(parent)),
                ));
            }
            let oid = own.map_or_else(|| self.catalog.ids.oid(), |it| Ok(it.oid))?;
            if child.triggers.iter().any(|it| it.name == origin.name && it.oid != oid) {
                let message = format!(
                    "trigger \"{}\" for relation \"{}\" already exists",
                    origin.name,
                    name(&child)
                );
                return Err(PlanError::new(PlanErrorKind::DuplicateObject, message));
            }
            let new_constraint = || origin.constraint.map(|_| self.catalog.ids.oid()).transpose();
            let copy = Trigger {
                oid,
                columns: origin
                    .columns
                    .iter()
                    .filter_map(|it| parent.position_in(&child, *it))
                    .collect(),
                condition: origin.condition.as_ref().map(|it| moved_condition(parent, &child, it)),
                constraint: own.map_or_else(new_constraint, |it| Ok(it.constraint))?,
                ..origin.clone()
            };
            if own == Some(&copy) {
                continue;
            }
            self.edit_triggers(pair.child, |all| {
                all.retain(|it| it.oid != oid);
                all.push(copy);
            })?;
            self.edit_table(pair.child, |it| _ = it.lineage.origins.insert(oid, origin.oid))?;
        }
        Ok(())
    }
}
