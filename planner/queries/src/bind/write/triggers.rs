//! Decides how the triggers of a write's target affect its plan.

use cortex_shard_api::{Oid, descriptor::ReferentialAction};

use super::WriteTarget;
use crate::{
    bind::{Binder, Scope, TypedExpr, records::Constructor, typed::Kind},
    catalog::{
        Catalog, Table,
        triggers::{Trigger, TriggerEvent, TriggerTiming},
    },
};

/// True if a change of the table's rows can cascade to a table that has triggers.
pub fn cascades_to_triggers(catalog: &Catalog, table: &Table) -> bool {
    let acts =
        |action| !matches!(action, ReferentialAction::NoAction | ReferentialAction::Restrict);
    let (mut pending, mut seen): (Vec<&Table>, Vec<Oid>) = (vec![table], Vec::new());
    while let Some(parent) = pending.pop() {
        for child in parent.descriptor.referenced_by.iter().filter_map(|it| catalog.tables.get(it))
        {
            let mut keys = child
                .descriptor
                .foreign_keys
                .iter()
                .filter(|key| key.parent == parent.descriptor.oid);
            if !seen.contains(&child.descriptor.oid)
                && keys.any(|key| acts(key.on_delete) || acts(key.on_update))
            {
                if !child.triggers.is_empty() {
                    return true;
                }
                seen.push(child.descriptor.oid);
                pending.push(child);
            }
        }
    }
    false
}

impl Binder<'_> {
    fn enabled<'t>(
        &self,
        table: &'t Table,
        event: TriggerEvent,
    ) -> impl Iterator<Item = &'t Trigger> + use<'t> {
        let is_replica = self.is_replica();
        table
            .triggers
            .iter()
            .filter(move |it| it.events.contains(&event) && it.is_enabled(is_replica))
    }

    /// Notes whether a write fires triggers, and returns the answer. `assigned` are the columns
    /// that an UPDATE sets.
    pub(super) fn note_triggers(
        &mut self,
        table: &Table,
        event: TriggerEvent,
        assigned: &[usize],
    ) -> bool {
        let catalog = &self.namespace.catalog;
        let children =
            table.descriptor.referenced_by.iter().filter_map(|it| catalog.tables.get(it));
        let mut keys = children
            .flat_map(|it| &it.descriptor.foreign_keys)
            .filter(|key| key.parent == table.descriptor.oid);
        let is_changed = |column: &usize| {
            let mut generated = table.descriptor.generated.iter();
            assigned.contains(column)
                || generated.any(|it| it.column == *column && it.is_recomputed_by(assigned))
        };
        let changes_key = event == TriggerEvent::Delete
            || keys.any(|key| key.parent_columns.iter().any(is_changed));
        let fires = !catalog.routines.is_empty()
            && (self.enabled(table, event).next().is_some()
                || changes_key && !self.is_replica() && cascades_to_triggers(catalog, table));
        self.routines.fires_triggers |= fires;
        fires
    }

    /// Adds to an UPDATE what its triggers assign, if all of them only set fields of NEW.
    pub(super) fn with_trigger_assignments(
        &mut self,
        target: &WriteTarget,
        scope: &Scope,
        mut values: Vec<(usize, TypedExpr)>,
    ) -> Option<Vec<(usize, TypedExpr)>> {
        let (table, namespace) = (&target.table, self.namespace);
        let columns = &scope
            .relations
            .first()
            .filter(|_| {
                target.views.is_empty()
                    && !self.routines.is_maintenance
                    && !cascades_to_triggers(&namespace.catalog, table)
            })?
            .columns;
        let names: Vec<String> = columns.iter().map(|it| it.name.clone()).collect();
        for trigger in self.enabled(table, TriggerEvent::Update) {
            let is_plain = trigger.timing == TriggerTiming::Before
                && trigger.is_for_each_row
                && trigger.condition.is_none()
                && trigger.columns.is_empty();
            if !is_plain
                || !table.descriptor.generated.is_empty()
                || !values.iter().all(|it| crate::bind::typed::is_stable(&it.1))
            {
                return None;
            }
            let mut row = |values: &[(usize, TypedExpr)]| {
                let field = |it: &crate::bind::names::ScopeColumn| {
                    values.iter().find(|new| matches!(&it.expr.kind, Kind::Column { column, .. } if column.position == new.0)).map_or(&it.expr, |new| &new.1).clone()
                };
                Some(
                    self.with_row_type(
                        Constructor {
                            names: names.clone(),
                            fields: columns.iter().map(field).collect(),
                            exists: None,
                        }
                        .into_record(-1)
                        .ok()?,
                    ),
                )
            };
            let rows = [row(&values)?, row(&[])?];
            for (name, value) in
                self.inline_trigger(namespace.catalog.routines.get(&trigger.function)?, rows)?
            {
                let position = table.descriptor.column(&name)?;
                super::target::refuse_shard_key(table, position).ok()?;
                values.retain(|it| it.0 != position);
                values.push((position, value));
            }
        }
        Some(values)
    }
}
