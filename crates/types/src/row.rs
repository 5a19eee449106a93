//! The stored bytes of single values in a row (docs/format/rows.md).
//!
//! The layout of a whole row needs a table descriptor, and is in `cortex_shard_api::row`.

use crate::{
    error::{ValueError, ValueErrorKind},
    types::SqlType,
    value::{
        ArrayValue, BitString, Datum, Dimension, Interval, Numeric, SparseVector, TimeTz,
        array::{DIMENSIONS_MAX, n_elements},
        range,
    },
};

/// Bytes of a stored value of a fixed-width type; `None` for the variable ones.
#[inline]
pub const fn fixed_width(ty: SqlType) -> Option<usize> {
    Some(match ty {
        SqlType::Void => 0,
        SqlType::Bool => 1,
        SqlType::Int2 => 2,
        SqlType::Int4
        | SqlType::Float4
        | SqlType::Date
        | SqlType::Oid
        | SqlType::Regclass
        | SqlType::Regtype
        | SqlType::Regproc
        | SqlType::Regnamespace
        | SqlType::Regrole
        | SqlType::Regprocedure
        | SqlType::Regoper
        | SqlType::Regoperator
        | SqlType::Regcollation
        | SqlType::Regconfig
        | SqlType::Regdictionary
        | SqlType::Xid
        | SqlType::Cid => 4,
        SqlType::Int8
        | SqlType::Float8
        | SqlType::Money
        | SqlType::Time
        | SqlType::Timetz
        | SqlType::Timestamp
        | SqlType::Timestamptz => 8,
        SqlType::Interval | SqlType::Uuid => 16,
        _ => return None,
    })
}

/// Appends a value's stored bytes; nothing for `Null`.
#[inline]
pub fn write_value(out: &mut Vec<u8>, value: &Datum) {
    match value {
        Datum::Null => {}
        Datum::Bool(value) => out.push(u8::from(*value)),
        Datum::Int2(value) => out.extend_from_slice(&value.to_le_bytes()),
        Datum::Int4(value) | Datum::Date(value) => out.extend_from_slice(&value.to_le_bytes()),
        Datum::Int8(value)
        | Datum::Money(value)
        | Datum::Time(value)
        | Datum::Timestamp(value)
        | Datum::Timestamptz(value) => out.extend_from_slice(&value.to_le_bytes()),
        Datum::Timetz(value) => out.extend_from_slice(&value.to_bits().to_le_bytes()),
        Datum::Float4(value) => out.extend_from_slice(&value.to_le_bytes()),
        Datum::Float8(value) => out.extend_from_slice(&value.to_le_bytes()),
        Datum::Numeric(value) => value.write_sortable(out),
        Datum::Text(text) | Datum::Json(text) | Datum::Jsonb(text) | Datum::Enum(text) => {
            out.extend_from_slice(text.as_bytes());
        }
        Datum::Bytea(bytes) => out.extend_from_slice(bytes),
        Datum::Interval(interval) => {
            out.extend_from_slice(&interval.micros.to_le_bytes());
            out.extend_from_slice(&interval.days.to_le_bytes());
            out.extend_from_slice(&interval.months.to_le_bytes());
        }
        Datum::Uuid(bytes) => out.extend_from_slice(bytes),
        Datum::Oid(value) => out.extend_from_slice(&value.to_le_bytes()),
        Datum::Array(array) => write_array(out, array),
        Datum::Vector(values) => {
            for value in values {
                out.extend_from_slice(&value.to_le_bytes());
            }
        }
        Datum::Halfvec(values) => {
            for value in values {
                out.extend_from_slice(&value.to_le_bytes());
            }
        }
        Datum::Sparsevec(vector) => vector.write_stored(out),
        Datum::Bit(bits) => bits.write_stored(out),
        Datum::Range(value) => range::bytes::write_stored(value, out),
    }
}

/// Flag in the element count field of a multidimensional array. The other bits then hold the number
/// of dimensions. Their lengths follow, and the lower bounds of all but the first.
const MORE_DIMENSIONS: u32 = 1 << 31;

