//! A query's filter over columns: its conditions, compiled for the query's parameters.
//!
//! Conjuncts are evaluated one by one, each only on the rows that the earlier conjuncts left. So a
//! condition that the columns cannot decide requires reading only a few rows. A condition that
//! fails on some rows (division by zero) is not evaluated on rows that are already excluded.
//! Conditions that cannot fail come first.

use std::{
    cell::RefCell,
    collections::VecDeque,
    sync::{Arc, LazyLock},
};

use arrow::{
    array::{Array, ArrayRef, AsArray, BooleanArray, new_null_array},
    buffer::BooleanBuffer,
    compute,
    datatypes::{Schema, SchemaRef},
    record_batch::{RecordBatch, RecordBatchOptions},
};
use cortex_functions::{lower, registry, scalar, session::EvalContext, walk::Walk};
use cortex_shard_api::{
    Datum, ScalarExpr, SqlType, TableDescriptor, TypeMod,
    descriptor::ColumnDescriptor,
    value::{ArrayValue, arrow::field, numeric::SCALE_BYTES},
};
use datafusion::{
    common::{Column, DFSchema, ScalarValue},
    config::ConfigOptions,
    logical_expr::{
        BinaryExpr, Expr, Operator, execution_props::ExecutionProps,
        physical_planning_context::PhysicalPlanningContext,
    },
    physical_expr::{PhysicalExpr, create_physical_expr},
};
use parking_lot::Mutex;

use super::{
    CHUNK_ROWS,
    chunk::Chunk,
    codes::{self, Bound, Codes},
    columns::{Columns, Held},
    numbers::{self, NumberSet},
};
use crate::table_versions::have_same_values;

/// Together they take at most 4 bytes for each row.
const FILTERS_KEPT: usize = 32;

/// A filter with a longer encoding is kept only until the next one.
const KEPT_BYTES_MAX: usize = 4_096;

type ChunkWords = [u64; CHUNK_ROWS / 64];

/// The properties that DataFusion needs to create an expression. They are the same for all filters.
static PROPERTIES: LazyLock<ExecutionProps> = LazyLock::new(|| ExecutionProps {
    config_options: Some(Arc::new(ConfigOptions::default())),
    ..ExecutionProps::new()
});

/// Conditions that a row must meet, all of them.
#[derive(Debug, Default)]
pub(super) struct Filter {
    conditions: Vec<Condition>,
    /// True if the columns cannot decide some condition, so every remaining row must be read.
    is_partial: bool,
    /// The matches among all rows of the first chunks, which never change. `None` where the columns
    /// cannot decide a condition.
    known: Mutex<Arc<Vec<Option<ChunkWords>>>>,
}

#[derive(Debug)]
struct Condition {
    expr: Arc<dyn PhysicalExpr>,
    /// Its input: position in the table, and what rows older than the column have.
    columns: Vec<(usize, ScalarValue)>,
    schema: SchemaRef,
    /// Comparisons of columns and constants, which never fail and are as fast as it gets.
    is_native: bool,
    /// The condition as a bound on dictionary codes, if it is that simple.
    bound: Option<Bound>,
}

/// The filters of the last searches, newest first. Clients often repeat a filter, and evaluating
/// one takes longer than a search.
#[derive(Debug, Default)]
pub(super) struct RecentFilters(Mutex<VecDeque<Compiled>>);

/// An encoded condition, the columns of its table, and the result of compiling both.
type Compiled = (Vec<u8>, Vec<ColumnDescriptor>, Arc<Filter>);

impl RecentFilters {
    pub fn memory_bytes(&self) -> usize {
        self.0.lock().iter().map(|it| size_of_val(&it.2.known.lock()[..])).sum()
    }

    /// Returns the filter with the values of one query's parameters.
    pub fn compile(
        &self,
        filter: &ScalarExpr,
        parameters: &[Datum],
        table: &TableDescriptor,
    ) -> Arc<Filter> {
        let settled = scalar::settle(filter, parameters, &EvalContext::default());
        let Ok(encoded) = postcard::to_vec(&settled) else {
            return Arc::new(Filter::new(&settled, table));
        };
        let mut kept = self.0.lock();
        let at =
            kept.iter().position(|it| it.0 == encoded && have_same_values(&it.1, &table.columns));
        if let Some(found) = at.and_then(|at| kept.remove(at)) {
            kept.push_front(found);
            return kept[0].2.clone();
        }
        drop(kept);
        let filter = Arc::new(Filter::new(&settled, table));
        let mut kept = self.0.lock();
        kept.retain(|it| it.0.len() <= KEPT_BYTES_MAX);
        kept.push_front((encoded, table.columns.clone(), filter.clone()));
        kept.truncate(FILTERS_KEPT);
        filter
    }
}

impl Filter {
    /// `filter` has no parameters.
    fn new(filter: &ScalarExpr, table: &TableDescriptor) -> Filter {
        let mut found = Filter::default();
        found.add(filter, table);
        found.conditions.sort_by_key(|condition| !condition.is_native);
        found
    }

