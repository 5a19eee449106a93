//! Lists the total functions, which cannot fail on any row, unlike division or parsing a number.
//!
//! Only conditions built from these functions may be evaluated on rows that the statement excludes
//! (below a join, or before another condition). A missing entry costs some speed. A wrong entry
//! causes spurious errors.

use cortex_shard_api::SqlType;

use super::BoundCall;
use crate::kernels::Implementation;

/// Functions that are total for all arguments.
const ALWAYS: [&str; 80] = [
    "abbrev",
    "array_length",
    "array_lower",
    "array_ndims",
    "array_upper",
    "arraycontained",
    "arraycontains",
    "arrayoverlap",
    "bit_length",
    "bpcharlike",
    "bpcharnlike",
    "broadcast",
    "btrim",
    "cardinality",
    "ceil",
    "ceiling",
    "char_length",
    "character_length",
    "concat",
    "concat_ws",
    "cortex_fields_are_null",
    "cortex_record",
    "defined",
    "exist",
    "exists_all",
    "exists_any",
    "family",
    "fetchval",
    "floor",
    "host",
    "hostmask",
    "hs_contained",
    "hs_contains",
    "inet_same_family",
    "initcap",
    "isfinite",
    "json_typeof",
    "jsonb_array_element",
    "jsonb_array_element_text",
    "jsonb_contained",
    "jsonb_contains",
    "jsonb_exists",
    "jsonb_exists_all",
    "jsonb_exists_any",
    "jsonb_extract_path",
    "jsonb_extract_path_text",
    "jsonb_object_field",
    "jsonb_object_field_text",
    "jsonb_typeof",
    "left",
    "length",
    "lower",
    "ltrim",
    "masklen",
    "md5",
    "netmask",
    "network",
    "network_overlap",
    "network_sub",
    "network_subeq",
    "network_sup",
    "network_supeq",
    "num_nonnulls",
    "num_nulls",
    "octet_length",
    "position",
    "replace",
    "reverse",
    "right",
    "rtrim",
    "sign",
    "starts_with",
    "strpos",
    "text_pattern_ge",
    "text_pattern_gt",
    "text_pattern_le",
    "text_pattern_lt",
    "textcat",
    "translate",
    "upper",
];

/// Functions that are total if only the argument at this position varies by row. An invalid pattern
/// or field name then fails for all rows alike.
const WITH_CONSTANTS: [(&str, usize); 28] = [
    ("bpcharicregexeq", 0),
    ("bpcharicregexne", 0),
    ("bpcharregexeq", 0),
    ("bpcharregexne", 0),
    ("cortex_collation_key", 0),
    ("date_part", 1),
    ("extract", 1),
    ("nameiclike", 0),
    ("nameicnlike", 0),
    ("namelike", 0),
    ("namenlike", 0),
    ("nameregexeq", 0),
    ("nameregexne", 0),
    ("regexp_count", 0),
    ("regexp_like", 0),
    ("regexp_replace", 0),
    ("regexp_substr", 0),
    ("split_part", 0),
    ("substr", 0),
    ("substring", 0),
    ("texticlike", 0),
    ("texticnlike", 0),
    ("texticregexeq", 0),
    ("texticregexne", 0),
    ("textlike", 0),
    ("textnlike", 0),
    ("textregexeq", 0),
    ("textregexne", 0),
];

/// Returns true if the call cannot fail on an individual row. `only` is the position of the only
/// varying argument, if there is exactly one.
pub(crate) fn is_total(call: &BoundCall, only: Option<usize>) -> bool {
    match call.implementation {
        // Records can have fields of different types.
        Implementation::Compare(_) => call.args[0] != SqlType::Record,
        Implementation::ArrayComparison { .. } => {
            call.inner.as_ref().is_some_and(|inner| is_total(inner, None))
        }
        Implementation::Scalar(_) => {
            ALWAYS.binary_search(&call.name).is_ok()
                || only
                    .is_some_and(|place| WITH_CONSTANTS.binary_search(&(call.name, place)).is_ok())
        }
        Implementation::Cast
        | Implementation::Set(_)
        | Implementation::Session
        | Implementation::Aggregate
        | Implementation::Window => false,
    }
}

/// The names, and the place of the one argument that may vary where it is just one.
#[cfg(test)]
pub(crate) fn names() -> impl Iterator<Item = (&'static str, Option<usize>)> {
    let always = ALWAYS.into_iter().map(|name| (name, None));
    always.chain(WITH_CONSTANTS.into_iter().map(|(name, place)| (name, Some(place))))
}
