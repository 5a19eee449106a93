//! The hash of PARTITION BY HASH.
//!
//! It equals PostgreSQL's on a little-endian machine, because a dump loads each row directly into the
//! partition that it came from. Stored rows depend on it, so it is frozen.

use cortex_shard_api::{
    Datum, SqlType, ValueErrorKind,
    value::{
        ValueSettings,
        binary::{EPOCH_2000_DAYS, EPOCH_2000_MICROS},
        text,
    },
};

use super::{
    call::{Call, Result, error},
    compare::interval_key,
    hashes::hash,
    table::{Entry, scalar},
    values::int,
};

const SEED: u64 = 0x7a5b_2236_7996_dcfd;

pub(super) const FUNCTIONS: &[Entry] =
    &[scalar(&["satisfies_hash_partition"], satisfies_hash_partition).since(14)];

/// True for the types whose hash does not depend on the database, as an enum's OID does.
pub fn can_hash(ty: SqlType) -> bool {
    use SqlType::{
        Bool, Bpchar, Bytea, Date, Float4, Float8, Interval, Name, Numeric, Text, Time, Timestamp,
        Timestamptz, Uuid, Varchar,
    };
    let ty = ty.element().unwrap_or(ty);
    ty.is_integer()
        || ty.is_oid_like()
        || matches!(ty, Bool | Float4 | Float8 | Numeric | Uuid)
        || matches!(ty, Bpchar | Bytea | Name | Text | Varchar)
        || matches!(ty, Date | Interval | Time | Timestamp | Timestamptz)
}

/// Combines the hashes of the values of a key. NULL contributes nothing.
pub fn row_hash<'v>(values: impl Iterator<Item = (&'v Datum, SqlType)>) -> Result<u64> {
    values.filter(|it| !it.0.is_null()).try_fold(0_u64, |sum, (value, ty)| {
        let mixed = [0x49a0_f4dd_15e5_a8e3, sum << 54, sum >> 7];
        Ok(sum ^ mixed.into_iter().fold(value_hash(value, ty)?, u64::wrapping_add))
    })
}

fn value_hash(value: &Datum, ty: SqlType) -> Result<u64> {
    let since_2000 = |micros: i64| match micros {
        i64::MIN | i64::MAX => micros,
        _ => micros.wrapping_sub(EPOCH_2000_MICROS),
    };
    Ok(match value {
        Datum::Null => 0,
        Datum::Bool(value) => integer_hash((*value).into()),
        Datum::Int2(value) => integer_hash((*value).into()),
        Datum::Int4(value) | Datum::Date(value @ (i32::MIN | i32::MAX)) => {
            integer_hash((*value).into())
        }
        Datum::Int8(value) | Datum::Time(value) => integer_hash(*value),
        Datum::Oid(value) => integer_hash(value.cast_signed().into()),
        Datum::Date(days) => integer_hash(days.wrapping_sub(EPOCH_2000_DAYS).into()),
        Datum::Timestamp(micros) | Datum::Timestamptz(micros) => integer_hash(since_2000(*micros)),
        Datum::Interval(value) => integer_hash(interval_key(*value) as i64),
        Datum::Float4(value) => float_hash((*value).into()),
        Datum::Float8(value) => float_hash(*value),
        Datum::Numeric(_) => {
            let mut digits = String::new();
            text::format(value, ty, &ValueSettings::default(), &mut digits);
            numeric_hash(&digits)
        }
        Datum::Text(text) if ty == SqlType::Bpchar => {
            hash(text.trim_end_matches(' ').as_bytes(), SEED)
        }
        Datum::Text(text) if can_hash(ty) || ty == SqlType::Unknown => hash(text.as_bytes(), SEED),
        Datum::Bytea(bytes) => hash(bytes, SEED),
        Datum::Uuid(bytes) => hash(bytes, SEED),
        Datum::Array(array) => array.elements.iter().try_fold(1_u64, |sum, element| {
            value_hash(element, array.element).map(|it| sum.wrapping_mul(31).wrapping_add(it))
        })?,
        _ => {
            let message = format!("type {} cannot be a key of PARTITION BY HASH", ty.sql_name());
            return error(ValueErrorKind::Unsupported, message);
        }
    })
}

/// Equal integers of all widths have the same hash.
fn integer_hash(value: i64) -> u64 {
    let high = if value < 0 { !(value >> 32) } else { value >> 32 };
    hash(&((value ^ high) as u32).to_le_bytes(), SEED)
}

fn float_hash(value: f64) -> u64 {
    if value == 0.0 {
        return SEED;
    }
    hash(&(if value.is_nan() { f64::NAN } else { value }).to_le_bytes(), SEED)
}

/// Hashes the digits in base 10,000 without zeros at either end, and their weight.
fn numeric_hash(text: &str) -> u64 {
    let text = text.trim_start_matches('-');
    if !text.starts_with(|it: char| it.is_ascii_digit()) {
        return SEED;
    }
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let digit = |decimals: &[u8]| decimals.iter().fold(0, |n, it| 10 * n + u16::from(it - b'0'));
    let padded = |decimals: &[u8]| digit(decimals) * 10_u16.pow(4 - decimals.len() as u32);
    let mut digits = Vec::from_iter(whole.as_bytes().rchunks(4).rev().map(digit));
    let n_whole = digits.len() as i64;
    digits.extend(fraction.as_bytes().chunks(4).map(padded));
    let ends = (digits.iter().position(|it| *it != 0), digits.iter().rposition(|it| *it != 0));
    let (Some(first), Some(last)) = ends else { return SEED - 1 };
    let bytes = Vec::from_iter(digits[first..=last].iter().flat_map(|it| it.to_le_bytes()));
    hash(&bytes, SEED) ^ (n_whole - 1 - first as i64).cast_unsigned()
}

/// (table, modulus, remainder, values) → boolean. The values must have the types of the key.
fn satisfies_hash_partition(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let invalid = |message: &str| error(ValueErrorKind::InvalidParameter, message.to_owned());
    if args.iter().take(3).any(Datum::is_null) {
        return Ok(Datum::Bool(false));
    }
    match (int(&args[1])?, int(&args[2])?) {
        (..=0, _) => {
            invalid("modulus for hash partition must be an integer value greater than zero")
        }
        (_, ..0) => invalid(
            "remainder for hash partition must be an integer value greater than or equal to zero",
        ),
        (modulus, remainder) if remainder >= modulus => {
            invalid("remainder for hash partition must be less than modulus")
        }
        (modulus, remainder) => {
            let hash = row_hash(args.iter().zip(call.args.iter().copied()).skip(3))?;
            Ok(Datum::Bool(hash % modulus.unsigned_abs() == remainder.unsigned_abs()))
        }
    }
}
