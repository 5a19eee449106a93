//! Tests that functions and operators return an error or a printable result for minimum, maximum,
//! huge and empty values. Arithmetic overflow panics in a debug build, and would give a wrong
//! result in a release build.

use std::panic::{AssertUnwindSafe, catch_unwind};

use cortex_kernels::{
    kernels::output::to_text,
    registry::{ResolvedCall, bound_call, functions, resolve_function},
    scalar,
};
use cortex_shard_api::{Datum, SqlType, ValueError, types::RangeType, value::text::parse};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use crate::session::EvalContext;

/// Calls of each function: enough to meet most pairs of values.
const CALLS: usize = 200;

pub(super) fn extremes(ty: SqlType) -> &'static [&'static str] {
    match ty {
        SqlType::Bool => &["t", "f"],
        SqlType::Int2 => &["0", "1", "-1", "32767", "-32768"],
        SqlType::Int4 => &["0", "1", "-1", "3", "2147483647", "-2147483648"],
        SqlType::Int8 => &["0", "1", "-1", "3", "9223372036854775807", "-9223372036854775808"],
        SqlType::Float4 => &["0", "-1.5", "NaN", "Infinity", "-Infinity", "3e38", "1e-45"],
        SqlType::Float8 => {
            &["0", "-1.5", "NaN", "Infinity", "-Infinity", "1e308", "-1e308", "5e-324", "1e19"]
        }
        SqlType::Numeric => {
            &["0", "1", "-1.5", "NaN", "Infinity", "-Infinity", "1e300", "-1e300", "1e-300", "1e19"]
        }
        SqlType::Text | SqlType::Varchar | SqlType::Name | SqlType::Bpchar => &[
            "",
            "a",
            "é%",
            "\\",
            "%s",
            "(",
            "99999999999999999999",
            "day",
            "century",
            "UTC",
            "YYYY-MM-DD HH24:MI:SS.US",
            "9999.99EEEE",
        ],
        SqlType::Bytea => &["\\x", "\\x00", "\\xffffffffffffffffff"],
        SqlType::Date => &["1970-01-01", "infinity", "-infinity", "4714-11-24 BC", "5874897-12-31"],
        SqlType::Money => &["0", "-0.01", "92233720368547758.07", "-92233720368547758.08"],
        SqlType::Timetz => &["00:00+15:59", "12:34:56.789+00", "24:00:00-15:59"],
        SqlType::Time => &["00:00", "12:34:56.789", "24:00:00"],
        SqlType::Timestamp => &[
            "2020-02-29 12:00",
            "infinity",
            "-infinity",
            "4714-11-24 BC",
            "294247-01-10 04:00:54.775806",
        ],
        SqlType::Timestamptz => &[
            "2020-02-29 12:00+00",
            "infinity",
            "-infinity",
            "4714-11-24 00:00+00 BC",
            "294247-01-10 04:00:54.775806+00",
        ],
        SqlType::Interval => &[
            "0",
            "1 month -1 day 1 second",
            "2147483647 months 2147483647 days 2562047788:00:54.775807",
            "-2147483648 months -2147483648 days -2562047788:00:54.775807",
            "0.000001 seconds",
        ],
        SqlType::Uuid => &["00000000-0000-0000-0000-000000000000"],
        SqlType::Oid => &["0", "1", "4294967295"],
        SqlType::Json | SqlType::Jsonb => {
            &["null", "1e300", "\"a\"", "[]", "[1,[2]]", "{}", "{\"a\":{\"b\":[null]}}"]
        }
        SqlType::Tsvector => &["", "a", "a:1A,2 é:16383"],
        SqlType::Tsquery => &["", "a:*B", "a <-> !(b | é)"],
        SqlType::Point => &["(0,0)", "(-1.5,1e308)", "(NaN,Infinity)"],
        SqlType::Cube => &["()", "(1, -2)", "(0, NaN, 1e308),(-1, 2, -Infinity)"],
        SqlType::Earth => &["(6378168)", "(0, 0, -6378168)"],
        SqlType::Ltree => &["", "a", "a.b_1.C"],
        SqlType::Lquery => &["*", "a.*{1,65535}.!b|c*@"],
        SqlType::Ltxtquery => &["a", "!(a* | b%) & c@"],
        SqlType::Range(RangeType::Int4) => &["empty", "(,)", "[-2147483648,2147483647)", "[1,2)"],
        SqlType::Range(RangeType::Num) => &["empty", "[-Infinity,NaN]", "(1.0,1e100)"],
        SqlType::Range(RangeType::Date) => &["[-infinity,infinity]", "[2020-02-29,)"],
        SqlType::Range(RangeType::Int4Multi) => &["{}", "{(,)}", "{(,0),[1,2147483647)}"],
        SqlType::Jsonpath => &["$", "strict $.a[0 to last] ? (@ > 1)", "$.** == 1"],
        SqlType::Hstore => &["", "a=>1,b=>NULL", "\"\"=>\"\"", "é=>\"\\\"\\\\\""],
        SqlType::Inet => &["0.0.0.0", "255.255.255.255", "::", "ffff::/1", "1.2.3.4/0"],
        SqlType::Cidr => &["0/0", "255.255.255.255", "::/0", "ffff::", "::100/120"],
        SqlType::PgLsn => &["0/0", "FFFFFFFF/FFFFFFFF"],
        SqlType::Xid8 => &["0", "18446744073709551615"],
        SqlType::Macaddr => &["0:0:0:0:0:0", "ff:ff:ff:ff:ff:ff"],
        SqlType::Macaddr8 => &["000000000000", "ff:ff:ff:ff:ff:ff:ff:ff"],
        SqlType::Vector => &["[1,2,3]", "[0,0,0]", "[3e38,-3e38,3e38]", "[1]"],
        SqlType::Halfvec => &["[1,2,3]", "[0,0,0]", "[65504,-65504,65504]", "[1]"],
        SqlType::Sparsevec => &["{1:1,3:3}/3", "{}/3", "{1:3e38,2:3e38}/3", "{}/1"],
        SqlType::Bit | SqlType::Varbit => &["", "1", "101101110"],
        SqlType::Array(SqlType::Int4) => {
            &["{}", "{1,NULL}", "{2147483647}", "[2147483645:2147483646]={1,2}"]
        }
        SqlType::Array(SqlType::Text) => &["{}", "{a,NULL}", "[-2147483648:-2147483648]={a}"],
        _ => &[],
    }
}

