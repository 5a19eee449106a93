//! Values of range and multirange types.
//!
//! Both are lists of spans, so each operation exists once. A range has at most one span.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};

use super::Datum;
use crate::{
    error::{ValueError, ValueErrorKind},
    key::{KeyOrder, encode_datum},
    types::{RangeType, SqlType},
};

pub(crate) mod bytes;
pub(crate) mod text;

/// One end of a span. Bounds are ordered by their place among the values of the subtype.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Bound {
    /// NULL if the span has no limit on this side, which differs from `infinity`.
    pub value: Datum,
    pub ty: SqlType,
    pub is_lower: bool,
    pub is_inclusive: bool,
}

/// The values between two bounds. A span in a `RangeValue` is never empty.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Span {
    pub lower: Bound,
    pub upper: Bound,
}

/// A range or a multirange.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RangeValue {
    pub is_multirange: bool,
    /// Ascending, with a gap between any two.
    pub spans: Vec<Span>,
}

fn compare_values(left: &Datum, right: &Datum, ty: SqlType) -> Ordering {
    match (left, right) {
        (Datum::Int4(left), Datum::Int4(right)) | (Datum::Date(left), Datum::Date(right)) => {
            left.cmp(right)
        }
        (Datum::Int8(left), Datum::Int8(right))
        | (Datum::Timestamp(left), Datum::Timestamp(right))
        | (Datum::Timestamptz(left), Datum::Timestamptz(right)) => left.cmp(right),
        (Datum::Numeric(left), Datum::Numeric(right)) => left.cmp(right),
        _ => key_of(left, ty).cmp(&key_of(right, ty)),
    }
}

fn key_of(value: &Datum, ty: SqlType) -> Vec<u8> {
    let mut key = Vec::new();
    encode_datum(&mut key, value, ty, KeyOrder::default());
    key
}

impl Bound {
    /// Returns the bound on the other side that begins or ends what this bound leaves out.
    pub fn complement(&self) -> Bound {
        Bound { is_lower: !self.is_lower, is_inclusive: !self.is_inclusive, ..self.clone() }
    }

    /// True if nothing lies between this upper bound and a lower bound, and they share no value.
    pub fn meets(&self, lower: &Bound) -> bool {
        self.is_inclusive != lower.is_inclusive
            && !self.value.is_null()
            && !lower.value.is_null()
            && compare_values(&self.value, &lower.value, self.ty).is_eq()
    }

    /// Maps bounds to numbers, so that a greater bound never has a smaller number.
    pub fn coordinate(&self) -> u64 {
        if self.value.is_null() {
            return if self.is_lower { 0 } else { u64::MAX };
        }
        let mut key = key_of(&self.value, self.ty).into_iter().skip(1);
        u64::from_be_bytes(std::array::from_fn(|_| key.next().unwrap_or(0)))
    }

    /// Makes a lower bound inclusive and an upper bound exclusive.
    fn canonicalize(&mut self) -> Result<(), ValueError> {
        if self.is_inclusive == self.is_lower {
            return Ok(());
        }
        let next = match self.value {
            Datum::Int4(value) => value.checked_add(1).map(Datum::Int4),
            Datum::Int8(value) => value.checked_add(1).map(Datum::Int8),
            Datum::Date(days) if days != i32::MIN && days != i32::MAX => {
                Some(Datum::Date(days + 1))
            }
            _ => return Ok(()),
        };
        self.value = next.ok_or_else(|| ValueError::out_of_range(self.ty.sql_name()))?;
        self.is_inclusive = self.is_lower;
        Ok(())
    }
}

impl Ord for Bound {
    fn cmp(&self, other: &Bound) -> Ordering {
        let inward = |it: &Bound| if it.is_lower { 1 } else { -1 };
        let end = |it: &Bound| if it.value.is_null() { -inward(it) } else { 0 };
        let offset = |it: &Bound| if it.is_inclusive { 0 } else { inward(it) };
        if self.value.is_null() || other.value.is_null() {
            return end(self).cmp(&end(other));
        }
        compare_values(&self.value, &other.value, self.ty).then(offset(self).cmp(&offset(other)))
    }
}