/// `[lower bound i32][count u32][null bitmap][elements]`; elements of variable width have their length before them.
fn write_array(out: &mut Vec<u8>, array: &ArrayValue) {
    out.extend_from_slice(&array.lower_bound.to_le_bytes());
    if array.inner.is_empty() {
        out.extend_from_slice(&(array.elements.len() as u32).to_le_bytes());
    } else {
        let n_dimensions = array.n_dimensions() as u32;
        out.extend_from_slice(&(MORE_DIMENSIONS | n_dimensions).to_le_bytes());
        array.dimensions().for_each(|it| out.extend_from_slice(&it.length.to_le_bytes()));
        array.inner.iter().for_each(|it| out.extend_from_slice(&it.lower_bound.to_le_bytes()));
    }
    let bitmap = out.len();
    out.resize(bitmap + array.elements.len().div_ceil(8), 0);
    let is_fixed = fixed_width(array.element).is_some();
    for (i, element) in array.elements.iter().enumerate() {
        if matches!(element, Datum::Null) {
            out[bitmap + i / 8] |= 1 << (i % 8);
        } else if is_fixed {
            write_value(out, element);
        } else {
            let start = out.len();
            out.extend_from_slice(&[0; 4]);
            write_value(out, element);
            let length = (out.len() - start - 4) as u32;
            out[start..start + 4].copy_from_slice(&length.to_le_bytes());
        }
    }
}

/// Reads what `write_value` wrote; `bytes` is exactly one value, not NULL.
#[inline]
pub fn read_value(bytes: &[u8], ty: SqlType) -> Result<Datum, ValueError> {
    Ok(match ty {
        SqlType::Bool => Datum::Bool(fixed::<1>(bytes)?[0] != 0),
        SqlType::Int2 => Datum::Int2(i16::from_le_bytes(fixed(bytes)?)),
        SqlType::Int4 => Datum::Int4(i32::from_le_bytes(fixed(bytes)?)),
        SqlType::Int8 => Datum::Int8(i64::from_le_bytes(fixed(bytes)?)),
        SqlType::Float4 => Datum::Float4(f32::from_le_bytes(fixed(bytes)?)),
        SqlType::Float8 => Datum::Float8(f64::from_le_bytes(fixed(bytes)?)),
        SqlType::Numeric => Datum::Numeric(Numeric::from_sortable(bytes)?),
        SqlType::Bytea | SqlType::Tid => Datum::Bytea(bytes.into()),
        SqlType::Range(ty) => range::bytes::read_stored(bytes, ty)?,
        SqlType::Date => Datum::Date(i32::from_le_bytes(fixed(bytes)?)),
        SqlType::Money => Datum::Money(i64::from_le_bytes(fixed(bytes)?)),
        SqlType::Timetz => Datum::Timetz(TimeTz::from_bits(i64::from_le_bytes(fixed(bytes)?))),
        SqlType::Time => Datum::Time(i64::from_le_bytes(fixed(bytes)?)),
        SqlType::Timestamp => Datum::Timestamp(i64::from_le_bytes(fixed(bytes)?)),
        SqlType::Timestamptz => Datum::Timestamptz(i64::from_le_bytes(fixed(bytes)?)),
        SqlType::Interval => Datum::Interval(read_interval(bytes)?),
        SqlType::Uuid => Datum::Uuid(fixed(bytes)?),
        SqlType::Json => Datum::Json(text(bytes)?.into()),
        SqlType::Jsonb => Datum::Jsonb(text(bytes)?.into()),
        SqlType::Enum(_) => Datum::Enum(text(bytes)?.into()),
        SqlType::Array(element) => Datum::Array(Box::new(read_array(bytes, *element)?)),
        SqlType::Vector => Datum::Vector(stored_elements(bytes, f32::from_le_bytes)?),
        SqlType::Halfvec => Datum::Halfvec(stored_elements(bytes, half::f16::from_le_bytes)?),
        SqlType::Sparsevec => Datum::Sparsevec(Box::new(SparseVector::from_stored(bytes)?)),
        SqlType::Bit | SqlType::Varbit => Datum::Bit(Box::new(BitString::from_stored(bytes)?)),
        SqlType::Void => Datum::Null,
        _ if ty.is_oid_like() => Datum::Oid(u32::from_le_bytes(fixed(bytes)?)),
        _ => Datum::Text(text(bytes)?.into()),
    })
}

/// Reads the consecutive elements of a dense vector.
fn stored_elements<const N: usize, T>(
    bytes: &[u8],
    element: impl Fn([u8; N]) -> T,
) -> Result<Box<[T]>, ValueError> {
    match bytes.as_chunks::<N>() {
        (elements, []) if !elements.is_empty() => {
            Ok(elements.iter().map(|bytes| element(*bytes)).collect())
        }
        _ => Err(malformed()),
    }
}

