//! Construction, field access and comparison of row values.

use std::cmp::Ordering;

use cortex_shard_api::{Datum, SqlType, ValueErrorKind, value::record};

use super::{
    call::{Call, Result, arguments_text, error},
    compare::compare,
    table::{Entry, scalar},
    values::{int, int4, text},
};
use crate::session::EvalContext;

pub(super) const FUNCTIONS: &[Entry] = &[
    scalar(&["cortex_record"], construct).total(),
    scalar(&["cortex_field"], field),
    scalar(&["cortex_record_hstore"], to_hstore).since(13),
    scalar(&["cortex_reshape"], |_, args| reshape(&args[0], text(&args[1])?)),
    scalar(&["cortex_fields_are_null"], fields_are_null).total(),
    scalar(&["record_image_eq"], |_, args| Ok(Datum::Bool(is_identical(args)?))),
    scalar(&["record_image_ne"], |_, args| Ok(Datum::Bool(!is_identical(args)?))),
    scalar(&["record_image_lt"], |call, args| Ok(Datum::Bool(image_order(call, args)?.is_lt())))
        .since(13),
    scalar(&["record_image_le"], |call, args| Ok(Datum::Bool(image_order(call, args)?.is_le())))
        .since(13),
    scalar(&["record_image_gt"], |call, args| Ok(Datum::Bool(image_order(call, args)?.is_gt())))
        .since(13),
    scalar(&["record_image_ge"], |call, args| Ok(Datum::Bool(image_order(call, args)?.is_ge())))
        .since(13),
];

/// `cortex_record(template, exists, fields...)`. The template is a record with the names and types
/// of the fields. The result is NULL unless `exists` is true.
fn construct(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let [Datum::Text(template), Datum::Bool(true), values @ ..] = args else {
        return Ok(Datum::Null);
    };
    let fields: Vec<record::Field<'_>> = record::fields(template).collect();
    if fields.len() != values.len()
        || !fields.iter().zip(&call.args[2..]).all(|(field, ty)| is_passed_as(field.ty, *ty))
    {
        return error(ValueErrorKind::TypeMismatch, "row values do not match their field types");
    }
    record::build(fields.iter().zip(values).map(|(field, value)| (field.name, field.ty, value)))
}

/// True if a signature has `declared` for values of `ty`. Signatures name enum types as text.
fn is_passed_as(ty: SqlType, declared: SqlType) -> bool {
    ty == declared || arguments_text(&[ty]) == arguments_text(&[declared])
}

/// `cortex_field(record, index, NULL::type)`. The index counts from 0.
fn field(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    if args[0].is_null() || args[1].is_null() {
        return Ok(Datum::Null);
    }
    let index = usize::try_from(int4(&args[1])?).unwrap_or(usize::MAX);
    match record::fields(text(&args[0])?).nth(index) {
        Some(field) if is_passed_as(field.ty, call.returns) => Ok(field.value()),
        _ => error(ValueErrorKind::TypeMismatch, "row value does not have the expected field"),
    }
}

/// `cortex_fields_are_null(record, true)` is IS NULL, and with `false` it is IS NOT NULL.
fn fields_are_null(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let wanted = matches!(args[1], Datum::Bool(true));
    Ok(Datum::Bool(match &args[0] {
        Datum::Null => wanted,
        value => record::fields(text(value)?).all(|field| field.is_null() == wanted),
    }))
}

/// `*=`: true if the fields have the same bytes, so that 1.0 differs from 1.00.
fn is_identical(args: &[Datum]) -> Result<bool> {
    let (left, right) = (text(&args[0])?, text(&args[1])?);
    check_comparable(left, right)?;
    let mut pairs = record::fields(left).zip(record::fields(right));
    Ok(pairs.all(|(left, right)| left.value().is_identical(&right.value())))
}

