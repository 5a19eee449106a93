//! A value with another part: `SET a[2] = 5`, `SET a[1:2] = '{3,4}'`, `SET j['k'] = '1'`.

use cortex_shard_api::{
    Datum, ValueError, ValueErrorKind,
    value::{ArrayValue, Dimension, json::Json},
};

use super::{Call, Kernel, Result, array, error, int4, invalid_parameter, json};

/// Places that one assignment may fill with NULLs: a mistaken subscript must not take gigabytes.
const GAP_MAX: i64 = 1 << 20;

pub(super) fn find(name: &str) -> Option<Kernel> {
    Some(match name {
        "cortex_assign_element" => element,
        "cortex_assign_slice" => slice,
        "cortex_assign_member" => member,
        _ => return None,
    })
}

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
        return json::wrong_subscripts();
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
        return json::wrong_subscripts();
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

/// NULL is like an empty one.
fn whole(call: &Call<'_>, value: &Datum) -> Result<ArrayValue> {
    match value {
        Datum::Null => Ok(ArrayValue::flat(array::element_type(call), Vec::new())),
        value => array(value).cloned(),
    }
}

fn subscript(value: &Datum) -> Result<i32> {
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
    let message = format!("a subscript may be at most {GAP_MAX} places outside of its array");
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
            let is_position = json::path_position(step, level).is_ok();
            *place = if is_position { Json::Array(Vec::new()) } else { Json::Object(Vec::new()) };
        }
        (place, is_new) = match place {
            Json::Object(members) => member_of(members, step),
            Json::Array(elements) => {
                let position = json::path_position(step, level)?;
                let found = json::position_in(position, elements.len());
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
