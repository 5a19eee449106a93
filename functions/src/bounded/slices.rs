//! Cuts the input of an operator that copies one large value into every row of a batch.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use arrow::{
    array::{Array, ArrayRef, AsArray},
    record_batch::RecordBatch,
};
use datafusion::{
    common::tree_node::{TreeNode, TreeNodeRecursion},
    error::Result,
    physical_expr::{
        expressions::Literal,
        window::{PlainAggregateWindowExpr, SlidingAggregateWindowExpr, WindowExpr},
    },
    physical_plan::{ExecutionPlan, windows::BoundedWindowAggExec},
};
use futures::{Stream, StreamExt, TryStreamExt, stream};

use super::{
    Plan, batch_bytes,
    source::{Batches, Source},
    with_children,
};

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
    with_children(join, vec![measured, sliced(join.children()[1].clone(), n_rows)])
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

/// Returns an operator with a sliced input, or `None` if it has no large constant.
pub(super) fn for_constants(node: &Plan) -> Result<Option<Plan>> {
    let bytes = constant_bytes(&**node)?;
    if bytes < LARGE_CONSTANT_BYTES {
        return Ok(None);
    }
    let input = sliced(node.children()[0].clone(), Arc::new(rows_for(bytes).into()));
    with_children(node, vec![input]).map(Some)
}

fn constant_bytes(node: &dyn ExecutionPlan) -> Result<usize> {
    let mut bytes = 0;
    node.apply_expressions(&mut |root| {
        root.apply(|expr| {
            // Functions read an array that is their argument once for each batch, without copies.
            if let Some(value) = expr.downcast_ref::<Literal>().map(Literal::value)
                && (Arc::ptr_eq(expr, root) || !value.data_type().is_nested())
            {
                bytes = bytes.max(value.size());
            }
            Ok(TreeNodeRecursion::Continue)
        })
    })?;
    Ok(bytes)
}

fn sliced(input: Plan, n_rows: Arc<AtomicUsize>) -> Plan {
    Source::opened_by(input.properties().clone(), move |partition, context| {
        let n_rows = n_rows.clone();
        let cut = move |batch| slices(batch, n_rows.load(Ordering::Relaxed));
        Ok(input.execute(partition, context)?.map_ok(cut).try_flatten().boxed())
    })
}
