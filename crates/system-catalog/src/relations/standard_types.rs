//! Describes the types of columns, domains and array elements for information_schema.

use std::collections::BTreeSet;

use cortex_functions::scalar::columns_of;
use cortex_planner::catalog::{Catalog, Table, UserType, deparse::Deparser};
use cortex_shard_api::{Datum, Oid, SqlType, TypeMod, ValueError};

use super::{
    Source,
    rows::{Rows, maybe_text, text, yes_no},
    source::Fill,
    views::schema_name,
};

pub const RELATIONS: &[(&str, Fill)] = &[
    ("domains", domains),
    ("domain_constraints", domain_constraints),
    ("column_column_usage", column_column_usage),
    ("column_domain_usage", column_domain_usage),
    ("column_udt_usage", column_udt_usage),
    ("element_types", element_types),
];

const OCTETS_MAX: i32 = 1_073_741_824;

/// Some columns of a row.
type Fields = Vec<(&'static str, Datum)>;

/// Returns the columns that hold a type's name and limits.
pub fn described(catalog: &Catalog, rows: &Rows, ty: TypeMod) -> Fields {
    let limits = limits(ty).into_iter().map(|(name, limit)| (name, Datum::Int4(limit)));
    type_name(catalog, rows, ty.ty).into_iter().chain([data_type(ty.ty)]).chain(limits).collect()
}

fn data_type(ty: SqlType) -> (&'static str, Datum) {
    let name = match ty {
        SqlType::Array(_) => "ARRAY",
        _ if ty.is_of_extension() || ty.user_oid().is_some() => "USER-DEFINED",
        _ => ty.sql_name(),
    };
    ("data_type", text(name))
}

fn type_name(catalog: &Catalog, rows: &Rows, ty: SqlType) -> Fields {
    let scalar = ty.element().unwrap_or(ty);
    let (schema, name) = match catalog.types.get(&Oid(scalar.oid())) {
        Some(made) if scalar == ty => (schema_name(catalog, made.schema), text(&made.name)),
        Some(made) => (schema_name(catalog, made.schema), text(format!("_{}", made.name))),
        None if scalar.is_of_extension() => (text("public"), text(ty.catalog_name())),
        None => (text("pg_catalog"), text(ty.catalog_name())),
    };
    vec![("udt_catalog", rows.database()), ("udt_schema", schema), ("udt_name", name)]
}

fn limits(ty: TypeMod) -> Vec<(&'static str, i32)> {
    const LENGTH: &str = "character_maximum_length";
    const OCTETS: &str = "character_octet_length";
    const PRECISION: &str = "numeric_precision";
    const RADIX: &str = "numeric_precision_radix";
    const SCALE: &str = "numeric_scale";
    const DIGITS: &str = "datetime_precision";
    match ty.ty {
        SqlType::Int2 | SqlType::Int4 | SqlType::Int8 => {
            vec![(PRECISION, i32::from(ty.ty.wire_len()) * 8), (RADIX, 2), (SCALE, 0)]
        }
        SqlType::Float4 => vec![(PRECISION, 24), (RADIX, 2)],
        SqlType::Float8 => vec![(PRECISION, 53), (RADIX, 2)],
        SqlType::Numeric => match ty.numeric_limits() {
            Some((precision, scale)) => {
                vec![(PRECISION, precision.into()), (RADIX, 10), (SCALE, scale.into())]
            }
            None => vec![(RADIX, 10)],
        },
        SqlType::Varchar | SqlType::Bpchar if let Some(limit) = ty.char_limit() => {
            vec![(LENGTH, limit as i32), (OCTETS, (limit as i32).saturating_mul(4))]
        }
        SqlType::Text | SqlType::Varchar | SqlType::Bpchar => vec![(OCTETS, OCTETS_MAX)],
        SqlType::Bit | SqlType::Varbit if ty.typmod >= 0 => vec![(LENGTH, ty.typmod)],
        SqlType::Date => vec![(DIGITS, 0)],
        SqlType::Time
        | SqlType::Timetz
        | SqlType::Timestamp
        | SqlType::Timestamptz
        | SqlType::Interval => {
            // An interval's typmod has the fields in its upper half. All ones in the lower half
            // mean no precision.
            vec![(DIGITS, (ty.typmod & 0xffff).min(6))]
        }
        _ => Vec::new(),
    }
}

pub fn domain_of<'a>(catalog: &'a Catalog, table: &Table, position: usize) -> Option<&'a UserType> {
    Some(catalog.types.get(&table.columns.get(position)?.domain?)?)
}

