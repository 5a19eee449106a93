//! `(start, end) OVERLAPS (start, end)`, where an end may be given as a length.

use std::cmp::Ordering;

use cortex_shard_api::Datum;

use super::{move_time, shift};
use crate::kernels::{
    calendar::DAY_MICROS,
    call::{Call, Result},
    values::micros,
};

/// A half-open period. If only one endpoint is known, it is the start.
struct Period {
    start: i64,
    end: Option<i64>,
}

pub(super) fn overlaps(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let (left, right) = (period(call, &args[0], &args[1])?, period(call, &args[2], &args[3])?);
    let (Some(left), Some(right)) = (left, right) else { return Ok(Datum::Null) };
    let (earlier, later) = match left.start.cmp(&right.start) {
        Ordering::Less => (left, right),
        Ordering::Greater => (right, left),
        Ordering::Equal => {
            return Ok(left.end.and(right.end).map_or(Datum::Null, |_| Datum::Bool(true)));
        }
    };
    Ok(match (earlier.end, later.end) {
        (Some(end), _) if later.start < end => Datum::Bool(true),
        (Some(_), Some(_)) => Datum::Bool(false),
        _ => Datum::Null,
    })
}

/// Returns `None` if both endpoints are NULL.
fn period(call: &Call<'_>, first: &Datum, second: &Datum) -> Result<Option<Period>> {
    let second = match (first, second) {
        (Datum::Null, Datum::Interval(_)) => Datum::Null,
        (Datum::Time(time), Datum::Interval(length)) => {
            move_time(*time, length.micros % DAY_MICROS)
        }
        (first, Datum::Interval(length)) => shift(call, first, *length)?,
        (_, second) => second.clone(),
    };
    Ok(match (position(first)?, position(&second)?) {
        (Some(a), Some(b)) => Some(Period { start: a.min(b), end: Some(a.max(b)) }),
        (a, b) => a.or(b).map(|start| Period { start, end: None }),
    })
}

/// Returns a number that orders as the value does.
fn position(value: &Datum) -> Result<Option<i64>> {
    match value {
        Datum::Null => Ok(None),
        Datum::Timetz(value) => Ok(Some(value.to_bits())),
        value => micros(value).map(Some),
    }
}
