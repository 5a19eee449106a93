//! Order and equality of values, as PostgreSQL's btree classes define them; strings in C collation.

use std::cmp::Ordering;

use cortex_shard_api::{
    Datum, SqlType, ValueError,
    value::cube::Cube,
    value::{ArrayValue, Interval, Numeric, counter, ltree::labels, text::fold_case},
};

use super::{
    call::{Call, Comparison, Result},
    hstore, inet, json, records,
    table::{Entry, scalar},
    values::text,
};
use crate::session::EvalContext;

pub(super) const FUNCTIONS: &[Entry] = &[
    scalar(
        &[
            "int2larger",
            "int4larger",
            "int8larger",
            "float4larger",
            "float8larger",
            "numeric_larger",
            "text_larger",
            "bpchar_larger",
            "date_larger",
            "time_larger",
            "timetz_larger",
            "cashlarger",
            "timestamp_larger",
            "timestamptz_larger",
            "interval_larger",
            "oidlarger",
            "network_larger",
            "array_larger",
            "tidlarger",
        ],
        |call, args| pick(call, args, Ordering::Greater),
    ),
    scalar(
        &[
            "int2smaller",
            "int4smaller",
            "int8smaller",
            "float4smaller",
            "float8smaller",
            "numeric_smaller",
            "text_smaller",
            "bpchar_smaller",
            "date_smaller",
            "time_smaller",
            "timetz_smaller",
            "cashsmaller",
            "timestamp_smaller",
            "timestamptz_smaller",
            "interval_smaller",
            "oidsmaller",
            "network_smaller",
            "array_smaller",
            "tidsmaller",
        ],
        |call, args| pick(call, args, Ordering::Less),
    ),
    scalar(
        &[
            "btint4cmp",
            "btint8cmp",
            "btint2cmp",
            "bttextcmp",
            "numeric_cmp",
            "date_cmp",
            "timestamp_cmp",
            "timestamptz_cmp",
            "interval_cmp",
            "uuid_cmp",
            "jsonb_cmp",
            "byteacmp",
            "time_cmp",
            "timetz_cmp",
            "cash_cmp",
            "btfloat8cmp",
            "network_cmp",
            "macaddr_cmp",
            "macaddr8_cmp",
            "hstore_cmp",
            "tsvector_cmp",
            "tsquery_cmp",
            "bttidcmp",
        ],
        order,
    ),
    scalar(&["text_pattern_lt"], |call, args| pattern(call, args, Comparison::Lt)).total(),
    scalar(&["hstore_lt"], |call, args| pattern(call, args, Comparison::Lt)),
    scalar(&["text_pattern_le"], |call, args| pattern(call, args, Comparison::LtEq)).total(),
    scalar(&["hstore_le"], |call, args| pattern(call, args, Comparison::LtEq)),
    scalar(&["text_pattern_gt"], |call, args| pattern(call, args, Comparison::Gt)).total(),
    scalar(&["hstore_gt"], |call, args| pattern(call, args, Comparison::Gt)),
    scalar(&["text_pattern_ge"], |call, args| pattern(call, args, Comparison::GtEq)).total(),
    scalar(&["hstore_ge"], |call, args| pattern(call, args, Comparison::GtEq)),
];

/// -1, 0 or 1.
pub(super) fn order(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let order = compare(&args[0], call.args[0], &args[1], call.args[1], call.context);
    Ok(Datum::Int4(order as i32))
}

pub(super) fn pick(call: &Call<'_>, args: &[Datum], wanted: Ordering) -> Result<Datum> {
    let order = compare(&args[0], call.args[0], &args[1], call.args[1], call.context);
    Ok(if order == wanted { args[0].clone() } else { args[1].clone() })
}

fn pattern(call: &Call<'_>, args: &[Datum], comparison: Comparison) -> Result<Datum> {
    Ok(Datum::Bool(holds(call, args, comparison)?))
}

