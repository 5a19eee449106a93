//! Binary input of named row types.

use super::{Reader, array_of, decode_with, invalid};
use crate::{
    error::{ValueError, ValueErrorKind},
    ids::Oid,
    types::{SqlType, TypeMod},
    value::{
        Datum, ValueSettings,
        row_type::{RowField, RowTypeId, build, fields_of, type_oid},
        text::apply_typmod,
    },
};

/// Like `decode_with`, but also reads the named row type that the modifier identifies.
pub fn decode_typed(
    ty: TypeMod,
    bytes: &[u8],
    settings: &ValueSettings,
) -> Result<Datum, ValueError> {
    if RowTypeId::of(ty).is_none() {
        return decode_with(ty.ty, bytes, settings);
    }
    let fields = fields_of(ty, settings)?;
    if ty.ty == SqlType::Record {
        return decode_row(&fields, bytes, settings);
    }
    let accepts = |oid| is_oid_of(oid, TypeMod { ty: SqlType::Record, ..ty });
    let rows = array_of(bytes, SqlType::Record, &accepts, &|it| decode_row(&fields, it, settings));
    Ok(Datum::Array(Box::new(rows?)))
}

/// The OIDs of user types differ between servers, so, as in PostgreSQL, they are not compared.
fn is_oid_of(oid: u32, ty: TypeMod) -> bool {
    oid == ty.ty.oid() || oid.max(type_oid(ty)) >= Oid::FIRST_USER.0
}

fn decode_row(
    fields: &[RowField],
    bytes: &[u8],
    settings: &ValueSettings,
) -> Result<Datum, ValueError> {
    let mismatch = |message| Err(ValueError::new(ValueErrorKind::TypeMismatch, message));
    let mut reader = Reader(bytes);
    let n_given = i32::from_be_bytes(reader.take()?);
    if usize::try_from(n_given) != Ok(fields.len()) {
        return mismatch(format!("wrong number of columns: {n_given}, expected {}", fields.len()));
    }
    let mut values = Vec::with_capacity(fields.len());
    for (field, number) in fields.iter().zip(1..) {
        let oid = u32::from_be_bytes(reader.take()?);
        if !is_oid_of(oid, field.ty) {
            let expected = field.ty.ty.oid();
            return mismatch(format!(
                "binary data has type {oid} instead of expected {expected} in record column {number}"
            ));
        }
        values.push(match i32::from_be_bytes(reader.take()?) {
            -1 => Datum::Null,
            length => {
                let length = usize::try_from(length);
                let length = length.map_err(|_| invalid("invalid field length".to_owned()))?;
                let value = decode_typed(field.ty, reader.slice(length)?, settings)?;
                apply_typmod(value, field.ty, false)?
            }
        });
    }
    reader.end()?;
    build(fields, &values)
}
