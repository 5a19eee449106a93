//! `f(VARIADIC array)` for the functions that take any number of arguments of any type.
//!
//! `cortex_variadic_f` calls `f` with the elements of its last argument as separate arguments.

use cortex_shard_api::{Datum, ValueError, ValueErrorKind};

use super::{
    call::{Call, Implementation, Result},
    table::{Entry, Signature, scalar},
};

macro_rules! variadic {
    ($($function:literal),*) => {
        &[$(scalar(&[concat!("cortex_variadic_", $function)], |call, args| {
            spread($function, call, args)
        })),*]
    };
}

pub(super) const FUNCTIONS: &[Entry] = variadic!(
    "concat",
    "concat_ws",
    "format",
    "json_build_array",
    "json_build_object",
    "jsonb_build_array",
    "jsonb_build_object",
    "num_nonnulls",
    "num_nulls"
);

fn spread(function: &str, call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let signature = Signature { name: function, args: &[None], returns_set: false, operator: None };
    let (Some(Implementation::Scalar(kernel)), Some((last, fixed))) =
        (super::find(&signature).map(|it| it.implementation), args.split_last())
    else {
        let message = format!("could not call function {function} with a VARIADIC array");
        return Err(ValueError::new(ValueErrorKind::Internal, message));
    };
    let (mut values, mut types) = (fixed.to_vec(), call.args[..fixed.len()].to_vec());
    match last {
        Datum::Array(array) => {
            values.extend(array.elements.iter().cloned());
            types.resize(values.len(), array.element);
        }
        // Only format() takes a NULL array for an empty one.
        _ if function == "format" => {}
        _ => return Ok(Datum::Null),
    }
    kernel(&Call { args: &types, ..*call }, &values)
}
