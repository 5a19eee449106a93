//! Subscripted assignment: `SET a[2] = 5`, `SET a[1:2] = '{3,4}'`, `SET j['k'] = '1'`.

use cortex_shard_api::{
    Datum, SqlType, ValueError, ValueErrorKind,
    value::{ArrayValue, Dimension, array::n_elements, json::Json},
};

use super::{
    array,
    call::{Call, Result, error, invalid_parameter},
    json::{self, edit},
    table::{Entry, scalar},
    values::{array, int4, make_array},
};

/// Maximum positions that one assignment may fill with NULLs, so that a wrong subscript cannot
/// allocate gigabytes.
const GAP_MAX: i64 = 1 << 20;

pub(super) const FUNCTIONS: &[Entry] = &[
    scalar(&["cortex_assign_element"], element),
    scalar(&["cortex_assign_slice"], slice),
    scalar(&["cortex_assign_slices"], slices).since(11),
    scalar(&["cortex_assign_member"], member),
];

/// The array, its subscripts, the element.
fn element(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let subscripts = array(&args[1])?.elements.iter().map(subscript).collect::<Result<Vec<_>>>()?;
    let (mut whole, value) = (whole(call, &args[0])?, args[2].clone());
    if whole.elements.is_empty() {
        let dimension = |lower_bound| Dimension { length: 1, lower_bound };
        let dimensions: Vec<_> = subscripts.into_iter().map(dimension).collect();
        return ArrayValue::shaped(whole.element, &dimensions, vec![value]).map(array::made);
    }
    if subscripts.len() != whole.n_dimensions() {
        return edit::wrong_subscripts();
    }
    if let [at] = subscripts[..] {
        return overwritten(whole, at, &[value]);
    }
    // Only arrays of one dimension grow.
    let mut place = 0;
    for (dimension, at) in whole.dimensions().zip(subscripts) {
        if !(dimension.lower_bound..=dimension.upper_bound()).contains(&at) {
            return error(ValueErrorKind::ArraySubscript, "array subscript out of range");
        }
        place = place * dimension.length as usize + at.abs_diff(dimension.lower_bound) as usize;
    }
    whole.elements[place] = value;
    Ok(array::made(whole))
}

/// The array, the first and the last subscript, the elements.
fn slice(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let (first, last) = (subscript(&args[1])?, subscript(&args[2])?);
    let Datum::Array(values) = &args[3] else { return Ok(args[0].clone()) };
    let whole = whole(call, &args[0])?;
    if whole.n_dimensions() > 1 {
        let bounds = make_array(SqlType::Int4, args[1..3].to_vec());
        let written = make_array(SqlType::Bool, vec![Datum::Bool(true); 2]);
        return slices(call, &[args[0].clone(), bounds, written, args[3].clone()]);
    }
    if last < first {
        return error(
            ValueErrorKind::ArraySubscript,
            "upper bound cannot be less than lower bound",
        );
    }
    match values.elements.get(..=last.abs_diff(first) as usize) {
        Some(values) => overwritten(whole, first, values),
        None => error(ValueErrorKind::ArraySubscript, "source array too small"),
    }
}

/// Assigns to a slice of any shape. The arguments are the array, the lower and upper bound for
/// each dimension, whether each of these bounds was written, and the elements.
fn slices(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let bounds = array(&args[1])?.elements.iter().zip(&array(&args[2])?.elements);
    let bounds = bounds.map(|(bound, is_written)| match is_written {
        Datum::Bool(true) => subscript(bound).map(Some),
        _ => Ok(None),
    });
    let bounds = bounds.collect::<Result<Vec<Option<i32>>>>()?;
    let Datum::Array(values) = &args[3] else { return Ok(args[0].clone()) };
    let mut whole = whole(call, &args[0])?;
    let ranges = slice_ranges(&whole, &bounds)?;
    if let [(first, last)] = ranges[..] {
        return slice(
            call,
            &[args[0].clone(), Datum::Int4(first), Datum::Int4(last), args[3].clone()],
        );
    }
    let lengths = ranges.iter().map(|(first, last)| i64::from(*last) - i64::from(*first) + 1);
    let Some(values) = values.elements.get(..n_elements(lengths)?) else {
        return error(ValueErrorKind::ArraySubscript, "source array too small");
    };
    if whole.elements.is_empty() {
        let dimensions = ranges.iter().map(|(first, last)| Dimension {
            length: last.abs_diff(*first) + 1,
            lower_bound: *first,
        });
        let dimensions: Vec<Dimension> = dimensions.collect();
        return ArrayValue::shaped(whole.element, &dimensions, values.to_vec()).map(array::made);
    }
    // Only one-dimensional arrays grow.
    let mut offsets = vec![0];
    for (dimension, (first, last)) in whole.dimensions().zip(ranges) {
        if first < dimension.lower_bound || last > dimension.upper_bound() {
            return error(ValueErrorKind::ArraySubscript, "array subscript out of range");
        }
        let inner = (first..=last).map(|at| at.abs_diff(dimension.lower_bound) as usize);
        let of_row = |row: usize| inner.clone().map(move |at| row * dimension.length as usize + at);
        offsets = offsets.into_iter().flat_map(of_row).collect();
    }
    for (offset, value) in offsets.into_iter().zip(values) {
        whole.elements[offset] = value.clone();
    }
    Ok(array::made(whole))
}

