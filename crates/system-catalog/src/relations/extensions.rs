//! Builds pg_extension, pg_available_extensions and the extension membership of objects.
//!
//! Dumps omit the members and name the extension instead. All extensions are built into every
//! database. `vector` owns the objects of pgvector, and `cortex` owns the schema of that name.

use std::ops::Range;

use cortex_functions::registry;
use cortex_planner::catalog::{
    Catalog, Table,
    built_in_extensions::{BUILT_IN_EXTENSIONS, BuiltInExtension},
    edit::{self, CORTEX, PUBLIC, SUPERUSER, class},
    schema_objects::{ObjectDefinition, Template},
};
use cortex_shard_api::{
    Datum, Oid, SqlType, ValueError, types::SCALARS, value::text_search::UNACCENT,
};

use super::{
    Source,
    builtins::support_functions,
    facts::RELATIONS as FACTS,
    indexes::vector_objects,
    rows::{Rows, oid, text},
    source::Fill,
};
use crate::administration::FUNCTIONS;

pub const RELATIONS: &[(&str, Fill)] = &[
    ("pg_extension", pg_extension),
    ("pg_available_extensions", pg_available_extensions),
    ("pg_available_extension_versions", pg_available_extension_versions),
];

/// Extensions that also exist for PostgreSQL, with the words that mark an expression as using them.
///
/// Tools treat objects with OIDs below 16384 as built in, and dump no statement that creates them.
/// An extension reports its second, built-in OID until an object needs it. A dump without vectors
/// can then be restored where pgvector is not installed.
const OPTIONAL: [(&str, Oid, &[&str]); 17] = [
    ("vector", Oid(9_099), &["vec"]),
    ("citext", Oid(9_098), &["citext"]),
    ("pgcrypto", Oid(9_097), &["digest(", "hmac(", "crypt(", "gen_salt(", "gen_random_bytes("]),
    ("uuid-ossp", Oid(9_096), &["uuid_generate_", "uuid_ns_", "uuid_nil("]),
    ("hstore", Oid(9_095), &["hstore"]),
    ("pg_stat_statements", Oid(9_094), &["pg_stat_statements"]),
    ("pg_trgm", Oid(9_093), &["similarity("]),
    ("unaccent", Oid(9_092), &["unaccent("]),
    ("citus", Oid(9_090), &[]),
    (
        "fuzzystrmatch",
        Oid(9_089),
        &["levenshtein(", "levenshtein_less_equal(", "soundex(", "metaphone(", "metaphone_alt("],
    ),
    ("btree_gin", Oid(9_088), &[]),
    ("btree_gist", Oid(9_087), &[]),
    ("ltree", Oid(9_086), &["::ltree", "::lquery", "::ltxtquery", "nlevel(", "2ltree("]),
    ("cube", Oid(9_085), &["::cube", "cube_distance(", "cube_enlarge(", "cube_union("]),
    ("earthdistance", Oid(9_084), &["::earth", "ll_to_earth(", "earth_distance(", "earth_box("]),
    ("bloom", Oid(9_083), &[]),
    ("pg_textsearch", Oid(9_082), &[]),
];

const CORTEX_EXTENSION: Oid = Oid(9_100);

/// Extensions whose functions, operators and casts have OIDs apart from the extension's own.
const MEMBER_OIDS: [(&str, Range<u32>); 2] =
    [("citext", 9_010_000..9_020_000), ("hstore", 9_040_000..9_050_000)];

/// The extensions whose objects the catalogs list.
const WITH_MEMBERS: [&str; 9] = [
    "vector",
    "citext",
    "hstore",
    "pg_trgm",
    "unaccent",
    "fuzzystrmatch",
    "ltree",
    "cube",
    "earthdistance",
];

// Catalogs that extensions have objects in.
const SEARCH_TEMPLATE: Oid = Oid(3764);
const CAST: Oid = Oid(2605);

fn pg_extension(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    let catalog = source.catalog;
    for extension @ BuiltInExtension { name, version, schema, .. } in BUILT_IN_EXTENSIONS {
        let Some(listed) = listed_oid(catalog, extension) else { continue };
        let is_relocatable = extension.is_in_public();
        // `Rows` replaces the OID of `public`, as it does for the extension's objects.
        let schema = catalog.schema_by_name(schema).filter(|_| !is_relocatable);
        rows.push([
            ("oid", oid(listed)),
            ("extname", text(name)),
            ("extowner", oid(SUPERUSER)),
            ("extnamespace", oid(schema.map_or(PUBLIC, |it| it.oid))),
            ("extrelocatable", Datum::Bool(is_relocatable)),
            ("extversion", text(version)),
        ]);
    }
    Ok(())
}

fn pg_available_extensions(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for extension @ BuiltInExtension { name, version, description, .. } in BUILT_IN_EXTENSIONS {
        let is_installed = listed_oid(source.catalog, extension).is_some();
        rows.push([
            ("name", text(name)),
            ("default_version", text(version)),
            ("installed_version", if is_installed { text(version) } else { Datum::Null }),
            ("comment", text(description)),
        ]);
    }
    Ok(())
}

fn pg_available_extension_versions(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for extension @ BuiltInExtension { name, version, description, .. } in BUILT_IN_EXTENSIONS {
        rows.push([
            ("name", text(name)),
            ("version", text(version)),
            ("installed", Datum::Bool(listed_oid(source.catalog, extension).is_some())),
            ("superuser", Datum::Bool(true)),
            ("comment", text(description)),
        ]);
    }
    Ok(())
}

/// Returns the OID of an extension that is listed as installed in the database.
fn listed_oid(catalog: &Catalog, extension: BuiltInExtension) -> Option<Oid> {
    Some(oid_of(catalog, extension)).filter(|it| !extension.is_optional || *it == extension.oid)
}

