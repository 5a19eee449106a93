//! Builds an Arrow column from the stored bytes of values.
//!
//! A builder for each projected column appends the column's stored bytes; no `Datum` is made. Strings are collected
//! as bytes and checked for UTF-8 once per batch.

use std::sync::Arc;

use arrow::{
    array::{
        ArrayRef, BinaryArray, BooleanArray, FixedSizeBinaryArray, ListArray, PrimitiveArray,
        StringArray,
    },
    buffer::{BooleanBuffer, Buffer, NullBuffer, OffsetBuffer, ScalarBuffer},
    datatypes::{
        ArrowPrimitiveType, DataType, Date32Type, Float32Type, Float64Type, Int16Type, Int32Type,
        Int64Type, IntervalMonthDayNano, IntervalMonthDayNanoType, Time64MicrosecondType,
        TimestampMicrosecondType, UInt32Type,
    },
};

use super::{UTC, arrow_type, dimensions, element_field, interval_to_arrow};
use crate::{
    error::{ValueError, ValueErrorKind},
    row::{self, StoredArray, fixed_width},
    types::SqlType,
};

/// Validity bitmap of a column, allocated at the first NULL.
#[derive(Debug, Default)]
struct Validity {
    bits: Option<Vec<bool>>,
}

impl Validity {
    /// `len` is the number of rows before this one.
    #[inline]
    fn push(&mut self, len: usize, valid: bool) {
        match &mut self.bits {
            Some(bits) => bits.push(valid),
            None if valid => {}
            None => {
                let mut bits = vec![true; len];
                bits.push(false);
                self.bits = Some(bits);
            }
        }
    }

    fn finish(&mut self) -> Option<NullBuffer> {
        self.bits.take().map(|bits| NullBuffer::new(BooleanBuffer::from(bits)))
    }
}

#[derive(Debug)]
enum Values {
    Bool(Vec<bool>),
    Int2(Vec<i16>),
    /// int4, date
    Int4(Vec<i32>),
    /// int8, time and timestamps
    Int8(Vec<i64>),
    Float4(Vec<f32>),
    Float8(Vec<f64>),
    Oid(Vec<u32>),
    Interval(Vec<IntervalMonthDayNano>),
    /// Strings, bytea, numeric, vectors, bit strings.
    Bytes {
        bytes: Vec<u8>,
        ends: Vec<i32>,
    },
    Uuid(Vec<u8>),
    List {
        elements: Box<ColumnBuilder>,
        ends: Vec<i32>,
    },
}

/// Builds one column from stored bytes.
#[derive(Debug)]
pub struct ColumnBuilder {
    ty: SqlType,
    len: usize,
    validity: Validity,
    values: Values,
}

impl ColumnBuilder {
    pub fn new(ty: SqlType, capacity: usize) -> ColumnBuilder {
        let ends = |capacity| {
            let mut ends = Vec::with_capacity(capacity + 1);
            ends.push(0);
            ends
        };
        let values = match ty {
            SqlType::Bool => Values::Bool(Vec::with_capacity(capacity)),
            SqlType::Int2 => Values::Int2(Vec::with_capacity(capacity)),
            SqlType::Int4 | SqlType::Date => Values::Int4(Vec::with_capacity(capacity)),
            SqlType::Int8
            | SqlType::Money
            | SqlType::Time
            | SqlType::Timetz
            | SqlType::Timestamp
            | SqlType::Timestamptz => Values::Int8(Vec::with_capacity(capacity)),
            SqlType::Float4 => Values::Float4(Vec::with_capacity(capacity)),
            SqlType::Float8 => Values::Float8(Vec::with_capacity(capacity)),
            SqlType::Interval => Values::Interval(Vec::with_capacity(capacity)),
            SqlType::Uuid => Values::Uuid(Vec::with_capacity(capacity * 16)),
            SqlType::Array(element) => Values::List {
                elements: Box::new(ColumnBuilder::new(*element, capacity)),
                ends: ends(capacity),
            },
            _ if ty.is_oid_like() => Values::Oid(Vec::with_capacity(capacity)),
            _ => Values::Bytes { bytes: Vec::with_capacity(capacity * 8), ends: ends(capacity) },
        };
        ColumnBuilder { ty, len: 0, validity: Validity::default(), values }
    }

