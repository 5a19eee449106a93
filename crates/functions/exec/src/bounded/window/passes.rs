//! Computes window functions over one large partition, in passes over its spooled rows.
//!
//! Each function gives a stream of its results. A frame that ends with the partition is a running
//! frame of the reversed rows, so such a function reads the rows backward.

use std::sync::Arc;

use arrow::{
    array::{Array, ArrayRef, Float64Array, UInt32Array, UInt64Array},
    compute::{cast, concat, take_record_batch},
    record_batch::RecordBatch,
};
use datafusion::{
    common::{ScalarValue, internal_datafusion_err},
    error::Result,
    execution::TaskContext,
    physical_expr::expressions::Literal,
    physical_plan::{
        ExecutionPlan, InputOrderMode,
        windows::{
            BoundedWindowAggExec, PlainAggregateWindowExpr, StandardWindowExpr, WindowExpr,
            WindowUDFExpr,
        },
    },
};
use futures::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};

use super::{Window, peers::Peers};
use crate::bounded::{
    Spool, guard,
    plan::Plan,
    source::{Batches, Source},
};

type Column = BoxStream<'static, Result<ArrayRef>>;
type Expr = Arc<dyn WindowExpr>;

enum Method {
    Forward,
    Backward(Expr),
    /// An aggregate of all rows.
    Total,
    /// The value of one row, counted from 0.
    Row(usize),
    Ntile,
    PercentRank,
    CumeDist,
}

/// Returns the partition's rows with their results, or `None` if a function needs all rows at once.
pub(super) fn compute(window: &Window, rows: &Arc<Spool>) -> Option<Batches> {
    let methods = window.exprs.iter().map(|expr| method(expr, rows.n_rows()));
    let methods = methods.collect::<Option<Vec<Method>>>()?;
    let columns = window.exprs.iter().zip(methods).map(|(expr, method)| {
        let (input, context) = (window.input.clone(), window.context.clone());
        let pass = Pass { expr: expr.clone(), rows: rows.clone(), input, context };
        Cursor { column: stream::once(pass.run(method)).try_flatten().boxed(), rest: None }
    });
    let state = (rows.iter(), columns.collect::<Vec<_>>(), window.schema.clone());
    let batches = stream::try_unfold(state, |(mut rows, mut columns, schema)| async move {
        let Some(batch) = rows.next().transpose()? else { return Ok(None) };
        let (_, mut arrays, n_rows) = batch.into_parts();
        for column in &mut columns {
            let results = column.take(n_rows).await?;
            arrays.push(cast(&results, schema.field(arrays.len()).data_type())?);
        }
        Ok(Some((RecordBatch::try_new(schema.clone(), arrays)?, (rows, columns, schema))))
    });
    Some(batches.boxed())
}

fn method(expr: &Expr, n_rows: usize) -> Option<Method> {
    if expr.uses_bounded_memory() {
        return Some(Method::Forward);
    }
    let frame = expr.get_window_frame();
    let is_whole = frame.start_bound.is_unbounded() && frame.end_bound.is_unbounded();
    let function = expr.as_any().downcast_ref::<StandardWindowExpr>().and_then(|standard| {
        standard.get_standard_func_expr().as_any().downcast_ref::<WindowUDFExpr>()
    });
    match function.map(|function| function.fun().name()) {
        Some("ntile") => Some(Method::Ntile),
        Some("percent_rank") => Some(Method::PercentRank),
        Some("cume_dist") => Some(Method::CumeDist),
        Some("first_value") if is_whole => Some(Method::Row(0)),
        Some("last_value") if is_whole => Some(Method::Row(n_rows - 1)),
        Some("nth_value") if is_whole => {
            let nth = constant(function?.args().get(1)?.downcast_ref()?)?;
            Some(Method::Row(nth.checked_sub(1)?))
        }
        None if is_whole && !crate::window_filter::has_filter(&**expr) => Some(Method::Total),
        _ => expr.get_reverse_expr().filter(|it| it.uses_bounded_memory()).map(Method::Backward),
    }
}

fn constant(literal: &Literal) -> Option<usize> {
    match literal.value().cast_to(&arrow::datatypes::DataType::Int64).ok()? {
        ScalarValue::Int64(value) => usize::try_from(value?).ok(),
        _ => None,
    }
}

/// The computation of one function.
struct Pass {
    expr: Expr,
    rows: Arc<Spool>,
    input: Plan,
    context: Arc<TaskContext>,
}

impl Pass {
    async fn run(self, method: Method) -> Result<Column> {
        let n_rows = self.rows.n_rows() as f64;
        match method {
            Method::Forward => self.running(self.expr.clone(), self.rows.stream()),
            Method::Backward(expr) => {
                self.reversed(self.running(expr, backward(&self.rows))?).await
            }
            Method::Total => Ok(self.repeated(self.total()?)),
            Method::Row(position) => Ok(self.repeated(self.value_at(position)?)),
            Method::Ntile => self.ntile(),
            Method::PercentRank => {
                Ok(self.ranked(self.rows.stream(), move |before| before / (n_rows - 1.0).max(1.0)))
            }
            Method::CumeDist => {
                let shares =
                    self.ranked(backward(&self.rows), move |after| (n_rows - after) / n_rows);
                self.reversed(shares).await
            }
        }
    }

    fn running(&self, expr: Expr, rows: Batches) -> Result<Column> {
        let input = Source::like(&self.input, rows);
        let plan = BoundedWindowAggExec::try_new(vec![expr], input, InputOrderMode::Sorted, false)?;
        let batches = plan.execute(0, self.context.clone())?;
        Ok(batches.map_ok(|batch| batch.column(batch.num_columns() - 1).clone()).boxed())
    }

