//! Functions and operators on bit strings, and their casts from and to integers.

use cortex_shard_api::{Datum, SqlType, TypeMod, ValueError, ValueErrorKind, value::BitString};

use super::{
    call::{Call, Result, error, invalid_parameter},
    table::{Entry, scalar},
    values::{int, int4, make_int, unexpected},
};
use crate::distance;

pub(super) const FUNCTIONS: &[Entry] = &[
    scalar(&["hamming_distance"], |_, args| {
        let (a, b) = vectors(args)?;
        Ok(Datum::Float8(distance::hamming(a.bytes(), b.bytes()) as f64))
    }),
    scalar(&["jaccard_distance"], |_, args| {
        let (a, b) = vectors(args)?;
        Ok(Datum::Float8(distance::jaccard(a.bytes(), b.bytes())))
    }),
    scalar(&["bitand"], |_, args| merge(args, "AND", |a, b| a & b)),
    scalar(&["bitor"], |_, args| merge(args, "OR", |a, b| a | b)),
    scalar(&["bitxor"], |_, args| merge(args, "XOR", |a, b| a ^ b)),
    scalar(&["bitnot"], |_, args| {
        let inverted = bits(&args[0])?.bytes().iter().map(|byte| !*byte).collect::<Vec<_>>();
        Ok(make(BitString::new(bits(&args[0])?.len(), inverted)))
    }),
    scalar(&["bitshiftleft"], |_, args| shift(bits(&args[0])?, i64::from(int4(&args[1])?))),
    scalar(&["bitshiftright"], |_, args| shift(bits(&args[0])?, -i64::from(int4(&args[1])?))),
    scalar(&["bitcat"], concat),
    scalar(&["length", "bit_length"], |_, args| Ok(Datum::Int4(bits(&args[0])?.len() as i32)))
        .total(),
    scalar(&["octet_length"], |_, args| Ok(Datum::Int4(bits(&args[0])?.bytes().len() as i32)))
        .total(),
    scalar(&["bit_count"], |_, args| {
        let ones = bits(&args[0])?.bytes().iter().map(|byte| i64::from(byte.count_ones()));
        Ok(Datum::Int8(ones.sum()))
    }),
    scalar(&["bitcmp", "varbitcmp"], super::compare::order),
    scalar(&["get_bit"], |_, args| {
        let at = index(bits(&args[0])?, int4(&args[1])?)?;
        Ok(Datum::Int4(i32::from(bits(&args[0])?.bits().nth(at).unwrap_or_default())))
    }),
    scalar(&["set_bit"], set_bit),
    scalar(&["substring"], substring).total_in(0),
    scalar(&["position"], position).total(),
    scalar(&["overlay"], overlay),
    scalar(&["int4", "int8"], |call, args| to_integer(bits(&args[0])?, call.returns)),
];

fn bits(value: &Datum) -> Result<&BitString> {
    match value {
        Datum::Bit(bits) => Ok(bits),
        other => Err(unexpected("a bit string", other)),
    }
}

fn make(bits: BitString) -> Datum {
    Datum::Bit(Box::new(bits))
}

/// Returns the error 22000 with pgvector's message.
pub fn different_lengths(left: u32, right: u32) -> ValueError {
    ValueError::new(
        ValueErrorKind::DataException,
        format!("different bit lengths {left} and {right}"),
    )
}

/// Two strings of the same length, as pgvector's functions want them.
fn vectors(args: &[Datum]) -> Result<(&BitString, &BitString)> {
    let (a, b) = (bits(&args[0])?, bits(&args[1])?);
    if a.len() == b.len() { Ok((a, b)) } else { Err(different_lengths(a.len(), b.len())) }
}

fn merge(args: &[Datum], verb: &str, operation: fn(u8, u8) -> u8) -> Result<Datum> {
    merged(bits(&args[0])?, bits(&args[1])?, verb, operation).map(make)
}

fn merged(
    a: &BitString,
    b: &BitString,
    verb: &str,
    operation: fn(u8, u8) -> u8,
) -> Result<BitString> {
    if a.len() != b.len() {
        let message = format!("cannot {verb} bit strings of different sizes");
        return error(ValueErrorKind::StringLengthMismatch, message);
    }
    let bytes = a.bytes().iter().zip(b.bytes()).map(|(a, b)| operation(*a, *b));
    Ok(BitString::new(a.len(), bytes.collect::<Vec<_>>()))
}

/// Combines two values for the aggregate `bit_and`, `bit_or` or `bit_xor`.
pub fn fold(aggregate: &str, a: &BitString, b: &BitString) -> Result<Datum> {
    match aggregate {
        "bit_and" => merged(a, b, "AND", |a, b| a & b),
        "bit_or" => merged(a, b, "OR", |a, b| a | b),
        _ => merged(a, b, "XOR", |a, b| a ^ b),
    }
    .map(make)
}

