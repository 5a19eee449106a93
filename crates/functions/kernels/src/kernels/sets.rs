//! Set-returning functions: each yields rows of one or more columns.

use cortex_shard_api::{Datum, SqlType, client::Row};

use super::{
    array::dimension,
    call::{Call, Result, invalid_parameter},
    json::scan,
    regex, series, strings,
    table::{Entry, set},
    values::{array, int4, make_text, text},
};

pub(super) const SET_FUNCTIONS: &[Entry] = &[
    set(&["generate_series"], series::collect),
    set(&["generate_subscripts"], generate_subscripts),
    set(&["unnest"], |_, args| match &args[0] {
        Datum::Range(value) => Ok(column(super::range::members(value))),
        other => Ok(column(array(other)?.elements.clone())),
    }),
    set(&["regexp_split_to_table"], |call, args| Ok(column(regex::split_to_rows(call, args)?))),
    set(&["regexp_matches"], |call, args| Ok(column(regex::all_matches(call, args)?))),
    set(&["string_to_table"], |_, args| {
        if matches!(args[0], Datum::Null) {
            return Ok(Vec::new());
        }
        Ok(column(strings::split_fields(args)?))
    }),
    set(&["json_array_elements", "jsonb_array_elements"], |call, args| {
        Ok(column(
            elements(&args[0])?.into_iter().map(|slice| document(slice, call.args[0])).collect(),
        ))
    }),
    set(&["json_array_elements_text", "jsonb_array_elements_text"], |_, args| {
        scan::decodable(&args[0])?;
        let elements = elements(&args[0])?;
        Ok(column(elements.into_iter().map(|slice| scan::slice_text(Some(slice))).collect()))
    }),
    set(&["json_object_keys", "jsonb_object_keys"], |call, args| {
        let members = scan::members(scan::decodable(&args[0])?);
        let Some(members) = members else {
            let kind =
                if text(&args[0])?.trim_start().starts_with('[') { "an array" } else { "a scalar" };
            let name = format!("{}_object_keys", call.args[0].catalog_name());
            return invalid_parameter(format!("cannot call {name} on {kind}"));
        };
        Ok(column(members.into_iter().map(|(key, _)| make_text(key)).collect()))
    }),
    set(&["json_each", "jsonb_each"], |call, args| each(call, args, document)),
    set(&["json_each_text", "jsonb_each_text"], |call, args| {
        each(call, args, |slice, _| scan::slice_text(Some(slice)))
    }),
];

pub(super) fn column(values: Vec<Datum>) -> Vec<Row> {
    cortex_limits::reserve(values.len() * (size_of::<Row>() + size_of::<Datum>()));
    values.into_iter().inspect(|_| cortex_limits::poll()).map(|value| vec![value]).collect()
}

fn document(slice: &str, ty: SqlType) -> Datum {
    if ty == SqlType::Jsonb { Datum::Jsonb(slice.into()) } else { Datum::Json(slice.into()) }
}

fn elements(value: &Datum) -> Result<Vec<&str>> {
    let document = text(value)?;
    match scan::elements(document) {
        Some(elements) => Ok(elements),
        None if document.trim_start().starts_with('{') => {
            invalid_parameter("cannot extract elements from an object")
        }
        None => invalid_parameter("cannot extract elements from a scalar"),
    }
}

fn each(call: &Call<'_>, args: &[Datum], value: fn(&str, SqlType) -> Datum) -> Result<Vec<Row>> {
    match scan::members(scan::decodable(&args[0])?) {
        Some(members) => Ok(members
            .into_iter()
            .map(|(key, slice)| vec![make_text(key), value(slice, call.args[0])])
            .collect()),
        None if call.args[0] == SqlType::Jsonb => {
            invalid_parameter("cannot call jsonb_each on a non-object")
        }
        None => invalid_parameter("cannot deconstruct a scalar"),
    }
}

fn generate_subscripts(_call: &Call<'_>, args: &[Datum]) -> Result<Vec<Row>> {
    let Some(dimension) = dimension(array(&args[0])?, int4(&args[1])?) else {
        return Ok(Vec::new());
    };
    let mut subscripts =
        (dimension.lower_bound..=dimension.upper_bound()).map(Datum::Int4).collect::<Vec<_>>();
    if matches!(args.get(2), Some(Datum::Bool(true))) {
        subscripts.reverse();
    }
    Ok(column(subscripts))
}