    /// Appends a value from its stored bytes.
    #[inline]
    pub fn push(&mut self, stored: &[u8]) -> Result<(), ValueError> {
        match &mut self.values {
            Values::Bool(values) => values.push(fixed::<1>(stored)?[0] != 0),
            Values::Int2(values) => values.push(i16::from_le_bytes(fixed(stored)?)),
            Values::Int4(values) => values.push(i32::from_le_bytes(fixed(stored)?)),
            Values::Int8(values) => values.push(i64::from_le_bytes(fixed(stored)?)),
            Values::Float4(values) => values.push(f32::from_le_bytes(fixed(stored)?)),
            Values::Float8(values) => values.push(f64::from_le_bytes(fixed(stored)?)),
            Values::Oid(values) => values.push(u32::from_le_bytes(fixed(stored)?)),
            Values::Interval(values) => {
                values.push(interval_to_arrow(&row::read_interval(stored)?)?);
            }
            Values::Bytes { bytes, ends } => {
                let end = i32::try_from(bytes.len() + stored.len()).map_err(|_| too_large())?;
                bytes.extend_from_slice(stored);
                ends.push(end);
            }
            Values::Uuid(bytes) => bytes.extend_from_slice(&fixed::<16>(stored)?),
            Values::List { elements, ends } => {
                elements.push_array(stored)?;
                ends.push(i32::try_from(elements.len).map_err(|_| too_large())?);
            }
        }
        self.validity.push(self.len, true);
        self.len += 1;
        Ok(())
    }

    #[inline]
    pub fn push_null(&mut self) {
        self.push_nothing(false);
    }

    /// Appends NULL, or a placeholder of zeros.
    #[inline]
    fn push_nothing(&mut self, valid: bool) {
        match &mut self.values {
            Values::Bool(values) => values.push(false),
            Values::Int2(values) => values.push(0),
            Values::Int4(values) => values.push(0),
            Values::Int8(values) => values.push(0),
            Values::Float4(values) => values.push(0.0),
            Values::Float8(values) => values.push(0.0),
            Values::Oid(values) => values.push(0),
            Values::Interval(values) => values.push(IntervalMonthDayNano::ZERO),
            Values::Uuid(bytes) => bytes.extend_from_slice(&[0; 16]),
            Values::Bytes { ends, .. } | Values::List { ends, .. } => {
                let end = ends.last().copied().unwrap_or(0);
                ends.push(end);
            }
        }
        self.validity.push(self.len, valid);
        self.len += 1;
    }

    /// Appends the elements of a stored array, after its dimension header if it needs one.
    fn push_array(&mut self, stored: &[u8]) -> Result<(), ValueError> {
        let array = StoredArray::open(stored)?;
        for is_null in dimensions::front_of(&array) {
            self.push_nothing(!is_null);
        }
        let mut rest = array.elements;
        for i in 0..array.count {
            if array.is_null(i) {
                self.push_null();
                continue;
            }
            let length = match fixed_width(self.ty) {
                Some(width) => width,
                None => {
                    let (length, after) =
                        rest.split_first_chunk::<4>().ok_or_else(row::malformed)?;
                    rest = after;
                    u32::from_le_bytes(*length) as usize
                }
            };
            let (element, after) = rest.split_at_checked(length).ok_or_else(row::malformed)?;
            rest = after;
            self.push(element)?;
        }
        Ok(())
    }

