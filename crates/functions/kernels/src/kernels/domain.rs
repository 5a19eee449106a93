//! Domain constraint checks. Each returns true, or an error that names the violated constraint.

use cortex_shard_api::{Datum, ValueErrorKind};

use super::{
    call::{Call, Result, error},
    table::{Entry, scalar},
    values::text,
};

pub(super) const FUNCTIONS: &[Entry] =
    &[scalar(&["domain_check"], check), scalar(&["domain_not_null"], not_null)];

/// Only what is false violates a condition, not NULL.
fn check(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    if !matches!(args[0], Datum::Bool(false)) {
        return Ok(Datum::Bool(true));
    }
    let (domain, constraint) = (text(&args[1])?, text(&args[2])?);
    error(
        ValueErrorKind::DomainViolation,
        format!("value for domain {domain} violates check constraint \"{constraint}\""),
    )
}

fn not_null(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    if matches!(args[0], Datum::Bool(true)) {
        return Ok(Datum::Bool(true));
    }
    let domain = text(&args[1])?;
    error(ValueErrorKind::DomainNull, format!("domain {domain} does not allow null values"))
}
