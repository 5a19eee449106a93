//! Builds the rows of pg_depend, pg_description, pg_shdescription and pg_shdepend.

use std::{collections::BTreeSet, sync::Arc};

use cortex_planner::catalog::{
    Catalog, CommentKey, View,
    dependencies::{Graph, Kind, Object},
    edit::class,
    stored_views::used_objects,
};
use cortex_shard_api::{Datum, Oid, ValueError, value::ValueSettings};

use super::{
    Source, extensions,
    rows::{Rows, letter, oid, text},
    source::{Fill, Part},
    views::describing_namespace,
};
use crate::administration::FUNCTIONS;

pub const RELATIONS: &[(&str, Fill)] = &[
    ("pg_depend", pg_depend),
    ("pg_description", pg_description),
    ("pg_shdescription", pg_shdescription),
];

/// Adds a row: the dependent (class, object, column), the referenced object and the dependency
/// type.
fn depend(rows: &mut Rows, dependent: (Oid, Oid, i32), on: (Oid, Oid, i32), kind: char) {
    rows.push([
        ("classid", oid(dependent.0)),
        ("objid", oid(dependent.1)),
        ("objsubid", Datum::Int4(dependent.2)),
        ("refclassid", oid(on.0)),
        ("refobjid", oid(on.1)),
        ("refobjsubid", Datum::Int4(on.2)),
        ("deptype", letter(kind)),
    ]);
}

/// Returns the class, OID and column number of an object.
fn address(catalog: &Catalog, object: Object) -> Option<(Oid, Oid, i32)> {
    Some(match object {
        Object::Schema(oid) => (class::SCHEMA, oid, 0),
        Object::Relation(oid) => (class::RELATION, oid, 0),
        Object::Column(oid, position) => (
            class::RELATION,
            catalog.types.get(&oid).and_then(|it| it.composite()).map_or(oid, |it| it.relation),
            position as i32 + 1,
        ),
        Object::Routine(oid) => (class::PROC, oid, 0),
        Object::Trigger(_, oid) => (class::TRIGGER, oid, 0),
        Object::Policy(_, oid) => (class::POLICY, oid, 0),
        Object::Publication(oid) => (class::PUBLICATION, oid, 0),
        Object::SchemaObject(oid) => (catalog.schema_objects.get(&oid)?.class_oid(), oid, 0),
        Object::Member(_, oid) => (class::PUBLICATION_TABLE, oid, 0),
        Object::Statistics(_, oid) => (class::STATISTICS, oid, 0),
        Object::Type(oid) => (class::TYPE, oid, 0),
        Object::Constraint(_, oid) => (class::CONSTRAINT, oid, 0),
        Object::Default(table, position) => {
            let column = catalog.tables.get(&table)?.columns.get(position)?;
            (class::DEFAULT, column.default.as_ref()?.oid, 0)
        }
        // A rule has the OID of its view: see `pg_rewrite`.
        Object::Rule(view) => (class::REWRITE, view, 0),
    })
}

fn pg_depend(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    let namespace = describing_namespace(Arc::new(source.catalog.clone()), Vec::new());
    let settings = ValueSettings::default();
    let uses = |view: &View| used_objects(view, &namespace, &settings);
    let graph = match source.part {
        Part::Of(records) => Graph::of_records(source.catalog, &uses, records.clone()),
        Part::All | Part::Shared => Graph::new(source.catalog, &uses),
    };
    for edge in graph.edges() {
        let kind = match edge.kind {
            Kind::Normal => 'n',
            Kind::Automatic => 'a',
            Kind::Internal => 'i',
        };
        let [dependent, on] = [edge.dependent, edge.on].map(|it| address(source.catalog, it));
        if let (Some(dependent), Some(on)) = (dependent, on) {
            depend(rows, dependent, on, kind);
        }
    }
    if !source.has_shared() {
        return Ok(());
    }
    for (ty, composite) in
        source.catalog.types.values().filter_map(|it| Some((it, it.composite()?)))
    {
        depend(rows, (class::RELATION, composite.relation, 0), (class::TYPE, ty.oid, 0), 'i');
    }
    for publication in source.catalog.publications.values() {
        for (schema, row) in &publication.schemas {
            for on in [(class::PUBLICATION, publication.oid, 0), (class::SCHEMA, *schema, 0)] {
                depend(rows, (class::PUBLICATION_SCHEMA, *row, 0), on, 'a');
            }
        }
    }
    for (class, object, extension) in extensions::members(source.catalog) {
        depend(rows, (class, object, 0), (class::EXTENSION, extension, 0), 'e');
    }
    Ok(())
}

