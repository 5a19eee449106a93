//! Trigonometry in degrees, with exact results at special angles: `sind(30)` is 0.5.
//!
//! As in PostgreSQL (`float.c`), results are scaled by the math library's values for 30, 45 and 60
//! degrees, so the digits match PostgreSQL's.

use std::sync::LazyLock;

use cortex_shard_api::{Datum, ValueErrorKind};

use super::{
    call::{Call, Result, error},
    table::{Entry, scalar},
    values::float,
};

pub(super) const FUNCTIONS: &[Entry] = &[
    scalar(&["sind"], |_, args| periodic(args, |x| fold(x, |q, sign, _| sign * sin_q1(q)))),
    scalar(&["cosd"], |_, args| periodic(args, |x| fold(x, |q, _, sign| sign * cos_q1(q)))),
    scalar(&["tand"], |_, args| {
        periodic(args, |x| {
            let tangent = |q| sin_q1(q) / cos_q1(q);
            fold(x, |q, sine, cosine| positive(sine * cosine * (tangent(q) / tangent(45.0))))
        })
    }),
    scalar(&["cotd"], |_, args| {
        periodic(args, |x| {
            let cotangent = |q| cos_q1(q) / sin_q1(q);
            fold(x, |q, sine, cosine| positive(sine * cosine * (cotangent(q) / cotangent(45.0))))
        })
    }),
    scalar(&["asind"], |_, args| arc(args, |x| if x >= 0.0 { asin_q1(x) } else { -asin_q1(-x) })),
    scalar(&["acosd"], |_, args| {
        arc(args, |x| if x >= 0.0 { acos_q1(x) } else { 90.0 + asin_q1(-x) })
    }),
    scalar(&["atand"], |_, args| Ok(Datum::Float8(turned(float(&args[0])?.atan())))),
    scalar(&["atan2d"], |_: &Call<'_>, args| {
        Ok(Datum::Float8(turned(float(&args[0])?.atan2(float(&args[1])?))))
    }),
];

static SIN_30: LazyLock<f64> = LazyLock::new(|| 30f64.to_radians().sin());
static ONE_MINUS_COS_60: LazyLock<f64> = LazyLock::new(|| 1.0 - 60f64.to_radians().cos());

/// Sine of 0 to 30 degrees.
fn sin_30(x: f64) -> f64 {
    x.to_radians().sin() / *SIN_30 / 2.0
}

/// Cosine of 0 to 60 degrees.
fn cos_60(x: f64) -> f64 {
    1.0 - (1.0 - x.to_radians().cos()) / *ONE_MINUS_COS_60 / 2.0
}

/// Sine in the first quadrant.
fn sin_q1(x: f64) -> f64 {
    if x <= 30.0 { sin_30(x) } else { cos_60(90.0 - x) }
}

/// Cosine in the first quadrant.
fn cos_q1(x: f64) -> f64 {
    if x <= 60.0 { cos_60(x) } else { sin_30(90.0 - x) }
}

fn asin_q1(x: f64) -> f64 {
    if x <= 0.5 { x.asin() / 0.5f64.asin() * 30.0 } else { 90.0 - x.acos() / 0.5f64.acos() * 60.0 }
}

fn acos_q1(x: f64) -> f64 {
    if x <= 0.5 { 90.0 - x.asin() / 0.5f64.asin() * 30.0 } else { x.acos() / 0.5f64.acos() * 60.0 }
}

fn turned(radians: f64) -> f64 {
    radians / 1f64.atan() * 45.0
}

/// Zero without a sign.
fn positive(value: f64) -> f64 {
    if value == 0.0 { 0.0 } else { value }
}

/// An angle within the first quadrant, with the signs that its sine and its cosine have.
fn fold(degrees: f64, result: impl Fn(f64, f64, f64) -> f64) -> f64 {
    let (mut x, mut sine, mut cosine) = (degrees % 360.0, 1.0, 1.0);
    if x < 0.0 {
        (x, sine) = (-x, -sine);
    }
    if x > 180.0 {
        (x, sine) = (360.0 - x, -sine);
    }
    if x > 90.0 {
        (x, cosine) = (180.0 - x, -cosine);
    }
    result(x, sine, cosine)
}

fn out_of_range() -> Result<Datum> {
    error(ValueErrorKind::OutOfRange, "input is out of range")
}

fn periodic(args: &[Datum], function: impl Fn(f64) -> f64) -> Result<Datum> {
    let value = float(&args[0])?;
    if value.is_infinite() { out_of_range() } else { Ok(Datum::Float8(function(value))) }
}

fn arc(args: &[Datum], function: impl Fn(f64) -> f64) -> Result<Datum> {
    let value = float(&args[0])?;
    if value.is_nan() {
        return Ok(Datum::Float8(value));
    }
    if (-1.0..=1.0).contains(&value) { Ok(Datum::Float8(function(value))) } else { out_of_range() }
}