    /// Returns the bytes of variable-width data appended so far.
    #[inline]
    pub fn variable_bytes(&self) -> usize {
        match &self.values {
            Values::Bytes { bytes, .. } => bytes.len(),
            Values::List { elements, .. } => elements.variable_bytes() + elements.len * 8,
            _ => 0,
        }
    }

    /// Returns the column and resets the builder.
    pub fn finish(&mut self) -> Result<ArrayRef, ValueError> {
        let nulls = self.validity.finish();
        self.len = 0;
        Ok(match &mut self.values {
            Values::Bool(values) => {
                let values = BooleanBuffer::from(std::mem::take(values));
                Arc::new(BooleanArray::new(values, nulls))
            }
            Values::Int2(values) => primitive::<Int16Type>(values, nulls),
            Values::Int4(values) if self.ty == SqlType::Date => {
                primitive::<Date32Type>(values, nulls)
            }
            Values::Int4(values) => primitive::<Int32Type>(values, nulls),
            Values::Int8(values) => match self.ty {
                SqlType::Time => primitive::<Time64MicrosecondType>(values, nulls),
                SqlType::Timestamp => primitive::<TimestampMicrosecondType>(values, nulls),
                SqlType::Timestamptz => {
                    let values = ScalarBuffer::from(renew(values));
                    let column = PrimitiveArray::<TimestampMicrosecondType>::new(values, nulls);
                    Arc::new(column.with_timezone(UTC))
                }
                _ => primitive::<Int64Type>(values, nulls),
            },
            Values::Float4(values) => primitive::<Float32Type>(values, nulls),
            Values::Float8(values) => primitive::<Float64Type>(values, nulls),
            Values::Oid(values) => primitive::<UInt32Type>(values, nulls),
            Values::Interval(values) => primitive::<IntervalMonthDayNanoType>(values, nulls),
            Values::Bytes { bytes, ends } => {
                let offsets = renew_ends(ends);
                let bytes = Buffer::from_vec(renew(bytes));
                if arrow_type(self.ty) == DataType::Binary {
                    Arc::new(BinaryArray::try_new(offsets, bytes, nulls).map_err(corrupt)?)
                } else {
                    Arc::new(StringArray::try_new(offsets, bytes, nulls).map_err(corrupt)?)
                }
            }
            Values::Uuid(bytes) => {
                let bytes = Buffer::from_vec(renew(bytes));
                Arc::new(FixedSizeBinaryArray::try_new(16, bytes, nulls).map_err(corrupt)?)
            }
            Values::List { elements, ends } => {
                let offsets = renew_ends(ends);
                let field = element_field(elements.ty);
                let elements = elements.finish()?;
                Arc::new(ListArray::try_new(field, offsets, elements, nulls).map_err(corrupt)?)
            }
        })
    }
}

/// Takes a vector and leaves one of the same capacity.
fn renew<T>(values: &mut Vec<T>) -> Vec<T> {
    let capacity = values.len();
    std::mem::replace(values, Vec::with_capacity(capacity))
}

fn renew_ends(ends: &mut Vec<i32>) -> OffsetBuffer<i32> {
    let taken = renew(ends);
    ends.push(0);
    OffsetBuffer::new(ScalarBuffer::from(taken))
}

fn primitive<T: ArrowPrimitiveType>(
    values: &mut Vec<T::Native>,
    nulls: Option<NullBuffer>,
) -> ArrayRef {
    Arc::new(PrimitiveArray::<T>::new(ScalarBuffer::from(renew(values)), nulls))
}

fn fixed<const N: usize>(bytes: &[u8]) -> Result<[u8; N], ValueError> {
    bytes.try_into().map_err(|_| row::malformed())
}

fn too_large() -> ValueError {
    ValueError::new(ValueErrorKind::Internal, "a batch exceeds 2 GiB in one column")
}

pub fn corrupt(error: arrow::error::ArrowError) -> ValueError {
    ValueError::new(ValueErrorKind::Internal, format!("malformed stored row: {error}"))
}
