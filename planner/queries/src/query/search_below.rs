//! Decides when a vector search can run below joins and ranking functions.
//!
//! ```text
//! SELECT ... FROM items i JOIN authors a ON a.id = i.author ORDER BY i.e <=> $1 LIMIT 10
//! SELECT id, rank() OVER (ORDER BY e <=> $1) FROM items ORDER BY e <=> $1 LIMIT 10
//! ```
//!
//! The first rows of such a query come from the first rows of one table, so an index can find them
//! before joining or numbering. For joins, this requires that the join drops no individual row of
//! the table. Either its matches are optional, a foreign key guarantees them, or all rows that pass
//! WHERE have the same matches. A foreign key can have orphans, so the search also looks up the
//! referenced rows.
//!
//! This module also finds the part of the plan that has the rows. `query::search` plans the search.

use std::collections::BTreeSet;

use datafusion::{
    common::{JoinType, TableReference},
    logical_expr::LogicalPlan,
};

use crate::{
    bind::{
        Scope,
        names::{Joined, ScopeRelation},
        search::{TableRows, is_constant},
        typed::{ColumnRef, Kind, SortKey, TypedExpr, WindowCall},
    },
    operators::vector_top_k::Parent,
    route::{comparison, domain::Comparison},
};

/// Window functions whose value depends on nothing but the rows before.
const RANKS: [&str; 3] = ["row_number()", "rank()", "dense_rank()"];

/// A part of a stage's plan whose first rows are all that the stage needs.
#[derive(Debug)]
pub(crate) struct Below {
    pub rows: TableRows,
    pub plan: LogicalPlan,
    /// The conditions that the plan's rows must satisfy.
    pub conditions: Vec<TypedExpr>,
    /// Their order, over the plan.
    pub keys: Vec<SortKey>,
    pub parents: Vec<ParentJoin>,
}

/// An inner join along a foreign key of the searched table.
#[derive(Debug)]
pub(crate) struct ParentJoin {
    pub lookup: Parent,
    /// The rows of the referenced table.
    pub plan: LogicalPlan,
    pub on: Vec<TypedExpr>,
}

impl ParentJoin {
    fn new(plan: &LogicalPlan, parent: &ScopeRelation, joined: &Joined) -> Option<ParentJoin> {
        let mut condition = TypedExpr::and(joined.on.clone());
        other_columns_to_parameters(&mut condition, parent.instance()?);
        let table = parent.table.as_ref()?.descriptor.clone();
        Some(ParentJoin {
            lookup: Parent { table, condition: condition.to_scalar()? },
            plan: plan_of(plan, parent)?.clone(),
            on: joined.on.clone(),
        })
    }
}

fn other_columns_to_parameters(expr: &mut TypedExpr, instance: usize) {
    if let Some(other) = column(expr).filter(|it| it.instance != instance) {
        expr.kind = Kind::Parameter(other.position);
    }
    expr.children_mut().into_iter().for_each(|it| other_columns_to_parameters(it, instance));
}

/// The table of a join that can be searched, if there is one. `selection`: the terms of WHERE.
pub(super) fn below_joins(
    scope: &Scope,
    plan: &LogicalPlan,
    selection: &[TypedExpr],
    mut keys: Vec<SortKey>,
) -> Option<Below> {
    // Joins that are not listed, as those with LATERAL items, may be of any kind.
    if scope.relations.len() < 2 || scope.joins.len() + 1 != scope.relations.len() {
        return None;
    }
    let mut selection = selection.to_vec();
    let exprs = keys.iter_mut().map(|key| &mut key.expr).chain(&mut selection);
    exprs.for_each(|expr| put_constants(scope, expr));
    let instance = *instances(&keys.first()?.expr).first()?;
    let searched = scope.relations.iter().find(|it| it.instance() == Some(instance))?;
    let rows = searched.rows.as_deref()?.clone();
    let is_own = |expr: &TypedExpr| instances(expr).into_iter().all(|it| it == instance);
    if !keys.iter().all(|key| is_own(&key.expr)) || selection.iter().any(TypedExpr::has_subquery) {
        return None;
    }
    let (conditions, others): (Vec<_>, Vec<_>) =
        selection.into_iter().partition(|term| is_own(term));
    let (following, parents) = partners(scope, plan, searched, instance, &conditions)?;
    let is_independent = |term: &TypedExpr| instances(term).is_disjoint(&following);
    if !others.iter().all(is_independent) {
        return None;
    }
    let rows = conditions.iter().try_fold(rows, |rows, condition| rows.filtered(condition))?;
    Some(Below { rows, plan: plan_of(plan, searched)?.clone(), conditions, keys, parents })
}

