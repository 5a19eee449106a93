//! Looks up types by OID and name, including types that appear only in catalogs as the declared
//! arguments of built-in functions.

use cortex_shard_api::{SqlType, TypeMod, value::text::type_name};

use super::type_by_name;

/// OIDs and names, as `format_type` prints them.
const NAMED: [(u32, &str); 31] = [
    (22, "int2vector"),
    (30, "oidvector"),
    (269, "table_am_handler"),
    (325, "index_am_handler"),
    (1006, "int2vector[]"),
    (1013, "oidvector[]"),
    (1263, "cstring[]"),
    (2275, "cstring"),
    (2276, "\"any\""),
    (2277, "anyarray"),
    (2279, "trigger"),
    (2280, "language_handler"),
    (2281, "internal"),
    (2283, "anyelement"),
    (2776, "anynonarray"),
    (3115, "fdw_handler"),
    (3310, "tsm_handler"),
    (3500, "anyenum"),
    (3831, "anyrange"),
    (3838, "event_trigger"),
    (4537, "anymultirange"),
    (4538, "anycompatiblemultirange"),
    (5077, "anycompatible"),
    (5078, "anycompatiblearray"),
    (5079, "anycompatiblenonarray"),
    (5080, "anycompatiblerange"),
    (13221, "information_schema.cardinal_number"),
    (13224, "information_schema.character_data"),
    (13226, "information_schema.sql_identifier"),
    (13232, "information_schema.time_stamp"),
    (13234, "information_schema.yes_or_no"),
];

/// The name of a type that only catalogs have.
pub fn catalog_type_name(oid: u32) -> Option<&'static str> {
    NAMED.iter().find(|(known, _)| *known == oid).map(|(_, name)| *name)
}

/// Formats a type like `format_type`, or returns `???` for an unknown OID. Without a modifier, the
/// name is that of the type of any length (`bit`). With the modifier -1, that name is `"bit"`.
pub fn type_name_by_oid(oid: u32, typmod: Option<i32>) -> String {
    match (SqlType::from_oid(oid), typmod) {
        (Some(ty), Some(typmod)) => type_name(TypeMod { ty, typmod }),
        (Some(ty), None) => ty.sql_name().to_owned(),
        (None, _) if oid == 0 => "-".to_owned(),
        (None, _) => catalog_type_name(oid).unwrap_or("???").to_owned(),
    }
}

/// Returns the OID for a type name, as `regtype` input does.
pub fn type_oid_by_name(name: &str) -> Option<u32> {
    if let Some(ty) = type_by_name(name) {
        return Some(ty.oid());
    }
    let plain = name.trim().strip_prefix("pg_catalog.").unwrap_or(name.trim());
    // "any" is a keyword, so it is always in quotes.
    let known = NAMED.iter().find(|(_, known)| *known == plain).map(|(oid, _)| *oid);
    known.or_else(|| type_oid_by_name(&without_modifier(name)?))
}

/// `numeric(8,2)` is a `numeric`, `timestamp(3) with time zone` one without a number.
fn without_modifier(name: &str) -> Option<String> {
    let (before, rest) = name.split_once('(')?;
    let (modifier, after) = rest.split_once(')')?;
    let is_number = |part: &str| part.trim().parse::<i32>().is_ok();
    modifier.split(',').all(is_number).then(|| format!("{}{after}", before.trim_end()))
}
