//! The SQL functions of full-text search, `pg_trgm`, `unaccent` and `fuzzystrmatch`.

mod configuration;
mod documents;
mod fuzzy;
mod inspect;
mod similarity;
mod vectors;

use std::cell::Cell;

use cortex_shard_api::{Datum, SqlType, ValueError, ValueErrorKind};
use cortex_text_search::{
    matcher::Matcher,
    query::{Node, Operator, Query, Syntax},
    rank::{DEFAULT_WEIGHTS, Weights, rank, rank_by_covers},
    vector::Vector,
};

use self::configuration::configured;
pub(super) use self::{
    fuzzy::FUNCTIONS as FUZZY_FUNCTIONS, inspect::SET_FUNCTIONS,
    similarity::FUNCTIONS as TRIGRAM_FUNCTIONS,
};
use super::{
    call::{Call, Result, error, invalid_parameter},
    table::{Entry, scalar},
    values::{array, float, int, int4, make_text, text},
};
use crate::terms::bm25;

pub(super) const FUNCTIONS: &[Entry] = &[
    scalar(&["to_tsvector", "json_to_tsvector", "jsonb_to_tsvector"], documents::to_vector)
        .since(13),
    scalar(&[bm25::DISTANCE], |_, args| {
        Ok(Datum::Float8(bm25::query(&args[1])?.distance_of(text(&args[0])?)))
    })
    .total_in(0)
    .since(13),
    // The binder of `<@>` reads the name of the index.
    scalar(&["to_bm25query"], |_, args| Ok(args[0].clone())).total().since(13),
    scalar(&["ts_headline"], documents::headline).since(13),
    scalar(&["to_tsquery"], |call, args| search(call, args, Syntax::Operators)).since(13),
    scalar(&["plainto_tsquery"], |call, args| search(call, args, Syntax::Plain)).since(13),
    scalar(&["phraseto_tsquery"], |call, args| search(call, args, Syntax::Phrase)).since(13),
    scalar(&["websearch_to_tsquery"], |call, args| search(call, args, Syntax::Web)).since(13),
    scalar(&["ts_match_vq"], |_, args| matches(&args[0], &args[1])).since(13),
    scalar(&["ts_match_qv"], |_, args| matches(&args[1], &args[0])).since(13),
    scalar(&["ts_match_tt", "ts_match_tq"], matches_text).since(13),
    scalar(&["ts_rank"], |_, args| ranked(args, rank)).since(13),
    scalar(&["ts_rank_cd"], |_, args| ranked(args, rank_by_covers)).since(13),
    scalar(&["tsquery_and"], |_, args| joined(args, Operator::And)).since(13),
    scalar(&["tsquery_or"], |_, args| joined(args, Operator::Or)).since(13),
    scalar(&["tsquery_phrase"], |_, args| {
        joined(args, Operator::phrase(args.get(2).map_or(Ok(1), int)?)?)
    })
    .since(13),
    scalar(&["tsquery_not"], |_, args| Ok(shown(query(&args[0])?.negated()?))).since(13),
    scalar(&["tsq_mcontains"], |_, args| contains(&args[0], &args[1])).since(13),
    scalar(&["tsq_mcontained"], |_, args| contains(&args[1], &args[0])).since(13),
    scalar(&["numnode"], |_, args| {
        Ok(Datum::Int4(query(&args[0])?.0.map_or(0, |it| it.nodes().len() as i32)))
    })
    .since(13),
    scalar(&["querytree"], query_tree).since(13),
    scalar(&["ts_rewrite"], |_, args| {
        Ok(shown(query(&args[0])?.rewritten(&query(&args[1])?, &query(&args[2])?)?))
    })
    .when(|args| args.len() == 3)
    .since(13),
    scalar(&["ts_lexize"], inspect::lexize).since(13),
    scalar(&["length"], |_, args| Ok(Datum::Int4(vector(&args[0])?.0.len() as i32)))
        .when(is_of_vector)
        .since(13),
    scalar(&["tsvector_concat"], |_, args| Ok(shown(vector(&args[0])?.concat(vector(&args[1])?)?)))
        .since(13),
    scalar(&["strip"], vectors::strip).since(13),
    scalar(&["setweight"], vectors::set_weight).since(13),
    scalar(&["ts_delete"], vectors::delete).since(13),
    scalar(&["ts_filter"], vectors::filter).since(13),
    scalar(&["tsvector_to_array"], vectors::to_array).since(13),
    scalar(&["array_to_tsvector"], vectors::of_array).since(13),
];