/// Substitutes the values of one-row constant relations: `FROM items, (SELECT $1::vector AS v) q`.
fn put_constants(scope: &Scope, expr: &mut TypedExpr) {
    let value = column(expr).and_then(|column| {
        let relation = scope.relations.iter().find(|it| it.instance() == Some(column.instance))?;
        // An outer join may replace the row by NULLs.
        let is_there = scope.joins.iter().all(|joined| joined.kind == JoinType::Inner);
        relation.constants.as_ref().filter(|_| is_there)?.get(column.position).cloned()
    });
    match value {
        Some(value) => *expr = value,
        None => expr.children_mut().into_iter().for_each(|child| put_constants(scope, child)),
    }
}

/// Returns the searched table and the relations whose result rows depend on its row, and the joins
/// along its foreign keys. Returns `None` if the join may drop some of its rows but not others.
fn partners(
    scope: &Scope,
    plan: &LogicalPlan,
    searched: &ScopeRelation,
    instance: usize,
    conditions: &[TypedExpr],
) -> Option<(BTreeSet<usize>, Vec<ParentJoin>)> {
    let mut parents = Vec::new();
    let fixed: Vec<&ColumnRef> = conditions.iter().filter_map(fixed_column).collect();
    let mut following = BTreeSet::from([instance]);
    for joined in &scope.joins {
        let others = match (joined.left.contains(&instance), joined.right.contains(&instance)) {
            (true, _) => &joined.right,
            (_, true) => &joined.left,
            _ => continue,
        };
        let is_left = joined.left.contains(&instance);
        match joined.kind {
            JoinType::Left if is_left => following.extend(others),
            JoinType::Right if !is_left => following.extend(others),
            JoinType::Inner => {
                let same_for_all = |term: &TypedExpr| {
                    !term.has_subquery()
                        && (instances(term).is_disjoint(&following)
                            || equality(term).is_some_and(|(left, right)| {
                                let is_fixed = |side: &TypedExpr| {
                                    column(side).is_some_and(|it| fixed.iter().any(|f| f.same(it)))
                                };
                                let is_free = |side| instances(side).is_disjoint(&following);
                                is_fixed(left) && is_free(right) || is_fixed(right) && is_free(left)
                            }))
                };
                if joined.on.iter().all(same_for_all) {
                    continue;
                }
                let [other] = others[..] else { return None };
                let parent = scope.relations.iter().find(|it| it.instance() == Some(other))?;
                if !has_parent(searched, parent, joined) {
                    return None;
                }
                following.insert(other);
                parents.push(ParentJoin::new(plan, parent, joined)?);
            }
            _ => return None,
        }
    }
    Some((following, parents))
}

/// True if a foreign key guarantees a match for each row.
fn has_parent(child: &ScopeRelation, parent: &ScopeRelation, joined: &Joined) -> bool {
    let (Some(child_table), Some(parent_table)) = (&child.table, &parent.table) else {
        return false;
    };
    let pair = |term: &TypedExpr| {
        let (left, right) = equality(term)?;
        let (left, right) = (column(left)?, column(right)?);
        let is_child = |side: &ColumnRef| child.instance() == Some(side.instance);
        let (own, other) = if is_child(left) { (left, right) } else { (right, left) };
        let is_pair = is_child(own) && parent.instance() == Some(other.instance);
        is_pair.then_some((own.position, other.position))
    };
    let Some(pairs) = joined.on.iter().map(pair).collect::<Option<BTreeSet<_>>>() else {
        return false;
    };
    let columns = &child_table.descriptor.columns;
    child_table.descriptor.foreign_keys.iter().any(|key| {
        let own = key.columns.iter().copied();
        key.parent == parent_table.descriptor.oid
            && key.part_of.is_none()
            && (parent_table.family.is_some() || !parent_table.is_partitioned())
            // A deferrable key need not hold inside a transaction.
            && !child_table.deferrable.contains_key(&key.oid)
            && !child_table.not_valid.contains(&key.oid)
            && !child_table.triggers_disabled
            // A policy may hide the referenced row.
            && !parent_table.row_security.is_enabled
            && key.columns.iter().all(|at| columns.get(*at).is_some_and(|column| column.not_null))
            && own.zip(key.parent_columns.iter().copied()).collect::<BTreeSet<_>>() == pairs
    })
}

