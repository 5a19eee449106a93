//! Recognizes the parts of a single-table query that a vector or BM25 index can answer.
//!
//! ```text
//! SELECT ... FROM items WHERE tenant = 7 AND e <=> $1 < 0.3 ORDER BY e <=> $1 LIMIT 10
//!                             ──filter──     ───radius────           ─distance──
//! ```
//!
//! The sort key must be an index's distance operator or a monotonic function of it (`1 - (e <=>
//! $1)`). Every condition must have the same meaning in a shard.
//!
//! The fast path (`bind::fast_search`) and the analytic plan (`query::search`) share this module
//! and handle LIMIT. `operators::nearest` runs the search.

mod monotonicity;

use std::sync::Arc;

use cortex_functions::{lower::is_leakproof, registry, scalar, terms::bm25::DISTANCE_SIGNATURE};
use cortex_shard_api::{
    ScalarExpr, SqlType, TableDescriptor, TypeMod,
    descriptor::{ColumnDescriptor, IndexDescriptor, IndexState},
    vector::{VectorIndexSpec, VectorMetric},
};

use self::monotonicity::{Monotonicity, distance_in, limit_of};
use super::{
    bm25,
    names::stand_in,
    typed::{Kind, SubqueryKind, TypedExpr},
    write::is_stable,
};
use crate::{
    catalog::Table,
    operators::vector_top_k::Output,
    query::{asked::is_constant_and_can_fail, expr::lower},
};

/// A relation whose rows are rows of one table: the table, or a view or subquery that only filters and projects it.
#[derive(Clone, Debug)]
pub struct TableRows {
    pub table: Arc<Table>,
    /// The conditions that its rows satisfy, over the table's row.
    pub conditions: Vec<TypedExpr>,
    /// Its columns by position, over the table's row. `None` means the table's own columns.
    pub columns: Option<Vec<TypedExpr>>,
    /// For each security barrier: the number of conditions below it.
    pub(crate) barriers: Vec<usize>,
}

/// A search of a vector index.
#[derive(Clone, Debug)]
pub struct Search {
    pub table: Arc<Table>,
    /// Position in the table's indexes.
    pub index: usize,
    /// The call of the distance operator, over the table's row.
    pub distance: TypedExpr,
    /// The query vector. It references no column of the table.
    pub vector: TypedExpr,
    /// The other conditions, over the table's row and `parameters`.
    pub filter: Option<ScalarExpr>,
    /// The values of the filter's parameters. They reference no column of the table.
    pub parameters: Vec<TypedExpr>,
    /// The maximum distance of a result row, over `parameters`.
    pub distance_max: Option<ScalarExpr>,
    /// A condition that holds only up to some distance, over `parameters` and a row that contains
    /// only the distance. It is checked on the result rows. They are the nearest, so no match is
    /// lost.
    pub radius: Option<ScalarExpr>,
    /// True if rows without a vector can match. They are not in the index and sort after all
    /// others.
    pub may_lack_vector: bool,
}

/// The first key of an ORDER BY.
#[derive(Clone, Copy, Debug)]
pub struct FirstKey<'a> {
    pub expr: &'a TypedExpr,
    pub ascending: bool,
    pub nulls_first: bool,
}

impl TableRows {
    /// Returns the rows of a table if it has a vector or BM25 index.
    pub fn of_table(table: &Arc<Table>) -> Option<TableRows> {
        let mut indexes = table.descriptor.indexes.iter();
        indexes.any(|it| it.vector().is_some() || it.bm25().is_some()).then(|| TableRows {
            table: table.clone(),
            conditions: Vec::new(),
            columns: None,
            barriers: Vec::new(),
        })
    }

