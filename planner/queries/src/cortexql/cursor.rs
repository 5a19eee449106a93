//! Lowers CURSOR: a paginated scan that keeps no state between pages.
//!
//! Each row has an extra column, `cursor`, with the token that starts the next page after that row.
//! A token holds the row's key and a fingerprint of the pipeline. Pagination is therefore exact
//! under concurrent writes, and a token from another pipeline is rejected.

use std::collections::BTreeSet;

use cortexql::{
    ParameterUse, Span, Spanned,
    ast::{Input, Pipeline, Source, Stage},
};

use super::sql::Sql;

/// The name of the column with the tokens.
pub(super) const COLUMN: &str = "cursor";

/// The expressions that CURSOR adds to a SELECT over a keyspace.
pub(super) struct Cursor {
    /// The condition on `key` for this page. `None` on the first page.
    pub position: Option<Sql>,
    /// The token of a row.
    pub token: Sql,
}

impl Cursor {
    /// Returns the cursor of a pipeline over `keyspace`, if any. The stage's position does not
    /// matter.
    pub fn of(pipeline: &Pipeline, keyspace: &str, parameters: &[ParameterUse]) -> Option<Cursor> {
        let (token, span) = pipeline.stages.iter().find_map(|stage| match &stage.node {
            Stage::Cursor(token) => Some((token.as_ref(), stage.span)),
            _ => None,
        })?;
        let fingerprint = fingerprint(pipeline, keyspace, parameters, span);
        let call = |function, argument: &Sql| {
            let call = Sql::at(span).sql(function).add(argument).sql(",").add(&fingerprint);
            call.sql(")")
        };
        let is_reverse = matches!(&pipeline.source, Source::Scan { reverse: true, .. });
        let position = token.map(|Spanned { node, span }| {
            let sql = Sql::at(*span);
            let behind = |token: &Sql| {
                let key = Sql::at(*span).sql(if is_reverse { "key <" } else { "key >" });
                key.add(&call("cortex_cursor_key(", token))
            };
            match node {
                Input::Literal(token) => behind(&sql.text(token)),
                // The first page passes NULL.
                Input::Parameter(index) => {
                    let token = sql.parameter(*index).sql("::text");
                    let is_first = Sql::at(*span).sql("(").add(&token).sql("IS NULL OR");
                    is_first.add(&behind(&token)).sql(")")
                }
            }
        });
        let token = call("cortex_cursor_token(", &Sql::at(span).sql("key"));
        Some(Cursor { position, token })
    }
}

/// Fingerprints what all pages of a scan share: the keyspace, every stage except CURSOR and LIMIT,
/// and their parameter values.
fn fingerprint(
    pipeline: &Pipeline,
    keyspace: &str,
    parameters: &[ParameterUse],
    span: Span,
) -> Sql {
    let is_common = |stage: &Stage| !matches!(stage, Stage::Cursor(_) | Stage::Limit { .. });
    let mut common = pipeline.clone();
    common.stages.retain(|stage| is_common(&stage.node));
    if let Source::Scan { keyspace: name, .. } = &mut common.source {
        *name = Some(Spanned::new(keyspace.to_owned(), span));
    }
    let others: Vec<Span> = pipeline
        .stages
        .iter()
        .filter(|stage| !is_common(&stage.node))
        .map(|stage| stage.span)
        .collect();
    let is_in = |at: Span, stage: &Span| stage.start <= at.start && at.end <= stage.end;
    let used = parameters.iter().filter(|used| !others.iter().any(|other| is_in(used.span, other)));
    let used: BTreeSet<_> = used.map(|used| used.index).collect();
    let values = used
        .into_iter()
        .fold(Sql::at(span), |values, index| values.sql(",").parameter(index).sql("::text"));
    Sql::at(span).sql("md5(ARRAY[").text(common.to_string()).add(&values).sql("]::text)")
}