    fn add(&mut self, filter: &ScalarExpr, table: &TableDescriptor) {
        match filter {
            ScalarExpr::And(terms) => terms.iter().for_each(|term| self.add(term, table)),
            ScalarExpr::Literal { value: Datum::Bool(true), .. } => {}
            term => match Condition::new(listed(term).as_ref().unwrap_or(term), table) {
                Some(condition) => self.conditions.push(condition),
                None => self.is_partial = true,
            },
        }
    }

    /// Removes the rows that do not match. `columns` holds the rows from bit `start` on. Returns
    /// true if all remaining rows match; otherwise the caller must read and test each of them.
    pub fn retain(&self, columns: &Columns, start: usize, selected: &mut [u64]) -> bool {
        self.apply(columns, start, selected) && !self.is_partial
            || numbers::bits(selected, start, columns.len()).count_set_bits() == 0
    }

    /// Like `retain`, for all full chunks.
    pub fn retain_in_chunks(&self, chunks: &[Arc<Chunk>], set: &mut NumberSet) -> bool {
        let mut known = self.known.lock().clone();
        if let Some(new @ [_, ..]) = chunks.get(known.len()..) {
            Arc::make_mut(&mut known).extend(new.iter().map(|chunk| {
                let mut words: ChunkWords = [u64::MAX; _];
                self.apply(&chunk.columns, 0, &mut words).then_some(words)
            }));
            *self.known.lock() = known.clone();
        }
        let mut is_decided = true;
        for (n, (chunk, known)) in chunks.iter().zip(&*known).enumerate() {
            let selected = set.part(n * CHUNK_ROWS, CHUNK_ROWS);
            is_decided &= match known {
                Some(words) => {
                    selected.iter_mut().zip(words).for_each(|(word, matches)| *word &= matches);
                    !self.is_partial || selected.iter().all(|it| *it == 0)
                }
                // A condition may fail only on rows that this reader does not see.
                None => self.retain(&chunk.columns, 0, selected),
            };
        }
        is_decided
    }

    /// Returns true if the columns have decided all of `conditions`.
    fn apply(&self, columns: &Columns, start: usize, selected: &mut [u64]) -> bool {
        let mut failed = self.conditions.iter().collect::<Vec<_>>();
        failed.retain(|condition| condition.retain(columns, start, selected).is_none());
        // The other conditions may have removed the rows on which these failed.
        failed.retain(|condition| condition.retain(columns, start, selected).is_none());
        failed.is_empty()
    }
}

impl Condition {
    fn new(term: &ScalarExpr, table: &TableDescriptor) -> Option<Condition> {
        let positions = RefCell::new(Vec::new());
        let name = |position: usize| position.to_string();
        let expr = lower::scalar(term, &|position| {
            let mut positions = positions.borrow_mut();
            if !positions.contains(&position) {
                positions.push(position);
            }
            Expr::Column(Column::new_unqualified(name(position)))
        });
        let (expr, positions) = (expr.ok()?, positions.into_inner());
        let (mut fields, mut columns) = (Vec::new(), Vec::new());
        for position in positions {
            let column = table.columns.get(position).filter(|column| !column.dropped)?;
            fields.push(field(&name(position), TypeMod::plain(column.ty.ty), true));
            let Expr::Literal(missing, _) = lower::literal(&column.missing, column.ty.ty).ok()?
            else {
                return None;
            };
            columns.push((position, missing));
        }
        let schema = Arc::new(Schema::new(fields));
        let names = DFSchema::try_from(schema.clone()).ok()?;
        let context = PhysicalPlanningContext::default();
        Some(Condition {
            expr: create_physical_expr(&expr, &names, &PROPERTIES, &context).ok()?,
            columns,
            schema,
            bound: bound(&expr),
            is_native: !expr.exists(|it| Ok(matches!(it, Expr::ScalarFunction(_)))).ok()?,
        })
    }

    /// As `Filter::retain`; `None` if the columns cannot tell.
    fn retain(&self, columns: &Columns, start: usize, selected: &mut [u64]) -> Option<()> {
        let arrays = self.arrays(columns)?;
        let codes = match &arrays[..] {
            [array] => Codes::of(array),
            _ => None,
        };
        if let (Some(codes), Some(bound)) = (codes, &self.bound) {
            numbers::retain(selected, start, &codes.within(bound));
            return Some(());
        }
        let rows = numbers::bits(selected, start, columns.len());
        let n_rows = rows.count_set_bits();
        if n_rows == 0 {
            return Some(());
        }
        if let Some(codes) = codes.filter(|codes| codes.values().len() <= n_rows)
            && let Some(holds) = self.holds_by_value(codes)
        {
            numbers::retain(selected, start, &holds);
            return Some(());
        }
        // Evaluating a condition that cannot fail on all rows is faster than gathering a subset.
        if n_rows == rows.len() || self.is_native {
            numbers::retain(selected, start, &self.holds(&arrays, columns.len())?);
            return Some(());
        }
        let some = BooleanArray::new(rows.clone(), None);
        let arrays = arrays.iter().map(|array| compute::filter(array, &some));
        let holds = self.holds(&arrays.collect::<Result<Vec<_>, _>>().ok()?, n_rows)?;
        let gone = rows.set_indices().zip(&holds).filter(|(_, holds)| !holds);
        gone.for_each(|(row, _)| numbers::remove(selected, start + row));
        Some(())
    }

