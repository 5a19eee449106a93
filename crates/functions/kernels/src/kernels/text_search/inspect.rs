//! Functions that show the tokens of a text and the content of a `tsvector`.

use cortex_shard_api::{Datum, SqlType, ValueErrorKind, client::Row};
use cortex_text_search::{
    parser::{KINDS, tokens},
    vector::letter_of,
};

use super::{configuration::dictionary, configured, is_of_vector, vector};
use crate::kernels::{
    call::{Call, Result, error},
    table::{Entry, set},
    values::{make_array, make_text, text},
};

/// The OID of the only parser.
const PARSER: u32 = 3722;

pub(in crate::kernels) const SET_FUNCTIONS: &[Entry] = &[
    set(&["unnest"], lexemes).when(is_of_vector).since(13),
    set(&["ts_debug"], debug).since(13),
    set(&["ts_parse"], |_, args| {
        check_parser(&args[0])?;
        Ok(tokens(text(&args[1])?)
            .map(|it| vec![Datum::Int4(it.kind as i32), make_text(it.text)])
            .collect())
    })
    .since(13),
    set(&["ts_token_type"], |_, args| {
        check_parser(&args[0])?;
        Ok((1..)
            .zip(KINDS)
            .map(|(id, (alias, description))| {
                vec![Datum::Int4(id), make_text(alias), make_text(description)]
            })
            .collect())
    })
    .since(13),
];

fn check_parser(parser: &Datum) -> Result<()> {
    match parser {
        Datum::Oid(PARSER) => Ok(()),
        Datum::Text(name) if name.trim_start_matches("pg_catalog.") == "default" => Ok(()),
        _ => error(
            ValueErrorKind::UndefinedObject,
            "text search parser does not exist; the only parser is \"default\"",
        ),
    }
}

fn list(lexeme: Option<String>) -> Datum {
    make_array(SqlType::Text, lexeme.into_iter().map(make_text).collect())
}

pub(super) fn lexize(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    Ok(dictionary(call, &args[0])?.lexize(text(&args[1])?).map_or(Datum::Null, list))
}

fn lexemes(_: &Call<'_>, args: &[Datum]) -> Result<Vec<Row>> {
    let or_null = |ty, elements: Vec<Datum>| {
        if elements.is_empty() { Datum::Null } else { make_array(ty, elements) }
    };
    let rows = vector(&args[0])?.0.into_iter().map(|lexeme| {
        let (positions, weights) = lexeme
            .positions
            .iter()
            .map(|it| {
                (Datum::Int2(it.at.cast_signed()), make_text(letter_of(it.weight).to_string()))
            })
            .unzip();
        vec![
            make_text(lexeme.text),
            or_null(SqlType::Int2, positions),
            or_null(SqlType::Text, weights),
        ]
    });
    Ok(rows.collect())
}

fn debug(call: &Call<'_>, args: &[Datum]) -> Result<Vec<Row>> {
    let (configured, args) = configured(call, args)?;
    let config = configured.get()?;
    let rows = tokens(text(&args[0])?).map(|token| {
        let ((alias, description), oids) =
            (KINDS[token.kind as usize - 1], config.dictionaries(token.kind));
        // As in PostgreSQL, a dictionary that only filters the word counts as its result.
        let lexize = |oid: &u32| configured.definitions.dictionary(*oid)?.lexize(token.text);
        let found = oids.iter().find_map(|oid| Some((Datum::Oid(*oid), list(lexize(oid)?))));
        let first = || (oids.first().map_or(Datum::Null, |it| Datum::Oid(*it)), Datum::Null);
        let (oid, lexemes) = found.unwrap_or_else(first);
        vec![
            make_text(alias),
            make_text(description),
            make_text(token.text),
            make_array(SqlType::Regdictionary, oids.into_iter().map(Datum::Oid).collect()),
            oid,
            lexemes,
        ]
    });
    Ok(rows.collect())
}