/// Evaluates a comparison of two values that are not NULL.
pub(crate) fn holds(
    call: &Call<'_>,
    args: &[Datum],
    comparison: Comparison,
) -> Result<bool, ValueError> {
    if call.args[0] == SqlType::Record {
        records::check_comparable(text(&args[0])?, text(&args[1])?)?;
    }
    let order = compare(&args[0], call.args[0], &args[1], call.args[1], call.context);
    Ok(comparison.accepts(order))
}

impl Comparison {
    pub(crate) fn accepts(self, order: Ordering) -> bool {
        match self {
            Comparison::Eq => order.is_eq(),
            Comparison::NotEq => order.is_ne(),
            Comparison::Lt => order.is_lt(),
            Comparison::LtEq => order.is_le(),
            Comparison::Gt => order.is_gt(),
            Comparison::GtEq => order.is_ge(),
        }
    }
}

/// Orders two values, possibly of different types of one family. NULLs (inside arrays) are last.
pub(crate) fn compare(
    left: &Datum,
    left_type: SqlType,
    right: &Datum,
    right_type: SqlType,
    context: &EvalContext,
) -> Ordering {
    use Datum as D;
    match (left, right) {
        (D::Null, D::Null) => Ordering::Equal,
        (D::Null, _) => Ordering::Greater,
        (_, D::Null) => Ordering::Less,
        (D::Int4(l), D::Int4(r)) => l.cmp(r),
        (D::Int8(l), D::Int8(r)) => l.cmp(r),
        (D::Text(l), D::Text(r)) => {
            if left_type == SqlType::Bpchar || right_type == SqlType::Bpchar {
                l.trim_end_matches(' ').as_bytes().cmp(r.trim_end_matches(' ').as_bytes())
            } else if left_type == SqlType::Citext && right_type == SqlType::Citext {
                fold_case(l).cmp(&fold_case(r))
            } else if left_type == right_type
                && (left_type == SqlType::Hstore || left_type.is_text_search())
            {
                hstore::compare(l, r, left_type)
            } else if left_type == SqlType::Record {
                records::order(l, r, context)
            } else if left_type.is_network() && right_type.is_network() {
                inet::compare(l, r)
            } else if left_type == SqlType::Ltree {
                labels(l).cmp(labels(r))
            } else if left_type.is_cube()
                && let (Ok(l), Ok(r)) = (Cube::parse(l), Cube::parse(r))
            {
                l.compare(&r)
            } else if left_type.is_counter() {
                counter::number(l).cmp(&counter::number(r))
            } else {
                l.as_bytes().cmp(r.as_bytes())
            }
        }
        (D::Bool(l), D::Bool(r)) => l.cmp(r),
        (D::Float4(_) | D::Float8(_), D::Float4(_) | D::Float8(_)) => {
            compare_floats(number(left), number(right))
        }
        (D::Numeric(l), D::Numeric(r)) => l.cmp(r),
        (D::Numeric(l), r) => l.cmp(&as_numeric(r)),
        (l, D::Numeric(r)) => as_numeric(l).cmp(r),
        (D::Float4(_) | D::Float8(_), _) | (_, D::Float4(_) | D::Float8(_)) => {
            compare_floats(number(left), number(right))
        }
        (D::Bytea(l), D::Bytea(r)) => l.cmp(r),
        (D::Uuid(l), D::Uuid(r)) => l.cmp(r),
        (D::Interval(l), D::Interval(r)) => interval_key(*l).cmp(&interval_key(*r)),
        (D::Timetz(l), D::Timetz(r)) => l.cmp(r),
        (D::Money(l), D::Money(r)) => l.cmp(r),
        (D::Date(l), D::Date(r)) => l.cmp(r),
        (D::Time(l), D::Time(r)) | (D::Timestamp(l), D::Timestamp(r)) => l.cmp(r),
        (D::Timestamptz(l), D::Timestamptz(r)) => l.cmp(r),
        (
            D::Date(_) | D::Timestamp(_) | D::Timestamptz(_),
            D::Date(_) | D::Timestamp(_) | D::Timestamptz(_),
        ) => compare_instants(left, right, context),
        (D::Jsonb(l), D::Jsonb(r)) => json::compare(l, r),
        (D::Json(l), D::Json(r)) => l.as_bytes().cmp(r.as_bytes()),
        (D::Array(l), D::Array(r)) => compare_arrays(l, r, context),
        (D::Oid(l), D::Oid(r)) => l.cmp(r),
        // Elements of vectors are finite.
        (D::Vector(l), D::Vector(r)) => l.partial_cmp(r).unwrap_or(Ordering::Equal),
        (D::Halfvec(l), D::Halfvec(r)) => l.partial_cmp(r).unwrap_or(Ordering::Equal),
        (D::Sparsevec(l), D::Sparsevec(r)) => l.compare(r),
        (D::Bit(l), D::Bit(r)) => l.cmp(r),
        (D::Enum(l), D::Enum(r)) => l.cmp(r),
        (D::Range(l), D::Range(r)) => l.compare(r),
        (l, r) => whole(l).cmp(&whole(r)),
    }
}

