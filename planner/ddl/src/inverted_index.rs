//! The rules for GIN and BM25 indexes, and the indexes that stand in for GiST and SP-GiST.
//!
//! An index whose keys are all scalars is a btree. Any other one is an inverted index.

use cortex_functions::terms::bm25::Config;
use cortex_query_planner::{PlanError, PlanErrorKind, catalog::Table};
use cortex_shard_api::{
    SqlType,
    bm25::Bm25Spec,
    descriptor::{IndexDescriptor, IndexMethod},
};
use cortex_sql_parser::ddl::{IndexColumnDefinition, OrderedIndexDefinition};

use super::{Ddl, table::check_ordered};

/// The first protocol version whose shards store keys without terms in an inverted index.
pub(crate) const MIXED_KEYS_SINCE: u32 = 14;

/// How an inverted index stores a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyKind {
    /// The parts of each value.
    Terms,
    /// Whole values. A btree can store them too.
    Scalar,
    /// Nothing, because no operator of the type uses an index.
    Unindexed,
}

/// An operator class of GIN, GiST, SP-GiST or BM25. The entries depend only on the type.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyClass {
    pub kind: KeyKind,
    /// The name that the definition shows, unless the class is the default.
    pub name: Option<&'static str>,
    /// The extension that must have been created.
    pub extension: Option<&'static str>,
}

/// True for the access methods that `key_class` describes.
pub(crate) fn has_key_classes(method: &str) -> bool {
    matches!(method, "gin" | "gist" | "spgist" | "bm25")
}

/// True if the class is the default one of btree_gin, btree_gist or SP-GiST for the type.
fn is_scalar_class(class: &str, ty: SqlType) -> bool {
    let other_name = match ty {
        SqlType::Varchar => "text",
        SqlType::Cidr => "inet",
        SqlType::Money => "cash",
        SqlType::Varbit => "vbit",
        SqlType::Enum(_) => "enum",
        _ => ty.catalog_name(),
    };
    let name = class.strip_prefix("gist_").unwrap_or(class).strip_suffix("_ops");
    name.is_some_and(|it| it == other_name || it == ty.catalog_name())
}

/// Returns the class that a key of this type has in PostgreSQL, if there is one.
fn key_class(method: &str, class: Option<&str>, ty: SqlType) -> Option<KeyClass> {
    use KeyKind::{Scalar, Terms, Unindexed};
    use SqlType::{Array, Hstore, Jsonb, Ltree, Point, Range, Text, Tsvector, Varchar};
    let is_scalar = class.is_none_or(|it| is_scalar_class(it, ty))
        && !matches!(ty, Array(_) | Hstore | Jsonb | Ltree | Range(_) | Tsvector)
        && !ty.is_vector()
        && check_ordered(ty).is_ok();
    let (kind, name, extension) = match (method, class, ty) {
        ("bm25", None, Text | Varchar) => (Terms, None, None),
        ("bm25", ..) => return None,
        ("gist", None | Some("point_ops"), Point)
        | ("gist", None | Some("gist_cube_ops"), SqlType::Cube | SqlType::Earth)
        | ("spgist", None | Some("quad_point_ops"), Point) => (Unindexed, None, None),
        ("gist" | "spgist", None | Some("range_ops" | "multirange_ops"), Range(_))
        | ("gist", None | Some("gist_ltree_ops"), Ltree)
        | ("gist", Some("gist__ltree_ops"), Array(Ltree)) => (Terms, None, None),
        ("spgist", Some("kd_point_ops"), Point) => (Unindexed, Some("kd_point_ops"), None),
        ("spgist", ..) if is_scalar && (ty.is_network() || matches!(ty, Text | Varchar)) => {
            (Scalar, None, None)
        }
        ("spgist", ..) => return None,
        (_, None | Some("tsvector_ops"), Tsvector)
        | (_, None | Some("jsonb_ops"), Jsonb)
        | (_, None | Some("gin_hstore_ops" | "gist_hstore_ops"), Hstore)
        | (_, None | Some("array_ops"), Array(_)) => (Terms, None, None),
        (_, Some("jsonb_path_ops"), Jsonb) => (Terms, Some("jsonb_path_ops"), None),
        (_, Some("gin_trgm_ops" | "gist_trgm_ops"), Text | Varchar) => {
            (Terms, Some(if method == "gin" { "gin_trgm_ops" } else { "gist_trgm_ops" }), None)
        }
        ("gist", Some("inet_ops"), _) if ty.is_network() => (Scalar, Some("inet_ops"), None),
        ("gist", ..) if is_scalar => (Scalar, None, Some("btree_gist")),
        _ if is_scalar => (Scalar, None, Some("btree_gin")),
        _ => return None,
    };
    Some(KeyClass { kind, name, extension })
}

