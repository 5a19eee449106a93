//! Shapes for set-returning functions. The row executor runs them only inside a vector search.

use std::sync::Arc;

use cortex_functions::registry::{self, ResolvedCall, Volatility, is_routine};
use cortex_row_executor::{
    operators::Operator,
    sets::{SetCall, Sets},
};
use cortex_shard_api::TypeMod;

use super::{
    resolve::{column_of, with_item},
    shape::{Shape, ShapeRelation, ShapeSource},
};
use crate::{
    bind::{Binder, TypedExpr, typed::Kind},
    query::expr::function_name,
};

/// Returns the rows of calls that advance in lockstep.
fn rows_of(calls: &[TypedExpr], has_ordinality: bool) -> Option<Shape> {
    let (mut items, mut sets) = (Vec::new(), Sets { calls: Vec::new(), has_ordinality });
    for expr in calls {
        let Kind::Call { call, args } = &expr.kind else { return None };
        call.returns_set.then_some(())?;
        sets.calls.push(if is_routine(&call.signature) {
            let call = Arc::new(ResolvedCall { returns_set: false, ..ResolvedCall::clone(call) });
            items.push(TypedExpr::new(Kind::Call { call, args: args.clone() }, expr.ty));
            SetCall { signature: None, n_args: 1, n_columns: 1 }
        } else {
            // The rows are held in memory, and only a series is far larger than its arguments.
            let is_bounded = function_name(&call.signature) != "generate_series";
            (is_bounded && call.volatility == Volatility::Immutable).then_some(())?;
            items.extend(args.iter().cloned());
            let (signature, n_columns) =
                (call.signature.clone(), registry::set_columns(call).len());
            SetCall { signature: Some(signature), n_args: args.len(), n_columns }
        });
    }
    let then = Some((Operator::Sets(sets), None));
    Shape { items, then, is_function: true, ..Shape::default() }.checked()
}

/// Replaces the set-returning calls of an expression by the columns of a relation.
fn take_calls(expr: &mut TypedExpr, instance: usize, calls: &mut Vec<TypedExpr>) -> Option<()> {
    let (call, args) = match &expr.kind {
        Kind::Call { call, args } if call.returns_set => (call, args),
        _ => {
            let mut children = expr.children_mut().into_iter();
            return children.try_for_each(|it| take_calls(it, instance, calls));
        }
    };
    // A user's function could fail for a row that the query does not return.
    let mut is_unfit = |it: &TypedExpr| match &it.kind {
        Kind::Call { call, .. } => is_routine(&call.signature),
        _ => false,
    };
    let is_plain = registry::set_columns(call).len() == 1
        && !args.iter().any(|it| it.has_set() || it.has_subquery())
        && !expr.any(&mut is_unfit);
    calls.push(is_plain.then(|| expr.clone())?);
    expr.kind = column_of(instance, calls.len() - 1);
    Some(())
}

impl Binder<'_> {
    /// Returns the shape of functions in FROM, whose results have these types. `fields` replace the
    /// first column.
    pub(crate) fn shape_of_calls(
        &mut self,
        (calls, has_ordinality): (&[TypedExpr], bool),
        types: &[TypeMod],
        fields: Option<&[(String, TypedExpr)]>,
    ) -> Option<Shape> {
        let rows = self.records_shapes.then(|| rows_of(calls, has_ordinality))??;
        (rows.n_columns() == types.len()).then_some(())?;
        let instance = self.next_instance();
        let column = |(at, ty): (usize, &TypeMod)| TypedExpr::new(column_of(instance, at), *ty);
        let mut items = Vec::from_iter(types.iter().enumerate().map(column));
        if let Some(fields) = fields {
            let record = items[0].clone();
            items.splice(..1, fields.iter().map(|it| with_item(it.1.clone(), &record)));
        }
        Shape { items, ..rows.inside(instance)? }.checked()
    }

    /// Moves the set-returning functions of a select list into FROM.
    pub(super) fn sets_in_from(&mut self, shape: &Shape) -> Option<Shape> {
        let mut keys = shape.order_by.iter().map(|it| &it.expr);
        let is_plain = shape.items.iter().any(TypedExpr::has_set)
            && shape.groups.is_none()
            && !shape.items.iter().any(TypedExpr::has_window)
            && !keys.any(|it| it.has_set() || it.has_window());
        let (mut shape, mut calls) = (is_plain.then(|| shape.clone())?, Vec::new());
        let instance = self.next_instance();
        shape.items.iter_mut().try_for_each(|it| take_calls(it, instance, &mut calls))?;
        let source = ShapeSource::Query(Arc::new(rows_of(&calls, false)?));
        shape.from.push(ShapeRelation::new(instance, source));
        Some(shape)
    }
}
