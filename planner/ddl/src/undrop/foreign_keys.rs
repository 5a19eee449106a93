//! Restores the foreign keys from and to a table, and checks restored rows against them.

use std::sync::Arc;

use cortex_catalog::{CommentKey, ConstraintProperties, dropped::DroppedKey, edit::class};
use cortex_query_planner::{PlanError, PlanErrorKind};
use cortex_shard_api::{Oid, TableDescriptor};

use crate::{Ddl, Work, constraint::referenced_columns, foreign_key_types::check_key_types};

impl Ddl<'_> {
    pub(super) fn restore_foreign_keys(
        &mut self,
        keys: &[DroppedKey],
        validates: bool,
    ) -> Result<(), PlanError> {
        for dropped in keys {
            let &DroppedKey { child, ref key, deferral, is_not_valid, ref comment } = dropped;
            if let Err(cause) = self.check_restorable(dropped) {
                self.warn(format!(
                    "foreign key \"{}\" is not restored: {}",
                    key.name, cause.message
                ));
                self.postpone(dropped);
                continue;
            }
            let mut table = self.next_version(child)?;
            self.work.push(Work::Lock(table.descriptor.clone()));
            let position = table.descriptor.foreign_keys.len();
            Arc::make_mut(&mut table.descriptor).foreign_keys.push(key.clone());
            let properties = ConstraintProperties { deferral, is_not_valid, is_no_inherit: false };
            table.set_constraint_properties(key.oid, properties);
            self.catalog.put_table(table);
            self.catalog.refresh_referenced_by(key.parent);
            if let Some(text) = comment {
                let key = CommentKey { class: class::CONSTRAINT, object: key.oid, column: 0 };
                self.catalog.comments.insert(key, text.as_str().into());
            }
            self.check_restored_rows(child, position, validates)?;
        }
        Ok(())
    }

    /// Adds a key to the record of its other table, so that the order of restores does not matter.
    fn postpone(&mut self, dropped: &DroppedKey) {
        let other = self.catalog.dropped_tables().find(|it| {
            !it.is_truncated
                && [dropped.child, dropped.key.parent].contains(&it.table)
                && it.foreign_keys.iter().all(|it| it.key.oid != dropped.key.oid)
        });
        if let Some(mut record) = other.cloned() {
            Arc::make_mut(&mut record).foreign_keys.push(dropped.clone());
            self.catalog.dropped.insert(record.id, record);
        }
    }

    /// Repeats the checks of ADD FOREIGN KEY, because the other table may have changed.
    fn check_restorable(
        &self,
        DroppedKey { child, key, .. }: &DroppedKey,
    ) -> Result<(), PlanError> {
        let refused = |cause: &str| Err(PlanError::new(PlanErrorKind::WrongState, cause));
        let tables = &self.catalog.tables;
        let Some((table, parent)) = tables.get(child).zip(tables.get(&key.parent)) else {
            return refused("its other table is still dropped");
        };
        self.authority().require_owner(*child)?;
        self.check_constraint_name(table, &key.name)?;
        let (child, parent) = (&*table.descriptor, &*parent.descriptor);
        let lacks = |table: &TableDescriptor, columns: &[usize]| {
            columns.iter().any(|it| table.columns[*it].dropped)
        };
        if lacks(child, &key.columns) || lacks(parent, &key.parent_columns) {
            return refused("one of its columns was dropped");
        }
        self.authorize_reference(key)?;
        if parent.ttl.is_some() {
            return refused("the referenced table has a TTL");
        }
        let names = key.parent_columns.iter().map(|it| parent.columns[*it].name.clone());
        referenced_columns(parent, &Vec::from_iter(names))?;
        check_key_types(key, child, parent)?;
        crate::constraint::check_actions(child, key)?;
        self.check_foreign_key(child, key)
    }

    /// Verifies a foreign key, or else marks it as NOT VALID.
    pub(super) fn check_restored_rows(
        &mut self,
        child: Oid,
        position: usize,
        validates: bool,
    ) -> Result<(), PlanError> {
        let mut table = self.next_version(child)?;
        let key = &table.descriptor.foreign_keys[position];
        self.work.push(Work::Lock(self.table_by_oid(key.parent)?.descriptor.clone()));
        if validates {
            return self.verify_foreign_key(&table, position);
        }
        table.not_valid.insert(key.oid);
        self.catalog.put_table(table);
        Ok(())
    }
}