/// Returns the rows to be ranked, if the query needs only the first rows by rank or in rank order.
pub(super) fn below_ranks(
    rows: TableRows,
    plan: &LogicalPlan,
    exprs: &[&TypedExpr],
    mut keys: Vec<SortKey>,
) -> Option<Below> {
    let mut ranks: Vec<&WindowCall> = Vec::new();
    for expr in exprs {
        collect_windows(expr, &mut ranks);
    }
    if let Some(SortKey {
        expr: TypedExpr { kind: Kind::Window(call), .. }, ascending: true, ..
    }) = keys.first()
    {
        let order = call.order_by.clone();
        keys.splice(..1, order);
    }
    let is_same = |(one, other): (&SortKey, &SortKey)| {
        one.expr.same(&other.expr)
            && (one.ascending, one.nulls_first) == (other.ascending, other.nulls_first)
    };
    let follows_order = |rank: &&WindowCall| {
        RANKS.contains(&rank.call.signature.as_str())
            && rank.partition_by.is_empty()
            && rank.filter.is_none()
            && rank.order_by.len() <= keys.len()
            && rank.order_by.iter().zip(&keys).all(is_same)
    };
    let is_plain = |key: &SortKey| !key.expr.has_window();
    (ranks.iter().all(follows_order) && keys.iter().all(is_plain)).then(|| Below {
        rows,
        plan: plan.clone(),
        conditions: Vec::new(),
        keys,
        parents: Vec::new(),
    })
}

fn collect_windows<'e>(expr: &'e TypedExpr, found: &mut Vec<&'e WindowCall>) {
    if let Kind::Window(call) = &expr.kind {
        found.push(call);
    }
    for child in expr.children() {
        collect_windows(child, found);
    }
}

fn plan_of<'p>(plan: &'p LogicalPlan, relation: &ScopeRelation) -> Option<&'p LogicalPlan> {
    part_of(plan, column(&relation.columns.first()?.expr)?.column.relation.as_ref()?)
}

/// The highest part of a plan that has the columns of one relation alone.
fn part_of<'p>(plan: &'p LogicalPlan, relation: &TableReference) -> Option<&'p LogicalPlan> {
    let is_own = plan.schema().iter().all(|(qualifier, _)| qualifier == Some(relation));
    if is_own && !plan.schema().fields().is_empty() {
        return Some(plan);
    }
    plan.inputs().into_iter().find_map(|input| part_of(input, relation))
}

/// The relations of this query that an expression names.
fn instances(expr: &TypedExpr) -> BTreeSet<usize> {
    let mut found = BTreeSet::new();
    expr.any(&mut |node| {
        found.extend(column(node).map(|column| column.instance));
        false
    });
    found
}

fn column(expr: &TypedExpr) -> Option<&ColumnRef> {
    match &expr.kind {
        Kind::Column { column, level: 0 } => Some(column),
        _ => None,
    }
}

pub(super) fn equality(term: &TypedExpr) -> Option<(&TypedExpr, &TypedExpr)> {
    match &term.kind {
        Kind::Call { call, args } if comparison(&call.signature) == Some(Comparison::Equal) => {
            match &args[..] {
                [left, right] => Some((left, right)),
                _ => None,
            }
        }
        _ => None,
    }
}

/// Returns the column that a condition fixes to one value.
fn fixed_column(condition: &TypedExpr) -> Option<&ColumnRef> {
    let (left, right) = equality(condition)?;
    match (column(left), column(right)) {
        (Some(column), None) if is_constant(right) => Some(column),
        (None, Some(column)) if is_constant(left) => Some(column),
        _ => None,
    }
}
