//! Collation names after COLLATE.

use cortex_shard_api::{
    collation::{Collation, KNOWN_SINCE},
    version::is_spoken_by_all,
};
use sqlparser::ast::ObjectName;

use crate::{ParseError, ParseErrorKind, ddl::QualifiedName, identifiers::fold_ident};

/// A COLLATE clause: a built-in collation, or a name that only the catalog can resolve.
pub(crate) type Clause = (Option<Collation>, Option<QualifiedName>);

pub(crate) fn clause(name: QualifiedName) -> Clause {
    let built_in = find(name.schema.as_deref(), &name.name).ok();
    (built_in, built_in.is_none().then_some(name))
}

/// Returns the name after COLLATE in an expression.
#[doc(hidden)]
pub fn qualified(name: &ObjectName) -> QualifiedName {
    let mut parts = name.0.iter().rev().filter_map(|part| part.as_ident()).map(fold_ident);
    QualifiedName { name: parts.next().unwrap_or_default(), schema: parts.next(), position: None }
}

/// Resolves the name of a built-in collation after COLLATE.
pub fn named(name: &ObjectName) -> Result<Collation, ParseError> {
    let name = qualified(name);
    find(name.schema.as_deref(), &name.name)
}

/// Returns the collation with this name. Fails with 0A000 for a locale of an operating system, and
/// with 42704 for an unknown name.
pub fn find(schema: Option<&str>, name: &str) -> Result<Collation, ParseError> {
    let is_here = schema.is_none_or(|schema| schema == "pg_catalog");
    if let Some(found) = Collation::by_name(name).filter(|_| is_here) {
        return match found {
            _ if !found.is_supported() => Err(ParseError::unsupported(
                format!("collation \"{name}\" is not supported: its language's rules are missing"),
                "Use COLLATE \"und-x-icu\", the order that most languages share.",
            )),
            _ if !found.is_by_code_point() && !is_spoken_by_all(KNOWN_SINCE) => {
                Err(unknown_to_some(found))
            }
            _ => Ok(found),
        };
    }
    let language = name.split(['_', '-']).next().unwrap_or_default();
    // All ICU collations are listed here.
    let is_locale = name == "unicode"
        || !name.ends_with("-icu")
            && matches!(language.len(), 2 | 3)
            && language.chars().all(|c| c.is_ascii_lowercase())
            && language.len() < name.len();
    if is_here && is_locale {
        // `sv_SE.utf8` is the operating system's, `sv-SE-x-icu` ICU's.
        let locale = name.split(['.', '@']).next().unwrap_or_default().replace('_', "-");
        let same = Collation::by_name(&format!("{locale}-x-icu")).filter(|it| it.is_supported());
        let instead = same.map_or("und-x-icu", Collation::name);
        return Err(ParseError::unsupported(
            format!("collation \"{name}\" is not supported"),
            format!("Use COLLATE \"{instead}\", or COLLATE \"C\" for the order by code point."),
        ));
    }
    let name = match schema {
        Some(schema) => format!("{schema}.{name}"),
        None => name.to_owned(),
    };
    Err(ParseError::new(
        ParseErrorKind::UndefinedObject,
        format!("collation \"{name}\" for encoding \"UTF8\" does not exist"),
    ))
}

/// Returns the 0A000 error for a collation that a process of the previous release does not support.
pub fn unknown_to_some(collation: Collation) -> ParseError {
    ParseError::unsupported(
        format!(
            "collation \"{}\" cannot be used before all processes of the cluster are upgraded",
            collation.name()
        ),
        "Upgrade the other processes first; cortex.nodes shows them.",
    )
}
