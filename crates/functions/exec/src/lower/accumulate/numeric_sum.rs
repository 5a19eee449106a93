//! `sum(numeric)`, which adds a column's numbers in place, for one group or for all groups at once.
//!
//! The serialized state is that of `simple`, which implements the same sum for DISTINCT and window
//! frames.

use std::{mem::size_of_val, sync::Arc};

use arrow::array::{Array, ArrayRef, AsArray, BinaryArray, BooleanArray};
use cortex_kernels::aggregates::{Spec, put_datum, take_datum};
use cortex_shard_api::{
    Datum, SqlType,
    value::{Numeric, arrow::array_from_datums},
};
use datafusion::{
    common::ScalarValue,
    error::Result,
    logical_expr::{Accumulator, EmitTo, GroupsAccumulator},
};

use crate::{
    failure::external,
    lower::numeric::{numbers, read},
};

pub(super) fn is_for(spec: &Spec) -> bool {
    spec.name == "sum" && spec.args == [SqlType::Numeric] && !spec.distinct && spec.order.is_empty()
}

/// What has been added for a group; `None` before the first number.
#[derive(Clone, Debug, Default)]
struct Sum(Option<Numeric>);

impl Sum {
    fn add(&mut self, next: Option<Numeric>) -> Result<()> {
        if let Some(next) = next {
            self.0 = Some(match &self.0 {
                Some(sum) => sum.add(&next).map_err(external)?,
                None => next,
            });
        }
        Ok(())
    }

    fn merge(&mut self, mut saved: &[u8]) -> Result<()> {
        match take_datum(&mut saved, SqlType::Numeric).map_err(external)? {
            Datum::Numeric(sum) => self.add(Some(sum)),
            _ => Ok(()),
        }
    }

    fn into_datum(self) -> Datum {
        self.0.map_or(Datum::Null, Datum::Numeric)
    }

    fn saved(self) -> Vec<u8> {
        let mut out = Vec::new();
        put_datum(&mut out, &self.into_datum(), SqlType::Numeric);
        out
    }
}

/// Without GROUP BY.
#[derive(Debug, Default)]
pub(super) struct NumericSum(Sum);

impl Accumulator for NumericSum {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        let numbers = numbers(&values[0])?;
        (0..numbers.len()).try_for_each(|row| self.0.add(read(&numbers, row)?))
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        states[0].as_binary::<i32>().iter().flatten().try_for_each(|saved| self.0.merge(saved))
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        Ok(vec![ScalarValue::Binary(Some(self.0.clone().saved()))])
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        ScalarValue::try_from_array(&sums_of(vec![self.0.clone()])?, 0)
    }

    fn size(&self) -> usize {
        size_of_val(self)
    }
}

/// With GROUP BY: a sum for each group.
#[derive(Debug, Default)]
pub(super) struct NumericSums(Vec<Sum>);

fn sums_of(sums: Vec<Sum>) -> Result<ArrayRef> {
    let sums: Vec<Datum> = sums.into_iter().map(Sum::into_datum).collect();
    array_from_datums(SqlType::Numeric, &sums).map_err(external)
}

fn saved_of(sums: impl IntoIterator<Item = Sum>) -> Vec<ArrayRef> {
    vec![Arc::new(BinaryArray::from_iter_values(sums.into_iter().map(Sum::saved)))]
}

/// Whether a row passes FILTER (WHERE ...).
fn passes(filter: Option<&BooleanArray>, row: usize) -> bool {
    filter.is_none_or(|filter| filter.is_valid(row) && filter.value(row))
}

impl GroupsAccumulator for NumericSums {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        group_indices: &[usize],
        opt_filter: Option<&BooleanArray>,
        total_num_groups: usize,
    ) -> Result<()> {
        self.0.resize(total_num_groups, Sum::default());
        let numbers = numbers(&values[0])?;
        for (row, group) in group_indices.iter().enumerate() {
            if passes(opt_filter, row) {
                self.0[*group].add(read(&numbers, row)?)?;
            }
        }
        Ok(())
    }

    fn merge_batch(
        &mut self,
        values: &[ArrayRef],
        group_indices: &[usize],
        total_num_groups: usize,
    ) -> Result<()> {
        self.0.resize(total_num_groups, Sum::default());
        for (saved, group) in values[0].as_binary::<i32>().iter().zip(group_indices) {
            if let Some(saved) = saved {
                self.0[*group].merge(saved)?;
            }
        }
        Ok(())
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        sums_of(emit_to.take_needed(&mut self.0))
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        Ok(saved_of(emit_to.take_needed(&mut self.0)))
    }

    fn convert_to_state(
        &self,
        values: &[ArrayRef],
        opt_filter: Option<&BooleanArray>,
    ) -> Result<Vec<ArrayRef>> {
        let numbers = numbers(&values[0])?;
        let sum = |row| Ok(Sum(if passes(opt_filter, row) { read(&numbers, row)? } else { None }));
        Ok(saved_of((0..numbers.len()).map(sum).collect::<Result<Vec<Sum>>>()?))
    }

    fn size(&self) -> usize {
        self.0.capacity() * size_of::<Sum>()
    }
}
