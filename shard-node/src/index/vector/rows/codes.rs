//! Dictionary encoding of a full chunk's text, numeric and uuid columns: the sorted distinct
//! values, and a code per row.
//!
//! A comparison with a constant becomes a lookup and a scan over 16-bit codes. Any other condition
//! on one column is evaluated once per distinct value. The encoding is an Arrow dictionary whose
//! values are sorted by their bytes, which is how PostgreSQL orders these types.

use std::sync::Arc;

use arrow::{
    array::{Array, ArrayRef, AsArray, DictionaryArray, PrimitiveArray, UInt32Array},
    buffer::{BooleanBuffer, Buffer},
    compute::{SortOptions, sort_to_indices, take},
    datatypes::{DataType, UInt16Type},
    error::ArrowError,
};
use datafusion::logical_expr::Operator;

/// A column of codes.
#[derive(Clone, Copy)]
pub(super) struct Codes<'a>(&'a DictionaryArray<UInt16Type>);

/// `value operator constant`, by bytes.
#[derive(Debug)]
pub(super) struct Bound {
    pub operator: Operator,
    pub constant: Box<[u8]>,
    /// Trailing bytes of each value that comparisons ignore: the display scale of numerics.
    pub ignored: usize,
}

/// The column as codes, if it is one of bytes and less than 65,536 rows long.
pub(super) fn encode(array: &ArrayRef) -> Result<ArrayRef, ArrowError> {
    let is_bytes = matches!(
        array.data_type(),
        DataType::Utf8 | DataType::Binary | DataType::FixedSizeBinary(_)
    );
    if !is_bytes || array.len() > usize::from(u16::MAX) {
        return Ok(array.clone());
    }
    let options = SortOptions { descending: false, nulls_first: true };
    let order = sort_to_indices(array, Some(options), None)?;
    let mut codes = vec![0; array.len()];
    let mut distinct: Vec<u32> = Vec::new();
    for row in order.values().iter().skip(array.null_count()) {
        let is_new = |last: &u32| bytes_at(array, *last as usize) != bytes_at(array, *row as usize);
        if distinct.last().is_none_or(is_new) {
            distinct.push(*row);
        }
        codes[*row as usize] = (distinct.len() - 1) as u16;
    }
    let values = take(array, &UInt32Array::from(distinct), None)?;
    let codes = PrimitiveArray::<UInt16Type>::new(codes.into(), array.nulls().cloned());
    Ok(Arc::new(DictionaryArray::try_new(codes, values)?))
}

/// The column with a value for each row.
pub(super) fn decode(array: &ArrayRef) -> Result<ArrayRef, ArrowError> {
    match Codes::of(array) {
        Some(Codes(codes)) => take(codes.values(), codes.keys(), None),
        None => Ok(array.clone()),
    }
}

fn bytes_at(array: &dyn Array, row: usize) -> &[u8] {
    match array.data_type() {
        DataType::Utf8 => array.as_string::<i32>().value(row).as_bytes(),
        DataType::Binary => array.as_binary::<i32>().value(row),
        _ => array.as_fixed_size_binary().value(row),
    }
}

impl<'a> Codes<'a> {
    pub fn of(array: &'a ArrayRef) -> Option<Codes<'a>> {
        array.as_dictionary_opt().map(Codes)
    }

    /// The distinct values, ascending.
    pub fn values(&self) -> &'a ArrayRef {
        self.0.values()
    }

    /// Returns the rows whose value is within the bound. NULL never is.
    pub fn within(&self, bound: &Bound) -> BooleanBuffer {
        let n_values = self.values().len();
        let first = |is_before: fn(&[u8], &[u8]) -> bool| {
            let (mut from, mut to) = (0, n_values);
            while from < to {
                let middle = from + (to - from) / 2;
                let value = bytes_at(self.values(), middle);
                let value = &value[..value.len().saturating_sub(bound.ignored)];
                if is_before(value, &bound.constant) { from = middle + 1 } else { to = middle }
            }
            from
        };
        let equal = || first(|value, constant| value < constant);
        let above = || first(|value, constant| value <= constant);
        let (from, to) = match bound.operator {
            Operator::Lt => (0, equal()),
            Operator::LtEq => (0, above()),
            Operator::Gt => (above(), n_values),
            Operator::GtEq => (equal(), n_values),
            _ => (equal(), above()),
        };
        let is_inside = bound.operator != Operator::NotEq;
        if from == to && is_inside {
            return BooleanBuffer::new_unset(self.0.len());
        }
        // One comparison for both ends: what is below the first wraps around.
        let (from, len) = (from as u16, (to - from) as u16);
        self.rows(|code| (code.wrapping_sub(from) < len) == is_inside, false)
    }

    /// Returns the rows whose value is selected in `values`. `null` selects NULL.
    pub fn among(&self, values: &BooleanBuffer, null: bool) -> BooleanBuffer {
        // Rows with NULL have code 0, even if there is no value.
        let holds = values.iter().chain([false]).collect::<Vec<_>>();
        self.rows(|code| holds[usize::from(code)], null)
    }

    /// Returns the rows whose code satisfies `holds`. It computes a byte per row and then a bit, so
    /// that the compiler vectorizes both steps.
    fn rows(&self, holds: impl Fn(u16) -> bool, null: bool) -> BooleanBuffer {
        let codes = self.0.keys().values();
        let mut flags = codes.iter().map(|code| u8::from(holds(*code))).collect::<Vec<_>>();
        flags.resize(codes.len().next_multiple_of(8), 0);
        let (eights, _) = flags.as_chunks::<8>();
        // The product has the lowest bits of all eight bytes side by side at its top.
        let bits = |eight: &[u8; 8]| {
            (u64::from_le_bytes(*eight).wrapping_mul(0x0102_0408_1020_4080) >> 56) as u8
        };
        let bits = eights.iter().map(bits).collect::<Vec<_>>();
        let holds = BooleanBuffer::new(Buffer::from_vec(bits), 0, codes.len());
        match self.0.nulls() {
            Some(known) if null => &holds | &!known.inner(),
            Some(known) => &holds & known.inner(),
            None => holds,
        }
    }

    pub fn has_null(&self) -> bool {
        self.0.null_count() > 0
    }
}
