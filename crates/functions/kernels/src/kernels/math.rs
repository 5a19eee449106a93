//! Mathematical functions on integers, floats and numerics.

use cortex_shard_api::{Datum, SqlType, ValueError, ValueErrorKind, value::Numeric};
use rand::RngExt;

use super::{
    arithmetic::float8_result,
    call::{Call, Result, error},
    compare::compare,
    table::{Entry, scalar},
    values::{array, float, int, int4, make_int, numeric},
};

pub(super) const FUNCTIONS: &[Entry] = &[
    scalar(&["ceil", "ceiling"], ceil).total(),
    scalar(&["floor"], floor).total(),
    scalar(&["round", "dround"], round),
    scalar(&["trunc", "dtrunc"], trunc),
    scalar(&["sqrt", "dsqrt", "numeric_sqrt"], sqrt),
    scalar(&["cbrt", "dcbrt"], |_, args| Ok(Datum::Float8(float(&args[0])?.cbrt()))),
    scalar(&["power", "pow", "dpow", "numeric_power"], power),
    scalar(&["exp", "dexp", "numeric_exp"], exp),
    scalar(&["ln", "dlog1", "numeric_ln"], ln),
    scalar(&["log", "log10", "dlog10", "numeric_log"], log),
    scalar(&["sign"], sign).total(),
    scalar(&["pi"], |_, _| Ok(Datum::Float8(std::f64::consts::PI))),
    scalar(&["degrees"], |_, args| {
        float8_result(float(&args[0])?.to_degrees(), &[float(&args[0])?])
    }),
    scalar(&["radians"], |_, args| Ok(Datum::Float8(float(&args[0])?.to_radians()))),
    scalar(&["sin"], |_, args| trigonometric(&args[0], f64::sin)),
    scalar(&["cos"], |_, args| trigonometric(&args[0], f64::cos)),
    scalar(&["tan"], |_, args| trigonometric(&args[0], f64::tan)),
    scalar(&["cot"], |_, args| trigonometric(&args[0], |x| 1.0 / x.tan())),
    scalar(&["asin"], |_, args| arc(&args[0], f64::asin)),
    scalar(&["acos"], |_, args| arc(&args[0], f64::acos)),
    scalar(&["atan"], |_, args| Ok(Datum::Float8(float(&args[0])?.atan()))),
    scalar(&["atan2"], |_, args| Ok(Datum::Float8(float(&args[0])?.atan2(float(&args[1])?)))),
    scalar(&["sinh"], |_, args| Ok(Datum::Float8(float(&args[0])?.sinh()))),
    scalar(&["cosh"], |_, args| Ok(Datum::Float8(float(&args[0])?.cosh()))),
    scalar(&["tanh"], |_, args| Ok(Datum::Float8(float(&args[0])?.tanh()))),
    scalar(&["asinh"], |_, args| Ok(Datum::Float8(float(&args[0])?.asinh()))),
    scalar(&["acosh"], |_, args| arc_checked(float(&args[0])?, |x| x >= 1.0, f64::acosh)),
    scalar(&["atanh"], |_, args| {
        arc_checked(float(&args[0])?, |x| (-1.0..=1.0).contains(&x), f64::atanh)
    }),
    scalar(&["random"], |_, _| Ok(Datum::Float8(rand::rng().random::<f64>())))
        .when(<[_]>::is_empty),
    scalar(&["gcd"], gcd),
    scalar(&["lcm"], lcm),
    scalar(&["factorial"], factorial),
    scalar(&["width_bucket"], width_bucket).when(|args| args.len() == 4),
    scalar(&["width_bucket"], threshold_bucket).since(11),
    scalar(&["float4send", "float8send", "int2send", "int4send", "int8send"], |call, args| {
        let mut bytes = Vec::new();
        cortex_shard_api::value::binary::encode(&args[0], call.args[0], &mut bytes);
        Ok(Datum::Bytea(bytes.into()))
    })
    .since(11),
    scalar(&["scale"], scale).when(|args| args.first() == Some(&Some(SqlType::Numeric))),
    scalar(&["min_scale"], |_, args| match numeric(&args[0])?.is_finite() {
        true => Ok(Datum::Int4(i32::from(numeric(&args[0])?.normalized().scale()))),
        false => Ok(Datum::Null),
    }),
    scalar(&["trim_scale"], |_, args| Ok(Datum::Numeric(numeric(&args[0])?.normalized()))),
    scalar(&["numeric_inc"], |_, args| {
        Ok(Datum::Numeric(numeric(&args[0])?.add(&Numeric::from_i64(1))?))
    }),
    scalar(&["int8inc"], |_, args| {
        int(&args[0])?
            .checked_add(1)
            .map(Datum::Int8)
            .ok_or_else(|| ValueError::out_of_range("bigint"))
    }),
    scalar(&["bit_count"], |_, args| match &args[0] {
        Datum::Bytea(bytes) => {
            Ok(Datum::Int8(bytes.iter().map(|byte| i64::from(byte.count_ones())).sum()))
        }
        value => Ok(Datum::Int8(i64::from(int(value)?.count_ones()))),
    }),
];

