//! `sum(real)`, which rounds to single precision after each addition, as in PostgreSQL.
//!
//! DataFusion's `sum` adds only in double precision. Partial sums are added like values, as in a
//! parallel plan of PostgreSQL.

use std::sync::Arc;

use arrow::{
    array::{Array, ArrayRef, AsArray, BooleanArray, Float32Array},
    datatypes::{DataType, Float32Type},
};
use datafusion::{
    common::{Result, ScalarValue},
    logical_expr::{
        Accumulator, AggregateUDF, AggregateUDFImpl, EmitTo, GroupsAccumulator, Signature,
        Volatility, function::AccumulatorArgs, utils::AggregateOrderSensitivity,
    },
};

use super::accumulate::add_floats;
use crate::failure::external;

/// The first protocol version whose shards add floats in their own type and in a given order.
pub(super) const SINCE: u32 = 14;

#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct RealSum(Signature);

impl RealSum {
    pub(crate) fn function() -> Arc<AggregateUDF> {
        Arc::new(RealSum(Signature::exact(vec![DataType::Float32], Volatility::Immutable)).into())
    }
}

impl AggregateUDFImpl for RealSum {
    fn name(&self) -> &str {
        "sum"
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, _arg_types: &[DataType]) -> Result<DataType> {
        Ok(DataType::Float32)
    }

    fn order_sensitivity(&self) -> AggregateOrderSensitivity {
        AggregateOrderSensitivity::Insensitive
    }

    fn accumulator(&self, _args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(Box::new(Sum(None)))
    }

    fn groups_accumulator_supported(&self, _args: AccumulatorArgs) -> bool {
        true
    }

    fn create_groups_accumulator(
        &self,
        _args: AccumulatorArgs,
    ) -> Result<Box<dyn GroupsAccumulator>> {
        Ok(Box::new(GroupSums(Vec::new())))
    }
}

/// Returns the value of each row, or `None` if the filter rejects the row.
fn selected(values: &ArrayRef, filter: Option<&BooleanArray>) -> impl Iterator<Item = Option<f32>> {
    let rows = values.as_primitive::<Float32Type>().iter().enumerate();
    rows.map(move |(row, value)| {
        value.filter(|_| filter.is_none_or(|it| it.is_valid(row) && it.value(row)))
    })
}

#[derive(Clone, Debug)]
struct Sum(Option<f32>);

impl Sum {
    fn add(&mut self, value: Option<f32>) -> Result<()> {
        self.0 = match (self.0, value) {
            (Some(sum), Some(value)) => Some(add_floats(sum, value).map_err(external)?),
            (sum, value) => sum.or(value),
        };
        Ok(())
    }
}

impl Accumulator for Sum {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        selected(&values[0], None).try_for_each(|value| self.add(value))
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.update_batch(states)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        Ok(vec![self.evaluate()?])
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        Ok(ScalarValue::Float32(self.0))
    }

    fn size(&self) -> usize {
        size_of_val(self)
    }
}

struct GroupSums(Vec<Sum>);

impl GroupsAccumulator for GroupSums {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        n_groups: usize,
    ) -> Result<()> {
        self.0.resize(n_groups, Sum(None));
        selected(&values[0], filter).zip(groups).try_for_each(|(value, at)| self.0[*at].add(value))
    }

    fn merge_batch(
        &mut self,
        states: &[ArrayRef],
        groups: &[usize],
        n_groups: usize,
    ) -> Result<()> {
        self.update_batch(states, groups, None, n_groups)
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        Ok(vec![self.evaluate(emit_to)?])
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        let sums = emit_to.take_needed(&mut self.0);
        Ok(Arc::new(sums.into_iter().map(|sum| sum.0).collect::<Float32Array>()))
    }

    fn convert_to_state(
        &self,
        values: &[ArrayRef],
        filter: Option<&BooleanArray>,
    ) -> Result<Vec<ArrayRef>> {
        Ok(vec![Arc::new(selected(&values[0], filter).collect::<Float32Array>())])
    }

    fn size(&self) -> usize {
        self.0.capacity() * size_of::<Sum>()
    }
}