/// The stored bytes of an interval.
pub(crate) fn read_interval(bytes: &[u8]) -> Result<Interval, ValueError> {
    let bytes: [u8; 16] = fixed(bytes)?;
    let (micros, rest) = bytes.split_first_chunk::<8>().ok_or_else(malformed)?;
    let (days, months) = rest.split_first_chunk::<4>().ok_or_else(malformed)?;
    Ok(Interval {
        months: i32::from_le_bytes(fixed(months)?),
        days: i32::from_le_bytes(*days),
        micros: i64::from_le_bytes(*micros),
    })
}

/// A view of a stored array.
pub(crate) struct StoredArray<'a> {
    pub lower_bound: i32,
    /// The inner dimensions, as in `ArrayValue::inner`.
    pub inner: Box<[Dimension]>,
    pub count: usize,
    /// One bit for each element, set where it is NULL.
    pub bitmap: &'a [u8],
    /// The elements that are not NULL.
    pub elements: &'a [u8],
}

impl<'a> StoredArray<'a> {
    #[inline]
    pub fn open(bytes: &'a [u8]) -> Result<StoredArray<'a>, ValueError> {
        let (lower_bound, rest) = bytes.split_first_chunk::<4>().ok_or_else(malformed)?;
        let (count, mut rest) = rest.split_first_chunk::<4>().ok_or_else(malformed)?;
        let mut count = u32::from_le_bytes(*count);
        let mut inner = Box::default();
        if count & MORE_DIMENSIONS != 0 {
            (count, inner, rest) = read_dimensions(count ^ MORE_DIMENSIONS, rest)?;
        }
        let count = count as usize;
        let (bitmap, elements) = rest.split_at_checked(count.div_ceil(8)).ok_or_else(malformed)?;
        let lower_bound = i32::from_le_bytes(*lower_bound);
        Ok(StoredArray { lower_bound, inner, count, bitmap, elements })
    }

    pub fn is_null(&self, element: usize) -> bool {
        self.bitmap[element / 8] & (1 << (element % 8)) != 0
    }
}

/// The number of elements, the inner dimensions, and the remaining bytes.
type Dimensions<'b> = (u32, Box<[Dimension]>, &'b [u8]);

/// Reads the number of elements and the inner dimensions, and returns the remaining bytes.
#[cold]
fn read_dimensions(n: u32, bytes: &[u8]) -> Result<Dimensions<'_>, ValueError> {
    let n = n as usize;
    if !(2..=DIMENSIONS_MAX).contains(&n) {
        return Err(malformed());
    }
    let (numbers, rest) = bytes.split_at_checked(4 * (2 * n - 1)).ok_or_else(malformed)?;
    let numbers: Vec<u32> =
        numbers.as_chunks().0.iter().map(|it| u32::from_le_bytes(*it)).collect();
    let (lengths, lower_bounds) = numbers.split_at(n);
    let count = n_elements(lengths.iter().map(|it| i64::from(*it))).map_err(|_| malformed())?;
    if count == 0 {
        return Err(malformed());
    }
    let inner = lengths[1..].iter().zip(lower_bounds);
    let inner =
        inner.map(|(length, bound)| Dimension { length: *length, lower_bound: *bound as i32 });
    Ok((count as u32, inner.collect(), rest))
}

fn read_array(bytes: &[u8], element: SqlType) -> Result<ArrayValue, ValueError> {
    let array = StoredArray::open(bytes)?;
    let (count, mut rest) = (array.count, array.elements);
    let mut elements = Vec::with_capacity(count);
    for i in 0..count {
        if array.is_null(i) {
            elements.push(Datum::Null);
            continue;
        }
        let length = match fixed_width(element) {
            Some(width) => width,
            None => {
                let (length, after) = rest.split_first_chunk::<4>().ok_or_else(malformed)?;
                rest = after;
                u32::from_le_bytes(*length) as usize
            }
        };
        let (value, after) = rest.split_at_checked(length).ok_or_else(malformed)?;
        rest = after;
        elements.push(read_value(value, element)?);
    }
    if !rest.is_empty() {
        return Err(malformed());
    }
    Ok(ArrayValue { element, lower_bound: array.lower_bound, elements, inner: array.inner })
}

fn fixed<const N: usize>(bytes: &[u8]) -> Result<[u8; N], ValueError> {
    bytes.try_into().map_err(|_| malformed())
}

fn text(bytes: &[u8]) -> Result<&str, ValueError> {
    std::str::from_utf8(bytes).map_err(|_| malformed())
}

/// Returns the error for a malformed row.
pub fn malformed() -> ValueError {
    ValueError::new(ValueErrorKind::Internal, "malformed stored row")
}
