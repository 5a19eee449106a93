//! Recognizes SELECT by primary key, which runs on the fast path without DataFusion.
//!
//! A statement qualifies if it reads one table, its WHERE fixes the whole primary key, and
//! everything else is a scalar expression over the row. An EXISTS test for such a row also
//! qualifies. Other statements fall back to the analytic path, which also reports all errors.

use std::sync::Arc;

use cortex_functions::{
    registry::{Volatility, is_routine},
    scalar::{always_fails, columns_of},
};
use cortex_shard_api::{ScalarExpr, SqlType, TypeMod};
use sqlparser::ast::{
    Expr, GroupByExpr, LimitClause, Query, Select, SelectItem, SelectItemQualifiedWildcardKind,
    SetExpr, TableFactor, Value,
};

use super::{Binder, Clause, OutputColumn, Scope, names::fold_ident, typed::Kind, write::key_of};
use crate::{
    catalog::{Relation, Table},
    query::output::column_name,
};

/// SELECT ... FROM table WHERE primary key = value.
#[derive(Clone, Debug)]
pub struct FastSelect {
    pub table: Arc<Table>,
    /// Primary key values in key order. They reference no columns.
    pub key: Vec<ScalarExpr>,
    /// The remaining WHERE terms, over the row.
    pub predicate: Option<ScalarExpr>,
    pub projection: Vec<ScalarExpr>,
    /// Positions of the projected columns when the projection is nothing but columns.
    pub plain_columns: Option<Vec<usize>>,
    pub columns: Arc<[OutputColumn]>,
    /// True for `SELECT EXISTS (...)`, which returns one boolean row.
    pub asks_existence: bool,
}

/// SELECT without FROM: one row of values. Drivers and pools send `SELECT 1` as a health check.
#[derive(Clone, Debug)]
pub struct FastRow {
    /// Expressions without column references or volatile functions.
    pub projection: Vec<ScalarExpr>,
    pub columns: Arc<[OutputColumn]>,
}

impl Binder<'_> {
    /// Returns the fast plan of a query without FROM, if any. Keeps inferred parameter types only
    /// on success.
    pub fn bind_fast_row(&mut self, query: &Query) -> Option<FastRow> {
        let select = plain_select(query)?;
        let is_bare = select.from.is_empty() && select.selection.is_none();
        if !is_bare || query.order_by.is_some() || query.limit_clause.is_some() {
            return None;
        }
        let parameters = self.parameters.clone();
        let fast = self.fast_row(select);
        if fast.is_none() {
            self.parameters = parameters;
        }
        fast
    }

    fn fast_row(&mut self, select: &Select) -> Option<FastRow> {
        let (mut projection, mut columns) = (Vec::new(), Vec::new());
        for item in &select.projection {
            let (expr, name) = match item {
                SelectItem::UnnamedExpr(expr) => (expr, column_name(expr)),
                SelectItem::ExprWithAlias { expr, alias } => (expr, fold_ident(alias)),
                _ => return None,
            };
            let scope = Scope::empty();
            self.fast_column(expr, name, &scope, &mut projection, &mut columns)?;
        }
        let has_row = !projection.is_empty();
        has_row.then(|| FastRow { projection, columns: columns.into() })
    }

    /// Returns the fast plan of a query, if any. Keeps inferred parameter types only on success.
    pub fn bind_fast_select(&mut self, query: &Query) -> Option<FastSelect> {
        let select = plain_select(query)?;
        // ORMs send `LIMIT 1` with what can only be one row.
        if query.order_by.is_some() || !query.limit_clause.as_ref().is_none_or(admits_a_row) {
            return None;
        }
        let parameters = self.parameters.clone();
        let fast = match existence(select) {
            Some((subquery, name)) => self.fast_existence(subquery, name),
            None => self.fast_select(select),
        };
        if fast.is_none() {
            self.parameters = parameters;
        }
        fast
    }

    /// The table of a FROM clause that has nothing else.
    pub(crate) fn only_table(&mut self, select: &Select) -> Option<(Arc<Table>, Scope)> {
        let [from] = &select.from[..] else { return None };
        let TableFactor::Table { name, alias, args: None, sample: None, .. } = &from.relation
        else {
            return None;
        };
        if !from.joins.is_empty() || alias.as_ref().is_some_and(|alias| !alias.columns.is_empty()) {
            return None;
        }
        let (schema, relation) = super::write::split_name(name).ok()?;
        let Some(Relation::Table(table)) = self.namespace.relation(schema.as_deref(), &relation)
        else {
            return None;
        };
        // The general path reports the error for an unpopulated materialized view.
        let definition = self.namespace.catalog.materialized(table.descriptor.oid);
        if definition.is_some_and(|view| !view.is_populated) {
            return None;
        }
        if !self.admit_whole_table(&table, schema.as_deref()) {
            return None;
        }
        let is_only = cortex_sql_parser::marks::is_only(&from.relation);
        let table = if is_only { table } else { self.namespace.catalog.with_family(table).ok()? };
        let alias = alias.as_ref().map(|alias| fold_ident(&alias.name));
        let scope = Scope::of_table(&table, alias.as_deref());
        Some((table, scope))
    }

    fn fast_select(&mut self, select: &Select) -> Option<FastSelect> {
        let (table, scope) = self.only_table(select)?;
        let predicate =
            self.bind_predicate(select.selection.as_ref()?, &scope, Clause::Where).ok()?;
        let (key, predicate) = key_of(&table, &predicate)?;
        let mut projection = Vec::new();
        let mut columns = Vec::new();
        for item in &select.projection {
            match item {
                SelectItem::UnnamedExpr(expr) => {
                    let name = column_name(expr);
                    self.fast_column(expr, name, &scope, &mut projection, &mut columns)?;
                }
                SelectItem::ExprWithAlias { expr, alias } => {
                    self.fast_column(
                        expr,
                        fold_ident(alias),
                        &scope,
                        &mut projection,
                        &mut columns,
                    )?;
                }
                SelectItem::Wildcard(options) if options.to_string().is_empty() => {
                    for column in &scope.visible {
                        projection.push(column.expr.to_scalar()?);
                        columns.push(output(&column.expr, column.name.clone()));
                    }
                }
                SelectItem::QualifiedWildcard(
                    SelectItemQualifiedWildcardKind::ObjectName(_),
                    _,
                )
                | SelectItem::Wildcard(_)
                | SelectItem::QualifiedWildcard(..)
                | SelectItem::ExprWithAliases { .. } => return None,
            }
        }
        // The analytic path reports the error, whether or not a row matches.
        if predicate.iter().chain(&projection).any(always_fails) {
            return None;
        }
        if let Some(hidden) = table.table_oid_position()
            && predicate.iter().chain(&projection).any(|it| columns_of(it).contains(&hidden))
        {
            return None;
        }
        let plain_columns = projection
            .iter()
            .map(|expr| match expr {
                ScalarExpr::Column { position, .. } => Some(*position),
                _ => None,
            })
            .collect();
        Some(FastSelect {
            table,
            key,
            predicate,
            projection,
            plain_columns,
            columns: columns.into(),
            asks_existence: false,
        })
    }

    fn fast_existence(&mut self, subquery: &Query, name: String) -> Option<FastSelect> {
        if subquery.order_by.is_some() || subquery.limit_clause.is_some() {
            return None;
        }
        let inner = self.fast_select(plain_select(subquery)?)?;
        let ty = TypeMod::plain(SqlType::Bool);
        let columns = Arc::new([OutputColumn { name, ty, source: (0, 0) }]);
        Some(FastSelect { columns, asks_existence: true, ..inner })
    }

    fn fast_column(
        &mut self,
        expr: &sqlparser::ast::Expr,
        name: String,
        scope: &Scope,
        projection: &mut Vec<ScalarExpr>,
        columns: &mut Vec<OutputColumn>,
    ) -> Option<()> {
        let bound = self.bind_expr(expr, scope, Clause::Returning).ok()?;
        let is_of_row = !(bound.has_aggregate() || bound.has_window() || bound.has_set());
        // Without a row, volatile functions are called for their effects, and may take long.
        let has_effects = bound.any(&mut |it| matches!(&it.kind, Kind::Call { call, .. } if call.volatility == Volatility::Volatile && !is_routine(&call.signature)));
        if !is_of_row || scope.relations.is_empty() && has_effects {
            return None;
        }
        let bound = self.default_to_text(bound).ok()?;
        projection.push(bound.to_scalar()?);
        self.routines.result_collations.resize(columns.len(), Default::default());
        self.routines.result_collations.push(bound.collation());
        columns.push(output(&bound, name));
        Some(())
    }
}

