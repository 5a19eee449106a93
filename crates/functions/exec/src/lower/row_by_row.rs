//! Evaluates expressions row by row, exactly as written.
//!
//! DataFusion computes one column at a time and may duplicate subexpressions: COALESCE becomes
//! `CASE WHEN a IS NOT NULL THEN a`. If `a` is `nextval('s')`, that consumes two sequence values.
//! Such an expression becomes one function here, whose arguments are the columns that it reads.

use std::hash::{Hash, Hasher};

use arrow::datatypes::DataType;
use cortex_kernels::scalar;
use cortex_shard_api::{
    ScalarExpr, SqlType,
    value::arrow::{array_from_datums, arrow_type},
};
use datafusion::{
    common::Result,
    logical_expr::{
        ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
    },
};

use super::udf::Columns;
use crate::{bounded::guard, failure::external, session};

/// The value of `expr` for each row, whose columns are `inputs`.
pub fn row_by_row(expr: ScalarExpr, inputs: Vec<(Expr, SqlType)>) -> Expr {
    let (inputs, args): (Vec<Expr>, Vec<SqlType>) = inputs.into_iter().unzip();
    let signature = match args.len() {
        0 => Signature::nullary(Volatility::Volatile),
        n_args => Signature::any(n_args, Volatility::Volatile),
    };
    let text = format!("{expr:?}");
    ScalarUDF::from(RowByRow { expr, args, signature, text }).call(inputs)
}

#[derive(Debug)]
pub(crate) struct RowByRow {
    pub expr: ScalarExpr,
    args: Vec<SqlType>,
    signature: Signature,
    /// Which expression it is: values have no equality of their own.
    text: String,
}

impl PartialEq for RowByRow {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for RowByRow {}

impl Hash for RowByRow {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.text.hash(state);
    }
}

impl ScalarUDFImpl for RowByRow {
    fn name(&self) -> &'static str {
        "row_by_row"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _arg_types: &[DataType]) -> Result<DataType> {
        Ok(arrow_type(self.expr.ty().ty))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        guard(|| {
            let context = session::installed(&args.config_options);
            let columns = Columns::new(&args.args, &self.args)?;
            let mut row = columns.buffer();
            let mut values = Vec::with_capacity(args.number_rows);
            for place in 0..args.number_rows {
                columns.read(place, &mut row)?;
                values.push(scalar::evaluate(&self.expr, &row, &[], &context).map_err(external)?);
            }
            let values = array_from_datums(self.expr.ty().ty, &values).map_err(external)?;
            Ok(ColumnarValue::Array(values))
        })
    }
}
