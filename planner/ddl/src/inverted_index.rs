//! The rules for GIN and BM25 indexes. `USING gist` builds a GIN index, for the types that both
//! serve.

use cortex_functions::terms::bm25::Config;
use cortex_query_planner::{PlanError, PlanErrorKind};
use cortex_shard_api::{SqlType, bm25::Bm25Spec, descriptor::IndexMethod};
use cortex_sql_parser::ddl::{IndexColumnDefinition, OrderedIndexDefinition};

/// Returns the name that the catalog keeps for an operator class, unless it is the default.
/// The entries depend only on the type.
pub(crate) fn term_class(
    method: &str,
    class: Option<&str>,
    ty: SqlType,
) -> Result<Option<&'static str>, PlanError> {
    use SqlType::{Array, Hstore, Jsonb, Text, Tsvector, Varchar};
    match (class, ty) {
        (None, Text | Varchar) if method == "bm25" => Ok(None),
        _ if method == "bm25" => Err(PlanError::new(
            PlanErrorKind::DatatypeMismatch,
            format!("access method \"bm25\" does not accept this key of type {}", ty.sql_name()),
        )
        .with_hint("Index a text column or expression, without an operator class.")),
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
pub(crate) fn check_clauses(
    method: &str,
    definition: &OrderedIndexDefinition,
) -> Result<(), PlanError> {
    let has_order = |it: &IndexColumnDefinition| it.descending || it.nulls_first;
    let clause = match definition {
        _ if !definition.included.is_empty() => "included columns",
        _ if method == "bm25" && definition.columns.len() > 1 => {
            return Err(PlanError::unsupported(
                "access method \"bm25\" does not support multicolumn indexes",
                "Index an expression such as (title || ' ' || body).",
            ));
        }
        _ if definition.columns.iter().any(has_order) => "ASC/DESC options",
        _ => return Ok(()),
    };
    Err(PlanError::unsupported(
        format!("access method \"{method}\" does not support {clause}"),
        "Leave the clause out.",
    ))
}

/// Returns the access method of this name with its parameters.
pub(crate) fn method(name: &str, options: &[(String, String)]) -> Result<IndexMethod, PlanError> {
    if name != "bm25" {
        return Ok(IndexMethod::Inverted);
    }
    let invalid = |message: String| PlanError::new(PlanErrorKind::InvalidParameterValue, message);
    let (mut config, mut k1, mut b) = (None, 1.2, 0.75);
    for (name, value) in options {
        let up_to = |max: f64| {
            value.parse().ok().filter(|it| (0.0..=max).contains(it)).ok_or_else(|| {
                invalid(format!("value {value} out of bounds for option \"{name}\""))
                    .with_hint(format!("Use a number from 0 to {max}."))
            })
        };
        match name.as_str() {
            "text_config" => config = Some(value),
            "k1" => k1 = up_to(10.0)?,
            "b" => b = up_to(1.0)?,
            _ => {
                return Err(invalid(format!("unrecognized parameter \"{name}\""))
                    .with_hint("A BM25 index takes text_config, k1 and b."));
            }
        }
    }
    let config = config.ok_or_else(|| {
        invalid("a BM25 index needs the parameter \"text_config\"".to_owned())
            .with_hint("Add WITH (text_config = 'english').")
    })?;
    let config = Config::named(&config.to_lowercase()).ok_or_else(|| {
        let message = format!("text search configuration \"{config}\" does not exist");
        PlanError::new(PlanErrorKind::UndefinedObject, message)
            .with_hint("Choose one from pg_ts_config.")
    })?;
    let [k1, b] = [k1, b].map(|it: f64| (it * Bm25Spec::UNIT).round() as u32);
    Ok(IndexMethod::Bm25(Bm25Spec { config: config.oid, k1, b }))
}
