//! Functions and operators of the extension cube. Values are in `cortex_types::value::cube`.
//!
//! A cube with fewer dimensions has the coordinate 0 in the missing ones.

use std::cmp::Ordering;

use cortex_shard_api::{
    Datum, SqlType, ValueErrorKind,
    value::cube::{Cube, DIMENSIONS_MAX},
};

use super::{
    call::{Result, error},
    table::{Entry, scalar},
    values::{array, float, int, text},
};

/// The lower and the upper bound in one dimension.
type Span = [f64; 2];

pub(super) const FUNCTIONS: &[Entry] = &[
    scalar(&["cube"], |_, args| construct(args)),
    scalar(&["cube_cmp"], |_, args| Ok(Datum::Int4(order(args)? as i32))),
    scalar(&["cube_eq"], |_, args| Ok(Datum::Bool(order(args)?.is_eq()))),
    scalar(&["cube_ne"], |_, args| Ok(Datum::Bool(order(args)?.is_ne()))),
    scalar(&["cube_lt"], |_, args| Ok(Datum::Bool(order(args)?.is_lt()))),
    scalar(&["cube_le"], |_, args| Ok(Datum::Bool(order(args)?.is_le()))),
    scalar(&["cube_gt"], |_, args| Ok(Datum::Bool(order(args)?.is_gt()))),
    scalar(&["cube_ge"], |_, args| Ok(Datum::Bool(order(args)?.is_ge()))),
    scalar(&["cube_contains"], |_, args| contains(&args[0], &args[1])),
    scalar(&["cube_contained"], |_, args| contains(&args[1], &args[0])),
    scalar(&["cube_overlap"], |_, args| {
        Ok(Datum::Bool(!pairs(args)?.any(|(a, b)| a[0] > b[1] || a[1] < b[0])))
    }),
    scalar(&["cube_union"], |_, args| {
        of_spans(pairs(args)?.map(|(a, b)| [a[0].min(b[0]), a[1].max(b[1])]))
    }),
    scalar(&["cube_inter"], |_, args| {
        of_spans(pairs(args)?.map(|(a, b)| [a[0].max(b[0]), a[1].min(b[1])]))
    }),
    scalar(&["cube_size"], |_, args| {
        let sides = spans(&args[0])?.into_iter().map(|[low, high]| high - low);
        Ok(Datum::Float8(sides.reduce(|size, side| size * side).unwrap_or(0.0)))
    }),
    scalar(&["cube_distance"], |_, args| distance(args).map(Datum::Float8)),
    scalar(&["distance_taxicab"], |_, args| {
        Ok(Datum::Float8(gaps(args)?.fold(0.0, |sum, gap| sum + gap)))
    }),
    scalar(&["distance_chebyshev"], |_, args| Ok(Datum::Float8(gaps(args)?.fold(0.0, f64::max)))),
    scalar(&["cube_dim"], |_, args| Ok(Datum::Int4(cube(&args[0])?.0.len() as i32))),
    scalar(&["cube_is_point"], |_, args| Ok(Datum::Bool(cube(&args[0])?.is_point()))),
    scalar(&["cube_ll_coord"], |_, args| bound(&args[0], int(&args[1])?, 0).map(Datum::Float8)),
    scalar(&["cube_ur_coord"], |_, args| bound(&args[0], int(&args[1])?, 1).map(Datum::Float8)),
    scalar(&["cube_coord"], |_, args| coordinate(&cube(&args[0])?, int(&args[1])?)),
    scalar(&["cube_coord_llur"], |_, args| nth_bound(&args[0], int(&args[1])?)),
    scalar(&["cube_subset"], |_, args| subset(&cube(&args[0])?, elements(&args[1])?)),
    scalar(&["cube_enlarge"], |_, args| enlarge(&args[0], float(&args[1])?, int(&args[2])?)),
];

/// Converts between `cube` and `earth`.
pub(crate) fn cast(value: &Datum, from: SqlType, to: SqlType) -> Option<Result<Datum>> {
    (from.is_cube() && to.is_cube()).then(|| cube(value)?.datum(to))
}

fn cube(value: &Datum) -> Result<Cube> {
    Cube::parse(text(value)?)
}

fn spans(value: &Datum) -> Result<Vec<Span>> {
    Ok(cube(value)?.spans())
}

/// Returns the spans of two cubes in each dimension of the larger one.
fn pairs(args: &[Datum]) -> Result<impl Iterator<Item = (Span, Span)> + use<>> {
    let (mut left, mut right) = (spans(&args[0])?, spans(&args[1])?);
    let n_dimensions = left.len().max(right.len());
    left.resize(n_dimensions, Span::default());
    right.resize(n_dimensions, Span::default());
    Ok(left.into_iter().zip(right))
}