    /// Rewrites an expression over the relation into one over the table's row.
    pub fn over_table(&self, expr: &TypedExpr) -> Option<TypedExpr> {
        let Some(columns) = &self.columns else { return Some(expr.clone()) };
        if let Kind::Column { column, level: 0 } = &expr.kind {
            return columns.get(column.position).cloned();
        }
        let mut expr = expr.clone();
        for child in expr.children_mut() {
            *child = self.over_table(child)?;
        }
        Some(expr)
    }

    /// Restricts the rows by a condition over the relation.
    pub(crate) fn filtered(mut self, condition: &TypedExpr) -> Option<TableRows> {
        let condition = self.over_table(condition)?;
        self.conditions.extend(conjuncts(condition));
        Some(self)
    }

    /// Keeps later conditions from the rows that the present ones exclude.
    pub(crate) fn behind_barrier(mut self) -> TableRows {
        self.barriers.push(self.conditions.len());
        self
    }

    /// Applies a select list over the relation.
    pub(crate) fn projected<'e>(
        &self,
        items: impl Iterator<Item = &'e TypedExpr>,
    ) -> Option<TableRows> {
        let columns = items.map(|item| {
            let is_value = is_stable(item) && !item.has_subquery();
            is_value.then(|| self.over_table(item))?
        });
        let columns = Some(columns.collect::<Option<Vec<_>>>()?);
        Some(TableRows { columns, ..self.clone() })
    }

    /// Returns the search for the first rows in the order of `key`, if an index provides that
    /// order.
    pub fn search(&self, key: FirstKey<'_>) -> Option<Search> {
        let sorted = self.over_table(key.expr)?;
        let indexes = self.table.descriptor.indexes.iter().enumerate();
        let mut found = indexes.filter_map(|(position, index)| {
            self.search_with(position, self.order_of(index, &sorted)?, key)
        });
        let first = found.next()?;
        // Prefer a partial index, which has fewer rows.
        let is_partial = |search: &Search| {
            let index = &self.table.descriptor.indexes[search.index];
            index.vector().is_some_and(|spec| spec.predicate.is_some())
        };
        if is_partial(&first) {
            return Some(first);
        }
        Some(found.find(is_partial).unwrap_or(first))
    }

    /// Finds the distance of an index in a sort key.
    fn order_of<'e>(
        &self,
        index: &'e IndexDescriptor,
        sorted: &'e TypedExpr,
    ) -> Option<IndexOrder<'e>> {
        if index.state != IndexState::Public {
            return None;
        }
        if let Some(spec) = index.vector() {
            let (distance, monotonicity) = distance_in(sorted, &operator(spec)?)?;
            return Some(IndexOrder {
                distance,
                monotonicity,
                query: other_side(distance, spec)?,
                indexed: spec.vector.clone(),
                predicate: spec.predicate.as_ref(),
                may_be_nan: spec.metric == VectorMetric::Cosine,
            });
        }
        let (distance, monotonicity) = distance_in(sorted, DISTANCE_SIGNATURE)?;
        let (document, query, _) = bm25::operands(distance).filter(|it| it.2 == index.oid)?;
        let indexed = index.keys().next()?.0.expr(&self.table.descriptor);
        bm25::is_key(document, &self.table, index).then_some(IndexOrder {
            distance,
            monotonicity,
            query,
            indexed,
            predicate: index.predicate.as_ref(),
            may_be_nan: false,
        })
    }

    fn search_with(
        &self,
        index: usize,
        order: IndexOrder<'_>,
        key: FirstKey<'_>,
    ) -> Option<Search> {
        let IndexOrder { distance, monotonicity, query: vector, indexed, predicate, may_be_nan } =
            order;
        if !is_constant(vector) || !implies(&self.conditions, predicate) {
            return None;
        }
        let mut search = Search {
            table: self.table.clone(),
            index,
            distance: distance.clone(),
            vector: vector.clone(),
            filter: None,
            parameters: Vec::new(),
            distance_max: None,
            radius: None,
            may_lack_vector: may_be_null(&indexed, &self.table.descriptor),
        };
        let mut terms = Terms::default();
        let (mut n_hiding, mut hides_by_radius) = (0, false);
        for (position, condition) in self.conditions.iter().enumerate() {
            let n_before = terms.filter.len();
            if self.barriers.contains(&position) {
                (n_hiding, hides_by_radius) = (n_before, !terms.radius.is_empty());
            }
            search.take(condition, &indexed, &mut terms)?;
            let is_exposed = terms.filter.len() > n_before && (n_hiding > 0 || hides_by_radius);
            if is_exposed && !lower(condition).is_ok_and(|it| is_leakproof(&it)) {
                // The radius is checked only after the filter.
                let visible =
                    all_of(terms.filter[..n_hiding].to_vec()).filter(|_| !hides_by_radius)?;
                let branches = vec![(visible, terms.filter.pop()?)];
                terms.filter.push(ScalarExpr::Case { branches, otherwise: None, ty: condition.ty });
            }
        }
        let follows = match monotonicity {
            Monotonicity::Grows => key.ascending,
            // NaN is the greatest value, so it would sort first, but an index returns it last. Only
            // cosine distances can be NaN.
            Monotonicity::Falls => !key.ascending && !may_be_nan,
        };
        if !follows || (key.nulls_first && search.may_lack_vector) {
            return None;
        }
        search.filter = all_of(terms.filter);
        search.radius = all_of(terms.radius);
        Some(search)
    }
}