impl PartialOrd for Bound {
    fn partial_cmp(&self, other: &Bound) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Bound {
    fn eq(&self, other: &Bound) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Bound {}

impl Span {
    /// Returns a span as it is written. Each bound has its value and whether it is inclusive.
    pub fn new(ty: SqlType, lower: (Datum, bool), upper: (Datum, bool)) -> Span {
        let bound = |(value, is_inclusive): (Datum, bool), is_lower| Bound {
            is_inclusive: is_inclusive && !value.is_null(),
            value,
            ty,
            is_lower,
        };
        Span { lower: bound(lower, true), upper: bound(upper, false) }
    }

    /// Returns the span of one value.
    pub fn of_value(value: &Datum, ty: SqlType) -> Span {
        Span::new(ty, (value.clone(), true), (value.clone(), true))
    }

    /// Returns the span in the canonical form of the type, or `None` if it is empty.
    pub fn checked(mut self, ty: RangeType) -> Result<Option<Span>, ValueError> {
        if self.lower > self.upper {
            if compare_values(&self.lower.value, &self.upper.value, self.lower.ty).is_eq() {
                return Ok(None);
            }
            let message = "range lower bound must be less than or equal to range upper bound";
            return Err(ValueError::new(ValueErrorKind::DataException, message));
        }
        if ty.is_discrete() {
            self.lower.canonicalize()?;
            self.upper.canonicalize()?;
        }
        Ok(self.unless_empty())
    }

    fn unless_empty(self) -> Option<Span> {
        (self.lower <= self.upper).then_some(self)
    }
}

impl RangeValue {
    /// Returns the union of spans that are not empty.
    pub fn union(is_multirange: bool, mut all: Vec<Span>) -> RangeValue {
        all.sort_by(|left, right| {
            cortex_limits::poll();
            left.lower.cmp(&right.lower)
        });
        all.dedup_by(|next, last| {
            let is_joined = next.lower <= last.upper || last.upper.meets(&next.lower);
            if is_joined && next.upper > last.upper {
                std::mem::swap(&mut last.upper, &mut next.upper);
            }
            is_joined
        });
        RangeValue { is_multirange, spans: all }
    }

    /// Returns the lowest and the highest bound, unless the value is empty.
    pub fn ends(&self) -> Option<(&Bound, &Bound)> {
        Some((&self.spans.first()?.lower, &self.spans.last()?.upper))
    }

    /// Returns the values that both have.
    pub fn intersection(&self, other: &RangeValue) -> RangeValue {
        let (mut left, mut right, mut spans) = (&self.spans[..], &other.spans[..], Vec::new());
        while let ([a, after_a @ ..], [b, after_b @ ..]) = (left, right) {
            let lower = std::cmp::max(&b.lower, &a.lower).clone();
            let upper = std::cmp::min(&a.upper, &b.upper).clone();
            spans.extend(Span { lower, upper }.unless_empty());
            if a.upper < b.upper { left = after_a } else { right = after_b }
        }
        RangeValue { is_multirange: self.is_multirange, spans }
    }

    /// Returns the values that `other` lacks.
    pub fn difference(&self, other: &RangeValue) -> RangeValue {
        let Some((lowest, _)) = other.ends() else { return self.clone() };
        let all = Span::new(lowest.ty, (Datum::Null, false), (Datum::Null, false));
        let (mut gaps, mut lower) = (Vec::new(), Some(all.lower));
        for span in &other.spans {
            let before = lower.take().filter(|_| !span.lower.value.is_null());
            gaps.extend(before.map(|lower| Span { lower, upper: span.lower.complement() }));
            lower = (!span.upper.value.is_null()).then(|| span.upper.complement());
        }
        gaps.extend(lower.map(|lower| Span { lower, upper: all.upper }));
        self.intersection(&RangeValue { is_multirange: true, spans: gaps })
    }

    /// Returns the first span that does not end before a bound.
    fn reaching(&self, bound: &Bound) -> Option<&Span> {
        self.spans.get(self.spans.partition_point(|it| it.upper < *bound))
    }

    /// True if the value has all values of the span.
    pub fn contains(&self, span: &Span) -> bool {
        self.reaching(&span.upper).is_some_and(|it| it.lower <= span.lower)
    }

    /// True if the value has a value of the span.
    pub fn overlaps(&self, span: &Span) -> bool {
        self.reaching(&span.lower).is_some_and(|it| it.lower <= span.upper)
    }

    /// Orders by the bounds from left to right. An empty value is the least.
    pub fn compare(&self, other: &RangeValue) -> Ordering {
        self.bounds().cmp(other.bounds())
    }

    /// Iterates over the bounds in ascending order.
    pub fn bounds(&self) -> impl Iterator<Item = &Bound> {
        self.spans.iter().flat_map(|it| [&it.lower, &it.upper])
    }
}

impl From<RangeValue> for Datum {
    fn from(value: RangeValue) -> Datum {
        Datum::Range(Box::new(value))
    }
}
