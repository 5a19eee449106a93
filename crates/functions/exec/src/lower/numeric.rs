//! Arithmetic of `numeric` over whole columns, without a `Datum` for each number.

use std::{borrow::Cow, sync::Arc};

use arrow::array::{Array, ArrayRef, AsArray, BinaryArray, BinaryBuilder};
use cortex_kernels::registry::BoundCall;
use cortex_shard_api::{SqlType, ValueError, value::Numeric};
use datafusion::{error::Result, logical_expr::ColumnarValue};

use super::udf::expected;
use crate::failure::external;

/// Bytes of most numbers.
const USUAL_BYTES: usize = 10;

type Operation = fn(&Numeric, &Numeric) -> Result<Numeric, ValueError>;

fn operation(call: &BoundCall) -> Option<Operation> {
    Some(match call.signature.as_str() {
        "numeric_add(numeric,numeric)" => Numeric::add,
        "numeric_sub(numeric,numeric)" => Numeric::sub,
        "numeric_mul(numeric,numeric)" => Numeric::mul,
        "numeric_div(numeric,numeric)" => Numeric::div,
        _ => return None,
    })
}

/// Evaluates the call over columns. Returns `None` if it has no vectorized form here.
pub(super) fn compute(
    call: &BoundCall,
    args: &[ColumnarValue],
    n_rows: usize,
) -> Option<Result<ArrayRef>> {
    let operation = operation(call)?;
    let [left, right] = args else { return None };
    let operands = Operand::new(left).and_then(|left| Ok((left, Operand::new(right)?)));
    Some(operands.and_then(|(left, right)| {
        let mut results = BinaryBuilder::with_capacity(n_rows, n_rows * USUAL_BYTES);
        let mut bytes = Vec::new();
        for row in 0..n_rows {
            let (left, right) = (left.at(row)?, right.at(row)?);
            let Some((left, right)) = left.as_deref().zip(right.as_deref()) else {
                results.append_null();
                continue;
            };
            bytes.clear();
            operation(left, right).map_err(external)?.write_sortable(&mut bytes);
            results.append_value(&bytes);
        }
        Ok(Arc::new(results.finish()) as ArrayRef)
    }))
}

enum Operand {
    Constant(Option<Numeric>),
    Values(BinaryArray),
}

impl Operand {
    fn new(arg: &ColumnarValue) -> Result<Operand> {
        Ok(match arg {
            ColumnarValue::Array(array) => Operand::Values(numbers(array)?),
            ColumnarValue::Scalar(constant) => {
                let number = read(&numbers(&constant.to_array()?)?, 0)?;
                Operand::Constant(number)
            }
        })
    }

    fn at(&self, row: usize) -> Result<Option<Cow<'_, Numeric>>> {
        Ok(match self {
            Operand::Constant(number) => number.as_ref().map(Cow::Borrowed),
            Operand::Values(values) => read(values, row)?.map(Cow::Owned),
        })
    }
}

/// A column of type `numeric` as it is held.
pub(super) fn numbers(array: &ArrayRef) -> Result<BinaryArray> {
    Ok(expected(array.clone(), SqlType::Numeric)?.as_binary::<i32>().clone())
}

/// The number of a row; `None` for NULL.
pub(super) fn read(numbers: &BinaryArray, row: usize) -> Result<Option<Numeric>> {
    if numbers.is_null(row) {
        return Ok(None);
    }
    Numeric::from_sortable(numbers.value(row)).map(Some).map_err(external)
}