/// A sort key that an index provides.
struct IndexOrder<'e> {
    distance: &'e TypedExpr,
    monotonicity: Monotonicity,
    /// The operand of the distance that is not indexed.
    query: &'e TypedExpr,
    indexed: ScalarExpr,
    predicate: Option<&'e ScalarExpr>,
    may_be_nan: bool,
}

/// A WHERE clause, split up for a search.
#[derive(Default)]
struct Terms {
    filter: Vec<ScalarExpr>,
    radius: Vec<ScalarExpr>,
}

fn all_of(mut terms: Vec<ScalarExpr>) -> Option<ScalarExpr> {
    if terms.len() > 1 { Some(ScalarExpr::And(terms)) } else { terms.pop() }
}

impl Search {
    /// Returns the relation's columns over the table's row and the parameters, with the updated
    /// search. Returns `None` if a column is not a scalar function of its row.
    pub(crate) fn outputs_of(mut self, rows: &TableRows) -> Option<(Vec<Output>, Search)> {
        let outputs = match &rows.columns {
            None => {
                let columns = self.table.descriptor.live_columns();
                let output = |(position, column): (usize, &ColumnDescriptor)| {
                    Output::Row(ScalarExpr::Column { position, ty: column.ty }, column.ty.ty)
                };
                columns.map(output).collect()
            }
            Some(columns) => {
                let output = |expr: &TypedExpr| {
                    let scalar = parted(expr, &mut self.parameters)?.to_scalar()?;
                    Some(Output::Row(scalar, expr.ty.ty))
                };
                columns.iter().map(output).collect::<Option<Vec<_>>>()?
            }
        };
        Some((outputs, self))
    }

    /// Classifies a condition by how the index can use it. Returns `None` if it cannot.
    fn take(
        &mut self,
        condition: &TypedExpr,
        indexed: &ScalarExpr,
        terms: &mut Terms,
    ) -> Option<()> {
        if let Kind::Not(inner) = &condition.kind
            && let Kind::IsNull(arg) = &inner.kind
            && (arg.same(&self.distance) || is_expr(arg, indexed))
        {
            self.may_lack_vector = false;
            return Some(());
        }
        if let Some(limit) = limit_of(condition, &self.distance) {
            self.may_lack_vector = false;
            if let (Some(limit), None) = (limit.distance, &self.distance_max) {
                self.distance_max = Some(parted(limit, &mut self.parameters)?.to_scalar()?);
            }
            let condition = over_found(condition, &self.distance, &mut Vec::new());
            terms.radius.push(parted(&condition, &mut self.parameters)?.to_scalar()?);
            return Some(());
        }
        let condition = match contained(condition) {
            Some(contained) => parted(&contained, &mut self.parameters)?,
            None => parted(condition, &mut self.parameters)?,
        };
        terms.filter.push(condition.to_scalar().filter(scalar::runs_in_shard)?);
        Some(())
    }
}

