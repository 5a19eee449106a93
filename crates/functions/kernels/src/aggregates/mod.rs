//! Aggregates over single values, for both executors. Each group has a state that can be
//! serialized and merged, so shards compute partial states and the gateway merges them.
//!
//! DISTINCT and ORDER BY inside an aggregate are also implemented here (`collect`). The state holds
//! the rows with their sort keys, so the result does not depend on the arrival order of partial
//! states.

use std::ops::Add;

use cortex_shard_api::{SqlType, ValueError, ValueErrorKind};
use serde::{Deserialize, Serialize};

mod collect;
mod list_results;
mod lists;
mod moments;
mod ordered_set;
mod ranges;
mod saved;
mod simple;
mod vectors;

pub use list_results::JsonAggregate;
pub use saved::{State, put_datum, take_datum};

/// One key of ORDER BY inside an aggregate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct OrderedBy {
    pub ascending: bool,
    pub nulls_first: bool,
}

/// What an accumulator computes; also the identity of its function in plans.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Spec {
    pub name: String,
    pub args: Vec<SqlType>,
    pub returns: SqlType,
    pub distinct: bool,
    /// Sort keys, which follow the arguments; for ordered-set aggregates the one order of the last argument.
    pub order: Vec<OrderedBy>,
    pub ordered_set: bool,
}

impl Spec {
    /// Returns an empty state, or `None` for an aggregate that each executor computes itself.
    pub fn state(&self) -> Option<Box<dyn State>> {
        collect::state(self)
    }
}

/// The error for an infinite result of finite inputs.
pub fn overflow() -> ValueError {
    ValueError::new(ValueErrorKind::OutOfRange, "value out of range: overflow")
}

/// Adds two floats in their own precision. Fails with 22003 on overflow.
pub fn add_floats<F: Copy + Add<Output = F> + Into<f64>>(
    left: F,
    right: F,
) -> Result<F, ValueError> {
    let (sum, is_finite) = (left + right, |value: F| f64::is_finite(value.into()));
    if !is_finite(sum) && is_finite(left) && is_finite(right) { Err(overflow()) } else { Ok(sum) }
}
