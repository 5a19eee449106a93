//! Converts values as PL/pgSQL does when it assigns or returns them.

use std::sync::Arc;

use cortex_errors::{PgError, SqlState};
use cortex_functions::{
    registry::{CastContext, can_cast},
    scalar,
    session::EvalContext,
};
use cortex_planner::bind::{
    OutputColumn,
    routines::{VariableType, stable_type},
};
use cortex_shard_api::{
    Datum, SqlType, TypeMod,
    client::Row,
    value::{
        record,
        row_type::{self, RowField, RowTypeId},
    },
};

/// The types and values of the fields of a row.
pub(super) type Fields = Vec<(TypeMod, Datum)>;

pub(super) fn mismatch(message: impl Into<String>) -> PgError {
    PgError::new(SqlState::DATATYPE_MISMATCH, message)
}

/// Converts with an assignment cast, or else through text.
#[inline]
pub(super) fn convert(
    value: Datum,
    from: TypeMod,
    to: TypeMod,
    eval: &EvalContext,
) -> Result<Datum, PgError> {
    if from == to || from.ty == to.ty && to.typmod < 0 || value.is_null() {
        return Ok(value);
    }
    change_type(value, from, to, eval)
}

fn change_type(
    value: Datum,
    from: TypeMod,
    to: TypeMod,
    eval: &EvalContext,
) -> Result<Datum, PgError> {
    if to.ty == SqlType::Void {
        return Ok(void());
    }
    if from.ty == SqlType::Record && to.ty == SqlType::Record {
        return fit(fields_of(&value), &row_type::fields_of(to, &eval.settings)?, eval);
    }
    if from.ty == to.ty || can_cast(from.ty, to.ty, CastContext::Assignment) {
        return Ok(scalar::cast(value, from, to, false, eval)?);
    }
    let text = Datum::Text(shown(&value, from.ty, eval).into());
    let plain = if RowTypeId::of(to).is_some() { to } else { to.ty.into() };
    convert(scalar::cast(text, SqlType::Text.into(), plain, true, eval)?, plain, to, eval)
}

pub(super) fn void() -> Datum {
    Datum::Text("".into())
}

pub(super) fn text(text: &str) -> Datum {
    Datum::Text(text.into())
}

/// Returns the output text of a value that is not NULL.
pub(super) fn shown(value: &Datum, ty: SqlType, eval: &EvalContext) -> String {
    let name = |ty: SqlType, oid| match eval
        .session
        .as_ref()?
        .call(&format!("text({})", ty.catalog_name()), &[Datum::Oid(oid)])
    {
        Ok(Datum::Text(name)) => Some(name.into()),
        _ => None,
    };
    let mut text = String::new();
    record::format(value, ty, &eval.settings, &name, &mut text);
    text
}

pub(super) fn fields_of(row: &Datum) -> Fields {
    let Datum::Text(row) = row else { return Vec::new() };
    record::fields(row).map(|it| (it.ty.into(), it.value())).collect()
}

pub(super) fn typed(columns: &[OutputColumn], row: Row) -> Fields {
    columns.iter().map(|it| stable_type(it.ty)).zip(row).collect()
}

/// Builds a row by position. Missing fields are NULL, and surplus ones are ignored.
pub(super) fn fit(
    given: Fields,
    wanted: &[RowField],
    eval: &EvalContext,
) -> Result<Datum, PgError> {
    let mut given = given.into_iter();
    let values = wanted.iter().map(|field| {
        given.next().map_or(Ok(Datum::Null), |(ty, value)| convert(value, ty, field.ty, eval))
    });
    Ok(row_type::build(wanted, &values.collect::<Result<Row, _>>()?)?)
}

/// Fails unless the types are those of the fields.
pub(super) fn require_fields(
    given: impl ExactSizeIterator<Item = TypeMod>,
    wanted: &[RowField],
    message: &str,
) -> Result<(), PgError> {
    if given.len() != wanted.len() {
        return Err(mismatch(message).with_detail(format!(
            "Number of returned columns ({}) does not match expected column count ({}).",
            given.len(),
            wanted.len()
        )));
    }
    match given.zip(wanted).zip(1..).find(|((ty, field), _)| {
        ty.ty != field.ty.ty && !(ty.ty.is_string() && field.ty.ty.is_string())
    }) {
        Some(((ty, field), number)) => Err(mismatch(message).with_detail(format!(
            "Returned type {} does not match expected type {} in column {number}.",
            ty.ty.sql_name(),
            field.ty.ty.sql_name()
        ))),
        None => Ok(()),
    }
}

pub(super) fn anonymous(fields: Arc<[RowField]>) -> VariableType {
    VariableType {
        ty: SqlType::Record.into(),
        domain: None,
        fields: Some(fields),
        collations: Vec::new(),
    }
}

pub(super) fn column_fields(columns: &[OutputColumn]) -> Arc<[RowField]> {
    columns
        .iter()
        .map(|it| RowField { name: it.name.clone(), ty: stable_type(it.ty), domain: None })
        .collect()
}

/// Returns the fields that a row value describes itself.
pub(super) fn own_fields(row: &Datum) -> Option<Arc<[RowField]>> {
    let Datum::Text(row) = row else { return None };
    Some(
        record::fields(row)
            .map(|it| RowField { name: it.name.to_owned(), ty: it.ty.into(), domain: None })
            .collect(),
    )
}

/// Returns the fields of a row type, or `None` if they are not known or the type has none.
pub(super) fn row_fields(ty: &VariableType, eval: &EvalContext) -> Option<Arc<[RowField]>> {
    let named = || row_type::fields_of(ty.ty, &eval.settings).ok().map(Arc::from);
    (ty.ty.ty == SqlType::Record).then(|| ty.fields.clone().or_else(named))?
}
