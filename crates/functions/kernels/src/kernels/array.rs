//! Functions on arrays.

use std::ops::Range;

use cortex_shard_api::{
    Datum, SqlType, ValueError, ValueErrorKind,
    value::{ArrayValue, Dimension, array::n_elements},
};

use super::{
    call::{Call, Result, error},
    compare::compare,
    strings,
    table::{Entry, scalar},
    values::{array, int4, make_array, make_text},
};

pub(super) const FUNCTIONS: &[Entry] = &[
    scalar(&["array_length"], |_, args| of_dimension(args, |it| it.length as i32)).total(),
    scalar(&["array_upper"], |_, args| of_dimension(args, Dimension::upper_bound)).total(),
    scalar(&["array_lower"], |_, args| of_dimension(args, |it| it.lower_bound)).total(),
    scalar(&["array_ndims"], |_, args| {
        Ok(match array(&args[0])?.n_dimensions() {
            0 => Datum::Null,
            n => Datum::Int4(n as i32),
        })
    })
    .total(),
    scalar(&["array_dims"], |_, args| {
        let bounds = |it: Dimension| format!("[{}:{}]", it.lower_bound, it.upper_bound());
        let bounds: String = array(&args[0])?.dimensions().map(bounds).collect();
        Ok(if bounds.is_empty() { Datum::Null } else { make_text(bounds) })
    }),
    scalar(&["cardinality"], |_, args| Ok(Datum::Int4(array(&args[0])?.elements.len() as i32)))
        .total(),
    scalar(&["array_append"], |call, args| {
        joined(call, &args[0], std::slice::from_ref(&args[1]), true)
    }),
    scalar(&["array_prepend"], |call, args| {
        joined(call, &args[1], std::slice::from_ref(&args[0]), false)
    }),
    scalar(&["array_cat"], array_cat),
    scalar(&["array_position"], array_position),
    scalar(&["array_positions"], array_positions),
    scalar(&["array_remove"], array_remove),
    scalar(&["array_replace"], array_replace),
    scalar(&["array_to_string"], strings::array_to_string),
    scalar(&["array_subscript"], subscript),
    scalar(&["array_slice"], slice),
    scalar(&["arraycontains"], |call, args| {
        contains(call, array(&args[0])?, array(&args[1])?).map(Datum::Bool)
    })
    .total(),
    scalar(&["arraycontained"], |call, args| {
        contains(call, array(&args[1])?, array(&args[0])?).map(Datum::Bool)
    })
    .total(),
    scalar(&["arrayoverlap"], overlap).total(),
    scalar(&["cortex_array_between"], between).since(11),
    scalar(&["trim_array"], trim_array),
    scalar(&["array_fill"], array_fill),
];

pub(super) fn made(array: ArrayValue) -> Datum {
    Datum::Array(Box::new(array))
}

pub(super) fn element_type(call: &Call<'_>) -> SqlType {
    call.returns.element().unwrap_or(call.returns)
}

/// Returns a property of the dimension with this one-based number, or NULL if there is none.
fn of_dimension(args: &[Datum], of: fn(Dimension) -> i32) -> Result<Datum> {
    let found = dimension(array(&args[0])?, int4(&args[1])?);
    Ok(found.map_or(Datum::Null, |found| Datum::Int4(of(found))))
}

pub(super) fn dimension(value: &ArrayValue, number: i32) -> Option<Dimension> {
    let place = usize::try_from(number).ok()?.checked_sub(1)?;
    value.dimensions().nth(place)
}

/// Appends or prepends elements to an array. NULL counts as an empty array.
fn joined(call: &Call<'_>, base: &Datum, added: &[Datum], behind: bool) -> Result<Datum> {
    let empty = ArrayValue::flat(element_type(call), Vec::new());
    let base = if matches!(base, Datum::Null) { &empty } else { array(base)? };
    if base.n_dimensions() > 1 {
        return error(
            ValueErrorKind::DataException,
            "argument must be empty or one-dimensional array",
        );
    }
    let elements = if behind {
        [&base.elements[..], added].concat()
    } else {
        [added, &base.elements[..]].concat()
    };
    let whole = Dimension { length: elements.len() as u32, lower_bound: base.lower_bound };
    ArrayValue::shaped(base.element, &[whole], elements).map(made)
}