fn scale(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let value = numeric(&args[0])?;
    if !value.is_finite() {
        return Ok(Datum::Null);
    }
    Ok(Datum::Int4(i32::from(value.scale())))
}

fn ceil(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    match &args[0] {
        Datum::Numeric(value) => {
            let whole = value.trunc(0);
            Ok(Datum::Numeric(if whole < *value {
                whole.add(&Numeric::from_i64(1))?
            } else {
                whole
            }))
        }
        value => Ok(Datum::Float8(float(value)?.ceil())),
    }
}

fn floor(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    match &args[0] {
        Datum::Numeric(value) => {
            let whole = value.trunc(0);
            Ok(Datum::Numeric(if whole > *value {
                whole.sub(&Numeric::from_i64(1))?
            } else {
                whole
            }))
        }
        value => Ok(Datum::Float8(float(value)?.floor())),
    }
}

/// Returns the number of decimals that round and trunc keep.
fn scale_argument(args: &[Datum]) -> Result<i32> {
    match args.get(1) {
        None => Ok(0),
        Some(scale) => int4(scale),
    }
}

fn round(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    match &args[0] {
        Datum::Numeric(value) => value.checked_round(scale_argument(args)?).map(Datum::Numeric),
        value => Ok(Datum::Float8(float(value)?.round_ties_even())),
    }
}

fn trunc(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    match &args[0] {
        Datum::Numeric(value) => Ok(Datum::Numeric(value.trunc(scale_argument(args)?))),
        value => Ok(Datum::Float8(float(value)?.trunc())),
    }
}

fn sqrt(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    if let Datum::Numeric(value) = &args[0] {
        return value.sqrt().map(Datum::Numeric);
    }
    let value = float(&args[0])?;
    if value < 0.0 {
        return error(ValueErrorKind::InvalidPower, "cannot take square root of a negative number");
    }
    Ok(Datum::Float8(value.sqrt()))
}

pub(super) fn power(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    if let (Datum::Numeric(base), Datum::Numeric(exponent)) = (&args[0], &args[1]) {
        return base.power(exponent).map(Datum::Numeric);
    }
    let (base, exponent) = (float(&args[0])?, float(&args[1])?);
    if base == 0.0 && exponent < 0.0 {
        return error(ValueErrorKind::InvalidPower, "zero raised to a negative power is undefined");
    }
    if base < 0.0 && exponent.is_finite() && exponent.fract() != 0.0 {
        return error(
            ValueErrorKind::InvalidPower,
            "a negative number raised to a non-integer power yields a complex result",
        );
    }
    let result = base.powf(exponent);
    if result == 0.0 && base != 0.0 && base.is_finite() && exponent.is_finite() {
        return error(ValueErrorKind::OutOfRange, "value out of range: underflow");
    }
    float8_result(result, &[base, exponent])
}

