//! Small functions of PostgreSQL 16 to 18 on arrays, numbers and input texts.

use std::{cmp::Ordering, f64::consts::TAU};

use cortex_shard_api::{
    Datum, SqlType, TypeMod, ValueError, ValueErrorKind,
    value::{ArrayValue, Dimension, Numeric, text::parse_with_typmod},
};
use num_bigint::{BigInt, Sign};
use rand::{RngExt, seq::SliceRandom};

use super::{
    call::{Call, Result, error, invalid_parameter},
    compare::compare,
    table::{Entry, scalar},
    values::{array, boolean, float, int, make_int, make_text, numeric, text},
};
use crate::registry::type_by_name;

pub(super) const FUNCTIONS: &[Entry] = &[
    scalar(&["array_reverse"], |_, args| rearranged(&args[0], |items| items.reverse())),
    scalar(&["array_shuffle"], |_, args| {
        rearranged(&args[0], |items| items.shuffle(&mut rand::rng()))
    }),
    scalar(&["array_sample"], sample),
    scalar(&["array_sort"], sort),
    scalar(&["random"], random_between).when(|args| args.len() == 2),
    scalar(&["random_normal"], |_, args| {
        let mean = args.first().map_or(Ok(0.0), float)?;
        let deviation = args.get(1).map_or(Ok(1.0), float)?;
        let [radius, angle]: [f64; 2] = rand::random();
        let normal = (-2.0 * (1.0 - radius).ln()).sqrt() * (TAU * angle).sin();
        Ok(Datum::Float8(mean + deviation * normal))
    }),
    scalar(&["to_bin"], |_, args| Ok(make_text(format!("{:b}", unsigned(&args[0])?)))).total(),
    scalar(&["to_oct"], |_, args| Ok(make_text(format!("{:o}", unsigned(&args[0])?)))).total(),
    scalar(&["pg_input_is_valid"], |call, args| {
        let ty = input_type(text(&args[1])?)?;
        match parse_with_typmod(ty, text(&args[0])?, &call.context.settings) {
            Err(error) if error.kind == ValueErrorKind::QueryCanceled => Err(error),
            parsed => Ok(Datum::Bool(parsed.is_ok())),
        }
    }),
];

fn unsigned(value: &Datum) -> Result<u64> {
    match value {
        Datum::Int4(value) => Ok(value.cast_unsigned().into()),
        other => int(other).map(i64::cast_unsigned),
    }
}

/// Changes the order of the items of an array's first dimension, or removes some.
fn rearranged(value: &Datum, change: impl FnOnce(&mut Vec<&[Datum]>)) -> Result<Datum> {
    let array = array(value)?;
    let mut dimensions = Vec::from_iter(array.dimensions());
    let Some(first) = dimensions.first_mut() else { return Ok(value.clone()) };
    let mut items =
        Vec::from_iter(array.elements.chunks(array.elements.len() / first.length as usize));
    change(&mut items);
    *first = Dimension { length: items.len() as u32, ..*first };
    Ok(Datum::Array(Box::new(ArrayValue::known(array.element, &dimensions, items.concat())?)))
}

fn sample(_: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let n_items = array(&args[0])?.dimensions().next().map_or(0, |it| it.length as usize);
    let Some(n) = usize::try_from(int(&args[1])?).ok().filter(|n| *n <= n_items) else {
        return invalid_parameter(format!("sample size must be between 0 and {n_items}"));
    };
    rearranged(&args[0], |items| {
        items.shuffle(&mut rand::rng());
        items.truncate(n);
    })
}

fn sort(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let is_descending = args.get(1).map_or(Ok(false), boolean)?;
    let nulls_first = args.get(2).map_or(Ok(is_descending), boolean)?;
    let (ty, is_flat) = (array(&args[0])?.element, array(&args[0])?.n_dimensions() == 1);
    if !ty.is_comparable() {
        let message =
            format!("could not identify a comparison function for type {}", ty.sql_name());
        return error(ValueErrorKind::UndefinedFunction, message);
    }
    let order = |left: &&[Datum], right: &&[Datum]| {
        let pairs = left.iter().zip(*right);
        let mut orders = pairs.map(|(left, right)| compare(left, ty, right, ty, call.context));
        let order = orders.find(|it| it.is_ne()).unwrap_or(Ordering::Equal);
        let has_null = is_flat && (left[0].is_null() || right[0].is_null());
        let is_reversed = if has_null { nulls_first } else { is_descending };
        if is_reversed { order.reverse() } else { order }
    };
    rearranged(&args[0], |items| items.sort_by(order))
}

fn random_between(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let reversed = || invalid_parameter("lower bound must be less than or equal to upper bound");
    if call.returns != SqlType::Numeric {
        let range = int(&args[0])?..=int(&args[1])?;
        return match range.is_empty() {
            true => reversed(),
            false => make_int(rand::random_range(range), call.returns),
        };
    }
    let bounds = [numeric(&args[0])?, numeric(&args[1])?];
    let scale = bounds[0].scale().max(bounds[1].scale());
    let scaled =
        |it: &Numeric| Some(it.unscaled()? * BigInt::from(10).pow((scale - it.scale()).into()));
    let [Some(low), Some(high)] = bounds.map(scaled) else {
        return invalid_parameter("a bound cannot be NaN or infinity");
    };
    if low > high {
        return reversed();
    }
    let n_values: BigInt = high - &low + 1;
    // With 128 more bits than needed, the remainder has no measurable bias.
    let mut bytes = vec![0; n_values.bits() as usize / 8 + 17];
    rand::rng().fill(&mut bytes[..]);
    let offset = BigInt::from_bytes_le(Sign::Plus, &bytes) % n_values;
    Ok(Datum::Numeric(Numeric::from_bigint(low + offset, scale)))
}

/// Reads the name of a built-in type, with the modifier of a string or a number.
fn input_type(name: &str) -> Result<TypeMod> {
    let known = || {
        let Some((base, modifiers)) =
            name.trim().strip_suffix(')').and_then(|it| it.split_once('('))
        else {
            return type_by_name(name).filter(|it| !it.is_named_by_session()).map(TypeMod::plain);
        };
        let numbers = modifiers.split(',').map(|it| it.trim().parse::<u16>().ok().map(i32::from));
        let ty = type_by_name(base.trim())?;
        let typmod = match (ty, &numbers.collect::<Option<Vec<_>>>()?[..]) {
            (SqlType::Varchar | SqlType::Bpchar, [length @ (1..)]) => *length,
            (SqlType::Numeric, [precision @ 1..=1000]) => precision << 16,
            (SqlType::Numeric, [precision @ 1..=1000, scale @ 0..=1000]) => precision << 16 | scale,
            _ => return None,
        };
        Some(TypeMod { ty, typmod: typmod + 4 })
    };
    known().ok_or_else(|| {
        let message = format!("pg_input_is_valid does not support type \"{name}\"");
        ValueError::new(ValueErrorKind::Unsupported, message).with_hint(
            "Name a built-in type, or cast the text in a block with an EXCEPTION clause.",
        )
    })
}
