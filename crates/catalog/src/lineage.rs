//! The links between a table and its parents, by partitioning or inheritance (docs/adr/0060).
//!
//! Only the child stores a link, so a new partition changes neither its siblings nor the size of its
//! parent's record. Columns and checks correspond by name.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use cortex_shard_api::{
    Datum, Oid, ScalarExpr, ValueError,
    collation::Collation,
    expr::{children_mut, columns_of},
    partition::{self, Accepted, Bound, Interval, KeyPart, PartitionKey, Strategy},
};
pub use cortex_sql_parser::ddl::lineage::{BoundClause, Limit};
use serde::{Deserialize, Serialize};

use crate::{Catalog, Table, links::Link, written_calls::unmarked};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Lineage {
    pub parents: Vec<Oid>,
    /// Set in a partition, which has one parent. The values are literals.
    pub bound: Option<BoundClause<ScalarExpr>>,
    /// Set in a partitioned table.
    pub key: Option<WrittenKey>,
    /// Positions of the columns that only the parents define.
    pub inherited_columns: BTreeSet<usize>,
    /// The checks that only the parents define.
    pub inherited_checks: BTreeSet<Oid>,
    /// For indexes, foreign keys and triggers of a partition: the parent's object that each one
    /// implements.
    pub origins: BTreeMap<Oid, Oid>,
    /// The indexes that were created with ONLY, and that a partition still lacks.
    pub incomplete: BTreeSet<Oid>,
}

impl Lineage {
    pub fn is_default(&self) -> bool {
        self.parents.is_empty() && self.key.is_none()
    }

    /// Returns the object that implements an object of the parent.
    pub fn copy_of(&self, origin: Oid) -> Option<Oid> {
        self.origins.iter().find(|it| *it.1 == origin).map(|it| *it.0)
    }

    pub(crate) fn key_exprs(&self) -> impl Iterator<Item = &ScalarExpr> {
        self.key.iter().flat_map(|it| &it.parts).map(|it| &it.expr)
    }

    /// Returns the positions of the columns that the partition key reads.
    pub fn key_inputs(&self) -> BTreeSet<usize> {
        self.key_exprs().flat_map(columns_of).collect()
    }
}

/// A partition key as its definition shows it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WrittenKey {
    pub strategy: Strategy,
    pub parts: Vec<WrittenPart>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WrittenPart {
    pub expr: ScalarExpr,
    pub collation: Option<Collation>,
    /// True if the collation differs from that of the expression.
    pub has_collate: bool,
}

impl WrittenKey {
    /// Returns the key over the rows of a descendant or an ancestor, or of its own table.
    pub fn over(&self, own: &Table, other: &Table) -> PartitionKey {
        let is_ordered =
            |it: &Collation| self.strategy == Strategy::Range && !it.is_by_code_point();
        let part = |part: &WrittenPart| KeyPart {
            expr: own.expr_in(other, &unmarked(&part.expr)),
            collation: part.collation.filter(is_ordered),
        };
        PartitionKey { strategy: self.strategy, parts: self.parts.iter().map(part).collect() }
    }
}

/// Replaces each column of an expression.
pub fn map_columns(expr: &mut ScalarExpr, replace: &dyn Fn(usize, &ScalarExpr) -> ScalarExpr) {
    match expr {
        ScalarExpr::Column { position, .. } => *expr = replace(*position, expr),
        _ => children_mut(expr).into_iter().for_each(|child| map_columns(child, replace)),
    }
}

/// Returns the value of a literal in a bound.
pub fn value_of(literal: &ScalarExpr) -> &Datum {
    match literal {
        ScalarExpr::Literal { value, .. } => value,
        _ => &Datum::Null,
    }
}

