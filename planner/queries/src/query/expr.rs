//! Converts typed expressions to DataFusion expressions.
//!
//! All types are already resolved. `query::subquery` has replaced the subqueries that need explicit
//! joins, and DataFusion decorrelates the remaining ones.

use std::sync::Arc;

use cortex_functions::{
    effects::has_call,
    lower as functions,
    registry::{ResolvedCall, is_routine},
};
use cortex_shard_api::{
    Datum, SqlType, TypeMod, ValueErrorKind,
    value::{ArrayValue, arrow},
};
use datafusion::{
    arrow::datatypes::DataType,
    common::Spans,
    logical_expr::{
        BinaryExpr, Case, Expr, LogicalPlan, Operator, Subquery, cast, expr::InList,
        expr::InSubquery, expr::Placeholder,
    },
};

use super::{in_lists, project, row_by_row};
use crate::{
    PlanError, PlanErrorKind,
    bind::typed::{Kind, SubqueryExpr, SubqueryKind, TypedExpr},
};

const STACK_RED_ZONE: usize = 256 * 1024;
const STACK_SEGMENT: usize = 4 * 1024 * 1024;

/// The expression over the plan whose columns it names.
pub(crate) fn lower(expr: &TypedExpr) -> Result<Expr, PlanError> {
    cortex_limits::poll();
    stacker::maybe_grow(STACK_RED_ZONE, STACK_SEGMENT, || lower_form(expr))
        .map_err(|error| error.at(expr.position))
}

pub(crate) fn lower_all(exprs: &[TypedExpr]) -> Result<Vec<Expr>, PlanError> {
    exprs.iter().map(lower).collect()
}

/// Returns the key that equality, grouping and sorting compare.
pub(crate) fn key(expr: &TypedExpr) -> Result<Expr, PlanError> {
    Ok(functions::comparison_key(lower(expr)?, expr.ty.ty))
}

fn lower_form(expr: &TypedExpr) -> Result<Expr, PlanError> {
    if row_by_row::is_needed(expr) {
        return row_by_row::lower_whole(expr);
    }
    match in_lists::apart(expr) {
        Some(apart) => lower_kind(&apart),
        None => lower_kind(expr),
    }
}

fn lower_kind(expr: &TypedExpr) -> Result<Expr, PlanError> {
    match &expr.kind {
        Kind::Literal(value) => Ok(functions::literal(value, expr.ty.ty)?),
        Kind::Column { column, level: 0 } => Ok(Expr::Column(column.column.clone())),
        // Qualifiers are unique in the statement, so the nesting level is not needed.
        Kind::Column { column, .. } => {
            let field = arrow::plan_field(&column.column.name, expr.ty, true);
            Ok(Expr::OuterReferenceColumn(Arc::new(field), column.column.clone()))
        }
        Kind::Parameter(index) => {
            let field = arrow::plan_field("", expr.ty, true);
            Ok(Expr::Placeholder(Placeholder {
                id: format!("${}", index + 1),
                field: Some(Arc::new(field)),
            }))
        }
        Kind::Call { call, args } if call.returns_set => Err(PlanError::unsupported(
            format!(
                "set-returning function {} is not allowed here",
                function_name(&call.signature)
            ),
            "Call it in FROM.",
        ))
        .map_err(|error| error.at(args.first().and_then(|arg| arg.position))),
        Kind::Call { call, args } => lower_call(call, args),
        Kind::Cast { arg, explicit } => {
            Ok(functions::cast(lower(arg)?, arg.ty, expr.ty, *explicit))
        }
        Kind::And(terms) => Ok(functions::balanced(Operator::And, lower_all(terms)?)),
        Kind::Or(terms) => Ok(functions::balanced(Operator::Or, lower_all(terms)?)),
        Kind::Not(arg) => Ok(lower_not(arg)?),
        Kind::IsNull(arg) => Ok(lower(arg)?.is_null()),
        Kind::Case { branches, otherwise } => lower_case(branches, otherwise.as_deref()),
        Kind::Coalesce(args) => match args.as_slice() {
            [only] => lower(only),
            _ => Ok(datafusion::functions::core::expr_fn::coalesce(lower_all(args)?)),
        },
        Kind::IsDistinct { left, right, negated, equality } => {
            lower_is_distinct(left, right, *negated, equality)
        }
        Kind::Array(elements) => lower_array(elements, expr.ty),
        Kind::InList { expr: left, list, equality } => lower_in_list(left, list, equality),
        Kind::Quantified { left, array, call, all } => Ok(functions::quantified(
            call,
            *all,
            (lower(left)?, left.ty),
            (lower(array)?, array.ty),
        )),
        Kind::Subquery(subquery) => lower_subquery(subquery),
        Kind::Plan(expr) => Ok(expr.clone()),
        Kind::Row(_) => lower(&expr.clone().into_record()?),
        Kind::Aggregate(_) | Kind::Window(_) | Kind::Grouping(_) => Err(PlanError::new(
            PlanErrorKind::Internal,
            "aggregate or window function was not planned",
        )),
        Kind::Once { .. } | Kind::Again(_) => Err(PlanError::new(
            PlanErrorKind::Internal,
            "reference to a value that was not computed",
        )),
    }
}

