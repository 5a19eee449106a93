//! Computes sets of OIDs and names from expressions and columns.

use std::{collections::BTreeSet, sync::Arc};

use arrow::{
    array::{Array, ArrayRef, AsArray, BooleanArray, RecordBatch, RecordBatchOptions},
    datatypes::{DataType, Int32Type, Int64Type, Schema, UInt32Type},
};
use cortex_functions::lower::is_repeatable;
use datafusion::{
    common::DFSchema,
    execution::SessionState,
    logical_expr::{Expr, TableScan, physical_planning_context::PhysicalPlanningContext},
    physical_expr::create_physical_expr,
};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Value {
    Number(i64),
    Text(String),
}

/// Has no NULL, which equals nothing.
pub(super) type Values = BTreeSet<Value>;

type Each<'a> = Box<dyn Iterator<Item = Option<Value>> + 'a>;

fn each(array: &ArrayRef) -> Option<Each<'_>> {
    fn numbers<'a, T: Into<i64>>(all: impl Iterator<Item = Option<T>> + 'a) -> Each<'a> {
        Box::new(all.map(|it| it.map(|it| Value::Number(it.into()))))
    }
    Some(match array.data_type() {
        DataType::UInt32 => numbers(array.as_primitive::<UInt32Type>().iter()),
        DataType::Int32 => numbers(array.as_primitive::<Int32Type>().iter()),
        DataType::Int64 => numbers(array.as_primitive::<Int64Type>().iter()),
        DataType::Utf8 => Box::new(
            array.as_string::<i32>().iter().map(|it| it.map(|it| Value::Text(it.to_owned()))),
        ),
        _ => return None,
    })
}

/// Returns the values of a column, or the elements of its arrays. Returns `None` for other types.
pub(super) fn of_array(array: &ArrayRef) -> Option<Values> {
    match array.as_list_opt::<i32>() {
        Some(lists) => of_array(lists.values()),
        None => Some(each(array)?.flatten().collect()),
    }
}

pub(super) fn contained(array: &ArrayRef, values: &Values) -> Option<BooleanArray> {
    Some(each(array)?.map(|it| Some(it.is_some_and(|it| values.contains(&it)))).collect())
}

/// Returns `None` if the expression fails, or may not be evaluated ahead of its plan.
fn evaluate(
    expr: &Expr,
    (rows, schema): (&RecordBatch, &DFSchema),
    state: &SessionState,
) -> Option<ArrayRef> {
    let context = PhysicalPlanningContext::default();
    let may_evaluate = match expr {
        // psql uses it. It is declared volatile as in PostgreSQL, but reads only the catalog.
        Expr::ScalarFunction(call) if call.name() == "pg_partition_ancestors" => {
            call.args.iter().all(is_repeatable)
        }
        expr => is_repeatable(expr),
    };
    let physical =
        may_evaluate.then(|| create_physical_expr(expr, schema, state.execution_props(), &context));
    physical?.ok()?.evaluate(rows).ok()?.into_array(rows.num_rows()).ok()
}

pub(super) fn of_constant(expr: &Expr, state: &SessionState) -> Option<Values> {
    let options = RecordBatchOptions::new().with_row_count(Some(1));
    let row =
        RecordBatch::try_new_with_options(Arc::new(Schema::empty()), Vec::new(), &options).ok()?;
    of_array(&evaluate(expr, (&row, &DFSchema::empty()), state)?)
}

/// Evaluates a condition on the output of a scan. `rows` has all columns of its relation.
pub(super) fn passing(
    condition: &Expr,
    (rows, scan): (&RecordBatch, &TableScan),
    state: &SessionState,
) -> Option<BooleanArray> {
    let rows = scan.projection.as_ref().map_or(Ok(rows.clone()), |it| rows.project(it)).ok()?;
    evaluate(condition, (&rows, &scan.projected_schema), state)?.as_boolean_opt().cloned()
}