/// Returns the encoded keys that a bound of RANGE or LIST names.
pub fn intervals(
    key: &PartitionKey,
    bound: &BoundClause<ScalarExpr>,
) -> Result<Vec<Interval>, ValueError> {
    let encode = |limits: &[Limit<ScalarExpr>]| {
        let mut encoded = Vec::new();
        for (limit, part) in limits.iter().zip(&key.parts) {
            match limit {
                Limit::Min => encoded.push(partition::MIN),
                Limit::Value(value) => part.encode(value_of(value), &mut encoded)?,
                Limit::Max => encoded.push(partition::MAX),
            }
        }
        Ok::<_, ValueError>(encoded)
    };
    match bound {
        BoundClause::Default | BoundClause::Hash { .. } => Ok(Vec::new()),
        BoundClause::List(values) => (values.iter())
            .map(|it| encode(&[Limit::Value(it.clone())]).map(Interval::of_key))
            .collect(),
        BoundClause::Range { from, to } => {
            Ok(vec![Interval { start: encode(from)?, end: encode(to)? }])
        }
    }
}

impl Table {
    pub fn is_partitioned(&self) -> bool {
        self.lineage.key.is_some()
    }

    pub fn is_partition(&self) -> bool {
        self.lineage.bound.is_some()
    }

    /// Returns the position in another table of the column with the same name.
    pub fn position_in(&self, other: &Table, position: usize) -> Option<usize> {
        let name = &self.descriptor.columns.get(position).filter(|it| !it.dropped)?.name;
        // Most children have the layout of their parent.
        let is_same = other.descriptor.columns.get(position).is_some_and(|it| it.name == *name);
        if is_same { Some(position) } else { other.descriptor.column(name) }
    }

    /// Returns an expression over this table's row as one over the row of a relative.
    pub fn expr_in(&self, other: &Table, expr: &ScalarExpr) -> ScalarExpr {
        let mut moved = expr.clone();
        map_columns(&mut moved, &|position, column| match self.position_in(other, position) {
            Some(position) => ScalarExpr::Column { position, ty: column.ty() },
            None => ScalarExpr::Literal { value: Datum::Null, ty: column.ty() },
        });
        move_table_oid(&mut moved, self.descriptor.oid, other.descriptor.oid);
        moved
    }

    /// Returns the OIDs of the indexes, with that of the primary key first.
    pub fn index_oids(&self) -> Vec<Oid> {
        let primary = self.primary_key_oids.map(|it| it.1);
        primary.into_iter().chain(self.descriptor.public_indexes().map(|it| it.oid)).collect()
    }

    /// Removes the link to all parents. What they have defined becomes the table's own.
    pub fn leave_parents(&mut self) {
        let Lineage { key, incomplete, .. } = std::mem::take(&mut self.lineage);
        self.lineage = Lineage { key, incomplete, ..Lineage::default() };
    }
}

impl Catalog {
    /// Returns the partitions of a table, or the tables that inherit from it, in OID order.
    pub fn children(&self, table: Oid) -> impl Iterator<Item = &Arc<Table>> {
        self.linked_tables(Link::Inherits(table))
    }

    pub fn has_children(&self, table: Oid) -> bool {
        self.children(table).next().is_some()
    }

    pub fn parents<'c>(&'c self, table: &'c Table) -> impl Iterator<Item = &'c Arc<Table>> {
        table.lineage.parents.iter().filter_map(|it| self.tables.get(it))
    }

    /// Returns all tables below a table, level by level and each once.
    pub fn descendants(&self, table: Oid) -> Vec<&Arc<Table>> {
        closure(self.children(table), |it| self.children(it.descriptor.oid))
    }

    /// Returns a table or an index, and then its partitions or their copies of the index.
    pub fn with_partitions_of(&self, relation: Oid) -> Vec<Oid> {
        let mut all = vec![relation];
        if self.tables.get(&relation).is_some_and(|it| it.is_partitioned()) {
            all.extend(self.descendants(relation).iter().map(|it| it.descriptor.oid));
        } else if let Some((table, _)) = self.index(relation) {
            let mut unvisited = vec![(table.descriptor.oid, relation)];
            while let Some((table, index)) = unvisited.pop() {
                for child in self.children(table) {
                    let copy = child.lineage.copy_of(index);
                    unvisited.extend(copy.map(|it| (child.descriptor.oid, it)));
                    all.extend(copy);
                }
            }
        }
        all
    }

