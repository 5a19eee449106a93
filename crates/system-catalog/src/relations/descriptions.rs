//! Builds cortex.descriptions, which holds the output lines of `DESCRIBE` for each relation.

use cortex_functions::document::Schema;
use cortex_planner::{
    catalog::{
        Catalog, Identity, Table,
        deparse::{self, column_default, index_key_list, quote},
    },
    cortexql::{default_ttl, document_schema, is_collection, is_keyspace},
};
use cortex_shard_api::{
    Datum, Oid, SqlType, TypeMod, ValueError,
    value::{
        ValueSettings,
        text::{format as format_value, type_name},
    },
};

use super::{
    Source,
    collections::method,
    placement::placement_of,
    rows::{Rows, maybe_text, oid, text},
    source::Fill,
};

pub const RELATIONS: &[(&str, Fill)] = &[("descriptions", descriptions)];

/// Storage parameters that the first line already shows.
const PLACEMENT_OPTIONS: &[&str] = &["shard_by", "colocate_with", "split_at"];

fn descriptions(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for table in source.catalog.tables.values() {
        let descriptor = &table.descriptor;
        let names = (descriptor.schema.as_str(), descriptor.name.as_str(), descriptor.oid);
        describe_table(source.catalog, table, &mut Lines { names, position: 0, rows });
    }
    for view in source.catalog.views.values() {
        let schema = source.catalog.schemas.get(&view.schema);
        let schema = schema.map_or("", |schema| schema.name.as_str());
        let names = (schema, view.name.as_str(), view.oid);
        let mut lines = Lines { names, position: 0, rows };
        lines.push("view", &view.name, None, Some(view.sql.clone()));
        // A materialized view is described through its table.
        let has_table = source.catalog.tables.contains_key(&view.oid);
        for (name, ty) in view.columns.iter().filter(|_| !has_table) {
            lines.push("column", name, Some(&shown_type(source.catalog, *ty)), None);
        }
    }
    Ok(())
}

/// Lines about one relation.
struct Lines<'a> {
    /// Schema, name, OID.
    names: (&'a str, &'a str, Oid),
    position: i32,
    rows: &'a mut Rows,
}

impl Lines<'_> {
    fn push(&mut self, kind: &str, name: &str, ty: Option<&str>, details: Option<String>) {
        self.position += 1;
        let (schema, relation, relation_oid) = self.names;
        self.rows.push([
            ("schema_name", text(schema)),
            ("relation_name", text(relation)),
            ("relation_oid", oid(relation_oid)),
            ("position", Datum::Int4(self.position)),
            ("kind", text(kind)),
            ("name", text(name)),
            ("type", maybe_text(ty)),
            ("details", maybe_text(details.filter(|details| !details.is_empty()))),
        ]);
    }
}

/// Returns a type's name. Names of user-defined types come from the catalog, because stored types
/// do not include them.
fn shown_type(catalog: &Catalog, ty: TypeMod) -> String {
    let (scalar, brackets) = match ty.ty {
        SqlType::Array(element) => (*element, "[]"),
        scalar => (scalar, ""),
    };
    let made = scalar.user_oid().and_then(|it| catalog.type_by_oid(it));
    made.map_or_else(|| type_name(ty), |made| format!("{}{brackets}", made.name))
}

fn describe_table(catalog: &Catalog, table: &Table, lines: &mut Lines<'_>) {
    let descriptor = &table.descriptor;
    let kind = match descriptor {
        table if is_keyspace(table) => "keyspace",
        table if is_collection(table) => "collection",
        _ => "table",
    };
    lines.push(kind, &descriptor.name, None, Some(placement(table)));
    for (position, column) in descriptor.live_columns() {
        let details = column_details(catalog, table, position);
        lines.push("column", &column.name, Some(&shown_type(catalog, column.ty)), Some(details));
    }
    let options = table.options.iter();
    for (name, value) in options.filter(|(name, _)| !PLACEMENT_OPTIONS.contains(&name.as_str())) {
        lines.push("option", name, None, Some(value.clone()));
    }
    if kind == "keyspace" {
        describe_keyspace(table, lines);
    }
    for (index, name) in table.relation_names().into_iter().skip(1) {
        let position = descriptor.indexes.iter().position(|other| other.oid == index);
        let is_unique = position.is_some_and(|position| descriptor.indexes[position].is_distinct());
        let word = match position {
            None => "PRIMARY KEY ",
            Some(_) if is_unique => "UNIQUE ",
            Some(_) => "",
        };
        let keys = format!("{word}{}", index_key_list(catalog, table, position));
        lines.push("index", &name, Some(method(table, position)), Some(keys));
    }
    // The schema's CHECK has been shown field by field.
    let schema = document_schema(descriptor).map(|(check, _)| check);
    let checks = descriptor.checks.iter().filter(|check| schema != Some(check.oid));
    let checks = checks.map(|check| ("check", &check.name, check.oid));
    let keys = table.own_foreign_keys().map(|key| ("foreign key", &key.name, key.oid));
    for (kind, name, constraint) in checks.chain(keys) {
        let name_of = |oid| deparse::relation_name(catalog, oid);
        let definition = deparse::constraint_definition(catalog, constraint, true, &name_of);
        lines.push(kind, name, None, definition);
    }
}

/// Describes the placement of a table.
fn placement(table: &Table) -> String {
    let descriptor = &table.descriptor;
    let shards = descriptor.shards();
    let shards: Vec<String> = shards.iter().map(|shard| shard.to_string()).collect();
    let word = if shards.len() == 1 { "shard" } else { "shards" };
    let (kind, key) = placement_of(descriptor);
    let how = match kind {
        "home" => "whole".to_owned(),
        "reference" => "copied".to_owned(),
        _ => {
            let names = key.iter().map(|column| quote(&descriptor.columns[*column].name));
            format!("sharded by {kind} ({})", names.collect::<Vec<_>>().join(", "))
        }
    };
    format!("{how}, on {word} {}", shards.join(", "))
}

/// Describes a column in CREATE TABLE syntax.
fn column_details(catalog: &Catalog, table: &Table, position: usize) -> String {
    let mut words = Vec::new();
    if table.descriptor.columns[position].not_null {
        words.push("NOT NULL".to_owned());
    }
    match table.columns.get(position).and_then(|column| column.identity) {
        Some(Identity::Always) => words.push("GENERATED ALWAYS AS IDENTITY".to_owned()),
        Some(Identity::ByDefault) => words.push("GENERATED BY DEFAULT AS IDENTITY".to_owned()),
        None => {
            let default = column_default(catalog, table, position);
            words.extend(default.map(|default| format!("DEFAULT {default}")));
        }
    }
    words.join(" ")
}

/// Describes a keyspace's default TTL and document schema.
fn describe_keyspace(table: &Table, lines: &mut Lines<'_>) {
    if let Some(ttl) = default_ttl(table) {
        let mut shown = String::new();
        let settings = ValueSettings::default();
        format_value(&Datum::Interval(ttl), SqlType::Interval, &settings, &mut shown);
        lines.push("default ttl", "expires_at", Some("interval"), Some(shown));
    }
    let schema = document_schema(&table.descriptor);
    let schema = schema.and_then(|(_, schema)| Schema::parse(schema).ok()).unwrap_or_default();
    for field in schema.fields() {
        let required = field.is_required.then(|| "required".to_owned());
        lines.push("field", &field.path, Some(field.ty), required);
    }
}
