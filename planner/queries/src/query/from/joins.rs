//! Joins: ON, USING, NATURAL, LATERAL.

use std::sync::Arc;

use cortex_functions::effects::Calls;
use cortex_sql_parser::marks::using_columns;
use datafusion::{
    common::{Column, DFSchema, JoinType},
    logical_expr::{Expr as PlanExpr, LogicalPlan, LogicalPlanBuilder},
};
use sqlparser::ast::{Expr, Join, JoinConstraint, JoinOperator, TableFactor};

use super::{
    FromItem,
    before::{Before, crossed},
    is_lateral,
};
use crate::{
    PlanError, PlanErrorKind,
    bind::{
        Binder, Clause, Scope,
        domains::common_domain,
        names::{Joined, ScopeColumn, ScopeRelation, fold_ident},
        outer_aggregates::refuse_outer_aggregates,
        search::conjuncts,
        spelled_out::no_condition,
        typed::{Kind, TypedExpr},
    },
    query::{
        Identity,
        dependent::{join_on_domain, outer_columns},
        engine_error,
        expr::lower,
        is_volatile_plan,
    },
};

impl Binder<'_> {
    pub(super) fn bind_join(
        &mut self,
        mut left: FromItem,
        join: &Join,
        before: &mut Before,
        identity: Identity,
    ) -> Result<FromItem, PlanError> {
        let (join_type, constraint) = match &join.join_operator {
            JoinOperator::Join(constraint) | JoinOperator::Inner(constraint) => {
                (JoinType::Inner, constraint)
            }
            JoinOperator::CrossJoin(constraint) => (JoinType::Inner, constraint),
            JoinOperator::Left(constraint) | JoinOperator::LeftOuter(constraint) => {
                (JoinType::Left, constraint)
            }
            JoinOperator::Right(constraint) | JoinOperator::RightOuter(constraint) => {
                (JoinType::Right, constraint)
            }
            JoinOperator::FullOuter(constraint) => (JoinType::Full, constraint),
            _ => {
                return Err(PlanError::new(
                    PlanErrorKind::Syntax,
                    "syntax error: this kind of join is not SQL",
                ));
            }
        };
        if matches!(join_type, JoinType::Right | JoinType::Full) {
            before.check_outer_join()?;
            left = self.nullable_side(left)?;
        }
        self.bind_joined(left, &join.relation, (join_type, constraint), before, identity)
    }

    /// Joins the target of MERGE with its source.
    pub(crate) fn right_join(
        &mut self,
        left: FromItem,
        (factor, marker): (&TableFactor, Option<&datafusion::common::Column>),
        on: &Expr,
    ) -> Result<FromItem, PlanError> {
        let left = self.nullable_side(left)?;
        let mut right = self.bind_factor(factor, Identity::Without)?;
        // With a marker column for the right side, the left rows without a match stay too.
        if let Some(marker) = marker {
            let columns = right.plan.schema().columns().into_iter().map(Into::into);
            let columns = Vec::from_iter(
                columns.chain([datafusion::logical_expr::lit(true).alias(&marker.name)]),
            );
            right.plan = crate::query::project(right.plan, columns)?;
            right = self.nullable_side(right)?;
        }
        let kind = if marker.is_some() { JoinType::Full } else { JoinType::Right };
        self.check_aliases(&left.scope, &right.scope)?;
        self.join_items(left, right, kind, &JoinConstraint::On(on.clone()))
    }

    /// The first item of a join that follows a comma.
    pub(super) fn bind_first(
        &mut self,
        before: &mut Before,
        factor: &TableFactor,
        identity: Identity,
    ) -> Result<FromItem, PlanError> {
        let alone = match is_lateral(factor) {
            true => before.take(),
            false => None,
        };
        let Some(items) = alone else { return self.bind_factor(factor, identity) };
        let (none, scope) = (JoinConstraint::None, items.scope.clone());
        let joined = self.bind_lateral_join(items, factor, JoinType::Inner, &none, identity)?;
        Ok(FromItem { plan: joined.plan, scope: joined.scope.without(&scope) })
    }

    /// A join whose right side may be LATERAL.
    pub(super) fn bind_lateral_join(
        &mut self,
        left: FromItem,
        factor: &TableFactor,
        join_type: JoinType,
        constraint: &JoinConstraint,
        identity: Identity,
    ) -> Result<FromItem, PlanError> {
        let (kind, mut nothing) = ((join_type, constraint), Before::new(None));
        self.bind_joined(left, factor, kind, &mut nothing, identity)
    }

    /// Like `bind_lateral_join`, but a LATERAL item also sees the items before a comma.
    fn bind_joined(
        &mut self,
        left: FromItem,
        factor: &TableFactor,
        (join_type, constraint): (JoinType, &JoinConstraint),
        before: &mut Before,
        identity: Identity,
    ) -> Result<FromItem, PlanError> {
        if let (TableFactor::NestedJoin { table_with_joins, alias: None }, JoinConstraint::None) =
            (factor, constraint)
            && join_type == JoinType::Inner
            && !table_with_joins.joins.is_empty()
        {
            // As after a comma: what is in the parentheses may be LATERAL to what is before them.
            return self.deeper(|it| it.bind_joins(Some(left), table_with_joins, identity));
        }
        if !is_lateral(factor) {
            let right = self.bind_factor(factor, identity)?;
            let right = self.right_side(right, join_type)?;
            self.check_aliases(&left.scope, &right.scope)?;
            return self.join_items(left, right, join_type, constraint);
        }
        let mut visible = left.scope.clone();
        if matches!(join_type, JoinType::Right | JoinType::Full) {
            visible.relations.iter_mut().for_each(|relation| relation.blocked = true);
            visible.visible.clear();
        }
        let visible = before.scope().clone().join(visible);
        if let TableFactor::Derived { .. } = factor {
            let kind = (join_type, constraint);
            return self.join_lateral_subquery(left, visible, factor, kind, before, identity);
        }
        let function = self.table_function(factor)?;
        let calls = self.bind_table_calls(&function, &visible)?;
        if calls.iter().all(|call| named_columns(call).is_empty()) {
            let right = self.unnest_calls(None, calls, &function, false)?;
            let right = self.right_side(right, join_type)?;
            self.check_aliases(&left.scope, &right.scope)?;
            return self.join_items(left, right, join_type, constraint);
        }
        let columns: Vec<&Column> = calls.iter().flat_map(named_columns).collect();
        let left = before.part_of(left, &columns)?;
        let on_true = match constraint {
            JoinConstraint::None => true,
            JoinConstraint::On(condition) if *condition == no_condition() => true,
            JoinConstraint::On(Expr::Value(value)) => {
                matches!(value.value, sqlparser::ast::Value::Boolean(true))
            }
            _ => false,
        };
        let has_using = matches!(constraint, JoinConstraint::Using(_) | JoinConstraint::Natural);
        match join_type {
            _ if has_using || join_type == JoinType::Left && !on_true => {
                let kind = (join_type, constraint);
                self.join_lateral_subquery(left, visible, factor, kind, before, identity)
            }
            JoinType::Inner => {
                let joined = self.unnest_calls(Some(left), calls, &function, false)?;
                let JoinConstraint::On(condition) = constraint else { return Ok(joined) };
                let predicate = self.bind_predicate(condition, &joined.scope, Clause::JoinOn)?;
                self.note_function_join(&joined.scope, join_type, vec![predicate.clone()]);
                let plan = self.filter(joined.plan, predicate)?;
                Ok(FromItem { plan, ..joined })
            }
            JoinType::Left => {
                let n_left = left.scope.relations.len();
                let mut joined = self.unnest_calls(Some(left.clone()), calls, &function, true)?;
                // Only a join carries the column that marks the rows of the function.
                if joined.scope.relations.iter().skip(n_left).any(|it| self.needs_marker(it)) {
                    let kind = (join_type, constraint);
                    return self
                        .join_lateral_subquery(left, visible, factor, kind, before, identity);
                }
                joined.scope.set_nullable(n_left, None);
                self.note_function_join(&joined.scope, join_type, Vec::new());
                Ok(joined)
            }
            _ => Err(lateral_unsupported()),
        }
    }

    /// Records the join with a lateral function, which is the last relation of the scope.
    fn note_function_join(&mut self, scope: &Scope, kind: JoinType, on: Vec<TypedExpr>) {
        if self.records_shapes {
            let right = Vec::from_iter(scope.relations.last().and_then(|it| it.instance()));
            self.lateral_joins.push(Joined { kind, left: Vec::new(), right, on });
        }
    }

    fn right_side(&mut self, right: FromItem, join_type: JoinType) -> Result<FromItem, PlanError> {
        match join_type {
            JoinType::Left | JoinType::Full => self.nullable_side(right),
            _ => Ok(right),
        }
    }

    fn join_lateral_subquery(
        &mut self,
        left: FromItem,
        visible: Scope,
        factor: &TableFactor,
        (join_type, constraint): (JoinType, &JoinConstraint),
        before: &mut Before,
        identity: Identity,
    ) -> Result<FromItem, PlanError> {
        self.outer.push(Arc::new(visible));
        self.outer_used.push(Vec::new());
        let right = self.bind_factor(factor, identity);
        self.outer.pop();
        let used = self.outer_used.pop().unwrap_or_default();
        let right = self.right_side(right?, join_type)?;
        refuse_outer_aggregates(&used, "FROM clause of their own query level")?;
        self.check_aliases(&left.scope, &right.scope)?;
        let outer = right.plan.all_out_ref_exprs();
        if outer.is_empty() {
            return self.join_items(left, right, join_type, constraint);
        }
        let columns: Vec<&Column> = outer
            .iter()
            .filter_map(|expr| match expr {
                PlanExpr::OuterReferenceColumn(_, column) => Some(column),
                _ => None,
            })
            .collect();
        let left = before.part_of(left, &columns)?;
        if !matches!(join_type, JoinType::Inner | JoinType::Left) {
            return Err(lateral_unsupported());
        }
        let key = only_key(&left.scope);
        let (mut scope, predicate) =
            self.join_scopes(left.scope, right.scope, join_type, constraint)?;
        // `Scope::joins` lists only joins whose sides are independent.
        if let Some(joined) =
            scope.joins.pop().filter(|_| self.records_shapes && predicate.is_some())
        {
            self.lateral_joins.push(Joined { left: Vec::new(), ..joined });
        }
        let plan = if join_type == JoinType::Inner {
            let joined = match self.dependent_rows(&left.plan, &right.plan)? {
                Some(joined) => joined,
                None => self.join_dependent_rows((left.plan, key), right.plan, join_type, None)?,
            };
            match predicate {
                Some(predicate) => self.filter(joined, predicate)?,
                None => joined,
            }
        } else {
            self.join_dependent_rows((left.plan, key), right.plan, join_type, predicate)?
        };
        Ok(FromItem { plan, scope })
    }

    /// Joins a plan with a correlated one.
    fn join_dependent_rows(
        &mut self,
        (left, key): (LogicalPlan, Option<Column>),
        mut right: LogicalPlan,
        join_type: JoinType,
        mut predicate: Option<TypedExpr>,
    ) -> Result<LogicalPlan, PlanError> {
        if let Some(condition) = predicate.take_if(|it| it.has_subquery()) {
            right = self.filter(right, seen_from_inside(condition, left.schema()))?;
        }
        // An aggregate above the join may need the sort keys of the outer rows.
        let left = self.input_order(&left)?.map_or(left, |it| it.0);
        // Numbered rows are collected, so no condition would narrow their scan.
        let (left, key) = match key {
            Some(key) if is_volatile_plan(&right)? => (self.steady(left)?, Some(key)),
            _ => self.steady_for(left, &right, &Default::default())?,
        };
        match (self.dependent(&left, &right, key)?, predicate) {
            (Some(rows), predicate) => {
                let condition = predicate.as_ref().map(lower).transpose()?;
                join_on_domain(left, rows.plan, &rows.keys, join_type, condition)
            }
            (None, None) => self.for_each_row(left, right, join_type, &Default::default()),
            (None, Some(predicate)) => {
                let right = self.filter(right, seen_from_inside(predicate, left.schema()))?;
                self.for_each_row(left, right, join_type, &Default::default())
            }
        }
    }

    pub(super) fn check_aliases(&self, left: &Scope, right: &Scope) -> Result<(), PlanError> {
        for relation in &right.relations {
            let same = left.relations.iter().any(|other| {
                other.name == relation.name
                    && (other.schema.is_none()
                        || relation.schema.is_none()
                        || other.schema == relation.schema)
            });
            if same {
                return Err(PlanError::new(
                    PlanErrorKind::DuplicateAlias,
                    format!("table name \"{}\" specified more than once", relation.name),
                ));
            }
        }
        Ok(())
    }

    fn join_items(
        &mut self,
        left: FromItem,
        right: FromItem,
        join_type: JoinType,
        constraint: &JoinConstraint,
    ) -> Result<FromItem, PlanError> {
        if matches!(constraint, JoinConstraint::None) {
            return cross_join(left, right);
        }
        let (scope, predicate) =
            self.join_scopes(left.scope, right.scope, join_type, constraint)?;
        Ok(FromItem { plan: self.join_plans(left.plan, right.plan, join_type, predicate)?, scope })
    }

    /// Returns the scope of a join and its condition.
    fn join_scopes(
        &mut self,
        left: Scope,
        right: Scope,
        join_type: JoinType,
        constraint: &JoinConstraint,
    ) -> Result<(Scope, Option<TypedExpr>), PlanError> {
        let names = match constraint {
            JoinConstraint::None => return Ok((left.joined(right, join_type, None), None)),
            JoinConstraint::On(condition) => {
                let scope = left.clone().join(right.clone());
                let predicate = self.bind_predicate(condition, &scope, Clause::JoinOn)?;
                return Ok((left.joined(right, join_type, Some(&predicate)), Some(predicate)));
            }
            JoinConstraint::Using(names) => using_columns(names)
                .0
                .iter()
                .filter_map(|name| name.0.last().and_then(|part| part.as_ident()))
                .map(fold_ident)
                .collect::<Vec<_>>(),
            JoinConstraint::Natural => common_columns(&left, &right),
            // The grammar puts the alias among the names of `Using`.
            JoinConstraint::UsingAlias(..) => {
                return Err(PlanError::unsupported(
                    "this form of USING is not supported",
                    "Use ON.",
                ));
            }
        };
        let (mut scope, predicate) = self.join_using(left, right, join_type, &names)?;
        if let JoinConstraint::Using(written) = constraint
            && let (_, Some(alias)) = using_columns(written)
        {
            self.name_merged_columns(&mut scope, names.len(), fold_ident(alias))?;
        }
        Ok((scope, predicate))
    }

    /// Adds the relation of `USING (a) AS name`, which has only the merged columns.
    fn name_merged_columns(
        &self,
        scope: &mut Scope,
        count: usize,
        name: String,
    ) -> Result<(), PlanError> {
        let relation = ScopeRelation {
            name,
            schema: None,
            table_name: None,
            oid: None,
            columns: scope.visible.iter().take(count).cloned().collect(),
            identity: None,
            table: None,
            blocked: false,
            scalar: false,
            rows: None,
            constants: None,
            hidden: Vec::new(),
        };
        let named = Scope { relations: vec![relation], ..Scope::default() };
        self.check_aliases(scope, &named)?;
        scope.relations.extend(named.relations);
        Ok(())
    }

    /// USING and NATURAL: merged columns come first, then the rest of the left side, then of the right.
    fn join_using(
        &mut self,
        left: Scope,
        right: Scope,
        join_type: JoinType,
        names: &[String],
    ) -> Result<(Scope, Option<TypedExpr>), PlanError> {
        let mut terms = Vec::new();
        let mut merged = Vec::new();
        for name in names {
            let left_column = using_column(&left, name, "left")?;
            let right_column = using_column(&right, name, "right")?;
            let (left_expr, right_expr) = (left_column.expr.clone(), right_column.expr.clone());
            self.note_read(&left_expr);
            self.note_read(&right_expr);
            terms.push(self.compare("=", left_expr.clone(), right_expr.clone(), None)?);
            let (pair, ty) = self.unify(vec![left_expr, right_expr], "JOIN/USING")?;
            let expr = match (join_type, pair.as_slice()) {
                (JoinType::Right, [_, right]) => right.clone(),
                (JoinType::Full, _) => {
                    let domain = common_domain(&pair);
                    TypedExpr::new(Kind::Coalesce(pair), ty).with_domain(domain)
                }
                (_, [left, ..]) => left.clone(),
                (_, []) => return Err(PlanError::new(PlanErrorKind::Internal, "empty USING pair")),
            };
            merged.push(ScopeColumn { name: name.clone(), expr });
        }
        let others = |scope: &Scope| {
            scope
                .visible
                .iter()
                .filter(|column| !names.contains(&column.name))
                .cloned()
                .collect::<Vec<_>>()
        };
        let mut visible = merged;
        visible.extend(others(&left));
        visible.extend(others(&right));
        let predicate = (!terms.is_empty()).then(|| TypedExpr::and(terms));
        let mut scope = left.joined(right, join_type, predicate.as_ref());
        scope.visible = visible;
        Ok((scope, predicate))
    }

    fn join_plans(
        &mut self,
        left: LogicalPlan,
        right: LogicalPlan,
        join_type: JoinType,
        predicate: Option<TypedExpr>,
    ) -> Result<LogicalPlan, PlanError> {
        // DataFusion requires a condition for an outer join.
        let is_outer = join_type != JoinType::Inner;
        let Some(predicate) = predicate.or_else(|| is_outer.then(|| TypedExpr::and(Vec::new())))
        else {
            return LogicalPlanBuilder::from(left)
                .join_on(right, join_type, std::iter::empty())
                .and_then(|builder| builder.build())
                .map_err(engine_error);
        };
        if !predicate.has_subquery() && (is_outer || !predicate.has(Calls::WithEffects)) {
            return joined_on(left, right, join_type, &predicate);
        }
        match join_type {
            JoinType::Inner => self.filter(crossed(left, right)?, predicate),
            _ => self.outer_join(left, right, join_type, predicate),
        }
    }

    /// Plans an outer join with subqueries in its condition. A subquery that references only one
    /// side is first computed on that side.
    fn outer_join(
        &mut self,
        mut left: LogicalPlan,
        mut right: LogicalPlan,
        join_type: JoinType,
        predicate: TypedExpr,
    ) -> Result<LogicalPlan, PlanError> {
        let position = predicate.position;
        let mut terms = conjuncts(predicate);
        let mut names_both = false;
        for term in terms.iter_mut().filter(|term| term.has_subquery()) {
            let names = |side: &LogicalPlan| names_column_of(term, side.schema());
            match (names(&left), names(&right)) {
                (true, true) => names_both = true,
                (false, true) => right = self.project_subqueries(right, &mut [term])?,
                (_, false) => left = self.project_subqueries(left, &mut [term])?,
            }
        }
        let predicate = TypedExpr::and(terms);
        if !names_both {
            return joined_on(left, right, join_type, &predicate);
        }
        let (kept, other) = match join_type {
            JoinType::Left => (left, right),
            JoinType::Right => (right, left),
            _ => {
                return Err(PlanError::unsupported(
                    "a subquery over both sides in the condition of a FULL JOIN is not supported",
                    "Write it as a LEFT JOIN and, by UNION ALL, the rows that have no match.",
                )
                .at(position));
            }
        };
        self.join_dependent_rows((kept, None), other, JoinType::Left, Some(predicate))
    }
}

