//! The clauses of a bound query as typed expressions, before DataFusion's plan replaces them.

use std::{collections::HashSet, sync::Arc};

use cortex_row_executor::operators::Operator;
use cortex_shard_api::SqlType;
use datafusion::common::JoinType;
use sqlparser::ast::{JoinConstraint, JoinOperator, TableFactor, TableWithJoins};

use crate::{
    bind::{
        Binder, Scope,
        names::{Joined, ScopeRelation},
        typed::{Kind, SortKey, TypedExpr},
        types::Target,
    },
    catalog::Table,
    query::{LockStrength, LockWait, Locking},
};

/// Deeper expressions are left to DataFusion, so that no recursion here needs a larger stack.
const DEPTH_MAX: usize = 48;

/// With more relations, the errors of the estimates would make the join order a guess.
pub(super) const RELATIONS_MAX: usize = 16;

/// A SELECT whose joins are inner joins, or left joins with one relation on the nullable side.
#[derive(Clone, Debug, Default)]
pub struct Shape {
    pub(crate) from: Vec<ShapeRelation>,
    /// The terms of WHERE and of the conditions of inner joins.
    pub(crate) filter: Vec<TypedExpr>,
    /// `None` if the query has no groups and no aggregates.
    pub(crate) groups: Option<Vec<TypedExpr>>,
    pub(crate) having: Vec<TypedExpr>,
    pub(crate) items: Vec<TypedExpr>,
    pub(crate) is_distinct: bool,
    pub(crate) order_by: Vec<SortKey>,
    pub(crate) limit: Option<TypedExpr>,
    pub(crate) offset: Option<TypedExpr>,
    pub(crate) with_ties: bool,
    /// True for UPDATE and DELETE: the row key and version of the first relation precede the items.
    pub(crate) is_target: bool,
    /// True if the row key and version of each relation follow the items.
    pub(crate) has_identities: bool,
    /// True if an outer query must not search the vector indexes of its tables.
    pub(crate) is_materialized: bool,
    /// True for the query of a security-barrier view.
    pub(crate) is_barrier: bool,
    /// True for a statement that needs its barriers. See `guards`.
    pub(crate) is_guarded: bool,
    /// True for the rows of a function. Only a search may read them.
    pub(crate) is_function: bool,
    /// An operator over the finished rows, with its other side. See `operators`.
    pub(crate) then: Option<(Operator, Option<Arc<Shape>>)>,
    /// In a subplan, the parameter for each column of an outer query, by instance and position.
    pub(crate) arguments: Vec<((usize, usize), usize)>,
}

#[derive(Clone, Debug)]
pub(crate) struct ShapeRelation {
    /// `ColumnRef::instance` of the relation's columns.
    pub instance: usize,
    pub source: ShapeSource,
    /// The condition of the left join that makes the relation nullable.
    pub outer_on: Option<Vec<TypedExpr>>,
    /// The terms that hide rows of a table, for each barrier. The innermost barrier is the first.
    pub hiding: Vec<Vec<TypedExpr>>,
    pub lock: Option<(LockStrength, LockWait)>,
}

impl ShapeRelation {
    pub(super) fn new(instance: usize, source: ShapeSource) -> ShapeRelation {
        ShapeRelation { instance, source, outer_on: None, hiding: Vec::new(), lock: None }
    }
}

#[derive(Clone, Debug)]
pub(crate) enum ShapeSource {
    Table(Arc<Table>),
    Query(Arc<Shape>),
}

impl Shape {
    /// Returns the number of columns of its rows.
    pub(super) fn n_columns(&self) -> usize {
        match &self.then {
            Some((Operator::Windows(windows), _)) => self.items.len() + windows.len(),
            Some((Operator::Sets(sets), _)) => sets.n_columns(),
            _ => self.items.len(),
        }
    }

    /// See `BoundQuery::with_identities`. A cursor applies OFFSET itself, which a shape cannot
    /// express.
    pub(crate) fn with_identities(&self, n_tables: usize) -> Option<Shape> {
        let is_plain = self.from.iter().all(|it| matches!(it.source, ShapeSource::Table(_)));
        (is_plain && self.from.len() == n_tables && self.offset.is_none() && self.then.is_none())
            .then(|| Shape { has_identities: true, ..self.clone() })
    }

    /// True if the row executor can run the query, and reads a vector index for it.
    #[doc(hidden)]
    pub fn has_search(&self) -> bool {
        self.may_search()
            && super::RowPlan::compile(self).is_some_and(|it| it.has_search && it.is_promising)
    }

    /// A quick test before `has_search`.
    pub(crate) fn may_search(&self) -> bool {
        self.any_source(&mut { DEPTH_MAX }, &|source| match source {
            ShapeSource::Table(it) => has_vector_index(it),
            ShapeSource::Query(_) => false,
        })
    }

    /// True if the query reads the rows of a function.
    pub(crate) fn has_function(&self) -> bool {
        let is_function = |it: &ShapeSource| matches!(it, ShapeSource::Query(it) if it.is_function);
        self.items.iter().any(TypedExpr::has_set)
            || self.any_source(&mut { DEPTH_MAX }, &is_function)
    }

    /// Visits at most `n_left` queries, because WITH queries can make the tree exponentially large.
    fn any_source(&self, n_left: &mut usize, test: &dyn Fn(&ShapeSource) -> bool) -> bool {
        *n_left = n_left.saturating_sub(1);
        *n_left > 0
            && self.from.iter().any(|ShapeRelation { source, .. }| {
                test(source)
                    || matches!(source, ShapeSource::Query(it) if it.any_source(n_left, test))
            })
    }

