//! Adapts a table to the rows that a partly committed migration has left in it (docs/adr/0038).
//!
//! Some shards have rows that were written with a discarded descriptor. The table's definition
//! must be true for them and for the old rows.

use std::sync::Arc;

use cortex_catalog::{Catalog, Table, is_of_domain};
use cortex_shard_api::{
    Oid, TableDescriptor, TypeMod,
    descriptor::{CheckDescriptor, ColumnDescriptor, IndexDescriptor},
    expr::columns_of,
};

/// Returns true if `old` may be false for rows that were written with `used`.
pub(super) fn conflicts(old: &TableDescriptor, used: &TableDescriptor) -> bool {
    let mut columns = old.columns.iter().zip(&used.columns);
    old.columns.len() < used.columns.len()
        || columns.any(|(old, used)| old.ty != used.ty || old.not_null && !used.not_null)
        || old.indexes.iter().any(|it| !is_maintained(it, used))
        || unchecked(old, used).next().is_some()
        || !outside_domains(old, used).is_empty()
        || old.generated.iter().any(|it| used.generation(it.column).is_none())
        || old.referenced_by.iter().any(|it| !used.referenced_by.contains(it))
}

fn is_maintained(index: &IndexDescriptor, used: &TableDescriptor) -> bool {
    used.indexes.iter().any(|it| it.storage == index.storage)
}

fn constraints(table: &TableDescriptor) -> impl Iterator<Item = Oid> {
    let checks = table.checks.iter().filter(|it| !is_of_domain(it));
    checks.map(|it| it.oid).chain(table.foreign_keys.iter().map(|it| it.oid))
}

fn unchecked(old: &TableDescriptor, used: &TableDescriptor) -> impl Iterator<Item = Oid> {
    constraints(old).filter(move |oid| constraints(used).all(|it| it != *oid))
}

/// Returns the columns whose new values may violate their domain.
fn outside_domains(old: &TableDescriptor, used: &TableDescriptor) -> Vec<usize> {
    let is_lost = |check: &&CheckDescriptor| {
        is_of_domain(check) && used.checks.iter().all(|it| !it.expr.is_same(&check.expr))
    };
    let columns = old.columns.iter().zip(&used.columns).enumerate();
    let widened = columns.filter(|(_, (old, used))| old.ty.typmod != used.ty.typmod).map(|it| it.0);
    old.checks.iter().filter(is_lost).flat_map(|it| columns_of(&it.expr)).chain(widened).collect()
}

/// Gives a column the base type of its domain.
fn remove_domain(table: &mut Table, column: usize) {
    (table.columns[column].domain, table.columns[column].inherits_default) = (None, None);
    let checks = &mut Arc::make_mut(&mut table.descriptor).checks;
    let is_own = |it: &CheckDescriptor| is_of_domain(it) && columns_of(&it.expr).contains(&column);
    while let Some(position) = checks.iter().position(is_own) {
        checks.remove(position);
        table.check_sql.remove(position);
    }
}

/// `discarded` is the migration's catalog. The names of its added columns begin with `prefix`.
pub(super) fn adapt(kept: &mut Catalog, discarded: &Catalog, used: &TableDescriptor, prefix: &str) {
    let Some(old) = kept.tables.get(&used.oid).cloned() else { return };
    let (mut table, old) = (Table::clone(&old), &*old.descriptor);
    adapt_columns(Arc::make_mut(&mut table.descriptor), used, prefix);
    table.columns.resize(table.descriptor.columns.len(), Default::default());
    table.not_valid.extend(unchecked(old, used));
    for column in outside_domains(old, used) {
        remove_domain(&mut table, column);
    }
    for lost in old.generated.iter().filter(|it| used.generation(it.column).is_none()) {
        table.remove_generation(lost.column);
    }
    // The indexes for the primary key and for TTL are only replaced together with the rows.
    for (position, index) in old.indexes.iter().enumerate().rev() {
        if is_maintained(index, used) {
            continue;
        }
        tracing::warn!(table = %old.name, index = %index.name, "a partial commit drops an index");
        table.remove_index(position);
        kept.remove_comments(index.oid);
    }
    let parent = put(kept, discarded, table, used.version);
    for child in &old.referenced_by {
        adapt_references(kept, discarded, *child, &parent);
    }
    kept.refresh_referenced_by(used.oid);
}

fn adapt_columns(table: &mut TableDescriptor, used: &TableDescriptor, prefix: &str) {
    for (column, used) in table.columns.iter_mut().zip(&used.columns) {
        column.not_null &= used.not_null;
        // Without a rewrite, only the limit of a type can have changed.
        if column.ty != used.ty {
            column.ty = TypeMod::plain(column.ty.ty);
        }
    }
    // They define the layout of the new rows, and may have the only copy of a value.
    for (added, number) in used.columns.iter().zip(1..).skip(table.columns.len()) {
        let name = if added.dropped { added.name.clone() } else { format!("{prefix}_{number}") };
        table.columns.push(ColumnDescriptor { name, not_null: false, ..added.clone() });
    }
}

/// Invalidates the foreign keys that the migration has dropped, and drops those without an index.
fn adapt_references(kept: &mut Catalog, discarded: &Catalog, child: Oid, parent: &TableDescriptor) {
    let Some(old) = kept.tables.get(&child).cloned() else { return };
    let (mut table, last) = (Table::clone(&old), discarded.tables.get(&child));
    for key in old.descriptor.foreign_keys.iter().filter(|it| it.parent == parent.oid) {
        let is_key = |columns: &[usize]| {
            columns.len() == key.parent_columns.len()
                && columns.iter().all(|it| key.parent_columns.contains(it))
        };
        let unique = parent.indexes.iter().filter(|it| it.unique);
        let has_index = unique.filter_map(IndexDescriptor::plain_columns).any(|it| is_key(&it));
        if !has_index && !is_key(&parent.primary_key) {
            table.remove_foreign_key(key.oid);
            kept.remove_comments(key.oid);
        } else if last.is_none_or(|it| constraints(&it.descriptor).all(|oid| oid != key.oid)) {
            table.not_valid.insert(key.oid);
        }
    }
    put(kept, discarded, table, 0);
}

/// Stores a table with a version that the migration has not used.
fn put(
    kept: &mut Catalog,
    discarded: &Catalog,
    mut table: Table,
    used: u32,
) -> Arc<TableDescriptor> {
    let descriptor = Arc::make_mut(&mut table.descriptor);
    let last = discarded.tables.get(&descriptor.oid).map_or(0, |it| it.descriptor.version);
    descriptor.version = descriptor.version.max(last).max(used) + 1;
    let descriptor = table.descriptor.clone();
    kept.put_table(table);
    descriptor
}
