//! Helper functions for CortexQL statements (`planner::cortexql`). Each replaces several SQL calls,
//! because every GET and PUT has to bind them.

use cortex_shard_api::{Datum, ValueErrorKind, value::Interval};

use super::{
    calendar::DAY_MICROS,
    call::{Result, error},
    compare::interval_key,
    json::{
        build::to_json,
        scan::{extract_path, kind, slice_text, wrap_slice},
    },
    strings::hex,
    table::{Entry, scalar},
    values::{bytes, interval, make_text, text},
};

pub(super) const FUNCTIONS: &[Entry] = &[
    // (value, raw) → what a keyspace holds, as GET prints it: text as it is, JSON as JSON, bytes as Postgres prints them.
    scalar(&["cortexql_value"], |_, args| {
        let value = match &args[0] {
            Datum::Null => Datum::Null,
            value => slice_text(Some(text(value)?)),
        };
        Ok(match (value, &args[1]) {
            (Datum::Null, Datum::Null) => Datum::Null,
            (Datum::Null, raw) => make_text(format!("\\x{}", hex(bytes(raw)?))),
            (value, _) => value,
        })
    }),
    // The value that PUT stores for a parameter. NULL becomes JSON null, as for the literal.
    scalar(&["cortexql_json"], |call, args| match &args[0] {
        Datum::Null => Ok(wrap_slice(call, Some("null"))),
        _ => to_json(call, args),
    }),
    // (document, path) → the value at the path. JSON null becomes NULL.
    scalar(&["cortexql_field"], |call, args| {
        let found = extract_path(args)?.filter(|found| kind(found) != "null");
        Ok(wrap_slice(call, found))
    }),
    scalar(&["cortexql_ttl"], |_, args| time_to_live(interval(&args[0])?).map(Datum::Interval)),
    scalar(&["cortexql_document"], crate::document::check),
];

/// Checks a TTL against the limits that CortexQL applies to literals.
fn time_to_live(value: Interval) -> Result<Interval> {
    const MICROS_MAX: i128 = 36_500 * DAY_MICROS as i128;
    if (1..=MICROS_MAX).contains(&interval_key(value)) {
        return Ok(value);
    }
    error(ValueErrorKind::OutOfRange, "a duration must be greater than zero and at most 36500d")
}
