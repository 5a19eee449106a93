//! Determines the language of each statement in a query text. The crate `cortexql` decides; this
//! module skips that step where it is unnecessary.

use cortexql::{Language, Piece, Preference, language_of, split};

use super::cortexql::syntax_error;
use crate::error::ParseError;

/// The statements of a text, each in its language; `None`: all of it is SQL.
pub(super) fn pieces(text: &str, preference: Preference) -> Result<Option<Vec<Piece>>, ParseError> {
    let is_one = || memchr::memchr(b';', text.as_bytes()).is_none_or(|at| at + 1 == text.len());
    // SQL knows no `#` at the beginning; clients tag their queries with other comments.
    let may_have_hash = || {
        text.trim_start().starts_with(['#', '-', '/'])
            && memchr::memchr(b'#', text.as_bytes()).is_some()
    };
    let is_sql = match preference {
        Preference::Sql => true,
        Preference::Auto => language_of(text) == Language::Sql && is_one() && !may_have_hash(),
        Preference::CortexQl => false,
    };
    if is_sql {
        return Ok(None);
    }
    let pieces = split(text, preference).map_err(|error| syntax_error(text, &error))?;
    let is_sql = pieces.iter().all(|piece| piece.language == Language::Sql);
    Ok(if is_sql && !has_hash_between(text, &pieces) { None } else { Some(pieces) })
}

/// Returns true if there are `#` comments between the statements, which SQL does not have.
fn has_hash_between(text: &str, pieces: &[Piece]) -> bool {
    let starts = pieces.iter().map(|piece| piece.span.start).chain([text.len()]);
    let ends = [0].into_iter().chain(pieces.iter().map(|piece| piece.span.end));
    let mut between = ends.zip(starts).filter_map(|(end, start)| text.get(end..start));
    between.any(|blanks| blanks.contains('#'))
}