fn array_cat(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let (left, right) = match (&args[0], &args[1]) {
        (Datum::Null, other) | (other, Datum::Null) => return Ok(other.clone()),
        (left, right) => (array(left)?, array(right)?),
    };
    if right.elements.is_empty() {
        return Ok(args[0].clone());
    }
    if left.elements.is_empty() {
        return Ok(args[1].clone());
    }
    let incompatible = |detail: String| {
        let message = "cannot concatenate incompatible arrays";
        Err(ValueError::new(ValueErrorKind::ArraySubscript, message).with_detail(detail))
    };
    let (of_left, of_right) = (left.n_dimensions(), right.n_dimensions());
    if of_left.abs_diff(of_right) > 1 {
        return incompatible(format!(
            "Arrays of {of_left} and {of_right} dimensions are not compatible for concatenation."
        ));
    }
    // An array of one dimension less is one more element of the other's first dimension.
    let outer = if of_left < of_right { right } else { left };
    let is_element = |it: &ArrayValue| it.n_dimensions() < outer.n_dimensions();
    let fits = |it: &ArrayValue| match is_element(it) {
        true => it.dimensions().eq(outer.inner.iter().copied()),
        false => it.inner == outer.inner,
    };
    if !fits(left) || !fits(right) {
        let which = if of_left == of_right { "element " } else { "" };
        return incompatible(format!(
            "Arrays with differing {which}dimensions are not compatible for concatenation."
        ));
    }
    let elements = [&left.elements[..], &right.elements[..]].concat();
    let length = (elements.len() / outer.n_inner()) as u32;
    let first = Dimension { length, lower_bound: outer.lower_bound };
    let dimensions: Vec<Dimension> = [first].iter().chain(&outer.inner).copied().collect();
    ArrayValue::shaped(left.element, &dimensions, elements).map(made)
}

/// The array, if it has no more than one dimension.
fn flat<'a>(value: &'a Datum, doing: &str) -> Result<&'a ArrayValue> {
    let value = array(value)?;
    match value.n_dimensions() {
        0 | 1 => Ok(value),
        _ => error(
            ValueErrorKind::Unsupported,
            format!("{doing} multidimensional arrays is not supported"),
        ),
    }
}

/// Equality as IS NOT DISTINCT FROM.
fn same(call: &Call<'_>, ty: SqlType, left: &Datum, right: &Datum) -> bool {
    cortex_limits::poll();
    compare(left, ty, right, ty, call.context).is_eq()
}

const SEARCHING: &str = "searching for elements in";

fn array_position(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    if matches!(args[0], Datum::Null) {
        return Ok(Datum::Null);
    }
    let value = flat(&args[0], SEARCHING)?;
    let from = match args.get(2) {
        None => value.lower_bound,
        Some(Datum::Null) => {
            return error(ValueErrorKind::NullNotAllowed, "initial position must not be null");
        }
        Some(from) => int4(from)?,
    };
    let skipped = (from - value.lower_bound).max(0) as usize;
    let found = value
        .elements
        .iter()
        .enumerate()
        .skip(skipped)
        .find(|(_, element)| same(call, value.element, element, &args[1]));
    Ok(found.map_or(Datum::Null, |(at, _)| Datum::Int4(value.lower_bound + at as i32)))
}

fn array_positions(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    if matches!(args[0], Datum::Null) {
        return Ok(Datum::Null);
    }
    let value = flat(&args[0], SEARCHING)?;
    let positions = value
        .elements
        .iter()
        .enumerate()
        .filter(|(_, element)| same(call, value.element, element, &args[1]))
        .map(|(at, _)| Datum::Int4(value.lower_bound + at as i32))
        .collect();
    Ok(make_array(SqlType::Int4, positions))
}

