//! Builds pg_tables, pg_views, pg_indexes, pg_rewrite and the I/O statistics views.

use std::sync::Arc;

use cortex_planner::catalog::{
    Catalog, Namespace, SystemRelation, SystemRelations, Table, View,
    deparse::{self, IndexPart, ViewFormat},
};
use cortex_shard_api::{Datum, Oid, ValueError, value::ValueSettings};
use datafusion::datasource::empty::EmptyTable;

use super::{
    Source, facts,
    rows::{Rows, letter, text},
    source::Fill,
};

pub const RELATIONS: &[(&str, Fill)] = &[
    ("pg_tables", pg_tables),
    ("pg_views", pg_views),
    ("pg_matviews", pg_matviews),
    ("pg_indexes", pg_indexes),
    ("pg_rewrite", pg_rewrite),
    ("pg_statio_user_tables", pg_statio_user_tables),
    ("pg_statio_all_tables", pg_statio_user_tables),
    ("pg_statio_user_indexes", pg_statio_user_indexes),
    ("pg_statio_all_indexes", pg_statio_user_indexes),
];

/// The system relations without their rows.
#[derive(Debug)]
struct SystemColumns;

impl SystemRelations for SystemColumns {
    fn relation(&self, schema: &str, name: &str) -> Option<Arc<SystemRelation>> {
        let facts = facts::relation(schema, name)?;
        Some(Arc::new(SystemRelation {
            oid: facts.oid,
            schema: facts.schema,
            name: facts.name,
            columns: facts.columns.iter().map(|column| (column.name, column.ty)).collect(),
            always_empty: true,
            provider: Arc::new(EmptyTable::new(super::schema_of(facts))),
        }))
    }
}

/// Returns a namespace for binding queries that will not run.
pub fn describing_namespace(catalog: Arc<Catalog>, search_path: Vec<String>) -> Namespace {
    Namespace { catalog, search_path, keyspace: String::new(), system: Arc::new(SystemColumns) }
}

/// Returns the search path for which a relation prints its definitions. Sessions with equal results
/// can share the rows.
pub(super) fn printing_path(relation: &str, source: &Source<'_>) -> Vec<String> {
    let has_definitions = match relation {
        "pg_type" => source
            .catalog
            .types
            .values()
            .any(|it| it.domain().is_some_and(|it| it.default.is_some())),
        "pg_class" => cortex_planner::catalog::is_restore_path(&source.session.search_path()),
        "pg_attrdef" | "pg_constraint" | "pg_index" | "pg_indexes" | "pg_trigger" => true,
        "pg_views" | "pg_matviews" | "pg_policy" | "pg_policies" => true,
        other => {
            matches!(other, "check_constraints" | "columns" | "domains" | "triggers" | "views")
        }
    };
    if !has_definitions {
        return vec!["public".to_owned()];
    }
    let mut path = source.session.search_path();
    path.retain(|schema| source.catalog.schema_by_name(schema).is_some());
    // Vector types and operator classes are found in every path, so only dumps need their schema.
    if relation == "pg_indexes" && !path.is_empty() {
        path.push("public".to_owned());
    }
    path
}

/// Returns a function that prints views for the session's search path.
pub fn view_printer(source: &Source<'_>) -> impl Fn(&View) -> Datum + use<> {
    let catalog = Arc::new(source.catalog.clone());
    let namespace = describing_namespace(catalog, source.session.search_path());
    let settings = ValueSettings::default();
    move |view| text(deparse::print_view(&namespace, &settings, view, ViewFormat::default()))
}

pub fn schema_name(catalog: &Catalog, oid: Oid) -> Datum {
    catalog.schemas.get(&oid).map_or(Datum::Null, |schema| text(&schema.name))
}

pub fn role_name(catalog: &Catalog, oid: Oid) -> Datum {
    catalog.role(oid).map_or(Datum::Null, |role| text(&role.name))
}

fn tablespace_name(table: &Table, relation: Oid) -> Datum {
    table.hints.tablespaces.get(&relation).map_or(Datum::Null, text)
}

