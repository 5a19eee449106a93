//! Finds the cast between two types and its context, like PostgreSQL's `find_coercion_pathway`.

use std::collections::HashMap;

use cortex_shard_api::SqlType;

use super::{CastContext, facts, types::category};

/// How a value becomes another type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pathway {
    /// A binary-compatible cast, such as varchar → text.
    Relabel,
    /// A built-in conversion or a cast function.
    Function,
    /// Element by element.
    Array,
    /// Through the text forms.
    Text,
}

impl CastContext {
    fn allows(self, required: char) -> bool {
        match required {
            'i' => true,
            'a' => self != CastContext::Implicit,
            _ => self == CastContext::Explicit,
        }
    }
}

pub(crate) fn cast_table() -> &'static HashMap<(SqlType, SqlType), (char, char)> {
    &facts::facts().casts
}

/// Returns the cast method between two types in a context, if there is one.
pub(crate) fn pathway(from: SqlType, to: SqlType, context: CastContext) -> Option<Pathway> {
    if from == to {
        return Some(Pathway::Relabel);
    }
    if let Some((required, method)) = cast_table().get(&(from, to)) {
        return context.allows(*required).then_some(match method {
            'b' => Pathway::Relabel,
            'i' => Pathway::Text,
            _ => Pathway::Function,
        });
    }
    if let (SqlType::Array(from), SqlType::Array(to)) = (from, to) {
        return pathway(*from, *to, context).map(|way| match way {
            Pathway::Relabel => Pathway::Relabel,
            _ => Pathway::Array,
        });
    }
    if let (SqlType::Range(from), SqlType::Range(to)) = (from, to) {
        let is_own = from.multirange() == to && context == CastContext::Explicit;
        return is_own.then_some(Pathway::Function);
    }
    // LSNs were text up to 0.3, and statements may pass them to functions of text.
    if (from, to) == (SqlType::PgLsn, SqlType::Text) {
        return Some(Pathway::Text);
    }
    if context != CastContext::Implicit && category(to) == 'S' {
        return Some(Pathway::Text);
    }
    if context == CastContext::Explicit && category(from) == 'S' {
        return Some(Pathway::Text);
    }
    None
}

/// Whether a value of `from` may become `to` in this context.
pub fn can_cast(from: SqlType, to: SqlType, context: CastContext) -> bool {
    match (from, to) {
        (SqlType::Unknown, _) => true,
        (_, SqlType::Unknown) => false,
        (SqlType::Record, SqlType::Record) => true,
        _ => pathway(from, to, context).is_some(),
    }
}

/// True if a cast needs no settings, clock or catalog.
#[doc(hidden)]
pub fn is_immutable_cast(from: SqlType, to: SqlType) -> bool {
    use SqlType::{Date, Interval, Time, Timestamp, Timestamptz, Timetz};
    match (from, to) {
        (Date | Interval | Time | Timestamp | Timetz, Date | Interval | Time | Timestamp)
        | (Timestamptz, Timestamptz)
        | (SqlType::Range(_), SqlType::Range(_))
        | (Timetz, Timetz) => true,
        // Only the text of a `regconfig` or a `regclass` needs the catalog.
        _ if [from, to].iter().all(|it| it.is_oid_like() || it.is_integer()) => true,
        _ => !depends_on_session(from) && !depends_on_session(to),
    }
}

/// True if the text of a type, or one of its casts, depends on settings, the clock or the catalog.
pub fn depends_on_session(ty: SqlType) -> bool {
    match ty {
        SqlType::Array(element) => depends_on_session(*element),
        SqlType::Range(ty) => depends_on_session(ty.subtype()),
        SqlType::Date
        | SqlType::Time
        | SqlType::Timetz
        | SqlType::Timestamp
        | SqlType::Timestamptz
        | SqlType::Interval
        | SqlType::Record
        | SqlType::Enum(_) => true,
        ty => ty.is_named_by_session(),
    }
}