/// The columns of the plan that an expression names.
fn named_columns(expr: &TypedExpr) -> Vec<&Column> {
    let own = match &expr.kind {
        Kind::Column { column, level: 0 } => vec![&column.column],
        Kind::Subquery(subquery) => subquery.outer.iter().map(|it| &it.column.column).collect(),
        _ => Vec::new(),
    };
    own.into_iter().chain(expr.children().into_iter().flat_map(named_columns)).collect()
}

/// Whether an expression, or a subquery in it, names a column of these.
fn names_column_of(expr: &TypedExpr, schema: &DFSchema) -> bool {
    expr.any(&mut |expr| match &expr.kind {
        Kind::Column { column, level: 0 } => schema.has_column(&column.column),
        Kind::Subquery(it) => outer_columns(&it.plan).iter().any(|it| schema.has_column(it)),
        _ => false,
    })
}

/// Rewrites a join condition for a subquery on one side of the join, with `outer` as its outer row.
fn seen_from_inside(mut condition: TypedExpr, outer: &DFSchema) -> TypedExpr {
    fn raise(expr: &mut TypedExpr, outer: &DFSchema) {
        if let Kind::Column { column, level } = &mut expr.kind
            && *level == 0
            && outer.has_column(&column.column)
        {
            *level = 1;
        }
        expr.children_mut().into_iter().for_each(|child| raise(child, outer));
    }
    raise(&mut condition, outer);
    condition
}

