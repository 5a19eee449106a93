//! The terms that an inverted index stores for a value, and those that an operator requires.
//!
//! The type of a key decides its terms (docs/format/keys.md). A search may find too many rows. Unless
//! it is exact, the condition is evaluated on each of them.

pub mod bm25;
mod cells;
#[doc(hidden)]
pub mod exclusion;
mod json;
mod paths;
mod plan;
mod relation;
mod search;

use cortex_shard_api::{
    Datum, SqlType, ValueError,
    key::{KeyOrder, encode_datum},
    value::{hstore, ltree::labels},
};
use cortex_text_search::{
    trigrams::{self, Trigram},
    vector::Vector,
};

pub use self::plan::{TermPlan, TermSearch, are_both_text, gin_indexes, search_clauses, uncast};
use self::search::Search;
use crate::kernels::values::text;

/// Passes the terms of a value to `found`, possibly with duplicates.
pub(crate) fn each_term(
    value: &Datum,
    ty: SqlType,
    mut found: impl FnMut(&[u8]),
) -> Result<(), ValueError> {
    match (value, ty) {
        (Datum::Null, _) => {}
        (Datum::Array(array), SqlType::Array(ty)) => {
            let elements = array.elements.iter().filter(|it| !it.is_null());
            elements.for_each(|it| found(&of_element(it, *ty)));
        }
        (Datum::Range(range), _) => match range.ends() {
            Some(ends) => cells::covering(ends).iter().for_each(|it| found(it)),
            None => found(cells::EMPTY),
        },
        (_, SqlType::Ltree) => found(&paths::of_labels(labels(text(value)?))),
        (_, SqlType::Tsvector) => {
            Vector::parse_some(text(value)?, |lexeme| {
                found(lexeme.as_bytes());
                false
            })?;
        }
        (_, SqlType::Jsonb) => {
            json::of_document(text(value)?, true)?.iter().for_each(|it| found(it))
        }
        (_, SqlType::Hstore) => {
            for (key, value) in hstore::pairs(text(value)?) {
                found(&of_key(&key));
                found(&of_pair(&key, value.as_deref()));
            }
        }
        (_, SqlType::Text | SqlType::Varchar) => {
            trigrams::of_text(text(value)?).into_iter().for_each(|it| found(&of_trigram(it)))
        }
        _ if is_one_term(ty) => found(&of_element(value, ty)),
        _ => {}
    }
    Ok(())
}

/// True if the whole value is the only term of a key of this type.
fn is_one_term(ty: SqlType) -> bool {
    use SqlType::{Array, Hstore, Jsonb, Ltree, Point, Range, Text, Tsvector, Varchar};
    !matches!(ty, Array(_) | Hstore | Jsonb | Ltree | Point | Range(_) | Text | Tsvector | Varchar)
        && !ty.is_cube()
}

fn of_element(element: &Datum, ty: SqlType) -> Vec<u8> {
    cortex_limits::poll();
    let mut term = Vec::new();
    encode_datum(&mut term, element, ty, KeyOrder::default());
    term
}

fn of_key(key: &str) -> Vec<u8> {
    [b"k", key.as_bytes()].concat()
}

fn of_pair(key: &str, value: Option<&str>) -> Vec<u8> {
    [b"v", key.as_bytes(), b"=", value.unwrap_or_default().as_bytes()].concat()
}

fn of_trigram(trigram: Trigram) -> Vec<u8> {
    String::from_iter(trigram).into_bytes()
}