fn exp(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    if let Datum::Numeric(value) = &args[0] {
        return value.exp().map(Datum::Numeric);
    }
    let value = float(&args[0])?;
    let result = value.exp();
    if result == 0.0 && value.is_finite() {
        return error(ValueErrorKind::OutOfRange, "value out of range: underflow");
    }
    float8_result(result, &[value])
}

fn logarithm_argument(value: f64) -> Result<f64> {
    if value == 0.0 {
        return error(ValueErrorKind::InvalidArgument, "cannot take logarithm of zero");
    }
    if value < 0.0 {
        return error(
            ValueErrorKind::InvalidArgument,
            "cannot take logarithm of a negative number",
        );
    }
    Ok(value)
}

fn ln(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    match &args[0] {
        Datum::Numeric(value) => value.ln().map(Datum::Numeric),
        value => Ok(Datum::Float8(logarithm_argument(float(value)?)?.ln())),
    }
}

fn log(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    match args {
        [Datum::Numeric(value)] => value.log10().map(Datum::Numeric),
        [Datum::Numeric(base), Datum::Numeric(value)] => value.log(base).map(Datum::Numeric),
        _ => Ok(Datum::Float8(logarithm_argument(float(&args[0])?)?.log10())),
    }
}

fn sign(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    match &args[0] {
        Datum::Numeric(value) => {
            if value.to_f64().is_nan() {
                return Ok(args[0].clone());
            }
            let zero = Numeric::from_i64(0);
            Ok(Datum::Numeric(Numeric::from_i64(value.cmp(&zero) as i64)))
        }
        value => {
            let value = float(value)?;
            Ok(Datum::Float8(if value > 0.0 {
                1.0
            } else if value < 0.0 {
                -1.0
            } else {
                0.0
            }))
        }
    }
}

fn trigonometric(value: &Datum, function: fn(f64) -> f64) -> Result<Datum> {
    let value = float(value)?;
    if value.is_infinite() {
        return error(ValueErrorKind::OutOfRange, "input is out of range");
    }
    Ok(Datum::Float8(function(value)))
}

fn arc(value: &Datum, function: fn(f64) -> f64) -> Result<Datum> {
    arc_checked(float(value)?, |x| (-1.0..=1.0).contains(&x), function)
}

fn arc_checked(value: f64, inside: fn(f64) -> bool, function: fn(f64) -> f64) -> Result<Datum> {
    if !value.is_nan() && !inside(value) {
        return error(ValueErrorKind::OutOfRange, "input is out of range");
    }
    Ok(Datum::Float8(function(value)))
}

fn gcd_i128(mut left: i128, mut right: i128) -> i128 {
    while right != 0 {
        (left, right) = (right, left % right);
    }
    left.abs()
}

fn gcd(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    if let (Datum::Numeric(left), Datum::Numeric(right)) = (&args[0], &args[1]) {
        if !left.is_finite() || !right.is_finite() {
            return Ok(Datum::Numeric(Numeric::NAN));
        }
        let (mut left, mut right) = (left.clone(), right.clone());
        let scale = left.scale().max(right.scale());
        let zero = Numeric::from_i64(0);
        while right != zero {
            cortex_limits::poll();
            (left, right) = (right.clone(), left.rem(&right)?);
        }
        return Ok(Datum::Numeric(left.abs().round(i32::from(scale))));
    }
    let value = gcd_i128(int(&args[0])?.into(), int(&args[1])?.into());
    in_range(value, call.returns)
}

fn in_range(value: i128, ty: SqlType) -> Result<Datum> {
    let value = i64::try_from(value).map_err(|_| ValueError::out_of_range(ty.sql_name()))?;
    make_int(value, ty)
}

