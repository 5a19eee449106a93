//! Functions that edit a `tsvector`.

use std::collections::HashSet;

use cortex_shard_api::{Datum, SqlType, ValueErrorKind};
use cortex_text_search::vector::{Lexeme, Vector, weight_of};

use super::{shown, vector};
use crate::kernels::{
    call::{Call, Result, error, invalid_parameter},
    values::{array, make_array, make_text, text},
};

/// Returns a lexeme, or those of an array without its NULLs.
fn lexemes(value: &Datum) -> Result<HashSet<&str>> {
    match value {
        Datum::Array(array) => array.elements.iter().filter(|it| !it.is_null()).map(text).collect(),
        _ => Ok([text(value)?].into()),
    }
}

fn weight(letter: &Datum) -> Result<u8> {
    if letter.is_null() {
        return error(ValueErrorKind::NullNotAllowed, "weight array may not contain nulls");
    }
    let letter = text(letter)?;
    letter
        .chars()
        .next()
        .and_then(weight_of)
        .map_or_else(|| invalid_parameter(format!("unrecognized weight: \"{letter}\"")), Ok)
}

pub(super) fn strip(_: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let mut vector = vector(&args[0])?;
    vector.0.iter_mut().for_each(|it| it.positions.clear());
    Ok(shown(vector))
}

pub(super) fn set_weight(_: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let (mut vector, weight, only) =
        (vector(&args[0])?, weight(&args[1])?, args.get(2).map(lexemes).transpose()?);
    let chosen =
        vector.0.iter_mut().filter(|it| only.as_ref().is_none_or(|only| only.contains(&*it.text)));
    chosen.flat_map(|it| &mut it.positions).for_each(|it| it.weight = weight);
    Ok(shown(vector))
}

pub(super) fn delete(_: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let (mut vector, deleted) = (vector(&args[0])?, lexemes(&args[1])?);
    vector.0.retain(|it| !deleted.contains(&*it.text));
    Ok(shown(vector))
}

pub(super) fn filter(_: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let (mut vector, kept) = (
        vector(&args[0])?,
        array(&args[1])?.elements.iter().map(weight).collect::<Result<HashSet<_>>>()?,
    );
    vector.0.retain_mut(|lexeme| {
        lexeme.positions.retain(|it| kept.contains(&it.weight));
        !lexeme.positions.is_empty()
    });
    Ok(shown(vector))
}

pub(super) fn to_array(_: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    Ok(make_array(
        SqlType::Text,
        vector(&args[0])?.0.into_iter().map(|it| make_text(it.text)).collect(),
    ))
}

pub(super) fn of_array(_: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let lexemes = array(&args[0])?.elements.iter().map(|element| match element {
        Datum::Text(text) if text.is_empty() => {
            error(ValueErrorKind::ZeroLengthString, "lexeme array may not contain empty strings")
        }
        Datum::Text(text) => Ok(Lexeme { text: (&**text).into(), positions: Vec::new() }),
        _ => error(ValueErrorKind::NullNotAllowed, "lexeme array may not contain nulls"),
    });
    // Parsing checks the length of each lexeme.
    Ok(shown(Vector::parse(&Vector(lexemes.collect::<Result<_>>()?).to_string())?))
}
