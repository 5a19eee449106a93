//! Plans the read half of UPDATE and DELETE: the target rows, their identity and their computed
//! values.

use std::sync::Arc;

use datafusion::logical_expr::Expr;
use sqlparser::ast::{Expr as AstExpr, TableWithJoins, With};

use super::{BoundQuery, Identity, expr::lower, from::FromItem, project, select::source_of};
pub use crate::deprecated::identity_columns;
use crate::{
    PlanError, PlanErrorKind,
    bind::{
        Binder, OutputColumn, Scope,
        names::{ScopeColumn, ScopeRelation},
        search::conjuncts,
        typed::TypedExpr,
        write::{TargetRow, updatable::SimpleView},
    },
    catalog::Table,
    operators::table::{IDENTITY_KEY, IDENTITY_VERSION},
    rows::Shape,
};

/// A table to modify, with the clauses that select its rows.
#[derive(Clone, Copy, Debug)]
pub struct TargetQuery<'q> {
    pub table: &'q Arc<Table>,
    pub alias: Option<&'q str>,
    pub with: Option<&'q With>,
    /// UPDATE ... FROM, DELETE ... USING.
    pub from: &'q [TableWithJoins],
    pub selection: Option<&'q AstExpr>,
}

/// The values to compute for each row: names and expressions over the target's scope.
pub type Outputs = Vec<(String, TypedExpr)>;

/// The row of a target's table, including the columns that views hide.
#[derive(Debug)]
pub(crate) struct TableRow {
    pub relation: ScopeRelation,
    /// See `TargetRow::checks`.
    pub checks: Vec<ScopeColumn>,
}

impl Binder<'_> {
    /// Binds the query for the rows of a target that the statement names through `views`. It returns
    /// `cortex_key`, `cortex_version` and the expressions of `outputs`, once per match in FROM.
    /// `outputs` also receives the columns of the table, which the views can hide.
    pub(crate) fn bind_target_rows(
        &mut self,
        target: TargetQuery<'_>,
        views: &[SimpleView],
        outputs: impl FnOnce(&mut Self, &Scope, &TableRow) -> Result<Outputs, PlanError>,
    ) -> Result<BoundQuery, PlanError> {
        let in_sight = self.ctes.len();
        let bound = self.bind_target_parts(target, views, outputs);
        self.ctes.truncate(in_sight);
        bound
    }

    /// Joins the target with the items of FROM or USING, whose LATERAL items must not read it.
    fn join_target(
        &mut self,
        target: FromItem,
        from: &[TableWithJoins],
    ) -> Result<FromItem, PlanError> {
        let join = |binder: &mut Self, target: FromItem| {
            from.iter().try_fold(target, |item, from| {
                binder.bind_joins(Some(item), from, Identity::Without)
            })
        };
        let mut hidden = target.clone();
        hidden.scope.relations.iter_mut().for_each(|relation| relation.blocked = true);
        let columns = std::mem::take(&mut hidden.scope.visible);
        match join(self, hidden) {
            Ok(mut joined) => {
                joined.scope.relations.iter_mut().for_each(|relation| relation.blocked = false);
                joined.scope.visible.splice(0..0, columns);
                Ok(joined)
            }
            // The unknown column is one of the target's if the join works with the target visible.
            Err(error)
                if error.kind == PlanErrorKind::UndefinedColumn
                    && let [relation] = target.scope.relations.as_slice()
                    && join(self, target.clone()).is_ok() =>
            {
                let name = &relation.name;
                let message =
                    format!("invalid reference to FROM-clause entry for table \"{name}\"");
                Err(PlanError::new(PlanErrorKind::InvalidColumnReference, message)
                    .at(error.position))
            }
            Err(error) => Err(error),
        }
    }

    fn bind_target_parts(
        &mut self,
        target: TargetQuery<'_>,
        views: &[SimpleView],
        outputs: impl FnOnce(&mut Self, &Scope, &TableRow) -> Result<Outputs, PlanError>,
    ) -> Result<BoundQuery, PlanError> {
        if let Some(with) = target.with {
            // The readers in `outputs` cannot be counted.
            self.bind_ctes(with, &|_| usize::MAX)?;
        }
        let own_alias = target.alias.filter(|_| views.is_empty());
        let mut own = match self.namespace.catalog.views.get(&target.table.descriptor.oid) {
            Some(view) => self.scan_view_as_table(view, target.table, own_alias)?,
            None => self.scan_table(target.table, own_alias, None, Identity::With)?,
        };
        let stored = own.scope.relations.pop();
        let Some(((key, version), mut stored)) =
            stored.and_then(|it| Some((it.identity.clone()?, it)))
        else {
            return Err(PlanError::new(PlanErrorKind::Internal, "target without identity"));
        };
        let policies = self.target_conditions(&stored)?;
        own.plan = self.hide_rows(own.plan, &mut stored, policies)?;
        let TargetRow { scope, mut conditions, checks } =
            self.through_views(stored.clone(), views, target.alias)?;
        if views.iter().any(|it| it.view.is_barrier == Some(true)) {
            // The conditions of an outer view must not see the rows that an inner view hides.
            for condition in std::mem::take(&mut conditions) {
                own.plan = self.hide_rows(own.plan, &mut stored, vec![condition])?;
            }
        }
        let FromItem { mut plan, scope } =
            self.join_target(FromItem { scope, ..own }, target.from)?;
        let mut shape = self.shape_of_from(target.from, &scope, Some(&stored));
        if let Some(predicate) = self.target_predicate(target.selection, &scope, &conditions)? {
            if let Some(shape) = &mut shape {
                shape.filter.extend(conjuncts(predicate.clone()));
            }
            plan = self.filter(plan, predicate)?;
        }
        let mut outputs = outputs(self, &scope, &TableRow { relation: stored, checks })?;
        for (_, expr) in &mut outputs {
            *expr = self.default_to_text(expr.clone())?;
        }
        if let Some(shape) = &mut shape {
            shape.items = outputs.iter().map(|(_, expr)| expr.clone()).collect();
        }
        let is_stored = self.namespace.catalog.tables.contains_key(&target.table.descriptor.oid);
        let shape = shape.filter(|_| is_stored).and_then(Shape::checked).map(Arc::new);
        let mut exprs: Vec<&mut TypedExpr> = outputs.iter_mut().map(|(_, expr)| expr).collect();
        let plan = self.mark_subqueries(plan, &mut exprs)?;
        let mut projection = vec![
            Expr::Column(key).alias(IDENTITY_KEY),
            Expr::Column(version).alias(IDENTITY_VERSION),
        ];
        let mut columns = Vec::new();
        for (index, (name, expr)) in outputs.iter().enumerate() {
            // Names may repeat: the position tells them apart.
            projection.push(lower(expr)?.alias(format!("{name}#{index}")));
            columns.push(OutputColumn { name: name.clone(), ty: expr.ty, source: source_of(expr) });
        }
        let plan = project(plan, projection)?;
        self.settle_barriers(BoundQuery {
            plan,
            columns,
            collated: Vec::new(),
            locking: Vec::new(),
            shape,
        })
    }
}

/// Columns of a target query's plan before its outputs.
pub const IDENTITY_COLUMNS: usize = 2;