/// An integer-like value; 0 for others, which resolution never lets through.
fn whole(value: &Datum) -> i64 {
    super::values::int(value).unwrap_or_default()
}

fn number(value: &Datum) -> f64 {
    super::values::float(value).unwrap_or_else(|_| whole(value) as f64)
}

fn as_numeric(value: &Datum) -> Numeric {
    match value {
        Datum::Float4(value) => Numeric::from_f32(*value),
        Datum::Float8(value) => Numeric::from_f64(*value),
        other => Numeric::from_i64(whole(other)),
    }
}

/// -0 equals 0; NaN equals NaN and is above everything.
pub(crate) fn compare_floats(left: f64, right: f64) -> Ordering {
    left.partial_cmp(&right).unwrap_or_else(|| left.is_nan().cmp(&right.is_nan()))
}

/// Intervals compare as if a month had 30 days and a day 24 hours; the same number means equal.
pub fn interval_key(interval: Interval) -> i128 {
    let days = i128::from(interval.months) * 30 + i128::from(interval.days);
    days * 86_400_000_000 + i128::from(interval.micros)
}

fn compare_instants(left: &Datum, right: &Datum, context: &EvalContext) -> Ordering {
    let zoned = matches!(left, Datum::Timestamptz(_)) || matches!(right, Datum::Timestamptz(_));
    let instant = |value: &Datum| -> i128 {
        match value {
            // The date range extends beyond the last timestamp.
            Datum::Date(i32::MIN) | Datum::Timestamp(i64::MIN) | Datum::Timestamptz(i64::MIN) => {
                i128::MIN
            }
            Datum::Date(i32::MAX) | Datum::Timestamp(i64::MAX) | Datum::Timestamptz(i64::MAX) => {
                i128::MAX
            }
            Datum::Timestamptz(micros) => i128::from(*micros),
            Datum::Timestamp(micros) if zoned => {
                i128::from(context.settings.zone().to_utc(*micros))
            }
            Datum::Timestamp(micros) => i128::from(*micros),
            Datum::Date(days) => {
                let micros = i128::from(*days) * 86_400_000_000;
                match i64::try_from(micros) {
                    Ok(micros) if zoned => i128::from(context.settings.zone().to_utc(micros)),
                    _ => micros,
                }
            }
            _ => 0,
        }
    };
    instant(left).cmp(&instant(right))
}

fn compare_arrays(left: &ArrayValue, right: &ArrayValue, context: &EvalContext) -> Ordering {
    for (l, r) in left.elements.iter().zip(&right.elements) {
        let order = compare(l, left.element, r, right.element, context);
        if order.is_ne() {
            return order;
        }
    }
    let (of_left, of_right) = (|| left.dimensions(), || right.dimensions());
    (left.elements.len().cmp(&right.elements.len()))
        .then_with(|| left.n_dimensions().cmp(&right.n_dimensions()))
        .then_with(|| of_left().map(|it| it.length).cmp(of_right().map(|it| it.length)))
        .then_with(|| of_left().map(|it| it.lower_bound).cmp(of_right().map(|it| it.lower_bound)))
}

/// Text without the blanks that do not count.
pub(crate) fn bpchar_significant(value: &Datum) -> Result<&str> {
    Ok(text(value)?.trim_end_matches(' '))
}