pub(crate) fn output(expr: &super::TypedExpr, name: String) -> OutputColumn {
    let source = match &expr.kind {
        Kind::Column { column, level: 0 } => column.source(),
        _ => (0, 0),
    };
    OutputColumn { name, ty: expr.ty, source }
}

/// Returns the subquery and column name of `SELECT EXISTS (subquery) [AS name]`.
fn existence(select: &Select) -> Option<(&Query, String)> {
    let [item] = &select.projection[..] else { return None };
    let (expr, name) = match item {
        SelectItem::UnnamedExpr(expr) => (expr, column_name(expr)),
        SelectItem::ExprWithAlias { expr, alias } => (expr, fold_ident(alias)),
        _ => return None,
    };
    let Expr::Exists { subquery, negated: false } = expr else { return None };
    (select.from.is_empty() && select.selection.is_none()).then_some((subquery, name))
}

/// True for a bare `LIMIT n` with a literal of at least 1.
fn admits_a_row(limit: &LimitClause) -> bool {
    let LimitClause::LimitOffset { limit: Some(limit), offset: None, limit_by } = limit else {
        return false;
    };
    let Expr::Value(value) = limit else { return false };
    let Value::Number(digits, _) = &value.value else { return false };
    limit_by.is_empty() && digits.parse::<i64>().is_ok_and(|n| n > 0)
}

/// The SELECT of a query that has nothing but a select list, FROM and WHERE, and perhaps ORDER BY and LIMIT.
pub(crate) fn plain_select(query: &Query) -> Option<&Select> {
    let bare = query.with.is_none() && query.fetch.is_none() && query.locks.is_empty();
    let SetExpr::Select(select) = &*query.body else { return None };
    let no_groups = matches!(&select.group_by, GroupByExpr::Expressions(exprs, modifiers) if exprs.is_empty() && modifiers.is_empty());
    let plain = select.distinct.is_none()
        && select.having.is_none()
        && select.named_window.is_empty()
        && select.into.is_none()
        && select.top.is_none();
    (bare && no_groups && plain).then_some(select)
}
