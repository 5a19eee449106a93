//! The functions of the extensions `pg_trgm` and `unaccent`.
//!
//! The operators that compare with a threshold receive it as a third argument, which the planner
//! reads from the session.

use cortex_shard_api::{Datum, SqlType, ValueErrorKind, value::text_search::defined::Dictionary};
use cortex_text_search::{trigrams, unaccent::unaccent};

use crate::kernels::{
    call::{Result, error},
    table::{Entry, scalar},
    values::{float, make_array, make_text, text},
};

pub(in crate::kernels) const FUNCTIONS: &[Entry] = &[
    scalar(&["similarity"], |_, args| whole(args).map(Datum::Float4)).since(13),
    scalar(&["word_similarity"], |_, args| words(args, 0, false).map(Datum::Float4)).since(13),
    scalar(&["strict_word_similarity"], |_, args| words(args, 0, true).map(Datum::Float4))
        .since(13),
    scalar(&["similarity_dist"], |_, args| whole(args).map(distance)).since(13),
    scalar(&["word_similarity_dist_op"], |_, args| words(args, 0, false).map(distance)).since(13),
    scalar(&["word_similarity_dist_commutator_op"], |_, args| words(args, 1, false).map(distance))
        .since(13),
    scalar(&["strict_word_similarity_dist_op"], |_, args| words(args, 0, true).map(distance))
        .since(13),
    scalar(&["strict_word_similarity_dist_commutator_op"], |_, args| {
        words(args, 1, true).map(distance)
    })
    .since(13),
    scalar(&["similarity_op"], |_, args| reaches(whole(args)?, args, 0.3)).since(13),
    scalar(&["word_similarity_op"], |_, args| reaches(words(args, 0, false)?, args, 0.6)).since(13),
    scalar(&["word_similarity_commutator_op"], |_, args| {
        reaches(words(args, 1, false)?, args, 0.6)
    })
    .since(13),
    scalar(&["strict_word_similarity_op"], |_, args| reaches(words(args, 0, true)?, args, 0.5))
        .since(13),
    scalar(&["strict_word_similarity_commutator_op"], |_, args| {
        reaches(words(args, 1, true)?, args, 0.5)
    })
    .since(13),
    scalar(&["show_trgm"], |_, args| {
        Ok(make_array(
            SqlType::Text,
            trigrams::of_text(text(&args[0])?)
                .into_iter()
                .map(|it| make_text(String::from_iter(it)))
                .collect(),
        ))
    })
    .since(13),
    scalar(&["unaccent"], |call, args| match args {
        [value] => Ok(make_text(unaccent(text(value)?))),
        [oid, value]
            if matches!(super::configuration::dictionary(call, oid)?, Dictionary::Unaccent) =>
        {
            Ok(make_text(unaccent(text(value)?)))
        }
        _ => error(ValueErrorKind::InvalidParameter, "unaccent needs the dictionary \"unaccent\""),
    })
    .since(13),
];

fn whole(args: &[Datum]) -> Result<f32> {
    Ok(trigrams::similarity(text(&args[0])?, text(&args[1])?))
}

/// Searches the argument at `wanted` in the other one.
fn words(args: &[Datum], wanted: usize, is_strict: bool) -> Result<f32> {
    Ok(trigrams::word_similarity(text(&args[wanted])?, text(&args[1 - wanted])?, is_strict))
}

fn distance(similarity: f32) -> Datum {
    Datum::Float4(1.0 - similarity)
}

fn reaches(similarity: f32, args: &[Datum], default: f64) -> Result<Datum> {
    Ok(Datum::Bool(f64::from(similarity) >= args.get(2).map_or(Ok(default), float)?))
}
