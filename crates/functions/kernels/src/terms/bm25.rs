//! BM25 over SQL values: the entries of a document, and the functions behind `<@>`.

use bytes::Bytes;
use cortex_shard_api::{
    Datum, ValueError, ValueErrorKind,
    bm25::{Bm25Spec, EVERY_DOCUMENT, Occurrences},
};
use cortex_text_search::bm25::frequencies;
pub use cortex_text_search::{bm25::Query, config::Config};

use crate::kernels::values::text;

/// The session function that turns a search text, a table and an index into a weighted query.
pub const QUERY: &str = "cortex_bm25_query";
/// The function that computes the negated score of a document for a weighted query.
pub const DISTANCE: &str = "cortex_bm25_distance";
pub const DISTANCE_SIGNATURE: &str = "cortex_bm25_distance(text,text)";

/// Returns the text search configuration of an index.
pub fn config(spec: Bm25Spec) -> Result<&'static Config, ValueError> {
    Config::with_oid(spec.config).ok_or_else(|| {
        ValueError::new(ValueErrorKind::UndefinedObject, "text search configuration does not exist")
    })
}

/// Returns the parameters of an index as CREATE INDEX takes them.
pub fn options(spec: Bm25Spec) -> Vec<(String, String)> {
    let ((k1, b), config) = (spec.parameters(), config(spec).map_or("", |it| it.name));
    let all = [("text_config", config.to_owned()), ("k1", k1.to_string()), ("b", b.to_string())];
    all.map(|(name, value)| (name.to_owned(), value)).into()
}

/// Reads a result of [`QUERY`].
pub fn query(value: &Datum) -> Result<Query, ValueError> {
    Query::parse(text(value)?)
        .ok_or_else(|| ValueError::new(ValueErrorKind::InvalidParameter, "invalid BM25 query"))
}

/// Passes the term and the value of each entry of a document to `add`.
pub(crate) fn each_entry(
    spec: Bm25Spec,
    document: &Datum,
    mut add: impl FnMut(&[u8], Bytes),
) -> Result<(), ValueError> {
    if document.is_null() {
        return Ok(());
    }
    let terms = frequencies(config(spec)?, text(document)?);
    let length = terms.iter().map(|it| it.1).sum();
    add(EVERY_DOCUMENT.as_bytes(), Occurrences { frequency: 1, length }.encode());
    for (term, frequency) in terms {
        add(term.as_bytes(), Occurrences { frequency, length }.encode());
    }
    Ok(())
}