pub(crate) fn function_name(signature: &str) -> &str {
    signature.split(['(', '@']).next().unwrap_or(signature)
}

fn lower_call(call: &Arc<ResolvedCall>, args: &[TypedExpr]) -> Result<Expr, PlanError> {
    let args =
        args.iter().map(|arg| Ok((lower(arg)?, arg.ty))).collect::<Result<Vec<_>, PlanError>>()?;
    Ok(functions::call(call, args))
}

fn lower_not(arg: &TypedExpr) -> Result<Expr, PlanError> {
    Ok(match &arg.kind {
        Kind::IsNull(inner) => lower(inner)?.is_not_null(),
        Kind::InList { expr, list, equality } => match lower_in_list(expr, list, equality)? {
            Expr::InList(list) => Expr::InList(InList { negated: !list.negated, ..list }),
            other => Expr::Not(Box::new(other)),
        },
        _ => Expr::Not(Box::new(lower(arg)?)),
    })
}

fn lower_case(
    branches: &[(TypedExpr, TypedExpr)],
    otherwise: Option<&TypedExpr>,
) -> Result<Expr, PlanError> {
    let mut when_then_expr = branches
        .iter()
        .map(|(condition, value)| Ok((Box::new(lower(condition)?), Box::new(lower(value)?))))
        .collect::<Result<Vec<_>, PlanError>>()?;
    let mut else_expr = otherwise.map(lower).transpose()?.map(Box::new);
    // DataFusion rewrites a boolean CASE with AND and OR, whose constant calls are made in advance.
    let guards_call = branches.first().is_some_and(|it| it.1.ty.ty == SqlType::Bool)
        && (when_then_expr.iter().flat_map(|it| [&it.0, &it.1]).chain(&else_expr).skip(1))
            .any(|it| has_call(it, &is_routine));
    if !guards_call {
        return Ok(Expr::Case(Case { expr: None, when_then_expr, else_expr }));
    }
    for value in when_then_expr.iter_mut().map(|it| &mut it.1).chain(&mut else_expr) {
        **value = cast(std::mem::take(value), DataType::Int32);
    }
    Ok(cast(Expr::Case(Case { expr: None, when_then_expr, else_expr }), DataType::Boolean))
}

fn lower_is_distinct(
    left: &TypedExpr,
    right: &TypedExpr,
    negated: bool,
    equality: &Arc<ResolvedCall>,
) -> Result<Expr, PlanError> {
    let left_expr = lower(left)?;
    let right_expr = lower(right)?;
    let equal = functions::call(
        equality,
        vec![(left_expr.clone(), left.ty), (right_expr.clone(), right.ty)],
    );
    Ok(functions::is_distinct(left_expr, right_expr, equal, negated))
}