/// Rewrites an expression over the table's row for a result row: the distance, then these table
/// columns. Missing columns are appended.
pub(crate) fn over_found(
    expr: &TypedExpr,
    distance: &TypedExpr,
    columns: &mut Vec<usize>,
) -> TypedExpr {
    if expr.same(distance) {
        return stand_in(0, distance.ty).at(expr.position);
    }
    if let Kind::Column { column, level: 0 } = &expr.kind {
        let known = columns.iter().position(|position| *position == column.position);
        let place = known.unwrap_or_else(|| {
            columns.push(column.position);
            columns.len() - 1
        });
        return stand_in(place + 1, expr.ty).at(expr.position);
    }
    let mut expr = expr.clone();
    for child in expr.children_mut() {
        *child = over_found(child, distance, columns);
    }
    expr
}

/// Returns the AND terms of a WHERE clause.
pub(crate) fn conjuncts(predicate: TypedExpr) -> Vec<TypedExpr> {
    match predicate.kind {
        Kind::And(terms) => terms.into_iter().flat_map(conjuncts).collect(),
        kind => vec![TypedExpr { kind, ..predicate }],
    }
}

/// The signature behind the operator of an index.
pub(crate) fn operator(spec: &VectorIndexSpec) -> Option<String> {
    let ty = spec.vector.ty().ty;
    let call = registry::resolve_operator(spec.metric.operator(), Some(ty), ty).ok()?;
    Some(call.signature)
}

/// The operand that is not the index's vector.
pub(crate) fn other_side<'e>(
    distance: &'e TypedExpr,
    spec: &VectorIndexSpec,
) -> Option<&'e TypedExpr> {
    let Kind::Call { args, .. } = &distance.kind else { return None };
    match args.as_slice() {
        [left, right] if is_expr(left, &spec.vector) => Some(right),
        [left, right] if is_expr(right, &spec.vector) => Some(left),
        _ => None,
    }
}

fn is_expr(expr: &TypedExpr, other: &ScalarExpr) -> bool {
    match (&expr.kind, other) {
        (Kind::Column { column, level: 0 }, ScalarExpr::Column { position, .. }) => {
            column.position == *position
        }
        (_, ScalarExpr::Column { .. }) | (Kind::Column { .. }, _) => false,
        _ => expr.to_scalar().is_some_and(|expr| expr.is_same(other)),
    }
}

/// True if each term of the index's predicate is one of the conditions.
fn implies(conditions: &[TypedExpr], predicate: Option<&ScalarExpr>) -> bool {
    let Some(predicate) = predicate else { return true };
    let terms = match predicate {
        ScalarExpr::And(terms) => terms.as_slice(),
        term => std::slice::from_ref(term),
    };
    let conditions: Vec<ScalarExpr> = conditions.iter().filter_map(TypedExpr::to_scalar).collect();
    terms.iter().all(|term| conditions.iter().any(|condition| condition.is_same(term)))
}

/// True for a value that is known before the scan: outer columns, parameters, independent
/// subqueries.
pub(crate) fn is_constant(expr: &TypedExpr) -> bool {
    let depends = |expr: &TypedExpr| match &expr.kind {
        Kind::Column { level, .. } => *level == 0,
        Kind::Subquery(subquery) => {
            !subquery.outer.is_empty()
                || !matches!(subquery.kind, SubqueryKind::Scalar | SubqueryKind::Array)
        }
        Kind::Plan(_) | Kind::Aggregate(_) | Kind::Window(_) | Kind::Grouping(_) | Kind::Row(_) => {
            true
        }
        _ => false,
    };
    is_stable(expr) && !expr.has_set() && !expr.any(&mut |expr| depends(expr))
}

