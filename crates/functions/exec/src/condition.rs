//! Short-circuit evaluation of conditions: a term cannot fail on a row that another term decides.
//!
//! Columns are computed as a whole, so `n <> 0 AND 10 / n > 1` divides by every `n`, and `s ~
//! '^[0-9]+$' AND s::int > 5` casts every `s`. Such a condition is first evaluated normally, at no
//! extra cost. If that fails, it is evaluated term by term on the undecided rows only. Terms that
//! fail are retried after the others. This finds a working order of the terms if one exists,
//! however the optimizer reordered them. Any remaining error comes from a row that no term
//! excludes.
//!
//! `n > 3 OR nextval('s') > 2` consumes a sequence value for each undecided row. It is evaluated
//! term by term from the start, because a second evaluation would consume more values.

use std::{
    cell::Cell,
    fmt,
    hash::{Hash, Hasher},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use arrow::{
    array::{Array, ArrayRef, AsArray, BooleanArray, RecordBatch, RecordBatchOptions, UInt32Array},
    compute::{concat, filter, filter_record_batch, not},
    datatypes::{DataType, FieldRef, Schema},
};
use cortex_shard_api::ValueError;
use datafusion::{
    common::{
        exec_err,
        tree_node::{Transformed, TreeNodeRecursion},
    },
    error::{DataFusionError, Result},
    logical_expr::{ColumnarValue, Operator, ScalarUDF, Volatility},
    physical_expr::{
        PhysicalExpr, ScalarFunctionExpr,
        expressions::{BinaryExpr, CaseExpr, Column, Literal, NotExpr},
    },
    physical_expr_common::physical_expr::is_volatile,
};

use crate::{
    failure::find,
    lower::{Mark, is_volatile_function, parts::is_mark, physical_can_fail, runs_in_shard},
    walk::Walk,
};

/// Maximum nesting (through CASE) of conditions that are evaluated term by term. Each level may
/// double the work.
const NESTED_MAX: usize = 4;

/// Maximum retries of one condition's terms over one batch, for any input.
const RETRIES_MAX: usize = 1_000;

/// A failing copy of a condition passes this many rows at once, instead of searching for the
/// failing row.
const KEPT_ROWS: usize = 64;

const STACK_RED_ZONE: usize = 256 * 1024;
const STACK_SEGMENT: usize = 4 * 1024 * 1024;

/// How the result of a condition is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Use {
    /// As a value, so NULL and false differ.
    Value,
    /// As a filter that passes only true rows, so NULL acts like false.
    Filter,
    /// As a filter that also passes rows on which it fails, because a higher operator evaluates the
    /// condition again.
    Copy,
}

/// A condition with short-circuit evaluation, as described in the module header.
#[derive(Debug)]
pub struct Condition {
    whole: Arc<dyn PhysicalExpr>,
    usage: Use,
    /// The condition's columns. Other rules see only these, so the expression stays intact.
    columns: Vec<Arc<dyn PhysicalExpr>>,
    /// True if the condition failed on earlier rows or is volatile, so it is evaluated term by
    /// term.
    is_term_by_term: AtomicBool,
}

impl Condition {
    pub fn new(whole: Arc<dyn PhysicalExpr>, usage: Use) -> Result<Condition> {
        let mut columns: Vec<Arc<dyn PhysicalExpr>> = Vec::new();
        whole.apply(|expr| {
            if expr.is::<Column>() && !columns.contains(expr) {
                columns.push(Arc::clone(expr));
            }
            Ok(TreeNodeRecursion::Continue)
        })?;
        let is_term_by_term = AtomicBool::new(is_volatile(&whole));
        Ok(Condition { whole, usage, columns, is_term_by_term })
    }

    pub fn whole(&self) -> &Arc<dyn PhysicalExpr> {
        &self.whole
    }

    pub fn usage(&self) -> Use {
        self.usage
    }
}

/// Wraps the conditions in an expression that need short-circuit evaluation. `usage` specifies
/// whether only true results matter.
pub fn guarded(expr: &Arc<dyn PhysicalExpr>, usage: Use) -> Result<Arc<dyn PhysicalExpr>> {
    match matters(expr) {
        true => wrapped(&copies(expr)?, usage, 0),
        false => Ok(Arc::clone(expr)),
    }
}

