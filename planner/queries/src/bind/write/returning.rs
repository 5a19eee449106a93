//! RETURNING over the written table's row, and over the rows joined with it.

use std::sync::Arc;

use cortex_functions::effects::Calls;
use cortex_shard_api::ScalarExpr;
use sqlparser::ast::{SelectItem, SelectItemQualifiedWildcardKind, WildcardAdditionalOptions};

use super::{
    Returning, WriteTarget,
    change::{CHANGE, Returner},
};
use crate::{
    PlanError, PlanErrorKind,
    bind::{
        Binder, Clause, OutputColumn, Scope, TypedExpr,
        names::{ScopeColumn, fold_ident},
        typed::{ColumnRef, Kind},
    },
    query::{output::column_name, select::Item},
};

impl Binder<'_> {
    /// The RETURNING list of a write without joined tables, if there is one.
    pub(super) fn bind_returning(
        &mut self,
        items: Option<&[SelectItem]>,
        target: &WriteTarget,
        returner: Returner,
    ) -> Result<Option<Returning>, PlanError> {
        if items.is_none() && !target.is_checked() {
            return Ok(None);
        }
        let row = self.target_row(target)?;
        let checks = if target.is_checked() { &row.checks[..] } else { &[] };
        let scope = self.scope_of_change(items, (&row.scope, Some(0)), returner)?;
        let width = target.table.descriptor.columns.len();
        let bound = self.bind_joined_returning(items, checks, &scope, Some(0), width)?;
        bound.iter().try_for_each(|(_, joined)| refuse_system_columns(joined, Some(0)))?;
        Ok(bound.map(|(returning, _)| returning))
    }

    /// Binds RETURNING over the scope of a write's query: the written table (`width` columns,
    /// including dropped ones), then the joined tables. Also returns the joined values that the
    /// query must compute, in order.
    pub(in crate::bind) fn bind_joined_returning(
        &mut self,
        items: Option<&[SelectItem]>,
        checks: &[ScopeColumn],
        scope: &Scope,
        written: Option<usize>,
        width: usize,
    ) -> Result<Option<(Returning, Vec<TypedExpr>)>, PlanError> {
        if items.is_none() && checks.is_empty() {
            return Ok(None);
        }
        let mut joined = Joined { written, width, found: Vec::new(), reads_change: false };
        let mut exprs: Vec<ScalarExpr> = Vec::new();
        let mut columns = Vec::new();
        let mut items_bound = Vec::new();
        let returned = self.returned(items.unwrap_or_default(), scope)?;
        self.routines.result_collations =
            returned.iter().map(|it| it.expr.collation().as_column()).collect();
        for ScopeColumn { name, expr } in returned {
            let source = match &expr.kind {
                Kind::Column { column, level: 0 } => column.source(),
                _ => (0, 0),
            };
            columns.push(OutputColumn { name: name.clone(), ty: expr.ty, source });
            items_bound.push(Item::new(name, expr));
        }
        let check = |it: &ScopeColumn| Item::new(it.name.clone(), it.expr.clone());
        items_bound.extend(checks.iter().map(check));
        if items_bound.iter().any(|item| item.expr.has(Calls::WithEffects)) {
            // The list is computed after each row, so it cannot be one query over all rows.
            items_bound.iter_mut().try_for_each(|item| self.subplans_in(&mut item.expr))?;
        }
        let (query, mut values) = if items_bound.iter().any(|item| item.expr.has_subquery()) {
            let (query, inputs) = self.returning_query(items_bound)?;
            (Some(Arc::new(query)), inputs)
        } else {
            (None, items_bound.into_iter().map(|item| item.expr).collect())
        };
        values.iter_mut().for_each(|it| joined.move_behind(it));
        for mut expr in values {
            joined.place_change(&mut expr);
            exprs.push(expr.to_row_scalar().ok_or_else(unsupported)?);
        }
        let returning = Returning {
            exprs,
            joined: joined.found.len(),
            query,
            columns: columns.into(),
            checked_views: checks.iter().map(|it| it.name.clone()).collect(),
            is_requested: items.is_some(),
            reads_change: joined.reads_change,
        };
        Ok(Some((returning, joined.found)))
    }

    /// The items with their names, `*` written out.
    fn returned(
        &mut self,
        items: &[SelectItem],
        scope: &Scope,
    ) -> Result<Vec<ScopeColumn>, PlanError> {
        let mut returned = Vec::new();
        for item in items {
            let (name, expr) = match item {
                SelectItem::UnnamedExpr(expr) => (column_name(expr), expr),
                SelectItem::ExprWithAlias { expr, alias } => (fold_ident(alias), expr),
                SelectItem::Wildcard(options) if is_plain(options) => {
                    self.note_star(options, &scope.visible);
                    self.note_reads(&scope.visible);
                    returned.extend(scope.visible.iter().cloned());
                    continue;
                }
                SelectItem::QualifiedWildcard(
                    SelectItemQualifiedWildcardKind::ObjectName(name),
                    options,
                ) if is_plain(options) => {
                    let parts: Vec<_> =
                        name.0.iter().filter_map(|part| part.as_ident()).cloned().collect();
                    let columns = self.star_columns(&parts, scope)?;
                    self.note_star(options, &columns);
                    returned.extend(columns);
                    continue;
                }
                SelectItem::Wildcard(_)
                | SelectItem::QualifiedWildcard(..)
                | SelectItem::ExprWithAliases { .. } => return Err(unsupported()),
            };
            let bound = self.bind_expr(expr, scope, Clause::Returning)?;
            returned.push(ScopeColumn { name, expr: self.default_to_text(bound)? });
        }
        Ok(returned)
    }
}

