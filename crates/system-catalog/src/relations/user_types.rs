//! Builds pg_type, pg_enum and pg_range for built-in and user-defined types.

use cortex_planner::catalog::{Catalog, TypeDefinition, UserType, deparse::default_text};
use cortex_shard_api::{
    Datum, Oid, SqlType, ValueError,
    value::{enumerated::label, row_type::type_oid},
};

use super::{
    Source,
    classes::{TypeFacts, collation_of},
    rows::{Rows, letter, oid, text},
    source::Fill,
};

pub const RELATIONS: &[(&str, Fill)] =
    &[("pg_type", pg_type), ("pg_enum", pg_enum), ("pg_range", pg_range)];

/// Input functions by the kind of type, as PostgreSQL names them.
const ENUM_IN: (&str, &str) = ("enum_in", "enum_out");
const DOMAIN_IN: (&str, &str) = ("domain_in", "textout");
const ARRAY_IN: (&str, &str) = ("array_in", "array_out");

fn pg_type(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    if source.has_shared() {
        rows.push_text(include_str!("facts/pg_type.tsv"), |_| true)?;
    }
    super::row_types::push_all(source, rows);
    for ty in source.types() {
        let (kind, category) = match ty.definition {
            TypeDefinition::Enum(_) => ('e', 'E'),
            TypeDefinition::Composite(_) => ('c', 'C'),
            TypeDefinition::Range { .. } => match ty.sql_type().ty {
                SqlType::Range(it) if it.is_multirange() => ('m', 'R'),
                _ => ('r', 'R'),
            },
            TypeDefinition::Domain(_) => {
                let base = ty.sql_type().ty;
                ('d', cortex_functions::registry::category(base))
            }
        };
        let array = UserType::array_oid(ty.oid);
        let functions = match kind {
            'd' => DOMAIN_IN,
            'c' => ("record_in", "record_out"),
            'r' => ("range_in", "range_out"),
            'm' => ("multirange_in", "multirange_out"),
            _ => ENUM_IN,
        };
        let shape = Shape { oid: ty.oid, name: ty.name.clone(), kind, category, functions };
        push(source.catalog, ty, rows, shape);
        if ty.sql_type().ty.element().is_none() {
            let name = format!("_{}", ty.name);
            let functions = ARRAY_IN;
            let shape = Shape { oid: array, name, kind: 'b', category: 'A', functions };
            push(source.catalog, ty, rows, shape);
        }
    }
    Ok(())
}

/// The properties in which a type differs from its array type.
struct Shape {
    oid: Oid,
    name: String,
    kind: char,
    category: char,
    functions: (&'static str, &'static str),
}

fn push(catalog: &Catalog, ty: &UserType, rows: &mut Rows, shape: Shape) {
    let domain = ty.domain().filter(|_| shape.kind == 'd');
    let is_array = shape.category == 'A' && shape.kind == 'b';
    let own = ty.sql_type();
    let facts = TypeFacts::of(own.ty.array().filter(|_| is_array).map_or(own, Into::into));
    let has_array = !is_array && own.ty.element().is_none();
    let base = domain.map_or(0, |domain| domain.over.map_or(type_oid(domain.base), |over| over.0));
    let modified = domain
        .filter(|domain| domain.over.is_none() && catalog.row_type_name(domain.base).is_none());
    let default = domain.and_then(|domain| domain.default.as_ref());
    let default = default.map_or(Datum::Null, |default| text(default_text(catalog, default)));
    let collation = ty.domain().map_or(0, |domain| collation_of(domain.base.ty, domain.collation));
    rows.push([
        ("oid", oid(shape.oid)),
        ("typname", text(shape.name)),
        ("typnamespace", oid(ty.schema)),
        ("typowner", oid(ty.owner)),
        ("typacl", super::privileges::acl_of(catalog, shape.oid)),
        ("typlen", Datum::Int2(facts.len)),
        ("typbyval", Datum::Bool(facts.by_value)),
        ("typtype", letter(shape.kind)),
        ("typcategory", letter(shape.category)),
        ("typisdefined", Datum::Bool(true)),
        ("typdelim", letter(',')),
        (
            "typrelid",
            oid(ty.composite().filter(|_| !is_array).map_or(Oid::INVALID, |it| it.relation)),
        ),
        ("typelem", oid(if is_array { ty.oid } else { Oid::INVALID })),
        ("typarray", oid(if has_array { UserType::array_oid(ty.oid) } else { Oid::INVALID })),
        ("typinput", procedure(shape.functions.0)),
        ("typoutput", procedure(shape.functions.1)),
        ("typalign", letter(facts.align)),
        ("typstorage", letter(facts.storage)),
        ("typnotnull", Datum::Bool(domain.is_some_and(|domain| domain.not_null))),
        ("typbasetype", Datum::Oid(base)),
        ("typtypmod", Datum::Int4(modified.map_or(-1, |domain| domain.base.typmod))),
        ("typcollation", Datum::Oid(collation)),
        // Without typdefaultbin, pg_dump takes typdefault for a value and quotes it.
        ("typdefaultbin", default.clone()),
        ("typdefault", default),
    ]);
}

/// The OID of a function that is not overloaded.
fn procedure(name: &str) -> Datum {
    let lines = include_str!("facts/pg_proc_support.tsv").lines();
    let mut found = lines.filter_map(|line| {
        let (oid, rest) = line.split_once('\t')?;
        (rest.split('\t').next() == Some(name)).then(|| oid.parse().ok()).flatten()
    });
    Datum::Oid(found.next().unwrap_or(0))
}

fn pg_range(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    rows.push_text(include_str!("facts/pg_range.tsv"), |_| true)?;
    for ty in source.types().filter(|it| it.domain().is_none()) {
        if let SqlType::Range(range) = ty.sql_type().ty
            && !range.is_multirange()
        {
            rows.push([
                ("rngtypid", oid(ty.oid)),
                ("rngsubtype", Datum::Oid(range.subtype().oid())),
                ("rngmultitypid", Datum::Oid(SqlType::Range(range.multirange()).oid())),
                ("rngcollation", Datum::Oid(collation_of(range.subtype(), None))),
                ("rngsubopc", Datum::Oid(super::indexes::operator_class(range.subtype()))),
            ]);
        }
    }
    Ok(())
}

fn pg_enum(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for ty in source.catalog.types.values() {
        let TypeDefinition::Enum(values) = &ty.definition else { continue };
        for (position, value) in values.iter().enumerate() {
            rows.push([
                ("oid", Datum::Oid(value_oid(ty.oid, value))),
                ("enumtypid", oid(ty.oid)),
                ("enumsortorder", Datum::Float4(ty.sort_order(position))),
                ("enumlabel", text(label(value))),
            ]);
        }
    }
    Ok(())
}

/// Computes a stable OID for an enum value. Values have no stored OID, but clients expect one.
fn value_oid(ty: Oid, value: &str) -> u32 {
    let place = cortex_shard_api::value::enumerated::place(value);
    let hash = xxhash_rust::xxh3::xxh3_64_with_seed(place.as_bytes(), ty.0.into());
    // The result is above all other assigned OIDs.
    (hash as u32) | 0xf000_0000
}