struct Bench {
    context: EvalContext,
    rng: StdRng,
    panicked: Vec<String>,
    functions: usize,
}

impl Bench {
    fn new() -> Bench {
        Bench {
            context: EvalContext::default(),
            rng: StdRng::seed_from_u64(20_261_219),
            panicked: Vec::new(),
            functions: 0,
        }
    }

    fn call(&mut self, call: &ResolvedCall) {
        let Some(bound) = bound_call(&call.signature) else { return };
        let values: Vec<Vec<Datum>> = call
            .arg_types
            .iter()
            .map(|ty| {
                let values = extremes(*ty).iter();
                values
                    .map(|text| {
                        parse(*ty, text, &self.context.settings).expect("a value of its type")
                    })
                    .collect()
            })
            .collect();
        if values.is_empty() || values.iter().any(Vec::is_empty) {
            return;
        }
        self.functions += 1;
        for _ in 0..CALLS {
            let args: Vec<Datum> = values
                .iter()
                .map(|values| values[self.rng.random_range(0..values.len())].clone())
                .collect();
            let context = &self.context;
            let answer = catch_unwind(AssertUnwindSafe(|| -> Result<(), ValueError> {
                let value = scalar::dispatch(&bound, &args, context)?;
                if !matches!(value, Datum::Null) {
                    to_text(&value, call.returns, context)?;
                }
                Ok(())
            }));
            if answer.is_err() {
                self.panicked.push(format!("{} {args:?}", call.signature));
                return;
            }
        }
    }

    fn finish(self, at_least: usize) {
        assert!(self.functions >= at_least, "only {} were called", self.functions);
        assert!(self.panicked.is_empty(), "panicked:\n{}", self.panicked.join("\n"));
    }
}

#[test]
fn functions_answer_or_fail_on_extreme_values() {
    let mut bench = Bench::new();
    for function in functions() {
        let sleeps = function.name.starts_with("pg_sleep");
        if function.kind != 'f' || function.returns_set || sleeps {
            continue;
        }
        let types: Option<Vec<SqlType>> =
            function.args.iter().map(|oid| SqlType::from_oid(*oid)).collect();
        let Some(types) = types else { continue };
        if let Ok(call) = resolve_function(function.name, &types) {
            bench.call(&call);
        }
    }
    bench.finish(500);
}

#[test]
fn operators_answer_or_fail_on_extreme_values() {
    let mut bench = Bench::new();
    for (_, call) in super::operator_calls() {
        bench.call(&call);
    }
    bench.finish(300);
}
