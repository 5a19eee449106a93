//! The rules for the keys of GIN indexes. `USING gist` builds one too, for the types that both serve.

use cortex_shard_api::SqlType;

use crate::{
    PlanError, PlanErrorKind,
    bind::ddl::{IndexColumnDefinition, OrderedIndexDefinition},
};

/// Returns the name that the catalog keeps for an operator class, unless it is the default.
/// The entries depend only on the type.
pub(super) fn term_class(
    method: &str,
    class: Option<&str>,
    ty: SqlType,
) -> Result<Option<&'static str>, PlanError> {
    use SqlType::{Array, Hstore, Jsonb, Text, Tsvector, Varchar};
    match (class, ty) {
        (None | Some("tsvector_ops"), Tsvector)
        | (None | Some("jsonb_ops"), Jsonb)
        | (None | Some("gin_hstore_ops" | "gist_hstore_ops"), Hstore) => Ok(None),
        (None | Some("array_ops"), Array(_)) => super::table::check_ordered(ty).map(|()| None),
        (Some("jsonb_path_ops"), Jsonb) => Ok(Some("jsonb_path_ops")),
        (Some("gin_trgm_ops" | "gist_trgm_ops"), Text | Varchar) => Ok(Some("gin_trgm_ops")),
        (Some(class), _) => Err(PlanError::new(
            PlanErrorKind::DatatypeMismatch,
            format!("operator class \"{class}\" does not accept data type {}", ty.sql_name()),
        )),
        (None, _) => Err(PlanError::new(
            PlanErrorKind::UndefinedObject,
            format!(
                "data type {} has no default operator class for access method \"{method}\"",
                ty.sql_name()
            ),
        )
        .with_hint("Index tsvector, jsonb, hstore or an array, or text with gin_trgm_ops.")),
    }
}

/// Rejects the clauses that only an ordered index can have.
pub(super) fn check_clauses(
    method: &str,
    definition: &OrderedIndexDefinition,
) -> Result<(), PlanError> {
    let has_order = |it: &IndexColumnDefinition| it.descending || it.nulls_first;
    let clause = match definition {
        _ if !definition.included.is_empty() => "included columns",
        _ if definition.columns.iter().any(has_order) => "ASC/DESC options",
        _ => return Ok(()),
    };
    Err(PlanError::unsupported(
        format!("access method \"{method}\" does not support {clause}"),
        "Leave the clause out.",
    ))
}