/// Returns the first and last subscript for each dimension. Omitted bounds are the array's own.
fn slice_ranges(whole: &ArrayValue, bounds: &[Option<i32>]) -> Result<Vec<(i32, i32)>> {
    let n_written = bounds.len() / 2;
    if n_written == 0 || !whole.elements.is_empty() && n_written > whole.n_dimensions() {
        return edit::wrong_subscripts();
    }
    let range = |index: usize| {
        let own = whole.dimensions().nth(index);
        let written = |at: usize| bounds.get(at).copied().flatten();
        let first = written(2 * index).or(own.map(|it| it.lower_bound));
        match first.zip(written(2 * index + 1).or(own.map(Dimension::upper_bound))) {
            Some((first, last)) if first <= last => Ok((first, last)),
            Some(_) => {
                error(ValueErrorKind::ArraySubscript, "upper bound cannot be less than lower bound")
            }
            None => Err(ValueError::new(
                ValueErrorKind::ArraySubscript,
                "array slice subscript must provide both boundaries",
            )
            .with_detail(
                "When assigning to a slice of an empty array value, slice boundaries must be \
                 fully specified.",
            )),
        }
    };
    (0..n_written.max(whole.n_dimensions())).map(range).collect()
}

/// Returns the array, treating NULL as empty.
fn whole(call: &Call<'_>, value: &Datum) -> Result<ArrayValue> {
    match value {
        Datum::Null => Ok(ArrayValue::flat(array::element_type(call), Vec::new())),
        value => array(value).cloned(),
    }
}

pub(super) fn subscript(value: &Datum) -> Result<i32> {
    if value.is_null() { null_subscript("array") } else { int4(value) }
}

fn null_subscript<T>(of: &str) -> Result<T> {
    error(ValueErrorKind::NullNotAllowed, format!("{of} subscript in assignment must not be null"))
}

/// An array of one dimension with these values from a subscript on, which may be outside of it.
fn overwritten(whole: ArrayValue, at: i32, values: &[Datum]) -> Result<Datum> {
    let old_start = if whole.elements.is_empty() { at } else { whole.lower_bound };
    let lower_bound = old_start.min(at);
    let (old_place, place) =
        (old_start.abs_diff(lower_bound) as usize, at.abs_diff(lower_bound) as usize);
    let length = (old_place + whole.elements.len()).max(place + values.len());
    check_gap(length as i64 - (whole.elements.len() + values.len()) as i64)?;
    let mut elements = vec![Datum::Null; old_place];
    elements.extend(whole.elements);
    elements.resize(length, Datum::Null);
    elements[place..place + values.len()].clone_from_slice(values);
    let dimension = Dimension { length: length as u32, lower_bound };
    ArrayValue::shaped(whole.element, &[dimension], elements).map(array::made)
}

fn check_gap(n_nulls: i64) -> Result<()> {
    if n_nulls <= GAP_MAX {
        return Ok(());
    }
    let message = format!("subscript must be within {GAP_MAX} positions of the array bounds");
    error(ValueErrorKind::LimitExceeded, message)
}

/// The document, the path as texts, the value.
fn member(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let mut document = json::tree(&args[0])?;
    let (mut place, mut is_new) = (&mut document, false);
    let mut n_nulls = 0;
    for (step, level) in array(&args[1])?.elements.iter().zip(1..) {
        let Datum::Text(step) = step else { return null_subscript("jsonb") };
        if is_new {
            let is_position = edit::path_position(step, level).is_ok();
            *place = if is_position { Json::Array(Vec::new()) } else { Json::Object(Vec::new()) };
        }
        (place, is_new) = match place {
            Json::Object(members) => member_of(members, step),
            Json::Array(elements) => {
                let position = edit::path_position(step, level)?;
                let found = edit::position_in(position, elements.len());
                let Some(at) = found.or_else(|| usize::try_from(position).ok()) else {
                    return invalid_parameter(format!(
                        "path element at position {level} is out of range: {position}"
                    ));
                };
                n_nulls += at.saturating_sub(elements.len()) as i64;
                check_gap(n_nulls)?;
                elements.resize(elements.len().max(at + 1), Json::Null);
                (&mut elements[at], found.is_none())
            }
            _ => {
                let refused = ValueError::new(
                    ValueErrorKind::InvalidParameter,
                    "cannot replace existing key",
                );
                return Err(refused.with_detail("The path leads through a scalar value."));
            }
        };
    }
    *place = if args[2].is_null() { Json::Null } else { json::tree(&args[2])? };
    json::make(document)
}

/// The value of a key, and whether it had to be added.
fn member_of<'a>(members: &'a mut Vec<(Box<str>, Json)>, key: &str) -> (&'a mut Json, bool) {
    let found = members.binary_search_by_key(&(key.len(), key), |(name, _)| (name.len(), name));
    let (Ok(at) | Err(at)) = found;
    if found.is_err() {
        members.insert(at, (key.into(), Json::Null));
    }
    (&mut members[at].1, found.is_err())
}
