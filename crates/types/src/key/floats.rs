//! Maps floats to unsigned integers that sort in the same order.

/// A number that orders as the value does: -0 is 0, NaN is the greatest. Never 0 for a finite value.
pub(crate) fn ordered_f32(value: f32) -> u32 {
    let bits = (if value.is_nan() { f32::NAN.abs() } else { value + 0.0 }).to_bits();
    if bits >> 31 == 1 { !bits } else { bits | 1 << 31 }
}

pub(super) fn f32_of_ordered(ordered: u32) -> f32 {
    f32::from_bits(if ordered >> 31 == 1 { ordered & !(1 << 31) } else { !ordered })
}
