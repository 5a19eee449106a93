//! ATTACH and DETACH PARTITION, INHERIT and NO INHERIT.

use cortex_query_planner::{PlanError, PlanErrorKind, catalog::Table};
use cortex_shard_api::Oid;
use cortex_sql_parser::ddl::{
    ObjectKind, QualifiedName, SourceExpr,
    lineage::{BoundClause, DetachMode, LineageChange},
};

use super::{
    create::{check_inheritable, inherited_twice},
    invalid_object, mismatch, name, wrong_type,
};
use crate::{Ddl, Work};

fn not_related(message: String) -> PlanError {
    PlanError::new(PlanErrorKind::UndefinedTable, message)
}

impl Ddl<'_> {
    pub(crate) fn change_lineage(
        &mut self,
        oid: Oid,
        kind: ObjectKind,
        change: &LineageChange,
    ) -> Result<(), PlanError> {
        self.require_lineage()?;
        match (change, kind) {
            (LineageChange::Attach(index, None), ObjectKind::Index) => {
                self.attach_index(oid, index)
            }
            (LineageChange::Attach(table, Some(bound)), ObjectKind::Table) => {
                self.attach(oid, table, bound)
            }
            (LineageChange::Attach(_, None), ObjectKind::Table) => Err(PlanError::new(
                PlanErrorKind::Syntax,
                "ATTACH PARTITION needs FOR VALUES or DEFAULT",
            )),
            (LineageChange::Detach(table, mode), ObjectKind::Table) => {
                self.detach(oid, table, *mode)
            }
            (LineageChange::Inherit(parent), ObjectKind::Table) => self.inherit(oid, parent),
            (LineageChange::NoInherit(parent), ObjectKind::Table) => self.disinherit(oid, parent),
            _ => Err(wrong_type(format!("{} is not a table", self.describe_relation(oid)))),
        }
    }

    fn attach(
        &mut self,
        parent: Oid,
        named: &QualifiedName,
        clause: &BoundClause<SourceExpr>,
    ) -> Result<(), PlanError> {
        let (parent, child) = (self.table_by_oid(parent)?, self.relative(named));
        if !parent.is_partitioned() {
            return Err(invalid_object(format!("table \"{}\" is not partitioned", name(&parent))));
        }
        let child = child?;
        let oid = child.descriptor.oid;
        if child.is_partition() {
            return Err(wrong_type(format!("\"{}\" is already a partition", name(&child))));
        } else if !child.lineage.parents.is_empty() {
            return Err(wrong_type("cannot attach inheritance child as partition"));
        } else if !child.is_partitioned() && self.catalog.has_children(oid) {
            return Err(wrong_type("cannot attach inheritance parent as partition"));
        }
        self.check_link(&parent, &child)?;
        let mut columns = child.descriptor.live_columns().map(|it| &it.1.name);
        if let Some(extra) = columns.find(|it| parent.descriptor.column(it).is_none()) {
            let message = format!(
                "table \"{}\" contains column \"{extra}\" not found in parent \"{}\"",
                name(&child),
                name(&parent)
            );
            return Err(mismatch(message)
                .with_detail("The new partition may contain only the columns present in parent."));
        }
        let bound = self.new_bound(&parent, name(&child), clause)?;
        self.check_child(&parent, &child)?;
        // Statements on the parent run while the new partition is scanned.
        self.verify_partition(&parent, oid, &bound);
        let above = self.catalog.ancestors(&parent).into_iter().rev().chain([&parent]);
        self.work.extend(above.map(|it| Work::Lock(it.descriptor.clone())));
        self.verify_default_partition(&parent, &bound);
        self.edit_table(oid, |child| {
            child.lineage.parents = vec![parent.descriptor.oid];
            child.lineage.bound = Some(bound);
            child.lineage.inherited_columns =
                child.descriptor.live_columns().map(|it| it.0).collect();
        })
    }

    fn check_link(&self, parent: &Table, child: &Table) -> Result<(), PlanError> {
        let above = self.catalog.ancestors(parent).into_iter().map(|it| &**it);
        if above.chain([parent]).any(|it| it.descriptor.oid == child.descriptor.oid) {
            return Err(PlanError::new(
                PlanErrorKind::DuplicateTable,
                "circular inheritance not allowed",
            )
            .with_detail(format!(
                "\"{}\" is already a child of \"{}\".",
                name(parent),
                name(child)
            )));
        }
        self.check_persistence(child.schema, parent)
    }

    /// Fails unless an existing table has what a child must have. `follow` compares the definitions.
    fn check_child(&self, parent: &Table, child: &Table) -> Result<(), PlanError> {
        self.check_columns(parent, child)?;
        for (position, column) in parent.descriptor.live_columns() {
            let (Some(own), name) = (parent.position_in(child, position), &column.name) else {
                continue;
            };
            if column.not_null && !child.descriptor.columns[own].not_null {
                return Err(mismatch(format!(
                    "column \"{name}\" in child table must be marked NOT NULL"
                )));
            }
            let text = |table: &Table, at| {
                table.descriptor.generation(at).map(|it| self.by_names(table, it))
            };
            if text(parent, position).is_some_and(|it| Some(it) != text(child, own)) {
                return Err(mismatch(format!(
                    "column \"{name}\" in child table must have the generation expression of its parent"
                )));
            }
        }
        for check in parent.own_checks().filter(|it| !parent.no_inherit.contains(&it.oid)) {
            let Some(own) = child.own_checks().find(|it| it.name == check.name) else {
                return Err(mismatch(format!(
                    "child table is missing constraint \"{}\"",
                    check.name
                )));
            };
            if self.by_names(child, &own.expr) != self.by_names(parent, &check.expr) {
                let message = format!(
                    "child table \"{}\" has different definition for check constraint \"{}\"",
                    name(child),
                    check.name
                );
                return Err(mismatch(message));
            }
        }
        Ok(())
    }

    fn detach(
        &mut self,
        parent: Oid,
        named: &QualifiedName,
        mode: DetachMode,
    ) -> Result<(), PlanError> {
        let owner = self.table_by_oid(parent)?;
        if !owner.is_partitioned() {
            return Err(invalid_object(format!("table \"{}\" is not partitioned", name(&owner))));
        }
        named.schema.iter().try_for_each(|schema| self.authority().require_usage(schema))?;
        let child = self.table(named)?;
        let wrong_state = |message: String| Err(PlanError::new(PlanErrorKind::WrongState, message));
        if child.lineage.parents != [parent] {
            return Err(not_related(format!(
                "relation \"{}\" is not a partition of relation \"{}\"",
                name(&child),
                name(&owner)
            )));
        } else if mode == DetachMode::Finalize {
            // DETACH CONCURRENTLY takes one transaction, so it never stays pending.
            return wrong_state(format!(
                "cannot complete detaching partition \"{}\": no detach is pending",
                name(&child)
            ));
        } else if mode == DetachMode::Concurrently
            && self.catalog.default_partition(parent).is_some()
        {
            return wrong_state(
                "cannot detach partitions concurrently when a default partition exists".to_owned(),
            );
        }
        let oid = child.descriptor.oid;
        self.edit_triggers(oid, |all| {
            all.retain(|it| !child.lineage.origins.contains_key(&it.oid))
        })?;
        self.edit_table(oid, Table::leave_parents)
    }

    fn inherit(&mut self, oid: Oid, parent: &QualifiedName) -> Result<(), PlanError> {
        let child = self.table_by_oid(oid)?;
        if child.is_partition() || child.is_partitioned() {
            return Err(wrong_type(
                "cannot change inheritance of a partition or a partitioned table",
            ));
        }
        let parent = self.relative(parent)?;
        check_inheritable(&parent)?;
        self.check_link(&parent, &child)?;
        if child.lineage.parents.contains(&parent.descriptor.oid) {
            return Err(inherited_twice(&parent));
        }
        self.check_child(&parent, &child)?;
        self.edit_table(oid, |it| it.lineage.parents.push(parent.descriptor.oid))
    }

    fn disinherit(&mut self, oid: Oid, parent: &QualifiedName) -> Result<(), PlanError> {
        let mut child = Table::clone(&*self.table_by_oid(oid)?);
        if child.is_partition() {
            return Err(wrong_type("cannot change inheritance of a partition"));
        }
        let parent = self.table(parent)?;
        let Some(at) = child.lineage.parents.iter().position(|it| *it == parent.descriptor.oid)
        else {
            return Err(not_related(format!(
                "relation \"{}\" is not a parent of relation \"{}\"",
                name(&parent),
                name(&child)
            )));
        };
        child.lineage.parents.remove(at);
        let columns = child
            .descriptor
            .live_columns()
            .filter(|it| self.catalog.n_column_parents(&child, &it.1.name) == 0);
        let checks =
            child.own_checks().filter(|it| self.catalog.n_check_parents(&child, &it.name) == 0);
        let (columns, checks) =
            (Vec::from_iter(columns.map(|it| it.0)), Vec::from_iter(checks.map(|it| it.oid)));
        child.lineage.inherited_columns.retain(|it| !columns.contains(it));
        child.lineage.inherited_checks.retain(|it| !checks.contains(it));
        self.catalog.put_table(child);
        Ok(())
    }
}
