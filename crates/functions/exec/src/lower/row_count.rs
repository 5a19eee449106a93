//! LIMIT and OFFSET counts inside a condition. A correlated subquery implements these clauses by
//! numbering its rows and comparing the numbers.
//!
//! The count is wrapped in a marker until the statement runs. Its value is then known and must not
//! be negative.

use arrow::datatypes::DataType;
use datafusion::{
    common::Result,
    logical_expr::{
        ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
    },
};

/// Marks the count of a `LIMIT` or `OFFSET` clause.
pub fn row_count(count: Expr, clause: &'static str) -> Expr {
    let signature = Signature::any(1, Volatility::Immutable);
    ScalarUDF::from(RowCount { clause, signature }).call(vec![count])
}

/// Returns the count and its clause if the expression is a marked count.
pub fn row_count_of(expr: &Expr) -> Option<(&Expr, &'static str)> {
    let Expr::ScalarFunction(call) = expr else { return None };
    let inner: &dyn std::any::Any = call.func.inner().as_ref();
    Some((call.args.first()?, inner.downcast_ref::<RowCount>()?.clause))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct RowCount {
    clause: &'static str,
    signature: Signature,
}

impl ScalarUDFImpl for RowCount {
    fn name(&self) -> &'static str {
        "row_count"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _arg_types: &[DataType]) -> Result<DataType> {
        Ok(DataType::Int64)
    }

    /// Prevents constant folding, because constant counts must be validated first.
    fn short_circuits(&self) -> bool {
        true
    }

    fn invoke_with_args(&self, _args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        datafusion::common::internal_err!("LIMIT or OFFSET count was not computed")
    }
}
