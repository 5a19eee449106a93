//! Converts values to text, as output functions and casts do.

use cortex_shard_api::{Datum, SqlType, value::record};

use super::{
    call::{Call, Result},
    inet, object_names,
    values::make_text,
};
use crate::session::EvalContext;

/// Formats a value with its type's output function.
pub(crate) fn output(value: &Datum, ty: SqlType, call: &Call<'_>) -> Result<String> {
    output_in(value, ty, call.context)
}

fn output_in(value: &Datum, ty: SqlType, context: &EvalContext) -> Result<String> {
    cortex_limits::poll();
    if ty.names_object() {
        return object_names::object_name(value, ty, context);
    }
    if let (SqlType::Array(element), Datum::Array(array)) = (ty, value)
        && element.names_object()
    {
        let name = |value: &Datum| match value {
            Datum::Null => Ok(Datum::Null),
            value => output_in(value, *element, context).map(make_text),
        };
        let elements = array.elements.iter().map(name).collect::<Result<_>>()?;
        let names = array.with_elements(SqlType::Text, elements);
        let ty = SqlType::Array(&SqlType::Text);
        return output_in(&Datum::Array(Box::new(names)), ty, context);
    }
    let mut out = String::new();
    if record::is_in(ty) {
        let name =
            |ty: SqlType, oid: u32| object_names::object_name(&Datum::Oid(oid), ty, context).ok();
        record::format(value, ty, &context.settings, &name, &mut out);
        return Ok(out);
    }
    cortex_shard_api::value::text::format(value, ty, &context.settings, &mut out);
    Ok(out)
}

/// A value cast to text: the output function's form, but true for t, char(n) without its padding, and inet with
/// the length of its network.
pub fn to_text(value: &Datum, ty: SqlType, context: &EvalContext) -> Result<String> {
    match (value, ty) {
        (Datum::Bool(value), _) => Ok(if *value { "true" } else { "false" }.to_owned()),
        (Datum::Text(value), SqlType::Bpchar) => Ok(value.trim_end_matches(' ').to_owned()),
        (Datum::Text(value), SqlType::Inet) => inet::whole_text(value),
        _ => output_in(value, ty, context),
    }
}