/// Returns the error of a constant call that every row would evaluate. The optimizer does not fold
/// calls that fail. As in PostgreSQL, the error occurs even without rows.
pub fn check_constants(expr: &Arc<dyn PhysicalExpr>) -> Result<()> {
    expr.apply(|expr| {
        // A conditional branch may never be evaluated.
        if expr.is::<CaseExpr>() || operator(expr) == Some(Operator::Or) {
            return Ok(TreeNodeRecursion::Jump);
        }
        let Some(call) = expr.downcast_ref::<ScalarFunctionExpr>() else {
            return Ok(TreeNodeRecursion::Continue);
        };
        if is_mark(call.fun(), Mark::OrFails) || call.fun().short_circuits() {
            return Ok(TreeNodeRecursion::Jump);
        }
        let is_constant = !call.args().is_empty()
            && call.fun().signature().volatility == Volatility::Immutable
            && call.args().iter().all(|arg| arg.is::<Literal>());
        if is_constant {
            let row = RecordBatchOptions::new().with_row_count(Some(1));
            let schema = Arc::new(Schema::empty());
            let row = RecordBatch::try_new_with_options(schema, Vec::new(), &row)?;
            match expr.evaluate(&row) {
                Err(error) if is_of_values(&error) => return Err(error),
                _ => {}
            }
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(())
}

/// Copies of conditions, which are marked as such in logical plans.
fn copies(expr: &Arc<dyn PhysicalExpr>) -> Result<Arc<dyn PhysicalExpr>> {
    let changed = Arc::clone(expr).transform_up(|expr| {
        let inner = match expr.downcast_ref::<ScalarFunctionExpr>() {
            Some(call) if is_mark(call.fun(), Mark::OrFails) => call.args().first().cloned(),
            _ => None,
        };
        Ok(match inner {
            Some(inner) => {
                let inner = wrapped_inside(&inner, 0)?;
                Transformed::yes(Arc::new(Condition::new(inner, Use::Copy)?) as _)
            }
            None => Transformed::no(expr),
        })
    })?;
    Ok(if changed.transformed { changed.data } else { Arc::clone(expr) })
}

fn wrapped(
    expr: &Arc<dyn PhysicalExpr>,
    usage: Use,
    nested: usize,
) -> Result<Arc<dyn PhysicalExpr>> {
    if !connects(expr) {
        return wrapped_inside(expr, nested);
    }
    if nested >= NESTED_MAX || !matters(expr) {
        return Ok(Arc::clone(expr));
    }
    Ok(Arc::new(Condition::new(cheap_first(&wrapped_inside(expr, nested + 1)?), usage)?))
}

/// Moves the AND terms that call session functions (`pg_table_is_visible(oid)`) to the end. They
/// are the slowest, and then see only the remaining rows. If any term is volatile, the order is
/// unchanged.
fn cheap_first(expr: &Arc<dyn PhysicalExpr>) -> Arc<dyn PhysicalExpr> {
    let calls = |expr: &Arc<dyn PhysicalExpr>, is_such: fn(&ScalarUDF) -> bool| {
        let is_found = |expr: &Arc<dyn PhysicalExpr>| {
            Ok(expr.downcast_ref::<ScalarFunctionExpr>().is_some_and(|call| is_such(call.fun())))
        };
        expr.exists(is_found).unwrap_or(true)
    };
    if operator(expr) != Some(Operator::And) || calls(expr, is_volatile_function) {
        return Arc::clone(expr);
    }
    let terms = terms(expr, Operator::And).into_iter().cloned();
    let (last, first): (Vec<_>, Vec<_>) =
        terms.partition(|term| calls(term, |function| !runs_in_shard(function)));
    if last.is_empty() || first.is_empty() {
        return Arc::clone(expr);
    }
    all_of(&[first, last].concat())
}

/// Returns the AND of one or more terms, in their order and with logarithmic depth.
fn all_of(terms: &[Arc<dyn PhysicalExpr>]) -> Arc<dyn PhysicalExpr> {
    if let [only] = terms {
        return Arc::clone(only);
    }
    let (left, right) = terms.split_at(terms.len().div_ceil(2));
    Arc::new(BinaryExpr::new(all_of(left), Operator::And, all_of(right)))
}

/// The same expression with conditions inside of its terms wrapped.
fn wrapped_inside(expr: &Arc<dyn PhysicalExpr>, nested: usize) -> Result<Arc<dyn PhysicalExpr>> {
    stacker::maybe_grow(STACK_RED_ZONE, STACK_SEGMENT, || {
        let connects = connects(expr);
        let child = |child: Arc<dyn PhysicalExpr>| {
            let wrapped = match connects {
                true => wrapped_inside(&child, nested)?,
                false => wrapped(&child, Use::Value, nested)?,
            };
            let is_same = Arc::ptr_eq(&wrapped, &child);
            Ok(if is_same { Transformed::no(child) } else { Transformed::yes(wrapped) })
        };
        let changed = Arc::clone(expr).map_children(child)?;
        Ok(if changed.transformed { changed.data } else { Arc::clone(expr) })
    })
}

/// Returns true if it matters on which rows the expression is evaluated.
fn matters(expr: &Arc<dyn PhysicalExpr>) -> bool {
    physical_can_fail(expr) || is_volatile(expr)
}

/// Returns true if the expression combines conditions that can each decide the result.
fn connects(expr: &Arc<dyn PhysicalExpr>) -> bool {
    expr.is::<NotExpr>() || operator(expr).is_some()
}

/// AND or OR.
fn operator(expr: &Arc<dyn PhysicalExpr>) -> Option<Operator> {
    let op = *expr.downcast_ref::<BinaryExpr>()?.op();
    matches!(op, Operator::And | Operator::Or).then_some(op)
}

/// Returns true for a value error, which other rows need not have.
fn is_of_values(error: &DataFusionError) -> bool {
    find::<ValueError>(error).is_some()
}

impl Condition {
    fn term_by_term(&self, rows: &RecordBatch) -> Result<BooleanArray> {
        let closer = Closer { retries: Cell::new(RETRIES_MAX) };
        closer.value(&self.whole, rows, self.usage != Use::Value)
    }

    /// True for rows on which it fails, and for some around them.
    fn kept(&self, rows: &RecordBatch) -> Result<ArrayRef> {
        let n_rows = rows.num_rows();
        match self.term_by_term(rows) {
            Ok(values) => Ok(Arc::new(values)),
            Err(error) if !is_of_values(&error) => Err(error),
            Err(_) if n_rows <= KEPT_ROWS => Ok(Arc::new(BooleanArray::from(vec![true; n_rows]))),
            Err(_) => {
                let half = n_rows / 2;
                let first = self.kept(&rows.slice(0, half))?;
                let second = self.kept(&rows.slice(half, n_rows - half))?;
                Ok(concat(&[&first, &second])?)
            }
        }
    }
}

/// Evaluates a condition term by term.
struct Closer {
    retries: Cell<usize>,
}

impl Closer {
    fn value(
        &self,
        expr: &Arc<dyn PhysicalExpr>,
        rows: &RecordBatch,
        only_truth: bool,
    ) -> Result<BooleanArray> {
        if let Some(op) = operator(expr) {
            let terms = terms(expr, op);
            return stacker::maybe_grow(STACK_RED_ZONE, STACK_SEGMENT, || {
                self.connected(terms, op == Operator::Or, rows, only_truth)
            });
        }
        if let Some(inner) = expr.downcast_ref::<NotExpr>() {
            return Ok(not(&self.value(inner.arg(), rows, false)?)?);
        }
        let values = expr.evaluate(rows)?.into_array(rows.num_rows())?;
        match values.as_boolean_opt() {
            Some(values) => Ok(values.clone()),
            None => exec_err!("condition has non-boolean type {}", values.data_type()),
        }
    }

    /// Evaluates AND or OR. `decides` is true for OR, where a true term decides the result.
    fn connected(
        &self,
        mut terms: Vec<&Arc<dyn PhysicalExpr>>,
        decides: bool,
        all: &RecordBatch,
        only_truth: bool,
    ) -> Result<BooleanArray> {
        let mut answers = vec![Some(!decides); all.num_rows()];
        let mut rows = all.clone();
        // The original positions of the undecided rows.
        let mut open =
            UInt32Array::from_iter_values(0..u32::try_from(all.num_rows()).unwrap_or(u32::MAX));
        loop {
            let (n_before, mut failed, mut error) = (open.len(), Vec::new(), None);
            for term in terms {
                if open.is_empty() {
                    break;
                }
                let values = match self.value(term, &rows, only_truth) {
                    Ok(values) => values,
                    Err(wrong) if is_of_values(&wrong) => {
                        failed.push(term);
                        error.get_or_insert(wrong);
                        continue;
                    }
                    Err(wrong) => return Err(wrong),
                };
                let stays = open.values().iter().zip(&values).map(|(row, value)| {
                    let answer = &mut answers[*row as usize];
                    match value {
                        Some(value) if value == decides => *answer = Some(decides),
                        Some(_) => return true,
                        None if only_truth && !decides => *answer = None,
                        None => {
                            *answer = None;
                            return true;
                        }
                    }
                    false
                });
                let stays = BooleanArray::from(stays.collect::<Vec<bool>>());
                if stays.has_false() {
                    rows = filter_record_batch(&rows, &stays)?;
                    open = filter(&open, &stays)?.as_primitive().clone();
                }
            }
            let retries = self.retries.get();
            match error {
                Some(error) if !open.is_empty() => {
                    if open.len() == n_before || retries == 0 {
                        return Err(error);
                    }
                    self.retries.set(retries - 1);
                    terms = failed;
                }
                _ => return Ok(BooleanArray::from(answers)),
            }
        }
    }
}

/// The terms of a chain, without recursion: chains are long.
fn terms(expr: &Arc<dyn PhysicalExpr>, op: Operator) -> Vec<&Arc<dyn PhysicalExpr>> {
    let (mut terms, mut rest) = (Vec::new(), vec![expr]);
    while let Some(expr) = rest.pop() {
        match expr.downcast_ref::<BinaryExpr>() {
            Some(both) if *both.op() == op => rest.extend([both.right(), both.left()]),
            _ => terms.push(expr),
        }
    }
    terms
}

impl PhysicalExpr for Condition {
    fn evaluate(&self, rows: &RecordBatch) -> Result<ColumnarValue> {
        if !self.is_term_by_term.load(Ordering::Relaxed) {
            match self.whole.evaluate(rows) {
                Err(error) if is_of_values(&error) => {
                    self.is_term_by_term.store(true, Ordering::Relaxed);
                }
                other => return other,
            }
        }
        Ok(ColumnarValue::Array(match self.usage {
            Use::Copy => self.kept(rows)?,
            Use::Value | Use::Filter => Arc::new(self.term_by_term(rows)?),
        }))
    }

    fn data_type(&self, schema: &Schema) -> Result<DataType> {
        self.whole.data_type(schema)
    }

    fn nullable(&self, schema: &Schema) -> Result<bool> {
        self.whole.nullable(schema)
    }

    fn return_field(&self, schema: &Schema) -> Result<FieldRef> {
        self.whole.return_field(schema)
    }

    fn children(&self) -> Vec<&Arc<dyn PhysicalExpr>> {
        self.columns.iter().collect()
    }

    fn is_volatile_node(&self) -> bool {
        is_volatile(&self.whole)
    }

    fn with_new_children(
        self: Arc<Self>,
        children: Vec<Arc<dyn PhysicalExpr>>,
    ) -> Result<Arc<dyn PhysicalExpr>> {
        let whole = Arc::clone(&self.whole).transform_down(|expr| {
            let place = self.columns.iter().position(|column| column.as_ref() == expr.as_ref());
            Ok(match place.and_then(|place| children.get(place)) {
                Some(child) => Transformed::new(Arc::clone(child), true, TreeNodeRecursion::Jump),
                None => Transformed::no(expr),
            })
        })?;
        Ok(Arc::new(Condition::new(whole.data, self.usage)?))
    }

    fn fmt_sql(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.whole.fmt_sql(f)
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.whole.fmt(f)
    }
}

impl PartialEq for Condition {
    fn eq(&self, other: &Self) -> bool {
        self.usage == other.usage && self.whole.as_ref() == other.whole.as_ref()
    }
}

impl Eq for Condition {}

impl Hash for Condition {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.usage, &self.whole).hash(state);
    }
}
