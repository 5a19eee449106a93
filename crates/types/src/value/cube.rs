//! Values of the extensions cube and earthdistance, stored as their output text, such as
//! `(1, 2),(3, 4)`.

use std::cmp::Ordering;

use super::{
    Datum,
    binary::reader::{Reader, invalid},
    module::TypeModule,
    point::{EXACT_DIGITS, Points},
    text::{format_f64, parse_f64, spaces::trim},
};
use crate::{
    error::{ValueError, ValueErrorKind},
    key::{
        KeyOrder, decode_datum, encode_datum, malformed,
        strings::{decode_bytes, encode_bytes},
    },
    types::SqlType,
};

pub const DIMENSIONS_MAX: usize = 100;

/// In meters, as `earth()` returns it.
pub const EARTH_RADIUS: f64 = 6_378_168.0;

/// The relative error of the radius that an `earth` value may have.
const SURFACE_TOLERANCE: f64 = 1e-6;

/// Set beside the number of dimensions in the binary format if only one corner follows.
const POINT_BIT: u32 = 1 << 31;

/// In a key, these precede the next coordinate that is not 0, or end a corner.
const NEGATIVE: u8 = 1;
const ZEROS: u8 = 2;
const POSITIVE: u8 = 3;

/// For each dimension, the coordinates of two opposite corners in their written order.
#[derive(Clone, Debug)]
pub struct Cube(pub Vec<[f64; 2]>);

impl Cube {
    /// Reads `x, y`, `(x, y)`, `(x1, y1), (x2, y2)` or `[(x1, y1), (x2, y2)]`.
    pub fn parse(text: &str) -> Result<Cube, ValueError> {
        let invalid = || ValueError::invalid_text("cube", text);
        let number = |part: &str| {
            parse_f64(part)
                .map_err(|it| if it.kind == ValueErrorKind::OutOfRange { it } else { invalid() })
        };
        let list = |list: &str| -> Result<Vec<f64>, ValueError> {
            list.split(',').take(DIMENSIONS_MAX + 1).map(number).collect()
        };
        let corner = |corner: &str| match enclosed(corner, ['(', ')']).ok_or_else(invalid)? {
            "" => Ok(Vec::new()),
            inner => list(inner),
        };
        let boxed = enclosed(text, ['[', ']']);
        let whole = boxed.unwrap_or(trim(text));
        let (first, rest) = whole.split_at(whole.find(')').map_or(whole.len(), |it| it + 1));
        let (first, second) = match trim(rest).strip_prefix(',') {
            Some(second) => (corner(first)?, Some(corner(second)?)),
            None if boxed.is_some() || !rest.is_empty() => return Err(invalid()),
            None if first.starts_with('(') => (corner(first)?, None),
            None => (list(first)?, None),
        };
        let second = second.as_ref().unwrap_or(&first);
        if first.len() != second.len() || first.len() > DIMENSIONS_MAX {
            return Err(invalid());
        }
        Ok(Cube(first.iter().zip(second).map(|(one, other)| [*one, *other]).collect()))
    }

    pub fn is_point(&self) -> bool {
        self.0.iter().all(|[one, other]| one == other || one.is_nan() && other.is_nan())
    }

    /// Returns the lower and the upper bound of each dimension.
    pub fn spans(&self) -> Vec<[f64; 2]> {
        self.0.iter().map(|&[a, b]| if b < a { [b, a] } else { [a, b] }).collect()
    }

    /// Compares the lower corners and then the upper ones: first in the common dimensions, then in
    /// the rest, where the other cube has 0.
    pub fn compare(&self, other: &Cube) -> Ordering {
        let (left, right) = (self.spans(), other.spans());
        let (n_common, n_all) = (left.len().min(right.len()), left.len().max(right.len()));
        let parts = [0..n_common, n_common..n_all].into_iter();
        let bounds =
            parts.flat_map(|part| [0, 1].map(|side| part.clone().map(move |at| (at, side))));
        let mut orders = bounds.flatten().filter_map(|(at, side)| {
            let [a, b] = [&left, &right].map(|it| it.get(at).map_or(0.0, |span| span[side]));
            a.partial_cmp(&b)
        });
        orders.find(|it| it.is_ne()).unwrap_or(left.len().cmp(&right.len()))
    }

    fn corners(&self) -> std::ops::Range<usize> {
        0..if self.is_point() { 1 } else { 2 }
    }

    /// Returns the value as a `cube` or an `earth`.
    pub fn datum(&self, ty: SqlType) -> Result<Datum, ValueError> {
        if ty == SqlType::Earth {
            self.check_on_earth()?;
        }
        let mut text = String::new();
        for corner in self.corners() {
            text.push_str(if corner == 0 { "(" } else { ",(" });
            for (at, coordinates) in self.0.iter().enumerate() {
                text.push_str(if at == 0 { "" } else { ", " });
                format_f64(coordinates[corner], EXACT_DIGITS, &mut text);
            }
            text.push(')');
        }
        Ok(Datum::Text(text.into()))
    }