/// Returns the access method of an index as it was written.
fn written_method<'a>(table: &'a Table, index: &IndexDescriptor) -> &'a str {
    table.declared_method(index.oid).unwrap_or(index.stored_method())
}

impl Ddl<'_> {
    /// Like `key_class`. Fails with 42704 or 42804 if the database has no such class.
    pub(crate) fn require_key_class(
        &self,
        method: &str,
        class: Option<&str>,
        ty: SqlType,
    ) -> Result<KeyClass, PlanError> {
        let (found, type_name) = (key_class(method, class, ty), ty.sql_name());
        let is_created = |name: &str| self.catalog.has_extension_named(name);
        let hint = match (found, found.and_then(|it| it.extension).filter(|it| !is_created(it))) {
            (Some(found), None) if found.kind == KeyKind::Unindexed => return Ok(found),
            (Some(found), None) => return check_ordered(ty).map(|()| found),
            (_, Some(missing)) if matches!(ty, SqlType::Text | SqlType::Varchar) => {
                format!("Use {method}_trgm_ops for LIKE, or run CREATE EXTENSION {missing} first.")
            }
            (_, Some(missing)) => format!("Run CREATE EXTENSION {missing} first."),
            _ if method == "bm25" => {
                let message =
                    format!("access method \"bm25\" does not accept this key of type {type_name}");
                return Err(PlanError::new(PlanErrorKind::DatatypeMismatch, message)
                    .with_hint("Index a text column or expression, without an operator class."));
            }
            _ => {
                "Index tsvector, jsonb, hstore or an array with gin, and others with btree.".into()
            }
        };
        let (kind, message) = match class {
            Some(class) => (
                PlanErrorKind::DatatypeMismatch,
                format!("operator class \"{class}\" does not accept data type {type_name}"),
            ),
            None => (
                PlanErrorKind::UndefinedObject,
                format!(
                    "data type {type_name} has no default operator class for access method \"{method}\""
                ),
            ),
        };
        Err(PlanError::new(kind, message).with_hint(hint))
    }

    /// Fails unless the access method of an index accepts a new type for a key.
    pub(crate) fn check_new_key_type(
        &self,
        table: &Table,
        index: &IndexDescriptor,
        place: usize,
        ty: SqlType,
    ) -> Result<(), PlanError> {
        let method = written_method(table, index);
        index
            .excludes
            .get(place)
            .map_or(Ok(()), |it| crate::exclusion::check_operator(method, it, ty))?;
        if !has_key_classes(method) {
            return Ok(());
        }
        let class = self.require_key_class(method, table.operator_class(index.oid, place), ty)?;
        match (class.kind, index.is_inverted()) {
            (KeyKind::Terms, true) | (KeyKind::Scalar, false) => Ok(()),
            (_, true) => self.require_version(MIXED_KEYS_SINCE, "this index"),
            (_, false) => Err(PlanError::unsupported(
                format!("index \"{}\" cannot change to type {}", index.name, ty.sql_name()),
                "Drop the index, change the column, and create the index again.",
            )),
        }
    }
}

/// Returns the extensions whose operator classes an index uses.
pub(crate) fn extensions_of(table: &Table, index: &IndexDescriptor) -> Vec<&'static str> {
    let method = Some(written_method(table, index)).filter(|it| has_key_classes(it));
    let classes = index.keys().enumerate().filter_map(|(place, (key, _))| {
        key_class(method?, table.operator_class(index.oid, place), key.ty(&table.descriptor)?)
    });
    classes.filter_map(|it| it.extension).collect()
}

/// Rejects the clauses that only an ordered index can have.
pub(crate) fn check_clauses(
    method: &str,
    definition: &OrderedIndexDefinition,
) -> Result<(), PlanError> {
    let has_order = |it: &IndexColumnDefinition| it.descending || it.nulls_first;
    let clause = match definition {
        _ if !definition.included.is_empty() && matches!(method, "gin" | "bm25") => {
            "included columns"
        }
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
        let message = format!("built-in text search configuration \"{config}\" does not exist");
        PlanError::new(PlanErrorKind::UndefinedObject, message)
            .with_hint("A BM25 index needs a configuration of pg_catalog. See pg_ts_config.")
    })?;
    let [k1, b] = [k1, b].map(|it: f64| (it * Bm25Spec::UNIT).round() as u32);
    Ok(IndexMethod::Bm25(Bm25Spec { config: config.oid, k1, b }))
}
