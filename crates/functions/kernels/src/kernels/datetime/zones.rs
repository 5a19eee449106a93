//! Resolves the time zone arguments of functions. Zones are defined in `cortex_types::value::zone`.

use cortex_shard_api::{
    ValueError, ValueErrorKind,
    value::{
        text::datetime::parse_offset,
        zone::{self, Zone},
    },
};

use crate::kernels::call::{Result, error};

/// Parses the zone of `make_timestamptz`, where `+02:00` is east of Greenwich as in a literal.
pub(super) fn parse_offset_or_name(name: &str) -> Result<Zone> {
    if name.starts_with(|c: char| c.is_ascii_digit()) {
        let message = format!("invalid input syntax for type numeric time zone: \"{name}\"");
        return Err(ValueError::new(ValueErrorKind::InvalidParameter, message)
            .with_hint("Numeric time zones must have \"-\" or \"+\" as first character."));
    }
    match parse_offset(name)? {
        Some(offset) => Ok(Zone::Fixed(offset)),
        None => parse(name),
    }
}

/// A zone by abbreviation, name or rules.
pub(crate) fn parse(name: &str) -> Result<Zone> {
    match zone::by_any_name(name) {
        Some(zone) => Ok(zone),
        None => {
            error(ValueErrorKind::InvalidParameter, format!("time zone \"{name}\" not recognized"))
        }
    }
}