    /// Returns the values of a column in the opposite order.
    async fn reversed(&self, mut column: Column) -> Result<Column> {
        let mut values = Spool::within_budget("window", &self.context);
        while let Some(array) = column.try_next().await? {
            values.push(RecordBatch::try_from_iter([("value", array)])?)?;
        }
        Ok(backward(&Arc::new(values)).map_ok(|batch| batch.column(0).clone()).boxed())
    }

    /// Repeats a value, in pieces that stay small if the value is large.
    fn repeated(&self, value: ScalarValue) -> Column {
        let n_rows =
            ((1 << 20) / value.size()).clamp(1, self.context.session_config().batch_size());
        match value.to_array_of_size(n_rows) {
            Ok(array) => stream::repeat(array).map(Ok).boxed(),
            Err(error) => stream::iter([Err(error)]).boxed(),
        }
    }

    fn total(&self) -> Result<ScalarValue> {
        let aggregate = self.expr.as_any().downcast_ref::<PlainAggregateWindowExpr>();
        let aggregate = aggregate.ok_or_else(|| internal_datafusion_err!("not an aggregate"))?;
        let mut state = aggregate.get_aggregate_expr().create_accumulator()?;
        guard(|| {
            for batch in self.rows.iter() {
                state.update_batch(&self.expr.evaluate_args(&batch?)?)?;
            }
            state.evaluate()
        })
    }

    fn value_at(&self, mut position: usize) -> Result<ScalarValue> {
        for batch in self.rows.iter() {
            let batch = batch?;
            if position < batch.num_rows() {
                let args = self.expr.evaluate_args(&batch.slice(position, 1))?;
                return ScalarValue::try_from_array(&args[0], 0);
            }
            position -= batch.num_rows();
        }
        ScalarValue::try_from(self.expr.field()?.data_type())
    }

    fn ntile(&self) -> Result<Column> {
        // One row gives the errors and the NULL of an invalid count.
        let first = self.expr.evaluate(&self.rows.get(0)?.slice(0, 1))?;
        let function =
            self.expr.as_any().downcast_ref::<StandardWindowExpr>().and_then(|it| {
                it.get_standard_func_expr().as_any().downcast_ref::<WindowUDFExpr>()
            });
        let Some(n_tiles) = function.and_then(|it| constant(it.args().first()?.downcast_ref()?))
        else {
            return Ok(self.repeated(ScalarValue::try_from_array(&first, 0)?));
        };
        let (n_rows, step) = (self.rows.n_rows(), self.context.session_config().batch_size());
        // The first `n_larger` tiles have one row more than the others.
        let (size, n_larger) = (n_rows / n_tiles, n_rows % n_tiles);
        let tile = move |row: usize| match row < n_larger * (size + 1) {
            true => (row / (size + 1)) as u64 + 1,
            false => ((row - n_larger) / size) as u64 + 1,
        };
        let arrays = (0..n_rows).step_by(step).map(move |start| {
            let tiles = (start..n_rows.min(start + step)).map(tile);
            Ok(Arc::new(UInt64Array::from_iter_values(tiles)) as ArrayRef)
        });
        Ok(stream::iter(arrays).boxed())
    }

    /// Returns for each row a function of the number of rows before its first peer.
    fn ranked(&self, rows: Batches, share: impl Fn(f64) -> f64 + Send + 'static) -> Column {
        let mut peers = Peers::new(self.expr.order_by().iter().map(|it| it.expr.clone()).collect());
        let (mut n_read, mut before) = (0, 0);
        let arrays = rows.map(move |batch| {
            let batch = batch?;
            let mut starts = peers.starts(&batch)?.into_iter().peekable();
            let shares = (0..batch.num_rows()).map(|row| {
                before = starts.next_if_eq(&row).map_or(before, |row| n_read + row);
                share(before as f64)
            });
            let shares = Float64Array::from_iter_values(shares);
            n_read += batch.num_rows();
            Ok(Arc::new(shares) as ArrayRef)
        });
        arrays.boxed()
    }
}

fn backward(rows: &Arc<Spool>) -> Batches {
    let reversed = rows.iter().rev().map(|batch| {
        let batch = batch?;
        if batch.num_columns() == 0 {
            return Ok(batch);
        }
        let positions = UInt32Array::from_iter_values((0..batch.num_rows() as u32).rev());
        Ok(take_record_batch(&batch, &positions)?)
    });
    stream::iter(reversed).boxed()
}

/// Reads a column in pieces of given lengths.
struct Cursor {
    column: Column,
    rest: Option<ArrayRef>,
}

impl Cursor {
    async fn take(&mut self, mut n_rows: usize) -> Result<ArrayRef> {
        let (mut pieces, mut bytes) = (Vec::new(), 0);
        while n_rows > 0 {
            let array = match self.rest.take() {
                Some(rest) => rest,
                None => self.column.try_next().await?.ok_or_else(|| {
                    internal_datafusion_err!("a window function has too few results")
                })?,
            };
            let n_taken = n_rows.min(array.len());
            let piece = array.slice(0, n_taken);
            bytes += piece.to_data().get_slice_memory_size()?;
            pieces.push(piece);
            self.rest =
                (n_taken < array.len()).then(|| array.slice(n_taken, array.len() - n_taken));
            n_rows -= n_taken;
        }
        guard(|| {
            cortex_limits::reserve(bytes);
            Ok(concat(&pieces.iter().map(|it| &**it).collect::<Vec<&dyn Array>>())?)
        })
    }
}
