//! Lists the aggregates that `lower` implements.

use crate::aggregates::JsonAggregate;

pub const ORDERED_SET: &[&str] = &["percentile_cont", "percentile_disc", "mode"];

const PLAIN: &[&str] = &[
    "count",
    "sum",
    "avg",
    "min",
    "max",
    "bool_and",
    "bool_or",
    "every",
    "bit_and",
    "bit_or",
    "bit_xor",
    "any_value",
    "range_agg",
    "range_intersect_agg",
    "array_agg",
    "string_agg",
    "stddev",
    "stddev_pop",
    "stddev_samp",
    "variance",
    "var_pop",
    "var_samp",
    "corr",
    "covar_pop",
    "covar_samp",
    "regr_avgx",
    "regr_avgy",
    "regr_count",
    "regr_intercept",
    "regr_r2",
    "regr_slope",
    "regr_sxx",
    "regr_sxy",
    "regr_syy",
];

pub(super) fn is_implemented(name: &str) -> bool {
    PLAIN.contains(&name) || ORDERED_SET.contains(&name) || JsonAggregate::of(name).is_some()
}
