//! Decides how the triggers of a write's target affect its plan.

use cortex_shard_api::{
    Oid,
    cross_shard::crosses_shards,
    descriptor::{ForeignKeyDescriptor, ReferentialAction},
    expr::columns_of,
};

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
    any_action(catalog, table, |child, _, _| {
        !child.triggers.is_empty()
            || child.is_partition()
                && catalog.ancestors(child).iter().any(|it| !it.triggers.is_empty())
    })
}

/// True if a change of the table's rows can cascade to another tenant, or move a row to another
/// partition.
pub fn cascades_across_shards(catalog: &Catalog, table: &Table) -> bool {
    any_action(catalog, table, |child, key, parent| {
        crosses_shards(&child.descriptor, key, &parent.descriptor)
            || updates_parent(catalog, child, key)
    })
}

/// True if the action of a partition's key must update the partitioned table: it can move the row, or
/// the partition has another default.
fn updates_parent(catalog: &Catalog, child: &Table, key: &ForeignKeyDescriptor) -> bool {
    use ReferentialAction::{Cascade, SetDefault, SetNull};
    let assigns = matches!(key.on_update, Cascade | SetDefault | SetNull)
        || matches!(key.on_delete, SetDefault | SetNull);
    let mut inputs = child.descriptor.bound_exprs().flat_map(columns_of);
    let has_other_default = |parent: &Table, at: usize| {
        let theirs =
            child.position_in(parent, at).and_then(|it| parent.columns[it].default.as_ref());
        theirs.map(|it| &it.sql) != child.columns[at].default.as_ref().map(|it| &it.sql)
    };
    assigns && inputs.any(|it| key.columns.contains(&it))
        || child.is_partition()
            && [key.on_update, key.on_delete].contains(&SetDefault)
            && (catalog.ancestors(child).iter())
                .any(|parent| key.columns.iter().any(|at| has_other_default(parent, *at)))
}

/// True if a change of the table's rows can cascade to a table that passes the test.
#[doc(hidden)]
pub fn cascades_to(catalog: &Catalog, table: &Table, test: &dyn Fn(Oid) -> bool) -> bool {
    any_action(catalog, table, |child, _, _| test(child.descriptor.oid))
}

/// Tests the foreign keys with actions that a change can reach, each with its child and its parent.
fn any_action(
    catalog: &Catalog,
    table: &Table,
    test: impl Fn(&Table, &ForeignKeyDescriptor, &Table) -> bool,
) -> bool {
    let acts =
        |action| !matches!(action, ReferentialAction::NoAction | ReferentialAction::Restrict);
    let (mut pending, mut seen): (Vec<&Table>, Vec<Oid>) = (vec![table], Vec::new());
    while let Some(parent) = pending.pop() {
        for child in parent.descriptor.referenced_by.iter().filter_map(|it| catalog.tables.get(it))
        {
            let keys = child.descriptor.foreign_keys.iter().filter(|key| {
                key.parent == parent.descriptor.oid && (acts(key.on_delete) || acts(key.on_update))
            });
            for key in keys {
                if test(child, key, parent) {
                    return true;
                } else if !seen.contains(&child.descriptor.oid) {
                    seen.push(child.descriptor.oid);
                    pending.push(child);
                }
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

    /// True if a write can remove a referenced key. `assigned` are the columns that an UPDATE sets.
    fn removes_keys(&self, table: &Table, event: TriggerEvent, assigned: &[usize]) -> bool {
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
        !self.is_replica()
            && (event == TriggerEvent::Delete
                || keys.any(|key| key.parent_columns.iter().any(is_changed)))
    }

    /// True if the gateway must run the actions of a write, because they reach other shards.
    fn acts_across_shards(&self, table: &Table, event: TriggerEvent, assigned: &[usize]) -> bool {
        self.removes_keys(table, event, assigned)
            && cascades_across_shards(&self.namespace.catalog, table)
    }

    /// Notes whether a write fires triggers or acts across shards, and returns the answer.
    pub(super) fn note_triggers(
        &mut self,
        table: &Table,
        event: TriggerEvent,
        assigned: &[usize],
    ) -> bool {
        if let Some(family) = &table.family {
            // A row that changes its partition is deleted and inserted.
            let moves = assigned.iter().any(|it| family.key_inputs.contains(it));
            let others = [TriggerEvent::Delete, TriggerEvent::Insert].into_iter().filter(|_| moves);
            let mut is_noted = false;
            for member in &family.members {
                for event in others.clone().chain([event]) {
                    is_noted |=
                        self.note_triggers(&member.table, event, &member.positions(assigned));
                }
            }
            return is_noted;
        }
        let catalog = &self.namespace.catalog;
        let fires = !catalog.routines.is_empty()
            && (self.enabled(table, event).next().is_some()
                || self.removes_keys(table, event, assigned)
                    && cascades_to_triggers(catalog, table));
        let crosses = self.acts_across_shards(table, event, assigned);
        self.routines.fires_triggers |= fires;
        self.routines.is_row_wise |= crosses;
        fires || crosses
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
        let assigned = Vec::from_iter(values.iter().map(|it| it.0));
        (!self.acts_across_shards(table, TriggerEvent::Update, &assigned)).then_some(values)
    }
}
