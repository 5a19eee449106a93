//! `sum(real)` and `sum(double precision)` over window frames.
//!
//! Float addition has no inverse: subtracting a value that leaves the frame does not remove its
//! rounding error, an infinity or a NaN. As in PostgreSQL, the frame is summed again in row order.

use std::{collections::VecDeque, mem::size_of_val};

use arrow::{
    array::{ArrayRef, AsArray},
    compute::cast,
    datatypes::{DataType, Float64Type},
};
use cortex_shard_api::SqlType;
use datafusion::{
    common::{ScalarValue, internal_err},
    error::Result,
    logical_expr::Accumulator,
};

use super::{Spec, add_floats};
use crate::failure::external;

pub(super) fn is_for(spec: &Spec) -> bool {
    spec.name == "sum" && matches!(spec.args[..], [SqlType::Float4 | SqlType::Float8])
}

/// Sum of the values of a moving frame.
#[derive(Debug)]
pub(super) struct SlidingFloatSum {
    is_real: bool,
    /// The non-NULL values of the frame.
    values: VecDeque<f64>,
    /// Sum of the first `n_added` values.
    sum: f64,
    n_added: usize,
}

impl SlidingFloatSum {
    pub(super) fn new(spec: &Spec) -> SlidingFloatSum {
        let is_real = spec.returns == SqlType::Float4;
        SlidingFloatSum { is_real, values: VecDeque::new(), sum: -0.0, n_added: 0 }
    }
}

impl Accumulator for SlidingFloatSum {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        let values = cast(&values[0], &DataType::Float64)?;
        self.values.extend(values.as_primitive::<Float64Type>().iter().flatten());
        Ok(())
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        let n_values = values[0].len() - values[0].logical_null_count();
        if n_values > 0 {
            self.values.drain(..n_values.min(self.values.len()));
            // Negative zero is the identity of addition.
            (self.sum, self.n_added) = (-0.0, 0);
        }
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        for value in self.values.range(self.n_added..) {
            let sum = match self.is_real {
                true => add_floats(self.sum as f32, *value as f32).map(f64::from),
                false => add_floats(self.sum, *value),
            };
            self.sum = sum.map_err(external)?;
        }
        self.n_added = self.values.len();
        let sum = (self.n_added > 0).then_some(self.sum);
        Ok(match self.is_real {
            true => ScalarValue::Float32(sum.map(|sum| sum as f32)),
            false => ScalarValue::Float64(sum),
        })
    }

    fn merge_batch(&mut self, _states: &[ArrayRef]) -> Result<()> {
        internal_err!("window frames have no partial states")
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        internal_err!("window frames have no partial states")
    }

    fn size(&self) -> usize {
        size_of_val(self) + self.values.capacity() * size_of::<f64>()
    }
}