fn pg_tables(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for table in source.tables() {
        let descriptor = &table.descriptor;
        if source.catalog.materialized(descriptor.oid).is_some() {
            continue;
        }
        let refers = !descriptor.foreign_keys.is_empty() || !descriptor.referenced_by.is_empty();
        rows.push([
            ("tablespace", tablespace_name(table, descriptor.oid)),
            ("schemaname", schema_name(source.catalog, table.schema)),
            ("tablename", text(&descriptor.name)),
            ("tableowner", role_name(source.catalog, table.owner)),
            ("hasindexes", Datum::Bool(table.relation_names().len() > 1)),
            ("hasrules", Datum::Bool(false)),
            ("hastriggers", Datum::Bool(refers)),
            ("rowsecurity", Datum::Bool(table.row_security.is_enabled)),
        ]);
    }
    for facts in source.listed_relations().filter(|facts| facts.kind == 'r') {
        rows.push([
            ("schemaname", text(facts.schema)),
            ("tablename", text(facts.name)),
            ("tableowner", text("postgres")),
            ("hasindexes", Datum::Bool(false)),
            ("hasrules", Datum::Bool(false)),
            ("hastriggers", Datum::Bool(false)),
            ("rowsecurity", Datum::Bool(false)),
        ]);
    }
    Ok(())
}

fn pg_matviews(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    let definition = view_printer(source);
    for table in source.tables() {
        let Some(view) = source.catalog.materialized(table.descriptor.oid) else { continue };
        rows.push([
            ("tablespace", tablespace_name(table, view.oid)),
            ("schemaname", schema_name(source.catalog, view.schema)),
            ("matviewname", text(&view.name)),
            ("matviewowner", role_name(source.catalog, view.owner)),
            ("hasindexes", Datum::Bool(table.relation_names().len() > 1)),
            ("ispopulated", Datum::Bool(view.is_populated)),
            ("definition", definition(view)),
        ]);
    }
    Ok(())
}

fn pg_views(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    let definition = view_printer(source);
    for view in source.plain_views() {
        rows.push([
            ("schemaname", schema_name(source.catalog, view.schema)),
            ("viewname", text(&view.name)),
            ("viewowner", role_name(source.catalog, view.owner)),
            ("definition", definition(view)),
        ]);
    }
    Ok(())
}

fn pg_indexes(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for table in source.tables() {
        for (index, name) in table.relation_names().into_iter().skip(1) {
            let position = table.descriptor.indexes.iter().position(|other| other.oid == index);
            let definition =
                deparse::index_definition(source.catalog, table, position, IndexPart::default());
            rows.push([
                ("tablespace", tablespace_name(table, index)),
                ("schemaname", schema_name(source.catalog, table.schema)),
                ("tablename", text(&table.descriptor.name)),
                ("indexname", text(name)),
                ("indexdef", text(definition)),
            ]);
        }
    }
    Ok(())
}

/// Names only: nothing is counted.
fn pg_statio_user_tables(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for table in source.catalog.tables.values() {
        rows.push([
            ("relid", Datum::Oid(table.descriptor.oid.0)),
            ("schemaname", schema_name(source.catalog, table.schema)),
            ("relname", text(&table.descriptor.name)),
        ]);
    }
    Ok(())
}

/// Names only: nothing is counted.
fn pg_statio_user_indexes(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for table in source.catalog.tables.values() {
        for (index, name) in table.relation_names().into_iter().skip(1) {
            rows.push([
                ("relid", Datum::Oid(table.descriptor.oid.0)),
                ("indexrelid", Datum::Oid(index.0)),
                ("schemaname", schema_name(source.catalog, table.schema)),
                ("relname", text(&table.descriptor.name)),
                ("indexrelname", text(name)),
            ]);
        }
    }
    Ok(())
}

/// Lists the rule of each view. It reuses the view's OID, because the two catalogs have independent
/// OIDs.
fn pg_rewrite(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    let views = source.views().map(|it| it.oid);
    let system = source.listed_relations().filter(|facts| facts.kind == 'v').map(|facts| facts.oid);
    for view in views.chain(system) {
        rows.push([
            ("oid", Datum::Oid(view.0)),
            ("rulename", text("_RETURN")),
            ("ev_class", Datum::Oid(view.0)),
            ("ev_type", letter('1')),
            ("ev_enabled", letter('O')),
            ("is_instead", Datum::Bool(true)),
        ]);
    }
    Ok(())
}
