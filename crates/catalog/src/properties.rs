//! The properties of an index or a constraint that shards do not need, as one value.
//!
//! `Table` stores each property in a map of its own, because those maps are its stored format and
//! public fields. Code that copies or drops an object goes through these structs, so it misses no
//! property.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use cortex_shard_api::{
    Oid, ScalarExpr,
    descriptor::{CheckDescriptor, IndexDescriptor},
};

use crate::{Deferral, IndexCollation, Table};

/// The properties of an index, or of the index of a primary key. See the fields of [`Table`].
#[derive(Clone, Debug, Default)]
pub struct IndexProperties {
    pub options: Vec<(String, String)>,
    /// Positions of the INCLUDE columns.
    pub included: Vec<usize>,
    pub collations: Vec<IndexCollation>,
    pub written_predicate: Option<ScalarExpr>,
    pub written_keys: BTreeMap<usize, ScalarExpr>,
    /// Set if the index belongs to a DEFERRABLE constraint.
    pub deferral: Option<Deferral>,
    /// Values of SET STATISTICS, by key position.
    pub statistics_targets: BTreeMap<usize, i32>,
    #[doc(hidden)]
    pub tablespace: Option<String>,
}

/// The properties of a check or a foreign key. See the fields of [`Table`].
#[derive(Clone, Copy, Debug, Default)]
pub struct ConstraintProperties {
    pub deferral: Option<Deferral>,
    pub is_not_valid: bool,
    pub is_no_inherit: bool,
}

/// True if a check belongs to a column's domain. It is then listed under the domain, not the table.
pub fn is_of_domain(check: &CheckDescriptor) -> bool {
    check.oid == Oid::INVALID
}

impl Table {
    pub fn index_properties(&self, index: Oid) -> IndexProperties {
        let targets = self.statistics_targets.range((index, 0)..=(index, usize::MAX));
        IndexProperties {
            options: self.index_options.get(&index).cloned().unwrap_or_default(),
            included: self.included_in(index).to_vec(),
            collations: self.index_collations.get(&index).cloned().unwrap_or_default(),
            written_predicate: self.written_predicates.get(&index).cloned(),
            written_keys: self.written_keys.get(&index).cloned().unwrap_or_default(),
            deferral: self.deferrable.get(&index).copied(),
            statistics_targets: targets.map(|((_, place), target)| (*place, *target)).collect(),
            tablespace: self.hints.tablespaces.get(&index).cloned(),
        }
    }

    /// Replaces the properties of an index. The default value removes every trace of it.
    pub fn set_index_properties(&mut self, index: Oid, properties: IndexProperties) {
        let IndexProperties {
            options,
            included,
            collations,
            written_predicate,
            written_keys,
            deferral,
            statistics_targets,
            tablespace,
        } = properties;
        put(&mut self.hints.tablespaces, index, tablespace);
        put(&mut self.index_options, index, non_empty(options));
        put(&mut self.included, index, non_empty(included));
        put(&mut self.index_collations, index, non_empty(collations));
        put(&mut self.written_predicates, index, written_predicate);
        put(&mut self.written_keys, index, Some(written_keys).filter(|it| !it.is_empty()));
        put(&mut self.deferrable, index, deferral);
        self.statistics_targets.retain(|(relation, _), _| *relation != index);
        let targets = statistics_targets.into_iter();
        self.statistics_targets.extend(targets.map(|(place, target)| ((index, place), target)));
    }

    /// Removes an index with its properties, and shifts the positions after it.
    #[doc(hidden)]
    pub fn remove_index(&mut self, position: usize) {
        let removed = self.unlist_index(position);
        self.set_index_properties(removed.oid, IndexProperties::default());
    }

    /// Removes an index from the descriptor, and keeps its properties.
    #[doc(hidden)]
    pub fn unlist_index(&mut self, position: usize) -> IndexDescriptor {
        self.unique_constraints.retain(|(_, _, index)| *index != position);
        for (_, _, index) in &mut self.unique_constraints {
            if *index > position {
                *index -= 1;
            }
        }
        let descriptor = Arc::make_mut(&mut self.descriptor);
        descriptor.version += 1;
        descriptor.indexes.remove(position)
    }

    /// Turns a generated column into a plain one.
    #[doc(hidden)]
    pub fn remove_generation(&mut self, column: usize) {
        Arc::make_mut(&mut self.descriptor).generated.retain(|it| it.column != column);
        self.columns[column].default = None;
    }

    /// Removes a foreign key with its properties. The caller must refresh its parent.
    #[doc(hidden)]
    pub fn remove_foreign_key(&mut self, key: Oid) {
        let descriptor = Arc::make_mut(&mut self.descriptor);
        descriptor.foreign_keys.retain(|it| it.oid != key);
        descriptor.version += 1;
        self.set_constraint_properties(key, ConstraintProperties::default());
    }

    pub fn constraint_properties(&self, constraint: Oid) -> ConstraintProperties {
        ConstraintProperties {
            deferral: self.deferrable.get(&constraint).copied(),
            is_not_valid: self.not_valid.contains(&constraint),
            is_no_inherit: self.no_inherit.contains(&constraint),
        }
    }

    /// Replaces the properties of a constraint. The default value removes every trace of it.
    pub fn set_constraint_properties(&mut self, constraint: Oid, properties: ConstraintProperties) {
        let ConstraintProperties { deferral, is_not_valid, is_no_inherit } = properties;
        put(&mut self.deferrable, constraint, deferral);
        mark(&mut self.not_valid, constraint, is_not_valid);
        mark(&mut self.no_inherit, constraint, is_no_inherit);
    }
}

fn non_empty<T>(list: Vec<T>) -> Option<Vec<T>> {
    Some(list).filter(|list| !list.is_empty())
}

fn put<T>(map: &mut BTreeMap<Oid, T>, oid: Oid, value: Option<T>) {
    match value {
        Some(value) => map.insert(oid, value),
        None => map.remove(&oid),
    };
}

fn mark(set: &mut BTreeSet<Oid>, oid: Oid, is_member: bool) {
    match is_member {
        true => set.insert(oid),
        false => set.remove(&oid),
    };
}
