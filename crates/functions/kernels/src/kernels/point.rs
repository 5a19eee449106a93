//! Functions and operators of point. Values are defined in `cortex_types::value::point`.

use cortex_shard_api::{
    Datum, ValueErrorKind,
    value::point::{coordinates, of_coordinates},
};

use super::{
    arithmetic::float8_result,
    assign::subscript,
    call::{Result, error},
    table::{Entry, scalar},
    values::{float, int4, text},
};

/// PostgreSQL's geometric operators treat coordinates within this distance as equal.
const TOLERANCE: f64 = 1e-6;

type Point = [f64; 2];

pub(super) const CONSTRUCTORS: &[Entry] =
    &[scalar(&["point"], |_, args| Ok(of_coordinates([float(&args[0])?, float(&args[1])?])))
        .total()];

pub(super) const FUNCTIONS: &[Entry] = &[
    scalar(&["point_left"], |_, args| holds(args, |a, b| is_less(a[0], b[0]))).total(),
    scalar(&["point_right"], |_, args| holds(args, |a, b| is_less(b[0], a[0]))).total(),
    scalar(&["point_below"], |_, args| holds(args, |a, b| is_less(a[1], b[1]))).total(),
    scalar(&["point_above"], |_, args| holds(args, |a, b| is_less(b[1], a[1]))).total(),
    scalar(&["point_vert", "isvertical"], |_, args| holds(args, |a, b| is_near(a[0], b[0])))
        .total(),
    scalar(&["point_horiz", "ishorizontal"], |_, args| holds(args, |a, b| is_near(a[1], b[1])))
        .total(),
    scalar(&["point_eq"], |_, args| holds(args, is_same)).total(),
    scalar(&["point_ne"], |_, args| holds(args, |a, b| !is_same(a, b))).total(),
    scalar(&["point_distance"], |_, args| {
        let [a, b] = points(args)?;
        float8_result((a[0] - b[0]).hypot(a[1] - b[1]), &[a, b].concat())
    }),
    scalar(&["slope"], |_, args| match points(args)? {
        [a, b] if is_near(a[0], b[0]) => Ok(Datum::Float8(f64::INFINITY)),
        [a, b] if is_near(a[1], b[1]) => Ok(Datum::Float8(0.0)),
        [a, b] => float8_result((a[1] - b[1]) / (a[0] - b[0]), &[a, b].concat()),
    }),
    scalar(&["point_add"], |_, args| combined(args, |a, b| [a[0] + b[0], a[1] + b[1]])),
    scalar(&["point_sub"], |_, args| combined(args, |a, b| [a[0] - b[0], a[1] - b[1]])),
    // Points multiply and divide as complex numbers.
    scalar(&["point_mul"], |_, args| combined(args, product)),
    scalar(&["point_div"], |_, args| {
        let [_, [x, y]] = points(args)?;
        if x * x + y * y == 0.0 {
            return error(ValueErrorKind::DivisionByZero, "division by zero");
        }
        combined(args, |a, [x, y]| product(a, [x, -y]).map(|it| it / (x * x + y * y)))
    }),
    scalar(&["cortex_coordinate"], |_, args| {
        let point = coordinates(text(&args[0])?)?;
        Ok(position(int4(&args[1])?).map_or(Datum::Null, |at| Datum::Float8(point[at])))
    })
    .total(),
    scalar(&["cortex_assign_coordinate"], |_, args| assigned(args)),
];

/// `SET p[0] = 1`. As in PostgreSQL, assigning NULL changes nothing.
fn assigned(args: &[Datum]) -> Result<Datum> {
    let at = position(subscript(&args[1])?);
    if args[0].is_null() || args[2].is_null() {
        return Ok(args[0].clone());
    }
    let Some(at) = at else {
        return error(ValueErrorKind::ArraySubscript, "array subscript out of range");
    };
    let mut point = coordinates(text(&args[0])?)?;
    point[at] = float(&args[2])?;
    Ok(of_coordinates(point))
}

fn position(subscript: i32) -> Option<usize> {
    usize::try_from(subscript).ok().filter(|at| *at < 2)
}

fn points(args: &[Datum]) -> Result<[Point; 2]> {
    Ok([coordinates(text(&args[0])?)?, coordinates(text(&args[1])?)?])
}

fn holds(args: &[Datum], condition: fn(Point, Point) -> bool) -> Result<Datum> {
    points(args).map(|[a, b]| Datum::Bool(condition(a, b)))
}

fn combined(args: &[Datum], operation: fn(Point, Point) -> Point) -> Result<Datum> {
    let [a, b] = points(args)?;
    let result = operation(a, b);
    for coordinate in result {
        float8_result(coordinate, &[a, b].concat())?;
    }
    Ok(of_coordinates(result))
}

fn product(a: Point, b: Point) -> Point {
    [a[0] * b[0] - a[1] * b[1], a[0] * b[1] + a[1] * b[0]]
}

fn is_less(a: f64, b: f64) -> bool {
    a + TOLERANCE < b
}

fn is_near(a: f64, b: f64) -> bool {
    a == b || (a - b).abs() <= TOLERANCE
}

/// If any coordinate is NaN, the comparison is exact, and NaN equals NaN.
fn is_same(a: Point, b: Point) -> bool {
    let mut pairs = a.into_iter().zip(b);
    if a.into_iter().chain(b).any(f64::is_nan) {
        return pairs.all(|(a, b)| a == b || (a.is_nan() && b.is_nan()));
    }
    pairs.all(|(a, b)| is_near(a, b))
}