/// Columns of joined tables that RETURNING names.
struct Joined {
    /// The written table in the scope; `None` for one without columns.
    written: Option<usize>,
    width: usize,
    found: Vec<TypedExpr>,
    reads_change: bool,
}

impl Joined {
    /// Gives the values of the change their positions after the joined columns.
    fn place_change(&mut self, expr: &mut TypedExpr) {
        expr.children_mut().into_iter().for_each(|child| self.place_change(child));
        if let Kind::Column { column, .. } = &mut expr.kind
            && column.instance == CHANGE
        {
            Arc::make_mut(column).position += self.width + self.found.len();
            self.reads_change = true;
        }
    }

    /// Replaces each column of a joined table by a position after the written table's row.
    fn move_behind(&mut self, expr: &mut TypedExpr) {
        let is_joined = match &expr.kind {
            Kind::Column { column, .. } if column.instance == CHANGE => false,
            Kind::Column { column, level: 0 } => {
                Some(column.instance) != self.written || column.is_system()
            }
            Kind::Plan(_) => true,
            _ => false,
        };
        if !is_joined {
            expr.children_mut().into_iter().for_each(|child| self.move_behind(child));
            return;
        }
        let known = self.found.iter().position(|found| match (&found.kind, &expr.kind) {
            (Kind::Column { column: a, .. }, Kind::Column { column: b, .. }) => a.same(b),
            (Kind::Plan(a), Kind::Plan(b)) => a == b,
            _ => false,
        });
        let index = known.unwrap_or_else(|| {
            self.found.push(expr.clone());
            self.found.len() - 1
        });
        let column = ColumnRef {
            instance: usize::MAX,
            position: self.width.saturating_add(index),
            relation: String::new(),
            name: format!("returned#{index}"),
            column: datafusion::common::Column::new_unqualified(format!("returned#{index}")),
            table: None,
            system: None,
        };
        expr.kind = Kind::Column { column: Arc::new(column), level: 0 };
    }
}

fn is_plain(options: &WildcardAdditionalOptions) -> bool {
    options.to_string().is_empty()
}

fn unsupported() -> PlanError {
    PlanError {
        kind: PlanErrorKind::Unsupported,
        message: "RETURNING supports expressions over the written and joined rows only".to_owned(),
        position: None,
        detail: None,
        hint: Some("Return the columns, and compute the value in a SELECT.".to_owned()),
    }
}

/// Fails if a write through a view needs a system column of the written row.
pub(super) fn refuse_system_columns(
    joined: &[TypedExpr],
    written: Option<usize>,
) -> Result<(), PlanError> {
    let is_own = |it: &TypedExpr| {
        matches!(&it.kind, Kind::Column { column, .. }
            if column.is_system() && Some(column.instance) == written)
    };
    if !joined.iter().any(is_own) {
        return Ok(());
    }
    Err(PlanError::unsupported(
        "a write through a view cannot return or check a system column",
        "Write to the table of the view.",
    ))
}
