//! Plans UNION, INTERSECT and EXCEPT.
//!
//! Common column types are resolved while both select lists are still typed expressions, so `SELECT
//! 'x' UNION SELECT d FROM t` reads 'x' as the type of d. INTERSECT and EXCEPT become semi and anti
//! joins in which NULL equals NULL. With ALL, the n-th duplicate of a row matches the n-th
//! duplicate on the other side.

use std::sync::Arc;

use cortex_functions::lower as functions;
use datafusion::{
    common::{Column, JoinType, NullEquality, TableReference},
    logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, lit},
};
use sqlparser::ast::{OrderBy, SetExpr, SetOperator, SetQuantifier};

use super::{
    Identity, PlanColumn, Relational, engine_error,
    finish::{check_groupable, row_number},
    locked_inside::inner_tables,
    project,
    select::{Item, SortTarget, Stage, StageDistinct, StageSort},
};
use crate::{
    PlanError, PlanErrorKind,
    bind::{
        Binder, Scope,
        collation::{Collated, contradictory, unclear},
        typed::{Kind, SortKey, TypedExpr},
    },
    rows::Shape,
};

impl Binder<'_> {
    /// The body of a query with the ORDER BY around it.
    pub(super) fn bind_body(
        &mut self,
        body: &SetExpr,
        order_by: Option<&OrderBy>,
        identity: Identity,
    ) -> Result<Stage, PlanError> {
        self.deeper(|binder| binder.bind_body_form(body, order_by, identity))
    }

    fn bind_body_form(
        &mut self,
        body: &SetExpr,
        order_by: Option<&OrderBy>,
        identity: Identity,
    ) -> Result<Stage, PlanError> {
        let mut stage = match body {
            SetExpr::Select(select) => return self.bind_select(select, order_by, identity),
            SetExpr::Query(query) => {
                let (mut relational, tables) = match self.lock_on_relation("", identity) {
                    Some(lock) => self.bind_lockable(query, Some(lock))?,
                    None => (self.bind_subselect(query)?, Vec::new()),
                };
                let identities = inner_tables(&relational, "", tables);
                let shape = relational.shape.take().filter(|_| identity == Identity::Without);
                let shape = shape.and_then(|it| self.shape_around(Arc::unwrap_or_clone(it)));
                Stage { shape, identities, ..stage_of(relational, None) }
            }
            SetExpr::SetOperation { left, op, set_quantifier, right } => {
                self.bind_set_operation(left, *op, *set_quantifier, right)?
            }
            SetExpr::Values(values) => self.bind_values(values)?,
            SetExpr::Table(table) => self.bind_table_body(table)?,
            SetExpr::Insert(_) | SetExpr::Update(_) | SetExpr::Delete(_) | SetExpr::Merge(_) => {
                return Err(PlanError::unsupported(
                    "WITH clause containing a data-modifying statement must be at the top level",
                    "Move it to the start of a SELECT, INSERT, UPDATE, DELETE or MERGE statement.",
                ));
            }
        };
        stage.order_by = self.bind_order_by_outputs(order_by, &stage.items, body)?;
        stage.shape = stage.shape.and_then(|shape| {
            let key = |key: &StageSort| {
                let SortTarget::Output(index) = key.target else { return None };
                let expr = key.compared(shape.items.get(index)?.clone()).ok()?;
                Some(SortKey { expr, ascending: key.ascending, nulls_first: key.nulls_first })
            };
            let order_by = stage.order_by.iter().map(key).collect::<Option<_>>()?;
            Some(Shape { order_by, ..shape })
        });
        Ok(stage)
    }

    /// ORDER BY of a set operation may only name output columns.
    fn bind_order_by_outputs(
        &mut self,
        order_by: Option<&OrderBy>,
        items: &[Item],
        body: &SetExpr,
    ) -> Result<Vec<StageSort>, PlanError> {
        let scope = Scope {
            visible: items
                .iter()
                .map(|item| crate::bind::names::ScopeColumn {
                    name: item.name.clone(),
                    expr: item.expr.clone(),
                })
                .collect(),
            ..Scope::default()
        };
        let keys = self.bind_order_by(order_by, items, &scope)?;
        let hidden = keys.iter().find_map(|key| match &key.target {
            SortTarget::Expr(expr) => Some(expr),
            SortTarget::Output(_) => None,
        });
        match hidden {
            Some(expr) if matches!(body, SetExpr::SetOperation { .. }) => Err(PlanError::new(
                PlanErrorKind::Unsupported,
                "invalid UNION/INTERSECT/EXCEPT ORDER BY clause",
            )
            .with_detail("Only result column names can be used, not expressions or functions.")
            .with_hint("Add the expression/function to every SELECT, or move the UNION into a FROM clause.")
            .at(expr.position)),
            _ => Ok(keys),
        }
    }

    pub(super) fn bind_body_finished(&mut self, body: &SetExpr) -> Result<Relational, PlanError> {
        let stage = self.bind_body(body, None, Identity::Without)?;
        self.finish_side(stage)
    }

    /// Finishes a side of a set operation, whose items may have been converted.
    pub(super) fn finish_side(&mut self, mut stage: Stage) -> Result<Relational, PlanError> {
        let shape = stage.shape.take();
        let relational = self.finish(stage, None, false)?;
        let shape = self.shape_of_side(shape, relational.columns.iter().map(|it| it.ty));
        Ok(Relational { shape: shape.map(Arc::new), ..relational })
    }

    fn bind_table_body(&mut self, table: &sqlparser::ast::Table) -> Result<Stage, PlanError> {
        let parts = table.schema_name.iter().chain(&table.table_name);
        let name = sqlparser::ast::ObjectName::from(parts.cloned().collect::<Vec<_>>());
        let factor = sqlparser::ast::TableWithJoins {
            relation: sqlparser::ast::TableFactor::Table {
                name,
                alias: None,
                args: None,
                with_hints: Vec::new(),
                version: None,
                with_ordinality: false,
                partitions: Vec::new(),
                json_path: None,
                sample: None,
                index_directives: Vec::new(),
                inheritance: None,
            },
            joins: Vec::new(),
        };
        let from = self.bind_from(&[factor], Identity::Without)?;
        let items = from
            .scope
            .visible
            .into_iter()
            .map(|column| Item::new(column.name, column.expr))
            .collect();
        Ok(plain_stage(from.plan, items, None))
    }

    fn bind_set_operation(
        &mut self,
        left: &SetExpr,
        op: SetOperator,
        quantifier: SetQuantifier,
        right: &SetExpr,
    ) -> Result<Stage, PlanError> {
        let name = match op {
            SetOperator::Union => "UNION",
            SetOperator::Intersect => "INTERSECT",
            SetOperator::Except => "EXCEPT",
            SetOperator::Minus => {
                return Err(PlanError::new(
                    PlanErrorKind::Syntax,
                    "syntax error at or near \"MINUS\"",
                ));
            }
        };
        let all = match quantifier {
            SetQuantifier::All => true,
            SetQuantifier::Distinct | SetQuantifier::None => false,
            _ => {
                return Err(PlanError::new(
                    PlanErrorKind::Syntax,
                    "syntax error at or near \"BY\"",
                ));
            }
        };
        let mut left = self.bind_body(left, None, Identity::Without)?;
        let mut right = self.bind_body(right, None, Identity::Without)?;
        if left.items.len() != right.items.len() {
            return Err(PlanError::new(
                PlanErrorKind::Syntax,
                format!("each {name} query must have the same number of columns"),
            )
            .at(right.items.first().and_then(|item| item.expr.position)));
        }
        let mut collated = Vec::with_capacity(left.items.len());
        for (left, right) in left.items.iter_mut().zip(&mut right.items) {
            let pair = vec![left.expr.clone(), right.expr.clone()];
            let (pair, _) = self.unify(pair, name)?;
            collated.push(common_collation(&pair, all && op == SetOperator::Union)?);
            for (item, expr) in [left, right].into_iter().zip(pair) {
                item.expr = expr;
            }
        }
        let (mut left, mut right) = (self.finish_side(left)?, self.finish_side(right)?);
        let sides = [&mut left, &mut right].map(|it| it.shape.take().map(Arc::unwrap_or_clone));
        let shape = match sides {
            [Some(left), Some(right)] => self.shape_of_set_operation((left, right), op, all),
            _ => None,
        };
        if !(all && op == SetOperator::Union) {
            for column in &left.columns {
                check_groupable(&TypedExpr::new(
                    Kind::Plan(Expr::Column(column.column.clone())),
                    column.ty,
                ))?;
            }
        }
        let mut relational = match op {
            SetOperator::Union => self.union(left, right, all)?,
            _ => self.intersect_or_except(left, right, op == SetOperator::Intersect, all)?,
        };
        for (column, collated) in relational.columns.iter_mut().zip(collated) {
            column.collated = collated;
        }
        Ok(Stage { shape, ..stage_of(relational, Some("UNION/INTERSECT/EXCEPT")) })
    }

    pub(super) fn union(
        &mut self,
        left: Relational,
        right: Relational,
        all: bool,
    ) -> Result<Relational, PlanError> {
        // Both sides under the left side's names.
        let renamed: Vec<Expr> = left
            .columns
            .iter()
            .zip(&right.columns)
            .map(|(left, right)| Expr::Column(right.column.clone()).alias(&left.column.name))
            .collect();
        let sources = left.sources.union(right.sources);
        let right = project(right.plan, renamed)?;
        let plan = LogicalPlanBuilder::from(left.plan)
            .union(right)
            .and_then(|builder| builder.build())
            .map_err(engine_error)?;
        let columns: Vec<PlanColumn> = left
            .columns
            .into_iter()
            .map(|column| PlanColumn { source: (0, 0), ..column })
            .collect();
        let plan = if all { plan } else { self.distinct(plan, &columns)? };
        Ok(Relational { sources, ..Relational::new(plan, columns) })
    }

    fn intersect_or_except(
        &mut self,
        left: Relational,
        right: Relational,
        intersect: bool,
        all: bool,
    ) -> Result<Relational, PlanError> {
        let left_plan = if all { left.plan } else { self.distinct(left.plan, &left.columns)? };
        let (left_plan, left_keys) = self.with_keys(left_plan, &left.columns, all)?;
        let (right_plan, right_keys) = self.with_keys(right.plan, &right.columns, all)?;
        let join_type = if intersect { JoinType::LeftSemi } else { JoinType::LeftAnti };
        let kept: Vec<Expr> = left
            .columns
            .iter()
            .zip(left_plan.schema().columns())
            .map(|(column, plan)| Expr::Column(plan).alias(&column.column.name))
            .collect();
        let plan = LogicalPlanBuilder::from(left_plan)
            .join_detailed(
                right_plan,
                join_type,
                (left_keys, right_keys),
                None,
                NullEquality::NullEqualsNull,
            )
            .and_then(|builder| builder.project(kept))
            .and_then(|builder| builder.build())
            .map_err(engine_error)?;
        let columns = left
            .columns
            .into_iter()
            .map(|column| PlanColumn { source: (0, 0), ..column })
            .collect();
        Ok(Relational { sources: left.sources, ..Relational::new(plan, columns) })
    }

    /// The plan under a qualifier of its own, with the columns that its rows are compared by; `numbered`: equal rows are counted.
    fn with_keys(
        &mut self,
        plan: LogicalPlan,
        columns: &[PlanColumn],
        numbered: bool,
    ) -> Result<(LogicalPlan, Vec<Column>), PlanError> {
        let qualifier = TableReference::bare(self.qualifier("set"));
        let mut exprs: Vec<Expr> =
            columns.iter().map(|column| Expr::Column(column.column.clone())).collect();
        let mut keys = Vec::new();
        for (index, column) in columns.iter().enumerate() {
            let value = Expr::Column(column.column.clone());
            let key = functions::comparison_key(value.clone(), column.ty.ty);
            if key == value {
                keys.push(column.column.name.clone());
            } else {
                let name = format!("key#{index}");
                exprs.push(key.alias(&name));
                keys.push(name);
            }
        }
        if columns.is_empty() {
            // Rows without columns are all equal, and a join needs a key.
            keys.push("key#0".to_owned());
            exprs.push(lit(true).alias("key#0"));
        }
        let mut builder = LogicalPlanBuilder::from(plan).project(exprs).map_err(engine_error)?;
        if numbered {
            let columns = keys.iter().map(|name| Expr::Column(Column::from_name(name))).collect();
            let number = row_number(columns, Vec::new());
            let name = number.schema_name().to_string();
            let plan =
                LogicalPlanBuilder::window_plan(builder.build().map_err(engine_error)?, [number])
                    .map_err(engine_error)?;
            let mut exprs: Vec<Expr> =
                plan.schema().columns().into_iter().map(Expr::Column).collect();
            exprs.pop();
            exprs.push(Expr::Column(Column::from_name(name)).alias("copy#0"));
            keys.push("copy#0".to_owned());
            builder = LogicalPlanBuilder::from(plan).project(exprs).map_err(engine_error)?;
        }
        let plan = builder
            .alias(qualifier.clone())
            .and_then(|builder| builder.build())
            .map_err(engine_error)?;
        let keys =
            keys.into_iter().map(|name| Column::new(Some(qualifier.clone()), name)).collect();
        Ok((plan, keys))
    }
}