fn joined_on(
    left: LogicalPlan,
    right: LogicalPlan,
    join_type: JoinType,
    predicate: &TypedExpr,
) -> Result<LogicalPlan, PlanError> {
    LogicalPlanBuilder::from(left)
        .join_on(right, join_type, Some(lower(predicate)?))
        .and_then(|builder| builder.build())
        .map_err(engine_error)
}

fn lateral_unsupported() -> PlanError {
    PlanError::unsupported(
        "this kind of LATERAL join is not supported",
        "Use CROSS JOIN LATERAL, or LEFT JOIN LATERAL ... ON true.",
    )
}

fn using_column<'s>(
    scope: &'s Scope,
    name: &str,
    side: &str,
) -> Result<&'s ScopeColumn, PlanError> {
    let mut found = scope.visible.iter().filter(|column| column.name == name);
    match (found.next(), found.next()) {
        (Some(column), None) => Ok(column),
        (Some(_), Some(_)) => Err(PlanError::new(
            PlanErrorKind::AmbiguousColumn,
            format!("common column name \"{name}\" appears more than once in {side} table"),
        )),
        (None, _) => Err(PlanError::new(
            PlanErrorKind::UndefinedColumn,
            format!("column \"{name}\" specified in USING clause does not exist in {side} table"),
        )),
    }
}

fn cross_join(left: FromItem, right: FromItem) -> Result<FromItem, PlanError> {
    let plan = crossed(left.plan, right.plan)?;
    Ok(FromItem { plan, scope: left.scope.joined(right.scope, JoinType::Inner, None) })
}

/// Returns the columns that NATURAL JOIN compares.
fn common_columns(left: &Scope, right: &Scope) -> Vec<String> {
    let names = left.visible.iter().map(|column| &column.name);
    names.filter(|name| right.visible.iter().any(|other| other.name == **name)).cloned().collect()
}

/// Returns the primary key if it is one column, and its table is the scope's only relation.
fn only_key(scope: &Scope) -> Option<Column> {
    let [relation] = &scope.relations[..] else { return None };
    let [key] = relation.table.as_ref()?.unique_key()[..] else { return None };
    relation.columns.iter().find_map(|it| match &it.expr.kind {
        Kind::Column { column, level: 0 } if column.position == key => Some(column.column.clone()),
        _ => None,
    })
}
