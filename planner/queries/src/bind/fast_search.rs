//! Recognizes nearest-neighbor SELECTs, which run on the fast path without DataFusion.
//!
//! `SELECT scalars FROM t [WHERE filter] ORDER BY e <=> q [, more keys] LIMIT k [OFFSET o]`
//!
//! An index provides the order (`bind::search`). Other statements fall back to the analytic path,
//! which also reports all errors. `operators::nearest` runs the search.

use std::sync::Arc;

use cortex_shard_api::{ScalarExpr, SqlType};
use sqlparser::ast::Query;

use super::{
    Binder, Clause, OutputColumn, TypedExpr,
    fast::{output, plain_select},
    search::{FirstKey, Search, TableRows, needs_ties, over_found},
};
use crate::{
    catalog::Table,
    query::select::{SortTarget, StageSort},
};

/// SELECT ... FROM table WHERE ... ORDER BY distance LIMIT k.
#[derive(Clone, Debug)]
pub struct FastSearch {
    pub table: Arc<Table>,
    /// Position in the table's indexes.
    pub index: usize,
    /// The query vector. It references no columns.
    pub vector: ScalarExpr,
    /// Over the table's row and `parameters`.
    pub filter: Option<ScalarExpr>,
    /// Expressions without column references.
    pub parameters: Vec<ScalarExpr>,
    /// The maximum distance, over `parameters`.
    pub distance_max: Option<ScalarExpr>,
    /// The condition on result rows, over the distance and `parameters`.
    pub radius: Option<ScalarExpr>,
    /// True if rows without a vector may follow the rows from the index.
    pub may_lack_vector: bool,
    /// An int8 expression without column references.
    pub limit: ScalarExpr,
    pub offset: Option<ScalarExpr>,
    /// The columns read from each result row. The expressions below are evaluated over the distance
    /// followed by these values.
    pub read: Vec<usize>,
    pub further_keys: Vec<FurtherKey>,
    pub projection: Vec<ScalarExpr>,
    pub columns: Arc<[OutputColumn]>,
}

impl FastSearch {
    /// True if the search must return all rows that tie with the last one.
    pub fn needs_ties(&self) -> bool {
        let columns = self.further_keys.iter().map(|key| match key.expr {
            ScalarExpr::Column { position, .. } if key.ascending => {
                self.read.get(position.checked_sub(1)?).copied()
            }
            _ => None,
        });
        needs_ties(&self.table.descriptor, self.index, columns)
    }
}

/// An ORDER BY key after the distance.
#[derive(Clone, Debug)]
pub struct FurtherKey {
    pub expr: ScalarExpr,
    pub ty: SqlType,
    pub ascending: bool,
    pub nulls_first: bool,
}

impl Binder<'_> {
    /// Returns the fast plan of a query, if any. Keeps inferred parameter types only on success.
    pub fn bind_fast_search(&mut self, query: &Query) -> Option<FastSearch> {
        if query.order_by.is_none() || query.limit_clause.is_none() {
            return None;
        }
        let parameters = self.parameters.clone();
        let fast = self.fast_search(query);
        if fast.is_none() {
            self.parameters = parameters;
        }
        fast
    }

    fn fast_search(&mut self, query: &Query) -> Option<FastSearch> {
        let select = plain_select(query)?;
        let (table, scope) = self.only_table(select)?;
        let mut rows = TableRows::of_table(&table)?;
        if let Some(selection) = &select.selection {
            let predicate = self.bind_predicate(selection, &scope, Clause::Where).ok()?;
            rows = rows.filtered(&predicate)?;
        }
        let mut items = self.bind_items(&select.projection, &scope).ok()?;
        let order_by = self.bind_order_by(query.order_by.as_ref(), &items, &scope).ok()?;
        let counts = self.bind_counts(query).ok()?;
        for item in &mut items {
            item.expr = self.default_to_text(item.expr.clone()).ok()?;
        }
        let (first, others) = order_by.split_first()?;
        let exprs: Vec<&TypedExpr> = items.iter().map(|item| &item.expr).collect();
        let sorted = |key: &StageSort| match &key.target {
            SortTarget::Output(index) => exprs.get(*index).copied().cloned(),
            SortTarget::Expr(expr) => Some(expr.clone()),
        };
        let StageSort { ascending, nulls_first, .. } = *first;
        let search = rows.search(FirstKey { expr: &sorted(first)?, ascending, nulls_first })?;
        let mut read = Vec::new();
        let mut over_row = |expr: &TypedExpr| {
            let is_plain = !expr.has_aggregate() && !expr.has_window() && !expr.has_set();
            let expr = is_plain.then(|| over_found(expr, &search.distance, &mut read))?;
            expr.to_scalar()
        };
        let further_keys = others.iter().map(|key| {
            let expr = key.compared(sorted(key)?).ok()?;
            let StageSort { ascending, nulls_first, .. } = *key;
            Some(FurtherKey { expr: over_row(&expr)?, ty: expr.ty.ty, ascending, nulls_first })
        });
        let further_keys = further_keys.collect::<Option<Vec<_>>>()?;
        let projection = exprs.iter().map(|expr| over_row(expr)).collect::<Option<Vec<_>>>()?;
        let columns = items.iter().map(|item| output(&item.expr, item.name.clone())).collect();
        let Search { index, vector, filter, parameters, distance_max, radius, .. } = search;
        if let Some(table_oid) = table.table_oid_position() {
            (table.has_index_in_all_partitions(index) && !read.contains(&table_oid))
                .then_some(())?;
        }
        self.routines.result_collations = items.iter().map(|it| it.expr.collation()).collect();
        Some(FastSearch {
            table,
            index,
            vector: vector.to_scalar()?,
            filter,
            parameters: parameters.iter().map(TypedExpr::to_scalar).collect::<Option<_>>()?,
            distance_max,
            radius,
            may_lack_vector: search.may_lack_vector,
            limit: counts.limit?.to_scalar()?,
            offset: match counts.offset {
                Some(offset) => Some(offset.to_scalar()?),
                None => None,
            },
            read,
            further_keys,
            projection,
            columns,
        })
    }
}