fn is_of_vector(args: &[Option<SqlType>]) -> bool {
    args == [Some(SqlType::Tsvector)]
}

fn vector(value: &Datum) -> Result<Vector<'_>> {
    Ok(Vector::parse(text(value)?)?)
}

fn query(value: &Datum) -> Result<Query> {
    Ok(Query::parse(text(value)?)?)
}

/// Evaluates `@@`. The rows of a scan have the same query, so each thread keeps its last one.
fn matches(document: &Datum, wanted: &Datum) -> Result<Datum> {
    const KEPT_BYTES_MAX: usize = 16 << 10;
    thread_local! {
        static LAST: Cell<Option<Box<(String, Matcher)>>> = const { Cell::new(None) };
    }
    let last = match LAST.take() {
        Some(last) if last.0 == text(wanted)? => last,
        _ => Box::new((text(wanted)?.to_owned(), Matcher::new(query(wanted)?))),
    };
    let is_match = last.1.matches(text(document)?)?;
    LAST.set(Some(last).filter(|it| it.0.len() <= KEPT_BYTES_MAX));
    Ok(Datum::Bool(is_match))
}

fn shown(value: impl ToString) -> Datum {
    make_text(value.to_string())
}

fn search(call: &Call<'_>, args: &[Datum], syntax: Syntax) -> Result<Datum> {
    let (configured, args) = configured(call, args)?;
    let config = configured.get()?;
    Ok(shown(Query::of_search(config, syntax, text(&args[0])?)?))
}

fn matches_text(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let (configured, _) = configured(call, args)?;
    let config = configured.get()?;
    let query = match call.args[1] {
        SqlType::Tsquery => query(&args[1])?,
        _ => Query::of_search(config, Syntax::Plain, text(&args[1])?)?,
    };
    Ok(Datum::Bool(query.matches(&Vector::of_texts(config, [text(&args[0])?])?)))
}

fn joined(args: &[Datum], operator: Operator) -> Result<Datum> {
    Ok(shown(query(&args[0])?.join(operator, query(&args[1])?)?))
}

fn contains(whole: &Datum, part: &Datum) -> Result<Datum> {
    let words = |value| {
        Ok::<std::collections::HashSet<_>, ValueError>(
            query(value)?.0.iter().flat_map(Node::terms).map(|it| it.text.clone()).collect(),
        )
    };
    Ok(Datum::Bool(words(whole)?.is_superset(&words(part)?)))
}

fn query_tree(_: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    Ok(match query(&args[0])?.0.map(|it| it.indexable()) {
        Some(None) => make_text("T"),
        root => shown(Query(root.flatten())),
    })
}

fn weights(value: &Datum) -> Result<Weights> {
    let (given, mut weights) = (array(value)?, DEFAULT_WEIGHTS);
    if !given.inner.is_empty() || given.elements.len() < weights.len() {
        return error(
            ValueErrorKind::ArraySubscript,
            "array of weight must be one-dimensional and have four elements",
        );
    } else if given.elements.iter().any(Datum::is_null) {
        return error(ValueErrorKind::NullNotAllowed, "array of weight must not contain nulls");
    }
    for (weight, given) in weights.iter_mut().zip(&given.elements) {
        match float(given)? as f32 {
            given if given > 1.0 => return invalid_parameter("weight out of range"),
            given if given >= 0.0 => *weight = given,
            _ => {}
        }
    }
    Ok(weights)
}

fn ranked(args: &[Datum], method: fn(&Weights, &Vector<'_>, &Query, i32) -> f32) -> Result<Datum> {
    let (weights, args) = match args {
        [given @ Datum::Array(_), rest @ ..] => (weights(given)?, rest),
        _ => (DEFAULT_WEIGHTS, args),
    };
    Ok(Datum::Float4(method(
        &weights,
        &vector(&args[0])?,
        &query(&args[1])?,
        args.get(2).map_or(Ok(0), int4)?,
    )))
}
