//! Recognizes SELECT in row key order, which runs without DataFusion.
//!
//! The form is `SELECT scalars FROM t [WHERE filter] ORDER BY key [LIMIT k] [OFFSET o]`. `key` is
//! the primary key or a prefix of it with which the row keys begin, all ascending or all
//! descending. Other statements fall back to the analytic path, which also reports all errors.
//!
//! The gateway runs these statements with `crate::rows`. This module remains for callers of earlier
//! releases.

use std::sync::Arc;

use cortex_functions::scalar::always_fails;
use cortex_shard_api::{ScalarExpr, key};
use sqlparser::ast::Query;

use crate::{
    bind::{
        Binder, Clause, OutputColumn, TypedExpr,
        fast::{output, plain_select},
        typed::{Kind, is_stable},
    },
    catalog::Table,
    query::select::SortTarget,
};

/// SELECT ... FROM table WHERE ... ORDER BY key.
#[derive(Clone, Debug)]
pub struct FastScan {
    pub table: Arc<Table>,
    /// Over the row, without volatile functions.
    pub predicate: Option<ScalarExpr>,
    pub descending: bool,
    /// An int8 expression without column references. NULL means no limit.
    pub limit: Option<ScalarExpr>,
    pub offset: Option<ScalarExpr>,
    /// Over the row.
    pub projection: Vec<ScalarExpr>,
    pub columns: Arc<[OutputColumn]>,
}

impl Binder<'_> {
    /// Returns the fast plan of a query, if any. Keeps inferred parameter types only on success.
    pub fn bind_fast_scan(&mut self, query: &Query) -> Option<FastScan> {
        query.order_by.as_ref()?;
        let parameters = self.parameters.clone();
        let fast = self.fast_scan(query);
        if fast.is_none() {
            self.parameters = parameters;
        }
        fast
    }

    fn fast_scan(&mut self, query: &Query) -> Option<FastScan> {
        let select = plain_select(query)?;
        let (table, scope) = self.only_table(select).filter(|it| it.0.family.is_none())?;
        let predicate = match &select.selection {
            Some(selection) => {
                let bound = self.bind_predicate(selection, &scope, Clause::Where).ok()?;
                Some(bound).filter(is_stable)?.to_scalar().map(Some)?
            }
            None => None,
        };
        let mut items = self.bind_items(&select.projection, &scope).ok()?;
        let order_by = self.bind_order_by(query.order_by.as_ref(), &items, &scope).ok()?;
        let counts = self.bind_counts(query).ok()?;
        let descending = !order_by.first()?.ascending;
        let mut ordered = Vec::with_capacity(order_by.len());
        for sort in &order_by {
            let expr = match &sort.target {
                SortTarget::Output(index) => &items.get(*index)?.expr,
                SortTarget::Expr(expr) => expr,
            };
            let Kind::Column { column, level: 0 } = &expr.kind else { return None };
            // Keys are in the order by code point.
            if sort.collation.is_some() {
                return None;
            }
            // Nullable key columns sort NULL last.
            if sort.ascending == descending || sort.nulls_first != descending {
                return None;
            }
            ordered.push(column.position);
        }
        if !is_key_order(&table, &ordered) {
            return None;
        }
        for item in &mut items {
            item.expr = self.default_to_text(item.expr.clone()).ok()?;
        }
        let over_row = |expr: &TypedExpr| {
            let is_plain = !expr.has_aggregate() && !expr.has_window() && !expr.has_set();
            is_plain.then(|| expr.to_scalar())?
        };
        let constant = |count: Option<TypedExpr>| match count {
            Some(count) => Some(Some(count.to_scalar()?)),
            None => Some(None),
        };
        let projection: Vec<ScalarExpr> =
            items.iter().map(|it| over_row(&it.expr)).collect::<Option<_>>()?;
        if predicate.iter().chain(&projection).any(always_fails) {
            return None;
        }
        self.routines.result_collations = items.iter().map(|it| it.expr.collation()).collect();
        Some(FastScan {
            predicate,
            descending,
            limit: constant(counts.limit)?,
            offset: constant(counts.offset)?,
            projection,
            columns: items.iter().map(|it| output(&it.expr, it.name.clone())).collect(),
            table,
        })
    }
}

/// Whether rows in the order of their keys are ordered by these columns.
fn is_key_order(table: &Table, ordered: &[usize]) -> bool {
    let key = key::row_key_columns(&table.descriptor);
    // Sort keys after the whole primary key have no effect.
    let is_unique = !table.descriptor.primary_key.is_empty();
    key.starts_with(ordered) || (is_unique && ordered.starts_with(&key))
}
