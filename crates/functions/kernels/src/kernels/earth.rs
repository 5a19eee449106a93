//! Functions of the extension earthdistance, which treats the Earth as a sphere.

use std::f64::consts::{PI, TAU};

use cortex_shard_api::{
    Datum, SqlType,
    value::{
        cube::{Cube, EARTH_RADIUS},
        point::coordinates,
    },
};

use super::{
    call::Result,
    cube::{bound, distance, enlarge},
    table::{Entry, scalar},
    values::{float, text},
};

/// The radius for distances between values of type `point`.
const RADIUS_IN_MILES: f64 = 3958.747716;

const RADIANS_PER_DEGREE: f64 = PI / 180.0;

pub(super) const FUNCTIONS: &[Entry] = &[
    scalar(&["earth"], |_, _| Ok(Datum::Float8(EARTH_RADIUS))).total(),
    scalar(&["sec_to_gc"], |_, args| Ok(Datum::Float8(arc_of_chord(float(&args[0])?)))).total(),
    scalar(&["gc_to_sec"], |_, args| Ok(Datum::Float8(chord_of_arc(float(&args[0])?)))).total(),
    scalar(&["ll_to_earth"], |_, args| {
        let [latitude, longitude] = [float(&args[0])?, float(&args[1])?].map(f64::to_radians);
        let ring = EARTH_RADIUS * latitude.cos();
        let point = [ring * longitude.cos(), ring * longitude.sin(), EARTH_RADIUS * latitude.sin()];
        Cube(point.map(|it| [it; 2]).into()).datum(SqlType::Earth)
    }),
    scalar(&["latitude"], |_, args| {
        let sine = (bound(&args[0], 3, 0)? / EARTH_RADIUS).clamp(-1.0, 1.0);
        Ok(Datum::Float8(sine.asin() / RADIANS_PER_DEGREE))
    }),
    scalar(&["longitude"], |_, args| {
        Ok(Datum::Float8(bound(&args[0], 2, 0)?.atan2(bound(&args[0], 1, 0)?) / RADIANS_PER_DEGREE))
    }),
    scalar(&["earth_distance"], |_, args| Ok(Datum::Float8(arc_of_chord(distance(args)?)))),
    scalar(&["earth_box"], |_, args| enlarge(&args[0], chord_of_arc(float(&args[1])?), 3)),
    scalar(&["geo_distance"], |_, args| miles_between(args)),
];

/// Converts a straight distance to the distance on the surface. As in SQL, NaN is the largest
/// number.
fn arc_of_chord(chord: f64) -> f64 {
    let sine = if chord < 0.0 { 0.0 } else { (chord / (2.0 * EARTH_RADIUS)).min(1.0) };
    2.0 * EARTH_RADIUS * sine.asin()
}

fn chord_of_arc(arc: f64) -> f64 {
    let angle = if arc < 0.0 { 0.0 } else { (arc / (2.0 * EARTH_RADIUS)).min(PI / 2.0) };
    2.0 * EARTH_RADIUS * angle.sin()
}

/// Applies the haversine formula to two points of longitude and latitude.
fn miles_between(args: &[Datum]) -> Result<Datum> {
    let radians = |at: usize| coordinates(text(&args[at])?).map(|it| it.map(|it| it / 360.0 * TAU));
    let ([x1, y1], [x2, y2]) = (radians(0)?, radians(1)?);
    let across = (x1 - x2).abs();
    let across = if across > PI { TAU - across } else { across };
    let (north, east) = (((y1 - y2).abs() / 2.0).sin(), (across / 2.0).sin());
    let sine = (north * north + y1.cos() * y2.cos() * east * east).sqrt();
    Ok(Datum::Float8(2.0 * RADIUS_IN_MILES * sine.clamp(0.0, 1.0).asin()))
}
