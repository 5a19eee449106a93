//! `sum` and `avg` of `double precision` that fail on overflow.
//!
//! DataFusion's vectorized accumulators do the work, and their partial states are unchanged. A
//! result that is not finite is an overflow unless an input of its group was not finite either.

use std::sync::Arc;

use arrow::{
    array::{Array, ArrayRef, AsArray, BooleanArray},
    datatypes::{DataType, FieldRef, Float64Type},
};
use cortex_shard_api::version::is_spoken_by_all;
use datafusion::{
    common::{Result, ScalarValue},
    logical_expr::{
        Accumulator, AggregateUDF, AggregateUDFImpl, EmitTo, GroupsAccumulator, Signature,
        function::{AccumulatorArgs, StateFieldsArgs},
        utils::AggregateOrderSensitivity,
    },
};

use super::accumulate::overflow;
use crate::failure::external;

/// The first protocol version whose shards can decode the function.
const SINCE: u32 = 11;

/// Returns DataFusion's `sum` or `avg` with the check, once every shard has it.
pub(super) fn checked(native: Arc<AggregateUDF>) -> Arc<AggregateUDF> {
    if is_spoken_by_all(SINCE) { Arc::new(CheckedSum(native).into()) } else { native }
}

#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct CheckedSum(pub Arc<AggregateUDF>);

impl AggregateUDFImpl for CheckedSum {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn return_type(&self, arg_types: &[DataType]) -> Result<DataType> {
        self.0.return_type(arg_types)
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        self.0.state_fields(args)
    }

    fn order_sensitivity(&self) -> AggregateOrderSensitivity {
        AggregateOrderSensitivity::Insensitive
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(Box::new(OneSum { native: self.0.accumulator(args)?, has_special: false }))
    }

    fn groups_accumulator_supported(&self, args: AccumulatorArgs) -> bool {
        self.0.groups_accumulator_supported(args)
    }

    fn create_groups_accumulator(
        &self,
        args: AccumulatorArgs,
    ) -> Result<Box<dyn GroupsAccumulator>> {
        let native = self.0.create_groups_accumulator(args)?;
        Ok(Box::new(GroupSums { native, has_special: Vec::new() }))
    }
}

/// Returns the rows that are infinite or NaN. An array of another type has none.
fn special_rows(array: &ArrayRef) -> Vec<usize> {
    let Some(floats) = array.as_primitive_opt::<Float64Type>() else { return Vec::new() };
    // A pass without branches is vectorized, and nearly always decides.
    if floats.values().iter().fold(true, |all, value| all & value.is_finite()) {
        return Vec::new();
    }
    (0..floats.len())
        .filter(|row| floats.is_valid(*row) && !floats.value(*row).is_finite())
        .collect()
}

/// True if a value is infinite or NaN. The state of a DISTINCT aggregate is a list of its values.
fn has_special(array: &ArrayRef) -> bool {
    !special_rows(array.as_list_opt::<i32>().map_or(array, |list| list.values())).is_empty()
}

#[derive(Debug)]
struct OneSum {
    native: Box<dyn Accumulator>,
    /// True if an input was infinite or NaN.
    has_special: bool,
}

impl OneSum {
    fn check(&self, result: &ScalarValue) -> Result<()> {
        match result {
            ScalarValue::Float64(Some(sum)) if !sum.is_finite() && !self.has_special => {
                Err(external(overflow()))
            }
            _ => Ok(()),
        }
    }
}

impl Accumulator for OneSum {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.has_special |= values.iter().any(has_special);
        self.native.update_batch(values)
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.has_special |= states.iter().any(has_special);
        self.native.merge_batch(states)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let state = self.native.state()?;
        state.iter().try_for_each(|part| self.check(part))?;
        Ok(state)
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let result = self.native.evaluate()?;
        self.check(&result).map(|()| result)
    }

    fn size(&self) -> usize {
        size_of_val(self) + self.native.size()
    }
}

struct GroupSums {
    native: Box<dyn GroupsAccumulator>,
    /// By group: true if an input was infinite or NaN. Ends after the last such group.
    has_special: Vec<bool>,
}

impl GroupSums {
    fn note(&mut self, inputs: &[ArrayRef], groups: &[usize], filter: Option<&BooleanArray>) {
        let is_selected = |row: &usize| filter.is_none_or(|it| it.is_valid(*row) && it.value(*row));
        for row in inputs.iter().flat_map(special_rows).filter(is_selected) {
            let group = groups[row];
            self.has_special.resize(self.has_special.len().max(group + 1), false);
            self.has_special[group] = true;
        }
    }

    /// Checks the results of the emitted groups, and forgets these groups.
    fn check(&mut self, results: &[ArrayRef], emit_to: EmitTo) -> Result<()> {
        let mut special = results.iter().flat_map(special_rows);
        if special.any(|group| self.has_special.get(group) != Some(&true)) {
            return Err(external(overflow()));
        }
        match emit_to {
            EmitTo::First(count) if count < self.has_special.len() => {
                self.has_special.drain(..count);
            }
            EmitTo::First(_) | EmitTo::All => self.has_special.clear(),
        }
        Ok(())
    }
}

impl GroupsAccumulator for GroupSums {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        n_groups: usize,
    ) -> Result<()> {
        self.note(values, groups, filter);
        self.native.update_batch(values, groups, filter, n_groups)
    }

    fn merge_batch(
        &mut self,
        states: &[ArrayRef],
        groups: &[usize],
        n_groups: usize,
    ) -> Result<()> {
        self.note(states, groups, None);
        self.native.merge_batch(states, groups, n_groups)
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        let state = self.native.state(emit_to)?;
        self.check(&state, emit_to).map(|()| state)
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        let results = self.native.evaluate(emit_to)?;
        self.check(std::slice::from_ref(&results), emit_to).map(|()| results)
    }

    fn convert_to_state(
        &self,
        values: &[ArrayRef],
        filter: Option<&BooleanArray>,
    ) -> Result<Vec<ArrayRef>> {
        self.native.convert_to_state(values, filter)
    }

    fn size(&self) -> usize {
        self.native.size() + self.has_special.capacity()
    }
}
