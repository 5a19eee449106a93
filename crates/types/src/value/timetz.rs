//! `time with time zone`: a time of day with a fixed offset from UTC.

use serde::{Deserialize, Serialize};

use super::calendar::{MICROS_PER_DAY, MICROS_PER_SECOND};

/// A time of day and its offset in one integer, whose order is the order of the SQL type.
///
/// The high bits hold the time in UTC, not reduced to one day. The low bits hold the offset,
/// westward and biased to be positive. Rows, keys and Arrow columns store this integer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TimeTz(i64);

impl TimeTz {
    /// Number of low bits that hold the offset.
    pub const OFFSET_BITS: u32 = 21;

    const OFFSET_BIAS: i32 = 1 << (TimeTz::OFFSET_BITS - 1);

    /// Builds a value from microseconds since local midnight and seconds east of UTC.
    ///
    /// Returns `None` if the time is not within a day, or the offset exceeds about 12 days.
    pub fn new(micros: i64, offset: i32) -> Option<TimeTz> {
        let fits = (0..=MICROS_PER_DAY).contains(&micros)
            && offset.unsigned_abs() < TimeTz::OFFSET_BIAS.unsigned_abs();
        fits.then(|| {
            let utc = micros - i64::from(offset) * MICROS_PER_SECOND;
            TimeTz((utc << TimeTz::OFFSET_BITS) | i64::from(TimeTz::OFFSET_BIAS - offset))
        })
    }

    /// Restores a value from the result of `to_bits`.
    pub const fn from_bits(bits: i64) -> TimeTz {
        TimeTz(bits)
    }

    /// Returns the stored integer.
    pub const fn to_bits(self) -> i64 {
        self.0
    }

    /// Returns the microseconds since local midnight.
    pub fn micros(self) -> i64 {
        self.utc_micros() + i64::from(self.offset()) * MICROS_PER_SECOND
    }

    /// Returns the microseconds since midnight UTC, which may be negative or exceed a day.
    pub const fn utc_micros(self) -> i64 {
        self.0 >> TimeTz::OFFSET_BITS
    }

    /// Returns the offset in seconds east of UTC.
    pub const fn offset(self) -> i32 {
        TimeTz::OFFSET_BIAS - (self.0 & ((1 << TimeTz::OFFSET_BITS) - 1)) as i32
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn values_keep_their_parts_and_order_by_utc_then_offset(
            parts in prop::array::uniform2((0..=24i64, -167..=167i32)),
        ) {
            let parts = parts.map(|(hour, zone)| (hour * 3600 * MICROS_PER_SECOND, zone * 3600));
            let values = parts.map(|(micros, offset)| TimeTz::new(micros, offset).expect("valid"));
            prop_assert_eq!(values.map(|value| (value.micros(), value.offset())), parts);
            let keys = parts.map(|(micros, east)| (micros - i64::from(east) * 1_000_000, -east));
            prop_assert_eq!(values[0].cmp(&values[1]), keys[0].cmp(&keys[1]));
        }
    }
}