fn lcm(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    if let (Datum::Numeric(left), Datum::Numeric(right)) = (&args[0], &args[1]) {
        let divisor = gcd(call, args)?;
        if *numeric(&divisor)? == Numeric::from_i64(0) {
            return Ok(divisor);
        }
        let scale = left.scale().max(right.scale());
        let quotient = left.div_trunc(numeric(&divisor)?)?;
        return Ok(Datum::Numeric(quotient.mul(right)?.abs().round(i32::from(scale))));
    }
    let (left, right) = (i128::from(int(&args[0])?), i128::from(int(&args[1])?));
    if left == 0 || right == 0 {
        return make_int(0, call.returns);
    }
    in_range((left / gcd_i128(left, right) * right).abs(), call.returns)
}

/// Above this PostgreSQL itself would run for hours.
const FACTORIAL_MAX: i64 = 32_177;

fn factorial(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let n = int(&args[0])?;
    if n < 0 {
        return error(ValueErrorKind::OutOfRange, "factorial of a negative number is undefined");
    }
    if n > FACTORIAL_MAX {
        return error(ValueErrorKind::OutOfRange, "value overflows numeric format");
    }
    let product = (2..=n).fold(num_bigint::BigInt::from(1), |product, factor| {
        cortex_limits::poll();
        product * factor
    });
    Numeric::parse(&product.to_string()).map(Datum::Numeric)
}

pub(super) fn width_bucket(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let invalid = |message| error(ValueErrorKind::InvalidBucket, message);
    let count = int(&args[3])?;
    if count <= 0 {
        return invalid("count must be greater than zero");
    }
    // Per argument: whether it is NaN, and whether it is finite.
    let class = |value: &Datum| match value {
        Datum::Numeric(value) => Ok((value.is_nan(), value.is_finite())),
        value => float(value).map(|value| (value.is_nan(), value.is_finite())),
    };
    let classes = [class(&args[0])?, class(&args[1])?, class(&args[2])?];
    if classes.iter().any(|(is_nan, _)| *is_nan) {
        return invalid("operand, lower bound, and upper bound cannot be NaN");
    }
    if !classes[1..].iter().all(|(_, is_finite)| *is_finite) {
        return invalid("lower and upper bounds must be finite");
    }
    let ty = call.args[0];
    let order =
        |left: usize, right: usize| compare(&args[left], ty, &args[right], ty, call.context);
    let direction = order(1, 2);
    if direction.is_eq() {
        return invalid("lower bound cannot equal upper bound");
    }
    let bucket = if order(0, 1) == direction {
        0
    } else if order(0, 2) != direction {
        count + 1
    } else if let [Datum::Numeric(value), Datum::Numeric(low), Datum::Numeric(high), _] = args {
        value.sub(low)?.mul(&count.into())?.div_trunc(&high.sub(low)?)?.to_i64()? + 1
    } else {
        let (value, low, high) = (float(&args[0])?, float(&args[1])?, float(&args[2])?);
        // Halves keep the differences finite.
        let unit = if (high - low).is_finite() { 1.0 } else { 0.5 };
        let (offset, width) = (value * unit - low * unit, high * unit - low * unit);
        let scaled = match count as f64 * offset {
            product if product.is_finite() => product / width,
            _ => count as f64 * (offset / width),
        };
        (scaled as i64).min(count - 1) + 1
    };
    make_int(bucket, SqlType::Int4)
}

/// `width_bucket(operand, thresholds)`: counts the sorted thresholds that are not above the
/// operand.
fn threshold_bucket(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let thresholds = array(&args[1])?;
    if thresholds.n_dimensions() > 1 {
        return error(ValueErrorKind::ArraySubscript, "thresholds must be one-dimensional array");
    }
    if thresholds.elements.iter().any(Datum::is_null) {
        return error(ValueErrorKind::NullNotAllowed, "thresholds array must not contain NULLs");
    }
    let is_reached = |threshold: &Datum| {
        compare(threshold, thresholds.element, &args[0], call.args[0], call.context).is_le()
    };
    make_int(thresholds.elements.partition_point(is_reached) as i64, SqlType::Int4)
}