pub fn domain_name(catalog: &Catalog, rows: &Rows, domain: &UserType) -> Fields {
    vec![
        ("domain_catalog", rows.database()),
        ("domain_schema", schema_name(catalog, domain.schema)),
        ("domain_name", text(&domain.name)),
    ]
}

pub fn column_name(catalog: &Catalog, rows: &Rows, table: &Table, position: usize) -> Fields {
    vec![
        ("table_catalog", rows.database()),
        ("table_schema", schema_name(catalog, table.schema)),
        ("table_name", text(&table.descriptor.name)),
        ("column_name", text(&table.descriptor.columns[position].name)),
    ]
}

fn domains(&Source { catalog, .. }: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for ty in catalog.types.values() {
        let Some(domain) = ty.domain() else { continue };
        let deparser = Deparser { catalog, columns: &[], pretty: false };
        let default = domain.default.as_ref().map(|default| deparser.top(&default.expr));
        let own = vec![("domain_default", maybe_text(default)), ("dtd_identifier", text("1"))];
        rows.push(
            [domain_name(catalog, rows, ty), described(catalog, rows, domain.base), own].concat(),
        );
    }
    Ok(())
}

fn domain_constraints(
    &Source { catalog, .. }: &Source<'_>,
    rows: &mut Rows,
) -> Result<(), ValueError> {
    for ty in catalog.types.values() {
        for check in ty.domain().into_iter().flat_map(|domain| &domain.checks) {
            rows.push(domain_name(catalog, rows, ty).into_iter().chain([
                ("constraint_catalog", rows.database()),
                ("constraint_schema", schema_name(catalog, ty.schema)),
                ("constraint_name", text(&check.name)),
                ("is_deferrable", yes_no(false)),
                ("initially_deferred", yes_no(false)),
            ]));
        }
    }
    Ok(())
}

/// Lists the columns that each generated column reads.
fn column_column_usage(
    source @ &Source { catalog, .. }: &Source<'_>,
    rows: &mut Rows,
) -> Result<(), ValueError> {
    for (table, position) in source.live_columns() {
        let Some(expr) = table.descriptor.generation(position) else { continue };
        let dependent = ("dependent_column", text(&table.descriptor.columns[position].name));
        for input in columns_of(expr).into_iter().collect::<BTreeSet<_>>() {
            let column = column_name(catalog, rows, table, input);
            rows.push(column.into_iter().chain([dependent.clone()]));
        }
    }
    Ok(())
}

fn column_domain_usage(
    source @ &Source { catalog, .. }: &Source<'_>,
    rows: &mut Rows,
) -> Result<(), ValueError> {
    for (table, position) in source.live_columns() {
        if let Some(domain) = domain_of(catalog, table, position) {
            rows.push(
                [domain_name(catalog, rows, domain), column_name(catalog, rows, table, position)]
                    .concat(),
            );
        }
    }
    Ok(())
}

fn column_udt_usage(
    source @ &Source { catalog, .. }: &Source<'_>,
    rows: &mut Rows,
) -> Result<(), ValueError> {
    for (table, position) in source.live_columns() {
        let ty = type_name(catalog, rows, table.descriptor.columns[position].ty.ty);
        rows.push([ty, column_name(catalog, rows, table, position)].concat());
    }
    Ok(())
}

/// Lists the element types of the array columns of tables and views.
fn element_types(
    source @ &Source { catalog, .. }: &Source<'_>,
    rows: &mut Rows,
) -> Result<(), ValueError> {
    let mut push = |schema: Oid, relation: &str, position: usize, ty: TypeMod| {
        let Some(element) = ty.ty.element() else { return };
        rows.push(type_name(catalog, rows, element).into_iter().chain([
            data_type(element),
            ("object_catalog", rows.database()),
            ("object_schema", schema_name(catalog, schema)),
            ("object_name", text(relation)),
            ("object_type", text("TABLE")),
            ("collection_type_identifier", text((position + 1).to_string())),
            ("dtd_identifier", text(format!("a{}", position + 1))),
        ]));
    };
    for (table, position) in source.live_columns() {
        push(table.schema, &table.descriptor.name, position, table.descriptor.columns[position].ty);
    }
    for view in catalog.plain_views() {
        for (position, (_, ty)) in view.columns.iter().enumerate() {
            push(view.schema, &view.name, position, *ty);
        }
    }
    Ok(())
}
