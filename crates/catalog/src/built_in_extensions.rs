//! The extensions that the server provides. Their objects are part of every database.

use cortex_shard_api::{Oid, SqlType};

use crate::Table;

#[derive(Clone, Copy, Debug)]
pub struct BuiltInExtension {
    pub name: &'static str,
    pub oid: Oid,
    pub version: &'static str,
    pub description: &'static str,
    /// The schema of its objects.
    pub schema: &'static str,
    /// True if the catalogs list it only once it is created or used. Dump tools record every listed
    /// extension and require it on the target server.
    pub is_optional: bool,
    /// The name of the extension that it requires.
    pub requires: Option<&'static str>,
}

impl BuiltInExtension {
    pub fn named(name: &str) -> Option<Self> {
        BUILT_IN_EXTENSIONS.into_iter().find(|it| it.name == name)
    }

    /// Returns the name of the extension that provides a type, or the elements of an array type.
    pub fn name_for_type(ty: SqlType) -> Option<&'static str> {
        Some(match ty.element().unwrap_or(ty) {
            SqlType::Citext => "citext",
            SqlType::Hstore => "hstore",
            SqlType::Cube => "cube",
            SqlType::Earth => "earthdistance",
            ty if ty.is_of_ltree() => "ltree",
            ty if ty.is_vector() => "vector",
            _ => return None,
        })
    }

    /// Returns the extensions that require this one.
    pub fn dependents(self) -> impl Iterator<Item = Self> {
        BUILT_IN_EXTENSIONS.into_iter().filter(move |it| it.requires == Some(self.name))
    }

    /// False for an extension that has a system schema, and so is a part of the server itself.
    pub fn is_in_public(self) -> bool {
        self.schema == "public"
    }

    /// True if an index was declared with the access method that has this extension's name.
    pub fn is_method_of(self, table: &Table, index: Oid) -> bool {
        table.declared_method(index) == Some(self.name)
    }

    const fn requiring(self, name: &'static str) -> Self {
        Self { requires: Some(name), ..self }
    }

    const fn always_in(self, schema: &'static str) -> Self {
        Self { schema, is_optional: false, ..self }
    }
}

/// Returns an optional extension in the schema `public`.
const fn extension(
    name: &'static str,
    oid: u32,
    version: &'static str,
    description: &'static str,
) -> BuiltInExtension {
    let oid = Oid(oid);
    BuiltInExtension {
        name,
        oid,
        version,
        description,
        schema: "public",
        is_optional: true,
        requires: None,
    }
}

const N_EXTENSIONS: usize = 19;

pub const BUILT_IN_EXTENSIONS: [BuiltInExtension; N_EXTENSIONS] = [
    extension("plpgsql", 13_559, "1.0", "PL/pgSQL procedural language").always_in("pg_catalog"),
    extension("vector", Oid::EXTENSIONS.start, "0.8.7", "vector data type and hnsw access method")
        .always_in("public"),
    extension("citext", 9_010_000, "1.6", "data type for case-insensitive character strings"),
    extension("pgcrypto", 9_020_000, "1.3", "cryptographic functions"),
    extension("uuid-ossp", 9_030_000, "1.1", "generate universally unique identifiers (UUIDs)"),
    extension("hstore", 9_040_000, "1.8", "data type for storing sets of (key, value) pairs"),
    extension(
        "pg_stat_statements",
        9_050_000,
        "1.10",
        "track planning and execution statistics of all SQL statements executed",
    ),
    extension(
        "pg_trgm",
        9_060_000,
        "1.6",
        "text similarity measurement and index searching based on trigrams",
    ),
    extension("unaccent", 9_070_000, "1.1", "text search dictionary that removes accents"),
    extension(
        "fuzzystrmatch",
        9_071_000,
        "1.1",
        "determine similarities and distance between strings",
    ),
    extension("btree_gin", 9_072_000, "1.3", "support for indexing common datatypes in GIN"),
    extension("btree_gist", 9_073_000, "1.7", "support for indexing common datatypes in GiST"),
    extension("ltree", 9_074_000, "1.2", "data type for hierarchical tree-like structures"),
    extension("cube", 9_075_000, "1.5", "data type for multidimensional cubes"),
    extension(
        "earthdistance",
        9_076_000,
        "1.1",
        "calculate great-circle distances on the surface of the Earth",
    )
    .requiring("cube"),
    extension("bloom", 9_077_000, "1.0", "bloom access method - signature file based index"),
    extension("pg_textsearch", 9_080_000, "1.0", "BM25 ranking of text"),
    extension("citus", 9_090_000, "13.0", "functions and views of Citus for sharding tables"),
    extension("cortex", 9_100, "1.0", "views and functions of the cluster").always_in("cortex"),
];

/// Builds an array from the extensions that meet a condition. Releases export such arrays, and a
/// constant cannot use iterators.
macro_rules! array_of {
    (|$it:ident| $item:expr, if $condition:expr) => {{
        let $it = BUILT_IN_EXTENSIONS[0];
        let mut items = [$item; _];
        let (mut from, mut to) = (0, 0);
        while from < N_EXTENSIONS {
            let $it = BUILT_IN_EXTENSIONS[from];
            if $condition {
                items[to] = $item;
                to += 1;
            }
            from += 1;
        }
        assert!(to == items.len());
        items
    }};
}

/// The name and OID of each extension.
pub const EXTENSIONS: [(&str, Oid); N_EXTENSIONS] = array_of!(|it| (it.name, it.oid), if true);

/// The name, version and description of each extension.
pub const EXTENSION_DESCRIPTIONS: [(&str, &str, &str); N_EXTENSIONS] =
    array_of!(|it| (it.name, it.version, it.description), if true);

/// The names of the extensions that the catalogs list only once they are created or used.
pub const OPTIONAL_EXTENSIONS: [&str; 16] = array_of!(|it| it.name, if it.is_optional);
