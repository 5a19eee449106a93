//! Casts to named row types.

use cortex_shard_api::{
    Datum, SqlType, TypeMod, ValueError, ValueErrorKind,
    value::{
        record,
        row_type::{RowField, build, fields_of},
        text::parse_for,
    },
};

use super::cast;
use crate::{
    kernels::values,
    registry::{CastContext, can_cast},
    session::EvalContext,
};

/// Converts a string or a record, or an array of them.
pub(super) fn to_row_type(
    value: Datum,
    from: TypeMod,
    to: TypeMod,
    is_explicit: bool,
    context: &EvalContext,
) -> Result<Datum, ValueError> {
    match value {
        Datum::Array(mut array) => {
            let (from, to) = (array.element.into(), TypeMod { ty: SqlType::Record, ..to });
            for element in &mut array.elements {
                *element = cast(std::mem::take(element), from, to, is_explicit, context)?;
            }
            array.element = SqlType::Record;
            Ok(Datum::Array(array))
        }
        Datum::Text(row) if from.ty == SqlType::Record => {
            convert_fields(&row, &fields_of(to, &context.settings)?, is_explicit, context)
        }
        text => parse_for(to, values::text(&text)?, &context.settings),
    }
}

fn convert_fields(
    row: &str,
    wanted: &[RowField],
    is_explicit: bool,
    context: &EvalContext,
) -> Result<Datum, ValueError> {
    let mismatch = |detail: String| {
        let message = "cannot cast type record to the composite type";
        Err(ValueError::new(ValueErrorKind::TypeMismatch, message).with_detail(detail))
    };
    let given: Vec<record::Field<'_>> = record::fields(row).collect();
    if given.len() != wanted.len() {
        let amount = if given.len() < wanted.len() { "few" } else { "many" };
        return mismatch(format!("Input has too {amount} columns."));
    }
    let mut values = Vec::with_capacity(given.len());
    for ((field, wanted), number) in given.iter().zip(wanted).zip(1..) {
        if !can_cast(field.ty, wanted.ty.ty, CastContext::Explicit) {
            let (from, to) = (field.ty.sql_name(), wanted.ty.ty.sql_name());
            return mismatch(format!("Cannot cast type {from} to {to} in column {number}."));
        }
        values.push(cast(field.value(), field.ty.into(), wanted.ty, is_explicit, context)?);
    }
    build(wanted, &values)
}
