//! Functions and operators of macaddr and macaddr8. Values are defined in
//! `cortex_types::value::macaddr`.

use cortex_shard_api::{
    Datum, SqlType,
    value::macaddr::{bytes, narrowed, of_bytes, widened},
};

use super::{
    call::Result,
    table::{Entry, scalar},
    values::text,
};

/// The manufacturer's part.
const MAKER_BYTES: usize = 3;

/// Bit of the first byte that marks a locally administered address.
const IS_LOCAL: u8 = 0x02;

pub(super) const FUNCTIONS: &[Entry] = &[
    scalar(&["trunc"], |_, args| {
        changed(&args[0], |place, byte| if place < MAKER_BYTES { byte } else { 0 })
    }),
    scalar(&["macaddr_not", "macaddr8_not"], |_, args| changed(&args[0], |_, byte| !byte)),
    scalar(&["macaddr_and", "macaddr8_and"], |_, args| combined(args, |a, b| a & b)),
    scalar(&["macaddr_or", "macaddr8_or"], |_, args| combined(args, |a, b| a | b)),
    scalar(&["macaddr8_set7bit"], |_, args| {
        changed(&args[0], |place, byte| if place == 0 { byte | IS_LOCAL } else { byte })
    }),
    scalar(&["macaddr", "macaddr8"], |call, args| between(&args[0], call.returns)),
];

/// Casts between the two types; `None` for others.
pub(crate) fn cast(value: &Datum, from: SqlType, to: SqlType) -> Option<Result<Datum>> {
    match (from, to) {
        (SqlType::Macaddr, SqlType::Macaddr8) | (SqlType::Macaddr8, SqlType::Macaddr) => {
            Some(between(value, to))
        }
        _ => None,
    }
}

fn between(value: &Datum, to: SqlType) -> Result<Datum> {
    let bytes = bytes(text(value)?);
    match <[u8; 6]>::try_from(&bytes[..]) {
        Ok(six) if to == SqlType::Macaddr8 => Ok(of_bytes(&widened(six))),
        Err(_) if to == SqlType::Macaddr => narrowed(&bytes).map(|six| of_bytes(&six)),
        _ => Ok(value.clone()),
    }
}

fn changed(value: &Datum, byte: fn(usize, u8) -> u8) -> Result<Datum> {
    let changed = bytes(text(value)?).into_iter().enumerate().map(|(place, it)| byte(place, it));
    Ok(of_bytes(&changed.collect::<Vec<_>>()))
}

fn combined(args: &[Datum], bits: fn(u8, u8) -> u8) -> Result<Datum> {
    let (a, b) = (bytes(text(&args[0])?), bytes(text(&args[1])?));
    let both = a.into_iter().zip(b).map(|(a, b)| bits(a, b));
    Ok(of_bytes(&both.collect::<Vec<_>>()))
}