/// `*<`: an order in which only identical rows are equal. Numbers compare by their bits, as in
/// PostgreSQL, and other values by their text.
fn image_order(call: &Call<'_>, args: &[Datum]) -> Result<Ordering> {
    let (left, right) = (text(&args[0])?, text(&args[1])?);
    check_comparable(left, right)?;
    let image = |field: record::Field<'_>| {
        Ok(match field.value() {
            Datum::Null => (true, 0, String::new()),
            Datum::Float4(value) => (false, value.to_bits().into(), String::new()),
            Datum::Float8(value) => (false, value.to_bits(), String::new()),
            value if field.ty.is_integer() => (false, int(&value)?.cast_unsigned(), String::new()),
            value => (false, 0, super::output::output(&value, field.ty, call)?),
        })
    };
    let images = |row| record::fields(row).map(image).collect::<Result<Vec<_>>>();
    Ok(images(left)?.cmp(&images(right)?))
}

/// Orders records field by field. NULL fields are equal to each other and sort last.
pub(super) fn order(left: &str, right: &str, context: &EvalContext) -> Ordering {
    let pairs = record::fields(left).zip(record::fields(right));
    let mut orders = pairs.map(|(a, b)| compare(&a.value(), a.ty, &b.value(), b.ty, context));
    let by_length = || record::fields(left).count().cmp(&record::fields(right).count());
    orders.find(|order| order.is_ne()).unwrap_or_else(by_length)
}

/// Fails with 42804 unless both records have the same field types.
pub(super) fn check_comparable(left: &str, right: &str) -> Result<()> {
    // An untyped literal in a row has become text, whatever it is compared with.
    let plain = |ty| if ty == SqlType::Varchar { SqlType::Text } else { ty };
    for ((a, b), number) in record::fields(left).zip(record::fields(right)).zip(1..) {
        let (a, b) = (a.ty, b.ty);
        if plain(a) != plain(b) {
            let (a, b) = (a.sql_name(), b.sql_name());
            let message = format!(
                "cannot compare dissimilar column types {a} and {b} at record column {number}"
            );
            return error(ValueErrorKind::TypeMismatch, message);
        }
        if !a.is_comparable() && a.element().is_none() {
            let message =
                format!("could not identify a comparison function for type {}", a.sql_name());
            return error(ValueErrorKind::UndefinedFunction, message);
        }
    }
    if record::fields(left).count() != record::fields(right).count() {
        let message = "cannot compare record types with different numbers of columns";
        return error(ValueErrorKind::TypeMismatch, message);
    }
    Ok(())
}

/// Adapts a record, or an array of records, to a changed row type.
///
/// `mapping` has a field for each new one. Its value is a record of the old position or NULL, a
/// NULL of the field's type, and the mapping for the field's value or NULL.
fn reshape(value: &Datum, mapping: &str) -> Result<Datum> {
    let row = match value {
        Datum::Text(row) => row,
        Datum::Array(array) => {
            let rows =
                array.elements.iter().map(|it| reshape(it, mapping)).collect::<Result<_>>()?;
            return Ok(Datum::Array(Box::new(array.with_elements(SqlType::Record, rows))));
        }
        _ => return Ok(Datum::Null),
    };
    let old: Vec<record::Field<'_>> = record::fields(row).collect();
    let mut new = Vec::new();
    for field in record::fields(mapping) {
        let rule = field.value();
        let [source, typed, inner] = record::fields(text(&rule)?).collect::<Vec<_>>()[..] else {
            return error(ValueErrorKind::Internal, "invalid mapping of row fields");
        };
        let value = match source.value() {
            Datum::Int4(at) => old.get(at.unsigned_abs() as usize).map(record::Field::value),
            _ => None,
        };
        let value = match (value, inner.value()) {
            (Some(value), Datum::Text(inner)) => reshape(&value, &inner)?,
            (value, _) => value.unwrap_or_default(),
        };
        new.push((field.name, typed.ty, value));
    }
    record::build(new.iter().map(|(name, ty, value)| (*name, *ty, value)))
}

fn to_hstore(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let pairs = record::fields(text(&args[0])?).map(|field| {
        let value =
            (!field.is_null()).then(|| super::output::output(&field.value(), field.ty, call));
        Ok((field.name.into(), value.transpose()?.map(Into::into)))
    });
    cortex_shard_api::value::hstore::of_pairs(pairs.collect::<Result<_>>()?)
}
