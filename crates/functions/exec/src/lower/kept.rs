//! An identity function that hides a column's functional dependencies from the optimizer.
//!
//! DataFusion (55.2) considers a key unique even after a set-returning function has multiplied its
//! row, because `Unnest` keeps its input's functional dependencies. It then drops necessary sort
//! keys, groups, DISTINCT and joins. Computed columns have no dependencies.

use arrow::datatypes::DataType;
use datafusion::{
    common::{Result, internal_err},
    logical_expr::{
        ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
    },
};

/// Returns the value unchanged, as a computed column.
pub fn kept(value: Expr) -> Expr {
    function().call(vec![value])
}

pub(crate) fn function() -> ScalarUDF {
    ScalarUDF::from(Kept { signature: Signature::any(1, Volatility::Immutable) })
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Kept {
    signature: Signature,
}

impl ScalarUDFImpl for Kept {
    fn name(&self) -> &str {
        "kept"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, arg_types: &[DataType]) -> Result<DataType> {
        match arg_types {
            [only] => Ok(only.clone()),
            _ => internal_err!("expected exactly one argument"),
        }
    }

    fn invoke_with_args(&self, mut args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        match args.args.pop() {
            Some(value) => Ok(value),
            None => internal_err!("missing argument"),
        }
    }
}