/// Returns the OID that the catalogs show for an extension.
fn oid_of(catalog: &Catalog, extension: BuiltInExtension) -> Oid {
    let BuiltInExtension { name, oid: known, .. } = extension;
    let Some((_, unused, words)) = OPTIONAL.iter().find(|(other, ..)| *other == name) else {
        return known;
    };
    let is_of = |ty: SqlType| BuiltInExtension::name_for_type(ty) == Some(name);
    // The type `tsvector` and its functions are built in.
    let mentions =
        |sql: &str| words.iter().any(|word| sql.split("tsvector").any(|it| it.contains(word)));
    // The user's own function or type would conflict with the extension in a restore.
    let has_same_name = || {
        let mut types = catalog.types.values().filter_map(|it| registry::type_by_name(&it.name));
        types.any(|it| it.yields_to_users() && is_of(it))
            || catalog
                .routines
                .values()
                .any(|it| registry::yielding_extension(&it.name) == Some(name))
    };
    let is_required = extension.dependents().any(|it| listed_oid(catalog, it).is_some());
    if !is_required && !catalog.has_extension(known) && has_same_name() {
        return *unused;
    }
    let needs = |table: &Table| {
        table.descriptor.live_columns().any(|(_, column)| is_of(column.ty.ty))
            || table.columns.iter().filter_map(|it| it.default.as_ref()).any(|it| mentions(&it.sql))
            || (name == "vector" && table.descriptor.indexes.iter().any(|it| it.vector().is_some()))
            || table.descriptor.indexes.iter().any(|it| extension.is_method_of(table, it.oid))
            || name == "pg_trgm"
                && table.index_options.values().flatten().any(|it| it.1.ends_with("_trgm_ops"))
            || table.descriptor.indexes.iter().flat_map(|it| &it.expressions).any(|it| {
                matches!(name, "unaccent" | "fuzzystrmatch" | "cube" | "earthdistance")
                    && mentions(&it.sql)
            })
    };
    let mut domains = catalog.types.values().filter_map(|ty| ty.domain());
    let is_used = is_required
        || catalog.has_extension(known)
        || catalog.tables.values().any(|table| needs(table))
        || name == "unaccent"
            && catalog.schema_objects.values().any(|it| removes_accents(&it.definition))
        || domains.any(|domain| is_of(domain.base.ty))
        || catalog.views.values().any(|view| mentions(&view.sql));
    if is_used { known } else { *unused }
}

fn removes_accents(definition: &ObjectDefinition) -> bool {
    match definition {
        ObjectDefinition::SearchConfiguration(mapping) => {
            mapping.iter().any(|it| it.contains(&UNACCENT))
        }
        ObjectDefinition::SearchDictionary(it) => it.template == Template::Unaccent,
        ObjectDefinition::Collation { .. } | ObjectDefinition::Operator(_) => false,
    }
}

/// Returns the name of the extension that owns an OID.
fn extension_of(object: u32) -> &'static str {
    let is_of = |name: &&str| {
        edit::extension(name).is_some_and(|first| (first.0..first.0 + 1_000).contains(&object))
    };
    SqlType::from_oid(object)
        .and_then(BuiltInExtension::name_for_type)
        .or_else(|| MEMBER_OIDS.iter().find(|it| it.1.contains(&object)).map(|it| it.0))
        .or_else(|| WITH_MEMBERS.into_iter().find(is_of))
        .unwrap_or("vector")
}

/// Returns the members of extensions: the object's class and OID, and the extension's OID.
pub fn members(catalog: &Catalog) -> Vec<(Oid, Oid, Oid)> {
    let of_extensions = |oid: &u32| Oid::EXTENSIONS.contains(oid);
    let functions = registry::functions().into_iter().map(|it| it.oid);
    let functions = functions.chain(support_functions().map(|(oid, ..)| oid));
    let types = SCALARS.iter().filter(|ty| ty.is_of_extension()).map(|ty| ty.oid());
    let operators = registry::operators().into_iter().map(|it| it.oid);
    let casts = registry::casts().into_iter().map(|it| it.oid);
    let objects = [
        (class::PROC, functions.filter(of_extensions).collect::<Vec<u32>>()),
        (class::TYPE, types.collect()),
        (class::OPERATOR, operators.filter(of_extensions).collect()),
        (class::SEARCH_DICTIONARY, vec![UNACCENT]),
        (SEARCH_TEMPLATE, vec![super::text_search::UNACCENT_TEMPLATE]),
        (CAST, casts.filter(of_extensions).collect()),
    ];
    let objects = objects
        .into_iter()
        .flat_map(|(class, oids)| oids.into_iter().map(move |object| (class, Oid(object))));
    // Objects of unlisted extensions count as built in, like those of `cortex`.
    let extensions = WITH_MEMBERS.map(|name| {
        let listed = BuiltInExtension::named(name).and_then(|it| listed_oid(catalog, it));
        (name, listed.unwrap_or(CORTEX_EXTENSION))
    });
    let optional = objects.chain(vector_objects()).map(|(class, object)| {
        let name = extension_of(object.0);
        let extension = extensions.iter().find(|(other, _)| *other == name);
        (class, object, extension.map_or(Oid::INVALID, |(_, oid)| *oid))
    });
    let views = FACTS.iter().filter(|facts| facts.schema == "cortex");
    let views = views.map(|facts| (class::RELATION, facts.oid));
    let functions = FUNCTIONS.iter().filter(|function| function.schema == "cortex");
    let functions = functions.map(|function| (class::PROC, Oid(function.oid)));
    let of_cortex = views.chain(functions).chain([(class::SCHEMA, CORTEX)]);
    optional.chain(of_cortex.map(|(class, object)| (class, object, CORTEX_EXTENSION))).collect()
}