fn pg_description(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    let catalog = source.catalog;
    let comments = match source.part {
        Part::Of(relations) => {
            let objects = relations.iter().flat_map(|it| objects_of(catalog, *it));
            Vec::from_iter(objects.flat_map(|it| catalog.own_comments_on(it)))
        }
        Part::All | Part::Shared => {
            builtin_descriptions(source, rows)?;
            Vec::from_iter(
                catalog.own_comments(|key| ![class::ROLE, class::DATABASE].contains(&key.class)),
            )
        }
    };
    for (key, comment) in comments {
        rows.push([
            ("objoid", oid(key.object)),
            ("classoid", oid(key.class)),
            ("objsubid", Datum::Int4(key.column)),
            ("description", text(comment)),
        ]);
    }
    Ok(())
}

/// Returns the OIDs of a relation and of its parts that can have a comment.
fn objects_of(catalog: &Catalog, relation: Oid) -> BTreeSet<Oid> {
    let mut objects = BTreeSet::from([relation]);
    objects.extend(catalog.triggers_of(relation).iter().map(|it| it.oid));
    if let Some(table) = catalog.tables.get(&relation) {
        objects.extend(
            table.relation_names().into_iter().map(|it| it.0).chain(table.constraint_oids()),
        );
        objects.extend(table.row_security.policies.iter().map(|it| it.oid));
        objects.extend(table.hints.statistics.iter().map(|it| it.oid));
    }
    objects
}

fn builtin_descriptions(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    // COMMENT ON replaces an object's built-in description.
    let is_replaced = |class: u32, object: u32| {
        let key = CommentKey { class: Oid(class), object: Oid(object), column: 0 };
        match key.class {
            class::EXTENSION => source.catalog.has_extension(key.object),
            _ => source.catalog.comments.contains_key(&key),
        }
    };
    let is_first = |fields: &[&str]| {
        let number = |place: usize| fields.get(place).and_then(|field| field.parse().ok());
        let (Some(object), Some(class)) = (number(0), number(1)) else { return false };
        !is_replaced(class, object)
    };
    rows.push_text(include_str!("facts/pg_description.tsv"), is_first)?;
    let ours = FUNCTIONS.iter().map(|function| (function.oid, function.description));
    let theirs = include_str!("facts/pg_proc_description.tsv").lines().filter_map(|line| {
        let (object, description) = line.split_once('\t')?;
        Some((object.parse().ok()?, description))
    });
    // Some PostgreSQL functions are administration functions with their own description.
    let theirs = theirs.filter(|(object, _)| FUNCTIONS.iter().all(|it| it.oid != *object));
    for (object, description) in theirs.chain(ours) {
        if !is_replaced(class::PROC.0, object) {
            rows.push([
                ("objoid", Datum::Oid(object)),
                ("classoid", oid(class::PROC)),
                ("description", text(description)),
            ]);
        }
    }
    Ok(())
}

fn pg_shdescription(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for (key, comment) in &source.catalog.comments {
        if key.class == class::ROLE || key.class == class::DATABASE {
            rows.push([
                ("objoid", oid(key.object)),
                ("classoid", oid(key.class)),
                ("description", text(comment)),
            ]);
        }
    }
    Ok(())
}