fn may_be_null(vector: &ScalarExpr, table: &TableDescriptor) -> bool {
    match vector {
        ScalarExpr::Column { position, .. } => {
            table.columns.get(*position).is_none_or(|column| !column.not_null)
        }
        ScalarExpr::Cast { arg, .. } => may_be_null(arg, table),
        _ => true,
    }
}

/// Rewrites `x = ANY (array)` as `array @> ARRAY[x]`, which a shard can evaluate. They are
/// equivalent where NULL counts as false. Drivers send small integers as `int2[]` for any column,
/// so both sides get the wider type.
fn contained(condition: &TypedExpr) -> Option<TypedExpr> {
    let Kind::Quantified { left, array, call, all: false } = &condition.kind else { return None };
    let (element, listed) = (left.ty.ty, array.ty.ty.element()?);
    let integers = [SqlType::Int8, SqlType::Int4, SqlType::Int2];
    let wider = match element == listed {
        true => element,
        false if !element.is_integer() || !listed.is_integer() => return None,
        false => integers.into_iter().find(|it| [element, listed].contains(it))?,
    };
    let is_equality = registry::resolve_operator("=", Some(element), listed)
        .is_ok_and(|equality| equality.signature == call.signature);
    if !is_equality {
        return None;
    }
    let ty = wider.array()?;
    let contains = registry::resolve_operator("@>", Some(ty), ty).ok()?;
    let only = TypedExpr::new(Kind::Array(vec![widened(left, wider)]), ty);
    let args = vec![widened(array, ty), only];
    Some(TypedExpr::boolean(Kind::Call { call: Arc::new(contains), args }))
}

fn widened(expr: &TypedExpr, ty: SqlType) -> TypedExpr {
    if expr.ty.ty == ty {
        return expr.clone();
    }
    let cast = Kind::Cast { arg: Box::new(expr.clone()), explicit: false };
    TypedExpr { position: expr.position, ..TypedExpr::new(cast, ty) }
}

/// Replaces the parts of an expression that need no row by parameters.
fn parted(expr: &TypedExpr, parameters: &mut Vec<TypedExpr>) -> Option<TypedExpr> {
    if matches!(expr.kind, Kind::Literal(_)) {
        return Some(expr.clone());
    }
    if is_constant(expr) {
        let index = parameters.len();
        parameters.push(expr.clone());
        return Some(TypedExpr::new(Kind::Parameter(index), TypeMod::plain(expr.ty.ty)));
    }
    // A parameter is computed even if no row takes its branch.
    let guards_call = matches!(expr.kind, Kind::Case { .. } | Kind::Coalesce(_))
        && expr.any(&mut |it| match &it.kind {
            Kind::Call { call, .. } => registry::is_routine(&call.signature),
            Kind::Subquery(subquery) => is_constant_and_can_fail(subquery),
            _ => false,
        });
    if guards_call || matches!(expr.kind, Kind::Subquery(_)) || !is_stable(expr) {
        return None;
    }
    let mut expr = expr.clone();
    for child in expr.children_mut() {
        *child = parted(child, parameters)?;
    }
    Some(expr)
}

/// True if a search must return all rows that tie with the last one. `further` are the sort keys
/// after the distance, each as its column if it is one and ascends.
///
/// A BM25 index orders ties by primary key itself. That matters, because equal scores are common.
pub fn needs_ties(
    table: &TableDescriptor,
    index: usize,
    further: impl Iterator<Item = Option<usize>>,
) -> bool {
    let differs = |(at, key): (usize, Option<usize>)| {
        key.is_none() || key != table.primary_key.get(at).copied()
    };
    table.indexes[index].bm25().is_none() || further.enumerate().any(differs)
}
