//! Evaluates partition keys and bounds for single rows.

use cortex_shard_api::{
    Datum, ValueError,
    partition::{Bound, PartitionKey, Point, Strategy},
};

pub use crate::kernels::partition_hash::{can_hash, row_hash};
use crate::{scalar, session::EvalContext};

/// Returns the point of a row under a partition key.
pub fn point_of_row(
    key: &PartitionKey,
    row: &[Datum],
    eval: &EvalContext,
) -> Result<Point, ValueError> {
    let values = key.parts.iter().map(|part| scalar::evaluate(&part.expr, row, &[], eval));
    point_of_values(key, &values.collect::<Result<Vec<_>, _>>()?)
}

/// Returns the point that has one value for each part of the key.
pub fn point_of_values(key: &PartitionKey, values: &[Datum]) -> Result<Point, ValueError> {
    let parts = values.iter().zip(&key.parts);
    match key.strategy {
        Strategy::Hash => row_hash(parts.map(|it| (it.0, it.1.expr.ty().ty))).map(Point::Hash),
        Strategy::Range if values.iter().any(Datum::is_null) => Ok(Point::Unordered),
        Strategy::Range | Strategy::List => {
            let mut encoded = Vec::new();
            for (value, part) in parts {
                part.encode(value, &mut encoded)?;
            }
            Ok(Point::Key(encoded))
        }
    }
}

/// True if the row satisfies all bounds.
pub fn is_within(bounds: &[Bound], row: &[Datum], eval: &EvalContext) -> Result<bool, ValueError> {
    for bound in bounds {
        if !bound.accepted.contains(&point_of_row(&bound.key, row, eval)?) {
            return Ok(false);
        }
    }
    Ok(true)
}
