//! Calls that worked in the previous release, but that its shards would evaluate differently.
//!
//! During a rolling upgrade such a call runs in the gateway, and no index can use it. `versions`
//! rejects the functions that are entirely new.

use cortex_shard_api::{SqlType, value::record, version::is_spoken_by_all};

use super::BoundCall;

/// The protocol version that changed these calls.
const SINCE: u32 = 11;

/// Functions with a new form for citext. Older shards would run the form for text instead.
const NEW_FOR_CITEXT: [&str; 9] = [
    "regexp_match",
    "regexp_matches",
    "regexp_replace",
    "regexp_split_to_array",
    "regexp_split_to_table",
    "replace",
    "split_part",
    "strpos",
    "translate",
];

/// True if every process of the cluster can evaluate the call.
pub fn is_in_all_releases(call: &BoundCall) -> bool {
    is_spoken_by_all(SINCE)
        || !(call.name == "cortex_json_element"
            || NEW_FOR_CITEXT.contains(&call.name) && call.args.contains(&SqlType::Citext)
            || !call.args.iter().chain([&call.returns]).all(|ty| is_read_by_all_releases(*ty)))
}

/// True if every process of the cluster can read values of the type. Records changed their form.
pub fn is_read_by_all_releases(ty: SqlType) -> bool {
    !record::is_in(ty) || is_spoken_by_all(SINCE)
}
