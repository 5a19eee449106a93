//! Encodes array dimensions inside Arrow lists.
//!
//! A List holds only elements, which suffices for almost every array. An array with several
//! dimensions, or with a lower bound other than 1, starts with a header. Each header element
//! encodes one bit: NULL is 1, and any other value is 0.
//!
//! | bits, lowest first | content |
//! |---|---|
//! | 32 | `MARK` |
//! | 3 | the number of dimensions |
//! | 5 for a bit count, then that many | the length of a dimension |
//! | 1, and 32 if it is set | its lower bound, if that is not 1 |
//!
//! A one-dimensional array whose own elements begin like `MARK` also gets a header, to avoid
//! ambiguity. Only the column builder and `datum_at` write and read lists.

use arrow::array::Array;

use crate::{
    row::StoredArray,
    value::{
        Dimension,
        array::{DIMENSIONS_SINCE, n_elements},
    },
    version::is_spoken_by_all,
};

/// Its lowest bit is set: an array whose first element is not NULL has just elements.
const MARK: u32 = 0x5a3c_96e5;

const MARK_BITS: u32 = 32;
const COUNT_BITS: u32 = 3;
const WIDTH_BITS: u32 = 5;
const BOUND_BITS: u32 = 32;

/// The dimension header of a list.
pub(super) struct Front {
    pub lower_bound: i32,
    pub inner: Box<[Dimension]>,
    /// Number of elements in the header.
    pub length: usize,
}

/// Returns the header elements for a stored array. True means NULL.
#[inline]
pub(super) fn front_of(array: &StoredArray<'_>) -> Vec<bool> {
    let is_marked = || may_be_marked(array.count) && array.bitmap.starts_with(&MARK.to_le_bytes());
    let is_odd = array.count > 0 && (array.lower_bound != 1 || is_marked());
    // The previous release would read a header as elements, and has only one-dimensional arrays.
    let has_front = !array.inner.is_empty() || is_odd && is_spoken_by_all(DIMENSIONS_SINCE);
    if has_front { written(array) } else { Vec::new() }
}

#[cold]
fn written(array: &StoredArray<'_>) -> Vec<bool> {
    let n_inner: usize = array.inner.iter().map(|it| it.length as usize).product();
    let length = (array.count / n_inner) as u32;
    let first = Dimension { length, lower_bound: array.lower_bound };
    let mut bits = Vec::new();
    let mut put = |value: u32, width: u32| bits.extend((0..width).map(|bit| value >> bit & 1 == 1));
    put(MARK, MARK_BITS);
    put(1 + array.inner.len() as u32, COUNT_BITS);
    for dimension in [first].iter().chain(&array.inner) {
        let width = u32::BITS - dimension.length.leading_zeros();
        put(width, WIDTH_BITS);
        put(dimension.length, width);
        put(u32::from(dimension.lower_bound != 1), 1);
        if dimension.lower_bound != 1 {
            put(dimension.lower_bound as u32, BOUND_BITS);
        }
    }
    bits
}

/// Reads the header of a list. Returns `None` if it has no header.
#[inline]
pub(super) fn read(list: &dyn Array) -> Option<Front> {
    if list.is_empty() || list.is_valid(0) { None } else { read_front(list) }
}

/// Whether so many elements are enough for `is_marked`.
pub(super) fn may_be_marked(n_elements: usize) -> bool {
    n_elements >= MARK_BITS as usize
}

/// Returns true if the list's first elements look like `MARK`.
pub(super) fn is_marked(list: &dyn Array) -> bool {
    Bits { list, at: 0 }.take(MARK_BITS) == Some(MARK)
}

#[cold]
fn read_front(list: &dyn Array) -> Option<Front> {
    let mut bits = Bits { list, at: 0 };
    if bits.take(MARK_BITS)? != MARK {
        return None;
    }
    let mut dimensions = Vec::new();
    for _ in 0..bits.take(COUNT_BITS)? {
        let width = bits.take(WIDTH_BITS)?;
        let length = bits.take(width)?;
        let lower_bound = match bits.take(1)? {
            0 => 1,
            _ => bits.take(BOUND_BITS)? as i32,
        };
        dimensions.push(Dimension { length, lower_bound });
    }
    let (first, inner) = dimensions.split_first()?;
    let count = n_elements(dimensions.iter().map(|it| i64::from(it.length))).ok()?;
    // Lists from the previous release may have ordinary elements that begin like a header.
    let is_front = count > 0 && count == list.len() - bits.at;
    is_front.then(|| Front { lower_bound: first.lower_bound, inner: inner.into(), length: bits.at })
}

struct Bits<'a> {
    list: &'a dyn Array,
    at: usize,
}

impl Bits<'_> {
    /// The next bits; `None` if there are fewer.
    fn take(&mut self, n: u32) -> Option<u32> {
        let end = self.at + n as usize;
        if end > self.list.len() {
            return None;
        }
        let bits = (self.at..end).zip(0..).map(|(at, bit)| u32::from(self.list.is_null(at)) << bit);
        let value = bits.sum();
        self.at = end;
        Some(value)
    }
}
