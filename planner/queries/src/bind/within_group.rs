//! `WITHIN GROUP`: where the clause is allowed, and the hypothetical-set aggregates.
//!
//! `rank(x) WITHIN GROUP (ORDER BY y)` is the rank of an added row `x`. It is computed from counts
//! of the rows that sort before `x`, so shards compute partial results and no row is kept.

use std::sync::Arc;

use cortex_functions::registry;
use cortex_shard_api::{Datum, SqlType, TypeMod};
use sqlparser::ast::Function;

use super::{
    Binder,
    typed::{AggregateCall, Kind, SortKey, TypedExpr},
};
use crate::{PlanError, PlanErrorKind};

pub(super) fn is_hypothetical(name: &str) -> bool {
    matches!(name, "rank" | "dense_rank" | "percent_rank" | "cume_dist")
}

impl Binder<'_> {
    /// Checks that a call has WITHIN GROUP if and only if its function needs the clause.
    pub(super) fn check_within_group(
        &self,
        name: &str,
        function: &Function,
        distinct: bool,
        has_order_by: bool,
    ) -> Result<(), PlanError> {
        use PlanErrorKind::{Syntax, Unsupported, WrongObjectType};
        let is_given = !function.within_group.is_empty();
        let is_needed = registry::is_ordered_set_aggregate(name);
        let (kind, message) = if self.is_in_view() || !(is_given || is_needed) {
            return Ok(());
        } else if !is_given {
            (WrongObjectType, format!("WITHIN GROUP is required for ordered-set aggregate {name}"))
        } else if has_order_by {
            (Syntax, "cannot use multiple ORDER BY clauses with WITHIN GROUP".to_owned())
        } else if distinct {
            (Syntax, "cannot use DISTINCT with WITHIN GROUP".to_owned())
        } else if !is_needed && !is_hypothetical(name) {
            let why = format!("{name} is not an ordered-set aggregate");
            (WrongObjectType, format!("{why}, so it cannot have WITHIN GROUP"))
        } else if function.over.is_some() {
            (Unsupported, format!("OVER is not supported for ordered-set aggregate {name}"))
        } else {
            return Ok(());
        };
        Err(PlanError::new(kind, message))
    }

    /// Binds a hypothetical-set aggregate; `row` holds its direct arguments.
    pub(super) fn hypothetical(
        &mut self,
        name: &str,
        row: Vec<TypedExpr>,
        keys: Vec<SortKey>,
        filter: Option<TypedExpr>,
    ) -> Result<TypedExpr, PlanError> {
        if row.len() != keys.len() {
            return Err(count_mismatch(name, &row, &keys));
        }
        let is_null = |value: &TypedExpr| TypedExpr::boolean(Kind::IsNull(Box::new(value.clone())));
        // Whether an input row sorts before the added row, and whether all keys so far are equal.
        let (mut before, mut equal) = (Vec::new(), Vec::new());
        for (added, key) in row.iter().zip(&keys) {
            let (pair, _) = self.unify(vec![key.expr.clone(), added.clone()], "WITHIN GROUP")?;
            let (value, added) = (&pair[0], &pair[1]);
            let operator = if key.ascending { "<" } else { ">" };
            let (null, other) = if key.nulls_first { (value, added) } else { (added, value) };
            let precedes = TypedExpr::or(vec![
                self.compare(operator, value.clone(), added.clone(), None)?,
                TypedExpr::and(vec![is_null(null), is_null(other).negate()]),
            ]);
            before.push(TypedExpr::and(equal.iter().cloned().chain([precedes]).collect()));
            equal.push(TypedExpr::or(vec![
                self.compare("=", value.clone(), added.clone(), None)?,
                TypedExpr::and(vec![is_null(value), is_null(added)]),
            ]));
        }
        if name == "cume_dist" {
            before.push(TypedExpr::and(equal));
        }
        let counted = filter.iter().cloned().chain([TypedExpr::or(before)]).collect();
        let fields = keys.into_iter().map(|key| key.expr).collect();
        let distinct =
            (name == "dense_rank").then(|| TypedExpr::new(Kind::Row(fields), SqlType::Record));
        let n_before = count(distinct, Some(TypedExpr::and(counted)), row)?;
        let n_rows = count(None, filter, Vec::new())?;
        let number = |value| TypedExpr::literal(Datum::Int8(value), SqlType::Int8);
        let (dividend, divisor) = match name {
            "percent_rank" => {
                let is_empty = self.compare("=", n_rows.clone(), number(0), None)?;
                let (branches, otherwise) = (vec![(is_empty, number(1))], Some(Box::new(n_rows)));
                (n_before, TypedExpr::new(Kind::Case { branches, otherwise }, SqlType::Int8))
            }
            "cume_dist" => (
                self.binary("+", n_before, number(1), None)?,
                self.binary("+", n_rows, number(1), None)?,
            ),
            _ => return self.binary("+", n_before, number(1), None),
        };
        let dividend = self.cast(dividend, TypeMod::plain(SqlType::Float8))?;
        self.binary("/", dividend, divisor, None)
    }
}

/// Fails if the aggregated arguments put the call into an outer query, where the columns of its
/// direct arguments do not exist.
pub(super) fn check_direct_level(
    direct: &[TypedExpr],
    keys: &[SortKey],
    filter: Option<&TypedExpr>,
) -> Result<(), PlanError> {
    let aggregated = || keys.iter().map(|key| &key.expr).chain(filter);
    let mut is_outer = |expr: &TypedExpr| matches!(expr.kind, Kind::Column { level: 1.., .. });
    let is_of_outer_query = aggregated().any(|expr| expr.any(&mut is_outer))
        && !aggregated().any(|expr| expr.has_column() || expr.has_subquery());
    match direct.iter().find(|arg| is_of_outer_query && arg.has_column()) {
        None => Ok(()),
        Some(arg) => Err(PlanError::new(
            PlanErrorKind::Grouping,
            "outer-level aggregate cannot contain a lower-level variable in its direct arguments",
        )
        .at(arg.position)),
    }
}

/// Returns `count(*)`, or `count(DISTINCT value)`.
fn count(
    value: Option<TypedExpr>,
    filter: Option<TypedExpr>,
    direct: Vec<TypedExpr>,
) -> Result<TypedExpr, PlanError> {
    let args: Vec<TypedExpr> = value.into_iter().collect();
    let types: Vec<SqlType> = args.iter().map(|arg| arg.ty.ty).collect();
    let call = Arc::new(registry::resolve_aggregate("count", &types)?);
    let distinct = !args.is_empty();
    let call = AggregateCall { call, args, direct, distinct, filter, order_by: Vec::new() };
    Ok(TypedExpr::new(Kind::Aggregate(Box::new(call)), SqlType::Int8))
}

fn count_mismatch(name: &str, row: &[TypedExpr], keys: &[SortKey]) -> PlanError {
    let args = row.iter().chain(keys.iter().map(|key| &key.expr));
    let types: Vec<String> = args.map(|arg| arg.ty.ty.sql_name().to_string()).collect();
    let message = format!("function {name}({}) does not exist", types.join(", "));
    PlanError::new(PlanErrorKind::UndefinedFunction, message).with_hint(format!(
        "To use the hypothetical-set aggregate {name}, the number of hypothetical direct \
         arguments (here {}) must match the number of ordering columns (here {}).",
        row.len(),
        keys.len()
    ))
}