fn of_spans(spans: impl IntoIterator<Item = Span>) -> Result<Datum> {
    let cube = Cube(spans.into_iter().take(DIMENSIONS_MAX + 1).collect());
    if cube.0.len() > DIMENSIONS_MAX {
        let message = format!("a cube cannot have more than {DIMENSIONS_MAX} dimensions");
        return error(ValueErrorKind::LimitExceeded, message);
    }
    cube.datum(SqlType::Cube)
}

fn elements(value: &Datum) -> Result<&[Datum]> {
    let elements = &array(value)?.elements[..];
    match elements.iter().any(Datum::is_null) {
        true => error(ValueErrorKind::ArraySubscript, "cannot work with arrays containing NULLs"),
        false => Ok(elements),
    }
}

/// The arguments are a cube to extend, if any, and one or two corners as numbers or arrays.
fn construct(args: &[Datum]) -> Result<Datum> {
    let (mut spans, corners): (_, &[Datum]) = match args {
        [extended @ Datum::Text(_), corners @ ..] => (cube(extended)?.0, corners),
        corners => (Vec::new(), corners),
    };
    let [first, second] = [&corners[0], &corners[corners.len() - 1]].map(|it: &Datum| match it {
        Datum::Array(_) => elements(it),
        _ => Ok(std::slice::from_ref(it)),
    });
    let (first, second) = (first?, second?);
    if first.len() != second.len() {
        return error(ValueErrorKind::ArraySubscript, "UR and LL arrays must be of same length");
    }
    for (one, other) in first.iter().zip(second) {
        spans.push([float(one)?, float(other)?]);
    }
    of_spans(spans)
}

fn order(args: &[Datum]) -> Result<Ordering> {
    Ok(cube(&args[0])?.compare(&cube(&args[1])?))
}

/// As in PostgreSQL, the dimensions that only the outer cube has do not count.
fn contains(outer: &Datum, inner: &Datum) -> Result<Datum> {
    let outer = spans(outer)?.into_iter().chain(std::iter::repeat(Span::default()));
    Ok(Datum::Bool(!outer.zip(spans(inner)?).any(|(a, b)| a[0] > b[0] || a[1] < b[1])))
}

/// Returns the distance between two cubes in each dimension.
fn gaps(args: &[Datum]) -> Result<impl Iterator<Item = f64> + use<>> {
    Ok(pairs(args)?.map(|(a, b)| (b[0] - a[1]).max(a[0] - b[1]).max(0.0)))
}

pub(super) fn distance(args: &[Datum]) -> Result<f64> {
    Ok(gaps(args)?.fold(0.0, |sum, gap| sum + gap * gap).sqrt())
}

/// Returns the lower (0) or upper (1) bound in a dimension, which counts from 1.
pub(super) fn bound(value: &Datum, dimension: i64, side: usize) -> Result<f64> {
    let (spans, at) = (spans(value)?, usize::try_from(dimension - 1).ok());
    Ok(at.and_then(|at| spans.get(at)).map_or(0.0, |it| it[side]))
}

/// Returns a coordinate in the order of the text.
fn coordinate(Cube(spans): &Cube, index: i64) -> Result<Datum> {
    match usize::try_from(index - 1).ok().filter(|at| *at < 2 * spans.len()) {
        Some(at) => Ok(Datum::Float8(spans[at % spans.len()][at / spans.len()])),
        None => {
            error(ValueErrorKind::ArraySubscript, format!("cube index {index} is out of bounds"))
        }
    }
}

/// Counts the lower and the upper bound of each dimension in turn. A negative index negates the
/// result.
fn nth_bound(value: &Datum, index: i64) -> Result<Datum> {
    if index == 0 {
        return error(ValueErrorKind::ArraySubscript, "zero cube index is not defined");
    }
    let found = bound(value, (index.abs() + 1) / 2, usize::from(index % 2 == 0))?;
    Ok(Datum::Float8(if index < 0 { -found } else { found }))
}

fn subset(Cube(spans): &Cube, dimensions: &[Datum]) -> Result<Datum> {
    let span = |dimension: &Datum| {
        let found = usize::try_from(int(dimension)? - 1).ok().and_then(|at| spans.get(at));
        found.map_or_else(
            || error(ValueErrorKind::ArraySubscript, "Index out of bounds"),
            |it| Ok(*it),
        )
    };
    of_spans(dimensions.iter().map(span).collect::<Result<Vec<_>>>()?)
}

/// Moves each bound outward by `radius`. A positive radius also adds dimensions up to
/// `n_dimensions`.
pub(super) fn enlarge(value: &Datum, radius: f64, n_dimensions: i64) -> Result<Datum> {
    let mut spans = spans(value)?;
    if radius > 0.0 {
        let wanted = n_dimensions.clamp(0, DIMENSIONS_MAX as i64) as usize;
        spans.resize(wanted.max(spans.len()), Span::default());
    }
    of_spans(spans.into_iter().map(|[low, high]| match (low - radius, high + radius) {
        (low, high) if low > high => [(low + high) / 2.0; 2],
        (low, high) => [low, high],
    }))
}