/// To the left, or to the right for less than 0; zeros come in, the length stays.
fn shift(string: &BitString, by: i64) -> Result<Datum> {
    let len = i64::from(string.len());
    let all: Vec<bool> = string.bits().collect();
    let shifted = (0..len).map(|at| usize::try_from(at + by).ok().and_then(|at| all.get(at)));
    Ok(make(BitString::from_bits(shifted.map(|bit| bit.copied().unwrap_or_default()))))
}

fn concat(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let (a, b) = (bits(&args[0])?, bits(&args[1])?);
    if u64::from(a.len()) + u64::from(b.len()) > i32::MAX as u64 {
        return error(
            ValueErrorKind::LimitExceeded,
            "bit string length exceeds the maximum allowed",
        );
    }
    Ok(make(BitString::from_bits(a.bits().chain(b.bits()))))
}

fn index(string: &BitString, at: i32) -> Result<usize> {
    match usize::try_from(at) {
        Ok(found) if found < string.len() as usize => Ok(found),
        _ => error(
            ValueErrorKind::ArraySubscript,
            format!("bit index {at} out of valid range (0..{})", i64::from(string.len()) - 1),
        ),
    }
}

fn set_bit(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let string = bits(&args[0])?;
    let at = index(string, int4(&args[1])?)?;
    let new = match int4(&args[2])? {
        0 => false,
        1 => true,
        _ => return invalid_parameter("new bit must be 0 or 1"),
    };
    let changed = string.bits().enumerate().map(|(n, bit)| if n == at { new } else { bit });
    Ok(make(BitString::from_bits(changed)))
}

fn substring(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let string = bits(&args[0])?;
    let start = i64::from(int4(&args[1])?);
    let end = match args.get(2) {
        Some(length) => match i64::from(int4(length)?) {
            length if length < 0 => {
                let message = "negative substring length not allowed";
                return error(ValueErrorKind::SubstringLength, message);
            }
            length => start + length,
        },
        None => i64::MAX,
    };
    let inside = (1i64..).zip(string.bits()).filter(|(at, _)| (start..end).contains(at));
    Ok(make(BitString::from_bits(inside.map(|(_, bit)| bit))))
}

/// Replaces `length` bits of the first string with the second. `length` defaults to the second
/// string's length.
fn overlay(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let (string, new) = (bits(&args[0])?, bits(&args[1])?);
    let start = i64::from(int4(&args[2])?);
    if start < 1 {
        let message = "negative substring length not allowed";
        return error(ValueErrorKind::SubstringLength, message);
    }
    let length =
        args.get(3).map_or(Ok(i64::from(new.len())), |length| int4(length).map(i64::from))?;
    let before = usize::try_from(start - 1).unwrap_or(usize::MAX);
    let after = usize::try_from((start - 1 + length).max(0)).unwrap_or(usize::MAX);
    let bits = string.bits().take(before).chain(new.bits()).chain(string.bits().skip(after));
    Ok(make(BitString::from_bits(bits)))
}

/// Where the second string begins in the first, from 1; 0 if nowhere.
fn position(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let (string, wanted) = (bits(&args[0])?, bits(&args[1])?);
    let (string, wanted): (Vec<bool>, Vec<bool>) =
        (string.bits().collect(), wanted.bits().collect());
    let found = match (string.is_empty(), wanted.is_empty()) {
        (true, _) => None,
        (false, true) => Some(0),
        (false, false) => string.windows(wanted.len()).position(|window| {
            cortex_limits::poll();
            window == wanted
        }),
    };
    Ok(Datum::Int4(found.map_or(0, |at| at as i32 + 1)))
}

/// The string as a number in two's complement of the type's width; shorter ones are not negative.
pub(crate) fn to_integer(string: &BitString, to: SqlType) -> Result<Datum> {
    let width = if to == SqlType::Int8 { 64 } else { 32 };
    if string.len() > width {
        return Err(ValueError::out_of_range(to.sql_name()));
    }
    let number = string.bits().fold(0u64, |number, bit| number << 1 | u64::from(bit));
    make_int(if width == 64 { number as i64 } else { i64::from(number as u32 as i32) }, to)
}

/// Returns the lowest n bits of a number for `bit(n)`, sign-extended on the left.
pub(crate) fn from_integer(number: &Datum, to: TypeMod) -> Result<Datum> {
    let number = int(number)?;
    let len = to.typmod.max(1);
    let bits = (0..len).rev().map(|bit| number >> bit.min(63) & 1 == 1);
    Ok(make(BitString::from_bits(bits)))
}