    /// Returns the shape, unless an expression is nested too deeply or reads a system column.
    pub(crate) fn checked(self) -> Option<Shape> {
        let outer = self.from.iter().flat_map(|it| it.outer_on.iter().chain(&it.hiding).flatten());
        let lists = [&self.filter, &self.having, &self.items].into_iter().chain(&self.groups);
        let keys = self.order_by.iter().map(|key| &key.expr);
        let counts = self.limit.iter().chain(&self.offset);
        let is_fit = outer.chain(lists.flatten()).chain(keys).chain(counts).all(is_shallow);
        is_fit.then_some(self)
    }
}

pub(crate) fn is_shallow(expr: &TypedExpr) -> bool {
    fn fits(expr: &TypedExpr, depth: usize) -> bool {
        let is_system = matches!(&expr.kind, Kind::Column { column, .. } if column.is_system());
        depth > 0 && !is_system && expr.children().into_iter().all(|child| fits(child, depth - 1))
    }
    fits(expr, DEPTH_MAX)
}

impl Binder<'_> {
    /// Returns the relations and join conditions of a FROM clause. `target` replaces the first
    /// relation of the scope, which may be a view of it.
    pub(crate) fn shape_of_from(
        &self,
        from: &[TableWithJoins],
        scope: &Scope,
        target: Option<&ScopeRelation>,
    ) -> Option<Shape> {
        if !self.records_shapes || scope.relations.len() > RELATIONS_MAX {
            return None;
        }
        let others = scope.relations.iter().skip(usize::from(target.is_some()));
        let relations = target.into_iter().chain(others).map(|it| self.shape_relation(it));
        let mut shape = Shape { from: relations.collect::<Option<_>>()?, ..Shape::default() };
        let is_here = |instance: &usize| shape.from.iter().any(|it| it.instance == *instance);
        let lateral = self.lateral_joins.iter().filter(|it| it.right.iter().any(is_here));
        let is_cross = |join: &&Joined| join.kind == JoinType::Inner && join.on.is_empty();
        let joins: Vec<_> = scope.joins.iter().chain(lateral).filter(|it| !is_cross(it)).collect();
        // The alias of `USING (...) AS name` is a relation with the instance of another one.
        let instances: HashSet<usize> = shape.from.iter().map(|it| it.instance).collect();
        if instances.len() != shape.from.len() {
            return None;
        }
        // A join that the binder has not recorded would lose its condition.
        if from.iter().map(count_conditions).sum::<Option<usize>>()? != joins.len() {
            return None;
        }
        for join in joins {
            match (join.kind, join.right.as_slice()) {
                (JoinType::Inner, _) => shape.filter.extend(join.on.iter().cloned()),
                (JoinType::Left, [right]) => {
                    let relation = shape.from.iter_mut().find(|it| it.instance == *right)?;
                    relation.outer_on = Some(join.on.clone());
                }
                _ => return None,
            }
        }
        for relation in &mut shape.from {
            relation.hiding =
                self.security.conditions.get(&relation.instance).cloned().unwrap_or_default();
        }
        shape.is_target = target.is_some();
        Some(shape)
    }

    fn shape_relation(&self, relation: &ScopeRelation) -> Option<ShapeRelation> {
        let instance = relation.instance()?;
        let source = match &relation.table {
            Some(table) => ShapeSource::Table(table.clone()),
            None => ShapeSource::Query(self.shapes.get(&instance)?.clone()),
        };
        Some(ShapeRelation::new(instance, source))
    }

    /// Adds the locks of a query, and gives its untyped items their types.
    pub(crate) fn complete_shape(
        &mut self,
        mut shape: Shape,
        targets: Option<&[Target<'_>]>,
        locking: &[Locking],
    ) -> Option<Arc<Shape>> {
        let targets = targets.filter(|_| !shape.is_distinct).unwrap_or_default();
        for (index, item) in shape.items.iter_mut().enumerate() {
            *item = match targets.get(index) {
                Some(target) if item.ty.ty == SqlType::Unknown => {
                    self.assign(item.clone(), *target)
                }
                _ => self.default_to_text(item.clone()),
            }
            .ok()?;
        }
        for lock in locking {
            // Each table of the FROM clause has two identity columns after the items.
            let number = (lock.key_column - shape.items.len()) / 2;
            let mut tables = shape.from.iter_mut();
            let is_table = |it: &&mut ShapeRelation| matches!(it.source, ShapeSource::Table(_));
            tables.by_ref().filter(is_table).nth(number)?.lock = Some((lock.strength, lock.wait));
        }
        shape.checked().map(Arc::new)
    }
}

/// Returns the number of joins with a condition, or `None` if a shape cannot express the item.
fn count_conditions(item: &TableWithJoins) -> Option<usize> {
    let inside = |factor: &TableFactor| match factor {
        TableFactor::Table { sample: None, .. }
        | TableFactor::Function { .. }
        | TableFactor::UNNEST { .. }
        | TableFactor::Derived { sample: None, .. } => Some(0),
        TableFactor::NestedJoin { table_with_joins, alias: None } => {
            count_conditions(table_with_joins)
        }
        _ => None,
    };
    let mut count = inside(&item.relation)?;
    for join in &item.joins {
        count += inside(&join.relation)?;
        count += match &join.join_operator {
            JoinOperator::Join(constraint)
            | JoinOperator::Inner(constraint)
            | JoinOperator::CrossJoin(constraint) => {
                usize::from(!matches!(constraint, JoinConstraint::None))
            }
            JoinOperator::Left(_) | JoinOperator::LeftOuter(_) => 1,
            _ => return None,
        };
    }
    Some(count)
}

pub(crate) fn has_vector_index(table: &Table) -> bool {
    table.descriptor.indexes.iter().any(|it| it.vector().is_some())
}
