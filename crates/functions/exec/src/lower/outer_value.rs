//! Gives a per-row subquery access to the values of its outer row.
//!
//! The subquery is planned once. Outer columns are replaced by functions without arguments, which
//! read the current outer row. `planner::operators::for_each_row` runs the subquery.

use std::{
    hash::{Hash, Hasher},
    sync::Arc,
};

use arrow::datatypes::{DataType, FieldRef};
use datafusion::{
    common::{Result, ScalarValue, internal_datafusion_err, tree_node::Transformed},
    logical_expr::{
        ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
    },
};
use parking_lot::Mutex;

use crate::walk::Walk;

/// The values of the current outer row that the subquery references, in order.
#[derive(Debug, Default)]
pub struct OuterRow(Mutex<Vec<ScalarValue>>);

impl OuterRow {
    pub fn set(&self, values: Vec<ScalarValue>) {
        *self.0.lock() = values;
    }

    fn get(&self, place: usize) -> Option<ScalarValue> {
        self.0.lock().get(place).cloned()
    }
}

/// Returns a reference to a value of the outer row of `node`. `shown` is its name in EXPLAIN.
pub fn outer_value(node: &str, place: usize, field: &FieldRef, shown: String) -> Expr {
    let value = OuterValue {
        node: node.to_owned(),
        place,
        data_type: field.data_type().clone(),
        shown,
        row: None,
        // It has another value for each row: nothing may compute it while planning, or in a shard.
        signature: Signature::nullary(Volatility::Volatile),
    };
    ScalarUDF::from(value).call(Vec::new())
}

/// Binds the expression's references to the outer row of `node` to `row`.
pub fn of_outer_row(expr: Expr, node: &str, row: &Arc<OuterRow>) -> Result<Transformed<Expr>> {
    expr.transform(|expr| {
        let Expr::ScalarFunction(call) = &expr else { return Ok(Transformed::no(expr)) };
        let inner: &dyn std::any::Any = call.func.inner().as_ref();
        Ok(match inner.downcast_ref::<OuterValue>() {
            Some(value) if value.node == node => {
                let value = OuterValue { row: Some(row.clone()), ..value.clone() };
                Transformed::yes(ScalarUDF::from(value).call(Vec::new()))
            }
            _ => Transformed::no(expr),
        })
    })
}

/// Whether the function gives a value of an outer row.
pub fn is_outer_value(function: &ScalarUDF) -> bool {
    let inner: &dyn std::any::Any = function.inner().as_ref();
    inner.is::<OuterValue>()
}

#[derive(Clone, Debug)]
struct OuterValue {
    node: String,
    place: usize,
    data_type: DataType,
    shown: String,
    /// `None` until the statement is about to run.
    row: Option<Arc<OuterRow>>,
    signature: Signature,
}

impl OuterValue {
    fn row_address(&self) -> Option<*const OuterRow> {
        self.row.as_ref().map(Arc::as_ptr)
    }
}

impl PartialEq for OuterValue {
    fn eq(&self, other: &Self) -> bool {
        self.node == other.node
            && self.place == other.place
            && self.row_address() == other.row_address()
    }
}

impl Eq for OuterValue {}

impl Hash for OuterValue {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.node, self.place, self.row_address()).hash(state);
    }
}

impl ScalarUDFImpl for OuterValue {
    fn name(&self) -> &str {
        &self.shown
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _arg_types: &[DataType]) -> Result<DataType> {
        Ok(self.data_type.clone())
    }

    fn invoke_with_args(&self, _args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let value = self.row.as_ref().and_then(|row| row.get(self.place));
        let value = value.ok_or_else(|| {
            internal_datafusion_err!("{} was evaluated outside of its subquery", self.shown)
        })?;
        Ok(ColumnarValue::Scalar(value))
    }
}