    /// Returns all tables above a table, the nearest first.
    pub fn ancestors<'c>(&'c self, table: &'c Table) -> Vec<&'c Arc<Table>> {
        closure(self.parents(table), |it| self.parents(it))
    }

    /// Returns the tables that store the rows of a table and of its descendants.
    pub fn leaves(&self, table: Oid) -> Vec<&Arc<Table>> {
        let all = self.tables.get(&table).into_iter().chain(self.descendants(table));
        all.filter(|it| !it.is_partitioned()).collect()
    }

    pub fn default_partition(&self, table: Oid) -> Option<&Arc<Table>> {
        self.linked_tables(Link::DefaultPartition(table)).next()
    }

    /// Returns the number of parents that have a column.
    pub fn n_column_parents(&self, table: &Table, name: &str) -> usize {
        self.parents(table).filter(|it| it.descriptor.column(name).is_some()).count()
    }

    /// Returns the number of parents that pass a check on to their children.
    pub fn n_check_parents(&self, table: &Table, name: &str) -> usize {
        let has_check = |parent: &&Arc<Table>| {
            parent.own_checks().any(|it| it.name == name && !parent.no_inherit.contains(&it.oid))
        };
        self.parents(table).filter(has_check).count()
    }

    /// True unless a partition below the table lacks this index of it.
    pub fn is_index_complete(&self, table: &Table, index: Oid) -> bool {
        let is_implemented = |child: &Arc<Table>| {
            child.lineage.copy_of(index).is_some_and(|it| !child.lineage.incomplete.contains(&it))
        };
        self.children(table.descriptor.oid).all(is_implemented)
    }

    /// Derives `TableDescriptor::bounds`.
    pub fn bounds_of(&self, table: &Table) -> Result<Vec<Bound>, ValueError> {
        let own = table.lineage.key.as_ref().map(|it| it.over(table, table));
        let mut bounds =
            Vec::from_iter(own.map(|key| Bound { key, accepted: Accepted::Inside(Vec::new()) }));
        let mut below = table;
        while let (Some(bound), Some(parent)) = (&below.lineage.bound, self.parents(below).next())
            && let Some(key) = parent.lineage.key.as_ref().map(|it| it.over(parent, table))
        {
            let accepted = match *bound {
                BoundClause::Hash { modulus, remainder } => {
                    Accepted::Remainder { modulus, remainder }
                }
                BoundClause::Default => {
                    let mut taken = Vec::new();
                    let siblings = self.children(parent.descriptor.oid);
                    for bound in siblings.filter_map(|it| it.lineage.bound.as_ref()) {
                        taken.extend(intervals(&key, bound)?);
                    }
                    Accepted::Outside(Interval::joined(taken))
                }
                _ => Accepted::Inside(Interval::joined(intervals(&key, bound)?)),
            };
            bounds.push(Bound { key, accepted });
            below = parent;
        }
        bounds.reverse();
        Ok(bounds)
    }
}

/// Returns the tables that `next` reaches from the first ones, breadth first.
fn closure<'c, I: Iterator<Item = &'c Arc<Table>>>(
    first: impl Iterator<Item = &'c Arc<Table>>,
    next: impl Fn(&'c Table) -> I,
) -> Vec<&'c Arc<Table>> {
    let mut found = Vec::from_iter(first);
    let mut seen = BTreeSet::from_iter(found.iter().map(|it| it.descriptor.oid));
    let mut n_visited = 0;
    while let Some(&table) = found.get(n_visited) {
        found.extend(next(table).filter(|it| seen.insert(it.descriptor.oid)));
        n_visited += 1;
    }
    found
}

/// Gives `tableoid`, which is bound as a constant, the OID of another table.
pub fn move_table_oid(expr: &mut ScalarExpr, from: Oid, to: Oid) {
    match expr {
        ScalarExpr::Literal { value: Datum::Oid(oid), ty }
            if *oid == from.0 && ty.ty == cortex_shard_api::SqlType::Oid =>
        {
            *oid = to.0
        }
        _ => children_mut(expr).into_iter().for_each(|child| move_table_oid(child, from, to)),
    }
}
