//! Cuts the input of an operator that copies one large value into every row of a batch.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicUsize, Ordering},
};

use arrow::{
    array::{Array, ArrayRef, AsArray},
    datatypes::Schema,
    record_batch::RecordBatch,
};
use datafusion::{
    common::tree_node::TreeNodeRecursion,
    error::Result,
    logical_expr::ColumnarValue,
    physical_expr::{
        PhysicalExpr,
        expressions::Literal,
        scalar_subquery::ScalarSubqueryExpr,
        window::{PlainAggregateWindowExpr, SlidingAggregateWindowExpr, WindowExpr},
    },
    physical_plan::{ExecutionPlan, windows::BoundedWindowAggExec},
};
use futures::{Stream, StreamExt, TryStreamExt, stream};

use super::{
    batch_bytes,
    plan::{Plan, with_children},
    source::{Batches, Source},
};
use crate::walk::Walk;

/// The copies in one batch take about this much.
const COPIES_BYTES_MAX: usize = 4 << 20;

/// Copies of a smaller constant are harmless at any batch size.
const LARGE_CONSTANT_BYTES: usize = 2 << 10;

/// Rows of a batch in which each row gets the result of a function such as `array_agg`.
const COLLECTED_RESULT_ROWS: usize = 128;

/// Returns the rows of a batch that has a copy of a value of this size in each row.
pub(crate) fn rows_for(value_bytes: usize) -> usize {
    (COPIES_BYTES_MAX / value_bytes.max(1)).max(1)
}

pub(crate) fn row_bytes(batch: &RecordBatch) -> usize {
    batch_bytes(batch) / batch.num_rows().max(1)
}

/// Returns a join that reads its right side in slices that suit the widest rows of its left side.
pub(super) fn for_left_rows(join: &Plan) -> Result<Plan> {
    let n_rows = Arc::new(AtomicUsize::new(usize::MAX));
    let (left, limit) = (join.children()[0].clone(), n_rows.clone());
    let measured = Source::opened_by(left.properties().clone(), move |partition, context| {
        let limit = limit.clone();
        let measure = move |batch: &RecordBatch| {
            limit.fetch_min(rows_for(row_bytes(batch)), Ordering::Relaxed);
        };
        Ok(left.execute(partition, context)?.inspect_ok(measure).boxed())
    });
    let step = move |_: &RecordBatch| n_rows.load(Ordering::Relaxed);
    with_children(join, vec![measured, sliced(join.children()[1].clone(), step)])
}

/// Cuts the input of a running window into slices, because a function may return the widest
/// value so far, or a collection of many values, for every row.
pub(super) fn for_window_results(window: &BoundedWindowAggExec, batches: Batches) -> Batches {
    let is_wide = |expr: &&Arc<dyn WindowExpr>| {
        expr.field().is_ok_and(|field| !field.data_type().is_primitive())
    };
    let exprs: Vec<_> = window.window_expr().iter().filter(is_wide).collect();
    if exprs.is_empty() {
        return batches;
    }
    let collects = exprs.iter().any(|expr| is_collecting(expr.as_ref()));
    let mut step = if collects { COLLECTED_RESULT_ROWS } else { usize::MAX };
    let cut = move |batch: RecordBatch| {
        step = batch.columns().iter().map(widest_value).map(rows_for).fold(step, usize::min);
        slices(batch, step)
    };
    batches.map_ok(cut).try_flatten().boxed()
}

/// Returns true for an aggregate such as `array_agg`, whose result holds all values of the frame.
pub(super) fn is_collecting(expr: &dyn WindowExpr) -> bool {
    let plain = expr.as_any().downcast_ref().map(PlainAggregateWindowExpr::get_aggregate_expr);
    let sliding = expr.as_any().downcast_ref().map(SlidingAggregateWindowExpr::get_aggregate_expr);
    plain.or(sliding).is_some_and(|aggregate| aggregate.fun().name().ends_with("_agg"))
}

/// Returns the bytes of the largest string, or the average bytes of the values of another type.
fn widest_value(column: &ArrayRef) -> usize {
    let strings = column.as_string_opt::<i32>().map(|it| it.offsets());
    match strings.or_else(|| column.as_binary_opt::<i32>().map(|it| it.offsets())) {
        Some(offsets) => offsets.lengths().max().unwrap_or(0),
        None => column.to_data().get_slice_memory_size().unwrap_or(0) / column.len().max(1),
    }
}

fn slices(batch: RecordBatch, step: usize) -> impl Stream<Item = Result<RecordBatch>> {
    let all = batch.num_rows();
    stream::iter((0..all).step_by(step).map(move |at| {
        super::check()?;
        Ok(batch.slice(at, step.min(all - at)))
    }))
}

/// Returns an operator with a sliced input, or `None` if it cannot have a large constant.
pub(super) fn for_constants(node: &Plan) -> Result<Option<Plan>> {
    let constants = copied_constants(&**node)?;
    if constants.is_empty() {
        return Ok(None);
    }
    // The results of subqueries are known only when the first batch arrives.
    let n_rows = OnceLock::new();
    let step = move |batch: &RecordBatch| {
        *n_rows.get_or_init(|| {
            let bytes = constants.iter().map(|constant| match constant.evaluate(batch) {
                Ok(ColumnarValue::Scalar(value)) => value.size(),
                // The operator reports the error.
                Ok(ColumnarValue::Array(_)) | Err(_) => 0,
            });
            let bytes: usize = bytes.sum();
            if bytes < LARGE_CONSTANT_BYTES { usize::MAX } else { rows_for(bytes) }
        })
    };
    with_children(node, vec![sliced(node.children()[0].clone(), step)]).map(Some)
}

/// Returns the large literals and the scalar subqueries that an operator may copy for each row.
fn copied_constants(node: &dyn ExecutionPlan) -> Result<Vec<Arc<dyn PhysicalExpr>>> {
    let mut constants = Vec::new();
    node.apply_expressions(&mut |root| {
        root.apply(|expr| {
            let may_be_large = match expr.downcast_ref::<Literal>() {
                Some(literal) => literal.value().size() >= LARGE_CONSTANT_BYTES,
                None => expr.is::<ScalarSubqueryExpr>(),
            };
            if may_be_large {
                let ty = expr.data_type(&Schema::empty())?;
                // Functions read an array argument once for each batch, without copies.
                if !ty.is_primitive() && (Arc::ptr_eq(expr, root) || !ty.is_nested()) {
                    constants.push(expr.clone());
                }
            }
            Ok(TreeNodeRecursion::Continue)
        })
    })?;
    Ok(constants)
}

/// Cuts each batch into slices of `step(batch)` rows.
fn sliced(input: Plan, step: impl Fn(&RecordBatch) -> usize + Send + Sync + 'static) -> Plan {
    let step = Arc::new(step);
    Source::opened_by(input.properties().clone(), move |partition, context| {
        let step = step.clone();
        let cut = move |batch| {
            let n_rows = step(&batch);
            slices(batch, n_rows)
        };
        Ok(input.execute(partition, context)?.map_ok(cut).try_flatten().boxed())
    })
}
