//! The terms of ranges (docs/adr/0061).
//!
//! `Bound::coordinate` maps bounds to a line of 16 hexadecimal digits. A cell is the part of the
//! line with a common prefix, and its term is that prefix. A range has the few smallest cells that
//! cover it. If two ranges overlap or meet, a cell of one is a prefix of a cell of the other.

use cortex_shard_api::value::range::Bound;

/// The term of an empty range.
pub(super) const EMPTY: &[u8] = b"-";

/// More cells fit a range more closely, but each needs an index entry.
const CELLS_MAX: u64 = 3;

const DIGITS: u32 = 16;
const DIGIT_BITS: u32 = 4;

/// Returns the cells that cover the values between two bounds.
pub(super) fn covering((lower, upper): (&Bound, &Bound)) -> Vec<Vec<u8>> {
    let (low, high) = (lower.coordinate(), upper.coordinate());
    let mut levels = (0..DIGITS).map(|n_dropped| {
        (DIGITS - n_dropped, low >> (n_dropped * DIGIT_BITS), high >> (n_dropped * DIGIT_BITS))
    });
    let Some((n_digits, first, last)) = levels.find(|it| it.2.saturating_sub(it.1) < CELLS_MAX)
    else {
        return vec![Vec::new()];
    };
    let digits = |cell: u64| {
        (0..n_digits).rev().map(|at| b'a' + (cell >> (at * DIGIT_BITS) & 0xf) as u8).collect()
    };
    (first..=last).map(digits).collect()
}

/// Returns the terms of which each range that touches these bounds has one. The flag is true if
/// longer terms match too.
pub(super) fn touching(ends: (&Bound, &Bound)) -> Vec<(Vec<u8>, bool)> {
    let mut terms = Vec::new();
    for cell in covering(ends) {
        terms.extend((0..cell.len()).map(|length| (cell[..length].to_vec(), false)));
        terms.push((cell, true));
    }
    terms.sort_unstable();
    terms.dedup();
    terms
}