    fn arrays(&self, columns: &Columns) -> Option<Vec<ArrayRef>> {
        let array = |(position, missing): &(usize, ScalarValue)| match columns.column(*position) {
            Held::Here(array) => Some(array.clone()),
            Held::Older => missing.to_array_of_size(columns.len()).ok(),
            Held::No => None,
        };
        self.columns.iter().map(array).collect()
    }

    /// Evaluates the condition once per distinct value. Returns `None` on failure, possibly caused
    /// by a value that no selected row has.
    fn holds_by_value(&self, codes: Codes<'_>) -> Option<BooleanBuffer> {
        let values = codes.values();
        let holds = self.holds(std::slice::from_ref(values), values.len())?;
        let null =
            codes.has_null() && self.holds(&[new_null_array(values.data_type(), 1)], 1)?.value(0);
        Some(codes.among(&holds, null))
    }

    /// For which rows the condition is true: neither false nor NULL.
    fn holds(&self, arrays: &[ArrayRef], n_rows: usize) -> Option<BooleanBuffer> {
        let arrays = arrays.iter().map(codes::decode).collect::<Result<Vec<_>, _>>().ok()?;
        let options = RecordBatchOptions::new().with_row_count(Some(n_rows));
        let rows = RecordBatch::try_new_with_options(self.schema.clone(), arrays, &options).ok()?;
        let values = self.expr.evaluate(&rows).ok()?.into_array(n_rows).ok()?;
        let values = values.as_boolean_opt()?;
        Some(match values.nulls() {
            Some(known) => values.values() & known.inner(),
            None => values.values().clone(),
        })
    }
}

/// Rewrites `x = ANY (array)` and `array @> ARRAY[x]` as `x IN (...)`. That builds a set
/// once instead of comparing each element per row. The forms differ where x is NULL, and then
/// neither is true.
pub(crate) fn listed(term: &ScalarExpr) -> Option<ScalarExpr> {
    let ScalarExpr::Call { function, args, ty } = term else { return None };
    if let Some(function) = registry::compared_with_any(function)
        && let [left, ScalarExpr::Literal { value: Datum::Array(list), .. }] = &args[..]
    {
        return Some(any_of(function, left, list, *ty));
    }
    let [ScalarExpr::Literal { value: Datum::Array(list), .. }, ScalarExpr::Array { elements, .. }] =
        &args[..]
    else {
        return None;
    };
    let ([only], true) = (&elements[..], function.starts_with("arraycontains(")) else {
        return None;
    };
    if only.ty().ty.element().is_some() {
        return None;
    }
    let equality = registry::resolve_operator("=", Some(list.element), list.element).ok()?;
    Some(any_of(&equality.signature, only, list, *ty))
}

fn any_of(function: &str, left: &ScalarExpr, list: &ArrayValue, ty: TypeMod) -> ScalarExpr {
    let equals = |value: &Datum| ScalarExpr::Call {
        function: function.to_owned(),
        args: vec![left.clone(), ScalarExpr::literal(value.clone(), list.element)],
        ty,
    };
    let values = list.elements.iter().filter(|value| !matches!(value, Datum::Null));
    ScalarExpr::Or(values.map(equals).collect())
}

/// A comparison of a column with a constant, both of a type that is ordered by its bytes.
fn bound(expr: &Expr) -> Option<Bound> {
    use Operator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
    let Expr::BinaryExpr(BinaryExpr { left, op, right }) = expr else { return None };
    let ((left, ignored), (right, _)) = (compared(left)?, compared(right)?);
    let (operator, constant) = match (left, right) {
        (Expr::Column(_), Expr::Literal(constant, _)) => (*op, constant),
        (Expr::Literal(constant, _), Expr::Column(_)) => (op.swap()?, constant),
        _ => return None,
    };
    let constant = match constant {
        ScalarValue::Utf8(Some(text)) => text.as_bytes(),
        ScalarValue::Binary(Some(bytes)) | ScalarValue::FixedSizeBinary(_, Some(bytes)) => bytes,
        _ => return None,
    };
    let constant = constant.get(..constant.len().checked_sub(ignored)?)?.into();
    matches!(operator, Eq | NotEq | Lt | LtEq | Gt | GtEq).then_some(Bound {
        operator,
        constant,
        ignored,
    })
}

/// What a side of a comparison compares, and how many bytes at the end of its values do not count. `None`: other keys.
fn compared(expr: &Expr) -> Option<(&Expr, usize)> {
    match lower::comparison_key_argument(expr) {
        None => Some((expr, 0)),
        Some((value, SqlType::Numeric)) => Some((value, SCALE_BYTES)),
        Some(_) => None,
    }
}