/// Returns the common collation of a column. Fails with 42P21 on a conflict, unless no rows are
/// compared.
fn common_collation(pair: &[TypedExpr], may_differ: bool) -> Result<Collated, PlanError> {
    let common = pair.iter().map(TypedExpr::collation).fold(Collated::Not, Collated::and);
    let position = pair.last().and_then(|expr| expr.position);
    match common {
        Collated::Contradictory(left, right) => Err(contradictory(left, right).at(position)),
        Collated::Unclear(left, right) if !may_differ => Err(unclear(left, right).at(position)),
        other => Ok(other.as_column()),
    }
}

pub(super) fn plain_stage(
    plan: LogicalPlan,
    items: Vec<Item>,
    unlockable: Option<&'static str>,
) -> Stage {
    Stage {
        plan,
        items,
        order_by: Vec::new(),
        distinct: StageDistinct::No,
        identities: Vec::new(),
        unlockable,
        rows: None,
        below: None,
        set_order: None,
        shape: None,
        sources: Default::default(),
    }
}

/// A stage whose select list is the plan's columns.
pub(super) fn stage_of(relational: Relational, unlockable: Option<&'static str>) -> Stage {
    let items = relational
        .columns
        .into_iter()
        .map(|column| {
            Item::new(
                column.name,
                TypedExpr::new(Kind::Plan(Expr::Column(column.column)), column.ty)
                    .with_collation(column.collated)
                    .with_domain(column.domain),
            )
        })
        .collect();
    Stage { sources: relational.sources, ..plain_stage(relational.plan, items, unlockable) }
}