fn array_remove(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    if matches!(args[0], Datum::Null) {
        return Ok(Datum::Null);
    }
    let value = flat(&args[0], "removing elements from")?;
    let kept: Vec<Datum> = value
        .elements
        .iter()
        .filter(|element| !same(call, value.element, element, &args[1]))
        .cloned()
        .collect();
    let whole = Dimension { length: kept.len() as u32, lower_bound: value.lower_bound };
    ArrayValue::shaped(value.element, &[whole], kept).map(made)
}

fn array_replace(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    if matches!(args[0], Datum::Null) {
        return Ok(Datum::Null);
    }
    let value = array(&args[0])?;
    let replaced = value
        .elements
        .iter()
        .map(|element| {
            if same(call, value.element, element, &args[1]) {
                args[2].clone()
            } else {
                element.clone()
            }
        })
        .collect();
    Ok(made(value.with_elements(value.element, replaced)))
}

/// `a[i]`, `a[i][j]`: NULL unless each dimension has its subscript.
fn subscript(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let value = array(&args[0])?;
    if value.n_dimensions() != args.len() - 1 {
        return Ok(Datum::Null);
    }
    let mut at = 0;
    for (dimension, subscript) in value.dimensions().zip(&args[1..]) {
        let offset = i64::from(int4(subscript)?) - i64::from(dimension.lower_bound);
        match usize::try_from(offset) {
            Ok(offset) if offset < dimension.length as usize => {
                at = at * dimension.length as usize + offset;
            }
            _ => return Ok(Datum::Null),
        }
    }
    Ok(value.elements.get(at).cloned().unwrap_or(Datum::Null))
}

/// `a[i:j]` and `a[i:j][k:l]`. A NULL bound is open. Dimensions without bounds are taken whole.
fn slice(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    if matches!(args[0], Datum::Null) {
        return Ok(Datum::Null);
    }
    let value = array(&args[0])?;
    let bounds = args[1..].chunks(2);
    if value.n_dimensions() < bounds.len() {
        return Ok(make_array(value.element, Vec::new()));
    }
    let mut ranges = Vec::with_capacity(bounds.len());
    for (dimension, bounds) in value.dimensions().zip(bounds) {
        let length = i64::from(dimension.length);
        let offset = |bound: &Datum, open: i64| match bound {
            Datum::Null => Ok(open),
            bound => int4(bound).map(|bound| i64::from(bound) - i64::from(dimension.lower_bound)),
        };
        let from = offset(&bounds[0], 0)?.clamp(0, length);
        let to = bounds.get(1).map_or(Ok(length - 1), |bound| offset(bound, length - 1))? + 1;
        ranges.push(from as usize..to.clamp(from, length) as usize);
    }
    part(value, &ranges)
}

/// The elements with subscripts in these ranges, counted from 0, for as many dimensions as there are ranges.
fn part(value: &ArrayValue, ranges: &[Range<usize>]) -> Result<Datum> {
    fn collect(
        elements: &[Datum],
        dimensions: &[(Dimension, Range<usize>)],
        part: &mut Vec<Datum>,
    ) {
        let [(dimension, range), inner @ ..] = dimensions else {
            return part.extend_from_slice(elements);
        };
        let span = elements.len() / dimension.length as usize;
        let elements = &elements[range.start * span..range.end * span];
        match inner {
            [] => part.extend_from_slice(elements),
            _ => elements.chunks(span).for_each(|elements| collect(elements, inner, part)),
        }
    }
    let whole = |it: &Dimension| 0..it.length as usize;
    let ranges = ranges.iter().cloned().map(Some).chain(std::iter::repeat(None));
    let dimensions: Vec<(Dimension, Range<usize>)> = value
        .dimensions()
        .zip(ranges)
        .map(|(dimension, range)| (dimension, range.unwrap_or_else(|| whole(&dimension))))
        .collect();
    let mut elements = Vec::new();
    collect(&value.elements, &dimensions, &mut elements);
    let length = |(_, range): &(Dimension, Range<usize>)| Dimension {
        length: range.len() as u32,
        lower_bound: 1,
    };
    let dimensions: Vec<Dimension> = dimensions.iter().map(length).collect();
    ArrayValue::shaped(value.element, &dimensions, elements).map(made)
}