    fn check_on_earth(&self) -> Result<(), ValueError> {
        let radius = self.0.iter().map(|it| it[0] * it[0]).sum::<f64>().sqrt();
        let checks = [
            ("not_3d", self.0.len() <= 3),
            ("not_point", self.is_point()),
            ("on_surface", (radius / EARTH_RADIUS - 1.0).abs() < SURFACE_TOLERANCE),
        ];
        checks.into_iter().find(|it| !it.1).map_or(Ok(()), |(name, _)| {
            let message = format!("value for domain earth violates check constraint \"{name}\"");
            Err(ValueError::new(ValueErrorKind::CheckViolation, message))
        })
    }
}

fn enclosed(text: &str, [open, close]: [char; 2]) -> Option<&str> {
    Some(trim(trim(text).strip_prefix(open)?.strip_suffix(close)?))
}

/// The module of cube and earth. Their keys are those of points, which have no order either.
pub(super) struct Cubes;

impl TypeModule for Cubes {
    fn parse(&self, ty: SqlType, text: &str) -> Result<Datum, ValueError> {
        Cube::parse(text)?.datum(ty)
    }

    fn encode_binary(&self, _: SqlType, value: &str, out: &mut Vec<u8>) {
        let cube = Cube::parse(value).unwrap_or(Cube(Vec::new()));
        out.extend(
            (cube.0.len() as u32 | if cube.is_point() { POINT_BIT } else { 0 }).to_be_bytes(),
        );
        for corner in cube.corners() {
            out.extend(cube.0.iter().flat_map(|it| it[corner].to_be_bytes()));
        }
    }

    fn decode_binary(&self, ty: SqlType, bytes: &[u8]) -> Result<Datum, ValueError> {
        let mut reader = Reader(bytes);
        let header = u32::from_be_bytes(reader.take()?);
        let n_dimensions = (header & !POINT_BIT) as usize;
        if n_dimensions > DIMENSIONS_MAX {
            return Err(invalid("cube dimension is too large".to_owned()));
        }
        let mut cube = Cube(Vec::new());
        for _ in 0..n_dimensions {
            cube.0.push([f64::from_be_bytes(reader.take()?); 2]);
        }
        for coordinates in cube.0.iter_mut().filter(|_| header & POINT_BIT == 0) {
            coordinates[1] = f64::from_be_bytes(reader.take()?);
        }
        reader.end().and_then(|()| cube.datum(ty))
    }

    /// Equal cubes have equal keys. A corner sorts as if it had a 0 in all further dimensions,
    /// which is the order of `compare` for points, and for cubes with equally many dimensions. For
    /// other cubes `compare` is not transitive, as in PostgreSQL.
    fn encode_key(&self, value: &str, out: &mut Vec<u8>) {
        let (spans, mut key) =
            (Cube::parse(value).map(|it| it.spans()).unwrap_or_default(), Vec::new());
        for side in [0, 1] {
            for (bound, at) in spans.iter().map(|it| it[side]).zip(0..).filter(|it| it.0 != 0.0) {
                key.extend(if bound < 0.0 { [NEGATIVE, at] } else { [POSITIVE, !at] });
                encode_datum(&mut key, &Datum::Float8(bound), SqlType::Float8, KeyOrder::default());
            }
            key.push(ZEROS);
        }
        key.push(spans.len() as u8);
        encode_bytes(out, &key);
    }

    fn key_len(&self, ty: SqlType, bytes: &[u8], flip: u8) -> Result<usize, ValueError> {
        Points.key_len(ty, bytes, flip)
    }

    fn decode_key(&self, ty: SqlType, bytes: &[u8]) -> Result<Datum, ValueError> {
        let key = decode_bytes(bytes)?.0;
        let (n_dimensions, mut rest) = key.split_last().ok_or_else(malformed)?;
        let mut spans = vec![[0.0; 2]; usize::from(*n_dimensions)];
        for side in [0, 1] {
            while let [sign @ (NEGATIVE | POSITIVE), at, value @ ..] = rest {
                let (Datum::Float8(bound), len) =
                    decode_datum(value, SqlType::Float8, KeyOrder::default())?
                else {
                    return Err(malformed());
                };
                let at = usize::from(if *sign == NEGATIVE { *at } else { !*at });
                spans.get_mut(at).ok_or_else(malformed)?[side] = bound;
                rest = &value[len..];
            }
            rest = rest.strip_prefix(&[ZEROS]).ok_or_else(malformed)?;
        }
        Cube(spans).datum(ty)
    }
}