fn lower_array(elements: &[TypedExpr], ty: TypeMod) -> Result<Expr, PlanError> {
    let element = ty.ty.element().unwrap_or(SqlType::Text);
    let nests = elements.first().is_some_and(|item| item.ty.ty.element().is_some());
    let constants: Option<Vec<Datum>> = elements
        .iter()
        .map(|item| match &item.kind {
            Kind::Literal(value) => Some(value.clone()),
            _ => None,
        })
        .collect();
    if let Some(elements) = constants {
        let value = match nests {
            true => ArrayValue::nested(element, &elements)?,
            false => ArrayValue::flat(element, elements),
        };
        return Ok(functions::literal(&Datum::Array(Box::new(value)), ty.ty)?);
    }
    Ok(functions::list(lower_all(elements)?, nests))
}

/// A native IN list where equality is native; pushdown and pruning understand it.
fn lower_in_list(
    left: &TypedExpr,
    list: &[TypedExpr],
    equality: &Arc<ResolvedCall>,
) -> Result<Expr, PlanError> {
    let left_expr = lower(left)?;
    let term = |item: &TypedExpr| {
        let args = vec![(left_expr.clone(), left.ty), (lower(item)?, item.ty)];
        Ok(functions::call(equality, args))
    };
    Ok(functions::any_of(list.iter().map(term).collect::<Result<Vec<_>, PlanError>>()?))
}

/// A subquery node over a plan, with the outer columns it uses.
pub(crate) fn subquery_node(plan: Arc<LogicalPlan>) -> Subquery {
    let outer_ref_columns = plan.all_out_ref_exprs();
    Subquery { subquery: plan, outer_ref_columns, spans: Spans::new() }
}

fn lower_subquery(subquery: &SubqueryExpr) -> Result<Expr, PlanError> {
    match &subquery.kind {
        SubqueryKind::Scalar | SubqueryKind::Array => {
            Ok(Expr::ScalarSubquery(subquery_node(subquery.plan.clone())))
        }
        SubqueryKind::Exists | SubqueryKind::Quantified { .. } | SubqueryKind::Field(_) => {
            Err(PlanError::unsupported(
                "EXISTS, IN and subqueries with several columns are not supported here",
                "Move the condition to WHERE, or join with the subquery.",
            ))
        }
    }
}

/// Lowers a top-level WHERE term, where DataFusion turns subqueries into joins and NULL counts as
/// false.
pub(crate) fn lower_native_subquery(term: &TypedExpr) -> Result<Option<Expr>, PlanError> {
    let (inner, negated) = match &term.kind {
        Kind::Not(inner) => (&**inner, true),
        _ => (term, false),
    };
    let Kind::Subquery(subquery) = &inner.kind else { return Ok(None) };
    match &subquery.kind {
        SubqueryKind::Exists => Ok(Some(Expr::Exists(datafusion::logical_expr::expr::Exists {
            subquery: subquery_node(subquery.plan.clone()),
            negated,
        }))),
        SubqueryKind::Quantified { left, comparisons, right, all: false } => {
            let ([left], [equality], [right]) =
                (left.as_slice(), comparisons.as_slice(), right.as_slice())
            else {
                return Ok(None);
            };
            // NULLs make NOT IN of a correlated subquery more than an anti join.
            if left.has_subquery() || (negated && !subquery.outer.is_empty()) {
                return Ok(None);
            }
            let args = vec![(lower(left)?, left.ty), (lower(right)?, right.ty)];
            let Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) =
                functions::call(equality, args)
            else {
                return Ok(None);
            };
            let key = right.alias(super::not_in::key_name(&left, negated));
            let plan = project(subquery.plan.as_ref().clone(), vec![key])?;
            Ok(Some(Expr::InSubquery(InSubquery {
                expr: left,
                subquery: subquery_node(Arc::new(plan)),
                negated,
            })))
        }
        SubqueryKind::Quantified { .. }
        | SubqueryKind::Scalar
        | SubqueryKind::Array
        | SubqueryKind::Field(_) => Ok(None),
    }
}

/// Validates a client's value for LIMIT or OFFSET.
pub(crate) fn check_count(value: &Datum, clause: &str) -> Result<(), PlanError> {
    match value {
        Datum::Int8(count) if *count < 0 => Err(PlanError::new(
            PlanErrorKind::Value(match clause {
                "OFFSET" => ValueErrorKind::InvalidRowOffset,
                _ => ValueErrorKind::InvalidRowCount,
            }),
            format!("{clause} must not be negative"),
        )),
        _ => Ok(()),
    }
}