/// Whether every element of `inner` is in `outer`. NULLs are in nothing.
fn contains(call: &Call<'_>, outer: &ArrayValue, inner: &ArrayValue) -> Result<bool> {
    Ok(inner.elements.iter().all(|wanted| {
        !matches!(wanted, Datum::Null)
            && outer.elements.iter().any(|element| {
                !matches!(element, Datum::Null) && same(call, outer.element, element, wanted)
            })
    }))
}

fn overlap(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let (left, right) = (array(&args[0])?, array(&args[1])?);
    Ok(Datum::Bool(left.elements.iter().any(|wanted| {
        !matches!(wanted, Datum::Null)
            && right.elements.iter().any(|element| same(call, left.element, element, wanted))
    })))
}

/// Returns the elements between two inclusive bounds, for `enum_range`. A NULL bound is open.
fn between(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    if args[0].is_null() {
        return Ok(Datum::Null);
    }
    let all = array(&args[0])?;
    let is_ordered = |low: &Datum, high: &Datum| {
        low.is_null() || compare(low, all.element, high, all.element, call.context).is_le()
    };
    let inside =
        all.elements.iter().filter(|it| is_ordered(&args[1], it) && is_ordered(it, &args[2]));
    Ok(make_array(all.element, inside.cloned().collect()))
}

fn trim_array(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let (value, n) = (array(&args[0])?, int4(&args[1])?);
    let length = value.dimensions().next().map_or(0, |first| first.length as usize);
    match usize::try_from(n) {
        Ok(_) if length == 0 && n == 0 => Ok(args[0].clone()),
        Ok(n) if n <= length => part(value, std::slice::from_ref(&(0..length - n))),
        _ => error(
            ValueErrorKind::ArraySubscript,
            format!("number of elements to trim must be between 0 and {length}"),
        ),
    }
}

/// Maximum number of elements that `array_fill` creates.
const FILL_MAX: usize = 10_000_000;

fn array_fill(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let lengths = numbers(&args[1])?;
    let lower_bounds = match args.get(2) {
        Some(bounds) => numbers(bounds)?,
        None => vec![1; lengths.len()],
    };
    if lower_bounds.len() != lengths.len() {
        return wrong_subscripts("Low bound array has different size than dimensions array.");
    }
    let n = n_elements(lengths.iter().map(|length| i64::from(*length)))?;
    if n > FILL_MAX {
        return error(
            ValueErrorKind::LimitExceeded,
            format!("array size exceeds the maximum allowed ({FILL_MAX})"),
        );
    }
    let dimension = |(length, lower_bound): (i32, i32)| Dimension {
        length: length.unsigned_abs(),
        lower_bound,
    };
    let dimensions: Vec<_> = lengths.into_iter().zip(lower_bounds).map(dimension).collect();
    cortex_limits::reserve(n * size_of::<Datum>());
    let elements = (0..n).inspect(|_| cortex_limits::poll()).map(|_| args[0].clone());
    ArrayValue::shaped(element_type(call), &dimensions, elements.collect()).map(made)
}

/// Reads a dimensions argument of `array_fill`: one number per dimension.
fn numbers(value: &Datum) -> Result<Vec<i32>> {
    if matches!(value, Datum::Null) {
        return error(
            ValueErrorKind::NullNotAllowed,
            "dimension array or low bound array cannot be null",
        );
    }
    let value = array(value)?;
    if value.n_dimensions() > 1 {
        return wrong_subscripts("Dimension array must be one dimensional.");
    }
    if value.elements.iter().any(Datum::is_null) {
        return error(ValueErrorKind::NullNotAllowed, "dimension values cannot be null");
    }
    value.elements.iter().map(int4).collect()
}

fn wrong_subscripts<T>(detail: &str) -> Result<T> {
    Err(ValueError::new(ValueErrorKind::ArraySubscript, "wrong number of array subscripts")
        .with_detail(detail))
}
